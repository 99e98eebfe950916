//! The permanent hosts of the roster over time: where they were, since when they are down, and what follows from that.
//!
//! ```text
//!   roster, gossip, ring ──▶ known hosts ──┬─▶ seeking: the hosts to dial although gossip has forgotten them
//!                            (saved)       ├─▶ mesh: the hosts that are missed
//!                                          └─▶ shares: the allocator's listing
//! ```

mod last_neighbours;
mod seeking;
mod shares;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use weft_router::Target;
use weft_wire::PeerName;

pub(crate) use self::shares::{Shares, warnings};
use crate::mesh::Mesh;
use crate::state::{KnownHost, KnownHosts};
use crate::{Config, Now, Rule};

/// The most addresses that are kept of one host. They are dialled in turn, so each further one delays a reunion.
const MAX_ADDRESSES: usize = 3;

/// The hosts that this one has met.
#[derive(Debug)]
pub(crate) struct Fleet {
    known: KnownHosts,
    saved: KnownHosts,
    /// The targets of a host that remembers no other, as after a restore. They have led to hosts of its roster.
    restored_targets: Vec<Target>,
    started: Instant,
}

impl Fleet {
    /// Restores the hosts of the last run, and tells the router whose its targets are.
    pub(crate) fn new(known: KnownHosts, mesh: &mut Mesh, now: Instant) -> Self {
        for (name, host) in &known {
            for target in &host.targets {
                mesh.router.attribute_target(target, *name);
            }
        }
        let restored = if known.is_empty() { mesh.router.targets() } else { Vec::new() };
        Self {
            restored_targets: restored.into_iter().map(|status| status.target).collect(),
            saved: known.clone(),
            known,
            started: now,
        }
    }

    pub(crate) fn known(&self) -> &KnownHosts {
        &self.known
    }

    /// Returns whether an operator has removed a host that has not been back since.
    pub(crate) fn is_removed(&self, host: PeerName) -> bool {
        self.known.get(&host).is_some_and(|host| host.is_removed)
    }

    /// Stops missing a host, because an operator has removed it. It is still sought, since it may return.
    pub(crate) fn remove(&mut self, host: PeerName, mesh: &mut Mesh) {
        mesh.dismiss(host);
        self.known.entry(host).and_modify(|host| host.is_removed = true);
    }

    /// Records the state of the roster's `permanent` hosts, and seeks those that are away.
    pub(crate) fn update(&mut self, permanent: &BTreeSet<PeerName>, mesh: &mut Mesh, config: &Config, now: Now) {
        let reachable = mesh.reachable();
        let owners = mesh.address_owners();
        self.known.retain(|name, _| permanent.contains(name) && *name != mesh.name());
        for &name in permanent.iter().filter(|name| **name != mesh.name()) {
            let has_share = owners.contains(&name);
            if !has_share && !reachable.contains(&name) && !self.known.contains_key(&name) {
                continue;
            }
            let host = self.known.entry(name).or_default();
            if reachable.contains(&name) {
                record_presence(host, name, mesh);
            } else {
                host.down_since.get_or_insert(now.unix_seconds());
                // The ring tells of a removal that this host was not there for.
                host.is_removed |= host.had_share && !has_share && host.keeps_shares != Some(false);
            }
            host.had_share = has_share;
        }
        self.attribute_restored_targets(mesh);
        self.record_targets(mesh);
        mesh.expect(self.known.iter().filter(|(_, host)| !host.is_removed).map(|(name, _)| *name).collect());
        if config.is_rule_enabled(Rule::Seeking) {
            let away = self.known.iter().filter(|(name, _)| !mesh.links().knows(**name));
            mesh.seek(seeking::choose(mesh.name(), away, now.since(self.started)), now.instant);
        }
    }

    /// Once all hosts are back, takes a restored target that has led to nobody for the former address of one of them.
    fn attribute_restored_targets(&mut self, mesh: &mut Mesh) {
        let is_complete = mesh.knows_who_is_down() && self.known.values().all(|host| host.down_since.is_none());
        if !is_complete {
            return;
        }
        let Some(&anybody) = self.known.keys().next() else {
            return;
        };
        for target in std::mem::take(&mut self.restored_targets) {
            if mesh.router.targets().iter().any(|status| status.target == target && status.peer.is_none()) {
                mesh.router.attribute_target(&target, anybody);
            }
        }
    }

    /// Notes which targets have led to each known host.
    fn record_targets(&mut self, mesh: &Mesh) {
        let mut targets = BTreeMap::<_, BTreeSet<_>>::new();
        for status in mesh.router.targets() {
            targets.entry(status.peer).or_default().insert(status.target);
        }
        for (name, host) in &mut self.known {
            host.targets = targets.remove(&Some(*name)).unwrap_or_default();
        }
    }

    /// Returns the known hosts if they have changed since the last call.
    pub(crate) fn take_unsaved(&mut self) -> Option<KnownHosts> {
        if self.saved == self.known {
            return None;
        }
        self.saved.clone_from(&self.known);
        Some(self.known.clone())
    }
}

/// Updates the record of a host that is reachable.
fn record_presence(host: &mut KnownHost, name: PeerName, mesh: &Mesh) {
    let links = mesh.links();
    host.down_since = None;
    host.is_removed = false;
    if let Some(info) = links.info().get(&name) {
        // A node of Kubernetes follows the list of nodes instead.
        host.keeps_shares = Some(info.node.is_none() && !info.is_too_old());
    }
    let direct = links.published().find(|(peer, link)| *peer == name && !link.relayed).map(|(_, link)| link.address);
    let others = links.addresses_to_dial(name).into_iter().filter(|address| Some(*address) != direct);
    let addresses: Vec<_> = direct.into_iter().chain(others).take(MAX_ADDRESSES).collect();
    if !addresses.is_empty() {
        host.addresses = addresses;
    }
}
