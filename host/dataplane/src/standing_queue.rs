//! Active queue management for the TAP: keeps competing TCP flows from filling its queue.
//!
//! The kernel limits that queue to 1,000 frames, which is up to 64 MB, and TCP fills whatever it is given. Every frame
//! then waits behind all flows' windows, and these no longer fit the processor's caches. A shorter queue would lose
//! bursts of small frames.
//!
//! The queue's length cannot be read, but a queue that does not run empty is a standing one. So one super-frame is
//! dropped for every [`BYTES_BETWEEN_DROPS`] bytes of them that are read without a break, and its sender slows down.
//!
//! Invariant: only TCP super-frames are dropped, and never those of a flow that is alone. Its socket buffer bounds its
//! queue, and no other flow would use the capacity that it gives up.

use weft_router::frames::offload::{SegmentKind, VnetHeader};

/// The bytes read from a standing queue between two drops: more than twice the largest window that Linux gives a flow
/// by default.
const BYTES_BETWEEN_DROPS: usize = 10 << 20;

/// The TCP super-frames that were read since the queue was last empty, or since the last drop.
#[derive(Debug, Default)]
pub(super) struct StandingQueue {
    bytes: usize,
    /// The ports of the first super-frame.
    first_ports: Option<[u8; 4]>,
    /// True if a later super-frame had other ports, so that several flows share the queue.
    is_shared: bool,
}

impl StandingQueue {
    /// Counts a frame that was read, and returns whether to drop it.
    pub(super) fn should_drop(&mut self, header: VnetHeader, frame: &[u8]) -> bool {
        let Some(ports) = tcp_ports(header, frame) else {
            return false;
        };
        self.is_shared |= *self.first_ports.get_or_insert(ports) != ports;
        self.bytes += frame.len();
        if self.bytes < BYTES_BETWEEN_DROPS {
            return false;
        }
        std::mem::take(self).is_shared
    }

    /// Records that the queue is empty.
    pub(super) fn record_empty(&mut self) {
        *self = Self::default();
    }
}

/// Returns both ports of a TCP super-frame. Ports distinguish flows well enough: a collision only spares a frame.
fn tcp_ports(header: VnetHeader, frame: &[u8]) -> Option<[u8; 4]> {
    if !matches!(header.segments?.kind, SegmentKind::Tcp4 | SegmentKind::Tcp6) {
        return None;
    }
    let transport = frame.get(header.checksum?.start.into()..)?;
    transport.first_chunk().copied()
}

#[cfg(test)]
mod tests {
    use weft_router::frames::offload::{PartialChecksum, Segments};

    use super::*;

    /// A hundred frames of this length reach the limit.
    const LEN: usize = BYTES_BETWEEN_DROPS.div_ceil(100);

    /// Reads 250 frames of flows that take turns, and returns the numbers of those that are dropped.
    fn dropped(kind: Option<SegmentKind>, flows: usize, empty_after: usize) -> Vec<usize> {
        let header = VnetHeader {
            checksum: Some(PartialChecksum { start: 34, offset: 16 }),
            segments: kind.map(|kind| Segments { kind, headers: 54, size: 1000 }),
        };
        let mut queue = StandingQueue::default();
        let mut frame = vec![0; LEN];
        let mut dropped = Vec::new();
        for number in 1..=250 {
            frame[35] = (number % flows) as u8;
            if queue.should_drop(header, &frame) {
                dropped.push(number);
            }
            if number % empty_after == 0 {
                queue.record_empty();
            }
        }
        dropped
    }

    #[test]
    fn only_competing_tcp_flows_lose_frames_and_only_while_the_queue_stands() {
        const NEVER: usize = usize::MAX;
        for (kind, flows, empty_after, expected) in [
            (Some(SegmentKind::Tcp4), 2, NEVER, &[100, 200][..]),
            (Some(SegmentKind::Tcp6), 7, NEVER, &[100, 200]),
            (Some(SegmentKind::Tcp4), 2, 120, &[100, 220]),
            (Some(SegmentKind::Tcp4), 2, 99, &[]),
            (Some(SegmentKind::Tcp4), 1, NEVER, &[]),
            (Some(SegmentKind::Udp), 2, NEVER, &[]),
            (None, 2, NEVER, &[]),
        ] {
            let dropped = dropped(kind, flows, empty_after);
            assert_eq!(dropped, expected, "{kind:?} {flows} {empty_after}");
        }
    }
}
