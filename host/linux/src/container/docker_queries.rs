//! Redirects the queries that a container sends to Docker's resolver to sockets of this process.
//!
//! The nftables table that does so is owned by this process, so Docker's resolver answers again when the process ends
//! in any way. Kernels before 5.12 have no owned tables; there the table stays until [`Redirect::remove`] is called.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use weft_rules::nft::Table;
use weft_rules::nft::protocol::UDP;
use weft_rules::tables::docker_queries::{DOCKER_RESOLVER, TABLES, table};

use crate::firewall::nftables::{self, TableWriter, conntrack};
use crate::net::netns::{NetNs, run_in};

/// The redirection of one container's DNS queries from Docker's resolver to this process.
#[derive(Debug)]
pub struct Redirect {
    writer: TableWriter,
    is_owned: bool,
    udp_port: u16,
}

/// A redirection, and the sockets at which the queries arrive.
pub type Installed = (Redirect, UdpSocket, TcpListener);

/// One of the [`EarlyRedirects`]. The kernel reuses the inode of a namespace at once, so the port counts too.
#[derive(Debug, Clone, Copy)]
pub struct EarlyKey {
    inode: u64,
    udp_port: u16,
}

/// The redirections that were installed before their containers have a port. Queries wait in their sockets.
#[derive(Debug, Default)]
pub struct EarlyRedirects(Mutex<BTreeMap<u64, Installed>>);

impl EarlyRedirects {
    /// Redirects the queries of a namespace, unless some process does so. Returns the key for [`Self::discard`].
    ///
    /// # Errors
    /// As for [`Redirect::install`].
    pub fn install(&self, ns: &NetNs) -> io::Result<Option<EarlyKey>> {
        let mut waiting = self.lock();
        if run_in(ns, are_redirected)? {
            return Ok(None);
        }
        let (redirect, udp, tcp) = Redirect::install(ns)?;
        let key = EarlyKey { inode: ns.inode()?, udp_port: redirect.udp_port };
        waiting.insert(key.inode, (redirect, udp, tcp));
        Ok(Some(key))
    }

    /// Returns the redirection that waits in a namespace, or else a new one.
    ///
    /// # Errors
    /// As for [`Redirect::install`].
    pub fn take_or_install(&self, ns: &NetNs) -> io::Result<Installed> {
        let mut waiting = self.lock();
        waiting.remove(&ns.inode()?).map_or_else(|| Redirect::install(ns), Ok)
    }

    /// Closes a redirection that nobody has taken, since its sockets keep the namespace alive.
    pub fn discard(&self, key: EarlyKey) {
        self.lock().retain(|inode, (redirect, ..)| *inode != key.inode || redirect.udp_port != key.udp_port);
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, Installed>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Redirect {
    /// Redirects the DNS queries of a namespace to new non-blocking sockets, and returns those sockets.
    ///
    /// # Errors
    /// The namespace cannot be entered, its loopback is not up yet, or the kernel refuses the table.
    pub fn install(ns: &NetNs) -> io::Result<Installed> {
        run_in(ns, || {
            // Like Docker's resolver, use any free ports: the container may be a name server itself.
            let udp = UdpSocket::bind((*DOCKER_RESOLVER.ip(), 0))?;
            let tcp = TcpListener::bind((*DOCKER_RESOLVER.ip(), 0))?;
            udp.set_nonblocking(true)?;
            tcp.set_nonblocking(true)?;
            let udp_port = udp.local_addr()?.port();
            let tcp_port = tcp.local_addr()?.port();
            let [first, second] = TABLES.map(|id| table(id, udp_port, tcp_port));
            let redirect = Self::write(Table { is_owned: true, ..first.clone() }, udp_port)
                .or_else(|_| Self::write(Table { is_owned: true, ..second }, udp_port))
                .or_else(|_| Self::write(first, udp_port))
                .map_err(io::Error::other)?;
            Ok((redirect, udp, tcp))
        })?
    }

    fn write(table: Table, udp_port: u16) -> Result<Self, nftables::Error> {
        let mut redirect = Self { writer: TableWriter::new(table.id), is_owned: table.is_owned, udp_port };
        redirect.writer.sync(Some(&Arc::new(table)))?;
        Ok(redirect)
    }

    /// Deletes the tracked UDP flows to Docker's resolver, so that clients that keep their socket, as nginx does, are
    /// redirected too.
    ///
    /// # Errors
    /// The namespace cannot be entered, or the kernel does not list its flows.
    pub fn capture_older_flows(&self, ns: &NetNs) -> io::Result<()> {
        let swept = run_in(ns, || {
            conntrack::sweep(|flow| {
                flow.protocol == UDP
                    && flow.original_destination == SocketAddr::V4(DOCKER_RESOLVER)
                    && flow.server.port() != self.udp_port
            })
        });
        swept?.map_err(io::Error::other)
    }

    /// Removes the redirection, so that Docker's resolver answers again.
    ///
    /// # Errors
    /// The namespace cannot be entered, or the kernel refuses.
    pub fn remove(mut self, ns: &NetNs) -> io::Result<()> {
        if !self.is_owned {
            run_in(ns, || self.writer.sync(None))?.map_err(io::Error::other)?;
        }
        Ok(())
    }
}

/// Returns whether any process redirects the DNS queries of this thread's namespace.
pub(crate) fn are_redirected() -> bool {
    TABLES.into_iter().any(nftables::exists)
}
