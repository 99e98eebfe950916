//! Whether whoever answers for a gateway's outer address may be another of its hosts. That is no conflict, so the address
//! is then taken without asking the LAN, and a failover does not wait.

use std::time::{Duration, Instant};

use weft_desired::GatewayTrouble;
use weft_gossip::CarrierEntry;

/// How long a host that has carried a gateway may still answer for its address.
const LINGER_TIME: Duration = Duration::from_secs(15);
/// A host that carries a gateway for this long has found its address free.
const PROBE_TIME: Duration = Duration::from_secs(5);

/// What a host has seen of the others that carry a gateway.
#[derive(Debug, Default)]
pub(super) struct Holder {
    /// Since when one of them does.
    carried_since: Option<Instant>,
    rival_until: Option<Instant>,
}

impl Holder {
    /// Takes in this host's trouble, and what the others within reach say.
    pub(super) fn review<'a>(
        &mut self,
        own: Option<&GatewayTrouble>,
        others: impl Iterator<Item = &'a CarrierEntry>,
        now: Instant,
    ) {
        let mut is_carried = false;
        let mut is_suspect = own.is_some_and(GatewayTrouble::is_conflict);
        for other in others {
            is_carried |= other.carries;
            is_suspect |= other.trouble.as_deref().is_some_and(|text| GatewayTrouble::from_wire(text).is_conflict());
        }
        self.carried_since = is_carried.then(|| self.carried_since.unwrap_or(now));
        // A host that was cut off finds the address in use by the one that has taken over.
        if self.carried_since.is_some_and(|since| !is_suspect || since + PROBE_TIME <= now) {
            self.rival_until = Some(now + LINGER_TIME);
        } else if is_suspect {
            self.rival_until = None;
        }
    }

    pub(super) fn may_be_rival(&self, now: Instant) -> bool {
        self.rival_until.is_some_and(|until| now < until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn after_a_conflict_only_a_host_that_has_kept_the_address_explains_it() {
        let (mut holder, start) = (Holder::default(), crate::Now::for_test().instant);
        let in_use = GatewayTrouble::AddressInUse { place: "192.0.2.9 on eth0".to_owned() };
        let mut may_be_rival = |seconds, own, carries| {
            let now = start + Duration::from_secs(seconds);
            let other = CarrierEntry { ready: true, carries, since: 0, trouble: None };
            holder.review(own, [&other].into_iter(), now);
            holder.may_be_rival(now)
        };
        let conflict = Some(&in_use);
        assert!(!may_be_rival(0, None, false));
        assert!(!may_be_rival(1, conflict, true), "the other one is still asking");
        assert!(may_be_rival(6, conflict, true));
        assert!(may_be_rival(20, None, false), "its address lingers");
        assert!(!may_be_rival(21, None, false));
    }
}
