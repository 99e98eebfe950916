//! Decides whether this host is chosen as a gateway's active host.
//!
//! ```text
//!            able for the delay               no preferred host for the delay
//!   unable ────────────────────▶ ready, in reserve ────────────────────────▶ chosen
//!      ▲                              ▲                                        │
//!      └────── no longer able ────────┴────── a preferred host is ready ───────┘
//! ```
//!
//! The delay is [`GATEWAY_FAILOVER_DELAY`]. While this host is not chosen, it also waits for a preferred host that will be
//! ready soon, but not for one that reports an error. A router that restarts while its host still has the gateway's
//! address continues at once, so that connections survive an upgrade.

use std::time::{Duration, Instant};

use weft_rules::gateway::Rank;

/// This host's state as a candidate for a gateway.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct OwnCandidate {
    pub(super) rank: Rank,
    /// True if this host can forward the gateway's traffic.
    pub(super) is_able: bool,
    /// True if this host has the gateway's address already, as from an earlier run.
    pub(super) has_address: bool,
}

/// Another reachable candidate for the gateway.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Rival {
    pub(super) rank: Rank,
    /// True if the host reports that it can forward the gateway's traffic.
    pub(super) is_able: bool,
    /// True if the host reports that it is ready to take over.
    pub(super) is_ready: bool,
}

/// The state machine that decides whether this host is chosen for one gateway.
#[derive(Debug, Clone, Default)]
pub(super) struct Candidacy {
    /// The time from which this host is ready; `None` while it cannot forward the gateway's traffic.
    ready_from: Option<Instant>,
    /// The rank of the last host that was preferred to this one, and the time until which it is waited for.
    preferred: Option<(Rank, Instant)>,
    is_chosen: bool,
}

impl Candidacy {
    /// Restores the candidacy of a predecessor, in a handover.
    pub(super) fn resume(is_ready: bool, is_chosen: bool, now: Instant) -> Self {
        Self { ready_from: is_ready.then_some(now), preferred: None, is_chosen }
    }

    /// Compares this host with its rivals; returns whether this host is chosen from now on.
    pub(super) fn update(&mut self, own: OwnCandidate, rivals: &[Rival], now: Instant) -> bool {
        if !own.is_able {
            self.ready_from = None;
        } else if self.ready_from.is_none() {
            self.ready_from = Some(if own.has_address { now } else { now + GATEWAY_FAILOVER_DELAY });
        }

        let best_rival = rivals
            .iter()
            .filter(|rival| rival.is_ready || (rival.is_able && !self.is_chosen))
            .map(|rival| rival.rank)
            .min();
        if let Some(rank) = best_rival.filter(|rank| *rank < own.rank) {
            self.preferred = Some((rank, now + GATEWAY_FAILOVER_DELAY));
        } else if let Some((rank, _)) = self.preferred {
            // A preferred host that has vanished may be restarting. One that reports an error or a new rank is not waited for.
            let has_given_up =
                rivals.iter().any(|rival| rival.rank.1 == rank.1 && (!rival.is_able || rival.rank != rank));
            if has_given_up {
                self.preferred = None;
            }
        }

        let is_next = self.preferred.is_none_or(|(_, until)| until <= now);
        self.is_chosen = self.is_ready(now) && is_next;
        self.is_chosen
    }

    /// Returns whether this host has been able to forward the gateway's traffic for long enough.
    pub(super) fn is_ready(&self, now: Instant) -> bool {
        self.ready_from.is_some_and(|from| from <= now)
    }

    /// Returns whether this host is chosen as the active host.
    pub(super) fn is_chosen(&self) -> bool {
        self.is_chosen
    }
}

/// The time that a preferred host may be away, as for a router restart, before the next one takes over. It is also the
/// time for which a host must have been able to forward a gateway's traffic before others step back.
const GATEWAY_FAILOVER_DELAY: Duration = Duration::from_secs(2);

#[cfg(test)]
mod tests {
    use weft_wire::PeerName;

    use super::*;

    fn rank(place: usize) -> Rank {
        Rank(place, PeerName::from_bytes([2, 0, 0, 0, 0, place as u8]))
    }

    fn own(place: usize) -> OwnCandidate {
        OwnCandidate { rank: rank(place), is_able: true, has_address: false }
    }

    fn rival(place: usize, is_ready: bool) -> Rival {
        Rival { rank: rank(place), is_able: true, is_ready }
    }

    fn start() -> Instant {
        crate::Now::for_test().instant
    }

    #[test]
    fn the_second_candidate_is_chosen_only_while_the_first_is_gone_or_unable() {
        let mut second = Candidacy::default();
        let begin = start();
        let at = |ms| begin + Duration::from_millis(ms);
        assert!(!second.update(own(1), &[rival(0, true)], at(0)));
        assert!(!second.update(own(1), &[rival(0, true)], at(9000)));
        assert!(second.is_ready(at(9000)));
        // The first candidate is gone, and is given the time for a restart.
        assert!(!second.update(own(1), &[], at(10_500)));
        assert!(!second.update(own(1), &[rival(2, true)], at(10_900)));
        assert!(second.update(own(1), &[], at(11_000)));
        // The first candidate is back, at first not ready and then ready.
        assert!(second.update(own(1), &[rival(0, false)], at(12_000)));
        assert!(!second.update(own(1), &[rival(0, true)], at(13_000)));
        // The first candidate reports that it is unable.
        let unable = Rival { is_able: false, ..rival(0, false) };
        assert!(second.update(own(1), &[unable], at(13_100)));
    }

    #[test]
    fn a_candidate_that_starts_earlier_waits_for_the_preferred_one() {
        let mut second = Candidacy::default();
        let begin = start();
        let at = |ms| begin + Duration::from_millis(ms);
        assert!(!second.update(own(1), &[rival(0, false)], at(0)));
        assert!(!second.update(own(1), &[rival(0, false)], at(2100)));
        assert!(second.is_ready(at(2100)));
        assert!(!second.update(own(1), &[rival(0, true)], at(2600)));
    }

    #[test]
    fn a_host_is_ready_after_the_delay_or_at_once_if_it_has_the_address() {
        let mut first = Candidacy::default();
        let begin = start();
        let at = |ms| begin + Duration::from_millis(ms);
        assert!(!first.update(own(0), &[rival(1, true)], at(0)));
        assert!(first.update(own(0), &[rival(1, true)], at(2000)));
        let unable = OwnCandidate { is_able: false, ..own(0) };
        assert!(!first.update(unable, &[], at(2500)) && !first.is_ready(at(9000)));
        assert!(!first.update(own(0), &[], at(3000)));

        let restarted = OwnCandidate { has_address: true, ..own(0) };
        assert!(Candidacy::default().update(restarted, &[], begin));
    }
}
