//! Gives the containers on weft's Docker networks the names of other hosts, without any option.
//!
//! Such a container asks Docker's resolver, which knows only this host and may forward from the host's namespace, where
//! its queries cannot be told from others. So the plugin process takes each query before Docker does:
//!
//! ```text
//!   container ──▶ 127.0.0.11:53 ──▶ sockets of this process, in the container ──┬──▶ weft's resolver
//!                                                                                └──▶ Docker's, and the servers behind it
//! ```
//!
//! This is the plugin's work and not the router's, so that all other names go on resolving while the router is stopped.
//!
//! Docker 20.10 makes a container's namespace only after its last call to the plugin, so no call can wait for the
//! sockets. They are opened as soon as the namespace exists, while Docker has yet to run `iptables` there several times,
//! to move the interfaces, and to start the first process. Docker 28 leaves less time on its own bridges, so there the
//! request for an address opens them.
//!
//! This file tracks the containers, `serving` reads their queries, and `choice` decides which resolver answers.

mod choice;
mod serving;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use std::{io, thread};

use tokio::sync::{Semaphore, oneshot, watch};
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, warn};
use weft_api::Client;
use weft_attach::HOST_PREFIX;
use weft_linux::container::docker_queries::{EarlyRedirects, Redirect};
use weft_linux::container::sandboxes::{Sandbox, Sandboxes};
use weft_linux::net::netns::NetNs;
use weft_linux::system::{executor, priority};

use self::choice::{ForwardedContainer, Zone};
use crate::watch::LocalNames;

/// A handle to the thread that forwards containers' DNS queries.
#[derive(Debug)]
pub(super) struct Forwarder {
    end: oneshot::Sender<Ending>,
    /// Closed once the queries of the containers that ran at the start are redirected.
    takeover: watch::Sender<()>,
    thread: thread::JoinHandle<()>,
}

/// The reason why the plugin process exits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Ending {
    /// A newer plugin process takes the containers over.
    Replaced,
    /// No other plugin process follows.
    Stopped,
}

/// The state that the tasks of all containers share.
#[derive(Debug, Clone)]
struct Shared {
    /// weft's resolver and domain: `None` until the router has reported them, and while its resolver is switched off.
    zone: watch::Receiver<Option<Zone>>,
    local_names: watch::Receiver<LocalNames>,
    /// Limits the queries and connections of all containers together.
    permits: Arc<Semaphore>,
    early: Arc<EarlyRedirects>,
    /// Held for each container that ran at the start, until its queries are redirected.
    takeover: Option<watch::Receiver<()>>,
}

/// The task that serves one sandbox, for as long as the sender exists.
struct SandboxTask {
    sandbox: watch::Sender<Sandbox>,
    task: JoinHandle<()>,
}

impl Forwarder {
    /// Starts the forwarder on a thread of its own, where no call of Docker's delays it.
    pub(super) fn start(
        router: Client,
        local_names: watch::Receiver<LocalNames>,
        early: Arc<EarlyRedirects>,
    ) -> io::Result<Self> {
        let (end, ended) = oneshot::channel();
        let (takeover, taking_over) = watch::channel(());
        let thread = thread::Builder::new().name("weft-names".to_owned()).spawn(move || {
            // A container's first process does not wait for this thread.
            let _ = priority::raise_second_highest();
            let outcome = executor::block_on(run(router, local_names, early, taking_over, ended));
            if let Err(error) = outcome.map_err(anyhow::Error::from).and_then(|ran| ran) {
                warn!(%error, "containers on Docker's networks do not resolve the names of other hosts");
            }
        })?;
        Ok(Self { end, takeover, thread })
    }

    /// Waits until the queries of the running containers are redirected, but at most for [`MAX_TAKEOVER_WAIT`].
    pub(super) async fn wait_for_takeover(&self) {
        let _ = timeout(MAX_TAKEOVER_WAIT, self.takeover.closed()).await;
    }

    /// Stops the forwarder, and waits for its thread.
    pub(super) fn end(self, ending: Ending) {
        // A thread that has ended already has logged why.
        let _ = self.end.send(ending);
        let _ = self.thread.join();
    }
}

async fn run(
    router: Client,
    local_names: watch::Receiver<LocalNames>,
    early: Arc<EarlyRedirects>,
    takeover: watch::Receiver<()>,
    mut ended: oneshot::Receiver<Ending>,
) -> anyhow::Result<()> {
    spawn_blocking(load_kernel_modules);
    let (zone_sender, zone) = watch::channel(None);
    tokio::spawn(fetch_zone(router, zone_sender));
    let permits = Arc::new(Semaphore::new(MAX_QUERIES));
    let mut shared = Shared { zone, local_names, permits, early, takeover: Some(takeover) };
    let mut sandboxes = Sandboxes::new(HOST_PREFIX)?;
    let mut served = BTreeMap::new();
    let ending = loop {
        match sandboxes.list().await {
            Ok(present) => reconcile(&mut served, present, &shared),
            Err(error) => debug!(%error, "the host's links cannot be listed"),
        }
        shared.takeover = None;
        tokio::select! {
            () = sandboxes.changed() => {}
            () = sleep(SANDBOX_RESCAN_INTERVAL) => {}
            ending = &mut ended => break ending.unwrap_or(Ending::Stopped),
        }
    };
    if ending == Ending::Replaced {
        // The tables are left alone: those that do not go with this process are the successor's by then.
        let count = u32::try_from(served.len()).unwrap_or(u32::MAX);
        sleep(TAKEOVER_TIME_PER_CONTAINER.saturating_mul(count)).await;
        return Ok(());
    }
    let tasks: Vec<_> = served.into_values().map(|served| served.task).collect();
    for task in tasks {
        task.await?;
    }
    Ok(())
}

/// Starts a task for each new sandbox, updates the existing tasks, and stops those whose sandbox is gone.
fn reconcile(served: &mut BTreeMap<String, SandboxTask>, present: BTreeMap<String, Sandbox>, shared: &Shared) {
    served.retain(|key, _| present.contains_key(key));
    for (key, sandbox) in present {
        if let Some(known) = served.get(&key) {
            known.sandbox.send_replace(sandbox);
        } else {
            let (sender, receiver) = watch::channel(sandbox);
            served.insert(key, SandboxTask { sandbox: sender, task: tokio::spawn(serve(receiver, shared.clone())) });
        }
    }
}

/// Serves one sandbox from when its namespace exists until it is gone.
async fn serve(sandbox: watch::Receiver<Sandbox>, mut shared: Shared) {
    let mut changes = sandbox.clone();
    let mut gone = std::pin::pin!(async move { while changes.changed().await.is_ok() {} });
    let installed = async {
        // Until the zone is known, a predecessor gives better answers, and Docker gives no worse ones.
        let _ = shared.zone.wait_for(Option::is_some).await;
        install(&sandbox, &shared.early).await
    };
    let (ns, redirect, udp, tcp) = tokio::select! {
        installed = installed => installed,
        () = &mut gone => return,
    };
    drop(shared.takeover);
    let container = Arc::new(ForwardedContainer::new(ns.clone(), sandbox, shared.zone, shared.local_names));
    tokio::select! {
        error = serving::serve(container, udp, tcp, shared.permits) => warn!(%error, "a container's queries cannot be read"),
        () = gone => {}
    }
    // Closing the socket that owns a table takes milliseconds.
    if let Ok(Err(error)) = spawn_blocking(move || redirect.remove(&ns)).await {
        debug!(%error, "the rules for a container's queries stay");
    }
}

/// A namespace, and the redirection of its queries to two sockets.
type Installed = (Arc<NetNs>, Redirect, std::net::UdpSocket, std::net::TcpListener);

/// Redirects a sandbox's queries, and tries until that succeeds.
async fn install(sandbox: &watch::Receiver<Sandbox>, early: &Arc<EarlyRedirects>) -> Installed {
    let started = Instant::now();
    let mut is_logged = false;
    let mut failures = 0_u32;
    loop {
        let present = sandbox.borrow().clone();
        let early = Arc::clone(early);
        let error = match present.open().await {
            Some(ns) => {
                match spawn_blocking(move || install_in(ns, &early)).await.unwrap_or_else(|error| Err(error.into())) {
                    Ok(installed) => return installed,
                    Err(error) => {
                        failures = failures.saturating_add(1);
                        error.to_string()
                    }
                }
            }
            None => {
                "its namespace is not found: in a container, weft needs `--pid=host --cap-add SYS_PTRACE`".to_owned()
            }
        };
        if started.elapsed() < NAMESPACE_POLL_DURATION && failures < MAX_QUICK_ATTEMPTS {
            sleep(NAMESPACE_POLL_INTERVAL).await;
            continue;
        }
        if !std::mem::replace(&mut is_logged, true) {
            warn!(sandbox = present.alias.key, error, "a container does not resolve the names of other hosts");
        }
        sleep(REDIRECT_RETRY_INTERVAL).await;
    }
}

fn install_in(ns: NetNs, early: &EarlyRedirects) -> io::Result<Installed> {
    let (redirect, udp, tcp) = early.take_or_install(&ns)?;
    if let Err(error) = redirect.capture_older_flows(&ns) {
        debug!(%error, "a client that keeps its socket may go on asking Docker's resolver");
    }
    Ok((Arc::new(ns), redirect, udp, tcp))
}

/// Writes the table into a namespace of its own, so that the first container does not wait for `modprobe`.
fn load_kernel_modules() {
    if let Err(error) = NetNs::create().and_then(|ns| Redirect::install(&ns)) {
        debug!(%error, "the rules for containers' queries could not be tried");
    }
}

/// Asks the router for its resolver until it answers. A router that starts with other settings starts a new plugin.
async fn fetch_zone(router: Client, zone: watch::Sender<Option<Zone>>) {
    let network = loop {
        match router.network().await {
            Ok(network) => break network,
            Err(_) => sleep(ROUTER_RETRY_INTERVAL).await,
        }
    };
    if let Some((address, domain)) = network.dns.zip(network.domain.and_then(|domain| domain.parse().ok())) {
        zone.send_replace(Some(Zone { resolver: address, domain }));
    }
    zone.closed().await;
}

/// The interval at which a starting container's namespace is looked for.
const NAMESPACE_POLL_INTERVAL: Duration = Duration::from_millis(3);
/// The time after which the search for a namespace slows down to [`REDIRECT_RETRY_INTERVAL`].
const NAMESPACE_POLL_DURATION: Duration = Duration::from_secs(60);
const REDIRECT_RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// The number of quick attempts to redirect queries in a namespace that exists. Its loopback may be about to come up.
const MAX_QUICK_ATTEMPTS: u32 = 200;
/// The interval at which the host's links are listed if the kernel announces no change.
const SANDBOX_RESCAN_INTERVAL: Duration = Duration::from_secs(60);
/// The pause before a router that does not answer is asked again.
const ROUTER_RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// The longest time for which a new plugin leaves the old one in place. Queries wait meanwhile, since Docker has yet to
/// describe their containers.
const MAX_TAKEOVER_WAIT: Duration = Duration::from_secs(2);
/// The time that a replaced plugin keeps serving, per container, so that its successor can take over.
const TAKEOVER_TIME_PER_CONTAINER: Duration = Duration::from_millis(100);
/// The most queries and connections of all containers at a time. Each takes a socket or two.
const MAX_QUERIES: usize = 4096;
