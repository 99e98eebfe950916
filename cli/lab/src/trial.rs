//! Plain `weft lab`, `weft lab up` and `weft lab down`.

use std::net::Ipv4Addr;
use std::process::ExitCode;

use anyhow::{Context, Result};
use serde::Serialize;
use serde_json::Value;
use weft_settings::password::generate_password;

use super::layout::{Layout, Node};
use super::matrix::{Cell, Matrix};
use super::state::{LabDir, LabName};
use super::up::{AttachedContainer, StartingLab, UpOptions};
use super::{NameArgs, say, tun};

/// Bring a lab up: hosts on a virtual LAN, a router on each, containers attached
#[derive(Debug, clap::Args)]
pub(crate) struct UpArgs {
    #[command(flatten)]
    lab: NameArgs,
    /// Create only hosts and containers, and launch no routers
    #[arg(long, conflicts_with = "launch")]
    no_router: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    options: UpOptions,
}

/// The output of `weft lab --json` and `weft lab up --json`.
#[derive(Debug, Serialize)]
struct JsonOutput {
    hosts: Vec<Host>,
    containers: Vec<AttachedContainer>,
    round_trips: Vec<Cell>,
    full: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    status: Option<Value>,
}

#[derive(Debug, Serialize)]
struct Host {
    name: Node,
    address: Ipv4Addr,
}

/// The exit status of `up` if the lab is already up; the same as for `weft launch`.
const ALREADY_UP: u8 = 3;

/// Runs `weft lab up`.
pub(crate) fn up(args: &UpArgs) -> Result<ExitCode> {
    let layout = args.options.layout;
    if !args.no_router {
        tun::check()?;
    }
    let Some(starting) = begin(&args.lab.name, layout)? else {
        return Ok(ExitCode::from(ALREADY_UP));
    };

    if args.no_router {
        starting.detach()?;
        return Ok(ExitCode::SUCCESS);
    }
    let (attached, matrix) = match starting.start_network(&args.options.launch) {
        Ok(network) => network,
        Err(error) => {
            say::progress(&format!("weft lab: {error:#}"));
            starting.take_down()?;
            say::progress("the lab is down again");
            return Ok(ExitCode::FAILURE);
        }
    };

    starting.detach()?;
    if args.json {
        show_json(layout, attached, &matrix, None)?;
    }
    if !matrix.is_full() {
        report_failures(&matrix);
        say::progress("the lab stays up so that you can inspect it; take it down with `weft lab down`");
        return Ok(ExitCode::FAILURE);
    }
    if !args.json {
        say::line(&next_steps(args, layout))?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Runs plain `weft lab`: brings a lab up, shows that it works, and takes it down.
pub(crate) fn try_out(name: &LabName, options: &UpOptions, json: bool) -> Result<ExitCode> {
    tun::check()?;
    let Some(starting) = begin(name, options.layout)? else {
        return Ok(ExitCode::from(ALREADY_UP));
    };
    let shown = demonstrate(&starting, options, json);
    if let Ok(matrix) = &shown
        && !matrix.is_full()
    {
        report_failures(matrix);
        say::progress(starting.lab.router_logs().trim_end());
    }
    starting.take_down()?;
    let matrix = shown?;
    say::progress("the lab is down");
    Ok(if matrix.is_full() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Starts the network, and prints its status.
fn demonstrate(starting: &StartingLab, options: &UpOptions, json: bool) -> Result<Matrix> {
    let (attached, matrix) = starting.start_network(&with_password(&options.launch)?)?;
    if json {
        let status = starting.lab.run(Node::Host(1), &["weft", "report"])?;
        let status = serde_json::from_str(&status).context("cannot read the report of host1")?;
        show_json(options.layout, attached, &matrix, Some(status))?;
    } else {
        show(starting, &attached, &matrix)?;
    }
    Ok(matrix)
}

/// Returns the arguments of `weft launch` with a fresh password added, unless they give one.
fn with_password(launch: &[String]) -> Result<Vec<String>> {
    let mut words = launch.to_vec();
    if !words.iter().any(|word| word.starts_with("--password")) {
        words.insert(0, format!("--password={}", generate_password()?));
    }
    Ok(words)
}

/// Runs `weft lab down`.
pub(crate) fn down(name: &LabName) -> Result<()> {
    let locked = LabDir::of(name).lock()?;
    let running = locked.dir.running()?;
    if let Some(record) = &running {
        record.end()?;
    }
    locked.remove()?;
    let state = if running.is_some() { "down" } else { "not up" };
    say::progress(&format!("{} is {state}", name.description()));
    Ok(())
}

/// Creates the lab's nodes and reports that. Returns `None` if the lab is already up.
fn begin(name: &LabName, layout: Layout) -> Result<Option<StartingLab>> {
    let starting = StartingLab::begin(name, layout)?;
    match &starting {
        Some(_) => say::progress(&format!("hosts: {} on a virtual LAN", describe_hosts(layout))),
        None => {
            say::progress(&format!("{} is already up; you can take it down with `weft lab down`", name.description()))
        }
    }
    Ok(starting)
}

fn describe_hosts(layout: Layout) -> String {
    let hosts: Vec<_> = layout.hosts().filter_map(|host| Some(format!("{host} {}", host.address()?))).collect();
    match hosts.as_slice() {
        [first, _, _, _, .., last] => format!("{first} to {last}"),
        few => few.join(", "),
    }
}

fn show(starting: &StartingLab, attached: &[AttachedContainer], matrix: &Matrix) -> Result<()> {
    for AttachedContainer { name, host, addresses } in attached {
        say::line(&format!("{name:<8} on {host:<8} {}", addresses.join(" ")))?;
    }
    say::line(&format!("\nround trips by name, in ms\n{matrix}"))?;
    for words in [["weft", "status"].as_slice(), &["weft", "host", "list"]] {
        let stdout = starting.lab.run(Node::Host(1), words)?;
        say::line(&format!("\nhost1$ {}\n{}", words.join(" "), stdout.trim_end()))?;
    }
    Ok(())
}

fn report_failures(matrix: &Matrix) {
    say::progress("not every container reaches every other:");
    for failure in matrix.failures() {
        say::progress(&format!("  {failure}"));
    }
}

fn show_json(layout: Layout, containers: Vec<AttachedContainer>, matrix: &Matrix, status: Option<Value>) -> Result<()> {
    let findings = JsonOutput {
        hosts: layout.hosts().filter_map(|name| Some(Host { name, address: name.address()? })).collect(),
        containers,
        round_trips: matrix.cells(),
        full: matrix.is_full(),
        status,
    };
    Ok(say::line(&serde_json::to_string_pretty(&findings)?)?)
}

fn next_steps(args: &UpArgs, layout: Layout) -> String {
    let name = if args.lab.name.is_default() { String::new() } else { format!(" --name {}", args.lab.name) };
    let mut lines = vec![format!("weft lab exec{name} host1 -- weft status")];
    if layout.containers().count() > 1 {
        lines.push(format!("weft lab exec{name} c1 -- weft lab ping c2"));
    }
    lines.push(format!("weft lab down{name}"));
    format!("the lab is up; go on with\n  {}", lines.join("\n  "))
}
