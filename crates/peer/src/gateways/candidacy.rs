//! Whether this host carries a gateway.
//!
//! ```text
//!              can for HOLD                       nobody before us for HOLD
//!   unable ──────────────────▶ ready, in reserve ──────────────────────────▶ carries
//!      ▲                              ▲                                         │
//!      └───── cannot any more ────────┴─── somebody before us is ready ─────────┘
//! ```
//!
//! While no host carries the gateway, a preferred host that will be ready soon is waited for too, but not one that
//! reports trouble. A router that restarts while its host still has the gateway's address continues at once, so that
//! connections survive an upgrade.

use std::time::{Duration, Instant};

use weft_desired::gateway::Rank;

/// The state of this host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Own {
    /// Its rank.
    pub(super) rank: Rank,
    /// Its uplink is up.
    pub(super) can: bool,
    /// It has the gateway's address from an earlier run.
    pub(super) has: bool,
}

/// Another host within reach that may carry the gateway.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Rival {
    /// Its rank.
    pub(super) rank: Rank,
    /// It reports that it can carry the gateway.
    pub(super) can: bool,
    /// It reports that it is ready to take over.
    pub(super) is_ready: bool,
}

/// What a host has seen of a gateway's carriers.
#[derive(Debug, Clone, Default)]
pub(super) struct Candidacy {
    /// When this host becomes ready; none while it cannot carry the gateway.
    ready_from: Option<Instant>,
    /// The last host that outranked us, and how long to wait for it.
    before: Option<(Rank, Instant)>,
    carries: bool,
}

impl Candidacy {
    /// Continues where a predecessor was.
    pub(super) fn resume(is_ready: bool, carries: bool, now: Instant) -> Self {
        Self { ready_from: is_ready.then_some(now), before: None, carries }
    }

    /// Reviews all candidates; returns whether this host carries the gateway from now on.
    pub(super) fn review(&mut self, own: Own, rivals: &[Rival], now: Instant) -> bool {
        let wait = if own.has { Duration::ZERO } else { HOLD };
        self.ready_from = own.can.then(|| self.ready_from.unwrap_or(now + wait));
        let counts = |rival: &&Rival| rival.is_ready || rival.can && !self.carries;
        let first = rivals.iter().filter(counts).map(|rival| rival.rank).min();
        let gave_up =
            |(rank, _): &(Rank, Instant)| rivals.iter().any(|r| r.rank.1 == rank.1 && (!r.can || r.rank != *rank));
        self.before = match first.filter(|first| *first < own.rank) {
            Some(first) => Some((first, now + HOLD)),
            None => self.before.filter(|before| !gave_up(before)),
        };
        let is_next = self.before.is_none_or(|(_, until)| until <= now);
        self.carries = self.is_ready(now) && is_next;
        self.carries
    }

    /// Whether we can carry it, and have been able to for long enough.
    pub(super) fn is_ready(&self, now: Instant) -> bool {
        self.ready_from.is_some_and(|from| from <= now)
    }

    /// Whether we carry it.
    pub(super) fn carries(&self) -> bool {
        self.carries
    }
}

/// How long a preferred host may be away (a router restart) before the next one takes over, and how long a host must
/// have been able to carry a gateway before others step back.
pub(super) const HOLD: Duration = Duration::from_secs(2);

#[cfg(test)]
mod tests {
    use weft_wire::PeerName;

    use super::*;

    fn rank(place: usize) -> Rank {
        Rank(place, PeerName::from_bytes([2, 0, 0, 0, 0, place as u8]))
    }

    fn own(place: usize) -> Own {
        let (can, has) = (true, false);
        Own { rank: rank(place), can, has }
    }

    fn rival(place: usize, is_ready: bool) -> Rival {
        Rival { rank: rank(place), can: true, is_ready }
    }

    fn start() -> Instant {
        crate::Now::for_test().instant
    }

    #[test]
    fn the_first_that_can_carries_and_the_next_takes_over() {
        let (mut second, begin) = (Candidacy::default(), start());
        let at = |ms| begin + Duration::from_millis(ms);
        assert!(!second.review(own(1), &[rival(0, true)], at(0)));
        assert!(!second.review(own(1), &[rival(0, true)], at(9000)));
        assert!(second.is_ready(at(9000)));
        // It is gone: a restart takes a moment.
        assert!(!second.review(own(1), &[], at(10_500)));
        assert!(!second.review(own(1), &[rival(2, true)], at(10_900)));
        assert!(second.review(own(1), &[], at(11_000)));
        // It is back, and not yet ready; then it is.
        assert!(second.review(own(1), &[rival(0, false)], at(12_000)));
        assert!(!second.review(own(1), &[rival(0, true)], at(13_000)));
        // It says that it cannot.
        let unable = Rival { can: false, ..rival(0, false) };
        assert!(second.review(own(1), &[unable], at(13_100)));
    }

    #[test]
    fn who_starts_a_little_earlier_waits_for_the_first() {
        let (mut second, begin) = (Candidacy::default(), start());
        let at = |ms| begin + Duration::from_millis(ms);
        assert!(!second.review(own(1), &[rival(0, false)], at(0)));
        assert!(!second.review(own(1), &[rival(0, false)], at(2100)));
        assert!(second.is_ready(at(2100)));
        assert!(!second.review(own(1), &[rival(0, true)], at(2600)));
    }

    #[test]
    fn a_host_is_ready_once_it_could_for_a_while_or_goes_on_where_it_left_off() {
        let (mut first, begin) = (Candidacy::default(), start());
        let at = |ms| begin + Duration::from_millis(ms);
        assert!(!first.review(own(0), &[rival(1, true)], at(0)));
        assert!(first.review(own(0), &[rival(1, true)], at(2000)));
        let unable = Own { can: false, ..own(0) };
        assert!(!first.review(unable, &[], at(2500)) && !first.is_ready(at(9000)));
        assert!(!first.review(own(0), &[], at(3000)));

        let has = Own { has: true, ..own(0) };
        assert!(Candidacy::default().review(has, &[], begin));
    }
}
