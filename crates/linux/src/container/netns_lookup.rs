//! Finds the network namespace of a container by the host's end of its interface, whichever program made them.
//!
//! The kernel reports the id of the namespace at the other end of a veth pair. Namespaces are searched for in the
//! engines' directories and among running processes.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crate::net::links::{name_of, peer_namespace_of};
use crate::net::netns::NetNs;
use crate::system::process::pids;
use crate::{Netlink, NetlinkError};

/// Where a namespace is found. It is not held open: its interfaces would outlive the container.
#[derive(Debug, Clone)]
pub(crate) struct Location {
    pub(crate) path: PathBuf,
    inode: u64,
}

impl Location {
    /// The namespace, if it is still there.
    pub(crate) fn open(&self) -> Option<NetNs> {
        let ns = NetNs::open(&self.path).ok()?;
        (ns.inode().ok()? == self.inode).then_some(ns)
    }
}

/// The namespaces at the other ends of these links, as far as they are found, each with its links.
pub(crate) async fn behind(
    netlink: &Netlink,
    ports: &BTreeSet<String>,
) -> Result<Vec<(Vec<String>, Location)>, NetlinkError> {
    let mut by_id = BTreeMap::<_, Vec<String>>::new();
    for link in netlink.all_links().await? {
        let name = name_of(&link);
        if let Some(id) = peer_namespace_of(&link).filter(|_| ports.contains(name)) {
            by_id.entry(id).or_default().push(name.to_owned());
        }
    }
    let ids = by_id.keys().copied().collect();
    let found = locate(netlink, ids, &BTreeSet::new()).await?.into_iter();
    let found = found.filter_map(|(id, location)| Some((by_id.remove(&id)?, location)));
    Ok(found.collect())
}

/// The namespaces with these ids, as far as they are found. Paths in `taken` are tried last and the newest processes
/// first, so a new container is found after a few questions, however many others there are.
pub(crate) async fn locate(
    netlink: &Netlink,
    mut ids: BTreeSet<i32>,
    taken: &BTreeSet<&Path>,
) -> Result<BTreeMap<i32, Location>, NetlinkError> {
    let named = NAMED.iter().flat_map(|folder| entries(folder));
    let (late, early): (Vec<_>, Vec<_>) = named.partition(|path| taken.contains(path.as_path()));
    // `/proc` is read only if the names are not enough.
    let newest = std::iter::once_with(|| pids().collect::<Vec<_>>().into_iter().rev());
    let of_process = newest.flatten().map(|pid| PathBuf::from(format!("/proc/{pid}/ns/net")));
    let mut paths = early.into_iter().chain(of_process).chain(late);
    let (mut seen, mut found) = (BTreeSet::new(), BTreeMap::new());
    while !ids.is_empty() {
        let Some(path) = paths.next() else { break };
        let inode = fs::metadata(&path).ok().map(|found| found.ino());
        let Some(inode) = inode.filter(|inode| seen.insert(*inode)) else {
            continue;
        };
        let location = Location { path, inode };
        let Some(ns) = location.open() else { continue };
        if let Some(id) = netlink.namespace_id(&ns).await?.filter(|id| ids.remove(id)) {
            found.insert(id, location);
        }
    }
    Ok(found)
}

fn entries(folder: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).into_iter().flatten();
    entries.flatten().map(|entry| entry.path()).collect()
}

/// Where `ip netns` and container engines, and where Docker keeps them.
const NAMED: [&str; 2] = ["/run/netns", "/run/docker/netns"];
