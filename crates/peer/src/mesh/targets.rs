//! Counts the other peers among the targets: the allocator divides the first ring among a majority of them.
//!
//! A list shared by all hosts includes each host's own name, and a peer may be listed twice.

use std::collections::BTreeSet;

use weft_router::{Target, TargetState, TargetStatus};
use weft_wire::PeerName;

/// How many other peers the targets lead to.
#[derive(Debug, Default)]
pub(crate) struct TargetCount {
    /// Targets that led to ourselves when they were last dialled.
    ours: BTreeSet<Target>,
    /// How many others the allocator knows of.
    others: Option<usize>,
}

impl TargetCount {
    /// The number of other peers, if it has changed.
    pub(super) fn count(&mut self, us: PeerName, targets: &[TargetStatus]) -> Option<usize> {
        self.ours.retain(|ours| targets.iter().any(|t| t.target == *ours));
        for status in targets {
            match status.state {
                TargetState::Suspended => self.ours.insert(status.target.clone()),
                TargetState::Connected => self.ours.remove(&status.target),
                // Nothing new is known until the dial has a result.
                TargetState::Waiting | TargetState::Dialling => continue,
            };
        }
        let others = targets.iter().filter(|t| !self.ours.contains(&t.target));
        let others: Vec<_> = others.filter(|t| t.peer != Some(us)).collect();
        let known: BTreeSet<PeerName> = others.iter().filter_map(|t| t.peer).collect();
        let unknown = others.iter().filter(|t| t.peer.is_none()).count();
        let others = known.len() + unknown;
        (self.others.replace(others) != Some(others)).then_some(others)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_leads_to_us_and_what_leads_to_a_peer_twice_does_not_count() {
        let name = |n| PeerName::from_bytes([2, 0, 0, 0, 0, n]);
        let target = |text: &str, state, peer| TargetStatus {
            target: text.parse().unwrap(),
            state,
            peer,
            last_error: None,
            retry_at: None,
        };
        let (us, mut told) = (name(1), TargetCount::default());
        let mut targets = vec![
            target("host1", TargetState::Dialling, None),
            target("host2", TargetState::Waiting, None),
            target("host3", TargetState::Waiting, None),
        ];
        assert_eq!(told.count(us, &targets), Some(3));
        targets[0].state = TargetState::Suspended;
        assert_eq!(told.count(us, &targets), Some(2));
        // It is dialled again, in case the address is another's by now.
        targets[0].state = TargetState::Dialling;
        assert_eq!(told.count(us, &targets), None);
        targets[1] = target("host2", TargetState::Connected, Some(name(2)));
        targets.push(target("10.0.0.2", TargetState::Connected, Some(name(2))));
        assert_eq!(told.count(us, &targets), None);
        targets[0] = target("host1", TargetState::Connected, Some(name(4)));
        assert_eq!(told.count(us, &targets), Some(3));
        assert_eq!(told.count(us, &[]), Some(0));
    }
}
