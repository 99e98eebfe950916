//! Tracks whether frames were recently sent to a neighbour and whether it sent anything back, to distinguish a broken
//! path from an idle one.
//!
//! Invariant: the data-plane threads write a flag only if it is not set, so a busy connection costs them one read.

use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};

/// Traffic on one connection since the last check.
#[derive(Debug, Default)]
pub struct Activity {
    sent: AtomicBool,
    received: AtomicBool,
    /// Checks until the path counts as lossless again.
    lossy: AtomicU8,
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

impl Activity {
    /// Frames were sent.
    pub(super) fn note_sent(&self) {
        note(&self.sent);
    }

    /// An authentic datagram was received.
    pub(super) fn note_received(&self) {
        note(&self.received);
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

    /// Whether the neighbour sent anything since the last call; `None` if no frames were sent to it.
    pub fn take(&self) -> Option<GotResponse> {
        let fewer = |left: u8| Some(left.saturating_sub(1));
        let _ = self
            .lossy
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, fewer);
        let received = self.received.swap(false, Ordering::Relaxed);
        let sent = self.sent.swap(false, Ordering::Relaxed);
        sent.then_some(GotResponse(received))
    }
}

/// Whether a neighbour that frames were sent to has sent anything back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GotResponse(
    /// True if it has.
    pub bool,
);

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
    fn a_look_tells_what_was_since_the_last_one() {
        let activity = Activity::default();
        assert_eq!(activity.take(), None);
        activity.note_received();
        assert_eq!(activity.take(), None, "nobody waits for an answer");
        activity.note_sent();
        assert_eq!(activity.take(), Some(GotResponse(false)));
        activity.note_sent();
        activity.note_received();
        assert_eq!(activity.take(), Some(GotResponse(true)));
        assert_eq!(activity.take(), None);
    }
}
