//! Tests what weft opens and disturbs on a host with real Docker, see `tests/edge`.

use super::machine::Machine;
use xtask::{docker, project_root};

/// Runs `edge.py` on a machine on which weft is installed.
pub(super) fn run(machine: &Machine<'_>) -> Result<(), String> {
    machine.upload(&project_root().join("tests/edge/edge.py"), "")?;
    machine.wait("Docker runs", super::SERVICE_START_TIMEOUT, "docker info")?;
    // An emulated processor takes longer to answer a hundred connections.
    machine.run("EDGE_ANSWER_SECONDS=3 ./edge.py docker")
}

/// Runs `stock.py` with Docker 28, after undoing what the machine's older Docker has done to the kernel.
pub(super) fn run_stock(machine: &Machine<'_>) -> Result<(), String> {
    machine.sh("systemctl stop docker.socket docker; modprobe -r br_netfilter; sysctl -w net.ipv4.ip_forward=0")?;
    machine.upload(&docker::docker_release("28")?.join("usr/sbin/dockerd"), "/usr/sbin/dockerd")?;
    machine.sh("systemctl start docker; docker info -f {{.ServerVersion}} | grep ^28")?;
    machine.upload(&project_root().join("tests/edge"), "")?;
    machine.run("edge/stock.py")
}
