//! Two machines with the last release's package and a Compose project are upgraded without a lost request, and then go
//! back, both by the manual's commands.

use std::path::Path;

use super::compose::{START_TIMEOUT, prepare};
use super::first_host::power_on;
use super::image;
use super::machine::{Kernel, Lan, Machine};
use super::manual::Manual;
use xtask::in_parallel;
use xtask::release::{Platform, Program, package};
use xtask::released::LAST_VERSION;

/// A project with a server and a client for each machine. A client asks both servers and their service by name, without
/// retries, and writes a line for each request to the file `requests`.
const PROJECT: &str = "cd shop; cat >compose.yaml <<'END'
x-server: &server
  image: busybox
  command: busybox httpd -f
  stop_signal: KILL
  labels: { weft.service: app, weft.service.ports: '80' }
x-client: &client { image: busybox, command: busybox sh /shop/client, stop_signal: KILL, volumes: ['.:/shop'] }
services:
  h1: *server
  h2: *server
  client-h1: *client
  client-h2: *client
networks:
  default: { name: weft, external: true }
END
cat >client <<'END'
while sleep 0.2; do
    for name in h1 h2 app; do timeout 20 wget -qO- $name || echo lost $name; done
done >>/shop/requests 2>&1
END
docker compose up -d $(hostname) client-$(hostname)";

/// Runs the scenario on two new machines.
pub(super) fn run(program: &Path) -> Result<(), String> {
    image::build_missing(&["trixie"])?;
    let manual = Manual::read()?;
    let old = package::last_deb()?;
    let new = package::deb(&Program { platform: Platform::host()?, file: program.to_owned() })?;
    let lan = Lan::new()?;
    let machines = [power_on(&lan, 1, Kernel::Shared)?, power_on(&lan, 2, Kernel::Shared)?];
    in_parallel(&machines, |machine| {
        machine.wait_until_up()?;
        machine.upload(&old, "weft_old.deb")?;
        machine.upload(&new, "weft_new.deb")?;
        machine.sh("echo 'APT::Get::Assume-Yes true;' >/etc/apt/apt.conf.d/yes; apt-get install ./weft_old.deb")
    })?;
    prepare(&machines)?;
    in_parallel(&machines, |machine| machine.sh(PROJECT))?;
    wait_until_healthy(&machines)?;
    println!("== the project runs on {LAST_VERSION}");

    upgrade_all(&machines, &manual)?;
    for machine in &machines {
        go_back(machine, &manual)?;
        wait_until_healthy(&machines)?;
    }
    println!("== both are back on {LAST_VERSION}, with the containers that ran throughout");

    recreate_containers(&machines)?;
    println!("== new containers work on {LAST_VERSION}");
    Ok(())
}

/// Upgrades one machine after the other, and fails if a request is lost.
fn upgrade_all(machines: &[Machine<'_>], manual: &Manual) -> Result<(), String> {
    in_parallel(machines, |machine| machine.sh(": >shop/requests"))?;
    for machine in machines {
        upgrade(machine, manual)?;
        wait_until_healthy(machines)?;
    }
    let answered = in_parallel(machines, |machine| {
        machine.sh("if grep -nvx hello shop/requests; then exit 1; fi; wc -l <shop/requests")
    })?;
    println!("== both are upgraded: {} requests were answered, and none was lost", answered.join(" and "));
    Ok(())
}

fn upgrade(machine: &Machine<'_>, manual: &Manual) -> Result<(), String> {
    machine.sh(manual.inline_command("cp -p /var/lib/weft/state.json")?)?;
    machine.sh(&manual.inline_command("apt-get install ./weft_")?.replace('…', "new"))?;
    check_router_version(machine, env!("CARGO_PKG_VERSION"))
}

/// Follows the manual's way back.
fn go_back(machine: &Machine<'_>, manual: &Manual) -> Result<(), String> {
    for needle in ["systemctl stop", "--allow-downgrades", "systemctl start"] {
        machine.sh(&manual.inline_command(needle)?.replace('…', "old"))?;
    }
    check_router_version(machine, LAST_VERSION)
}

fn check_router_version(machine: &Machine<'_>, version: &str) -> Result<(), String> {
    machine.sh(&format!("weft version; weft report --format '{{{{version}}}}' | grep -F {version}")).map(drop)
}

fn recreate_containers(machines: &[Machine<'_>]) -> Result<(), String> {
    in_parallel(machines, |machine| {
        machine.sh("cd shop; docker compose up -d --force-recreate $(hostname) client-$(hostname)")
    })?;
    wait_until_healthy(machines)
}

/// Waits until each client has had thirty new answers in a row, and `weft check` finds no problem.
fn wait_until_healthy(machines: &[Machine<'_>]) -> Result<(), String> {
    in_parallel(machines, |machine| {
        let script = "timeout 120 tail -n 0 -f shop/requests | head -n 30 >latest; sort latest | uniq -c
            [ $(grep -cx hello latest) = 30 ]
            weft check";
        machine.wait("requests are answered", START_TIMEOUT, script)
    })
    .map(drop)
}
