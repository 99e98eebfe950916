//! `weft lab run-as`: the spawned process creates a node's namespaces, and sets the node up inside them. See
//! [`super::spawn_node`].

use std::io::{self, Write};

use anyhow::{Context, Result, bail};
use weft_linux::Netlink;
use weft_linux::system::sandbox::{self, Namespace};

use super::layout::{Layout, Node};
use super::spawn_node::{command, read_line};
use super::{host, lan, mounts};

/// Create the namespaces of one lab node (started by `weft lab up` only)
#[derive(Debug, clap::Args)]
pub(crate) struct RunAsArgs {
    node: Node,
    #[arg(long)]
    inside: bool,
    #[command(flatten)]
    layout: Layout,
}

/// Runs `lab run-as`. Returns only in the outer process, or on an error, which has been sent to the parent.
pub(crate) fn run_as(args: &RunAsArgs) -> Result<()> {
    let result = if args.inside { inside(args) } else { outside(args) };
    if let Err(error) = &result {
        // The parent reads only one line.
        report(&format!("error {error:#}").replace('\n', " "))?;
    }
    result
}

/// Creates the node's namespaces, starts its PID 1 in them, and reports that pid to the parent.
fn outside(args: &RunAsArgs) -> Result<()> {
    let mut kinds = vec![Namespace::Network, Namespace::Mount, Namespace::Hostname, Namespace::Process];
    if args.node == Node::Lan {
        sandbox::leave_terminal().context("cannot leave the terminal")?;
        if !sandbox::has_sys_admin() {
            kinds.push(Namespace::User);
        }
    }
    sandbox::create_namespaces(&kinds)?;
    let child = command(args.node, args.layout)
        .arg("--inside")
        .current_dir("/")
        .spawn()
        .context("cannot start the weft program in new namespaces")?;
    report(&format!("spawned {}", child.id()))
}

/// Runs as the node's PID 1: waits for "go", sets the node up, and then reaps orphans.
fn inside(args: &RunAsArgs) -> Result<()> {
    if read_line(&mut io::stdin().lock())? != "go" {
        bail!("the parent process exited before {} was started", args.node);
    }
    set_up(args.node, args.layout)?;
    report("ready")?;
    if args.node == Node::Lan {
        lan::exit_with_parent();
    }
    match sandbox::reap_for_ever().context("cannot wait for children")? {}
}

fn set_up(node: Node, layout: Layout) -> Result<()> {
    weft_linux::system::mounts::stop_mount_propagation()?;
    weft_linux::system::mounts::mount_proc()?;
    weft_linux::system::mounts::mount_sys()?;
    sandbox::set_hostname(&node.to_string())?;
    // For netlink. It starts no thread, which would prevent creating namespaces.
    let runtime = weft_linux::system::executor::new().context("cannot start a runtime")?;
    match node {
        Node::Lan => runtime.block_on(lan::set_up(layout)),
        Node::Host(number) => runtime.block_on(host::set_up(number, layout)),
        Node::Container(_) => runtime.block_on(set_up_container(node)),
    }
}

/// Sets up a container. It uses weft's resolver, and has no interface but `lo` until `weft attach` gives it one.
async fn set_up_container(container: Node) -> Result<()> {
    mounts::container(&container.to_string())?;
    Ok(Netlink::new()?.set_up("lo").await?)
}

fn report(line: &str) -> Result<()> {
    let mut out = io::stdout().lock();
    writeln!(out, "{line}").and_then(|()| out.flush()).context("cannot write to the parent process")
}
