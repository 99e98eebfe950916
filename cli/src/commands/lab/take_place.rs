//! What a spawned process does: makes its namespaces, and becomes the place inside them. See [`super::spawn_place`].

use std::io::{self, Write};

use anyhow::{Context, Result, bail};
use weft_linux::Netlink;
use weft_linux::system::sandbox::{self, Namespace};

use super::layout::{Layout, Place};
use super::spawn_place::{command, read_line};
use super::{host, lan, mounts};

/// Takes a place in a lab (started by `weft lab up` only)
#[derive(Debug, clap::Args)]
pub(crate) struct RunAsArgs {
    place: Place,
    #[arg(long)]
    inside: bool,
    #[command(flatten)]
    layout: Layout,
}

/// Runs `lab run-as`. Returns only in the outer process, or on an error, which has been sent to the parent.
pub(crate) fn run_as(args: &RunAsArgs) -> Result<()> {
    let result = if args.inside { inside(args) } else { outside(args) };
    if let Err(error) = &result {
        // One line, whatever the error holds.
        report(&format!("error {error:#}").replace('\n', " "))?;
    }
    result
}

fn outside(args: &RunAsArgs) -> Result<()> {
    let mut kinds = vec![Namespace::Network, Namespace::Mount, Namespace::Hostname, Namespace::Process];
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
        .spawn()
        .context("cannot start the weft program in new namespaces")?;
    report(&format!("spawned {}", child.id()))
}

fn inside(args: &RunAsArgs) -> Result<()> {
    if read_line(&mut io::stdin().lock())? != "go" {
        bail!("{} was left alone before it began", args.place);
    }
    set_up(args.place, args.layout)?;
    report("ready")?;
    if args.place == Place::Lan {
        lan::exit_with_parent();
    }
    sandbox::reap_for_ever().context("cannot wait for children")?;
    Ok(())
}

fn set_up(place: Place, layout: Layout) -> Result<()> {
    weft_linux::system::mounts::cut_off()?;
    weft_linux::system::mounts::mount_proc()?;
    weft_linux::system::mounts::mount_sys()?;
    sandbox::set_hostname(&place.to_string())?;
    // For netlink. It starts no thread, which would prevent creating namespaces.
    let runtime = weft_linux::system::executor::new().context("cannot start a runtime")?;
    match place {
        Place::Lan => runtime.block_on(lan::set_up(layout)),
        Place::Host(number) => runtime.block_on(host::set_up(number, layout)),
        Place::Container(_) => runtime.block_on(set_up_container(place)),
    }
}

/// A container asks weft's resolver for names, and has no link but `lo` until `weft attach` gives it one.
async fn set_up_container(container: Place) -> Result<()> {
    mounts::container(&container.to_string())?;
    Ok(Netlink::new()?.set_up("lo").await?)
}

fn report(line: &str) -> Result<()> {
    let mut out = io::stdout().lock();
    writeln!(out, "{line}").and_then(|()| out.flush()).context("nobody listens any more")
}
