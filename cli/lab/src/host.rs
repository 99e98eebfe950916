//! An emulated host: PID 1 of its own pid namespace, with its own network, mounts, host name, `/etc`, `/run` and
//! `/var/lib`. It spawns its containers, and puts each one's network namespace under its name in `/run/netns`, where
//! `weft attach netns:c1` looks.

use std::fs::{self, File};
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Stdio;

use anyhow::{Context, Result};
use weft_api::Cidr;
use weft_linux::Netlink;
use weft_wire::MacAddr;

use super::lan;
use super::layout::{LAN_PREFIX_LEN, Layout, Node};
use super::mounts;
use super::spawn_node::SpawnedNode;

const LINK: &str = "eth0";
/// Up to this many hosts resolve each other's MACs with ARP. The kernel has room for 1,024 neighbour entries across all
/// network namespaces, so hosts in a larger lab get static entries.
const MAX_HOSTS_WITH_ARP: u16 = 30;

/// Sets up the host and spawns its containers. Returns when all of them are ready.
pub(crate) async fn set_up(number: u16, layout: Layout) -> Result<()> {
    let host = Node::Host(number);
    let hosts: Vec<_> = layout.hosts().filter_map(|peer| Some((peer.address()?, peer.to_string()))).collect();
    mounts::host(&host.to_string(), &hosts)?;

    let links = Netlink::new()?;
    links.set_up("lo").await?;
    if let Some(address) = host.address() {
        links.rename(&lan::far_end(host), LINK).await?;
        links.add_address(LINK, Cidr::of(address.into(), LAN_PREFIX_LEN)).await?;
        links.set_up(LINK).await?;
        if layout.hosts > MAX_HOSTS_WITH_ARP {
            links.set_mac(LINK, mac(address)).await?;
            for &(other, _) in hosts.iter().filter(|(other, _)| *other != address) {
                links.add_neighbour(LINK, other.into(), mac(other)).await?;
            }
        }
    }

    let mut containers = Vec::new();
    for container in layout.containers_of(number) {
        containers.push(spawn(container, layout)?);
    }
    for spawned in containers {
        spawned.ready()?;
    }
    Ok(())
}

/// Returns the MAC of the host with this address, in a lab with static neighbour entries.
fn mac(address: Ipv4Addr) -> MacAddr {
    let [a, b, c, d] = address.octets();
    MacAddr::from_bytes([2, 0, a, b, c, d])
}

/// Spawns a container, and mounts its network namespace in `/run/netns`.
fn spawn(container: Node, layout: Layout) -> Result<SpawnedNode> {
    let mut spawned = SpawnedNode::spawn(container, layout, Stdio::inherit())?;
    let folder = Path::new("/run/netns");
    let file = folder.join(container.to_string());
    fs::create_dir_all(folder).with_context(|| format!("cannot create {}", folder.display()))?;
    File::create(&file).with_context(|| format!("cannot create {}", file.display()))?;
    weft_linux::system::mounts::bind_mount(Path::new(&format!("/proc/{}/ns/net", spawned.pid)), &file)?;
    spawned.go()?;
    Ok(spawned)
}
