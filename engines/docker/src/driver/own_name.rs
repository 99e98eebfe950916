//! Mends a container's own entry in `/etc/hosts`.
//!
//! Docker 28 writes an IPv4 address from any IPAM plugin as `::ffff:10.32.0.1`, so the container's host name has no IPv4
//! address. The calls of a starting container do not name it, so its file is found by that entry.

use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use tracing::debug;
use weft_linux::system::files;

use super::dockerd::Dockerd;
use crate::runtime::files::{MAX_FILE_SIZE, rewrite};

/// The greatest age of a file that dockerd has written for the container that is starting.
const MAX_FILE_AGE: Duration = Duration::from_secs(30);

/// Mends the entry that dockerd has just written for this address, before the container's first process reads it.
pub(super) fn mend(dockerd: &Dockerd, addr: IpAddr) {
    for id in dockerd.containers() {
        let written = fs::symlink_metadata(dockerd.folder(&id).join("hosts")).and_then(|file| file.modified());
        if written.is_ok_and(|at| at.elapsed().unwrap_or_default() < MAX_FILE_AGE) {
            // The file of another container may be unreadable, or gone by now.
            let _ = restore(dockerd, &id, &[addr]);
        }
    }
}

/// Mends the entries of a container for these addresses.
pub(crate) fn restore(dockerd: &Dockerd, id: &str, addresses: &[IpAddr]) -> io::Result<()> {
    let Some(IpAddr::V4(addr)) = addresses.first() else {
        return Ok(());
    };
    let wrong = format!("{}\t", addr.to_ipv6_mapped());
    edit_lines(&dockerd.folder(id).join("hosts"), |line| Some(format!("{addr}\t{}", line.strip_prefix(&wrong)?)))
}

/// Removes the entry that gives a container's own name an address that is released. dockerd does not recognise an entry
/// that has been mended.
pub(super) fn remove(dockerd: &Dockerd, addr: Ipv4Addr) {
    let prefix = format!("{addr}\t");
    for folder in dockerd.containers().map(|id| dockerd.folder(&id)) {
        let removed = edit_lines(&folder.join("hosts"), |line| {
            let name = line.strip_prefix(&prefix)?.split_whitespace().next()?;
            let hostname = fs::read_to_string(folder.join("hostname")).ok()?;
            let domain = name.strip_prefix(hostname.trim_end())?;
            (domain.is_empty() || domain.starts_with('.')).then(String::new)
        });
        if let Err(error) = removed {
            debug!(%addr, %error, "the address may stay in a container's /etc/hosts");
        }
    }
}

/// Replaces the lines for which `edit` returns a text. A file without such a line is not opened for writing, since
/// programs in the container may watch it.
fn edit_lines(file: &Path, edit: impl Fn(&str) -> Option<String>) -> io::Result<()> {
    let text = match files::read(file, MAX_FILE_SIZE) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        read => read?,
    };
    if String::from_utf8_lossy(&text).split_inclusive('\n').all(|line| edit(line).is_none()) {
        return Ok(());
    }
    rewrite(file, |text| {
        Some(text.split_inclusive('\n').map(|line| edit(line).unwrap_or_else(|| line.to_owned())).collect())
    })
}
