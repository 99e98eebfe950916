//! The addresses that Docker has been given for its containers, and has not released.
//!
//! A container may have such an address although no interface is known to weft. Each lease is an empty file beside the
//! router's socket, so it outlasts the plugin and ends with a reboot, as the container does. Only one process can create
//! a file, so two plugins agree even while one replaces the other.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use weft_api::{Cidr, Client};
use weft_attach::docker_client::Docker;
use weft_linux::system::files::remove_if_present;

use super::is_our_driver;

/// The start of the name of each file. The address follows.
const PREFIX: &str = "weft-lease-";
/// The time that Docker may take to list an endpoint after it has its address.
const LISTING_DELAY: Duration = Duration::from_secs(30);

/// The leases of one router's plugin.
#[derive(Debug)]
pub struct Leases(PathBuf);

impl Leases {
    /// Returns the leases of the plugin that calls this router.
    pub fn of(router: &Client) -> Self {
        Self(router.socket().with_file_name("."))
    }

    /// Ends all leases.
    ///
    /// # Errors
    /// A file cannot be removed.
    pub fn clear(&self) -> io::Result<()> {
        self.all().unwrap_or_default().into_iter().try_for_each(|addr| self.remove(addr))
    }

    /// Leases an address. Returns false if it is leased already.
    pub(super) fn take(&self, addr: IpAddr) -> io::Result<bool> {
        match File::create_new(self.file(addr)) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(false),
            created => created.map(|_| true),
        }
    }

    /// Leases an address that a container has asked for by number, in place of any earlier lease.
    pub(super) fn renew(&self, addr: IpAddr) -> io::Result<()> {
        fs::write(self.file(addr), "")
    }

    pub(super) fn remove(&self, addr: IpAddr) -> io::Result<()> {
        remove_if_present(&self.file(addr))
    }

    pub(super) fn all(&self) -> io::Result<BTreeSet<IpAddr>> {
        let names = fs::read_dir(&self.0)?.flatten().map(|entry| entry.file_name());
        Ok(names.filter_map(|name| name.to_str()?.strip_prefix(PREFIX)?.parse().ok()).collect())
    }

    /// Ends the leases whose release the plugin has missed.
    pub(super) async fn end_unlisted(&self, docker: &Docker) -> anyhow::Result<()> {
        let mut unlisted = self.all()?;
        for network in docker.networks_with(|network| is_our_driver(&network.ipam.driver)).await? {
            for member in docker.network(&network.id).await?.containers.into_values() {
                for cidr in [member.ipv4, member.ipv6].iter().flat_map(|text| text.parse::<Cidr>()) {
                    unlisted.remove(&cidr.addr());
                }
            }
        }
        for addr in unlisted {
            let written = fs::metadata(self.file(addr)).and_then(|file| file.modified());
            if written.is_ok_and(|at| at.elapsed().is_ok_and(|age| age > LISTING_DELAY)) {
                self.remove(addr)?;
            }
        }
        Ok(())
    }

    fn file(&self, addr: IpAddr) -> PathBuf {
        self.0.join(format!("{PREFIX}{addr}"))
    }
}
