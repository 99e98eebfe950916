//! Tracks how a connection is used, so that the control side can tell a broken path from an idle one. Also counts the
//! traffic, for the metrics.
//!
//! Invariant: the data-plane threads write a flag only if it is not set, so a busy connection costs them one read.

use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

use weft_router::Usage;
use weft_wire::lane::{Lane, Lanes};

use super::PerWorker;

/// Traffic on one connection since the last check.
#[derive(Debug, Default)]
pub struct Activity {
    sent: AtomicBool,
    received: AtomicBool,
    /// The set of lanes that the sent frames' flows hash to, whether these lanes are open or not.
    lanes: AtomicU8,
    /// The totals at the last check, and whether frames were sent before it.
    checked: Mutex<(Traffic, bool)>,
    /// The number of checks left until the path is treated as lossless again.
    lossy_checks_left: AtomicU8,
    /// The number of checks for which the neighbour gets all multicast groups.
    all_groups_checks_left: AtomicU8,
    counts: PerWorker<Counts>,
    /// The highest number of packets ever missing. Late packets fill gaps, but a metric counter must not decrease.
    lost: AtomicU64,
}

#[derive(Debug, Default)]
struct Counts {
    sent_bytes: AtomicU64,
    received_bytes: AtomicU64,
    received_packets: AtomicU64,
    /// The packets that the neighbour has sent, judging by their counters.
    expected: AtomicU64,
}

/// The traffic totals of one connection. A packet is one sealed unit, which travels in one datagram or several.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Traffic {
    /// Bytes of the datagrams that were sent.
    pub sent_bytes: u64,
    /// Bytes of the authentic packets that arrived.
    pub received_bytes: u64,
    /// The number of authentic packets that arrived.
    pub received_packets: u64,
    /// The number of the neighbour's packets that did not arrive.
    pub lost_packets: u64,
}

/// The method of sending large TCP super-frames over a path. Each loss that the neighbour reports moves one step down
/// this list, and every [`LOSSY_CHECKS`] without loss move one step up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SendMode {
    /// The super-frame is sealed once and cut into pieces.
    Whole,
    /// The super-frame is sealed once and cut into pieces, and a parity piece follows.
    WithParity,
    /// Each segment is sealed separately, so that a lost datagram loses only one segment.
    Segmented,
}

/// The number of checks without loss after which a path returns to the next cheaper [`SendMode`]: half a minute, at two
/// checks a second.
const LOSSY_CHECKS: u8 = 60;
/// The number of checks in which gossip brings a new membership: about a second.
const ALL_GROUPS_CHECKS: u8 = 2;
/// A link is busy from this many bytes between two checks: 1 Mbit/s, which can fill the queue of a slow path.
const BUSY_LINK_BYTES: u64 = 64 * 1024;
/// A link is lossy if it loses more than one in this many packets. TCP loses fewer to the congestion that it causes.
const LOSSY_LINK_RATIO: u64 = 50;

impl Activity {
    /// Records that frames were sent.
    pub(super) fn record_sent(&self) {
        set_flag(&self.sent);
    }

    /// Records that a frame's flow hashes to this lane.
    pub(super) fn record_lane(&self, lane: Lane) {
        if !Lanes(self.lanes.load(Ordering::Relaxed)).contains(lane) {
            self.lanes.fetch_or(Lanes::of(lane).0, Ordering::Relaxed);
        }
    }

    /// Adds the length of sent datagrams to the total.
    pub(super) fn count_sent(&self, bytes: usize) {
        self.counts.own().sent_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Records an authentic packet whose counter exceeds the highest earlier counter by `ahead`.
    pub(super) fn record_received(&self, bytes: usize, ahead: u64) {
        set_flag(&self.received);
        let counts = self.counts.own();
        counts.received_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        counts.received_packets.fetch_add(1, Ordering::Relaxed);
        counts.expected.fetch_add(ahead, Ordering::Relaxed);
    }

    /// Returns the connection's traffic totals.
    pub fn traffic(&self) -> Traffic {
        let expected = self.counts.total(|counts| &counts.expected);
        let received_packets = self.counts.total(|counts| &counts.received_packets);
        let missing = expected.saturating_sub(received_packets);
        Traffic {
            sent_bytes: self.counts.total(|counts| &counts.sent_bytes),
            received_bytes: self.counts.total(|counts| &counts.received_bytes),
            received_packets,
            lost_packets: self.lost.fetch_max(missing, Ordering::Relaxed).max(missing),
        }
    }

    /// Records that the neighbour reported lost pieces of a packet.
    pub(super) fn record_loss(&self) {
        let checks = match self.send_mode() {
            SendMode::Whole => LOSSY_CHECKS,
            SendMode::WithParity | SendMode::Segmented => 2 * LOSSY_CHECKS,
        };
        self.lossy_checks_left.store(checks, Ordering::Relaxed);
    }

    /// Records that an interface behind the neighbour may have joined a group. Gossip will soon tell which.
    pub(super) fn record_membership(&self) {
        self.all_groups_checks_left.store(ALL_GROUPS_CHECKS, Ordering::Relaxed);
    }

    /// Returns whether the neighbour may need a multicast group that gossip has not told of yet.
    pub(super) fn may_need_any_group(&self) -> bool {
        self.all_groups_checks_left.load(Ordering::Relaxed) > 0
    }

    /// Returns the sending mode that suits recent loss.
    pub(super) fn send_mode(&self) -> SendMode {
        match self.lossy_checks_left.load(Ordering::Relaxed) {
            0 => SendMode::Whole,
            1..=LOSSY_CHECKS => SendMode::WithParity,
            _ => SendMode::Segmented,
        }
    }

    /// Returns the connection's usage since the last call, or `None` if no frames were sent and there is nothing else
    /// to report. Each call is one check.
    pub fn take(&self) -> Option<Usage> {
        for checks in [&self.lossy_checks_left, &self.all_groups_checks_left] {
            let _ = checks.try_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1));
        }

        let received = self.received.swap(false, Ordering::Relaxed);
        let now = self.traffic();
        let sent = self.sent.swap(false, Ordering::Relaxed);
        let mut checked = self.checked.lock().unwrap_or_else(PoisonError::into_inner);
        let (before, had_sent) = std::mem::replace(&mut *checked, (now, sent));

        let bytes = (now.sent_bytes + now.received_bytes) - (before.sent_bytes + before.received_bytes);
        let lost = now.lost_packets - before.lost_packets;
        let usage = Usage {
            // A host that only replies falls silent together with the path.
            is_unanswered: (sent || had_sent) && !received,
            is_lossy: lost.saturating_mul(LOSSY_LINK_RATIO) > now.received_packets - before.received_packets,
            is_busy: bytes >= BUSY_LINK_BYTES,
            lanes: Lanes(self.lanes.swap(0, Ordering::Relaxed)),
        };
        if sent || usage != Usage::default() { Some(usage) } else { None }
    }
}

fn set_flag(flag: &AtomicBool) {
    if !flag.load(Ordering::Relaxed) {
        flag.store(true, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn losses_switch_to_parity_then_to_segmenting_and_each_mode_expires() {
        let activity = Activity::default();
        assert_eq!(activity.send_mode(), SendMode::Whole);
        activity.record_loss();
        assert_eq!(activity.send_mode(), SendMode::WithParity);
        activity.record_loss();
        for expected in [SendMode::Segmented, SendMode::WithParity] {
            for _ in 0..LOSSY_CHECKS {
                assert_eq!(activity.send_mode(), expected);
                activity.take();
            }
        }
        assert_eq!(activity.send_mode(), SendMode::Whole);
    }

    #[test]
    fn gaps_in_the_counters_are_losses_unless_late_packets_fill_them() {
        let activity = Activity::default();
        for ahead in [1, 2, 0, 1] {
            activity.record_received(100, ahead);
        }
        assert_eq!(activity.traffic().lost_packets, 0);
        activity.record_received(100, 3);
        assert_eq!(activity.traffic().lost_packets, 2);
        activity.record_received(100, 0);
        let traffic = activity.traffic();
        assert_eq!((traffic.lost_packets, traffic.received_bytes), (2, 600));
    }

    #[test]
    fn a_check_reports_the_usage_since_the_previous_check() {
        let activity = Activity::default();
        assert_eq!(activity.take(), None);
        activity.record_received(100, 1);
        assert_eq!(activity.take(), None, "nobody waits for an answer");
        activity.record_sent();
        let unanswered = Usage { is_unanswered: true, ..Usage::default() };
        assert_eq!([(); 3].map(|()| activity.take()), [Some(unanswered), Some(unanswered), None]);
        activity.record_sent();
        activity.record_lane(Lane::new(2));
        activity.record_received(100_000, 2);
        let expected = Usage { is_unanswered: false, is_lossy: true, is_busy: true, lanes: Lanes(4) };
        assert_eq!(activity.take(), Some(expected));
    }
}
