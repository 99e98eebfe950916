//! The table of services in containers, and their tracked flows.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Instant;

use tracing::debug;
use weft_rules::flows::{ServiceFlows, Stage};
use weft_rules::nft::{Element, Ip, Table, Value};
use weft_rules::service::{self, Builder, Destinations};
use weft_rules::{ReconcileFault, ServiceRules};
use weft_wire::Network;

use crate::firewall::nftables::conntrack::{self, SweepError};
use crate::firewall::nftables::{self, Batches, Synced, TableWriter};
use crate::reconcile::refused::RefusedObjects;

/// The most unanswered connections that are looked up one by one. For more, listing all flows is cheaper.
const MAX_LOOKUPS: usize = 256;

/// A table of services, and the rules that it was built from.
pub(super) struct ServiceTable {
    pub(super) table: Option<Arc<Table>>,
    destinations: Destinations,
    rules: ServiceRules,
}

/// Compares only the table's identity and completeness: rules that give the same table are no reason to visit a
/// container.
impl PartialEq for ServiceTable {
    fn eq(&self, other: &Self) -> bool {
        self.table.as_ref().map(Arc::as_ptr) == other.table.as_ref().map(Arc::as_ptr)
            && self.rules.is_complete == other.rules.is_complete
    }
}

/// The containers' tables of services. Containers that are on the same networks share one.
#[derive(Default)]
pub(super) struct ServiceTables {
    rules: ServiceRules,
    built: BTreeMap<BTreeSet<Network>, (Builder, Arc<ServiceTable>)>,
    refused: RefusedObjects<ServiceRules>,
    /// True if refused services have been searched for since the rules last changed.
    has_searched: bool,
}

impl ServiceTables {
    /// Builds the tables for these sets of networks, reusing existing ones if the rules have not changed.
    pub(super) fn build(&mut self, rules: &ServiceRules, needed: BTreeSet<&BTreeSet<Network>>) {
        self.refused.expire(rules);
        let rules = &*self.refused.closed_in(rules);
        let mut previous = std::mem::take(&mut self.built);
        let is_same = self.rules == *rules;
        for networks in needed {
            let built = match previous.remove(networks) {
                Some(built) if is_same => built,
                outdated => {
                    let mut builder = outdated.map(|(builder, _)| builder).unwrap_or_default();
                    let rules = rules.for_networks(networks);
                    let table = builder.build(&rules);
                    let destinations = builder.destinations();
                    (builder, Arc::new(ServiceTable { table, destinations, rules }))
                }
            };
            self.built.insert(networks.clone(), built);
        }
        if !is_same {
            self.rules = rules.clone();
            self.has_searched = false;
        }
    }

    /// Closes the services that the kernel refuses, after a container's table could not be written. Returns whether the
    /// tables must be built again.
    pub(super) fn close_refused(&mut self, rules: &ServiceRules) -> bool {
        if self.has_searched {
            return false;
        }
        self.has_searched = true;
        self.refused.search(rules)
    }

    /// Returns the kernel's error for each service that is closed.
    pub(super) fn errors(&self) -> impl Iterator<Item = ReconcileFault> {
        self.refused.errors()
    }

    pub(super) fn get(&self, networks: &BTreeSet<Network>) -> Option<Arc<ServiceTable>> {
        self.built.get(networks).map(|(_, services)| services.clone())
    }
}

/// The flows of a container that a change of its table may have made stale.
enum Suspects {
    /// These TCP connections, each by its client and its service.
    Connections(Vec<(SocketAddr, SocketAddr)>),
    All,
}

impl Suspects {
    const NONE: Self = Self::Connections(Vec::new());

    fn add(&mut self, more: Self) {
        match (&mut *self, more) {
            (Self::Connections(known), Self::Connections(more)) => known.extend(more),
            (Self::All, _) | (_, Self::All) => *self = Self::All,
        }
    }
}

/// The table of services and the tracked flows of one container. Call its methods in the container's namespace.
pub(super) struct ServiceClient {
    writer: TableWriter,
    has_written: bool,
    /// The table that was written last.
    written: Option<Arc<ServiceTable>>,
    /// The time at which all flows were last listed, and the services to which there were movable ones. The table has
    /// recorded the later flows.
    last_listing: Option<(Instant, BTreeSet<IpAddr>)>,
    /// The flows that have yet to be compared with the table that was written last.
    unswept: Suspects,
    /// True if the kernel cannot list the container's flows.
    pub(super) lacks_netlink: bool,
    /// The container's original timeout for half-closed connections, while the table needs a longer one.
    own_timeout: Option<u64>,
}

impl ServiceClient {
    pub(super) fn new() -> Self {
        Self {
            writer: TableWriter::new(service::TABLE),
            has_written: false,
            written: None,
            last_listing: None,
            unswept: Suspects::NONE,
            lacks_netlink: false,
            own_timeout: None,
        }
    }

    /// Writes the table of services, and returns whether the container has one afterwards. After the last service is
    /// removed, an idle table stays while connections need it.
    pub(super) fn write(&mut self, services: &Arc<ServiceTable>, batches: &Batches) -> Result<bool, nftables::Error> {
        if !services.rules.is_complete && !self.has_written && nftables::exists(service::TABLE) {
            return Ok(true);
        }

        let mut table = services.table.clone();
        if table.is_none() && nftables::exists(service::TABLE) && has_connections(&services.rules) {
            table = Some(Arc::new(service::idle_table()));
        }
        let synced = self.writer.sync_shared(table.as_ref(), batches)?;
        let before = self.written.replace(services.clone());
        let suspects = match synced {
            _ if self.lacks_netlink => Suspects::All,
            // An earlier run may have ended between writing and sweeping.
            Synced::Unchanged if table.is_some() && !self.has_written => Suspects::All,
            Synced::Unchanged => Suspects::NONE,
            Synced::Updated if table.is_some() => before
                .and_then(|before| services.destinations.narrowed_since(&before.destinations))
                .and_then(|narrowed| self.unanswered_connections(&narrowed, batches))
                .map_or(Suspects::All, Suspects::Connections),
            Synced::Updated | Synced::Repaired => Suspects::All,
        };
        self.unswept.add(suspects);

        if table.is_some() {
            if synced != Synced::Updated || self.own_timeout.is_none() {
                self.own_timeout = conntrack::raise_half_closed_timeout().or(self.own_timeout);
            }
            self.has_written = true;
        } else if let Some(own) = self.own_timeout.take() {
            conntrack::restore_half_closed_timeout(own);
        }
        Ok(table.is_some())
    }

    /// Returns the container's unanswered connections to the services with these addresses; `None` if it may have other
    /// movable flows to them. Listing its flows instead would make the kernel walk those of the whole machine.
    fn unanswered_connections(&self, services: &[IpAddr], batches: &Batches) -> Option<Vec<(SocketAddr, SocketAddr)>> {
        let (_, listed) = self.last_listing.as_ref().filter(|(at, _)| at.elapsed() < service::USE_MEMORY)?;
        let mut connections = Vec::new();
        for ip in Ip::ALL.into_iter().filter(|ip| services.iter().any(|addr| Ip::of(*addr) == *ip)) {
            let used = batches.elements_just_written(service::TABLE, &service::used_set(ip))?;
            let unanswered = batches.elements_just_written(service::TABLE, &service::unanswered_set(ip))?;
            let is_used =
                |addr: &IpAddr| listed.contains(addr) || used.iter().any(|found| found.key == [(*addr).into()]);
            if unanswered.len() > MAX_LOOKUPS || services.iter().any(is_used) {
                return None;
            }
            connections.extend(unanswered.iter().filter_map(connection));
        }
        connections.retain(|(_, service)| services.contains(&service.ip()));
        Some(connections)
    }

    pub(super) fn is_swept(&self) -> bool {
        matches!(&self.unswept, Suspects::Connections(connections) if connections.is_empty())
    }

    /// Deletes the tracked flows that contradict the table that was written last.
    pub(super) fn sweep(&mut self) {
        if self.is_swept() {
            return;
        }
        let Some(services) = self.written.clone() else {
            return;
        };
        let swept = match std::mem::replace(&mut self.unswept, Suspects::NONE) {
            Suspects::Connections(connections) => {
                let mut service_flows = ServiceFlows::new(&services.rules);
                conntrack::sweep_connections(&connections, |flow| service_flows.is_stale(flow))
            }
            Suspects::All => self.sweep_all(&services),
        };
        if let Err(SweepError::Refused(error)) = swept {
            debug!(%error, "a container's flows are compared with its services at the next visit");
            self.unswept = Suspects::All;
        }
    }

    fn sweep_all(&mut self, services: &ServiceTable) -> Result<(), SweepError> {
        // Built only if the container has any flows.
        let mut service_flows = None;
        let mut listed = BTreeSet::new();
        let swept = conntrack::sweep(|flow| {
            let destination = flow.original_destination.ip();
            if flow.stage == Stage::Movable && services.destinations.contains(destination) {
                listed.insert(destination);
            }
            service_flows.get_or_insert_with(|| ServiceFlows::new(&services.rules)).is_stale(flow)
        });
        self.last_listing = swept.is_ok().then(|| (Instant::now(), listed));
        self.lacks_netlink = swept == Err(SweepError::NoNetlink) && services.table.is_some();
        swept
    }
}

/// Reads the client and the service from an element of the set of unanswered connections.
fn connection(element: &Element) -> Option<(SocketAddr, SocketAddr)> {
    let [Value::Addr(client), Value::Number(client_port), Value::Addr(service), Value::Number(port)] = element.key[..]
    else {
        return None;
    };
    Some((SocketAddr::new(client, client_port.try_into().ok()?), SocketAddr::new(service, port.try_into().ok()?)))
}

/// Returns whether a TCP connection that a service has translated is open, or may be.
fn has_connections(rules: &ServiceRules) -> bool {
    let service_flows = ServiceFlows::new(rules);
    let mut is_found = false;
    let listed = conntrack::sweep(|flow| {
        is_found |= flow.stage == Stage::Open && service_flows.is_balanced(flow);
        false
    });
    is_found || matches!(listed, Err(SweepError::Refused(_)))
}
