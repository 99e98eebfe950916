//! Hosts that are down: gossip forgets them within a minute, but people need to see them until they are removed.
//!
//! A host that owns addresses is down for as long as the ring has it. A permanent host of a roster is down until it
//! is removed or revoked. Any other host that died is remembered for a day, or until this peer learns of its removal.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use weft_dns::{NameRecord, NameTable};
use weft_router::routing::routes::Routes;
use weft_router::routing::topology::MAX_PEERS;
use weft_wire::PeerName;

use super::links::Links;

/// How long after this peer's start the owners of addresses have to connect before they are shown as down.
const STARTUP_CONNECT_GRACE: Duration = Duration::from_secs(10);
/// How long a dead host without addresses is shown as down: as long as the electors wait before they take over from an
/// owner.
const DOWN_HOST_RETENTION: Duration = Duration::from_secs(24 * 3600);
/// How long after a peer becomes unreachable gossip may still bring its notice that it has left on purpose.
const LEAVE_NOTICE_TIMEOUT: Duration = Duration::from_secs(3);
/// The most container names that are kept for all dead peers together, which bounds their memory.
const MAX_DEAD_PEER_NAMES: usize = 16_384;

/// The peers that have died, with the names of their containers.
#[derive(Debug)]
pub(super) struct AbsentPeers {
    /// The start of this run; `None` once the [`STARTUP_CONNECT_GRACE`] is over.
    started: Option<Instant>,
    /// The peers that are unreachable, whether gossip still has them or not.
    dead: BTreeMap<PeerName, DeadPeer>,
    /// The known peers whose death alone does not make them down: they have owned addresses, so the ring decides, or
    /// they were removed.
    accounted: BTreeSet<PeerName>,
    /// The roster's hosts that should be up.
    pub(super) expected: BTreeSet<PeerName>,
}

#[derive(Debug)]
struct DeadPeer {
    since: Instant,
    /// True if the peer is shown as down although it owns no addresses.
    is_missed: bool,
    /// The names of the peer's containers, the primary ones first.
    names: Arc<[NameRecord]>,
}

impl AbsentPeers {
    pub(super) fn new(now: Instant) -> Self {
        Self { started: Some(now), dead: BTreeMap::new(), accounted: BTreeSet::new(), expected: BTreeSet::new() }
    }

    /// Returns the peers that are down: those `owners` of addresses and missed peers that gossip has forgotten and no
    /// route leads to.
    pub(super) fn down(&self, owners: BTreeSet<PeerName>, links: &Links, routes: &Routes) -> BTreeSet<PeerName> {
        if self.started.is_some() {
            return BTreeSet::new();
        }
        let missed = self.dead.iter().filter(|(_, dead)| dead.is_missed).map(|(peer, _)| *peer);
        owners
            .into_iter()
            .chain(missed)
            .chain(self.expected.iter().copied())
            .filter(|peer| !links.knows(*peer) && !routes.unicast.contains_key(peer))
            .collect()
    }

    /// Returns whether the [`STARTUP_CONNECT_GRACE`] is over.
    pub(super) fn is_past_grace(&self) -> bool {
        self.started.is_none()
    }

    /// Returns the names that the containers of a dead peer had.
    pub(super) fn last_names(&self, peer: PeerName) -> Option<Arc<[NameRecord]>> {
        Some(self.dead.get(&peer)?.names.clone())
    }

    /// Stops showing a peer as down, because it was removed.
    pub(super) fn dismiss(&mut self, peer: PeerName, links: &Links) {
        self.expected.remove(&peer);
        self.dead.remove(&peer);
        if links.knows(peer) {
            self.accounted.insert(peer);
        }
    }

    /// Handles the withdrawal of a peer's own entry from gossip. If the peer is or was just reachable, it has left on
    /// purpose and is not down. Otherwise gossip has only timed it out.
    pub(super) fn handle_withdrawal(&mut self, peer: PeerName, routes: &Routes, now: Instant) {
        let is_recent = self.dead.get(&peer).is_some_and(|dead| now < dead.since + LEAVE_NOTICE_TIMEOUT);
        if is_recent || routes.control.contains_key(&peer) {
            self.dead.remove(&peer);
        }
    }

    /// Remembers the peers that have become unreachable, while gossip still has their names. Forgets those that are
    /// back, were taken over, were replaced by a host of the same nickname, or died long ago.
    pub(super) fn update(
        &mut self,
        owners: &BTreeSet<PeerName>,
        links: &Links,
        routes: &Routes,
        table: &NameTable,
        now: Instant,
    ) {
        let routes = &routes.control;
        self.started.take_if(|started| now >= *started + STARTUP_CONNECT_GRACE);
        self.accounted.extend(owners);
        self.accounted.retain(|peer| links.knows(*peer));
        self.dead.retain(|peer, dead| {
            dead.is_missed &=
                !owners.contains(peer) && now < dead.since + DOWN_HOST_RETENTION && !is_replaced(*peer, links);
            !routes.contains_key(peer) && (dead.is_missed || owners.contains(peer))
        });

        let new: BTreeSet<PeerName> = links
            .info()
            .keys()
            .copied()
            .filter(|peer| !routes.contains_key(peer) && !self.dead.contains_key(peer))
            .filter(|peer| owners.contains(peer) || !self.accounted.contains(peer))
            .take(MAX_PEERS.saturating_sub(self.dead.len()))
            .collect();
        if new.is_empty() {
            return;
        }

        let kept: usize = self.dead.values().map(|dead| dead.names.len()).sum();
        let mut names = BTreeMap::<PeerName, Vec<NameRecord>>::new();
        for record in table.of_origins(&new).into_iter().take(MAX_DEAD_PEER_NAMES.saturating_sub(kept)) {
            names.entry(record.origin).or_default().push(record.clone());
        }
        for peer in new {
            let dead = DeadPeer {
                since: now,
                is_missed: !self.accounted.contains(&peer),
                names: names.remove(&peer).unwrap_or_default().into(),
            };
            self.dead.insert(peer, dead);
        }
    }
}

/// Returns whether gossip has forgotten a peer, and knows another one with its nickname.
fn is_replaced(peer: PeerName, links: &Links) -> bool {
    if links.knows(peer) {
        return false;
    }
    links.former().get(&peer).is_some_and(|nickname| links.info().values().any(|info| info.nickname == *nickname))
}
