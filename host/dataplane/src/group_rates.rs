//! Tells the busy multicast groups from the quiet ones, which are flooded to all hosts.
//!
//! A program may join a group and get an answer to it before its kernel has even announced the membership. Flooding a
//! few frames costs next to nothing, so only a busy group is kept from the hosts that have not listed it.

use std::sync::atomic::{AtomicU8, Ordering};

use weft_wire::MacAddr;
use weft_wire::multicast::is_of_routers;

/// The number of recent frames from which a group is busy. A steady 16 frames a second reach it.
const BUSY_FRAMES: u8 = 16;

/// The number of recent frames to each group. Groups whose MACs have the same sum are counted together.
#[derive(Debug)]
pub(super) struct GroupRates([AtomicU8; 256]);

impl GroupRates {
    pub(super) const fn new() -> Self {
        Self([const { AtomicU8::new(0) }; 256])
    }

    /// Counts a frame, and returns whether only the listeners of its group get it.
    pub(super) fn count(&self, group: MacAddr) -> bool {
        // Each new interface writes to the routers, which would add up in a large network.
        if is_of_routers(group) {
            return true;
        }
        let recent = &self.0[usize::from(group.to_bytes().into_iter().fold(0, u8::wrapping_add))];
        let frames = recent.load(Ordering::Relaxed);
        if frames < 4 * BUSY_FRAMES {
            recent.store(frames + 1, Ordering::Relaxed);
        }
        frames >= BUSY_FRAMES
    }

    /// Halves all numbers. Call this twice a second.
    pub(super) fn age(&self) {
        for recent in &self.0 {
            recent.store(recent.load(Ordering::Relaxed) / 2, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_is_pruned_after_its_first_frames_and_a_quiet_group_beside_it_never() {
        let [stream, quiet] = [1, 2].map(|last| MacAddr::from_bytes([1, 0, 0x5e, 1, 1, last]));
        let rates = GroupRates::new();
        let mut flooded = 0;
        for _ in 0..10 {
            flooded += (0..25).filter(|_| !rates.count(stream)).count();
            assert!((0..5).all(|_| !rates.count(quiet)));
            rates.age();
        }
        assert!(flooded < 25, "{flooded}");
    }
}
