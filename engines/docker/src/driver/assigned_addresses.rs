//! The files of the addresses that Docker has been given for its containers, and has not released.
//!
//! A container may have such an address although no interface is known to weft. Each lease is an empty file beside the
//! router's socket, so it outlasts the plugin and ends with a reboot, as the container does.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use weft_api::Client;
use weft_linux::system::files::remove_if_present;
use weft_plugin::Leases;

/// The start of the name of each file. The address follows.
const PREFIX: &str = "weft-lease-";

/// The leases of one router's plugin.
#[derive(Debug)]
pub struct AssignedAddresses(PathBuf);

impl AssignedAddresses {
    /// Returns the leases of the plugin that calls this router.
    pub fn of(router: &Client) -> Self {
        Self(router.socket().with_file_name("."))
    }

    /// Ends all leases.
    ///
    /// # Errors
    /// The folder cannot be read, or a file cannot be removed.
    pub fn clear(&self) -> io::Result<()> {
        match self.all() {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            leases => leases?.into_keys().try_for_each(|addr| self.remove(addr)),
        }
    }

    pub(crate) fn all(&self) -> io::Result<Leases> {
        let mut leases = Leases::new();
        for file in fs::read_dir(&self.0)?.flatten() {
            // Another plugin process may have removed the file since it was listed.
            if let Some(addr) = file.file_name().to_str().and_then(|name| name.strip_prefix(PREFIX)?.parse().ok())
                && let Ok(written) = file.metadata().and_then(|file| file.modified())
            {
                leases.insert(addr, written.elapsed().unwrap_or(Duration::ZERO));
            }
        }
        Ok(leases)
    }

    /// Leases an address, or renews its lease. Returns false if it was leased already.
    pub(super) fn take(&self, addr: IpAddr) -> io::Result<bool> {
        match File::create_new(self.file(addr)) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {
                File::create(self.file(addr))?.set_modified(SystemTime::now()).map(|()| false)
            }
            created => created.map(|_| true),
        }
    }

    pub(super) fn remove(&self, addr: IpAddr) -> io::Result<()> {
        remove_if_present(&self.file(addr))
    }

    fn file(&self, addr: IpAddr) -> PathBuf {
        self.0.join(format!("{PREFIX}{addr}"))
    }
}
