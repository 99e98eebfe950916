//! Finds the network namespace of a container by the host's end of its interface, whichever program made them.
//!
//! The kernel reports the id of the namespace at the other end of a veth pair. Namespaces are searched for in the
//! engines' directories and among running processes.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use tokio::task::spawn_blocking;

use crate::links::{name_of, peer_namespace_of};
use crate::netns::NetNs;
use crate::process::pids;
use crate::{Netlink, NetlinkError};

/// The namespaces at the other ends of these links, as far as they are found, each with its links and where it is found.
pub(crate) async fn behind(
    netlink: &Netlink,
    ports: &BTreeSet<String>,
) -> Result<Vec<(Vec<String>, NetNs, PathBuf)>, NetlinkError> {
    let mut missing = BTreeMap::<_, Vec<String>>::new();
    if ports.is_empty() {
        return Ok(Vec::new());
    }
    for link in netlink.all_links().await? {
        let name = name_of(&link);
        if let Some(id) = peer_namespace_of(&link).filter(|_| ports.contains(name)) {
            missing.entry(id).or_default().push(name.to_owned());
        }
    }
    let mut found = Vec::new();
    for (ns, path) in spawn_blocking(all).await.unwrap_or_default() {
        if missing.is_empty() {
            break;
        }
        let id = netlink.namespace_id(&ns).await?;
        if let Some(ports) = id.and_then(|id| missing.remove(&id)) {
            found.push((ports, ns, path));
        }
    }
    Ok(found)
}

/// Every namespace that has a name or a process, each once.
fn all() -> Vec<(NetNs, PathBuf)> {
    let named = NAMED.iter().flat_map(|folder| entries(folder));
    let of_process = pids().map(|pid| PathBuf::from(format!("/proc/{pid}/ns/net")));
    let mut seen = BTreeSet::new();
    let is_new = |path: &PathBuf| fs::metadata(path).is_ok_and(|found| seen.insert(found.ino()));
    let paths = named.chain(of_process).filter(is_new);
    paths
        .filter_map(|path| Some((NetNs::open(&path).ok()?, path)))
        .collect()
}

fn entries(folder: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).into_iter().flatten();
    entries.flatten().map(|entry| entry.path()).collect()
}

/// Where `ip netns` and container engines, and where Docker keeps them.
const NAMED: [&str; 2] = ["/run/netns", "/run/docker/netns"];
