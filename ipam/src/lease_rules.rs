//! The durations of leases and takeovers, the clock that measures them, and the safety rules.
//!
//! Each safety rule has a name here, and a test can switch it off. The simulation must then fail, which proves that it
//! checks the rule. Routers enforce all rules.

use std::time::{Duration, Instant};

/// The durations of leases and takeovers; see `docs/internals/ipam-protocol.md`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaseTimes {
    /// The interval at which an owner renews its lease.
    pub ack: Duration,
    /// The lifetime of an elector's acknowledgement.
    pub lease: Duration,
    /// The time for which a peer must have been silent before an elector votes to take it over.
    pub takeover: Duration,
    /// The time for which a dead peer's addresses stay reserved for it after a takeover.
    pub quarantine: Duration,
    /// The time for which a peer must have renewed its lease before it can become an elector.
    pub probation: Duration,
}

impl LeaseTimes {
    /// The durations that routers use. A takeover waits for two lease lifetimes, so that the rates of clocks may differ
    /// by up to a factor of two; see `docs/internals/ipam-protocol.md`.
    pub const DEFAULT: Self = Self {
        ack: Duration::from_secs(10),
        lease: Duration::from_hours(12),
        takeover: Duration::from_hours(24),
        quarantine: Duration::from_hours(7 * 24),
        probation: Duration::from_hours(1),
    };
}

weft_wire::labelled! {
    /// A safety rule, by its name on the command line of the simulation.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
    pub enum Rule {
        /// A peer uses only the ranges that a blocking set of electors has acknowledged recently.
        Lease = "lease",
        /// An acknowledgement is valid only for the ranges that the peer owned when it requested the renewal.
        Knowledge = "knowledge",
        /// An elector votes to take a peer over only after the peer has been silent for long enough.
        TakeoverAge = "takeover-age",
        /// A decision needs a majority of the electors.
        ElectorQuorum = "elector-quorum",
        /// An elector that voted for a takeover no longer acknowledges the ranges that are being taken over.
        Refusal = "refusal",
        /// An elector that voted for a change of the electors acknowledges nobody until it knows the
        /// outcome.
        Outcome = "outcome",
        /// A takeover voids the grants that the dead peer made without the electors' knowledge.
        Epoch = "epoch",
        /// The silence timers of all peers restart when an elector starts or the electors change.
        Recount = "recount",
        /// An elector remembers its votes after a restart.
        Votes = "votes",
    }
}

/// The safety rules that are enforced: all of them, or all but one in a test.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct SafetyRules {
    broken: Option<Rule>,
}

impl SafetyRules {
    /// The set in which every safety rule is enforced.
    pub const ALL: Self = Self { broken: None };

    /// Returns all safety rules except `rule`, for a simulation that must fail.
    pub const fn breaking(rule: Rule) -> Self {
        Self { broken: Some(rule) }
    }

    pub(crate) fn is_enforced(self, rule: Rule) -> bool {
        self.broken != Some(rule)
    }
}

/// The host's uptime, sleep included (CLOCK_BOOTTIME), and the instant at which it was read.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Clock {
    uptime: Duration,
    at: Instant,
}

impl Clock {
    pub(crate) const fn new(uptime: Duration, at: Instant) -> Self {
        Self { uptime, at }
    }

    /// Returns the uptime at an instant. An `Instant` does not advance while the host sleeps, so the allocator's caller
    /// supplies the uptime again before each call.
    pub(crate) fn uptime(&self, now: Instant) -> Duration {
        self.uptime + now.saturating_duration_since(self.at)
    }

    /// Returns the uptime at the last reading of the clock.
    pub(crate) const fn last_uptime(&self) -> Duration {
        self.uptime
    }

    /// Returns the instant of the last reading of the clock.
    pub(crate) const fn read_at(&self) -> Instant {
        self.at
    }

    /// Returns the instant at which the host reaches an uptime, or the instant of the last reading if it already has.
    pub(crate) fn instant(&self, uptime: Duration) -> Instant {
        self.at + uptime.saturating_sub(self.uptime)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_takeover_delay_is_at_least_twice_the_lease_lifetime() {
        assert!(LeaseTimes::DEFAULT.takeover >= 2 * LeaseTimes::DEFAULT.lease);
    }
}
