//! The reconciler's state for one container interface, and the work that a visit to its namespace does.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use rtnetlink::packet_route::link::{LinkAttribute, LinkMessage};
use tokio::time::Instant;
use tracing::info;
use weft_rules::flows::Stage;
use weft_rules::gateway::replies::{self, MarkedFlows};
use weft_rules::service::ReturnRoute;

use super::multicast::Membership;
use super::other_links::OtherLinks;
use super::services::{ServiceClient, ServiceTable};
use super::setting::Setting;
use crate::Netlink;
use crate::container::attach::restore::{Restored, Target, remove_orphaned, restore};
use crate::container::attach::{AttachError, AttachSpec, attach};
use crate::container::big_tcp::allows_big_tcp;
use crate::container::gateway_routes::{self, Routes};
use crate::container::netns_lookup::Location;
use crate::container::sandboxes::SandboxAlias;
use crate::container::{docker_queries, return_routes};
use crate::firewall::nftables::conntrack::{self, SweepError, Usage};
use crate::firewall::nftables::{Batches, Synced, TableWriter};
use crate::net::links::{alias_of, group_for_bridge, link_group_of, master_of, peer_namespace_of, peer_of};
use crate::net::netlink::attribute;
use crate::net::netns::{NamespaceVisitor, NetNs};
use crate::reconcile::KernelConfig;
use crate::reconcile::backoff::RepairBackoff;
use crate::reconcile::links::Switches;

/// The error for a container whose namespace cannot be found.
pub(super) const NAMESPACE_NOT_FOUND: &str = "its network namespace is not found";

/// The host's end of a container's interface.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Port {
    pub(super) index: u32,
    /// The bridge that the port belongs to, according to its link group; `None` for a port of Docker's, which is not
    /// repaired.
    pub(super) bridge: Option<String>,
    /// The index of the bridge that the port is plugged into.
    pub(super) master: Option<u32>,
    pub(super) allows_big_tcp: bool,
    /// The id of the other end's namespace, and its index there.
    peer: Option<(i32, u32)>,
    /// The number of times that the other end came up or went down.
    carrier_changes: Option<u32>,
    /// The alias that was set when the container was attached, which identifies the container.
    pub(super) alias: String,
}

impl Port {
    pub(super) fn of(link: &LinkMessage, switches: &Switches) -> Self {
        let switch = switches.values().find(|switch| group_for_bridge(&switch.bridge.name) == link_group_of(link));
        Self {
            index: link.header.index,
            bridge: switch.map(|switch| switch.bridge_of_ports().to_owned()),
            master: master_of(link),
            allows_big_tcp: allows_big_tcp(link),
            peer: peer_namespace_of(link).zip(peer_of(link)),
            carrier_changes: attribute!(link.attributes, LinkAttribute::CarrierChanges(count) => *count),
            alias: alias_of(link).unwrap_or_default().to_owned(),
        }
    }
}

/// The checks to make on a visit to a container, beside the settings that are due.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Visit {
    pub(super) interface: bool,
    /// True to read the container's other links and its multicast groups.
    pub(super) other_links: bool,
}

/// The reconciler's state for one container interface.
pub(super) struct ReconciledContainer {
    pub(super) port: Port,
    pub(super) location: Option<Location>,
    pub(super) other_links: OtherLinks,
    pub(super) membership: Membership,
    pub(super) routes: Setting<Routes>,
    pub(super) return_routes: Setting<BTreeSet<ReturnRoute>>,
    pub(super) services: Setting<Arc<ServiceTable>>,
    /// The time since which the interface has had an error, and the complete warning for it.
    error: Option<(Instant, String)>,
    /// True if the kernel refused the container's table of services at the last attempt.
    pub(super) is_table_refused: bool,
    /// The usage of the container's connection tracking table at the last visit.
    pub(super) tracking: Usage,
    /// The time since which the container's queries to Docker's resolver have not been redirected, though the plugin
    /// process should do so.
    unredirected_since: Option<Instant>,
    /// The time of the last visit; `None` for a new container, whose attach may be waiting.
    pub(super) entered_at: Option<Instant>,
    /// The time at which the port was first seen.
    appeared_at: Instant,
    /// The time since which the port has been missing.
    missing_since: Option<Instant>,
    /// The time of the last check of the interface.
    checked_at: Instant,
    /// The value of [`Port::carrier_changes`] at the last check.
    checked_carrier_changes: Option<u32>,
    /// The interface's configuration after the last successful check; `None` if weft did not create it.
    intact: Option<Restored>,
    /// True if the link was recreated, and the new one has not been seen yet.
    is_reattached: bool,
    backoff: RepairBackoff,
    client: ServiceClient,
    replies: TableWriter,
}

impl ReconciledContainer {
    pub(super) fn new(port: Port) -> Self {
        Self {
            location: None,
            other_links: OtherLinks::default(),
            membership: Membership::New,
            routes: Setting::new(port.index),
            return_routes: Setting::new(port.index),
            services: Setting::new(port.index),
            error: None,
            is_table_refused: false,
            tracking: Usage::default(),
            unredirected_since: None,
            entered_at: None,
            appeared_at: Instant::now(),
            missing_since: None,
            checked_at: Instant::now(),
            checked_carrier_changes: port.carrier_changes,
            intact: None,
            is_reattached: false,
            backoff: RepairBackoff::default(),
            client: ServiceClient::new(),
            replies: TableWriter::new(replies::TABLE),
            port,
        }
    }

    /// Records the current state of the host's end; `None` if it is missing.
    pub(super) fn update_port(&mut self, port: Option<Port>) {
        let Some(port) = port else {
            if self.missing_since.is_none() {
                self.missing_since = Some(Instant::now());
                self.error = None;
            }
            return;
        };
        self.missing_since = None;
        // A pair that is being deleted has no other end.
        if port.index == self.port.index && port.peer.is_none() && self.intact.is_some() {
            return;
        }
        if (port.index, port.peer) != (self.port.index, self.port.peer) {
            // The name is the same, but unless the link was restored, the namespace may be another.
            *self = Self {
                location: if self.is_reattached { self.location.take() } else { None },
                other_links: std::mem::take(&mut self.other_links),
                intact: self.intact.take(),
                backoff: std::mem::take(&mut self.backoff),
                ..Self::new(port)
            };
        } else if port != self.port {
            if self.appeared_at.elapsed() < ATTACH_GRACE_PERIOD {
                self.checked_carrier_changes = port.carrier_changes;
            }
            self.port = port;
            self.routes.make_due();
            self.return_routes.make_due();
            self.services.make_due();
        }
    }

    pub(super) fn is_present(&self) -> bool {
        self.missing_since.is_none()
    }

    /// Returns whether the link exists, or vanished so recently that another of the same name may be about to replace
    /// it.
    pub(super) fn counts_as_present(&self) -> bool {
        self.missing_since.is_none_or(|since| since.elapsed() < LINK_REPLACEMENT_GRACE_PERIOD)
    }

    /// Returns whether the link would be recreated if it were deleted, or may be about to be replaced.
    pub(super) fn may_return(&self) -> bool {
        self.intact.is_some() || !self.is_present() && self.counts_as_present()
    }

    /// Returns whether the container has just started, so that its engine may still be adding interfaces.
    pub(super) fn is_starting(&self) -> bool {
        STARTUP_WINDOW.contains(&self.appeared_at.elapsed())
    }

    /// Returns whether the container needs a round every second, because it is starting or its link is to be restored.
    pub(super) fn is_in_flux(&self) -> bool {
        self.appeared_at.elapsed() < STARTUP_WINDOW.end || !self.is_present()
    }

    pub(super) fn has_due_settings(&self) -> bool {
        self.has_due_routes() || self.services.due().is_some() || !self.client.is_swept()
    }

    fn has_due_routes(&self) -> bool {
        self.routes.due().is_some() || self.return_routes.due().is_some()
    }

    pub(super) fn namespace_id(&self) -> Option<i32> {
        if self.is_present() { self.port.peer.map(|(id, _)| id) } else { None }
    }

    /// Returns a sort key if the interface is due for a check. Interfaces whose carrier changed come first; in a round,
    /// the others follow, least recently checked first.
    pub(super) fn check_order(&self, is_round: bool) -> Option<(bool, Instant)> {
        let is_quiet = self.port.carrier_changes == self.checked_carrier_changes;
        let is_due = !is_quiet || is_round && self.checked_at.elapsed() >= MIN_INTERFACE_CHECK_INTERVAL;
        if is_due && self.is_present() { Some((is_quiet, self.checked_at)) } else { None }
    }

    /// Returns the earliest deadline that does not wait for a round: a retry, or the end of the wait for a replacement
    /// link.
    pub(super) fn next_attempt(&self) -> Option<Instant> {
        match self.missing_since {
            Some(since) if self.counts_as_present() => Some(since + LINK_REPLACEMENT_GRACE_PERIOD),
            Some(_) => None,
            None => [self.routes.retry_at(), self.return_routes.retry_at(), self.services.retry_at()]
                .into_iter()
                .flatten()
                .min(),
        }
    }

    /// Enters the container's namespace, writes the settings that are due, and makes the checks that `visit` asks for.
    pub(super) async fn visit(
        &mut self,
        tour: &NamespaceVisitor,
        name: &str,
        visit: Visit,
        config: &KernelConfig,
        batches: &Batches,
    ) {
        if visit.interface {
            self.checked_at = Instant::now();
            self.checked_carrier_changes = self.port.carrier_changes;
        }
        if visit.other_links {
            self.other_links.is_outdated = false;
        }
        if visit.other_links && self.port.peer.is_some() {
            self.membership = Membership::All;
        }
        let Some(ns) = self.location.as_ref().and_then(Location::open) else {
            // The plugin process has the router's rights, so it cannot find the namespace either.
            self.record_redirection(config, || false);
            self.fail_settings(NAMESPACE_NOT_FOUND);
            return;
        };
        if let Err(error) = tour.enter(&ns) {
            if visit.interface {
                self.set_error(&error.to_string());
            }
            self.fail_settings(&error.to_string());
            return;
        }

        self.entered_at = Some(Instant::now());
        if visit.interface {
            self.tracking = Usage::read();
        }
        if let Some(services) = self.services.due().cloned() {
            let written = self.client.write(&services, batches);
            self.is_table_refused = written.is_err();
            let is_empty = services.table.is_none() && written != Ok(true);
            self.services.record_attempt(written.map(drop).map_err(|error| error.to_string()), is_empty);
        }
        if !visit.other_links && !self.has_due_routes() {
            return;
        }

        let inside = match Netlink::new() {
            Ok(inside) => inside,
            Err(error) => {
                self.fail_settings(&error.to_string());
                return;
            }
        };
        if visit.interface {
            self.check_interface(&tour.host, &inside, name, config.mtu).await;
            self.record_redirection(config, docker_queries::are_redirected);
        }
        if visit.other_links {
            self.other_links.visit(tour, &inside, batches).await;
            if let Some((_, index)) = self.port.peer
                && let Ok(Some(link)) = inside.link_by_index(index).await
            {
                self.membership = Membership::of(&link);
            }
        }
        self.write_routes(&inside, batches).await;
    }

    /// Records whether the queries of a container on a Docker network reach the plugin process, if they should.
    fn record_redirection(&mut self, config: &KernelConfig, is_redirected: fn() -> bool) {
        let is_sandbox = self.port.peer.is_some() && SandboxAlias::parse(&self.port.alias).is_some();
        if config.has_docker_names && is_sandbox && !is_redirected() {
            self.unredirected_since.get_or_insert_with(Instant::now);
        } else {
            self.unredirected_since = None;
        }
    }

    /// Writes the return routes and the routes through gateways, if they are due.
    async fn write_routes(&mut self, inside: &Netlink, batches: &Batches) {
        if let Some(desired) = self.return_routes.due() {
            let written = return_routes::replace(inside, desired).await;
            self.return_routes.record_attempt(written.map_err(|error| error.to_string()), desired.is_empty());
        }
        if let Some(desired) = self.routes.due() {
            let written = match gateway_routes::replace(inside, desired).await {
                Ok(flows) => mark_flows(&mut self.replies, &flows, batches),
                Err(error) => Err(error.to_string()),
            };
            self.routes.record_attempt(written, desired.is_empty());
        }
    }

    /// Records a failed attempt for each setting that is due.
    pub(super) fn fail_settings(&mut self, message: &str) {
        if let Some(routes) = self.routes.due() {
            self.routes.record_attempt(Err(message.to_owned()), routes.is_empty());
        }
        if let Some(routes) = self.return_routes.due() {
            self.return_routes.record_attempt(Err(message.to_owned()), routes.is_empty());
        }
        if let Some(services) = self.services.due() {
            self.services.record_attempt(Err(message.to_owned()), services.table.is_none());
        }
    }

    /// Returns complete warnings about the container's connection tracking.
    pub(super) fn tracking_warnings(&self) -> impl Iterator<Item = String> {
        let full = self.tracking.warning(&format!("the container {}", self.port.alias));
        let unlisted = self.client.lacks_netlink.then(|| SweepError::NoNetlink.to_string());
        full.into_iter().chain(unlisted)
    }

    /// Returns a warning if this container is on a Docker network and has lacked weft's names for longer than a plugin
    /// takes to start.
    pub(super) fn names_warning(&self) -> Option<String> {
        let since = self.unredirected_since?;
        if !self.is_present() || self.checked_at.saturating_duration_since(since) < PLUGIN_START_TIMEOUT {
            return None;
        }
        let address = SandboxAlias::parse(&self.port.alias)?.addresses.first()?.addr();
        Some(format!(
            "the Docker container with the address {address} does not resolve the names of other hosts, because weft's Docker plugin does not get its queries: the router's log says why"
        ))
    }

    /// Deletes the container's tracked flows that contradict its new table of services.
    pub(super) fn sweep_flows(&mut self, tour: &NamespaceVisitor) {
        if self.client.is_swept() {
            return;
        }
        let ns = self.location.as_ref().and_then(Location::open);
        if ns.is_some_and(|ns| tour.enter(&ns).is_ok()) {
            self.client.sweep();
        }
    }

    async fn check_interface(&mut self, host: &Netlink, inside: &Netlink, name: &str, mtu: u32) {
        if self.port.bridge.is_none() {
            return;
        }
        let Some((_, index)) = self.port.peer else {
            return;
        };
        let now = std::time::Instant::now();
        if self.backoff.wait(name, now).is_some() {
            self.set_error("it is being changed repeatedly");
            return;
        }
        let port = name.to_owned();
        match restore(host, inside, &Target { port, index, mtu }).await {
            Ok(restored) => {
                self.error = None;
                if let Some(restored) = restored.as_ref().filter(|restored| !restored.repairs.is_empty()) {
                    self.backoff.record(name, now);
                    info!(container = self.port.alias, "restored: {}", restored.repairs.join(", "));
                    // The kernel deletes routes together with the addresses that they depend on.
                    self.routes.make_due();
                    self.return_routes.make_due();
                }
                // If the interface was deleted just now, keep its old configuration to recreate it from.
                if restored.is_some() || matches!(inside.link_by_index(index).await, Ok(Some(_))) {
                    self.intact = restored;
                }
            }
            Err(error) => {
                self.backoff.record(name, now);
                self.set_error(&error.to_string());
            }
        }
    }

    /// Recreates the link if it was deleted or moved while the peer still lists the port (`is_desired`). Returns
    /// whether to keep tracking the container.
    pub(super) async fn restore_link(&mut self, name: &str, is_desired: bool, mtu: u32) -> bool {
        let Some(since) = self.missing_since else {
            return true;
        };
        if self.counts_as_present() {
            return true;
        }
        if !is_desired {
            return false;
        }
        // If the namespace is gone, the link ended with its container.
        let Some(ns) = self.location.as_ref().and_then(Location::open) else {
            return false;
        };
        let (Some(intact), Some(bridge)) = (self.intact.clone(), self.port.bridge.clone()) else {
            return false;
        };

        self.set_error("its link was deleted");
        let now = std::time::Instant::now();
        if since.elapsed() < DETACH_GRACE_PERIOD || self.backoff.wait(name, now).is_some() {
            return true;
        }

        let spec = AttachSpec {
            bridge,
            host_ifname: name.to_owned(),
            ifname: intact.ifname,
            mac: intact.record.mac,
            options: intact.record.options(),
            resolver: intact.record.dns,
            addresses: intact.record.addresses,
            mtu,
            trains: intact.trains,
            routes: intact.record.routes,
            alias: self.port.alias.clone(),
            hairpin: intact.record.hairpin,
        };
        self.backoff.record(name, now);
        match attach_again(&ns, &spec).await {
            Ok(true) => {
                info!(container = spec.alias, "restored: the interface {}", spec.ifname);
                self.is_reattached = true;
            }
            Ok(false) => return false,
            Err(error) => self.set_error(&error.to_string()),
        }
        true
    }

    fn set_error(&mut self, message: &str) {
        let ifname = self.intact.as_ref().map_or("interface", |intact| &intact.ifname);
        let alias = &self.port.alias;
        let warning = format!("the {ifname} of the container {alias} is not as it should be: {message}");
        let since = self.error.take().map_or_else(Instant::now, |(since, _)| since);
        self.error = Some((since, warning));
    }

    /// Returns the warning for the interface once it has lasted longer than a detach or the end of a container could
    /// explain: both take the interface apart before the router learns of them.
    pub(super) fn error(&self) -> Option<&str> {
        let (since, warning) = self.error.as_ref()?;
        (since.elapsed() >= DETACH_GRACE_PERIOD).then_some(warning)
    }
}

/// Writes the table of [`replies`] in this namespace. The flows that it sends another way get a new translation.
fn mark_flows(writer: &mut TableWriter, flows: &MarkedFlows, batches: &Batches) -> Result<(), String> {
    let table = flows.table().map(Arc::new);
    let synced = writer.sync_shared(table.as_ref(), batches).map_err(|error| error.to_string())?;
    if synced == Synced::Unchanged || flows.other_addresses.is_empty() {
        return Ok(());
    }
    let swept = conntrack::sweep(|flow| flow.stage == Stage::Movable && flows.other_addresses.contains(&flow.client));
    swept.map_err(|error| error.to_string())
}

/// Attaches a container again and returns true, unless it has another interface of this name by now.
async fn attach_again(ns: &NetNs, spec: &AttachSpec) -> Result<bool, AttachError> {
    let is_free = remove_orphaned(ns, &spec.ifname).await?;
    if is_free {
        attach(ns, spec).await?;
    }
    Ok(is_free)
}

/// The shortest time between two checks of an interface whose link has not changed.
const MIN_INTERFACE_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The age of a link until which its changes are attributed to the attach that creates it.
const ATTACH_GRACE_PERIOD: Duration = Duration::from_millis(300);
/// The range of ages in which a container is searched for other networks in every round. Searching earlier would delay
/// its start.
const STARTUP_WINDOW: Range<Duration> = Duration::from_millis(500)..Duration::from_secs(3);
/// The time that a plugin process may take to restart and to find all containers.
const PLUGIN_START_TIMEOUT: Duration = Duration::from_secs(10);
/// The time that replacing a link by another of the same name may take.
const LINK_REPLACEMENT_GRACE_PERIOD: Duration = Duration::from_millis(100);
/// The time for which the peer may still list a detached container after its interface is gone.
const DETACH_GRACE_PERIOD: Duration = Duration::from_secs(2);
