//! Decides whether a machine that answers for a gateway's outer address may be another candidate for that gateway. That
//! is no conflict, so the address is then taken without probing the LAN, and a failover does not wait.

use std::time::{Duration, Instant};

use weft_gossip::GatewayEntry;
use weft_rules::GatewayFault;

/// The time for which a formerly active host may still answer for the gateway's address.
const ADDRESS_LINGER_TIME: Duration = Duration::from_secs(15);
/// The time after which an active host must have probed the LAN and found the gateway's address free.
const ADDRESS_PROBE_TIME: Duration = Duration::from_secs(5);

/// The evidence that another candidate holds a gateway's outer address.
#[derive(Debug, Default)]
pub(super) struct AddressHolder {
    /// The time since which some other candidate has been active.
    other_active_since: Option<Instant>,
    /// The time until which an answer for the address is attributed to another candidate.
    rival_until: Option<Instant>,
}

impl AddressHolder {
    /// Updates the evidence from this host's own error and the entries of the other reachable candidates.
    pub(super) fn update<'a>(
        &mut self,
        own: Option<&GatewayFault>,
        others: impl Iterator<Item = &'a GatewayEntry>,
        now: Instant,
    ) {
        let mut is_other_active = false;
        let mut has_conflict = own.is_some_and(GatewayFault::is_conflict);
        for other in others {
            is_other_active |= other.is_active;
            has_conflict |= other.error.as_deref().is_some_and(|text| GatewayFault::from_wire(text).is_conflict());
        }
        self.other_active_since = if is_other_active { self.other_active_since.or(Some(now)) } else { None };

        // A host that was cut off finds the address in use by the one that has taken over.
        if self.other_active_since.is_some_and(|since| !has_conflict || since + ADDRESS_PROBE_TIME <= now) {
            self.rival_until = Some(now + ADDRESS_LINGER_TIME);
        } else if has_conflict {
            self.rival_until = None;
        }
    }

    /// Returns whether a machine that answers for the address may be another candidate.
    pub(super) fn may_be_rival(&self, now: Instant) -> bool {
        self.rival_until.is_some_and(|until| now < until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_conflict_is_attributed_to_another_candidate_only_after_it_has_stayed_active() {
        let mut holder = AddressHolder::default();
        let start = crate::Now::for_test().instant;
        let in_use = GatewayFault::AddressInUse { place: "192.0.2.9 on eth0".to_owned() };
        let mut may_be_rival = |seconds, own, carries| {
            let now = start + Duration::from_secs(seconds);
            let other = GatewayEntry { ready: true, is_active: carries, since: 0, error: None };
            holder.update(own, [&other].into_iter(), now);
            holder.may_be_rival(now)
        };
        let conflict = Some(&in_use);
        assert!(!may_be_rival(0, None, false));
        assert!(!may_be_rival(1, conflict, true), "the other candidate is still probing");
        assert!(may_be_rival(6, conflict, true));
        assert!(may_be_rival(20, None, false), "its address lingers");
        assert!(!may_be_rival(21, None, false));
    }
}
