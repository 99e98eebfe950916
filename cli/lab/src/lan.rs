//! The virtual LAN: PID 1 of a lab. Its network namespace holds a bridge with a port for every host; it spawns the
//! hosts.
//!
//! This process exits on request, when killed, or with its parent: its standard input is a pipe from the command that
//! starts the lab, and if that command exits before it sends `stay`, the lab exits too. When PID 1 exits, the kernel
//! kills every process of the lab, which removes all namespaces, links and mounts, so no crash can leave anything
//! behind.

use std::io::{self, BufRead};
use std::process::{Stdio, exit};
use std::thread;

use anyhow::{Context, Result};
use weft_linux::Netlink;
use weft_linux::net::netns::NetNs;

use super::layout::{Layout, Node};
use super::spawn_node::SpawnedNode;

/// The bridge that is the virtual LAN.
const BRIDGE: &str = "lan";
/// The line that the starting command sends to the LAN's standard input to let the lab outlive that command.
pub(crate) const STAY: &str = "stay";

/// Creates the LAN's bridge and spawns the hosts. Returns when all of them are ready.
pub(crate) async fn set_up(layout: Layout) -> Result<()> {
    let links = Netlink::new()?;
    links.set_up("lo").await?;
    links.add_bridge(BRIDGE).await?;
    // The LAN itself has no address.
    links.disable_ipv6_address_generation(BRIDGE).await?;
    links.set_up(BRIDGE).await?;
    let mut hosts = Vec::new();
    for host in layout.hosts() {
        hosts.push(spawn(&links, host, layout).await?);
    }
    for spawned in hosts {
        spawned.ready()?;
    }
    Ok(())
}

/// Spawns a host, and wires it to a port of the bridge.
async fn spawn(links: &Netlink, host: Node, layout: Layout) -> Result<SpawnedNode> {
    let mut spawned = SpawnedNode::spawn(host, layout, Stdio::inherit())?;
    let port = host.to_string();
    let far = far_end(host);
    links.add_veth(&port, &far).await?;
    links.disable_ipv6_address_generation(&port).await?;
    links.set_master(&port, BRIDGE).await?;
    links.set_up(&port).await?;
    let pid = spawned.pid;
    let namespace = NetNs::of_pid(pid).with_context(|| format!("cannot open the network of process {pid}"))?;
    links.set_ns(&far, &namespace).await?;
    spawned.go()?;
    Ok(spawned)
}

/// Returns the name of the host's end of its veth pair, until the host renames it to `eth0`.
pub(crate) fn far_end(host: Node) -> String {
    format!("{host}-eth0")
}

/// Exits this process, and with it the lab, if the pipe from the parent closes before [`STAY`] arrives.
pub(crate) fn exit_with_parent() {
    thread::spawn(|| {
        for line in io::stdin().lock().lines() {
            if line.is_ok_and(|line| line == STAY) {
                return;
            }
        }
        exit(0);
    });
}
