//! The messages of electors, and their wire format.
//!
//! The field `number` is the number of the decision under way, one more than have been made. Requests are repeated
//! until they are answered, so any message may get lost.

use weft_wire::Malformed;
use weft_wire::codec::Writer;

use crate::addr::Addr;
use crate::codec::{Field, Input, fields, unexpected, unknown, variants, write_list};
use crate::decision::{Decision, MAX_PEERS_PER_TAKEOVER, MAX_RANGES_PER_TAKEOVER};
use crate::digest::Digest;
use crate::paxos::Ballot;
use crate::ring::MAX_ELECTORS;

/// A message to or from an elector.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ElectorMessage {
    /// Asks an elector to acknowledge the sender's ranges.
    RenewLease { renewal: RenewLease },
    /// Acknowledges a renewal. `wants_addresses` asks the owner to report the addresses that it has in use.
    Acked { nonce: u32, wants_addresses: bool },
    /// Refuses a renewal, because a decision is under way that may take over the owner's ranges or change the electors.
    Refused { nonce: u32 },
    /// Reports the addresses in use at the sender. `mark` is their hash.
    Used { mark: u64, addrs: Vec<Addr> },
    /// Asks an elector to promise to accept nothing below this ballot, and to send its ring if that has another digest.
    Prepare { number: u32, ballot: Ballot, digest: Digest },
    /// An elector's promise, with the decision that it accepted before, if any.
    Promise { number: u32, ballot: Ballot, accepted: Option<(Ballot, Decision)> },
    /// Asks an elector to accept a decision.
    Accept { number: u32, ballot: Ballot, decision: Decision },
    /// Confirms that the sender accepted the decision, with the addresses that the peers to be taken over had in use.
    Accepted { number: u32, ballot: Ballot, used: Vec<Addr> },
    /// Rejects a ballot because the sender has promised a higher one.
    Outbid { number: u32, ballot: Ballot, promised: Ballot },
}

/// A request to renew a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RenewLease {
    pub(crate) nonce: u32,
    /// The digest of the sender's ranges and of the electors, according to the sender's ring.
    pub(crate) digest: Digest,
    /// True if the sender lacks a lease on part of its ranges. An elector whose ring differs then replies with that
    /// ring.
    pub(crate) urgent: bool,
    /// True if the sender is willing to become an elector.
    pub(crate) willing: bool,
    /// A hash of the addresses in use at the sender.
    pub(crate) mark: u64,
}

variants! { ElectorMessage, "kind of an elector's message",
    1 RenewLease { renewal }
    2 Acked { nonce, wants_addresses }
    3 Refused { nonce }
    4 Used { mark, addrs }
    5 Prepare { number, ballot, digest }
    6 Promise { number, ballot, accepted }
    7 Accept { number, ballot, decision }
    8 Accepted { number, ballot, used }
    9 Outbid { number, ballot, promised }
}

fields! { RenewLease { nonce, digest, urgent, willing, mark } }

impl Field for Decision {
    fn write(&self, w: &mut Writer) {
        write_list(&self.taken, w);
        w.peer(self.new_owner);
        write_list(&self.electors, w);
        write_list(&self.spans, w);
    }

    fn read(input: &mut Input<'_>, _: &'static str) -> Result<Self, Malformed> {
        let decision = Self {
            taken: input.list(MAX_PEERS_PER_TAKEOVER, "peers taken over")?,
            new_owner: input.read("new owner")?,
            electors: input.list(MAX_ELECTORS, "electors")?,
            spans: input.list(MAX_RANGES_PER_TAKEOVER, "ranges taken over")?,
        };
        if decision.electors.is_empty() {
            return Err(unknown("electors", 0));
        }
        let mut previous_last = None;
        for (first, last) in &decision.spans {
            if last < first || previous_last >= Some(first) {
                return Err(unexpected("order of ranges taken over", *first));
            }
            previous_last = Some(last);
        }
        Ok(decision)
    }
}

#[cfg(test)]
pub(super) fn samples(ring: crate::RingId, digest: Digest, [first, last]: [Addr; 2]) -> Vec<super::Message> {
    fn peer(n: u8) -> weft_wire::PeerName {
        weft_wire::PeerName::from_bytes([2, 0, 0, 0, 0, n])
    }

    let ballot = Ballot { round: 9, proposer: peer(1) };
    let decision = Decision {
        taken: [peer(2), peer(3)].into(),
        new_owner: peer(1),
        electors: [peer(1), peer(4)].into(),
        spans: vec![(first, last)],
    };
    let renewal = RenewLease { nonce: 1, digest, urgent: true, willing: false, mark: 8 };
    let addrs = vec![first, last];
    let number = 3;
    let messages = [
        ElectorMessage::RenewLease { renewal },
        ElectorMessage::Acked { nonce: 1, wants_addresses: true },
        ElectorMessage::Used { mark: 8, addrs: addrs.clone() },
        ElectorMessage::Prepare { number, ballot, digest },
        ElectorMessage::Promise { number, ballot, accepted: None },
        ElectorMessage::Promise { number, ballot, accepted: Some((ballot, decision.clone())) },
        ElectorMessage::Accept { number, ballot, decision },
        ElectorMessage::Accepted { number, ballot, used: addrs },
        ElectorMessage::Outbid { number, ballot, promised: ballot },
    ];
    messages.into_iter().map(|message| super::Message::Elector { ring, message }).collect()
}
