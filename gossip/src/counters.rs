//! Gossip counters; each field is exported as a metric.
//!
//! Nothing that is dropped here is lost for good: gossip repeats. A count that keeps growing shows
//! which limit is hit, or that a peer sends invalid data.

/// Counts of gossip messages and rejected entries, since the [`crate::Gossip`] was created.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counters {
    /// Messages handed to the control connections.
    pub sent: u64,
    /// The total length of the sent messages, in bytes.
    pub bytes: u64,
    /// Messages from neighbours that were decoded.
    pub received: u64,
    /// Messages from neighbours that could not be decoded, or did not match their seal.
    pub undecodable: u64,
    /// Replies suppressed because the neighbour reached its per-second limit.
    pub throttled: u64,
    /// Blocks and entries rejected because they use our name or exceed a limit.
    pub refused: u64,
    /// Entries of peers that are of a kind this version does not know, malformed, or too many.
    pub ignored: u64,
}
