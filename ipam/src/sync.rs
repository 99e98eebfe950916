//! Keeps rings in sync: the barriers of new connections, and requests for rings that differ from ours.
//!
//! A *barrier* keeps frames off a new connection until both ends have the same ring, so that none pass between
//! containers that may have the same address:
//!
//! ```text
//!  connected -> Asking --(Same, or Ring like ours)-> Merged --(addresses settled)--> Open
//!                 ^                                   |
//!                 +--- we put a claim in the ring ----+
//! ```
//!
//! A peer that announces a digest that differs from ours is *divergent*. We ask one divergent peer at a time for its
//! ring, because the first answer usually makes our ring equal to those of the others.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use weft_wire::PeerName;

use crate::digest::Digest;

/// The time to wait for another allocator's reply before the request is repeated: more than a usual round trip.
pub(crate) const REPLY_TIMEOUT: Duration = Duration::from_secs(1);
/// The delay before a neighbour that lacked part of our ring is asked again, in which it can merge the ring that we
/// sent.
const BARRIER_RETRY_DELAY: Duration = Duration::from_millis(100);
/// The time for which a divergent peer that did not reply is skipped, so that other peers are asked first.
const DIVERGENT_PEER_RETRY_DELAY: Duration = Duration::from_secs(5);
/// The maximum number of divergent peers that are tracked. Gossip repeats the digests of the others.
const MAX_DIVERGENT_PEERS: usize = 4_096;

/// The state of a connection's barrier.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Barrier {
    /// We are requesting the neighbour's ring with `nonce`. The request is next sent at `due_at`.
    Asking { nonce: u32, due_at: Instant },
    /// Both ends have the same ring. Addresses here may be unsettled.
    Merged,
    /// Frames may flow as far as addresses are concerned.
    Open,
}

#[derive(Debug, Clone, Copy)]
struct DivergentPeer {
    digest: Digest,
    due: Instant,
}

/// The barriers of all neighbours, and the divergent peers whose rings are to be requested.
#[derive(Debug, Clone, Default)]
pub(crate) struct RingSync {
    neighbours: BTreeMap<PeerName, Barrier>,
    divergent_peers: BTreeMap<PeerName, DivergentPeer>,
    /// The divergent peer whose reply is outstanding, and the deadline for that reply.
    asked: Option<(PeerName, Instant)>,
    last_nonce: u32,
}

impl RingSync {
    pub(crate) fn neighbours(&self) -> impl Iterator<Item = PeerName> + use<'_> {
        self.neighbours.keys().copied()
    }

    pub(crate) fn is_neighbour(&self, peer: PeerName) -> bool {
        self.neighbours.contains_key(&peer)
    }

    pub(crate) fn connect(&mut self, peer: PeerName, now: Instant) {
        let nonce = self.next_nonce();
        self.neighbours.insert(peer, Barrier::Asking { nonce, due_at: now });
    }

    pub(crate) fn disconnect(&mut self, peer: PeerName) {
        self.neighbours.remove(&peer);
    }

    /// Requests the ring again from every neighbour whose barrier is closed, because it may know of competing claims.
    pub(crate) fn restart(&mut self, now: Instant) {
        let nonce = self.next_nonce();
        for barrier in self.neighbours.values_mut() {
            if *barrier != Barrier::Open {
                *barrier = Barrier::Asking { nonce, due_at: now };
            }
        }
    }

    /// Records the digest that a peer announced. If it differs from ours, the peer's ring is requested at `due`.
    pub(crate) fn handle_digest(&mut self, peer: PeerName, digest: Digest, ours: Digest, due: Instant) {
        if digest == ours {
            self.divergent_peers.remove(&peer);
        } else if self.divergent_peers.len() < MAX_DIVERGENT_PEERS || self.divergent_peers.contains_key(&peer) {
            self.divergent_peers.insert(peer, DivergentPeer { digest, due });
        }
    }

    /// Returns whether a reachable peer has announced a ring that differs from ours.
    pub(crate) fn has_divergent_peer(&self, is_live: impl Fn(PeerName) -> bool) -> bool {
        self.divergent_peers.keys().any(|peer| is_live(*peer))
    }

    /// Handles a reply which shows that a peer has the same ring as ours.
    pub(crate) fn handle_answer(&mut self, peer: PeerName, nonce: u32) {
        if let Some(barrier) = self.neighbours.get_mut(&peer)
            && matches!(barrier, Barrier::Asking { nonce: asked, .. } if *asked == nonce)
        {
            *barrier = Barrier::Merged;
        }
        self.forget_divergent(peer);
    }

    /// Handles a reply with an older or another ring. A neighbour is asked again once it has had time to receive ours.
    pub(crate) fn handle_peer_behind(&mut self, peer: PeerName, now: Instant) {
        if let Some(Barrier::Asking { due_at, .. }) = self.neighbours.get_mut(&peer) {
            *due_at = (*due_at).min(now + BARRIER_RETRY_DELAY);
        }
        self.forget_divergent(peer);
    }

    fn forget_divergent(&mut self, peer: PeerName) {
        self.divergent_peers.remove(&peer);
        if self.asked.is_some_and(|(asked, _)| asked == peer) {
            self.asked = None;
        }
    }

    /// Returns the recipient and nonce of each ring request that is due, and schedules its repetition.
    pub(crate) fn due_requests(
        &mut self,
        ours: Digest,
        is_live: impl Fn(PeerName) -> bool,
        now: Instant,
    ) -> Vec<(PeerName, u32)> {
        let mut requests = Vec::new();
        for (peer, barrier) in &mut self.neighbours {
            match barrier {
                Barrier::Asking { nonce, due_at } if *due_at <= now => {
                    *due_at = now + REPLY_TIMEOUT;
                    requests.push((*peer, *nonce));
                }
                Barrier::Asking { .. } | Barrier::Merged | Barrier::Open => {}
            }
        }

        self.divergent_peers.retain(|_, divergent| divergent.digest != ours);
        if self.asked.is_some_and(|(_, until)| until <= now) {
            self.asked = None;
        }
        if self.asked.is_none() {
            let next =
                self.divergent_peers.iter_mut().find(|(peer, divergent)| divergent.due <= now && is_live(**peer));
            if let Some((peer, divergent)) = next {
                divergent.due = now + DIVERGENT_PEER_RETRY_DELAY;
                self.asked = Some((*peer, now + REPLY_TIMEOUT));
                requests.push((*peer, 0));
            }
        }
        requests
    }

    /// Opens the barriers that were only waiting for our addresses to settle. Returns their neighbours.
    pub(crate) fn open(&mut self) -> Vec<PeerName> {
        let mut opened = Vec::new();
        for (peer, barrier) in &mut self.neighbours {
            if *barrier == Barrier::Merged {
                *barrier = Barrier::Open;
                opened.push(*peer);
            }
        }
        opened
    }

    /// Returns the time at which [`Self::due_requests`] next has a request to send.
    pub(crate) fn deadline(&self, is_live: impl Fn(PeerName) -> bool) -> Option<Instant> {
        let barriers = self.neighbours.values().filter_map(|barrier| match barrier {
            Barrier::Asking { due_at, .. } => Some(*due_at),
            Barrier::Merged | Barrier::Open => None,
        });
        let earliest =
            self.divergent_peers.iter().filter(|(peer, _)| is_live(**peer)).map(|(_, divergent)| divergent.due).min();
        // No other divergent peer is asked before the outstanding reply has arrived or timed out.
        let next_divergent = match (earliest, self.asked) {
            (Some(due), Some((_, reply_deadline))) => Some(due.max(reply_deadline)),
            _ => earliest,
        };
        barriers.chain(next_divergent).min()
    }

    /// Returns a new nonce. It is never 0, which marks messages outside of any barrier.
    fn next_nonce(&mut self) -> u32 {
        self.last_nonce = self.last_nonce.checked_add(1).unwrap_or(1);
        self.last_nonce
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(n: u8) -> PeerName {
        PeerName::from_bytes([2, 0, 0, 0, 0, n])
    }

    #[expect(clippy::disallowed_methods, reason = "a test may look at the clock")]
    fn start() -> Instant {
        Instant::now()
    }

    #[test]
    fn a_barrier_opens_only_on_a_reply_with_its_current_nonce() {
        let now = start();
        let mut sync = RingSync::default();
        sync.connect(peer(1), now);
        let first = sync.due_requests(Digest::NONE, |_| true, now);
        sync.disconnect(peer(1));
        sync.connect(peer(1), now);
        let second = sync.due_requests(Digest::NONE, |_| true, now);
        sync.handle_answer(peer(1), first[0].1);
        assert!(sync.open().is_empty());
        sync.handle_answer(peer(1), 0);
        assert!(sync.open().is_empty());
        sync.handle_answer(peer(1), second[0].1);
        assert_eq!(sync.open(), [peer(1)]);
        assert!(sync.open().is_empty());
    }

    #[test]
    fn an_unanswered_ring_request_is_repeated() {
        let now = start();
        let mut sync = RingSync::default();
        sync.connect(peer(1), now);
        assert_eq!(sync.due_requests(Digest::NONE, |_| true, now).len(), 1);
        assert_eq!(sync.due_requests(Digest::NONE, |_| true, now).len(), 0);
        let later = sync.deadline(|_| true).unwrap();
        assert_eq!(sync.due_requests(Digest::NONE, |_| true, later).len(), 1);
    }

    #[test]
    fn divergent_peers_are_asked_one_at_a_time_until_the_digests_match() {
        let now = start();
        let ours = Digest(1);
        let mut sync = RingSync::default();
        for n in 1..=3 {
            sync.handle_digest(peer(n), Digest(2), ours, now);
        }
        assert_eq!(sync.due_requests(ours, |_| true, now), [(peer(1), 0)]);
        assert_eq!(sync.due_requests(ours, |_| true, now), []);
        sync.handle_answer(peer(1), 0);
        assert_eq!(sync.due_requests(ours, |name| name != peer(2), now), [(peer(3), 0)]);
        // Peer 3 stays silent, and peer 2 has our ring by then.
        assert_eq!(sync.due_requests(Digest(2), |_| true, now + REPLY_TIMEOUT), []);
        assert_eq!(sync.deadline(|_| true), None);
    }

    #[test]
    fn restarting_the_sync_repeats_the_ring_request_of_every_closed_barrier() {
        let now = start();
        let mut sync = RingSync::default();
        sync.connect(peer(1), now);
        let before = sync.due_requests(Digest::NONE, |_| true, now);
        sync.connect(peer(2), now);
        for (peer, nonce) in sync.due_requests(Digest::NONE, |_| true, now) {
            sync.handle_answer(peer, nonce);
        }
        sync.restart(now);
        sync.handle_answer(peer(1), before[0].1);
        assert!(sync.open().is_empty());
        assert_eq!(sync.due_requests(Digest::NONE, |_| true, now).len(), 2);
    }

    #[test]
    fn a_divergent_peer_that_does_not_reply_is_asked_again_later() {
        let now = start();
        let mut sync = RingSync::default();
        sync.handle_digest(peer(1), Digest(2), Digest(1), now);
        assert_eq!(sync.due_requests(Digest(1), |_| true, now), [(peer(1), 0)]);
        let later = sync.deadline(|_| true).unwrap();
        assert!(later > now && later <= now + DIVERGENT_PEER_RETRY_DELAY);
        assert_eq!(sync.due_requests(Digest(1), |_| true, later), [(peer(1), 0)]);
    }
}
