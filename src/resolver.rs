//! The resolver: DNS sockets around `weft_dns::answer`, and the way to upstream servers.
//!
//! Names of containers are answered from a copy of the name table that the node replaces; the rest is
//! passed on as it came and the reply passed back as it came. Nothing a client sends ends the service
//! or takes it from others: what a client may have under way is bounded, in total and for each client,
//! and one that does not go on is hung up on.
//!
//! All of it has a thread of its own: no flood of queries holds up the node, and nothing the node does holds up
//! names.
//!
//! [`listeners`] is about where it listens, [`service`] serves what comes in there, [`upstream`] holds the servers
//! to ask and asks them, [`quota`] the bounds, [`address_networks`] which
//! of several addresses a client can reach.

mod address_networks;
mod listeners;
mod outcome;
mod quota;
mod service;
mod upstream;

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

use arc_swap::ArcSwap;
use thiserror::Error;
use tokio::sync::watch;
use tokio::time::timeout;
use weft_dns::NameTable;
use weft_net::NetlinkError;
use weft_net::executor;

pub(crate) use self::address_networks::AddressNetworks;
use self::listeners::{Found, Places};
pub(crate) use self::listeners::{Plan, Reach};
pub(crate) use self::outcome::Outcome;
use self::service::{MAX_MESSAGE, Service, read_message, write_message};
use crate::config::DnsConfig;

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
    ) -> Result<Self, StartError> {
        let (listen, also_listen) = (config.listen.clone(), config.also_listen.clone());
        let service = Arc::new(Service::new(config, table)?);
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
        Ok(Self {
            service,
            plan,
            found,
        })
    }

    /// Has those at these bridges reach the resolver soon, and no others any more. What does not work is tried again
    /// and again.
    pub(crate) fn set_reach(&self, reach: Reach) {
        self.plan.send_if_modified(|plan| {
            let changed = plan.reach != reach;
            if changed {
                plan.number += 1;
                plan.reach = reach;
            }
            changed
        });
    }

    /// Whether it knows by now who reaches it. One that has ended learns nothing more.
    pub(crate) fn is_settled(&self) -> bool {
        let number = self.plan.borrow().number;
        self.found.has_changed().is_err() || self.found.borrow().number >= number
    }

    /// Waits until they do, or it has been tried, for a moment at the most.
    pub(crate) async fn reached(&self) {
        let number = self.plan.borrow().number;
        let mut found = self.found.clone();
        let done = found.wait_for(|found| found.number >= number);
        // The node has other things to do than to wait for names.
        let _ = timeout(LISTEN_TIMEOUT, done).await;
    }

    /// Ends the service, and waits for a moment until nothing is left of it.
    pub(crate) async fn end(self) {
        let Self {
            plan, mut found, ..
        } = self;
        drop(plan);
        let ended = async { while found.changed().await.is_ok() {} };
        let _ = timeout(LISTEN_TIMEOUT, ended).await;
    }

    /// Has answers lead to where the asker is, by what is known now.
    pub(crate) fn set_address_networks(&self, address_networks: AddressNetworks) {
        self.service
            .address_networks
            .store(Arc::new(address_networks));
    }

    /// Who does not reach the resolver at present, and why.
    pub(crate) fn trouble(&self) -> Vec<String> {
        if self.found.has_changed().is_err() {
            return vec!["the resolver has ended: start weft again".to_owned()];
        }
        self.found.borrow().trouble.clone()
    }

    /// The servers that are asked what is not ours, in this order.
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
        /// What the system said.
        source: io::Error,
    },
    /// The system gave no random bytes.
    #[error("the system gives no random numbers")]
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
        "another DNS server of this host has that address, and without the capability CAP_SYS_ADMIN weft cannot be beside it: run weft as root, or its container with `--cap-add SYS_ADMIN`".to_owned()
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

/// Whether no host has the address of its own accord.
fn is_link_local(ip: IpAddr) -> bool {
    matches!(ip, IpAddr::V4(ip) if ip.is_link_local())
}

/// How long the node waits until the resolver listens on a new bridge, or has ended.
const LISTEN_TIMEOUT: Duration = Duration::from_millis(500);

#[cfg(test)]
mod tests;
