//! The outcomes of DNS queries, and a counter for each.

use std::sync::atomic::{AtomicU64, Ordering};

use weft_dns::Verdict;

weft_wire::labelled! {
    /// The outcome of a DNS query, which is also the metric's label.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub(crate) enum Outcome {
        /// Answered from the name table.
        Found = "found",
        /// The name exists in weft's domain, but has no record of that type.
        NoData = "no_data",
        /// The name is in weft's domain, but does not exist.
        NoName = "no_name",
        /// The query is malformed or unsupported, such as a zone transfer.
        Refused = "refused",
        /// An upstream server replied.
        Forwarded = "forwarded",
        /// No upstream server replied.
        JoinError = "unanswered",
        /// Not forwarded, because too many queries wait for upstream servers.
        Overload = "overload",
        /// Not a query.
        Ignored = "ignored",
    }
}

impl From<Verdict> for Outcome {
    fn from(verdict: Verdict) -> Self {
        match verdict {
            Verdict::Found => Self::Found,
            Verdict::NoData => Self::NoData,
            Verdict::NoName => Self::NoName,
            Verdict::Refused => Self::Refused,
        }
    }
}

/// A counter for each [`Outcome`].
#[derive(Debug, Default)]
pub(super) struct Counters([AtomicU64; Outcome::ALL.len()]);

impl Counters {
    /// Returns the number of queries with this outcome.
    pub(super) fn count(&self, outcome: Outcome) -> u64 {
        self.0[outcome as usize].load(Ordering::Relaxed)
    }

    /// Counts one query with this outcome.
    pub(super) fn add(&self, outcome: Outcome) {
        self.0[outcome as usize].fetch_add(1, Ordering::Relaxed);
    }
}
