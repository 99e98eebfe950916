//! Docker belongs to the machine's owner: weft never starts it, and it never waits for a weft that is broken or removed.

use std::path::Path;
use std::process::Command;

use super::machine::{Kernel, Lan, Machine};
use super::{IMPORT_BUSYBOX, SERVICE_START_TIMEOUT, image};
use xtask::capture::stdout_of;
use xtask::release::{Platform, Program, package};

/// A script that starts a container on each kind of weft's networks, and one that has nothing to do with weft.
const CONTAINERS: &str = "systemctl enable --now weft
    docker network create --ipam-driver weft-bridge -o com.docker.network.driver.mtu=1376 --subnet 172.16.4.0/22 \
        --label com.docker.compose.project=shop shop
    for network in weft shop bridge; do
        docker run -d --name on-$network --net $network --restart always --stop-signal KILL busybox sleep 9999
    done";
const ALL_RUN: &str = "[ $(docker ps -q | wc -l) = 3 ]";
/// A script that stops Docker and uses weft. Any call to Docker's socket would start it again at once.
const STOP_DOCKER: &str = "systemctl stop docker
    weft status; weft ps; weft check || true; weft restart; systemctl restart weft
    for second in $(seq 12); do [ $(systemctl is-active docker) = inactive ]; sleep 1; done";
/// A script that fails if any dockerd has waited for a plugin, which it does for 15 seconds at least.
const IS_QUICK: &str = "if journalctl -u docker | grep -E 'Unable to (locate|connect to) plugin'; then exit 1; fi";
/// A script that fails unless all places that the manual names show why the service does not start.
const SHOWS_CAUSE: &str =
    "for command in 'weft status' 'weft check' 'journalctl -b -u weft -p warning' 'docker start on-weft'; do
        $command 2>&1 | grep no-such-key
    done";

/// Runs the scenario on a new machine.
pub(super) fn run(program: &Path) -> Result<(), String> {
    image::build_missing(&["trixie"])?;
    let lan = Lan::new()?;
    let file = lan.folder.join("weft");
    stdout_of(Command::new("strip").arg("-o").arg(&file).arg(program))?;
    let deb = package::deb(&Program { platform: Platform::host()?, file })?;
    let mut machine = Machine::new(&lan, 1, "trixie", Kernel::Shared)?;
    machine.power_on()?;
    machine.wait_until_up()?;
    machine.upload(&deb, "weft.deb")?;
    machine.sh(&format!("dpkg -i weft.deb; {IMPORT_BUSYBOX} busybox\n{CONTAINERS}"))?;

    machine.sh(STOP_DOCKER)?;
    machine.sh("systemctl start docker")?;
    machine.wait("the containers are back", SERVICE_START_TIMEOUT, ALL_RUN)?;
    println!("== a stopped Docker stays stopped");

    machine.sh("mkdir -p /etc/weft; echo 'no-such-key = 1' >/etc/weft/weft.toml")?;
    reboot(&mut machine)?;
    println!("{}", machine.sh(SHOWS_CAUSE)?);
    machine.sh("rm /etc/weft/weft.toml")?;
    machine.wait("the containers are back", SERVICE_START_TIMEOUT, &format!("{ALL_RUN}; weft check"))?;
    println!("== Docker does not wait for a service that cannot start");

    println!(
        "{}",
        machine.sh("dpkg -r weft >said 2>&1; cat said; grep -q on-weft said; grep -q 'projects.*shop' said")?
    );
    machine.wait("only the plugin stays", SERVICE_START_TIMEOUT, "! pgrep -ax weft | grep -v ' plugin '")?;
    reboot(&mut machine)?;
    machine.sh(
        "docker start on-shop 2>&1 | grep 'program was removed'; docker info; docker volume ls; dpkg -i weft.deb",
    )?;
    machine.wait("the containers are back", SERVICE_START_TIMEOUT, &format!("{ALL_RUN}; weft check"))?;
    println!("== Docker does not wait for a removed package, whose containers come back with it");

    machine.sh("docker rm -f on-weft on-shop; dpkg -P weft")?;
    let traces = "{ pgrep -ax weft; ip link; nft list tables; docker network ls; ls /etc/docker/plugins; } | grep -E 'weft|shop|gwbridge'";
    machine.wait("nothing is left", SERVICE_START_TIMEOUT, &format!("! {traces}"))?;
    reboot(&mut machine)?;
    println!("== a package that no container needs takes its networks along");
    Ok(())
}

fn reboot(machine: &mut Machine<'_>) -> Result<(), String> {
    machine.shut_down()?;
    machine.power_on()?;
    machine.wait_until_up()?;
    machine.wait("Docker is up", SERVICE_START_TIMEOUT, "systemctl is-active docker; docker exec on-bridge true")?;
    machine.sh(IS_QUICK).map(drop)
}
