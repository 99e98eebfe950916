//! The readable form of an address pool: its ring, its allocations and the promises of this host.
//!
//! The state file has these as one string with a checksum, because the release before reads nothing else. This
//! form is for `weft state`, and for people who write a state file by hand.
//!
//! Invariant: the readable form of a saved pool makes the same pool again.

use serde::{Deserialize, Serialize};
use thiserror::Error;
use weft_ipam::{Acceptor, Addr, Allocation, Decree, Entry, Quarantine, Saved, SavedRing, Subnet, Votes};
use weft_wire::PeerName;

/// Why a readable form does not make a pool.
#[derive(Debug, PartialEq, Eq, Error)]
pub enum Misfit {
    /// A range does not end where the next one begins.
    #[error("the range from {first} does not end at {last}: each ends where the next one begins")]
    End {
        /// Its first address.
        first: Addr,
        /// Its last address by the text.
        last: Addr,
    },
    /// The promises of this host are missing.
    #[error("its `promises` are missing, and without them two hosts may get one range")]
    Promises,
}

/// An address pool.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Pool {
    range: Subnet,
    /// The host whose state it is.
    peer: PeerName,
    allocations: Vec<Allocation>,
    quarantines: Vec<Quarantine>,
    /// The entries of the ring, which are left out there.
    ranges: Vec<Range>,
    ring: Option<SavedRing>,
    /// Left out of what people edit: if a promise is lost, the consensus is broken.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub promises: Option<Promises>,
}

/// Who owns a part of the pool.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Range {
    first: Addr,
    last: Addr,
    entry: Entry,
}

/// What this host promised and accepted in votes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Promises {
    /// In the bootstrap.
    founding: Acceptor<Decree>,
    /// As an elector.
    takeover: Votes,
}

impl Pool {
    /// The readable form of a saved pool.
    pub fn new(saved: Saved) -> Self {
        let mut ring = saved.ring;
        let entries = ring.as_mut().map(|ring| std::mem::take(&mut ring.entries));
        let entries = entries.unwrap_or_default();
        let ends = ends(entries.iter().map(|(first, _)| *first), saved.pool);
        let ranges =
            entries.iter().zip(ends).map(|((first, entry), last)| Range { first: *first, last, entry: *entry });
        Self {
            range: saved.pool,
            peer: saved.us,
            allocations: saved.allocations,
            quarantines: saved.quarantines,
            ranges: ranges.collect(),
            ring,
            promises: Some(Promises { founding: saved.acceptor, takeover: saved.votes }),
        }
    }

    /// The pool as the allocator takes it.
    ///
    /// # Errors
    /// Something in it is invalid by itself. Whether the ring is valid, the allocator checks.
    pub fn saved(&self) -> Result<Saved, Misfit> {
        let ends = ends(self.ranges.iter().map(|range| range.first), self.range);
        let mut ranges = self.ranges.iter().zip(ends);
        if let Some((Range { first, last, .. }, _)) = ranges.find(|(range, end)| range.last != *end) {
            let (first, last) = (*first, *last);
            return Err(Misfit::End { first, last });
        }
        let entries = self.ranges.iter().map(|range| (range.first, range.entry));
        let entries = entries.collect();
        let promises = self.promises.clone().ok_or(Misfit::Promises)?;
        Ok(Saved {
            us: self.peer,
            pool: self.range,
            ring: self.ring.clone().map(|ring| SavedRing { entries, ..ring }),
            allocations: self.allocations.clone(),
            acceptor: promises.founding,
            votes: promises.takeover,
            quarantines: self.quarantines.clone(),
        })
    }
}

/// The last address of each range of a pool, from their first ones.
fn ends(firsts: impl Iterator<Item = Addr>, pool: Subnet) -> impl Iterator<Item = Addr> {
    let behind = pool.first().to_bits().wrapping_add(pool.size());
    let after = firsts.skip(1).map(Addr::to_bits).chain([behind]);
    after.map(|next| Addr::from_bits(next.wrapping_sub(1)))
}
