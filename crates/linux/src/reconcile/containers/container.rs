//! One interface of a container: what is known of it, and what is done on a visit to its namespace.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use rtnetlink::packet_route::link::{LinkAttribute, LinkMessage};
use tokio::time::Instant;
use tracing::info;
use weft_desired::OtherLink;
use weft_desired::gateway::replies;
use weft_desired::service::ReturnRoute;

use super::services::{Client, Services};
use super::setting::Setting;
use crate::Netlink;
use crate::container::attach::restore::{Place, Restored, remove_lost, restore};
use crate::container::attach::{AttachError, AttachSpec, attach, other_links};
use crate::container::big_tcp::allows_big_tcp;
use crate::container::gateway_routes::{self, Routes};
use crate::container::netns_lookup::Location;
use crate::container::sandboxes::SandboxNote;
use crate::container::{docker_queries, return_routes};
use crate::firewall::nftables::conntrack::{SweepError, Usage};
use crate::firewall::nftables::{Batches, TableWriter};
use crate::net::links::{group_at, group_of, master_of, note_at, peer_namespace_of, peer_of};
use crate::net::netlink::attribute;
use crate::net::netns::{NetNs, Tour};
use crate::reconcile::KernelConfig;
use crate::reconcile::backoff::RepairBackoff;
use crate::reconcile::links::Switches;

/// The trouble of a container that cannot be visited.
pub(super) const NOT_FOUND: &str = "its network namespace is not found";

/// The host's end of a container's interface.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Port {
    pub(super) index: u32,
    /// The bridge that it belongs to, and the index of the one that it is plugged into.
    pub(super) bridge: Option<String>,
    pub(super) master: Option<u32>,
    pub(super) allows_big_tcp: bool,
    /// The id of the other end's namespace, and its index there.
    far: Option<(i32, u32)>,
    /// How often the other end came up or went down.
    carrier_changes: Option<u32>,
    /// The note written when the container was attached.
    pub(super) note: String,
}

impl Port {
    pub(super) fn of(link: &LinkMessage, switches: &Switches) -> Self {
        let mut bridges = switches.values().map(|switch| &switch.bridge.name);
        Self {
            index: link.header.index,
            bridge: bridges.find(|name| group_of(name) == group_at(link)).cloned(),
            master: master_of(link),
            allows_big_tcp: allows_big_tcp(link),
            far: peer_namespace_of(link).zip(peer_of(link)),
            carrier_changes: attribute!(link.attributes, LinkAttribute::CarrierChanges(count) => *count),
            note: note_at(link).unwrap_or_default().to_owned(),
        }
    }
}

/// What to check on a visit, beside the settings that are due.
#[derive(Debug, Clone, Copy)]
pub(super) struct Visit {
    pub(super) interface: bool,
    pub(super) other_links: bool,
}

/// What is known of a container's interface.
pub(super) struct Container {
    pub(super) port: Port,
    pub(super) location: Option<Location>,
    /// Its interfaces to other networks, as of the last check.
    pub(super) other_links: Vec<OtherLink>,
    pub(super) routes: Setting<Routes>,
    pub(super) return_routes: Setting<BTreeSet<ReturnRoute>>,
    pub(super) services: Setting<Arc<Services>>,
    /// Since when something is wrong with the interface, and what, as a complete warning.
    trouble: Option<(Instant, String)>,
    /// Whether the kernel refused its table of services at the last attempt.
    pub(super) is_table_refused: bool,
    /// How full its table of tracked flows was at the last visit.
    pub(super) tracking: Usage,
    /// Since when nobody has redirected its queries for Docker's resolver, though the plugin process should.
    unredirected: Option<Instant>,
    /// When its namespace was entered last; `None` for a new container, whose attach may be waiting.
    pub(super) entered: Option<Instant>,
    /// When its link was first seen, and since when it is missing.
    appeared: Instant,
    missing: Option<Instant>,
    /// The time of the last check, and [`Port::carrier_changes`] at that time.
    checked: (Instant, Option<u32>),
    /// The interface as it was when nothing was missing; `None` if weft did not make it.
    whole: Option<Restored>,
    /// Whether its link was made again, and the new one has not been seen yet.
    is_reattached: bool,
    backoff: RepairBackoff,
    client: Client,
    replies: TableWriter,
}

impl Container {
    pub(super) fn new(port: Port) -> Self {
        Self {
            location: None,
            other_links: Vec::new(),
            routes: Setting::new(port.index),
            return_routes: Setting::new(port.index),
            services: Setting::new(port.index),
            trouble: None,
            is_table_refused: false,
            tracking: Usage::default(),
            unredirected: None,
            entered: None,
            appeared: Instant::now(),
            missing: None,
            checked: (Instant::now(), port.carrier_changes),
            whole: None,
            is_reattached: false,
            backoff: RepairBackoff::default(),
            client: Client::new(),
            replies: TableWriter::new(replies::TABLE),
            port,
        }
    }

    /// Notes what the host's end is now.
    pub(super) fn follow(&mut self, port: Option<Port>) {
        let Some(port) = port else {
            if self.missing.is_none() {
                self.missing = Some(Instant::now());
                self.trouble = None;
            }
            return;
        };
        self.missing = None;
        // A pair that is being deleted has no other end.
        if port.index == self.port.index && port.far.is_none() && self.whole.is_some() {
            return;
        }
        if (port.index, port.far) != (self.port.index, self.port.far) {
            // The name is the same, but unless the link was restored, the namespace may be another.
            *self = Self {
                location: self.location.take().filter(|_| self.is_reattached),
                other_links: std::mem::take(&mut self.other_links),
                whole: self.whole.take(),
                backoff: std::mem::take(&mut self.backoff),
                ..Self::new(port)
            };
        } else if port != self.port {
            if self.appeared.elapsed() < ATTACHING {
                self.checked.1 = port.carrier_changes;
            }
            self.port = port;
            self.routes.hasten();
            self.return_routes.hasten();
            self.services.hasten();
        }
    }

    pub(super) fn is_present(&self) -> bool {
        self.missing.is_none()
    }

    /// Whether its link is there, or went so recently that another of the same name may be about to replace it.
    pub(super) fn counts_as_present(&self) -> bool {
        self.missing.is_none_or(|since| since.elapsed() < REPLACING)
    }

    pub(super) fn is_restorable(&self) -> bool {
        self.whole.is_some()
    }

    /// Whether its link would be made again if it were deleted, or may be about to be replaced.
    pub(super) fn may_be_back(&self) -> bool {
        self.is_restorable() || !self.is_present() && self.counts_as_present()
    }

    /// Whether it has just started, so that its engine may still be adding interfaces.
    pub(super) fn is_starting(&self) -> bool {
        STARTING.contains(&self.appeared.elapsed())
    }

    pub(super) fn has_due_settings(&self) -> bool {
        self.has_due_routes() || self.services.due().is_some()
    }

    fn has_due_routes(&self) -> bool {
        self.routes.due().is_some() || self.return_routes.due().is_some()
    }

    pub(super) fn namespace_id(&self) -> Option<i32> {
        self.port.far.filter(|_| self.is_present()).map(|(id, _)| id)
    }

    /// Its place among the interfaces to check, if it is due: those whose link changed, then in a round the others by age.
    pub(super) fn check_order(&self, is_round: bool) -> Option<(bool, Instant)> {
        let is_quiet = self.port.carrier_changes == self.checked.1;
        let is_due = !is_quiet || is_round && self.checked.0.elapsed() >= REST;
        (is_due && self.is_present()).then_some((is_quiet, self.checked.0))
    }

    /// When something is due that does not wait for a round.
    pub(super) fn next_attempt(&self) -> Option<Instant> {
        match self.missing {
            Some(since) => self.counts_as_present().then(|| since + REPLACING),
            None => {
                [self.routes.retry(), self.return_routes.retry(), self.services.retry()].into_iter().flatten().min()
            }
        }
    }

    /// Enters its namespace, and does what is due.
    pub(super) async fn visit(
        &mut self,
        tour: &Tour,
        name: &str,
        visit: Visit,
        config: &KernelConfig,
        batches: &Batches,
    ) {
        if visit.interface {
            self.checked = (Instant::now(), self.port.carrier_changes);
        }
        let Some(ns) = self.location.as_ref().and_then(Location::open) else {
            return self.fail_settings(NOT_FOUND);
        };
        if let Err(error) = tour.enter(&ns) {
            if visit.interface {
                self.lacks(&error.to_string());
            }
            return self.fail_settings(&error.to_string());
        }
        self.entered = Some(Instant::now());
        self.tracking = Usage::read();
        if let Some(services) = self.services.due().cloned() {
            let written = self.client.write(&services, batches);
            self.is_table_refused = written.is_err();
            let is_empty = services.table.is_none() && written != Ok(true);
            self.services.note(written.map(drop).map_err(|error| error.to_string()), is_empty);
        }
        if !visit.other_links && !self.has_due_routes() {
            return;
        }
        let there = match Netlink::new() {
            Ok(there) => there,
            Err(error) => return self.fail_settings(&error.to_string()),
        };
        if visit.interface {
            self.check_interface(&tour.host, &there, name, config.mtu).await;
            let is_sandbox = SandboxNote::parse(&self.port.note).is_some_and(|note| note.has_ipv4());
            let is_missing = config.has_docker_names && is_sandbox && !docker_queries::are_redirected();
            self.unredirected = is_missing.then(|| self.unredirected.unwrap_or_else(Instant::now));
        }
        if visit.other_links {
            if let Ok(links) = other_links(&tour.host, &tour.home, &there).await {
                self.other_links = links;
            }
        }
        if let Some(desired) = self.return_routes.due() {
            let written = return_routes::replace(&there, desired).await;
            self.return_routes.note(written.map_err(|error| error.to_string()), desired.is_empty());
        }
        if let Some(desired) = self.routes.due() {
            let written = match gateway_routes::replace(&there, desired).await {
                Ok(needs_marks) => {
                    let table = needs_marks.then(|| Arc::new(replies::table()));
                    self.replies.sync_shared(table.as_ref(), batches).map(drop).map_err(|error| error.to_string())
                }
                Err(error) => Err(error.to_string()),
            };
            self.routes.note(written, desired.is_empty());
        }
    }

    /// Notes that the settings that are due cannot be written.
    pub(super) fn fail_settings(&mut self, why: &str) {
        if let Some(routes) = self.routes.due() {
            self.routes.note(Err(why.to_owned()), routes.is_empty());
        }
        if let Some(routes) = self.return_routes.due() {
            self.return_routes.note(Err(why.to_owned()), routes.is_empty());
        }
        if let Some(services) = self.services.due() {
            self.services.note(Err(why.to_owned()), services.table.is_none());
        }
    }

    /// What is wrong with its connection tracking, as complete warnings.
    pub(super) fn tracking_warnings(&self) -> impl Iterator<Item = String> {
        let full = self.tracking.warning(&format!("the container {}", self.port.note));
        let unlisted = self.client.lacks_netlink.then(|| SweepError::NoNetlink.to_string());
        full.into_iter().chain(unlisted)
    }

    /// The warning for a container on a Docker network that has lacked weft's names for longer than a plugin takes to start.
    pub(super) fn names_warning(&self) -> Option<String> {
        let since = self.unredirected.filter(|_| self.is_present())?;
        if self.checked.0.saturating_duration_since(since) < PLUGIN_START {
            return None;
        }
        let address = SandboxNote::parse(&self.port.note)?.addresses.first()?.addr();
        Some(format!(
            "the Docker container with the address {address} does not resolve the names of other hosts, because `weft plugin` does not get its queries: the router's log says why"
        ))
    }

    /// Has its tracked flows follow the table of services that was written.
    pub(super) fn sweep_flows(&mut self, tour: &Tour) {
        let ns = self.location.as_ref().filter(|_| !self.client.is_swept()).and_then(Location::open);
        if ns.is_some_and(|ns| tour.enter(&ns).is_ok()) {
            self.client.sweep();
        }
    }

    async fn check_interface(&mut self, host: &Netlink, there: &Netlink, name: &str, mtu: u32) {
        let (Some(_), Some((_, index))) = (&self.port.bridge, self.port.far) else {
            return;
        };
        let now = std::time::Instant::now();
        if self.backoff.wait(name, now).is_some() {
            return self.lacks("it is being changed repeatedly");
        }
        let port = name.to_owned();
        match restore(host, there, &Place { port, index, mtu }).await {
            Ok(restored) => {
                self.trouble = None;
                if let Some(restored) = restored.as_ref().filter(|it| !it.missed.is_empty()) {
                    self.backoff.note(name, now);
                    info!(container = self.port.note, "restored: {}", restored.missed.join(", "));
                    // Routes go with the addresses that they lead from.
                    self.routes.hasten();
                    self.return_routes.hasten();
                }
                // One that was deleted just now is made again from what it was.
                if restored.is_some() || matches!(there.link_at(index).await, Ok(Some(_))) {
                    self.whole = restored;
                }
            }
            Err(error) => {
                self.backoff.note(name, now);
                self.lacks(&error.to_string());
            }
        }
    }

    /// Recreates its link if that was deleted or moved while it `is_bound`; returns whether to keep tracking it.
    pub(super) async fn keep_link(&mut self, name: &str, is_bound: bool, mtu: u32) -> bool {
        let Some(since) = self.missing.filter(|_| !self.counts_as_present()) else {
            return true;
        };
        // With the container its link goes, too.
        let ns = self.location.as_ref().and_then(Location::open);
        let (Some(whole), Some(bridge), Some(ns), true) = (self.whole.clone(), self.port.bridge.clone(), ns, is_bound)
        else {
            return false;
        };
        self.lacks("its link was deleted");
        let now = std::time::Instant::now();
        if since.elapsed() < DETACHING || self.backoff.wait(name, now).is_some() {
            return true;
        }
        let spec = AttachSpec {
            bridge,
            host_ifname: name.to_owned(),
            ifname: whole.ifname,
            mac: whole.record.mac,
            addresses: whole.record.addresses,
            mtu,
            trains: whole.trains,
            multicast_route: whole.record.multicast,
            dns: whole.record.dns,
            bandwidth: whole.record.rate,
            routes: whole.record.routes,
            note: self.port.note.clone(),
            reflect: whole.record.reflect,
        };
        self.backoff.note(name, now);
        match attach_again(&ns, &spec).await {
            Ok(true) => {
                info!(container = spec.note, "restored: the interface {}", spec.ifname);
                self.is_reattached = true;
            }
            Ok(false) => return false,
            Err(error) => self.lacks(&error.to_string()),
        }
        true
    }

    fn lacks(&mut self, why: &str) {
        let ifname = self.whole.as_ref().map_or("interface", |whole| &whole.ifname);
        let note = &self.port.note;
        let warning = format!("the {ifname} of the container {note} is not as it should be: {why}");
        let since = self.trouble.take().map_or_else(Instant::now, |(since, _)| since);
        self.trouble = Some((since, warning));
    }

    /// What has been wrong with its interface for longer than a detach or the end of a container could explain: both take
    /// the interface apart before the router is told.
    pub(super) fn trouble(&self) -> Option<&str> {
        let (since, warning) = self.trouble.as_ref()?;
        (since.elapsed() >= DETACHING).then_some(warning)
    }
}

/// Attaches, unless the container has another interface of this name by now.
async fn attach_again(ns: &NetNs, spec: &AttachSpec) -> Result<bool, AttachError> {
    let is_free = remove_lost(ns, &spec.ifname).await?;
    if is_free {
        attach(ns, spec).await?;
    }
    Ok(is_free)
}

/// The shortest time between two checks of an interface whose link has not changed.
const REST: Duration = Duration::from_secs(2);
/// The age until which changes of a link are the work of whoever makes it.
const ATTACHING: Duration = Duration::from_millis(300);
/// The age at which a container is searched for other networks in every round; earlier, that would delay its start.
const STARTING: Range<Duration> = Duration::from_millis(500)..Duration::from_secs(3);
/// How long a plugin process may take to start again and to find all containers.
const PLUGIN_START: Duration = Duration::from_secs(10);
/// How long it takes to replace a link by one of the same name.
const REPLACING: Duration = Duration::from_millis(100);
/// How long the peer may still list a detached container after its interface is gone.
const DETACHING: Duration = Duration::from_secs(2);
