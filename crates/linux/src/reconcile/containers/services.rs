//! The table of services in containers, and their tracked flows.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tracing::debug;
use weft_desired::flows::{ServiceFlows, Stage};
use weft_desired::nft::Table;
use weft_desired::service::{self, Builder};
use weft_desired::{ServiceRules, Trouble};
use weft_wire::Network;

use crate::firewall::nftables::conntrack::{self, SweepError};
use crate::firewall::nftables::{self, Batches, Synced, TableWriter};
use crate::reconcile::refused::Refused;

/// A table of services, and what it was built from.
pub(super) struct Services {
    pub(super) table: Option<Arc<Table>>,
    rules: ServiceRules,
}

/// Rules that give the same table are no reason to visit a container.
impl PartialEq for Services {
    fn eq(&self, other: &Self) -> bool {
        let same = |one: &Self| (one.table.as_ref().map(Arc::as_ptr), one.rules.is_complete);
        same(self) == same(other)
    }
}

/// One table for all containers that are on the same networks.
#[derive(Default)]
pub(super) struct Tables {
    rules: ServiceRules,
    built: BTreeMap<BTreeSet<Network>, (Builder, Arc<Services>)>,
    refused: Refused<ServiceRules>,
    /// Whether refused services have been looked for since the tables were built.
    is_searched: bool,
}

impl Tables {
    /// Builds the tables for these sets of networks, as far as they or the rules are new.
    pub(super) fn build(&mut self, rules: &ServiceRules, needed: BTreeSet<&BTreeSet<Network>>) {
        self.refused.expire(rules);
        let rules = &*self.refused.closed_in(rules);
        let mut before = std::mem::take(&mut self.built);
        let is_same = self.rules == *rules;
        for networks in needed {
            let built = match before.remove(networks) {
                Some(built) if is_same => built,
                outdated => {
                    let (mut builder, rules) = (outdated.map(|it| it.0).unwrap_or_default(), rules.on(networks));
                    let table = builder.build(&rules);
                    (builder, Arc::new(Services { table, rules }))
                }
            };
            self.built.insert(networks.clone(), built);
        }
        if !is_same {
            self.rules = rules.clone();
            self.is_searched = false;
        }
    }

    /// Closes the services that the kernel refuses, after a container's table could not be written. Returns whether the
    /// tables must be built again.
    pub(super) fn close_refused(&mut self, rules: &ServiceRules) -> bool {
        !std::mem::replace(&mut self.is_searched, true) && self.refused.search(rules)
    }

    /// The trouble of each service that is closed.
    pub(super) fn troubles(&self) -> impl Iterator<Item = Trouble> {
        self.refused.troubles()
    }

    pub(super) fn get(&self, networks: &BTreeSet<Network>) -> Option<Arc<Services>> {
        self.built.get(networks).map(|(_, services)| services.clone())
    }
}

/// One container as a client of services. Its methods are called in its namespace.
pub(super) struct Client {
    writer: TableWriter,
    has_written: bool,
    /// The services that its flows have yet to be compared with.
    unswept: Option<Arc<Services>>,
    /// Whether the kernel cannot list its flows.
    pub(super) lacks_netlink: bool,
    /// Its own timeout for half-closed connections, while the table needs a longer one.
    own_timeout: Option<u64>,
}

impl Client {
    pub(super) fn new() -> Self {
        Self {
            writer: TableWriter::new(service::TABLE),
            has_written: false,
            unswept: None,
            lacks_netlink: false,
            own_timeout: None,
        }
    }

    /// Writes the table, and returns whether there is one. That of the last service stays while connections need it.
    pub(super) fn write(&mut self, services: &Arc<Services>, batches: &Batches) -> Result<bool, nftables::Error> {
        if !services.rules.is_complete && !self.has_written && nftables::exists(service::TABLE) {
            return Ok(true);
        }
        let is_needed = || nftables::exists(service::TABLE) && has_connections(&services.rules);
        let table = services.table.clone().or_else(|| is_needed().then(|| Arc::new(service::idle_table())));
        let is_changed = self.writer.sync_shared(table.as_ref(), batches)? != Synced::Unchanged;
        // An earlier run may have ended between writing and sweeping.
        if is_changed || self.lacks_netlink || table.is_some() && !self.has_written {
            self.unswept = Some(services.clone());
        }
        if table.is_some() {
            self.has_written = true;
            self.own_timeout = conntrack::raise_half_closed_timeout().or(self.own_timeout);
        } else if let Some(own) = self.own_timeout.take() {
            conntrack::restore_half_closed_timeout(own);
        }
        Ok(table.is_some())
    }

    pub(super) fn is_swept(&self) -> bool {
        self.unswept.is_none()
    }

    /// Deletes the flows that the table would not make.
    pub(super) fn sweep(&mut self) {
        if let Some(services) = self.unswept.take() {
            let mut judge = None;
            let swept =
                conntrack::sweep(|flow| judge.get_or_insert_with(|| ServiceFlows::new(&services.rules)).is_stale(flow));
            self.lacks_netlink = swept == Err(SweepError::NoNetlink) && services.table.is_some();
            if let Err(SweepError::Refused(error)) = swept {
                debug!(%error, "a container's flows are compared with its services at the next visit");
                self.unswept = Some(services);
            }
        }
    }
}

/// Whether a TCP connection that a service has translated is open, or may be.
fn has_connections(rules: &ServiceRules) -> bool {
    let (judge, mut is_found) = (ServiceFlows::new(rules), false);
    let listed = conntrack::sweep(|flow| {
        is_found |= flow.stage == Stage::Open && judge.is_balanced(flow);
        false
    });
    is_found || matches!(listed, Err(SweepError::Refused(_)))
}
