//! The messages of electors, and their wire format.
//!
//! `number` is that of the decision under way, one more than there have been. Requests are repeated until they
//! are answered, so any message may get lost.

use weft_wire::Malformed;
use weft_wire::codec::Writer;

use crate::addr::Addr;
use crate::codec::{Field, Input, fields, unexpected, unknown, variants, write_list};
use crate::decision::{Decision, MAX_SPANS, MAX_TAKEN};
use crate::digest::Digest;
use crate::paxos::Ballot;
use crate::ring::MAX_ELECTORS;

/// A message to or from an elector.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ElectorMessage {
    /// Acknowledge what we own.
    RenewLease { renewal: RenewLease },
    /// Acknowledged. `wants_addresses` asks for the addresses in use at the owner.
    Acked { nonce: u32, wants_addresses: bool },
    /// Not acknowledged: a decision is under way that may take over what the asker owns.
    Refused { nonce: u32 },
    /// The addresses in use here, and their mark.
    Used { mark: u64, addrs: Vec<Addr> },
    /// Promise to accept nothing below this ballot, and send your ring if it has another digest.
    Prepare { number: u32, ballot: Ballot, digest: Digest },
    /// Promised, with what was accepted before.
    Promise { number: u32, ballot: Ballot, accepted: Option<(Ballot, Decision)> },
    /// Accept this decision.
    Accept { number: u32, ballot: Ballot, decision: Decision },
    /// Accepted, with the addresses that the peers taken over had in use.
    Accepted { number: u32, ballot: Ballot, used: Vec<Addr> },
    /// We have promised a higher ballot.
    Outbid { number: u32, ballot: Ballot, promised: Ballot },
}

/// A request to renew a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RenewLease {
    pub(crate) nonce: u32,
    /// The digest of what the asker owns according to its ring, and of the electors.
    pub(crate) digest: Digest,
    /// The asker lacks a lease on part of what it owns, so an elector with another ring sends that.
    pub(crate) urgent: bool,
    /// The asker is willing to be an elector.
    pub(crate) willing: bool,
    /// A hash of the addresses in use at the asker.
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
            taken: input.list(MAX_TAKEN, "peers taken over")?,
            new_owner: input.read("new owner")?,
            electors: input.list(MAX_ELECTORS, "electors")?,
            spans: input.list(MAX_SPANS, "ranges taken over")?,
        };
        if decision.electors.is_empty() {
            return Err(unknown("electors", 0));
        }
        let mut before = None;
        for (first, last) in &decision.spans {
            if last < first || before >= Some(first) {
                return Err(unexpected("order of ranges taken over", *first));
            }
            before = Some(last);
        }
        Ok(decision)
    }
}

#[cfg(test)]
pub(super) fn samples(ring: crate::RingId, digest: Digest, [first, last]: [Addr; 2]) -> Vec<super::Message> {
    let peer = |n| weft_wire::PeerName::from_bytes([2, 0, 0, 0, 0, n]);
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
    let says = [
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
    let message = |message| super::Message::Elector { ring, message };
    says.into_iter().map(message).collect()
}
