//! The resolver: DNS sockets around `weft_dns::answer`, and forwarding to upstream servers.
//!
//! Container names are answered from a copy of the name table that the event loop replaces; other queries and their replies
//! are relayed unchanged. No client can stop the service or starve others: outstanding work is limited in total and per
//! client, and stalled clients are disconnected.
//!
//! The resolver has its own thread, so a flood of queries does not delay the event loop, and the event loop does not delay queries.
//!
//! `listeners` decides where to listen, `sockets` opens those places, `service` serves queries, `upstream` queries the upstream servers,
//! `quota` enforces the limits, and `address_networks` picks the addresses that a client can reach.

pub(crate) mod address;
mod address_networks;
mod listeners;
mod outcome;
mod quota;
mod service;
mod sockets;
pub(crate) mod tcp;
pub(crate) mod upstream;

use std::collections::BTreeMap;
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
use weft_dns::{Client, Domain, NameTable};
use weft_linux::NetlinkError;
use weft_linux::system::executor;

pub(crate) use self::address_networks::AddressNetworks;
pub(crate) use self::listeners::Reach;
use self::listeners::{Found, Places, Plan};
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
    /// Addresses that the host has.
    pub also_listen: Vec<SocketAddr>,
    /// How long clients may keep an answer, in seconds.
    pub ttl: u32,
    /// The file that lists the upstream servers.
    pub resolv_conf: PathBuf,
    /// How long each of them has to reply.
    pub fallback_timeout: Duration,
}

impl DnsConfig {
    /// The resolver's address without its port.
    pub(crate) fn address(&self) -> Ipv4Addr {
        *self.listen.ip()
    }
}

/// The running service; it ends when this is dropped.
#[derive(Debug)]
pub(crate) struct Resolver {
    service: Arc<Service>,
    plan: watch::Sender<Plan>,
    found: watch::Receiver<Found>,
}

impl Resolver {
    /// Starts the resolver, which answers from what `table` holds at each query. Containers reach it once it
    /// knows where they are ([`Resolver::set_reach`]).
    pub(crate) fn start(
        config: DnsConfig,
        table: Arc<ArcSwap<NameTable>>,
        sockets: Sockets,
    ) -> Result<Self, StartError> {
        let (listen, also_listen) = (config.listen, config.also_listen.clone());
        let service = Arc::new(Service::new(config, table, sockets)?);
        let (plan, plans) = watch::channel(Plan::default());
        let (findings, found) = watch::channel(Found::default());
        let (started, outcome) = mpsc::channel();
        let of_thread = service.clone();
        let run = move || {
            let runtime = match executor::new() {
                Ok(runtime) => runtime,
                Err(error) => return drop(started.send(Err(StartError::Thread(error)))),
            };
            runtime.block_on(async {
                match Places::new(of_thread, listen, also_listen).await {
                    Ok(places) => {
                        let _ = started.send(Ok(()));
                        places.keep(plans, findings).await;
                    }
                    Err(error) => drop(started.send(Err(error))),
                }
            });
        };
        let thread = thread::Builder::new().name("weft-dns".to_owned());
        thread.spawn(run).map_err(StartError::Thread)?;
        let broke_off = |_| StartError::Thread(io::ErrorKind::BrokenPipe.into());
        outcome.recv().map_err(broke_off)??;
        Ok(Self { service, plan, found })
    }

    /// Sets the bridges from which the resolver is reachable. Takes effect asynchronously; failures are retried. Returns
    /// whether they are other than before.
    pub(crate) fn set_reach(&self, reach: Reach) -> bool {
        let is_new = self.plan.send_if_modified(|plan| {
            let changed = plan.reach != reach;
            if changed {
                plan.number += 1;
                plan.reach = reach;
            }
            changed
        });
        self.service.mode.send_if_modified(|mode| std::mem::replace(mode, Mode::Serving) != Mode::Serving);
        is_new
    }

    /// Whether the resolver has processed the latest plan, or has ended.
    pub(crate) fn is_settled(&self) -> bool {
        let number = self.plan.borrow().number;
        self.found.has_changed().is_err() || self.found.borrow().number >= number
    }

    /// Waits briefly until the latest plan has been applied or attempted.
    pub(crate) fn reached(&self) -> impl Future<Output = ()> + use<> {
        let number = self.plan.borrow().number;
        let mut found = self.found.clone();
        async move {
            // Names are not worth a longer wait.
            let _ = timeout(LISTEN_TIMEOUT, found.wait_for(|found| found.number >= number)).await;
        }
    }

    /// Stops the service and waits briefly for it to shut down.
    pub(crate) async fn end(self) {
        let Self { plan, mut found, .. } = self;
        drop(plan);
        let ended = async { while found.changed().await.is_ok() {} };
        let _ = timeout(LISTEN_TIMEOUT, ended).await;
    }

    /// Reads no more queries, and waits for the answers to those that it has read. What leads queries to the resolver
    /// stays if the successor `is_running`.
    pub(crate) async fn hand_over(self, is_running: bool) {
        self.service.mode.send_replace(Mode::Draining);
        let _ = timeout(DRAIN_TIMEOUT, self.service.busy.closed()).await;
        if is_running {
            std::mem::forget(self);
        } else {
            self.end().await;
        }
    }

    /// Replaces the names that it answers from. While `more_are_awaited`, a query for any other waits.
    pub(crate) fn set_names(&self, names: NameTable, more_are_awaited: bool) {
        self.service.table.store(Arc::new(names));
        self.service.awaits_names.store(more_are_awaited, Ordering::SeqCst);
    }

    /// Updates the data used to answer with addresses in the client's network.
    pub(crate) fn set_address_networks(&self, address_networks: AddressNetworks) {
        self.service.address_networks.store(Arc::new(address_networks));
    }

    /// Sets the clients whose Compose project decides what some names mean, by their addresses.
    pub(crate) fn set_clients(&self, clients: BTreeMap<IpAddr, Client>) {
        self.service.clients.store(Arc::new(clients));
    }

    /// Which clients currently cannot reach the resolver, and why.
    pub(crate) fn trouble(&self) -> Vec<String> {
        if self.found.has_changed().is_err() {
            return vec!["the resolver has ended: start weft again".to_owned()];
        }
        self.found.borrow().trouble.clone()
    }

    /// The warning that no upstream server answers, if so.
    pub(crate) fn upstream_trouble(&self) -> Option<String> {
        let servers: Vec<String> =
            self.service.upstream.all_failing()?.iter().map(|server| server.ip().to_string()).collect();
        Some(format!(
            "the host's name server {} does not answer, so containers resolve no names outside weft: check /etc/resolv.conf and the way to that server",
            servers.join(", ")
        ))
    }

    /// The upstream servers, in the order they are queried.
    pub(crate) fn upstream(&self) -> Vec<SocketAddr> {
        self.service.upstream.servers().to_vec()
    }

    /// How many queries ended in each way since the start.
    pub(crate) fn counters(&self) -> impl Iterator<Item = (Outcome, u64)> {
        let count = |outcome| (outcome, self.service.counters.count(outcome));
        Outcome::ALL.into_iter().map(count)
    }
}

/// Why the resolver does not run.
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
    /// No thread, or no runtime on it.
    #[error("cannot start a thread for DNS: {0}")]
    Thread(#[source] io::Error),
    /// The kernel does not say which addresses this host has.
    #[error(transparent)]
    Netlink(#[from] NetlinkError),
}

fn remedy(error: &io::Error, address: SocketAddr) -> String {
    let is = |kind| error.kind() == kind;
    if is(io::ErrorKind::AddrInUse) && is_link_local(address.ip()) {
        "another DNS server of this host has that address, and without the capability CAP_SYS_ADMIN weft cannot run alongside it: run weft as root, or its container with `--cap-add SYS_ADMIN`".to_owned()
    } else if is(io::ErrorKind::AddrInUse) {
        format!(
            "another DNS server of this host has that address: leave --dns-listen-address out, and weft has one of its own beside it; or give another port, such as {}:5353",
            address.ip()
        )
    } else if is(io::ErrorKind::PermissionDenied) {
        "ports below 1024 need root or CAP_NET_BIND_SERVICE: run weft as root".to_owned()
    } else {
        "give an address of this host with --dns-listen-address".to_owned()
    }
}

/// Whether the address is IPv4 link-local, which no host has by default.
fn is_link_local(ip: IpAddr) -> bool {
    matches!(ip, IpAddr::V4(ip) if ip.is_link_local())
}

/// How long the event loop waits until the resolver listens on a new bridge, or has ended.
const LISTEN_TIMEOUT: Duration = Duration::from_millis(500);

/// How long a router that was replaced waits for upstream servers.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(3);

#[cfg(test)]
mod tests;
