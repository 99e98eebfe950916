//! Mends a container's own entry in `/etc/hosts` before its first process starts.
//!
//! Docker 28 writes an IPv4 address from any IPAM plugin as `::ffff:10.32.0.1`, so the container's host name has no IPv4
//! address. It then calls `EndpointOperInfo`. That call does not name the container, and a starting dockerd answers no
//! questions, so the file is found by that entry, in the folder in which the calling process has its database.

use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::time::Duration;
use std::{fs, io};

use tracing::debug;
use weft_api::Cidr;

use super::{Plugin, lock};
use crate::docker::runtime::files::rewrite;

/// A file that dockerd keeps open, relative to its data folder.
const DATABASE: &str = "volumes/metadata.db";
/// The greatest age of a file that dockerd has written for the container that is starting.
const MAX_FILE_AGE: Duration = Duration::from_secs(30);

/// An entry that has been mended.
#[derive(Debug)]
pub(super) struct MendedEntry {
    file: PathBuf,
    addr: Ipv4Addr,
}

impl Plugin {
    /// Mends the entry of an endpoint, and remembers it under this name.
    pub(super) fn mend_entry(&self, endpoint: String, addresses: &[Cidr], dockerd: Option<i32>) {
        match dockerd.map_or(Ok(None), |pid| mend(pid, addresses)) {
            Ok(entry) => lock(&self.mended).extend(entry.map(|entry| (endpoint, entry))),
            Err(error) => debug!(endpoint, %error, "the container's /etc/hosts is not found"),
        }
    }

    /// Removes a mended entry when its container leaves the network, since dockerd does not recognise it any more.
    pub(super) fn remove_mended_entry(&self, endpoint: &str) {
        let entry = lock(&self.mended).remove(endpoint);
        if let Some(Err(error)) = entry.map(|entry| entry.replace(entry.addr.into(), None)) {
            debug!(endpoint, %error, "the address stays in the container's /etc/hosts");
        }
    }
}

/// Mends the entry for an endpoint's IPv4 address, if the process `dockerd` has just written a wrong one.
fn mend(dockerd: i32, addresses: &[Cidr]) -> io::Result<Option<MendedEntry>> {
    let Some(IpAddr::V4(addr)) = addresses.first().map(|cidr| cidr.addr()) else {
        return Ok(None);
    };
    for folder in fs::read_dir(data_folder(dockerd)?.join("containers"))?.flatten() {
        let file = folder.path().join("hosts");
        let written = fs::symlink_metadata(&file).and_then(|file| file.modified());
        if !written.is_ok_and(|at| at.elapsed().unwrap_or_default() < MAX_FILE_AGE) {
            continue;
        }
        let entry = MendedEntry { file, addr };
        // The file of another container may be unreadable, or gone by now.
        if entry.replace(addr.to_ipv6_mapped().into(), Some(addr)).unwrap_or(false) {
            return Ok(Some(entry));
        }
    }
    Ok(None)
}

impl MendedEntry {
    /// Gives the lines with the address `old` a new one, or deletes them. Returns whether there were any.
    fn replace(&self, old: IpAddr, new: Option<Ipv4Addr>) -> io::Result<bool> {
        let prefix = format!("{old}\t");
        let mut is_found = false;
        rewrite(&self.file, |text| {
            let lines = text.split_inclusive('\n').filter_map(|line| match line.strip_prefix(&prefix) {
                Some(names) => Some(format!("{}\t{names}", new?)),
                None => Some(line.to_owned()),
            });
            let changed: String = lines.collect();
            is_found = changed != text;
            is_found.then_some(changed)
        })?;
        Ok(is_found)
    }
}

/// Returns a path to dockerd's data folder that also works from another mount namespace.
pub(super) fn data_folder(dockerd: i32) -> io::Result<PathBuf> {
    let descriptors = fs::read_dir(format!("/proc/{dockerd}/fd"))?.flatten();
    let database = descriptors.flat_map(|fd| fs::read_link(fd.path())).find(|file| file.ends_with(DATABASE));
    let folder = database.as_ref().and_then(|file| file.ancestors().nth(2)).ok_or(io::ErrorKind::NotFound)?;
    Ok(format!("/proc/{dockerd}/root{}", folder.display()).into())
}
