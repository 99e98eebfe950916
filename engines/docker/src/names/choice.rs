//! Decides who answers a container's query: Docker's resolver, or weft's.
//!
//! ```text
//!   a name in weft's domain      weft
//!   the alias of a link          whoever answers for the linked container
//!   any other name               Docker for the containers of this host, but not those of other projects;
//!                                else weft, if it has the name; else the outside
//!                                (on a project network weft comes first, since it knows all replicas)
//!   an address of another host   weft, if it has a name for it; else the outside
//! ```
//!
//! Docker asks the outside. For a container that has only internal networks weft does, because only weft knows whether
//! a gateway leads out of them.
//!
//! Invariant: no outside server answers for a bare label of weft's, or for a name in its domain. While weft's resolver
//! is silent, such a query fails with SERVFAIL, which clients do not remember.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::net::{TcpSocket, UdpSocket};
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};
use tracing::debug;
use weft_dns::docker::Origin;
use weft_dns::forwarding::{Outcome, Question, denial, reply_with, with_name};
use weft_dns::{Domain, Transport, servfail_reply};
use weft_linux::container::sandboxes::Sandbox;
use weft_linux::net::netns::{NetNs, run_in};
use weft_queries::exchange::{by_connection, by_datagram};
use weft_queries::plugin;
use weft_rules::tables::docker_queries::{DOCKER_RESOLVER, FORWARDER};

use crate::watch::{LocalClient, LocalNames};

/// weft's resolver, and the domain of its names.
#[derive(Debug, Clone)]
pub(super) struct Zone {
    pub(super) resolver: Ipv4Addr,
    pub(super) domain: Domain,
}

/// A container whose queries are forwarded.
#[derive(Debug)]
pub(super) struct ForwardedContainer {
    ns: Arc<NetNs>,
    sandbox: watch::Receiver<Sandbox>,
    zone: watch::Receiver<Option<Zone>>,
    local_names: watch::Receiver<LocalNames>,
    first_query: OnceLock<Instant>,
}

/// One query of a container.
struct Query<'a> {
    container: &'a ForwardedContainer,
    client: &'a LocalClient,
    resolver: Ipv4Addr,
    bytes: &'a [u8],
    transport: Transport,
}

impl ForwardedContainer {
    pub(super) fn new(
        ns: Arc<NetNs>,
        sandbox: watch::Receiver<Sandbox>,
        zone: watch::Receiver<Option<Zone>>,
        local_names: watch::Receiver<LocalNames>,
    ) -> Self {
        Self { ns, sandbox, zone, local_names, first_query: OnceLock::new() }
    }

    /// Returns the reply to a query, or `None` if the bytes are not a query or the zone is not known.
    pub(super) async fn resolve(&self, bytes: &[u8], transport: Transport) -> Option<Vec<u8>> {
        let zone = self.zone.borrow().clone()?;
        let client = self.settings().await;
        let query = Query { container: self, client: &client, resolver: zone.resolver, bytes, transport };
        let reply = match Question::of(bytes, &zone.domain) {
            Question::InDomain => query.ask_weft(WEFT_TIMEOUT).await,
            Question::Addresses { name, is_ipv6 } => match client.links.get(&name) {
                Some(target) => query.resolve_link(target, is_ipv6).await,
                None => query.resolve_name(&name, is_ipv6).await,
            },
            Question::Reverse(address) if self.is_local(address) => query.ask_docker(DOCKER_TIMEOUT).await,
            Question::Reverse(address) if self.is_on_weft(address) => query.ask_weft_then_outside().await,
            Question::Reverse(_) | Question::Other => query.ask_outside().await,
        };
        reply.or_else(|| servfail_reply(bytes))
    }

    /// Returns the container's links and networks. Docker describes a container only once it runs, so its first queries
    /// wait for that.
    async fn settings(&self) -> Arc<LocalClient> {
        let alias = self.sandbox.borrow().alias.clone();
        let deadline = *self.first_query.get_or_init(Instant::now) + DESCRIPTION_TIMEOUT;
        let mut local_names = self.local_names.clone();
        let described = timeout_at(deadline, local_names.wait_for(|names| names.client(&alias.key).is_some())).await;
        let client = described.ok().and_then(|names| names.ok()?.client(&alias.key));
        client.unwrap_or_else(|| Arc::new(LocalClient::undescribed(&self.sandbox.borrow().alias)))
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

    /// Returns whether an address that Docker gives for a name is meant for this container.
    fn accepts_from_docker(&self, address: IpAddr) -> bool {
        let is_of_swarm = self.may_be_in_swarm() && self.is_on_weft(address) && !self.is_local(address);
        is_of_swarm || self.local_names.borrow().is_meant_for(&self.sandbox.borrow().alias.addresses, address)
    }
}

impl Query<'_> {
    /// Answers with the addresses of a linked container. While that is stopped, no other container gets its alias.
    async fn resolve_link(&self, target: &str, is_ipv6: bool) -> Option<Vec<u8>> {
        let query = Query { bytes: &with_name(self.bytes, target)?, ..*self };
        match Outcome::of(&query.resolve_name(target, is_ipv6).await?) {
            Outcome::Addresses(addresses) => reply_with(self.bytes, self.transport, &addresses),
            Outcome::NoName => denial(self.bytes),
            Outcome::Refused | Outcome::Failed => None,
        }
    }

    async fn resolve_name(&self, name: &str, is_ipv6: bool) -> Option<Vec<u8>> {
        let container = self.container;
        let is_bare = !name.contains('.');
        // Docker forwards a name that it does not know, so it is not asked first for those of other hosts.
        let mut docker_addresses = None;
        if (is_bare && container.may_be_in_swarm()) || container.local_names.borrow().has_name(self.client, name) {
            docker_addresses = self.addresses_from_docker().await;
            let local =
                self.select(docker_addresses.as_deref(), is_ipv6, |address| container.accepts_from_docker(address));
            if local.is_some() {
                let is_of_project =
                    docker_addresses.iter().flatten().any(|(address, _)| self.is_on_project_network(*address));
                return if is_of_project { self.all_replicas().await.or(local) } else { local };
            }
        }
        if container.local_names.borrow().is_of_stopped_neighbour(self.client, name) {
            return self.ask_docker(DOCKER_TIMEOUT).await;
        }

        let reply = match self.ask_weft(if is_bare { WEFT_TIMEOUT } else { WEFT_SHORT_TIMEOUT }).await {
            Some(reply) => reply,
            None if is_bare => return None,
            None => return self.ask_outside().await,
        };
        let selected = match Outcome::of(&reply) {
            Outcome::Refused => return self.ask_outside().await,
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

    fn is_on_project_network(&self, address: IpAddr) -> bool {
        let sandbox = self.container.sandbox.borrow();
        let mut shared = sandbox.alias.addresses.iter().filter(|own| own.contains(address));
        shared.any(|own| self.client.project_addresses.contains(&own.addr()))
    }

    /// Returns weft's reply if it has any addresses. It has none for a container that has only just started.
    async fn all_replicas(&self) -> Option<Vec<u8>> {
        let reply = self.ask_weft(WEFT_SHORT_TIMEOUT).await?;
        matches!(Outcome::of(&reply), Outcome::Addresses(addresses) if !addresses.is_empty()).then_some(reply)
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

    async fn ask_weft_then_outside(&self) -> Option<Vec<u8>> {
        let reply = self.ask_weft(WEFT_TIMEOUT).await?;
        if Outcome::of(&reply) == Outcome::Refused {
            return self.ask_outside().await;
        }
        Some(reply)
    }

    async fn ask_outside(&self) -> Option<Vec<u8>> {
        if !self.client.is_forwarded_by_weft || self.container.may_be_in_swarm() {
            return self.ask_docker(DOCKER_TIMEOUT).await;
        }
        let origin = Origin { forwards: true, ..self.origin() };
        reply_within(DOCKER_TIMEOUT, plugin::ask(self.resolver, &origin, self.bytes)).await
    }

    async fn ask_weft(&self, limit: Duration) -> Option<Vec<u8>> {
        reply_within(limit, plugin::ask(self.resolver, &self.origin(), self.bytes)).await
    }

    fn origin(&self) -> Origin {
        Origin { endpoints: self.client.endpoints.clone(), transport: self.transport, forwards: false }
    }

    async fn ask_docker(&self, limit: Duration) -> Option<Vec<u8>> {
        reply_within(limit, self.exchange_with_docker()).await
    }

    async fn exchange_with_docker(&self) -> io::Result<Vec<u8>> {
        let from = SocketAddr::from((FORWARDER, 0));
        match self.transport {
            Transport::Udp => {
                let socket = run_in(&self.container.ns, || std::net::UdpSocket::bind(from))??;
                socket.set_nonblocking(true)?;
                by_datagram(self.bytes, UdpSocket::from_std(socket)?, DOCKER_RESOLVER.into()).await
            }
            Transport::Tcp => {
                let socket = run_in(&self.container.ns, TcpSocket::new_v4)??;
                socket.bind(from)?;
                by_connection(self.bytes, socket.connect(DOCKER_RESOLVER.into()).await?).await
            }
        }
    }
}

async fn reply_within(limit: Duration, exchange: impl Future<Output = io::Result<Vec<u8>>>) -> Option<Vec<u8>> {
    timeout(limit, exchange)
        .await
        .unwrap_or_else(|elapsed| Err(elapsed.into()))
        .inspect_err(|error| debug!(%error, "no reply to a container's query"))
        .ok()
}

/// The time for which a container's first queries wait until Docker describes it. A starting dockerd describes nothing
/// until it has started all its containers.
const DESCRIPTION_TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout of Docker's resolver for a name that it knows. If it takes longer, it is asking other servers.
const DOCKER_LOCAL_NAME_TIMEOUT: Duration = Duration::from_secs(1);
/// The timeout of Docker's resolver for any name: it gives each of three servers four seconds.
const DOCKER_TIMEOUT: Duration = Duration::from_secs(13);
/// The timeout of weft's resolver. The C libraries give up on a query after five seconds.
const WEFT_TIMEOUT: Duration = Duration::from_millis(3500);
/// The timeout of weft's resolver for a name that Docker may answer, which must resolve even if the router hangs.
const WEFT_SHORT_TIMEOUT: Duration = Duration::from_secs(2);
