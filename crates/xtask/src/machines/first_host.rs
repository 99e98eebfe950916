//! The first host of a network is lost with the network key, and is replaced by the manual's commands alone.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use super::image;
use super::machine::{Clock, Lan, Machine};
use super::manual::Manual;
use crate::debian::finish;
use crate::in_parallel;

const SUITE: &str = "trixie";
/// How long the hosts may take to find each other.
const SOON: Duration = Duration::from_secs(180);

/// Runs the story on three new machines.
pub(super) fn run(program: &Path) -> Result<(), String> {
    image::make(&[SUITE])?;
    let (lan, manual) = (Lan::new()?, Manual::read()?);
    let stripped = lan.folder.join("weft");
    finish(Command::new("strip").arg("-o").arg(&stripped).arg(program))?;
    let mut machines = (1..=3).map(|number| switch_on(&lan, number)).collect::<Result<Vec<_>, _>>()?;
    in_parallel(&machines, |machine| install(machine, &stripped))?;

    type_in(&machines, manual.commands("host1# weft launch")?)?;
    type_in(&machines, "host1# weft invite\nhost3# weft join weft1_…\n")?;
    check(&machines)?;
    println!("== three hosts run as services, and reach each other");

    machines.remove(0);
    machines.insert(0, switch_on(&lan, 1)?);
    install(&machines[0], &stripped)?;
    type_in(&machines, manual.commands("host2# weft host revoke host1")?)?;
    check(&machines)?;
    println!("== the first host is lost, and replaced");

    machines[2].shut_down()?;
    machines[2].switch_on(Clock::Host)?;
    machines[2].wait_until_up()?;
    check(&machines)?;
    println!("== a host has booted since");
    Ok(())
}

fn switch_on(lan: &Lan, number: usize) -> Result<Machine<'_>, String> {
    let mut machine = Machine::new(lan, number, SUITE)?;
    machine.switch_on(Clock::Host)?;
    Ok(machine)
}

fn install(machine: &Machine<'_>, program: &Path) -> Result<(), String> {
    machine.wait_until_up()?;
    machine.put(program, "/usr/local/bin/weft")
}

/// Runs each command of a block on the machine that its prompt names. One with `…` stands for the line printed last.
fn type_in(machines: &[Machine<'_>], block: &str) -> Result<(), String> {
    let mut printed = String::new();
    for (prompt, command) in block.lines().filter_map(|line| line.split_once("# ")) {
        let machine = machines.iter().find(|machine| prompt == format!("host{}", machine.number));
        let machine = machine.ok_or_else(|| format!("the manual has a command for {prompt}, which is no machine"))?;
        let typed = if command.contains('…') { printed.clone() } else { command.replace("host1", "h1") };
        println!("{prompt}# {command}");
        let output = machine.sh(&format!("{typed} 2>/run/notes || {{ cat /run/notes; exit 1; }}"))?;
        println!("{}", machine.sh("cat /run/notes")?);
        if !command.contains('…') {
            printed = output;
        }
    }
    Ok(())
}

/// Each host is a service, lists all three, reaches the others over the network, and finds nothing wrong.
fn check(machines: &[Machine<'_>]) -> Result<(), String> {
    let addresses = in_parallel(machines, |machine| {
        machine.wait("the service runs", SOON, "systemctl is-enabled weft; systemctl is-active weft; weft status")?;
        // On three emulated machines at once, the packet filter may take longer than the router waits for it.
        machine.wait("the host has an address", SOON, "weft attach --host")?;
        machine.sh("weft attach --host")
    })?;
    let pings = format!("for to in {}; do ping -c 1 -W 3 $to; done", addresses.join(" "));
    let look = format!("{pings}; weft host list; [ $(weft host list | grep -c '^h[123] ') = 3 ]; weft check");
    in_parallel(machines, |machine| machine.wait("all is well", SOON, &look)).map(drop)
}
