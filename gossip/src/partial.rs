//! A run that is longer than one message, on its way from a neighbour.
//!
//! Its seal comes last, and nothing of it counts before that. So the pieces wait here, one run for each neighbour.

use crate::message::{Block, Set};
use crate::run::{Known, Run};
use crate::store::{MAX_HELD, cost};

/// The most bytes that wait for one neighbour.
const MAX_SIZE: usize = MAX_HELD / 2;
/// Ticks without a piece after which the rest is not expected any more.
const MAX_IDLE: u32 = 10;

/// The blocks of a run so far, as one.
#[derive(Debug)]
pub(crate) struct Partial {
    pub(crate) run: Run,
    since: u64,
    /// From where the next piece is to be asked for.
    pub(crate) known: Known,
    sets: Vec<(Box<str>, Option<Box<str>>, u64)>,
    size: usize,
    idle: u32,
}

impl Partial {
    /// One that `block` continues.
    pub(crate) fn before(block: &Block<'_>) -> Self {
        Self {
            run: block.run,
            since: block.since,
            known: Known { version: block.since, collected: block.collected },
            sets: Vec::new(),
            size: 0,
            idle: 0,
        }
    }

    pub(crate) fn is_continued_by(&self, block: &Block<'_>) -> bool {
        (self.run, self.known.version) == (block.run, block.since)
    }

    /// With the next piece; `None` if that is too much, or brings nothing.
    pub(crate) fn with(mut self, block: &Block<'_>) -> Option<Self> {
        for set in &block.sets {
            self.size += cost(set.key, set.value);
            self.sets.push((set.key.into(), set.value.map(Into::into), set.version));
        }
        (self.known.version, self.idle) = (block.until, 0);
        (self.size <= MAX_SIZE && block.since < block.until).then_some(self)
    }

    /// All pieces as one block.
    pub(crate) fn whole(&self) -> Block<'_> {
        let sets =
            self.sets.iter().map(|(key, value, version)| Set { key, value: value.as_deref(), version: *version });
        Block {
            run: self.run,
            collected: self.known.collected,
            since: self.since,
            until: self.known.version,
            target: self.known.version,
            sets: sets.collect(),
        }
    }

    /// A tick has passed; returns whether it is to be given up.
    pub(crate) fn is_stalled(&mut self) -> bool {
        self.idle += 1;
        self.idle > MAX_IDLE
    }
}
