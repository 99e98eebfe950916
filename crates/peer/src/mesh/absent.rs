//! Hosts that are down: gossip forgets them within a minute, but people need to see them until they are removed.
//!
//! One that owns addresses is down for as long as the ring has it. Of any other this peer alone remembers that it died,
//! for a day or until it hears of its removal.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use weft_dns::{NameTable, Record};
use weft_router::routing::routes::Routes;
use weft_router::routing::topology::MAX_PEERS;
use weft_wire::PeerName;

use super::links::Links;

/// How long after a start the owners of addresses have for connecting.
const GRACE: Duration = Duration::from_secs(10);
/// As long as the electors wait before they take over from an owner.
const MEMORY: Duration = Duration::from_secs(24 * 3600);
/// How long after the loss of its routes the farewell of a peer may arrive.
const FAREWELL: Duration = Duration::from_secs(3);
/// How many names of dead peers are kept in all.
const MAX_NAMES: usize = 16_384;

/// What is remembered of peers that died.
#[derive(Debug)]
pub(super) struct Absent {
    /// When this run began; none once the [`GRACE`] is over.
    started: Option<Instant>,
    /// The peers that are unreachable, whether gossip still has them or not.
    dead: BTreeMap<PeerName, Dead>,
    /// Known peers that are not missed by themselves when they die: they have owned addresses, or were removed.
    accounted: BTreeSet<PeerName>,
}

#[derive(Debug)]
struct Dead {
    since: Instant,
    /// Whether it counts as down although it owns no addresses.
    is_missed: bool,
    /// The names of its containers, the primary ones first.
    names: Arc<[Record]>,
}

impl Absent {
    pub(super) fn new(now: Instant) -> Self {
        Self { started: Some(now), dead: BTreeMap::new(), accounted: BTreeSet::new() }
    }

    /// Of the `owners` of addresses and the peers that died, those that gossip has forgotten and no route leads to.
    pub(super) fn down(&self, owners: BTreeSet<PeerName>, links: &Links, routes: &Routes) -> BTreeSet<PeerName> {
        if self.started.is_some() {
            return BTreeSet::new();
        }
        let missed = self.dead.iter().filter(|(_, dead)| dead.is_missed).map(|(peer, _)| *peer);
        let all = owners.into_iter().chain(missed);
        all.filter(|peer| !links.knows(*peer) && !routes.unicast.contains_key(peer)).collect()
    }

    /// Whether the owners of addresses have had their time for connecting.
    pub(super) fn is_past_grace(&self) -> bool {
        self.started.is_none()
    }

    /// The names that the containers of a dead peer had.
    pub(super) fn last_names(&self, peer: PeerName) -> Option<Arc<[Record]>> {
        Some(self.dead.get(&peer)?.names.clone())
    }

    /// A peer was removed, so it is no longer missed.
    pub(super) fn dismiss(&mut self, peer: PeerName, links: &Links) {
        self.dead.remove(&peer);
        if links.knows(peer) {
            self.accounted.insert(peer);
        }
    }

    /// Gossip withdraws what a peer said of itself: at its farewell, or long after it became unreachable.
    pub(super) fn note_withdrawal(&mut self, peer: PeerName, routes: &Routes, now: Instant) {
        let is_recent = self.dead.get(&peer).is_some_and(|dead| now < dead.since + FAREWELL);
        if is_recent || routes.control.contains_key(&peer) {
            self.dead.remove(&peer);
        }
    }

    /// Remembers the peers that have become unreachable, while gossip still has their names. Forgets those that are
    /// back, were taken over, were replaced by a host of the same nickname, or died long ago.
    pub(super) fn review(
        &mut self,
        owners: &BTreeSet<PeerName>,
        links: &Links,
        routes: &Routes,
        table: &NameTable,
        now: Instant,
    ) {
        let routes = &routes.control;
        self.started.take_if(|started| now >= *started + GRACE);
        self.accounted.extend(owners);
        self.accounted.retain(|peer| links.knows(*peer));
        let is_replaced = |peer: &PeerName| {
            let nickname = links.former().get(peer).filter(|_| !links.knows(*peer));
            links.info().values().any(|info| Some(&info.nickname) == nickname)
        };
        self.dead.retain(|peer, dead| {
            dead.is_missed &= !owners.contains(peer) && now < dead.since + MEMORY && !is_replaced(peer);
            !routes.contains_key(peer) && (dead.is_missed || owners.contains(peer))
        });

        let is_missed = |peer: &PeerName| !self.accounted.contains(peer);
        let is_new = |peer: &PeerName| !routes.contains_key(peer) && !self.dead.contains_key(peer);
        let new = links.info().keys().copied().filter(is_new);
        let new = new.filter(|peer| owners.contains(peer) || is_missed(peer));
        let new: BTreeSet<PeerName> = new.take(MAX_PEERS.saturating_sub(self.dead.len())).collect();
        if new.is_empty() {
            return;
        }
        let kept: usize = self.dead.values().map(|dead| dead.names.len()).sum();
        let mut names = BTreeMap::<PeerName, Vec<Record>>::new();
        for record in table.of_origins(&new).into_iter().take(MAX_NAMES.saturating_sub(kept)) {
            names.entry(record.origin).or_default().push(record.clone());
        }
        for peer in new {
            let dead =
                Dead { since: now, is_missed: is_missed(&peer), names: names.remove(&peer).unwrap_or_default().into() };
            self.dead.insert(peer, dead);
        }
    }
}
