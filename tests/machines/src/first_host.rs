//! The first host of a network is lost with the network key, and is replaced by the manual's commands alone.

use std::path::Path;
use std::time::Duration;

use super::image;
use super::machine::{Kernel, Lan, Machine};
use super::manual::Manual;
use xtask::in_parallel;

const SUITE: &str = "trixie";
/// The time that the hosts may take to find each other.
const JOIN_TIMEOUT: Duration = Duration::from_secs(180);

/// Runs the scenario on three new machines.
pub(super) fn run(program: &Path) -> Result<(), String> {
    image::build_missing(&[SUITE])?;
    let lan = Lan::new()?;
    let manual = Manual::read()?;

    let mut machines = (1..=3).map(|number| power_on(&lan, number, Kernel::Shared)).collect::<Result<Vec<_>, _>>()?;
    in_parallel(&machines, |machine| install(machine, program))?;

    run_commands(&machines, "host1# weft launch\nhost1# weft invite\nhost2# weft join weft1_…\n")?;
    run_commands(&machines, "host1# weft invite\nhost3# weft join weft1_…\n")?;
    check(&machines)?;
    println!("== three hosts run as services, and reach each other");

    machines.remove(0);
    machines.insert(0, power_on(&lan, 1, Kernel::Shared)?);
    install(&machines[0], program)?;
    run_commands(&machines, manual.commands("host2# weft host revoke host1")?)?;
    check(&machines)?;
    println!("== the first host is lost, and replaced");

    machines[2].shut_down()?;
    machines[2].power_on()?;
    machines[2].wait_until_up()?;
    check(&machines)?;
    println!("== a host has booted since");

    // The second host has the key now.
    machines[1].sh("weft admin export >network.key; weft admin add h3")?;
    let key = machines.remove(1).sh("cat network.key")?;
    let unlock = manual.inline_command("weft admin unlock --keep")?;
    machines[1].sh(&format!("echo {key} >network.key; {unlock}; weft admin rotate; weft host revoke h2"))?;
    in_parallel(&machines, |machine| machine.wait("all is well", JOIN_TIMEOUT, "weft check"))?;
    println!("== the host with the key is lost, and a copy of the key replaces it");
    Ok(())
}

/// Starts a new Debian 13 machine.
pub(super) fn power_on(lan: &Lan, number: usize, kernel: Kernel) -> Result<Machine<'_>, String> {
    let mut machine = Machine::new(lan, number, SUITE, kernel)?;
    machine.power_on()?;
    Ok(machine)
}

/// Gives a machine the program, once it is up.
pub(super) fn install(machine: &Machine<'_>, program: &Path) -> Result<(), String> {
    machine.wait_until_up()?;
    machine.upload_stripped(program, "/usr/local/bin/weft")
}

/// Runs each command of a block on the machine that its prompt names. A command with `…` is replaced by the output of
/// the previous one.
pub(super) fn run_commands(machines: &[Machine<'_>], block: &str) -> Result<(), String> {
    let mut last_stdout = String::new();
    for (prompt, command) in block.lines().filter_map(|line| line.split_once("# ")) {
        let Some(machine) = machines.iter().find(|machine| prompt == format!("host{}", machine.number)) else {
            return Err(format!("the manual has a command for {prompt}, but there is no such machine"));
        };
        let typed = if command.contains('…') { last_stdout.clone() } else { command.replace("host1", "h1") };
        println!("{prompt}# {command}");
        let stdout = machine.sh(&format!("{typed} 2>/run/notes || {{ cat /run/notes; exit 1; }}"))?;
        println!("{}", machine.sh("cat /run/notes")?);
        if !command.contains('…') {
            last_stdout = stdout;
        }
    }
    Ok(())
}

/// Checks that each host runs as a service, lists all three hosts, reaches the others, and passes `weft check`.
fn check(machines: &[Machine<'_>]) -> Result<(), String> {
    let addresses = in_parallel(machines, |machine| {
        machine.wait(
            "the service runs",
            JOIN_TIMEOUT,
            "systemctl is-enabled weft; systemctl is-active weft; weft status",
        )?;
        machine.sh("weft attach --host")
    })?;
    let pings = format!("for to in {}; do ping -c 1 -W 3 $to; done", addresses.join(" "));
    let script = format!("{pings}; weft host list; [ $(weft host list | grep -c '^h[123] ') = 3 ]; weft check");
    in_parallel(machines, |machine| machine.wait("all is well", JOIN_TIMEOUT, &script)).map(drop)
}
