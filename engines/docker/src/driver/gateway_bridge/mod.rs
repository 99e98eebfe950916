//! Maintains Docker's gateway bridge, by which the containers on weft's Docker networks reach the outside.
//!
//! weft creates the bridge before Docker does, because Docker's own would turn on `br_netfilter`, which cuts off the
//! host's bridged virtual machines, and would never have IPv6. `plan` says what the bridge should be like, `creation`
//! makes it so while no container is on it, and `faults` names what is wrong until then.
//!
//! Invariant: only a bridge with weft's label is replaced, and none under a container. Only one plugin changes it, since
//! a second would fill the gap of a replacement with a bridge of its own.

mod creation;
mod faults;
mod plan;

use std::time::Duration;

use anyhow::bail;
use tokio::sync::{Mutex, watch};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep_until, timeout};
use tracing::{debug, warn};
use weft_api::Client;
use weft_api::gateway_bridge::{Cause, Fault, SOURCE};
use weft_api::monitoring::Problem;
use weft_attach::docker_client::Docker;
use weft_linux::Netlink;
use weft_linux::container::gateway_bridge::{BRIDGE, Ipv6Limits, Separation, has_tables, remove_tables};
use weft_linux::firewall::owners_rules;
use weft_linux::system::socket::OwnedSocket;

use self::faults::Users;
use self::plan::{Maker, Plan};
use super::PluginError;

/// The time that Docker may take from the end of `Join` to putting the container on the bridge.
const JOIN_DURATION: Duration = Duration::from_secs(2);
/// The time for which a starting container, or a plugin that takes over, waits for Docker's list of networks.
const LIST_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause after a replacement has failed. Its own events would otherwise start the next at once.
const RETRY_DELAY: Duration = Duration::from_secs(60);
/// The interval at which the tables are checked, besides when something changes.
const TABLE_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// The plugin's knowledge of the gateway bridge.
#[derive(Debug)]
pub(super) struct GatewayBridge {
    known: watch::Sender<Known>,
    /// The history, which is locked while the bridge is replaced.
    history: Mutex<History>,
    socket: Option<OwnedSocket>,
}

/// The events that hold up a replacement of the bridge.
#[derive(Debug, Default)]
struct History {
    /// The time at which a container last set out to join.
    last_join: Option<Instant>,
    /// The time and the error of the last replacement that has failed.
    last_failure: Option<(Instant, String)>,
}

/// What Docker has said about the bridge.
#[derive(Debug, Clone, Default)]
struct Known {
    /// The maker of the bridge; `None` until Docker has listed one, which it does only after it has started its
    /// containers.
    maker: Option<Maker>,
    ipv6: Ipv6Limits,
}

impl Known {
    /// Returns the limits for the tables, unless the bridge needs none. An unknown bridge that may be weft's gets them.
    fn limits(self) -> Option<Ipv6Limits> {
        let is_ours = match self.maker {
            Some(maker) => maker != Maker::Other,
            None => Docker::has_socket() || has_tables(),
        };
        is_ours.then_some(self.ipv6)
    }
}

impl GatewayBridge {
    pub(super) fn new(socket: Option<OwnedSocket>) -> Self {
        Self { known: watch::Sender::default(), history: Mutex::default(), socket }
    }

    /// Keeps the tables in step with the bridge's containers, and restores them if they are lost. Never returns
    /// without an error.
    pub(super) async fn guard(&self) -> anyhow::Result<()> {
        let mut tables = Separation::new()?;
        let mut known = self.known.subscribe();
        let _ = timeout(LIST_TIMEOUT, known.wait_for(|known| known.maker.is_some())).await;
        loop {
            let limits = known.borrow_and_update().clone().limits();
            if let Err(error) = tables.write(limits).await {
                warn!(%error, "the containers on {BRIDGE} are not kept apart");
            }
            tokio::select! {
                _ = timeout(TABLE_CHECK_INTERVAL, tables.changed()) => {}
                _ = known.changed() => {}
            }
        }
    }

    /// Prepares the bridge for a container that Docker is about to put on it. `docker` is `None` while it answers no
    /// questions. Fails if the container would not be kept apart.
    pub(super) async fn prepare(&self, docker: Option<&Docker>, has_ipv6: bool) -> Result<(), PluginError> {
        if let Some(docker) = docker
            && (has_ipv6 || !is_used().await?)
            && let Ok(Ok(plan)) = timeout(LIST_TIMEOUT, self.read_plan(docker)).await
            && let Err(error) = self.renew(docker, &plan).await
        {
            debug!(%error, "the gateway bridge stays as it is");
        }
        self.history.lock().await.last_join = Some(Instant::now());

        let known = self.known.borrow().clone();
        if known.maker == Some(Maker::Other) || has_tables() {
            return Ok(());
        }
        match Separation::new()?.write(known.clone().limits()).await {
            Err(error) if known.maker.is_some() => Err(PluginError::Separation(error)),
            // weft creates no bridge on a kernel that refuses the tables.
            Err(_) | Ok(()) => Ok(()),
        }
    }

    /// Waits for the end of a replacement that is under way.
    pub(super) async fn finish(&self) {
        drop(self.history.lock().await);
    }

    /// Renews the bridge if that is due, and reports what is still wrong to the router. Returns true if nothing is.
    pub(super) async fn check(&self, docker: &Docker, router: &Client, may_renew: bool) -> bool {
        let checked = async {
            let mut plan = self.read_plan(docker).await?;
            let mut faults = Vec::new();
            // Not without a router: `weft reset` has stopped it before it removes the bridge.
            if may_renew && plan.is_due() && router.network().await.is_ok() {
                match self.renew(docker, &plan).await {
                    Ok(()) => plan = self.read_plan(docker).await?,
                    Err(error) if plan.bridge.is_none() => debug!(%error, "the gateway bridge is left to Docker"),
                    Err(error) => {
                        faults.push(Fault::new(Cause::NotReplaced(error.to_string()), Vec::new(), String::new()))
                    }
                }
            }
            faults.extend(self.examine(docker, &plan).await?);
            let problems: Vec<_> = faults.into_iter().map(Problem::from).collect();
            router.report_problems(SOURCE, &problems).await?;
            anyhow::Ok(problems.is_empty())
        };
        checked.await.inspect_err(|error| debug!(%error, "the gateway bridge cannot be checked")).unwrap_or(false)
    }

    /// Finds the faults of the bridge, and closes the ports that they would expose.
    async fn examine(&self, docker: &Docker, plan: &Plan) -> anyhow::Result<Vec<Fault>> {
        let omitted_in =
            if is_used().await? { spawn_blocking(owners_rules::omitting_bridge).await?.ok().flatten() } else { None };
        let users =
            if plan.is_plain() && omitted_in.is_none() { Users::default() } else { Users::read(docker).await? };
        self.known.send_modify(|known| known.ipv6.closed_ports = users.closed_ports(plan));
        Ok(users.faults(plan, omitted_in))
    }

    /// Creates the bridge, or replaces it, if that is due and harmless.
    async fn renew(&self, docker: &Docker, plan: &Plan) -> anyhow::Result<()> {
        if !plan.is_due() || is_used().await? {
            return Ok(());
        }
        if let Some(socket) = &self.socket {
            socket.wait_for_predecessor().await;
        }
        let mut history = self.history.lock().await;
        if let Some((_, why)) =
            history.last_failure.as_ref().filter(|(at, _)| plan.bridge.is_some() && at.elapsed() < RETRY_DELAY)
        {
            bail!("{why}");
        }
        if let Some(joined) = history.last_join {
            sleep_until(joined + JOIN_DURATION).await;
        }
        let plan = self.read_plan(docker).await?;
        if plan.is_due() && !is_used().await? && self.socket.as_ref().and_then(OwnedSocket::loss).is_none() {
            let created = creation::carry_out(docker, plan).await;
            created.inspect_err(|error| history.last_failure = Some((Instant::now(), error.to_string())))?;
            self.read_plan(docker).await?;
        }
        Ok(())
    }

    /// Reads Docker's networks, and tells the guard what follows from them.
    async fn read_plan(&self, docker: &Docker) -> anyhow::Result<Plan> {
        let plan = Plan::read(docker).await?;
        self.known.send_modify(|known| {
            known.maker = plan.maker();
            known.ipv6.allows_all = plan.has_ipv6_for_all();
            known.ipv6.allowed_networks = plan.ipv6_networks().map(|network| short_id(&network.id)).collect();
        });
        Ok(plan)
    }
}

/// Removes the bridge and its tables, if weft has created it and no container is on it.
pub(super) async fn remove(docker: &Docker) -> anyhow::Result<()> {
    let is_ours = Plan::read(docker).await?.maker().is_some_and(|maker| maker != Maker::Other);
    if !is_ours || docker.remove_network(BRIDGE).await.is_ok() {
        remove_tables()?;
    }
    Ok(())
}

/// Returns the form of a Docker network's id by which the tables know it.
pub(super) fn short_id(network: &str) -> String {
    network.chars().take(12).collect()
}

async fn is_used() -> Result<bool, PluginError> {
    let links = Netlink::new()?;
    Ok(links.exists(BRIDGE).await? && !links.list_ports(BRIDGE).await?.is_empty())
}
