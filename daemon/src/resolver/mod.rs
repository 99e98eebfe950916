//! The resolver: DNS sockets around `weft_dns::answer`, and forwarding to upstream servers.
//!
//! Container names are answered from a copy of the name table that the event loop replaces; other queries and their replies
//! are relayed unchanged. No client can stop the service or starve others: outstanding work is limited in total and per
//! client, and stalled clients are disconnected.
//!
//! The resolver has its own thread, so a flood of queries does not delay the event loop, and the event loop does not delay queries.
//!
//! `listeners` decides where to listen, `sockets` opens the sockets, `service` serves queries, `upstream` queries the upstream servers,
//! `quota` enforces the limits, and `address_networks` picks the addresses that a client can reach.
//! Docker's plugin asks through [`weft_queries::plugin`].

pub(crate) mod address;
mod address_networks;
mod listeners;
mod outcome;
mod quota;
mod service;
mod sockets;
mod upstream;

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4};
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

use arc_swap::ArcSwap;
use thiserror::Error;
use tokio::sync::watch;
use tokio::time::timeout;
use weft_dns::{Clients, Domain, NameTable};
use weft_linux::NetlinkError;
use weft_linux::system::executor;

pub(crate) use self::address_networks::AddressNetworks;
pub(crate) use self::listeners::ClientNetworks;
use self::listeners::{CheckResult, Listeners, Plan};
pub(crate) use self::outcome::Outcome;
use self::service::{Mode, Service};
use crate::handover::Sockets;

/// DNS settings.
#[derive(Debug, Clone)]
pub(crate) struct DnsConfig {
    /// The domain of container names.
    pub domain: Domain,
    /// The address containers ask, on every host's bridge.
    pub listen: SocketAddrV4,
    /// Further addresses of the host to listen at (`--dns-also-listen`).
    pub also_listen: Vec<SocketAddr>,
    /// The time for which clients may cache an answer, in seconds.
    pub ttl: u32,
    /// The file that lists the upstream servers.
    pub resolv_conf: PathBuf,
    /// The time that each upstream server has to reply.
    pub fallback_timeout: Duration,
}

impl DnsConfig {
    /// Returns the resolver's address without its port.
    pub(crate) fn address(&self) -> Ipv4Addr {
        *self.listen.ip()
    }
}

/// A handle to the running resolver, which stops when the handle is dropped.
#[derive(Debug)]
pub(crate) struct Resolver {
    service: Arc<Service>,
    plan: watch::Sender<Plan>,
    results: watch::Receiver<CheckResult>,
}

impl Resolver {
    /// Starts the resolver, which answers from what `table` holds at each query. Containers reach it once it
    /// knows where they are ([`Resolver::set_client_networks`]).
    pub(crate) fn start(
        config: DnsConfig,
        table: Arc<ArcSwap<NameTable>>,
        sockets: Sockets,
    ) -> Result<Self, StartError> {
        let listen = config.listen;
        let also_listen = config.also_listen.clone();
        let service = Arc::new(Service::new(config, table, sockets)?);
        let (plan, plans) = watch::channel(Plan::default());
        let (results_sender, results) = watch::channel(CheckResult::default());
        let (started, outcome) = mpsc::channel();
        let thread_service = service.clone();
        thread::Builder::new()
            .name("weft-dns".to_owned())
            .spawn(move || {
                let runtime = match executor::new() {
                    Ok(runtime) => runtime,
                    Err(error) => {
                        let _ = started.send(Err(StartError::Thread(error)));
                        return;
                    }
                };
                runtime.block_on(async {
                    match Listeners::new(thread_service, listen, also_listen).await {
                        Ok(listeners) => {
                            let _ = started.send(Ok(()));
                            listeners.maintain(plans, results_sender).await;
                        }
                        Err(error) => drop(started.send(Err(error))),
                    }
                });
            })
            .map_err(StartError::Thread)?;
        outcome.recv().map_err(|_| StartError::Thread(io::ErrorKind::BrokenPipe.into()))??;
        Ok(Self { service, plan, results })
    }

    /// Sets the bridges from which the resolver is reachable. Takes effect asynchronously; failures are retried.
    /// Returns whether they have changed.
    pub(crate) fn set_client_networks(&self, clients: ClientNetworks) -> bool {
        let is_new = self.plan.send_if_modified(|plan| {
            let changed = plan.clients != clients;
            if changed {
                plan.number += 1;
                plan.clients = clients;
            }
            changed
        });
        self.service.mode.send_if_modified(|mode| std::mem::replace(mode, Mode::Serving) != Mode::Serving);
        is_new
    }

    /// Returns whether the resolver has processed the latest plan, or has stopped.
    pub(crate) fn is_settled(&self) -> bool {
        let number = self.plan.borrow().number;
        self.results.has_changed().is_err() || self.results.borrow().number >= number
    }

    /// Waits briefly until the latest plan has been applied or attempted.
    pub(crate) fn plan_applied(&self) -> impl Future<Output = ()> + use<> {
        let number = self.plan.borrow().number;
        let mut results = self.results.clone();
        async move {
            // Names are not worth a longer wait.
            let _ = timeout(LISTEN_TIMEOUT, results.wait_for(|result| result.number >= number)).await;
        }
    }

    /// Stops the service and waits briefly for it to shut down.
    pub(crate) async fn end(self) {
        let Self { plan, mut results, .. } = self;
        drop(plan);
        let ended = async { while results.changed().await.is_ok() {} };
        let _ = timeout(LISTEN_TIMEOUT, ended).await;
    }

    /// Stops reading queries, and waits for the answers to those already read. The links and rules that lead queries to
    /// the resolver stay if the successor `is_running`.
    pub(crate) async fn hand_over(self, is_running: bool) {
        self.service.mode.send_replace(Mode::Draining);
        let _ = timeout(DRAIN_TIMEOUT, self.service.busy.closed()).await;
        if is_running {
            std::mem::forget(self);
        } else {
            self.end().await;
        }
    }

    /// Replaces the name table. While `more_are_awaited`, a query for an unknown name waits.
    pub(crate) fn set_names(&self, names: NameTable, more_are_awaited: bool) {
        self.service.table.store(Arc::new(names));
        self.service.awaits_names.store(more_are_awaited, Ordering::SeqCst);
    }

    /// Updates the data used to answer with addresses in the client's network.
    pub(crate) fn set_address_networks(&self, address_networks: AddressNetworks) {
        self.service.address_networks.store(Arc::new(address_networks));
    }

    /// Sets the clients for which names resolve in their own way.
    pub(crate) fn set_clients(&self, clients: Clients) {
        self.service.clients.store(Arc::new(clients));
    }

    /// Returns a message for each group of clients that currently cannot reach the resolver.
    pub(crate) fn faults(&self) -> Vec<String> {
        if self.results.has_changed().is_err() {
            return vec!["the resolver has ended: start weft again".to_owned()];
        }
        self.results.borrow().faults.clone()
    }

    /// Lists the upstream servers if none of them answers.
    pub(crate) fn failing_upstream(&self) -> Option<String> {
        let servers: Vec<String> =
            self.service.upstream.all_failing()?.iter().map(|server| server.ip().to_string()).collect();
        Some(servers.join(", "))
    }

    /// Returns the upstream servers, in the order they are queried.
    pub(crate) fn upstream(&self) -> Vec<SocketAddr> {
        self.service.upstream.servers().to_vec()
    }

    /// Returns the number of queries with each outcome since the start.
    pub(crate) fn counters(&self) -> impl Iterator<Item = (Outcome, u64)> {
        Outcome::ALL.into_iter().map(|outcome| (outcome, self.service.counters.count(outcome)))
    }
}

/// The reason why the resolver cannot start.
#[derive(Debug, Error)]
pub(crate) enum StartError {
    /// An address that cannot be listened on.
    #[error(
        "DNS cannot listen on {address} ({transport}): {}, or start without names (--no-dns)",
        remedy(source, *address)
    )]
    Bind {
        /// The address.
        address: SocketAddr,
        /// `UDP` or `TCP`.
        transport: &'static str,
        /// The system's error.
        source: io::Error,
    },
    /// The system gave no random bytes.
    #[error("the system provides no random numbers")]
    Randomness(#[source] getrandom::Error),
    /// The resolver's thread or its runtime cannot be created.
    #[error("cannot start a thread for DNS: {0}")]
    Thread(#[source] io::Error),
    /// The kernel does not say which addresses this host has.
    #[error(transparent)]
    Netlink(#[from] NetlinkError),
}

fn remedy(error: &io::Error, address: SocketAddr) -> String {
    let kind = error.kind();
    if kind == io::ErrorKind::AddrInUse && is_link_local(address.ip()) {
        "another DNS server of this host has that address, and without the capability CAP_SYS_ADMIN weft cannot run alongside it: run weft as root, or its container with `--cap-add SYS_ADMIN`".to_owned()
    } else if kind == io::ErrorKind::AddrInUse {
        format!(
            "another DNS server of this host has that address: leave --dns-listen-address out, and weft has one of its own beside it; or give another port, such as {}:5353",
            address.ip()
        )
    } else if kind == io::ErrorKind::PermissionDenied {
        "ports below 1024 need root or CAP_NET_BIND_SERVICE: run weft as root".to_owned()
    } else {
        "give an address of this host with --dns-listen-address".to_owned()
    }
}

/// Returns whether an address is IPv4 link-local, which no host has by default.
fn is_link_local(ip: IpAddr) -> bool {
    matches!(ip, IpAddr::V4(ip) if ip.is_link_local())
}

/// The longest wait for the resolver to listen on a new bridge, or to stop.
const LISTEN_TIMEOUT: Duration = Duration::from_millis(500);

/// The time that a replaced router waits for upstream servers to answer the queries it has read.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(3);

#[cfg(test)]
mod tests;
