//! Selects the peers to connect to: all of them while they are few, else the neighbours on a few rings, and the peers
//! that frames are sent to.
//!
//! On a *ring* all peers stand in the order of a hash of their names, and each is connected with the next one on
//! either side. Several rings, each in another order, make a sparse graph. Every peer computes them by itself, and
//! both ends of a connection come to the same result, so that nothing need be agreed on:
//!
//! * one ring alone gives any two peers two disjoint routes;
//! * about log₂ n rings give a graph with few hops, as random graphs have;
//! * a peer that joins or leaves concerns only its neighbours on the rings.
//!
//! If a ring neighbour is unreachable, we also connect to the next peer beyond it.
//!
//! The first ring follows every join and leave at once, so that there is always a route to everybody. The others wait
//! until membership has settled: while a thousand peers start, each would otherwise change its neighbours every few
//! milliseconds, and gossip would carry every connection made and dropped.
//!
//! Invariant: memory is bounded by the number of peers, and a connection does not become wanted and unwanted in
//! quick succession ([`DEMAND_TIMEOUT`], and the distance between the limit and [`NeighbourSelection::dense_limit`]).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::{Duration, Instant};

use weft_wire::PeerName;

/// The peers to have a connection with.
#[derive(Debug)]
pub(crate) struct NeighbourSelection {
    us: PeerName,
    /// The maximum number of connections; 0 for no limit.
    limit: usize,
    /// True if there are more peers than connections allowed.
    is_sparse: bool,
    /// Our neighbours on all rings.
    ring_neighbours: BTreeSet<PeerName>,
    /// Our neighbours on all rings but the first.
    outer: BTreeSet<PeerName>,
    churn: Churn,
    /// Peers that frames of this host are sent to.
    demand: BTreeMap<PeerName, Demand>,
    /// Peers to which no route leads, and which are therefore on no ring.
    pub(crate) sought: BTreeSet<PeerName>,
    /// The time of the next update of the selection.
    update_at: Option<Instant>,
}

/// The recent changes of membership, which decide when it counts as settled.
#[derive(Debug, Default)]
struct Churn {
    /// All peers at the last update.
    peers: BTreeSet<PeerName>,
    /// The time of the latest join or leave.
    last: Option<Instant>,
    /// The time of the first join or leave since membership was last settled.
    first: Option<Instant>,
}

/// The recent traffic from this host to one peer.
#[derive(Debug)]
struct Demand {
    /// The time at which frames began to flow; a gap resets it.
    since: Instant,
    last: Instant,
    /// True if frames have flowed for long enough to justify a connection.
    is_wanted: bool,
}

impl NeighbourSelection {
    pub(crate) fn new(us: PeerName, limit: usize) -> Self {
        Self {
            us,
            limit,
            is_sparse: false,
            ring_neighbours: BTreeSet::new(),
            outer: BTreeSet::new(),
            churn: Churn::default(),
            demand: BTreeMap::new(),
            sought: BTreeSet::new(),
            update_at: None,
        }
    }

    /// Sets the connection limit.
    pub(crate) fn set_limit(&mut self, limit: usize, now: Instant) {
        self.limit = limit;
        self.update_at = Some(now);
    }

    /// Schedules an update after a peer joined, left, or became reachable or unreachable. `peers` is their number, us
    /// included. The first peer above the limit causes an update at once: a newcomer to a large mesh learns of all
    /// peers together, and would otherwise dial as many as the limit allows and drop most of them again.
    pub(crate) fn peers_changed(&mut self, peers: usize, now: Instant) {
        if self.limit > 0 {
            let at = if !self.is_sparse && peers > self.limit + 1 { now } else { now + MEMBERSHIP_COALESCE_DELAY };
            self.update_at = Some(self.update_at.map_or(at, |before| before.min(at)));
        }
    }

    /// Records that this host has just sent frames to a peer. Returns whether the peer has thereby become worth a
    /// connection.
    pub(crate) fn handle_demand(&mut self, peer: PeerName, now: Instant) -> bool {
        if !self.is_sparse {
            return false;
        }
        let demand = self.demand.entry(peer).or_insert(Demand { since: now, last: now, is_wanted: false });
        if now.saturating_duration_since(demand.last) > DEMAND_GAP {
            demand.since = now;
        }
        demand.last = now;
        let is_new = !demand.is_wanted && now.saturating_duration_since(demand.since) >= DEMAND_DELAY;
        if is_new {
            demand.is_wanted = true;
            self.update_at = Some(now);
        }
        is_new
    }

    /// Updates the selection, and returns the new ring neighbours. `peers` includes us; `is_usable` says whether a peer
    /// is connected or probably can be.
    pub(crate) fn update(
        &mut self,
        peers: &BTreeSet<PeerName>,
        is_usable: impl Fn(PeerName) -> bool,
        now: Instant,
    ) -> Vec<PeerName> {
        let before = std::mem::take(&mut self.ring_neighbours);
        let others = peers.len().saturating_sub(1);
        self.is_sparse =
            if self.is_sparse { others > self.dense_limit() } else { self.limit > 0 && others > self.limit };
        if self.is_sparse {
            let settled_at = self.churn.update(peers, now);
            if settled_at.is_none() {
                let rings = 1..self.rings(peers.len());
                self.outer = ring_neighbours(self.us, peers, rings, &is_usable);
            }
            self.outer.retain(|peer| peers.contains(peer));
            self.ring_neighbours = ring_neighbours(self.us, peers, 0..1, is_usable);
            self.ring_neighbours.extend(&self.outer);
            self.demand.retain(|_, demand| now.saturating_duration_since(demand.last) < DEMAND_TIMEOUT);
            self.update_at = Some(settled_at.unwrap_or(now + SELECTION_UPDATE_INTERVAL));
        } else {
            self.outer.clear();
            self.churn = Churn::default();
            self.demand.clear();
            self.update_at = None;
        }
        self.ring_neighbours.difference(&before).copied().collect()
    }

    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        self.update_at
    }

    /// Returns whether there are too many peers to have a connection with each.
    pub(crate) fn is_sparse(&self) -> bool {
        self.is_sparse
    }

    /// Returns whether the mesh is sparse and membership has settled, so that all rings are up to date.
    pub(crate) fn is_settled(&self) -> bool {
        self.is_sparse && self.churn.first.is_none()
    }

    /// Returns whether we want a connection with this peer.
    pub(crate) fn wants(&self, peer: PeerName) -> bool {
        !self.is_sparse || self.is_ring_neighbour(peer) || self.is_demanded(peer) || self.sought.contains(&peer)
    }

    /// Returns whether this peer is next to us on a ring.
    pub(crate) fn is_ring_neighbour(&self, peer: PeerName) -> bool {
        self.ring_neighbours.contains(&peer)
    }

    /// Returns the peers next to us on the rings.
    pub(crate) fn ring_neighbours(&self) -> impl Iterator<Item = PeerName> {
        self.ring_neighbours.iter().copied()
    }

    pub(crate) fn is_demanded(&self, peer: PeerName) -> bool {
        self.demand.get(&peer).is_some_and(|demand| demand.is_wanted)
    }

    /// Returns the number of other peers at or below which the mesh becomes full again.
    fn dense_limit(&self) -> usize {
        self.limit - self.limit / 4
    }

    /// Returns the number of rings in a mesh of this size, capped to leave some connections for other uses.
    fn rings(&self, peers: usize) -> usize {
        let enough = peers.next_power_of_two().trailing_zeros() as usize;
        enough.min(self.limit * 3 / 8).max(1)
    }
}

impl Churn {
    /// Records the current peers. Returns when membership may be settled, or `None` if it is.
    fn update(&mut self, peers: &BTreeSet<PeerName>, now: Instant) -> Option<Instant> {
        if self.peers != *peers {
            self.peers.clone_from(peers);
            self.last = Some(now);
            self.first.get_or_insert(now);
        }
        let settled_at = (self.last? + MEMBERSHIP_SETTLE_DELAY).min(self.first? + MAX_MEMBERSHIP_SETTLE_DELAY);
        if now >= settled_at {
            self.first = None;
            return None;
        }
        Some(settled_at)
    }
}

/// Returns our neighbours on these rings. Where a neighbour is unusable, the peers beyond it are included too.
fn ring_neighbours(
    us: PeerName,
    peers: &BTreeSet<PeerName>,
    rings: Range<usize>,
    is_usable: impl Fn(PeerName) -> bool,
) -> BTreeSet<PeerName> {
    let mut ring_neighbours = BTreeSet::new();
    for ring in rings {
        let mut order: Vec<_> = peers.iter().map(|peer| (position(ring, *peer), *peer)).collect();
        order.sort_unstable();
        let our_position = (position(ring, us), us);
        let ours = order.partition_point(|entry| *entry < our_position);
        let (before, from_us) = order.split_at(ours);
        let after = from_us.get(1..).unwrap_or_default();
        let clockwise = after.iter().chain(before);
        let counterclockwise = before.iter().rev().chain(after.iter().rev());
        add_until_usable(clockwise, &is_usable, &mut ring_neighbours);
        add_until_usable(counterclockwise, &is_usable, &mut ring_neighbours);
    }
    ring_neighbours
}

/// Adds the peers in one direction of a ring, up to and including the first usable one.
fn add_until_usable<'a>(
    direction: impl Iterator<Item = &'a (u64, PeerName)>,
    is_usable: impl Fn(PeerName) -> bool,
    ring_neighbours: &mut BTreeSet<PeerName>,
) {
    for (_, peer) in direction.take(MAX_SKIPPED) {
        ring_neighbours.insert(*peer);
        if is_usable(*peer) {
            return;
        }
    }
}

/// Returns a peer's position on a ring: the final mix of SplitMix64, which maps no two inputs to one output. It is part
/// of the protocol, since all peers must compute the same.
fn position(ring: usize, peer: PeerName) -> u64 {
    let name = peer.to_bytes().into_iter().fold(0, |bits, byte| bits << 8 | u64::from(byte));
    let mut bits = name << 16 ^ ring as u64;
    bits = (bits ^ bits >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ bits >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ bits >> 31
}

/// The time for which frames must flow to a peer before it is worth a connection.
const DEMAND_DELAY: Duration = Duration::from_secs(3);
/// The pause in traffic that restarts [`DEMAND_DELAY`]: a few intervals of the caller's traffic check.
const DEMAND_GAP: Duration = Duration::from_millis(1600);
/// The time without frames after which an on-demand connection is no longer needed.
pub(crate) const DEMAND_TIMEOUT: Duration = Duration::from_secs(120);
/// The time for which changes of membership are gathered before one update.
const MEMBERSHIP_COALESCE_DELAY: Duration = Duration::from_millis(500);
/// The time without a join or leave after which membership counts as settled.
const MEMBERSHIP_SETTLE_DELAY: Duration = Duration::from_secs(2);
/// The time after which all rings are updated even if membership still changes.
const MAX_MEMBERSHIP_SETTLE_DELAY: Duration = Duration::from_secs(15);
/// The interval between updates of the selection, which are needed because demand expires with time.
const SELECTION_UPDATE_INTERVAL: Duration = Duration::from_secs(5);
/// The most peers considered on one side of a ring to find a reachable one.
const MAX_SKIPPED: usize = 8;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_mesh_switches_between_full_and_sparse_with_hysteresis() {
        let mut selection = NeighbourSelection::new(peer(0), 8);
        for (count, sparse) in [(9, false), (10, true), (9, true), (8, true), (7, false), (9, false)] {
            selection.update(&peers(count), |_| true, crate::clock::start());
            assert_eq!(selection.is_sparse(), sparse, "{count}");
            assert_eq!((1..count).all(|n| selection.wants(peer(n))), !sparse, "{count}");
        }
        let mut unlimited = NeighbourSelection::new(peer(0), 0);
        unlimited.update(&peers(1000), |_| true, crate::clock::start());
        assert!(unlimited.wants(peer(999)));
        unlimited.peers_changed(1000, crate::clock::start());
        assert_eq!(unlimited.poll_timeout(), None);
    }

    #[test]
    fn the_first_peer_above_the_limit_updates_the_selection_at_once() {
        let now = crate::clock::start();
        let mut selection = NeighbourSelection::new(peer(0), 8);
        selection.peers_changed(9, now);
        assert_eq!(selection.poll_timeout(), Some(now + MEMBERSHIP_COALESCE_DELAY));
        selection.peers_changed(10, now);
        assert_eq!(selection.poll_timeout(), Some(now));
        selection.update(&peers(10), |_| true, now);
        assert!(selection.is_sparse());
        selection.peers_changed(11, now);
        assert_eq!(selection.poll_timeout(), Some(now + MEMBERSHIP_COALESCE_DELAY));
    }

    #[test]
    fn only_the_first_ring_is_updated_while_peers_join() {
        let start = crate::clock::start();
        let mut selection = NeighbourSelection::new(peer(0), 100);
        let mut update = |count, now| {
            selection.update(&peers(count), |_| true, now);
            (selection.ring_neighbours.clone(), selection.is_settled(), selection.poll_timeout())
        };
        let rings = |count, rings| ring_neighbours(peer(0), &peers(count), rings, |_| true);
        let (ring_neighbours, is_settled, next_update) = update(200, start);
        assert_eq!((ring_neighbours, is_settled), (rings(200, 0..1), false));
        assert_eq!(next_update, Some(start + MEMBERSHIP_SETTLE_DELAY));
        let (ring_neighbours, is_settled, next_update) = update(200, start + MEMBERSHIP_SETTLE_DELAY);
        assert_eq!((ring_neighbours, is_settled), (rings(200, 0..8), true));
        assert_eq!(next_update, Some(start + MEMBERSHIP_SETTLE_DELAY + SELECTION_UPDATE_INTERVAL));

        // One peer joins each second, so membership never settles, and the wait for that ends after a while.
        let mut now = start + Duration::from_secs(60);
        for count in 201..=215 {
            let (ring_neighbours, is_settled, _) = update(count, now);
            let both = &rings(count, 0..1) | &rings(200, 1..8);
            assert_eq!((ring_neighbours, is_settled), (both, false), "{count}");
            now += Duration::from_secs(1);
        }
        let (ring_neighbours, is_settled, _) = update(216, now);
        assert_eq!((ring_neighbours, is_settled), (rings(216, 0..8), true));

        // A peer that has left is removed from all rings at once.
        let other = *rings(216, 1..8).first().unwrap();
        let mut left = peers(216);
        left.remove(&other);
        selection.update(&left, |_| true, now + SELECTION_UPDATE_INTERVAL);
        assert!(!selection.is_ring_neighbour(other) && !selection.is_settled());
    }

    #[test]
    fn the_ring_graph_is_symmetric_and_survives_the_loss_of_any_peer() {
        for count in [12, 100, 1000] {
            let graph = graph(count, 100, |_, _| true);
            let most = graph.values().map(BTreeSet::len).max().unwrap();
            let rings = count.next_power_of_two().trailing_zeros() as usize;
            assert!(most <= 2 * rings, "{count}: {most} connections");
            for (us, ring_neighbours) in &graph {
                assert!(ring_neighbours.iter().all(|peer| graph[peer].contains(us)));
            }
            for lost in graph.keys().take(100) {
                let from = graph.keys().find(|peer| *peer != lost).unwrap();
                let distances = distances(&graph, *from, Some(*lost));
                assert_eq!(distances.len(), count - 1, "{count}: without {lost}");
            }
            let far = distances(&graph, peer(0), None).into_values().max();
            assert!(far <= Some(4), "{count}: {far:?} hops");
        }
    }

    #[test]
    fn a_joining_peer_affects_only_its_ring_neighbours() {
        let before = graph(500, 100, |_, _| true);
        let after = graph(501, 100, |_, _| true);
        let changed = before.iter().filter(|(us, ring_neighbours)| after[us] != **ring_neighbours);
        assert!(changed.count() <= 2 * 9);
    }

    #[test]
    fn unreachable_ring_neighbours_are_skipped() {
        // The two halves cannot reach each other, except for peer 0.
        let apart = |a: usize, b: usize| a != 0 && b != 0 && (a < 50) != (b < 50);
        let graph = graph(100, 24, |a, b| !apart(a, b));
        let open: BTreeMap<_, BTreeSet<_>> = graph
            .iter()
            .map(|(a, ring_neighbours)| {
                let open = ring_neighbours.iter().filter(|b| !apart(number(*a), number(**b)));
                (*a, open.copied().collect())
            })
            .collect();
        for half in [1..50, 50..100] {
            let within: BTreeMap<_, _> = half.map(|n| (peer(n), open[&peer(n)].clone())).collect();
            let reached = distances(&within, *within.keys().next().unwrap(), None);
            assert_eq!(reached.len(), within.len());
        }
    }

    #[test]
    fn sustained_traffic_makes_a_connection_wanted_until_the_demand_times_out() {
        let now = crate::clock::start();
        let mut selection = NeighbourSelection::new(peer(0), 8);
        selection.update(&peers(100), |_| true, now);
        let other = (1..100).map(peer).find(|peer| !selection.wants(*peer)).unwrap();
        let ms = Duration::from_millis;
        // Occasional frames are not enough.
        for second in 0..20 {
            selection.handle_demand(other, now + ms(second * 2000));
        }
        assert!(!selection.wants(other));
        let now = now + ms(60_000);
        for n in 0..=6 {
            assert!(!selection.wants(other));
            selection.handle_demand(other, now + ms(n * 500));
        }
        assert!(selection.wants(other));
        let last = now + ms(3000);
        assert_eq!(selection.poll_timeout(), Some(last));
        selection.update(&peers(100), |_| true, last + DEMAND_TIMEOUT / 2);
        assert!(selection.wants(other));
        selection.update(&peers(100), |_| true, last + DEMAND_TIMEOUT);
        assert!(!selection.wants(other));
    }

    #[test]
    fn a_small_limit_leaves_slots_for_connections_off_the_rings() {
        for limit in 1..40 {
            let mut selection = NeighbourSelection::new(peer(0), limit);
            selection.update(&peers(1000), |_| true, crate::clock::start());
            let most = selection.ring_neighbours().count();
            assert!(most <= (limit * 3 / 4).max(2), "{limit}: {most}");
        }
    }

    type Graph = BTreeMap<PeerName, BTreeSet<PeerName>>;

    fn graph(count: usize, limit: usize, usable: impl Fn(usize, usize) -> bool) -> Graph {
        let peers = peers(count);
        let rings = NeighbourSelection::new(peer(0), limit).rings(count);
        let mut graph = Graph::new();
        for n in 0..count {
            let neighbours = ring_neighbours(peer(n), &peers, 0..rings, |other| usable(n, number(other)));
            graph.insert(peer(n), neighbours);
        }
        graph
    }

    fn distances(graph: &Graph, from: PeerName, without: Option<PeerName>) -> BTreeMap<PeerName, usize> {
        let mut distances = BTreeMap::from([(from, 0)]);
        let mut open = std::collections::VecDeque::from([from]);
        while let Some(at) = open.pop_front() {
            let hops = distances[&at] + 1;
            for next in graph[&at].iter().filter(|next| Some(**next) != without) {
                if graph.contains_key(next) && !distances.contains_key(next) {
                    distances.insert(*next, hops);
                    open.push_back(*next);
                }
            }
        }
        distances
    }

    fn peers(count: usize) -> BTreeSet<PeerName> {
        (0..count).map(peer).collect()
    }

    fn peer(n: usize) -> PeerName {
        let [high, low] = u16::try_from(n).unwrap().to_be_bytes();
        PeerName::from_bytes([2, 0, 0, 0, high, low])
    }

    fn number(peer: PeerName) -> usize {
        let [.., high, low] = peer.to_bytes();
        u16::from_be_bytes([high, low]).into()
    }
}
