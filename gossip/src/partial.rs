//! Collects a sealed run that a neighbour sends in several messages.
//!
//! The seal comes last, and none of the writes is accepted before it is checked. So the pieces wait here, one run for
//! each neighbour.

use crate::message::{Block, KeyWrite};
use crate::run::{Progress, Run};
use crate::store::{MAX_STORE_BYTES, cost};

/// The most bytes of an incomplete run that are buffered for one neighbour.
const MAX_PARTIAL_RUN_BYTES: usize = MAX_STORE_BYTES / 2;
/// The number of ticks without a new piece after which an incomplete run is discarded.
const PARTIAL_RUN_TIMEOUT_TICKS: u32 = 10;

/// The blocks of an incomplete run that have arrived so far, merged into one.
#[derive(Debug)]
pub(crate) struct PartialRun {
    pub(crate) run: Run,
    since: u64,
    /// The version reached so far, after which the next piece is requested.
    pub(crate) progress: Progress,
    writes: Vec<(Box<str>, Option<Box<str>>, u64)>,
    size: usize,
    idle_ticks: u32,
}

impl PartialRun {
    /// Creates an empty partial run that ends where `block` starts.
    pub(crate) fn starting_at(block: &Block<'_>) -> Self {
        Self {
            run: block.run,
            since: block.since,
            progress: Progress { version: block.since, collected: block.collected },
            writes: Vec::new(),
            size: 0,
            idle_ticks: 0,
        }
    }

    pub(crate) fn is_continued_by(&self, block: &Block<'_>) -> bool {
        self.run == block.run && self.progress.version == block.since
    }

    /// Appends the next block. Returns `None` if the run becomes too large, or the block does not advance its version.
    pub(crate) fn append(mut self, block: &Block<'_>) -> Option<Self> {
        for write in &block.writes {
            self.size += cost(write.key, write.value);
            self.writes.push((write.key.into(), write.value.map(Into::into), write.version));
        }
        self.progress.version = block.until;
        self.idle_ticks = 0;
        if self.size <= MAX_PARTIAL_RUN_BYTES && block.since < block.until { Some(self) } else { None }
    }

    /// Returns all pieces as one block.
    pub(crate) fn as_block(&self) -> Block<'_> {
        let writes = self.writes.iter().map(|(key, value, version)| KeyWrite {
            key,
            value: value.as_deref(),
            version: *version,
        });
        Block {
            run: self.run,
            collected: self.progress.collected,
            since: self.since,
            until: self.progress.version,
            target: self.progress.version,
            writes: writes.collect(),
        }
    }

    /// Counts one tick, and returns whether the partial run has timed out.
    pub(crate) fn is_stalled(&mut self) -> bool {
        self.idle_ticks += 1;
        self.idle_ticks > PARTIAL_RUN_TIMEOUT_TICKS
    }
}
