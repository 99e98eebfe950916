//! `weft lab`: a network of many hosts on one machine, to try weft and to test it.
//!
//! Every host is a set of Linux namespaces (network, mount, pid, host name), so its router is a real one that knows
//! nothing of the lab. Hosts are attached to a virtual LAN, a bridge in its own network namespace; containers are
//! namespaces within a host. The lab needs neither Docker nor any other tool, and no root if the system allows
//! unprivileged user namespaces.
//!
//! ```text
//! weft lab run-as lan         process number 1: bridge "lan" with ports host1, host2, …; ends with all
//!  +- weft lab run-as host1   eth0 198.18.0.1, own /run /etc /var/lib; a router runs here
//!  |   +- weft lab run-as c1  a container, known to its host as netns:c1
//!  +- weft lab run-as host2
//!      +- weft lab run-as c2
//! ```
//!
//! Start with `layout` (the lab's parts), `spawn_node` (how a node is spawned) and `up` (the steps). The whole lab
//! exits with one process, see `lan`; its files are in `state`.
//!
//! Invariant: this crate is entered before any thread or runtime is started, because only a single-threaded process
//! can move into a user namespace.
#![forbid(unsafe_code)]

mod exec;
mod host;
mod interrupt;
mod lan;
mod layout;
mod matrix;
mod mounts;
mod ping;
mod process;
mod run_as;
mod running;
mod say;
mod spawn_node;
mod state;
mod status;
mod trial;
mod tun;
mod up;
mod wires;

use std::process::ExitCode;

use anyhow::Result;
use clap::Subcommand;

use self::state::LabName;

/// The routers' default domain for container names.
const DOMAIN: &str = "weft.local";
const DEFAULT_NAME: &str = "default";

/// Emulate a network of several hosts on this machine
///
/// Without a subcommand, brings a lab up, shows every container pinging every other by name and the
/// status of a router, and takes the lab down. It succeeds if all pings do.
#[derive(Debug, clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
#[command(after_help = "\
Example:
  weft lab   three hosts on this machine, and a ping between their containers")]
pub struct LabArgs {
    #[command(subcommand)]
    command: Option<LabCommand>,
    #[command(flatten)]
    lab: NameArgs,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    options: up::UpOptions,
}

#[derive(Debug, clap::Args)]
struct NameArgs {
    /// The name of the lab, if several are up at once
    #[arg(long, value_name = "LAB", env = "WEFT_LAB", default_value = DEFAULT_NAME)]
    name: LabName,
}

#[derive(Debug, Subcommand)]
enum LabCommand {
    Up(trial::UpArgs),
    /// Take a lab down and stop everything in it; does nothing if it is not up
    Down(NameArgs),
    Status(status::StatusArgs),
    Exec(exec::ExecArgs),
    Ping(ping::PingArgs),
    /// Cut two hosts off from each other on the virtual LAN
    Cut(wires::WireArgs),
    /// Undo a cut
    Mend(wires::WireArgs),
    #[command(hide = true)]
    RunAs(run_as::RunAsArgs),
    #[command(hide = true)]
    Rewire(wires::RewireArgs),
}

/// Runs `weft lab` and returns the exit code: 0 on success, 1 on failure, 3 if the lab is already up; for `exec`, the
/// command's own.
pub fn run(args: LabArgs) -> ExitCode {
    let result = match args.command {
        None => trial::try_out(&args.lab.name, &args.options, args.json),
        Some(LabCommand::Up(args)) => trial::up(&args),
        Some(LabCommand::Down(args)) => succeed(trial::down(&args.name)),
        Some(LabCommand::Status(args)) => succeed(status::run(&args)),
        Some(LabCommand::Exec(args)) => return exec::run(&args),
        Some(LabCommand::Ping(args)) => ping::run(&args),
        Some(LabCommand::Cut(args)) => succeed(wires::cut(&args)),
        Some(LabCommand::Mend(args)) => succeed(wires::mend(&args)),
        Some(LabCommand::Rewire(args)) => succeed(wires::rewire(&args)),
        Some(LabCommand::RunAs(args)) => succeed(run_as::run_as(&args)),
    };
    result.unwrap_or_else(|error| {
        say::progress(&format!("weft lab: {error:#}"));
        ExitCode::FAILURE
    })
}

fn succeed(result: Result<()>) -> Result<ExitCode> {
    result.map(|()| ExitCode::SUCCESS)
}

/// Returns whether this process runs on a host or in a container of a lab.
pub fn is_inside() -> bool {
    std::path::Path::new(mounts::BIN).exists()
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        lab: LabArgs,
    }

    fn parse(line: &str) -> Result<LabArgs, clap::Error> {
        Line::try_parse_from(line.split(' ')).map(|line| line.lab)
    }

    #[test]
    fn the_default_lab_has_three_hosts_with_a_container_each() {
        let args = parse("lab").unwrap();
        assert!(args.command.is_none() && args.lab.name.is_default());
        assert_eq!(args.options.layout.to_string(), "host1 to host3, c1 to c3");
    }

    #[test]
    fn arguments_after_two_dashes_go_to_weft_launch() {
        let args = parse("lab --hosts 2 -- --mtu 1300").unwrap();
        assert_eq!(args.options.launch, ["--mtu", "1300"]);
        let args = parse("lab up --name a -- --no-discovery").unwrap();
        assert!(matches!(args.command, Some(LabCommand::Up(_))));
    }

    #[test]
    fn a_command_to_run_keeps_its_own_arguments() {
        for line in ["lab exec host1 ls --json -- x", "lab exec host1 -- ls --json -- x"] {
            let Some(LabCommand::Exec(args)) = parse(line).unwrap().command else { panic!("{line}") };
            assert_eq!(args.command, ["ls", "--json", "--", "x"], "{line}");
        }
    }

    #[test]
    fn invalid_lab_arguments_are_rejected() {
        for line in [
            "lab --hosts 0",
            "lab --hosts 65",
            "lab up --containers 17",
            "lab up --name a/b",
            "lab --hosts 2 up",
            "lab up --no-router -- --mtu 1300",
            "lab exec host0 true",
            "lab cut host1",
        ] {
            assert!(parse(line).is_err(), "{line}");
        }
    }
}
