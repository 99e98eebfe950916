//! Tests what each feature opens on a host with real Docker and ufw, see `tests/edge/edge.py`.

use super::machine::Machine;
use crate::project_root;

/// Runs `edge.py` on a machine on which weft is installed.
pub(super) fn run(machine: &Machine<'_>) -> Result<(), String> {
    machine.upload(&project_root().join("tests/edge/edge.py"), "")?;
    machine.wait("Docker runs", super::SERVICE_START_TIMEOUT, "docker info")?;
    // An emulated processor takes longer to answer a hundred connections.
    machine.run("EDGE_ANSWER_SECONDS=3 ./edge.py docker")
}
