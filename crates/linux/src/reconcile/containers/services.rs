//! The table of services in containers, and their tracked flows.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use tracing::debug;
use weft_desired::flows::{ServiceFlows, Stage};
use weft_desired::nft::{Ip, Table};
use weft_desired::service::{self, Builder, Destinations};
use weft_desired::{ReconcileFault, ServiceRules};
use weft_wire::Network;

use crate::firewall::nftables::conntrack::{self, SweepError};
use crate::firewall::nftables::{self, Batches, Synced, TableWriter};
use crate::reconcile::refused::RefusedObjects;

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

/// The table of services and the tracked flows of one container. Call its methods in the container's namespace.
pub(super) struct ServiceClient {
    writer: TableWriter,
    has_written: bool,
    /// The table that was written last.
    written: Option<Arc<ServiceTable>>,
    /// The time of the last sweep, and the services to which it found flows. The table records those used since.
    last_sweep: Option<(Instant, BTreeSet<IpAddr>)>,
    /// The table against which the container's flows have yet to be swept.
    unswept: Option<Arc<ServiceTable>>,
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
            last_sweep: None,
            unswept: None,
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
        let may_have_stale_flows = match synced {
            // An earlier run may have ended between writing and sweeping.
            Synced::Unchanged => table.is_some() && !self.has_written,
            Synced::Updated if table.is_none() => true,
            Synced::Updated => before
                .and_then(|before| services.destinations.narrowed_since(&before.destinations))
                .is_none_or(|narrowed| self.may_have_used(&narrowed, batches)),
            Synced::Repaired => true,
        };
        if may_have_stale_flows || self.lacks_netlink || self.unswept.is_some() {
            self.unswept = Some(services.clone());
        }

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

    /// Returns whether the container may have flows to the services with these addresses. Listing its flows instead would
    /// make the kernel walk those of the whole machine.
    fn may_have_used(&self, services: &[IpAddr], batches: &Batches) -> bool {
        let Some((_, found)) = self.last_sweep.as_ref().filter(|(at, _)| at.elapsed() < service::USE_MEMORY) else {
            return true;
        };
        Ip::ALL.into_iter().filter(|ip| services.iter().any(|addr| Ip::of(*addr) == *ip)).any(|ip| {
            let Some(used) = batches.elements_just_written(service::TABLE, &service::used_set(ip)) else { return true };
            services
                .iter()
                .any(|addr| found.contains(addr) || used.iter().any(|element| element.key == [(*addr).into()]))
        })
    }

    pub(super) fn is_swept(&self) -> bool {
        self.unswept.is_none()
    }

    /// Deletes the tracked flows that contradict the table that was written last.
    pub(super) fn sweep(&mut self) {
        let Some(services) = self.unswept.take() else {
            return;
        };
        // Built only if the container has any flows.
        let mut service_flows = None;
        let mut found = BTreeSet::new();
        let swept = conntrack::sweep(|flow| {
            found.extend(Some(flow.original_destination.ip()).filter(|addr| services.destinations.contains(*addr)));
            service_flows.get_or_insert_with(|| ServiceFlows::new(&services.rules)).is_stale(flow)
        });
        self.last_sweep = swept.is_ok().then(|| (Instant::now(), found));
        self.lacks_netlink = swept == Err(SweepError::NoNetlink) && services.table.is_some();
        if let Err(SweepError::Refused(error)) = swept {
            debug!(%error, "a container's flows are compared with its services at the next visit");
            self.unswept = Some(services);
        }
    }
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
