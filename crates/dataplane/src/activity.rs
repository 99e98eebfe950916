//! Tracks how a connection is used, so that the control side can tell a broken path from an idle one. Also counts the
//! traffic, for the metrics.
//!
//! Invariant: the data-plane threads write a flag only if it is not set, so a busy connection costs them one read.

use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

use weft_router::Usage;
use weft_wire::lane::{Lane, Lanes};

/// Traffic on one connection since the last check.
#[derive(Debug, Default)]
pub struct Activity {
    sent: AtomicBool,
    received: AtomicBool,
    /// The lanes that frames belonged on.
    lanes: AtomicU8,
    /// The totals at the last check, and whether frames were sent before it.
    checked: Mutex<(Traffic, bool)>,
    /// Checks until the path counts as lossless again.
    lossy: AtomicU8,
    sent_bytes: OwnLine<AtomicU64>,
    arrivals: OwnLine<Arrivals>,
}

/// Keeps what senders write and what receivers write in different cache lines.
#[derive(Debug, Default)]
#[repr(align(64))]
struct OwnLine<T>(T);

#[derive(Debug, Default)]
struct Arrivals {
    bytes: AtomicU64,
    packets: AtomicU64,
    /// The packets that the neighbour has sent, judging by their counters.
    expected: AtomicU64,
    /// The most that were ever missing. Late packets make up for others, and a counter must not go back.
    lost: AtomicU64,
}

/// The totals of one connection. A packet is what is sealed at once, in one datagram or several.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Traffic {
    /// Bytes of the datagrams that were sent.
    pub sent_bytes: u64,
    /// Bytes of the authentic packets that arrived.
    pub received_bytes: u64,
    /// How many of those there were.
    pub received_packets: u64,
    /// How many of the neighbour's packets did not arrive.
    pub lost_packets: u64,
}

/// How large TCP super-frames are sent over a path. Each loss the neighbour reports moves one step down this list, and
/// every [`LOSSY_CHECKS`] without loss move one step up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Sending {
    /// Sealed once, in pieces.
    Whole,
    /// The same, followed by a parity piece.
    WithParity,
    /// Frame by frame, so that a lost datagram costs nothing else.
    Segmented,
}

/// At two checks a second, half a minute.
const LOSSY_CHECKS: u8 = 60;
/// Bytes between two checks that can fill the queue of a slow path: 1 Mbit/s.
const BUSY: u64 = 64 * 1024;
/// TCP loses fewer than one in so many packets to congestion of its own making.
const SUSPICIOUS: u64 = 50;

impl Activity {
    /// Frames were sent.
    pub(super) fn note_sent(&self) {
        note(&self.sent);
    }

    /// A frame belongs on this lane.
    pub(super) fn note_lane(&self, lane: Lane) {
        if !Lanes(self.lanes.load(Ordering::Relaxed)).contains(lane) {
            self.lanes.fetch_or(Lanes::of(lane).0, Ordering::Relaxed);
        }
    }

    /// Datagrams of so many bytes were sent.
    pub(super) fn count_sent(&self, bytes: usize) {
        self.sent_bytes.0.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// An authentic packet was received, whose counter is `ahead` of the newest one before it.
    pub(super) fn note_received(&self, bytes: usize, ahead: u64) {
        note(&self.received);
        let add = |total: &AtomicU64, more| total.fetch_add(more, Ordering::Relaxed);
        add(&self.arrivals.0.bytes, bytes as u64);
        add(&self.arrivals.0.packets, 1);
        add(&self.arrivals.0.expected, ahead);
    }

    /// The totals so far.
    pub fn traffic(&self) -> Traffic {
        let (arrivals, read) = (&self.arrivals.0, |total: &AtomicU64| total.load(Ordering::Relaxed));
        let (expected, received_packets) = (read(&arrivals.expected), read(&arrivals.packets));
        let missing = expected.saturating_sub(received_packets);
        Traffic {
            sent_bytes: read(&self.sent_bytes.0),
            received_bytes: read(&arrivals.bytes),
            received_packets,
            lost_packets: arrivals.lost.fetch_max(missing, Ordering::Relaxed).max(missing),
        }
    }

    /// The neighbour missed some pieces of a packet.
    pub(super) fn note_loss(&self) {
        let checks = match self.sending() {
            Sending::Whole => LOSSY_CHECKS,
            Sending::WithParity | Sending::Segmented => 2 * LOSSY_CHECKS,
        };
        self.lossy.store(checks, Ordering::Relaxed);
    }

    /// The sending mode that suits recent loss.
    pub(super) fn sending(&self) -> Sending {
        match self.lossy.load(Ordering::Relaxed) {
            0 => Sending::Whole,
            1..=LOSSY_CHECKS => Sending::WithParity,
            _ => Sending::Segmented,
        }
    }

    /// The usage since the last call; `None` if there was none to speak of.
    pub fn take(&self) -> Option<Usage> {
        let fewer = |left: u8| Some(left.saturating_sub(1));
        let _ = self.lossy.fetch_update(Ordering::Relaxed, Ordering::Relaxed, fewer);
        let received = self.received.swap(false, Ordering::Relaxed);
        let (now, sent) = (self.traffic(), self.sent.swap(false, Ordering::Relaxed));
        let mut checked = self.checked.lock().unwrap_or_else(PoisonError::into_inner);
        let (before, had_sent) = std::mem::replace(&mut *checked, (now, sent));
        let bytes = |at: Traffic| at.sent_bytes + at.received_bytes;
        let lost = now.lost_packets - before.lost_packets;
        let usage = Usage {
            // A host that only replies falls silent together with the path.
            is_unanswered: (sent || had_sent) && !received,
            is_lossy: lost.saturating_mul(SUSPICIOUS) > now.received_packets - before.received_packets,
            is_busy: bytes(now) - bytes(before) >= BUSY,
            lanes: Lanes(self.lanes.swap(0, Ordering::Relaxed)),
        };
        (sent || usage != Usage::default()).then_some(usage)
    }
}

fn note(flag: &AtomicBool) {
    if !flag.load(Ordering::Relaxed) {
        flag.store(true, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn losses_bring_parity_and_then_segments_each_for_a_while() {
        let activity = Activity::default();
        assert_eq!(activity.sending(), Sending::Whole);
        activity.note_loss();
        assert_eq!(activity.sending(), Sending::WithParity);
        activity.note_loss();
        for expected in [Sending::Segmented, Sending::WithParity] {
            for _ in 0..LOSSY_CHECKS {
                assert_eq!(activity.sending(), expected);
                activity.take();
            }
        }
        assert_eq!(activity.sending(), Sending::Whole);
    }

    #[test]
    fn gaps_in_the_counters_are_losses_unless_late_packets_fill_them() {
        let activity = Activity::default();
        for ahead in [1, 2, 0, 1] {
            activity.note_received(100, ahead);
        }
        assert_eq!(activity.traffic().lost_packets, 0);
        activity.note_received(100, 3);
        assert_eq!(activity.traffic().lost_packets, 2);
        activity.note_received(100, 0);
        let traffic = activity.traffic();
        assert_eq!((traffic.lost_packets, traffic.received_bytes), (2, 600));
    }

    #[test]
    fn a_look_tells_what_was_since_the_last_one() {
        let activity = Activity::default();
        assert_eq!(activity.take(), None);
        activity.note_received(100, 1);
        assert_eq!(activity.take(), None, "nobody waits for an answer");
        activity.note_sent();
        let unanswered = Usage { is_unanswered: true, ..Usage::default() };
        assert_eq!([(); 3].map(|()| activity.take()), [Some(unanswered), Some(unanswered), None]);
        activity.note_sent();
        activity.note_lane(Lane::new(2));
        activity.note_received(100_000, 2);
        let (is_lossy, is_busy, lanes) = (true, true, Lanes(4));
        assert_eq!(activity.take(), Some(Usage { is_unanswered: false, is_lossy, is_busy, lanes }));
    }
}
