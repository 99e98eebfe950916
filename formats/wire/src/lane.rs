//! Lanes: the UDP flows from one neighbour to another.
//!
//! The main lane leaves from the router's port, and each other lane from a port of its own, so that the underlay and
//! the receiver's kernel spread them over uplinks, queues and processors.

use serde::{Deserialize, Serialize};

/// One of the UDP flows to a neighbour.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Lane(u8);

impl Lane {
    /// The number of lanes to a neighbour, including the main lane.
    pub const COUNT: u8 = 8;
    /// The lane that every neighbour has, and that heartbeats take.
    pub const MAIN: Self = Self(0);
    /// The factor of Fibonacci hashing. The highest bits of its product with the sum of a flow's addresses and ports
    /// are the flow's lane.
    pub const HASH_FACTOR: u32 = 0x9e37_79b9;

    /// Returns the lane with this number, modulo [`Self::COUNT`].
    pub const fn new(number: u8) -> Self {
        Self(number % Self::COUNT)
    }

    /// Returns all lanes, the main lane first.
    pub fn all() -> impl Iterator<Item = Self> {
        (0..Self::COUNT).map(Self)
    }

    /// Returns the lane's number, which is 0 for the main lane.
    pub const fn number(self) -> u8 {
        self.0
    }
}

/// A set of lanes, as one bit for each.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Lanes(pub u8);

impl Lanes {
    /// The empty set of lanes.
    pub const NONE: Self = Self(0);
    /// The set of all lanes except the main lane.
    pub const ALL_BUT_MAIN: Self = Self(!1);

    /// Returns whether the set contains this lane.
    pub const fn contains(self, lane: Lane) -> bool {
        self.0 & Self::of(lane).0 != 0
    }

    /// Returns the set that contains only this lane.
    pub const fn of(lane: Lane) -> Self {
        Self(1 << lane.0)
    }

    /// Returns the lanes that are in either set.
    #[must_use]
    pub const fn with(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Returns the lanes of this set that are not in `other`.
    #[must_use]
    pub const fn without(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    /// Returns the lanes in the set, in order.
    pub fn iter(self) -> impl Iterator<Item = Lane> {
        Lane::all().filter(move |lane| self.contains(*lane))
    }
}
