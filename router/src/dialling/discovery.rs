//! Peer discovery: dials peers learned through gossip until every peer has the connections it needs.
//!
//! A peer may listen at several addresses, most of them unreachable from here; they are tried in turn. Invariant: the
//! state kept is bounded, and an address that led to this router itself is not tried again for a while.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use rand_core::Rng;
use weft_wire::PeerName;
use weft_wire::control::RefusalReason;

use crate::dialling::backoff::with_jitter;
use crate::dialling::schedule::{Dial, DialOutcome};
use crate::paths::Addresses;
use crate::{ConnId, PeerInfo, Reason};

/// Known peers and their addresses.
#[derive(Debug)]
pub(crate) struct Discovery {
    us: PeerName,
    peers: BTreeMap<PeerName, DiscoveredPeer>,
    /// Addresses that led to this router itself, such as that of a bridge every host has.
    own_addresses: BTreeSet<SocketAddr>,
    /// The number of times that a peer was ignored because of [`MAX_PEERS`].
    left_out: u64,
}

/// The addresses and the dial state of one discovered peer.
#[derive(Debug)]
struct DiscoveredPeer {
    addresses: Vec<SocketAddr>,
    /// The source addresses that other peers see on the peer's datagrams.
    datagrams: Vec<SocketAddr>,
    /// Addresses of the peer's network interfaces that are tried as paths, but not dialled.
    interfaces: Vec<SocketAddr>,
    /// The number of failed direct dials, which selects the address to dial next.
    failed_dials: usize,
    /// True if no address has answered, so that the next attempt is relayed by other peers.
    relayed: bool,
    /// True if the peer has a relayed connection, and is still dialled directly.
    seeks_direct: bool,
    /// True if the operator has forgotten the peer, so that it is dialled only while other peers lead to it.
    is_forgotten: bool,
    /// The refusal that ended the last relayed attempt, if any.
    relay_error: Option<Reason>,
    dial: Dial,
}

/// A discovered peer, and the address at which it was or will be dialled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) struct Candidate {
    pub(crate) peer: PeerName,
    pub(crate) address: SocketAddr,
    /// True if the connection is relayed; `address` is then a possible source of the peer's datagrams.
    pub(crate) relayed: bool,
}

impl Discovery {
    pub(crate) fn new(us: PeerName) -> Self {
        Self { us, peers: BTreeMap::new(), own_addresses: BTreeSet::new(), left_out: 0 }
    }

    /// Records a peer's addresses from gossip; `connected` is its connection if it has one.
    pub(crate) fn handle_peer_info(
        &mut self,
        peer: PeerName,
        info: &PeerInfo,
        connected: Option<ConnId>,
        rng: &mut impl Rng,
        now: Instant,
    ) {
        if peer == self.us {
            return;
        }
        if self.peers.len() >= MAX_PEERS && !self.peers.contains_key(&peer) {
            self.left_out += 1;
            return;
        }

        let delay = first_dial_delay(self.us, peer);
        let discovered = self.peers.entry(peer).or_insert_with(|| DiscoveredPeer {
            addresses: Vec::new(),
            datagrams: Vec::new(),
            interfaces: Vec::new(),
            failed_dials: 0,
            relayed: false,
            seeks_direct: false,
            is_forgotten: false,
            relay_error: None,
            dial: Dial::at(now + with_jitter(delay, rng)),
        });
        discovered.addresses = usable_addresses(&info.addresses, MAX_ADDRESSES);
        discovered.datagrams = usable_addresses(&info.datagrams, MAX_DATAGRAM_ADDRESSES);
        discovered.interfaces = usable_addresses(&info.interfaces, MAX_ADDRESSES);
        if let Some(conn) = connected
            && !discovered.seeks_direct
        {
            discovered.dial.connected(conn);
        }
    }

    /// Records that the operator has forgotten a peer.
    pub(crate) fn forget(&mut self, peer: PeerName) {
        self.peers.entry(peer).and_modify(|discovered| discovered.is_forgotten = true);
    }

    /// Puts a dial off if the operator has forgotten the peer, and returns whether it did.
    pub(crate) fn postpone_if_forgotten(&mut self, peer: PeerName, now: Instant) -> bool {
        let Some(forgotten) = self.peers.get_mut(&peer).filter(|discovered| discovered.is_forgotten) else {
            return false;
        };
        forgotten.dial.postpone(now + FIRST_DIAL_DELAY, None);
        true
    }

    /// Forgets which addresses led to this router itself: they may lead to others by now.
    pub(crate) fn forget_own_addresses(&mut self) {
        self.own_addresses.clear();
    }

    /// Returns how often a peer was ignored because of [`MAX_PEERS`].
    pub(crate) fn left_out(&self) -> u64 {
        self.left_out
    }

    /// Starts to dial the peers that have become wanted.
    pub(crate) fn wake(&mut self, is_wanted: impl Fn(PeerName) -> bool, rng: &mut impl Rng, now: Instant) {
        for (peer, discovered) in self.peers.iter_mut().filter(|(peer, _)| is_wanted(**peer)) {
            discovered.dial.wake(now + with_jitter(first_dial_delay(self.us, *peer), rng));
        }
    }

    /// Returns whether the peer is probably reachable: no dial has failed since it was last connected.
    pub(crate) fn is_probably_reachable(&self, peer: PeerName) -> bool {
        self.peers.get(&peer).is_none_or(|discovered| discovered.dial.error().is_none())
    }

    /// Forgets a peer that is gone from gossip. Returns its dial in progress, if any.
    pub(crate) fn gone(&mut self, peer: PeerName) -> Option<ConnId> {
        self.peers.remove(&peer)?.dial.conn()
    }

    /// Returns the addresses that a peer's datagrams may come from and be sent to, the likeliest first.
    pub(crate) fn seen_at(&self, peer: PeerName) -> Vec<SocketAddr> {
        let Some(discovered) = self.peers.get(&peer) else {
            return Vec::new();
        };
        let mut seen = Vec::new();
        for address in discovered.datagrams.iter().chain(&discovered.addresses) {
            if seen.len() < MAX_DATAGRAM_CANDIDATES && !seen.contains(address) && !self.own_addresses.contains(address)
            {
                seen.push(*address);
            }
        }
        seen
    }

    /// Returns all addresses of a peer, as candidates for its paths.
    pub(crate) fn addresses_of(&self, peer: PeerName) -> Addresses {
        let Some(discovered) = self.peers.get(&peer) else {
            return Addresses::default();
        };
        let listening = discovered
            .addresses
            .iter()
            .chain(&discovered.interfaces)
            .filter(|address| !self.own_addresses.contains(address));
        Addresses { listening: listening.copied().collect(), datagrams: discovered.datagrams.clone() }
    }

    /// Returns the peers to dial now, each at its next address, or relayed if no address has answered and `has_route`
    /// is true.
    pub(crate) fn due(&self, has_route: impl Fn(PeerName) -> bool, now: Instant) -> Vec<Candidate> {
        self.peers
            .iter()
            .filter(|(_, discovered)| discovered.dial.is_due(now))
            .filter_map(|(peer, discovered)| {
                let relayed = discovered.relayed && has_route(*peer);
                self.candidate(*peer, discovered, relayed)
            })
            .collect()
    }

    /// Returns the dial state of one peer.
    pub(crate) fn dial(&mut self, peer: PeerName) -> Option<&mut Dial> {
        self.peers.get_mut(&peer).map(|discovered| &mut discovered.dial)
    }

    /// Records that a dial, or the connection that it made, has ended, and moves on to the peer's next address.
    pub(crate) fn failed(
        &mut self,
        candidate: Candidate,
        conn: ConnId,
        outcome: &DialOutcome,
        rng: &mut impl Rng,
        now: Instant,
    ) {
        if outcome.is_own_address && self.own_addresses.len() < MAX_OWN_ADDRESSES {
            self.own_addresses.insert(candidate.address);
        }
        let Some(discovered) = self.peers.get_mut(&candidate.peer) else {
            return;
        };

        if !candidate.relayed {
            discovered.failed_dials = discovered.failed_dials.wrapping_add(1);
        } else if outcome.reason.is_some() {
            discovered.relay_error = Some(outcome.why.clone());
        }
        let usable = discovered.addresses.iter().filter(|address| !self.own_addresses.contains(address));
        let all_tried = discovered.failed_dials.checked_rem(usable.count()) == Some(0);
        // A refusal shows that the peer is reachable, and it would refuse a relayed connection too.
        discovered.relayed = !candidate.relayed && all_tried && outcome.reason.is_none();

        let why = match &discovered.relay_error {
            Some(relay_error) if !candidate.relayed => outcome.why.clone().and(relay_error.clone()),
            Some(_) | None => outcome.why.clone(),
        };
        // One address being ours does not mean that the peer is.
        let outcome = DialOutcome { is_own_address: false, why, ..outcome.clone() };
        discovered.dial.failed(conn, &outcome, rng, now);
    }

    pub(crate) fn peer_connected(&mut self, peer: PeerName, conn: ConnId) {
        if let Some(discovered) = self.peers.get_mut(&peer) {
            discovered.relayed = false;
            discovered.seeks_direct = false;
            discovered.relay_error = None;
            discovered.dial.connected(conn);
        }
    }

    /// Schedules a direct dial of a peer that has a relayed connection, since a direct connection does not depend on
    /// other peers. The dial comes soon if none was tried yet, else after a longer interval.
    pub(crate) fn relayed(&mut self, peer: PeerName, rng: &mut impl Rng, now: Instant) {
        if let Some(discovered) = self.peers.get_mut(&peer) {
            discovered.seeks_direct = true;
            if discovered.dial.conn().is_none() {
                let mean_delay = if discovered.failed_dials == 0 { FIRST_DIAL_DELAY } else { DIRECT_DIAL_INTERVAL };
                discovered.dial.postpone(now + with_jitter(mean_delay, rng), None);
            }
        }
    }

    pub(crate) fn peer_disconnected(
        &mut self,
        peer: PeerName,
        outcome: &DialOutcome,
        rng: &mut impl Rng,
        now: Instant,
    ) {
        if let Some(discovered) = self.peers.get_mut(&peer) {
            if std::mem::take(&mut discovered.seeks_direct) {
                // Relaying has worked before, so it is tried first.
                discovered.relayed = true;
                if discovered.dial.conn().is_none() {
                    discovered.dial.postpone(now + with_jitter(FIRST_DIAL_DELAY, rng), None);
                }
            }
            discovered.relay_error =
                if outcome.reason == Some(RefusalReason::NoHeartbeat) { Some(outcome.why.clone()) } else { None };
            discovered.dial.disconnected(outcome, rng, now);
        }
    }

    /// Returns the time of the next dial. Peers without a usable address are never due.
    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        // Most peers are not due at all, or later than the earliest so far, so the costlier check for a usable address
        // comes last.
        let mut first: Option<Instant> = None;
        for (peer, discovered) in &self.peers {
            let due = discovered.dial.due_at().filter(|at| first.is_none_or(|first| *at < first));
            if due.is_some() && self.candidate(*peer, discovered, false).is_some() {
                first = due;
            }
        }
        first
    }

    /// Returns the peers whose last dial or connection failed, each with the address to dial next.
    pub(crate) fn failing(&self) -> impl Iterator<Item = (Candidate, &Dial)> {
        self.peers.iter().filter(|(_, discovered)| discovered.dial.error().is_some()).filter_map(
            |(peer, discovered)| Some((self.candidate(*peer, discovered, discovered.relayed)?, &discovered.dial)),
        )
    }

    fn candidate(&self, peer: PeerName, discovered: &DiscoveredPeer, relayed: bool) -> Option<Candidate> {
        let address = if relayed {
            *self.seen_at(peer).first()?
        } else {
            let mut usable = discovered.addresses.iter().filter(|address| !self.own_addresses.contains(address));
            let index = discovered.failed_dials.checked_rem(usable.clone().count())?;
            *usable.nth(index)?
        };
        Some(Candidate { peer, address, relayed })
    }
}

/// Returns the mean delay before a new peer is dialled. Both ends learn of each other at the same moment; the smaller
/// name dials first, the larger one only if that fails.
fn first_dial_delay(us: PeerName, peer: PeerName) -> Duration {
    if us < peer { FIRST_DIAL_DELAY } else { FIRST_DIAL_DELAY * 6 }
}

/// Returns the first `limit` addresses that packets can be sent to.
fn usable_addresses(addresses: &[SocketAddr], limit: usize) -> Vec<SocketAddr> {
    addresses
        .iter()
        .filter(|address| address.port() != 0 && !address.ip().is_unspecified() && !address.ip().is_multicast())
        .take(limit)
        .copied()
        .collect()
}

/// The maximum number of discovered peers: as many as the topology keeps, and some that other peers only mention.
pub const MAX_PEERS: usize = 4096;
/// The maximum number of listening addresses, and of interface addresses, kept for one peer.
const MAX_ADDRESSES: usize = 16;
/// The maximum number of datagram source addresses kept for one peer.
const MAX_DATAGRAM_ADDRESSES: usize = 4;
/// The maximum number of addresses that [`Discovery::seen_at`] returns.
const MAX_DATAGRAM_CANDIDATES: usize = 6;
/// The maximum number of addresses that are remembered as leading to this router itself.
const MAX_OWN_ADDRESSES: usize = 256;
/// The mean delay before a peer is dialled for the first time.
const FIRST_DIAL_DELAY: Duration = Duration::from_millis(500);
/// The mean delay before a peer with a relayed connection is dialled directly again.
const DIRECT_DIAL_INTERVAL: Duration = Duration::from_secs(30);

#[cfg(test)]
mod tests {
    use rand_chacha::ChaCha20Rng;
    use rand_core::SeedableRng;

    use super::*;

    #[test]
    fn a_peers_addresses_are_tried_in_turn() {
        let (mut discovery, mut rng, mut now) = start();
        discovery.handle_peer_info(peer(2), &info(&[addr(1), addr(2)]), None, &mut rng, now);
        assert!(discovery.due(|_| false, now).is_empty(), "not at once, others dial too");
        let mut tried = vec![];
        for n in 0..4 {
            now = discovery.poll_timeout().unwrap();
            let due = discovery.due(|_| false, now);
            tried.extend(due.iter().map(|c| c.address));
            discovery.dial(peer(2)).unwrap().begin(ConnId(n));
            assert_eq!(discovery.poll_timeout(), None);
            discovery.failed(
                due[0],
                ConnId(n),
                &DialOutcome::because(Reason::HandshakeTimeout(Duration::ZERO)),
                &mut rng,
                now,
            );
        }
        assert_eq!(tried, [addr(1), addr(2), addr(1), addr(2)]);
        assert_eq!(discovery.failing().count(), 1);
    }

    #[test]
    fn a_dial_is_relayed_after_all_addresses_failed_if_there_is_a_route() {
        let (mut discovery, mut rng, now) = start();
        discovery.handle_peer_info(peer(2), &info(&[addr(1), addr(2)]), None, &mut rng, now);
        let mut tried = vec![];
        for n in 0..6 {
            let due = discovery.due(|_| true, discovery.poll_timeout().unwrap());
            tried.push((due[0].address, due[0].relayed));
            discovery.dial(peer(2)).unwrap().begin(ConnId(n));
            let outcome = DialOutcome::because(Reason::HandshakeTimeout(Duration::ZERO));
            discovery.failed(due[0], ConnId(n), &outcome, &mut rng, now);
        }
        let round = [(addr(1), false), (addr(2), false), (addr(1), true)];
        assert_eq!(tried, [round, round].concat());

        // Without a route over other peers, the first address is dialled again.
        for n in 6..8 {
            let due = discovery.due(|_| false, discovery.poll_timeout().unwrap());
            discovery.dial(peer(2)).unwrap().begin(ConnId(n));
            let outcome = DialOutcome::because(Reason::HandshakeTimeout(Duration::ZERO));
            discovery.failed(due[0], ConnId(n), &outcome, &mut rng, now);
        }
        let due = discovery.due(|_| false, discovery.poll_timeout().unwrap());
        assert_eq!((due[0].address, due[0].relayed), (addr(1), false));
    }

    #[test]
    fn a_relayed_peer_is_dialled_directly_soon_and_then_at_intervals() {
        let (mut discovery, mut rng, now) = start();
        discovery.handle_peer_info(peer(2), &info(&[addr(1)]), None, &mut rng, now);
        for (n, mean_delay) in [(1, FIRST_DIAL_DELAY), (3, DIRECT_DIAL_INTERVAL)] {
            // The peer has connected to us through a relay.
            discovery.peer_connected(peer(2), ConnId(n));
            assert_eq!(discovery.poll_timeout(), None);
            discovery.relayed(peer(2), &mut rng, now);
            let at = discovery.poll_timeout().unwrap();
            assert!(now < at && at <= now + 2 * mean_delay, "{:?}", at - now);
            let due = discovery.due(|_| false, at);
            discovery.dial(peer(2)).unwrap().begin(ConnId(n + 1));
            let outcome = DialOutcome::because(Reason::HandshakeTimeout(Duration::ZERO));
            discovery.failed(due[0], ConnId(n + 1), &outcome, &mut rng, now);
        }
    }

    #[test]
    fn the_smaller_name_dials_first() {
        let (mut discovery, mut rng, now) = start();
        discovery.handle_peer_info(peer(9), &info(&[addr(1)]), None, &mut rng, now);
        let smaller = discovery.poll_timeout().unwrap();
        discovery.gone(peer(9));
        discovery.handle_peer_info(peer(0), &info(&[addr(1)]), None, &mut rng, now);
        assert!(discovery.poll_timeout().unwrap() > smaller);
    }

    #[test]
    fn an_address_that_leads_to_ourselves_is_left_out_and_others_are_not() {
        let (mut discovery, mut rng, now) = start();
        discovery.handle_peer_info(peer(2), &info(&[addr(1), addr(2)]), None, &mut rng, now);
        discovery.dial(peer(2)).unwrap().begin(ConnId(1));
        let outcome =
            DialOutcome { is_own_address: true, ..DialOutcome::because(Reason::Postponed(RefusalReason::OwnAddress)) };
        let candidate = Candidate { peer: peer(2), address: addr(1), relayed: false };
        discovery.failed(candidate, ConnId(1), &outcome, &mut rng, now);
        let due = discovery.due(|_| false, now + Duration::from_secs(60));
        assert_eq!(due, [Candidate { peer: peer(2), address: addr(2), relayed: false }]);
        discovery.handle_peer_info(peer(2), &info(&[addr(1)]), None, &mut rng, now);
        assert_eq!(discovery.poll_timeout(), None);
    }

    #[test]
    fn connected_peers_departed_peers_and_we_ourselves_are_not_dialled() {
        let (mut discovery, mut rng, now) = start();
        discovery.handle_peer_info(peer(1), &info(&[addr(1)]), None, &mut rng, now);
        discovery.handle_peer_info(peer(2), &info(&[addr(1)]), Some(ConnId(1)), &mut rng, now);
        discovery.handle_peer_info(peer(3), &info(&[]), None, &mut rng, now);
        assert_eq!(discovery.poll_timeout(), None);
        discovery.peer_disconnected(peer(2), &DialOutcome::because(Reason::RelayClosed), &mut rng, now);
        assert!(discovery.poll_timeout().is_some());
        assert_eq!(discovery.gone(peer(2)), None);
        assert_eq!(discovery.poll_timeout(), None);
    }

    #[test]
    fn advertised_addresses_are_bounded() {
        let (mut discovery, mut rng, now) = start();
        let many: Vec<_> = (0..200).map(addr).collect();
        for n in 0..u16::try_from(MAX_PEERS + 10).unwrap() {
            let [a, b] = n.to_be_bytes();
            discovery.handle_peer_info(PeerName::from_bytes([2, 0, 0, 9, a, b]), &info(&many), None, &mut rng, now);
        }
        assert_eq!((discovery.peers.len(), discovery.left_out()), (MAX_PEERS, 10));
        // An update of a known peer is not subject to the limit.
        let discovered = PeerName::from_bytes([2, 0, 0, 9, 0, 0]);
        discovery.handle_peer_info(discovered, &info(&many), None, &mut rng, now);
        assert_eq!(discovery.left_out(), 10);
        assert!(discovery.peers.values().all(|discovered| discovered.addresses.len() == MAX_ADDRESSES));
    }

    fn start() -> (Discovery, ChaCha20Rng, Instant) {
        (Discovery::new(peer(1)), ChaCha20Rng::seed_from_u64(1), crate::clock::start())
    }

    fn info(addresses: &[SocketAddr]) -> PeerInfo {
        PeerInfo { addresses: addresses.to_vec(), ..PeerInfo::default() }
    }

    fn peer(n: u8) -> PeerName {
        PeerName::from_bytes([2, 0, 0, 0, 0, n])
    }

    fn addr(n: u8) -> SocketAddr {
        SocketAddr::from(([192, 0, 2, n], 6783))
    }
}
