//! The durations of leases and takeovers, the clock that measures them, and the safety rules.
//!
//! Each safety rule has a name here, and a test can switch it off. The simulation must fail then; if it does
//! not, it checks nothing. Routers keep all rules.

use std::time::{Duration, Instant};

/// The durations of leases and takeovers; see `docs/internals/ipam-protocol.md`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Times {
    /// How often an owner renews its lease.
    pub ack: Duration,
    /// How long an acknowledgement lasts.
    pub lease: Duration,
    /// How long a peer must have been silent before an elector votes to take it over.
    pub takeover: Duration,
    /// How long a quarantine lasts.
    pub quarantine: Duration,
    /// How long a peer must have renewed its lease before it can become an elector.
    pub probation: Duration,
}

impl Times {
    /// The durations that routers use. A takeover waits for two leases: `docs/internals/ipam-protocol.md` says how far clocks may
    /// differ.
    pub const DEFAULT: Self = Self {
        ack: Duration::from_secs(10),
        lease: Duration::from_secs(12 * 3600),
        takeover: Duration::from_secs(24 * 3600),
        quarantine: Duration::from_secs(7 * 24 * 3600),
        probation: Duration::from_secs(3600),
    };
}

weft_wire::labelled! {
    /// A safety rule, by its name on the command line of the simulation.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
    pub enum Rule {
        /// A peer uses only what a blocking set has acknowledged recently.
        Lease = "lease",
        /// An acknowledgement counts only for what the peer owned when it asked.
        Knowledge = "knowledge",
        /// An elector votes to take a peer over only after the peer has been silent for long enough.
        TakeoverAge = "takeover-age",
        /// A decision needs a majority of the electors.
        ElectorQuorum = "elector-quorum",
        /// An elector that voted for a takeover no longer acknowledges what it takes.
        Refusal = "refusal",
        /// An elector that voted for a change of the electors acknowledges nobody until it knows the
        /// outcome.
        Outcome = "outcome",
        /// A takeover voids what the dead peer granted without the electors knowing.
        Epoch = "epoch",
        /// The silence of all peers is counted anew when an elector starts or the electors change.
        Recount = "recount",
        /// An elector remembers its votes after a restart.
        Votes = "votes",
    }
}

/// The rules that are kept: all, or all but one in a test.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Rules {
    broken: Option<Rule>,
}

impl Rules {
    /// Every rule is kept.
    pub const KEPT: Self = Self { broken: None };

    /// All but this one, for a simulation that must fail.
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

    /// The uptime at an instant. Instants stand still while the host sleeps, so the caller reads the uptime
    /// again before each call.
    pub(crate) fn uptime(&self, now: Instant) -> Duration {
        self.uptime + now.saturating_duration_since(self.at)
    }

    /// The uptime when the clock was read last.
    pub(crate) const fn last(&self) -> Duration {
        self.uptime
    }

    /// When the clock was read last.
    pub(crate) const fn read_at(&self) -> Instant {
        self.at
    }

    /// The instant at which the uptime has this value; the last reading if that is past.
    pub(crate) fn instant(&self, uptime: Duration) -> Instant {
        self.at + uptime.saturating_sub(self.uptime)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clocks_may_differ_by_a_factor_of_two() {
        assert!(Times::DEFAULT.takeover >= 2 * Times::DEFAULT.lease);
    }
}
