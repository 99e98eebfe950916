//! How queries end, and how many ended in each way.

use std::sync::atomic::{AtomicU64, Ordering};

use weft_dns::Verdict;

weft_wire::labelled! {
    /// How a query ended; the metric's label.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub(crate) enum Outcome {
        /// Answered from the name table.
        Found = "found",
        /// A name of ours without a record of that type.
        NoData = "no_data",
        /// A name that would be ours, but nobody has it.
        NoName = "no_name",
        /// Not something we answer: malformed, a zone transfer.
        Refused = "refused",
        /// An upstream server replied.
        Forwarded = "forwarded",
        /// No upstream server replied.
        Unanswered = "unanswered",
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

/// One number for each [`Outcome`].
#[derive(Debug, Default)]
pub(super) struct Counters([AtomicU64; Outcome::ALL.len()]);

impl Counters {
    /// How many ended like this.
    pub(super) fn count(&self, outcome: Outcome) -> u64 {
        self.0[outcome as usize].load(Ordering::Relaxed)
    }

    /// One more ended like this.
    pub(super) fn add(&self, outcome: Outcome) {
        self.0[outcome as usize].fetch_add(1, Ordering::Relaxed);
    }
}
