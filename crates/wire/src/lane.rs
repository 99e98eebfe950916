//! Lanes: the UDP flows from one neighbour to another.
//!
//! The main lane leaves from the router's port, and each other lane from a port of its own, so that the underlay and
//! the receiver's kernel spread them over uplinks, queues and processors.

use serde::{Deserialize, Serialize};

/// One of the UDP flows to a neighbour.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Lane(u8);

impl Lane {
    /// How many there are, the main one included.
    pub const COUNT: u8 = 8;
    /// The one that every neighbour has, and that heartbeats take.
    pub const MAIN: Self = Self(0);

    /// The lane with this number, modulo [`Self::COUNT`].
    pub const fn new(number: u8) -> Self {
        Self(number % Self::COUNT)
    }

    /// All of them, the main one first.
    pub fn all() -> impl Iterator<Item = Self> {
        (0..Self::COUNT).map(Self)
    }

    /// Its place in [`Self::all`].
    pub const fn number(self) -> u8 {
        self.0
    }
}

/// A set of lanes, as one bit for each.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Lanes(pub u8);

impl Lanes {
    /// The empty set.
    pub const NONE: Self = Self(0);
    /// All but the main one.
    pub const FURTHER: Self = Self(!1);

    /// Whether the set has this lane.
    pub const fn contains(self, lane: Lane) -> bool {
        self.0 & Self::of(lane).0 != 0
    }

    /// The set of one lane.
    pub const fn of(lane: Lane) -> Self {
        Self(1 << lane.0)
    }

    /// The union.
    #[must_use]
    pub const fn with(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// The difference.
    #[must_use]
    pub const fn without(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    /// Its lanes, in order.
    pub fn iter(self) -> impl Iterator<Item = Lane> {
        Lane::all().filter(move |lane| self.contains(*lane))
    }
}
