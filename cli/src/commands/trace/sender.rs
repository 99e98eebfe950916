//! The container that a trace starts from, and sockets in its network namespace.

use std::convert::identity;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::Duration;

use anyhow::bail;
use tokio::net::TcpSocket;
use tokio::time::timeout;
use weft_linux::container::inside::namespace_behind;
use weft_linux::net::netns::{NetNs, run_in};
use weft_wire::NetworkKey;

use crate::lookup::{Names, engine_namespace};

/// A port that nothing needs to listen on.
const DISCARD_PORT: u16 = 9;

/// A container of this host.
#[derive(Debug)]
pub(super) struct Sender {
    /// The container's name as the user typed it.
    pub(super) name: String,
    pub(super) ns: NetNs,
    /// The container's addresses on weft's networks.
    pub(super) addresses: Vec<IpAddr>,
    /// The networks that the container is on; empty if the router does not report them.
    pub(super) networks: Vec<NetworkKey>,
}

impl Sender {
    /// Finds a local container by any of its names, whatever its engine.
    pub(super) async fn find(names: &Names, name: &str) -> anyhow::Result<Self> {
        let addresses = names.addresses(name).await;
        let known: Vec<_> = addresses.iter().flatten().filter_map(|addr| names.container_at(*addr)).collect();
        let mut ns = None;
        if let Some(port) = known.iter().find_map(|container| container.port.as_ref()) {
            ns = namespace_behind(port).await;
        }
        if ns.is_none() {
            ns = engine_namespace(name).await;
        }
        let Some(ns) = ns else {
            addresses?;
            match known.iter().min_by_key(|container| container.port.is_none()) {
                Some(container) if container.port.is_some() => bail!(
                    "cannot enter the network namespace of {name}: run this as root, where the host's processes are visible"
                ),
                Some(container) => bail!("{name} runs on {}: run `weft trace` there", container.host),
                None => bail!("{name} is no container of this host: `weft ps --all` says where each runs"),
            }
        };

        let addresses = names.addresses_in(&ns).await?;
        let interfaces = addresses.iter().filter_map(|addr| names.container_at(*addr));
        let mut networks: Vec<_> = interfaces.map(|container| container.network.clone()).collect();
        networks.dedup();
        Ok(Self { name: name.to_owned(), ns, addresses, networks })
    }

    /// Returns whether the container is on a network, or may be because its networks are unknown.
    pub(super) fn is_on(&self, network: &NetworkKey) -> bool {
        self.networks.is_empty() || self.networks.contains(network)
    }

    /// Opens a UDP socket in the container, connected to `to`.
    pub(super) fn udp(&self, to: SocketAddr) -> io::Result<UdpSocket> {
        let any: IpAddr = match to {
            SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
            SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
        };
        let socket = run_in(&self.ns, || UdpSocket::bind((any, 0))).and_then(identity)?;
        socket.connect(to).map(|()| socket)
    }

    /// Returns the container's source address for `to`. Nothing is sent: connecting a UDP socket only looks up the
    /// route.
    pub(super) fn source_for(&self, to: IpAddr) -> io::Result<IpAddr> {
        Ok(self.udp((to, DISCARD_PORT).into())?.local_addr()?.ip())
    }

    /// Opens a TCP socket in the container, bound to `from`; port 0 picks a free port.
    pub(super) fn tcp(&self, from: SocketAddr) -> io::Result<TcpSocket> {
        let new = match from {
            SocketAddr::V4(_) => TcpSocket::new_v4,
            SocketAddr::V6(_) => TcpSocket::new_v6,
        };
        let socket = run_in(&self.ns, new).and_then(identity)?;
        socket.set_reuseaddr(true)?;
        socket.bind(from).map(|()| socket)
    }

    /// Opens a connection, and closes it again.
    pub(super) async fn connect(&self, from: SocketAddr, to: SocketAddr, limit: Duration) -> io::Result<()> {
        let connected = timeout(limit, self.tcp(from)?.connect(to)).await;
        connected.unwrap_or(Err(io::ErrorKind::TimedOut.into())).map(drop)
    }
}
