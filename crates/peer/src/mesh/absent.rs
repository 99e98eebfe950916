//! Hosts that are down: gossip forgets them within a minute, but people need to see them until they are removed.
//!
//! One that owns addresses is down for as long as the ring has it. Of any other this peer alone remembers that it died,
//! for a day or until it hears of its removal.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use weft_api::report::Reach;
use weft_dns::Record;
use weft_router::routing::topology::MAX_PEERS;
use weft_wire::PeerName;

use super::Mesh;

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
}

impl Mesh {
    /// The hosts that gossip has forgotten and that have neither left nor been removed.
    pub(crate) fn down(&self) -> BTreeSet<PeerName> {
        if self.absent.started.is_some() {
            return BTreeSet::new();
        }
        let mut down = self.address_owners();
        let missed = self.absent.dead.iter().filter(|(_, dead)| dead.is_missed);
        down.extend(missed.map(|(peer, _)| *peer));
        down.retain(|peer| !self.links.knows(*peer) && self.reach(*peer) == Reach::Unreachable);
        down
    }

    /// The names that the containers of a dead peer had.
    pub(crate) fn last_names(&self, peer: PeerName) -> Option<Arc<[Record]>> {
        Some(self.absent.dead.get(&peer)?.names.clone())
    }

    /// A peer was removed, so it is no longer missed.
    pub(crate) fn dismiss(&mut self, peer: PeerName) {
        self.absent.dead.remove(&peer);
        if self.links.knows(peer) {
            self.absent.accounted.insert(peer);
        }
    }

    /// Gossip withdraws what a peer said of itself: at its farewell, or long after it became unreachable.
    pub(super) fn note_withdrawal(&mut self, peer: PeerName, now: Instant) {
        let is_recent = |dead: &Dead| now < dead.since + FAREWELL;
        let is_reachable = self.router.routes().control.contains_key(&peer);
        if is_reachable || self.absent.dead.get(&peer).is_some_and(is_recent) {
            self.absent.dead.remove(&peer);
        }
    }

    /// Remembers the peers that have become unreachable, while gossip still has their names. Forgets those that are
    /// back, were taken over, were replaced by a host of the same nickname, or died long ago.
    pub(super) fn review_absent(&mut self, now: Instant) {
        let (owners, routes) = (self.address_owners(), &self.router.routes().control);
        let (absent, links) = (&mut self.absent, &self.links);
        absent.started.take_if(|started| now >= *started + GRACE);
        absent.accounted.extend(&owners);
        absent.accounted.retain(|peer| links.knows(*peer));
        let is_replaced = |peer: &PeerName| {
            let nickname = links.former().get(peer).filter(|_| !links.knows(*peer));
            links.info().values().any(|info| Some(&info.nickname) == nickname)
        };
        absent.dead.retain(|peer, dead| {
            dead.is_missed &= !owners.contains(peer) && now < dead.since + MEMORY && !is_replaced(peer);
            !routes.contains_key(peer) && (dead.is_missed || owners.contains(peer))
        });

        let is_missed = |peer: &PeerName| !absent.accounted.contains(peer);
        let is_new = |peer: &PeerName| !routes.contains_key(peer) && !absent.dead.contains_key(peer);
        let new = links.info().keys().copied().filter(is_new);
        let new = new.filter(|peer| owners.contains(peer) || is_missed(peer));
        let new: BTreeSet<PeerName> = new.take(MAX_PEERS.saturating_sub(absent.dead.len())).collect();
        if new.is_empty() {
            return;
        }
        let kept: usize = absent.dead.values().map(|dead| dead.names.len()).sum();
        let mut names = BTreeMap::<PeerName, Vec<Record>>::new();
        for record in self.names.of_origins(&new).into_iter().take(MAX_NAMES.saturating_sub(kept)) {
            names.entry(record.origin).or_default().push(record.clone());
        }
        for peer in new {
            let dead =
                Dead { since: now, is_missed: is_missed(&peer), names: names.remove(&peer).unwrap_or_default().into() };
            absent.dead.insert(peer, dead);
        }
    }
}
