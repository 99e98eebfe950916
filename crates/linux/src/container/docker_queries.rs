//! Leads the queries that a container sends to Docker's resolver to sockets of this process.
//!
//! The table that does so belongs to this process, so Docker's resolver answers by itself again when the process ends in
//! any way. Kernels before 5.12 have no such tables; there it takes [`Redirect::remove`].

use std::io;
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::sync::Arc;

use weft_desired::nft::Table;
use weft_desired::nft::protocol::UDP;
use weft_desired::tables::docker_queries::{DOCKER_RESOLVER, TABLES, table};

use crate::firewall::nftables::{self, TableWriter, conntrack};
use crate::net::netns::{NetNs, run_in};

/// The redirection in one container.
#[derive(Debug)]
pub struct Redirect {
    writer: TableWriter,
    is_owned: bool,
    udp_port: u16,
}

impl Redirect {
    /// Redirects the queries of a namespace to the sockets that it returns, which do not block.
    ///
    /// # Errors
    /// The namespace cannot be entered, its loopback is not up yet, or the kernel refuses the table.
    pub fn install(ns: &NetNs) -> io::Result<(Self, UdpSocket, TcpListener)> {
        run_in(ns, || {
            // As with Docker's own, the ports are free ones: the container may be a name server.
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

    /// Redirects the clients that keep their UDP socket too, as nginx does, by deleting their tracked flows.
    ///
    /// # Errors
    /// The namespace cannot be entered, or the kernel does not list its flows.
    pub fn capture_older_flows(&self, ns: &NetNs) -> io::Result<()> {
        let swept = run_in(ns, || {
            conntrack::sweep(|flow| {
                flow.protocol == UDP
                    && flow.asked == SocketAddr::V4(DOCKER_RESOLVER)
                    && flow.server.port() != self.udp_port
            })
        });
        swept?.map_err(io::Error::other)
    }

    /// Leaves the queries to Docker's resolver again.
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

/// Whether some process redirects the queries of this thread's namespace.
pub(crate) fn are_redirected() -> bool {
    TABLES.into_iter().any(nftables::exists)
}
