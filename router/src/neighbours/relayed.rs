//! Relayed control connections by name, and rate limits on what we forward for a neighbour.
//!
//! Invariants: connection names are unique, and the work that a neighbour can cause per second is
//! bounded, whichever source it claims.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use weft_wire::PeerName;

use crate::ConnId;

/// The name of a relayed connection, as we see it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Relay {
    /// The peer at the other end.
    pub(crate) peer: PeerName,
    /// The number that the dialling side gave the connection.
    pub(crate) stream: u64,
    /// True if we are the dialling side.
    pub(crate) we_dialled: bool,
}

/// Our ends of relayed connections.
#[derive(Debug, Default)]
pub(crate) struct Relays {
    /// Each connection's name, and whether a piece of it has been sent.
    by_conn: BTreeMap<ConnId, (Relay, bool)>,
    by_name: BTreeMap<Relay, ConnId>,
}

impl Relays {
    pub(crate) fn add(&mut self, conn: ConnId, relay: Relay) {
        self.by_conn.insert(conn, (relay, false));
        self.by_name.insert(relay, conn);
    }

    pub(crate) fn conn(&self, relay: Relay) -> Option<ConnId> {
        self.by_name.get(&relay).copied()
    }

    /// Returns the name of a connection, if it is relayed.
    pub(crate) fn name(&self, conn: ConnId) -> Option<Relay> {
        Some(self.by_conn.get(&conn)?.0)
    }

    /// Returns the peer at the other end, if the connection is relayed.
    pub(crate) fn peer(&self, conn: ConnId) -> Option<PeerName> {
        Some(self.name(conn)?.peer)
    }

    pub(crate) fn contains(&self, conn: ConnId) -> bool {
        self.by_conn.contains_key(&conn)
    }

    /// Records that a piece is sent. Returns the connection's name, and whether this piece opens the connection.
    pub(crate) fn next_piece(&mut self, conn: ConnId) -> Option<(Relay, bool)> {
        let (relay, has_sent) = self.by_conn.get_mut(&conn)?;
        let first = !std::mem::replace(has_sent, true);
        Some((*relay, first && relay.we_dialled))
    }

    pub(crate) fn remove(&mut self, conn: ConnId) -> Option<Relay> {
        let (relay, _) = self.by_conn.remove(&conn)?;
        self.by_name.remove(&relay);
        Some(relay)
    }
}

/// A token bucket for one kind of traffic on a connection, in bytes.
#[derive(Debug)]
pub(crate) struct RateLimiter {
    rate: Rate,
    left: usize,
    refilled_at: Instant,
}

impl RateLimiter {
    pub(crate) fn new(rate: Rate, now: Instant) -> Self {
        Self { rate, left: rate.burst, refilled_at: now }
    }

    /// Accounts for a piece of this size. Returns false if the piece must be dropped.
    pub(crate) fn take(&mut self, bytes: usize, now: Instant) -> bool {
        let steps = now.saturating_duration_since(self.refilled_at).as_millis() / REFILL_INTERVAL.as_millis();
        let steps = u32::try_from(steps).unwrap_or(u32::MAX);
        let gained = usize::try_from(steps).unwrap_or(usize::MAX);
        self.left = self.left.saturating_add(gained.saturating_mul(self.rate.per_step)).min(self.rate.burst);
        self.refilled_at += REFILL_INTERVAL * steps;
        match self.left.checked_sub(bytes + self.rate.cost_per_piece) {
            Some(left) => {
                self.left = left;
                true
            }
            None => false,
        }
    }
}

/// The parameters of a token bucket.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Rate {
    /// The burst size in bytes.
    burst: usize,
    /// Bytes that are added in each [`REFILL_INTERVAL`].
    per_step: usize,
    /// The fixed cost per piece, since short ones take work too.
    cost_per_piece: usize,
}

/// The rate limit for relayed connections. A handshake is about 1 KiB each way, and a connection that is up sends 100
/// bytes in five seconds, so this allows some hundred handshakes at once, then a dozen a second.
pub(crate) const RELAYED_RATE: Rate = Rate { burst: 256 << 10, per_step: 3 << 10, cost_per_piece: 128 };
/// The rate limit for messages between peers. The burst is half of what may be queued for a neighbour, or 8,000 short
/// messages; after that 2,000 a second pass.
pub(crate) const MESSAGE_RATE: Rate = Rate { burst: 4 << 20, per_step: 100 << 10, cost_per_piece: 512 };
/// The interval at which token buckets are refilled.
const REFILL_INTERVAL: Duration = Duration::from_millis(100);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_limit_allows_a_burst_and_then_a_steady_rate() {
        let start = crate::clock::start();
        let mut limiter = RateLimiter::new(RELAYED_RATE, start);
        let mut taken = |now| (0..10_000).filter(|_| limiter.take(896, now)).count();
        assert_eq!(taken(start), 256);
        assert_eq!(taken(start + Duration::from_secs(1)), 30);
        assert_eq!(taken(start + Duration::from_millis(1099)), 0);
        assert_eq!(taken(start + Duration::from_hours(1)), 256);
    }

    #[test]
    fn relayed_connections_with_one_number_differ_by_their_dialler() {
        let mut relays = Relays::default();
        let relay = Relay { peer: PeerName::from_bytes([2, 0, 0, 0, 0, 1]), stream: 7, we_dialled: true };
        relays.add(ConnId(1), relay);
        let theirs = Relay { we_dialled: false, ..relay };
        assert_eq!(relays.conn(theirs), None);
        relays.add(ConnId(2), theirs);
        assert_eq!(relays.next_piece(ConnId(1)), Some((relay, true)));
        assert_eq!(relays.next_piece(ConnId(1)), Some((relay, false)));
        assert_eq!(relays.next_piece(ConnId(2)), Some((theirs, false)));
        assert_eq!(relays.remove(ConnId(1)), Some(relay));
        assert_eq!(relays.conn(relay), None);
        assert_eq!(relays.conn(theirs), Some(ConnId(2)));
    }
}
