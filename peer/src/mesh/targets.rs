//! Counts the other peers among the targets: the allocator divides the first ring among a majority of them.
//!
//! A list shared by all hosts includes each host's own name, and a peer may be listed twice.

use std::collections::BTreeSet;

use weft_router::{Target, TargetState, TargetStatus};
use weft_wire::PeerName;

/// The number of other peers that the targets lead to.
#[derive(Debug, Default)]
pub(crate) struct TargetCount {
    /// The targets that led to this peer itself when they were last dialled.
    ours: BTreeSet<Target>,
    /// The number of other peers that was last reported to the allocator.
    others: Option<usize>,
}

impl TargetCount {
    /// Counts the other peers among the targets. Returns the number if it has changed.
    pub(super) fn count(&mut self, us: PeerName, targets: &[TargetStatus]) -> Option<usize> {
        self.ours.retain(|ours| targets.iter().any(|status| status.target == *ours));
        for status in targets {
            match status.state {
                TargetState::Suspended => self.ours.insert(status.target.clone()),
                TargetState::Connected => self.ours.remove(&status.target),
                // Nothing new is known until the dial has a result.
                TargetState::Waiting | TargetState::Dialling => continue,
            };
        }

        let others: Vec<_> =
            targets.iter().filter(|status| !self.ours.contains(&status.target) && status.peer != Some(us)).collect();
        let known: BTreeSet<PeerName> = others.iter().filter_map(|status| status.peer).collect();
        let unknown = others.iter().filter(|status| status.peer.is_none()).count();
        let count = known.len() + unknown;
        if self.others == Some(count) {
            return None;
        }
        self.others = Some(count);
        Some(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(number: u8) -> PeerName {
        PeerName::from_bytes([2, 0, 0, 0, 0, number])
    }

    fn target(text: &str, state: TargetState, peer: Option<PeerName>) -> TargetStatus {
        TargetStatus { target: text.parse().unwrap(), state, peer, last_error: None, retry_at: None }
    }

    #[test]
    fn targets_that_lead_to_this_peer_or_repeat_a_peer_are_not_counted() {
        let us = name(1);
        let mut counter = TargetCount::default();
        let mut targets = vec![
            target("host1", TargetState::Dialling, None),
            target("host2", TargetState::Waiting, None),
            target("host3", TargetState::Waiting, None),
        ];
        assert_eq!(counter.count(us, &targets), Some(3));
        targets[0].state = TargetState::Suspended;
        assert_eq!(counter.count(us, &targets), Some(2));
        // The target is dialled again, in case another peer has the address by now.
        targets[0].state = TargetState::Dialling;
        assert_eq!(counter.count(us, &targets), None);
        targets[1] = target("host2", TargetState::Connected, Some(name(2)));
        targets.push(target("10.0.0.2", TargetState::Connected, Some(name(2))));
        assert_eq!(counter.count(us, &targets), None);
        targets[0] = target("host1", TargetState::Connected, Some(name(4)));
        assert_eq!(counter.count(us, &targets), Some(3));
        assert_eq!(counter.count(us, &[]), Some(0));
    }
}
