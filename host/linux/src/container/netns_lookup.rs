//! Finds the network namespace of a container by the host's end of its interface, whichever program created them.
//!
//! The kernel reports the id of the namespace at the other end of a veth pair. Namespaces are searched for in the
//! engines' directories and among running processes.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::iter::{once, once_with};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crate::net::links::{name_of, peer_namespace_of};
use crate::net::netns::NetNs;
use crate::system::process::pids;
use crate::{Netlink, NetlinkError};

/// The paths and inode of a network namespace. The namespace is not held open, or its interfaces would outlive the
/// container.
#[derive(Debug, Clone)]
pub(crate) struct Location {
    pub(crate) path: PathBuf,
    /// The paths of the further processes in a namespace without a name, since any process may end before the others.
    other_paths: Vec<PathBuf>,
    inode: u64,
}

impl Location {
    fn at(path: PathBuf) -> Option<Self> {
        Some(Self { inode: fs::metadata(&path).ok()?.ino(), path, other_paths: Vec::new() })
    }

    /// Opens the namespace, if one of the paths still leads to it.
    pub(crate) fn open(&self) -> Option<NetNs> {
        let mut namespaces = once(&self.path).chain(&self.other_paths).filter_map(|path| NetNs::open(path).ok());
        namespaces.find(|ns| ns.inode().is_ok_and(|inode| inode == self.inode))
    }
}

/// Finds the namespaces at the other ends of these ports, each with the names of its ports. Namespaces that cannot be
/// found are left out.
pub(crate) async fn behind(
    netlink: &Netlink,
    ports: &BTreeSet<String>,
) -> Result<Vec<(Vec<String>, Location)>, NetlinkError> {
    let mut by_id = BTreeMap::<_, Vec<String>>::new();
    for link in netlink.all_links().await? {
        let name = name_of(&link);
        if !ports.contains(name) {
            continue;
        }
        if let Some(id) = peer_namespace_of(&link) {
            by_id.entry(id).or_default().push(name.to_owned());
        }
    }
    let ids = by_id.keys().copied().collect();
    let locations = locate(netlink, ids, &BTreeSet::new()).await?;
    Ok(locations.into_iter().filter_map(|(id, location)| Some((by_id.remove(&id)?, location))).collect())
}

/// Finds the namespaces with these ids, leaving out those that cannot be found. Paths in `taken` are tried last and the
/// newest namespaces first, so a new container is found after a few requests, however many others there are.
pub(crate) async fn locate(
    netlink: &Netlink,
    mut ids: BTreeSet<i32>,
    taken: &BTreeSet<&Path>,
) -> Result<BTreeMap<i32, Location>, NetlinkError> {
    let named = NAMESPACE_DIRS.iter().flat_map(|folder| entries(folder));
    let (late, early): (Vec<_>, Vec<_>) = named.partition(|path| taken.contains(path.as_path()));
    let [early, late] = [early, late].map(|paths| paths.into_iter().filter_map(Location::at));
    // `/proc` is read only if the names are not enough.
    let mut locations = early.chain(once_with(of_processes).flatten()).chain(late);

    let mut seen = BTreeSet::new();
    let mut found = BTreeMap::new();
    while !ids.is_empty() {
        let Some(location) = locations.next() else { break };
        if !seen.insert(location.inode) {
            continue;
        }
        let Some(ns) = location.open() else { continue };
        let Some(id) = netlink.namespace_id(&ns).await? else { continue };
        if ids.remove(&id) {
            found.insert(id, location);
        }
    }
    Ok(found)
}

/// Returns the namespaces of all processes, the newest namespace first.
fn of_processes() -> impl Iterator<Item = Location> {
    let mut namespaces = Vec::<Location>::new();
    for found in pids().filter_map(|pid| Location::at(format!("/proc/{pid}/ns/net").into())) {
        match namespaces.iter_mut().find(|known| known.inode == found.inode) {
            Some(known) => known.other_paths.push(found.path),
            None => namespaces.push(found),
        }
    }
    namespaces.into_iter().rev()
}

fn entries(folder: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).into_iter().flatten();
    entries.flatten().map(|entry| entry.path()).collect()
}

/// The directories of named namespaces: one for `ip netns` and most container engines, and one for Docker.
const NAMESPACE_DIRS: [&str; 2] = ["/run/netns", "/run/docker/netns"];
