//! A Compose project on two machines comes back after both have rebooted, and leaves nothing when it is taken down.

use std::path::Path;
use std::time::Duration;

use super::first_host::{install, power_on, run_commands};
use super::image;
use super::machine::{Clock, Lan, Machine};
use crate::{engines, in_parallel};

/// The time that an emulated machine may take to start Docker and its containers.
pub(super) const START_TIMEOUT: Duration = Duration::from_secs(300);

const PROJECT: &str = "cd shop; cat >compose.yaml <<END
x-server: &server { image: busybox, command: busybox httpd -f, restart: always, stop_signal: KILL }
services:
  h1: { <<: *server, networks: [front, back], ports: ['8080:80'] }
  h2: { <<: *server, networks: [back] }
networks: { front: , back: { internal: true } }
END
weft setup compose";
/// A script that lists the links, rules and held addresses of a machine. The default bridge's rule is left out, since a
/// router that boots before Docker puts it into another chain.
const TRACES: &str = "{ ls /sys/class/net; ip rule; iptables -S | grep weft-; nft list tables | grep weft
weft report --json | grep -c '\"docker[:-]' || true; } | sort";

/// Runs the scenario on two new machines.
pub(super) fn run(program: &Path) -> Result<(), String> {
    image::build_missing(&["trixie"])?;
    let lan = Lan::new()?;
    let mut machines = [power_on(&lan, 1)?, power_on(&lan, 2)?];
    in_parallel(&machines, |machine| install(machine, program))?;
    prepare(&machines)?;
    in_parallel(&machines, |machine| {
        machine.sh(&format!("{TRACES} >before\n{PROJECT}"))?;
        machine.sh("cd shop; docker compose up -d $(hostname)")
    })?;
    check(&machines)?;
    println!("== the project runs on both machines");

    machines.iter_mut().try_for_each(Machine::shut_down)?;
    machines.iter_mut().try_for_each(|machine| machine.power_on(Clock::Host))?;
    in_parallel(&machines, Machine::wait_until_up)?;
    check(&machines)?;
    println!("== it is back after both have rebooted");

    in_parallel(&machines, |machine| {
        machine.sh("cd shop; docker compose down")?;
        machine.wait("nothing is left", START_TIMEOUT, &format!("{TRACES} | diff before -"))
    })?;
    println!("== it has left nothing");
    Ok(())
}

/// Joins the machines into a network, and gives each Compose, the image `busybox` and the empty folder `shop`.
pub(super) fn prepare(machines: &[Machine<'_>; 2]) -> Result<(), String> {
    let compose = engines::nomad_and_compose()?.join("docker-compose");
    run_commands(machines, "host1# weft launch\nhost1# weft invite\nhost2# weft join weft1_…\n")?;
    in_parallel(machines, |machine| {
        machine.sh("mkdir -p .docker/cli-plugins image/bin shop")?;
        machine.upload(&compose, ".docker/cli-plugins/docker-compose")?;
        machine.wait("Docker has weft", START_TIMEOUT, "docker network inspect weft")?;
        machine.sh("cd image; cp /bin/busybox bin/; echo hello >index.html; tar -c . | docker import - busybox")
    })
    .map(drop)
}

fn check([first, second]: &[Machine<'_>; 2]) -> Result<(), String> {
    first.wait("h1 reaches h2", START_TIMEOUT, "docker exec shop-h1-1 busybox wget -qO- h2")?;
    second.wait("h2 reaches h1", START_TIMEOUT, "docker exec shop-h2-1 busybox wget -qO- h1")?;
    first.wait("the port answers", START_TIMEOUT, "busybox wget -qO- 127.0.0.1:8080; weft check")
}
