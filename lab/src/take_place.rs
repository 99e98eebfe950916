//! What a spawned process does: makes its namespaces, and becomes the place inside them. See [`super::spawn_place`].

use std::io::{self, Write};

use anyhow::{Context, Result, bail};
use weft_net::sandbox::{self, Namespace};

use super::layout::{Layout, Place};
use super::spawn_place::{command, read_line};
use super::{container, host, lan};

/// Takes a place in a lab (started by `weft lab up` only)
#[derive(Debug, clap::Args)]
pub(crate) struct RunAsArgs {
    place: Place,
    #[arg(long)]
    inside: bool,
    #[command(flatten)]
    layout: Layout,
}

/// Runs `lab run-as`. Comes back only outside, or if something failed; the parent has been told.
pub(crate) fn run_as(args: &RunAsArgs) -> Result<()> {
    let result = if args.inside {
        inside(args)
    } else {
        outside(args)
    };
    if let Err(error) = &result {
        // One line, whatever the error holds.
        tell(&format!("error {error:#}").replace('\n', " "))?;
    }
    result
}

fn outside(args: &RunAsArgs) -> Result<()> {
    let mut kinds = vec![
        Namespace::Network,
        Namespace::Mount,
        Namespace::Hostname,
        Namespace::Process,
    ];
    if args.place == Place::Lan {
        sandbox::leave_terminal().context("cannot leave the terminal")?;
        if !sandbox::has_sys_admin() {
            kinds.push(Namespace::User);
        }
    }
    sandbox::make_namespaces(&kinds)?;
    let child = command(args.place, args.layout)
        .arg("--inside")
        .current_dir("/")
        .spawn();
    let child = child.context("cannot start the weft program in new namespaces")?;
    tell(&format!("spawned {}", child.id()))
}

fn inside(args: &RunAsArgs) -> Result<()> {
    if read_line(&mut io::stdin().lock())? != "go" {
        bail!("{} was left alone before it began", args.place);
    }
    match args.place {
        Place::Lan => lan::set_up(args.layout)?,
        Place::Host(number) => host::set_up(number, args.layout)?,
        Place::Container(number) => container::set_up(number)?,
    }
    tell("ready")?;
    if args.place == Place::Lan {
        lan::exit_with_parent();
    }
    sandbox::reap_for_ever().context("cannot wait for children")?;
    Ok(())
}

fn tell(line: &str) -> Result<()> {
    let mut out = io::stdout().lock();
    writeln!(out, "{line}")
        .and_then(|()| out.flush())
        .context("nobody listens any more")
}
