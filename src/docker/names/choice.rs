//! Decides who answers a container's query: Docker's resolver, or weft's.
//!
//! ```text
//!   a name in weft's domain      weft
//!   a bare label                 Docker for the containers of this host, but not those of other projects;
//!                                else weft, if it has the name; else Docker, which may ask the host's servers
//!   an address of another host   weft, if it has a name for it; else Docker
//!   anything else                Docker
//! ```
//!
//! Invariant: no outside server answers for a name of weft's. While weft's resolver is silent, a query that it may have
//! to answer fails with SERVFAIL, which clients do not remember.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tokio::net::{TcpSocket, UdpSocket};
use tokio::sync::watch;
use tokio::time::timeout;
use tracing::debug;
use weft_desired::tables::docker_queries::{DOCKER_RESOLVER, FORWARDER};
use weft_dns::forwarding::{Outcome, Question, for_own_names, reply_with};
use weft_dns::{Domain, Transport, servfail_reply};
use weft_engines::docker::watch::LocalNames;
use weft_linux::container::sandboxes::Sandbox;
use weft_linux::net::netns::{NetNs, run_in};

use crate::resolver::upstream::exchange::{by_connection, by_datagram};

/// weft's resolver, and the domain of its names.
#[derive(Debug, Clone)]
pub(super) struct Zone {
    pub(super) resolver: SocketAddr,
    pub(super) domain: Domain,
}

/// A container whose queries are forwarded. Both resolvers are asked from its namespace, so they know who asks.
#[derive(Debug)]
pub(super) struct Container {
    ns: Arc<NetNs>,
    sandbox: watch::Receiver<Sandbox>,
    zone: watch::Receiver<Option<Zone>>,
    local_names: watch::Receiver<LocalNames>,
}

/// One query of a container.
struct Query<'a> {
    container: &'a Container,
    resolver: SocketAddr,
    bytes: &'a [u8],
    transport: Transport,
}

impl Container {
    pub(super) fn new(
        ns: Arc<NetNs>,
        sandbox: watch::Receiver<Sandbox>,
        zone: watch::Receiver<Option<Zone>>,
        local_names: watch::Receiver<LocalNames>,
    ) -> Self {
        Self { ns, sandbox, zone, local_names }
    }

    /// Returns the reply to a query, or `None` if the bytes are not a query or the zone is not known.
    pub(super) async fn resolve(&self, bytes: &[u8], transport: Transport) -> Option<Vec<u8>> {
        let zone = self.zone.borrow().clone()?;
        let query = Query { container: self, resolver: zone.resolver, bytes, transport };
        let reply = match Question::of(bytes, &zone.domain) {
            Question::InDomain => query.ask_weft().await,
            Question::Bare { label, is_ipv6 } => query.resolve_bare(&label, is_ipv6).await,
            Question::Reverse(address) if self.is_on_weft(address) && !self.is_local(address) => {
                query.ask_weft_then_docker().await
            }
            Question::Reverse(_) | Question::Other => query.ask_docker(DOCKER_TIMEOUT).await,
        };
        reply.or_else(|| servfail_reply(bytes))
    }

    fn is_on_weft(&self, address: IpAddr) -> bool {
        self.sandbox.borrow().alias.addresses.iter().any(|own| own.contains(address))
    }

    fn is_local(&self, address: IpAddr) -> bool {
        self.local_names.borrow().has_address(address)
    }

    /// Returns whether the container may be in a swarm, where Docker's resolver knows the services and tasks of all
    /// nodes, and this process does not.
    fn may_be_in_swarm(&self) -> bool {
        !self.sandbox.borrow().alias.is_local
    }

    /// Returns whether an address that Docker gives for a bare label is meant for this container.
    fn accepts_from_docker(&self, address: IpAddr) -> bool {
        let is_of_swarm = self.may_be_in_swarm() && self.is_on_weft(address) && !self.is_local(address);
        is_of_swarm || self.local_names.borrow().is_meant_for(&self.sandbox.borrow().alias.addresses, address)
    }
}

impl Query<'_> {
    async fn resolve_bare(&self, label: &str, is_ipv6: bool) -> Option<Vec<u8>> {
        let container = self.container;
        // Docker forwards a name that it does not know, so it is not asked first for those of other hosts.
        let mut docker_addresses = None;
        if container.may_be_in_swarm() || container.local_names.borrow().has_name(label) {
            docker_addresses = self.addresses_from_docker().await;
            if let Some(reply) =
                self.select(docker_addresses.as_deref(), is_ipv6, |address| container.accepts_from_docker(address))
            {
                return Some(reply);
            }
        }
        let reply = self.ask_weft().await?;
        let selected = match Outcome::of(&reply) {
            Outcome::Refused => return self.ask_docker(DOCKER_TIMEOUT).await,
            // The containers of this host come first, whatever their project.
            Outcome::Addresses(weft_addresses) => self.select(docker_addresses.as_deref(), is_ipv6, |address| {
                weft_addresses.iter().any(|(own, _)| *own == address)
            }),
            // The client's project has the name, but not on weft. A container of it may be on another network.
            Outcome::NoName => self.select(self.addresses_from_docker().await.as_deref(), is_ipv6, |address| {
                container.accepts_from_docker(address) || container.may_be_in_swarm() && !container.is_on_weft(address)
            }),
            Outcome::Failed => None,
        };
        selected.or(Some(reply))
    }

    /// Builds a reply from those of Docker's addresses that pass, if any do. Docker's answer that a name has no IPv6
    /// address is passed on too.
    fn select(
        &self,
        docker_addresses: Option<&[(IpAddr, u32)]>,
        is_ipv6: bool,
        passes: impl Fn(IpAddr) -> bool,
    ) -> Option<Vec<u8>> {
        let all = docker_addresses?;
        let selected: Vec<_> = all.iter().copied().filter(|(address, _)| passes(*address)).collect();
        if selected.is_empty() && !(is_ipv6 && all.is_empty()) {
            return None;
        }
        reply_with(self.bytes, self.transport, &selected)
    }

    /// Returns the addresses that Docker knows for the name without asking other servers, or `None` if it does not
    /// confirm that the name exists.
    async fn addresses_from_docker(&self) -> Option<Vec<(IpAddr, u32)>> {
        match Outcome::of(&self.ask_docker(DOCKER_LOCAL_NAME_TIMEOUT).await?) {
            Outcome::Addresses(addresses) => Some(addresses),
            Outcome::NoName | Outcome::Refused | Outcome::Failed => None,
        }
    }

    async fn ask_weft_then_docker(&self) -> Option<Vec<u8>> {
        let reply = self.ask_weft().await?;
        if Outcome::of(&reply) == Outcome::Refused {
            return self.ask_docker(DOCKER_TIMEOUT).await;
        }
        Some(reply)
    }

    async fn ask_weft(&self) -> Option<Vec<u8>> {
        self.ask(&for_own_names(self.bytes), Ipv4Addr::UNSPECIFIED, self.resolver, WEFT_TIMEOUT).await
    }

    async fn ask_docker(&self, limit: Duration) -> Option<Vec<u8>> {
        self.ask(self.bytes, FORWARDER, DOCKER_RESOLVER.into(), limit).await
    }

    async fn ask(&self, query: &[u8], from: Ipv4Addr, server: SocketAddr, limit: Duration) -> Option<Vec<u8>> {
        timeout(limit, self.exchange(query, (from, 0).into(), server))
            .await
            .unwrap_or_else(|elapsed| Err(elapsed.into()))
            .inspect_err(|error| debug!(%server, %error, "no reply to a container's query"))
            .ok()
    }

    async fn exchange(&self, query: &[u8], from: SocketAddr, server: SocketAddr) -> io::Result<Vec<u8>> {
        match self.transport {
            Transport::Udp => {
                let socket = run_in(&self.container.ns, || std::net::UdpSocket::bind(from))??;
                socket.set_nonblocking(true)?;
                by_datagram(query, UdpSocket::from_std(socket)?, server).await
            }
            Transport::Tcp => {
                let socket = run_in(&self.container.ns, TcpSocket::new_v4)??;
                socket.bind(from)?;
                by_connection(query, socket.connect(server).await?).await
            }
        }
    }
}

/// The timeout of Docker's resolver for a name that it knows. If it takes longer, it is asking other servers.
const DOCKER_LOCAL_NAME_TIMEOUT: Duration = Duration::from_secs(1);
/// The timeout of Docker's resolver for any name: it gives each of three servers four seconds.
const DOCKER_TIMEOUT: Duration = Duration::from_secs(13);
/// The timeout of weft's resolver. The C libraries give up on a query after five seconds.
const WEFT_TIMEOUT: Duration = Duration::from_millis(3500);
