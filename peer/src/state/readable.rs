//! The readable form of an address pool: its ring, its allocations and the promises of this host.
//!
//! The state file has these as one string with a checksum, because the release before reads nothing else. This
//! form is for `weft debug state`, and for people who write a state file by hand.
//!
//! Invariant: converting a saved pool to the readable form and back gives the same pool.

use serde::{Deserialize, Serialize};
use thiserror::Error;
use weft_ipam::{Acceptor, Addr, Allocation, Decree, Entry, Quarantine, SavedPool, SavedRing, Subnet, Votes};
use weft_wire::PeerName;

/// An error that prevents converting a readable form to a pool.
#[derive(Debug, PartialEq, Eq, Error)]
pub enum ReadablePoolError {
    /// A range does not end where the next one begins.
    #[error("the range from {first} does not end at {last}: each ends where the next one begins")]
    End {
        /// The first address of the range.
        first: Addr,
        /// The last address of the range, as the text gives it.
        last: Addr,
    },
    /// The promises of this host are missing.
    #[error("its `promises` are missing, and without them two hosts may get one range")]
    Promises,
}

/// An address pool in the form that people read and edit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Pool {
    range: Subnet,
    /// The host that this state belongs to.
    peer: PeerName,
    allocations: Vec<Allocation>,
    quarantines: Vec<Quarantine>,
    /// The entries of the ring. The field `ring` leaves them out.
    ranges: Vec<Range>,
    ring: Option<SavedRing>,
    /// This host's consensus promises. They are left out of the text that people edit, since losing one would break the
    /// consensus.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub promises: Option<Promises>,
}

/// A part of the pool, with the ring entry that names its owner.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Range {
    first: Addr,
    last: Addr,
    entry: Entry,
}

/// The proposals that this host has promised and accepted in consensus rounds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Promises {
    /// This host's acceptor state in the bootstrap.
    founding: Acceptor<Decree>,
    /// This host's votes on takeovers, as an elector.
    takeover: Votes,
}

impl Pool {
    /// Converts a saved pool to its readable form.
    pub fn new(saved: SavedPool) -> Self {
        let mut ring = saved.ring;
        let entries = ring.as_mut().map_or_default(|ring| std::mem::take(&mut ring.entries));
        let lasts = last_addresses(entries.iter().map(|(first, _)| *first), saved.pool);
        let ranges =
            entries.iter().zip(lasts).map(|((first, entry), last)| Range { first: *first, last, entry: *entry });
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

    /// Converts the readable form to the allocator's.
    ///
    /// # Errors
    /// Fails if the ranges do not adjoin, or the promises are missing. The allocator checks whether the ring is valid.
    pub fn saved(&self) -> Result<SavedPool, ReadablePoolError> {
        let lasts = last_addresses(self.ranges.iter().map(|range| range.first), self.range);
        for (range, expected) in self.ranges.iter().zip(lasts) {
            if range.last != expected {
                return Err(ReadablePoolError::End { first: range.first, last: range.last });
            }
        }

        let entries = self.ranges.iter().map(|range| (range.first, range.entry)).collect();
        let promises = self.promises.clone().ok_or(ReadablePoolError::Promises)?;
        Ok(SavedPool {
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

/// Returns the last address of each range of a pool, given the first address of each.
fn last_addresses(firsts: impl Iterator<Item = Addr>, pool: Subnet) -> impl Iterator<Item = Addr> {
    let past_pool = pool.first().to_bits().wrapping_add(pool.size());
    let next_firsts = firsts.skip(1).map(Addr::to_bits).chain([past_pool]);
    next_firsts.map(|next| Addr::from_bits(next.wrapping_sub(1)))
}
