//! The messages between allocators, and their wire format.
//!
//! ```text
//!  | version (1) | family (1) | pool: first address (4 or 16), prefix (1) | kind (1) | fields of that kind ... |
//! ```
//!
//! All addresses of a message are of its pool's family, IPv4 (4) or IPv6 (6), and have that family's length.
//!
//! Messages may be lost, repeated, reordered and delayed, so nothing depends on a single one. A grant, for
//! example, is only a changed owner in a [`Message::Ring`]. A message that refers to a ring names it, so a late
//! one does no harm after a reconciliation.

mod electors;
mod ring;

use std::collections::BTreeSet;

use weft_wire::Malformed;
use weft_wire::codec::{Reader, Writer};

use crate::addr::{Addr, Subnet};
use crate::codec::{Field, Input, fields, read_pool, unexpected, unknown, variants, write_list, write_with_family};
use crate::decision::Decree;
use crate::digest::Digest;
use crate::paxos::Ballot;
use crate::ring::{MAX_FOUNDERS, Ring, RingId};

pub(crate) use electors::{ElectorMessage, RenewLease};

/// The maximum number of addresses in one message: 64 KiB of IPv6 addresses.
pub(crate) const MAX_ADDRS_PER_MESSAGE: usize = 4_096;
/// The version of the message format. Messages of any other version are refused.
const VERSION: u8 = 3;

/// A message between allocators.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Message {
    /// Requests the recipient's ring unless it has this digest. The reply is `Same` or `Ring`, with the same nonce.
    Sync { nonce: u32, digest: Digest },
    /// Replies that both peers have the same ring, or that neither has one.
    Same { nonce: u32 },
    /// The sender's ring, if it has one. The nonce is 0 unless this replies to a request that had another nonce.
    Ring { nonce: u32, ring: Option<Ring> },
    /// Requests a grant of space in a subnet.
    Space { ring: RingId, subnet: Subnet },
    /// Refuses a request for space in a subnet.
    NoSpace { ring: RingId, subnet: Subnet, why: Denial },
    /// Requests a grant of particular addresses, which the sender's containers hold or have requested.
    Claim { ring: RingId, addrs: Vec<Addr> },
    /// Refuses a claim: the sender keeps the addresses, or cannot grant them yet.
    Taken { ring: RingId, addrs: Vec<Addr>, why: Denial },
    /// Announces that the sender has switched to this ring. The recipient replies with `Settled` once it has the ring
    /// too and has settled its addresses.
    Adopted { ring: RingId, digest: Digest },
    /// Reports that the sender has this ring, and has settled its addresses as far as it can.
    Settled { ring: RingId, digest: Digest },
    /// An observer's request that the recipient create the first ring.
    Start,
    /// Asks an acceptor to promise to accept nothing below this ballot.
    Prepare { ballot: Ballot },
    /// An acceptor's promise, with the decree that it accepted before, if any.
    Promise { ballot: Ballot, accepted: Option<(Ballot, Decree)> },
    /// Asks an acceptor to accept a decree.
    Accept { ballot: Ballot, decree: Decree },
    /// Confirms that the sender accepted the decree of this ballot.
    Accepted { ballot: Ballot },
    /// Rejects a ballot because the sender has promised a higher one.
    Outbid { ballot: Ballot, promised: Ballot },
    /// Replies that the sender is an observer and does not vote.
    Abstain,
    /// A message to or from an elector of a ring.
    Elector { ring: RingId, message: ElectorMessage },
}

/// The reason why a peer refuses to grant space or an address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Denial {
    /// The peer has no free space, or the address is in use.
    InUse,
    /// Equivalent to `InUse`. It is accepted on the wire but never sent.
    Reserved,
    /// The ring has too many entries.
    RingFull,
    /// The peer has the space, but no lease on it.
    NoLease,
}

variants! { Message, "address message kind",
    1 Sync { nonce, digest }
    2 Same { nonce }
    3 Ring { nonce, ring }
    4 Space { ring, subnet }
    5 NoSpace { ring, subnet, why }
    6 Claim { ring, addrs }
    7 Taken { ring, addrs, why }
    8 Adopted { ring, digest }
    9 Settled { ring, digest }
    10 Start {}
    11 Prepare { ballot }
    12 Promise { ballot, accepted }
    13 Accept { ballot, decree }
    14 Accepted { ballot }
    15 Outbid { ballot, promised }
    16 Abstain {}
    17 Elector { ring, message }
}

variants! { Denial, "reason of denial",
    1 InUse {}
    2 Reserved {}
    3 RingFull {}
    4 NoLease {}
}

fields! { Ballot { round, proposer } }

impl Message {
    pub(crate) fn emit(&self, pool: Subnet) -> Vec<u8> {
        let mut w = Writer::new();
        w.u8(VERSION);
        write_with_family(pool.first(), pool.prefix(), &mut w);
        self.write(&mut w);
        w.into_bytes()
    }

    /// Reads a message about our pool.
    ///
    /// # Errors
    /// The message is truncated, about another pool, of an unknown kind, or holds invalid values.
    pub(crate) fn parse(bytes: &[u8], pool: Subnet) -> Result<Self, Malformed> {
        let mut bytes = Reader::new(bytes);
        let theirs = read_header(&mut bytes)?;
        if theirs != pool {
            return Err(unexpected("address pool", theirs.first()));
        }
        let mut input = Input { bytes, pool };
        let message = input.read("address message")?;
        input.bytes.finish("address message")?;
        Ok(message)
    }
}

impl Field for Decree {
    fn write(&self, w: &mut Writer) {
        self.bits.write(w);
        write_list(&self.founders, w);
    }

    fn read(input: &mut Input<'_>, _: &'static str) -> Result<Self, Malformed> {
        let bits = input.read("ring id")?;
        let founders: BTreeSet<_> = input.list(MAX_FOUNDERS, "founders")?;
        if founders.is_empty() {
            return Err(unknown("founders", 0));
        }
        Ok(Self { bits, founders })
    }
}

impl Field for Vec<Addr> {
    fn write(&self, w: &mut Writer) {
        write_list(self, w);
    }

    fn read(input: &mut Input<'_>, what: &'static str) -> Result<Self, Malformed> {
        input.list(MAX_ADDRS_PER_MESSAGE, what)
    }
}

/// Returns the pool that an encoded message is about.
///
/// # Errors
/// The message is truncated, of another version, or names an invalid pool.
pub(crate) fn pool_of(bytes: &[u8]) -> Result<Subnet, Malformed> {
    read_header(&mut Reader::new(bytes))
}

fn read_header(r: &mut Reader<'_>) -> Result<Subnet, Malformed> {
    let version = r.u8("address message version")?;
    if version != VERSION {
        return Err(unknown("address message version", version.into()));
    }
    read_pool(r)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use weft_wire::PeerName;

    use super::*;
    use crate::addr::Span;
    use crate::ring::{MAX_CLAIMS, MAX_ENTRIES, MAX_EPOCHS, RingKind};

    /// Returns an IPv4 pool and an IPv6 pool.
    fn pools() -> [Subnet; 2] {
        ["10.32.0.0/12", "fd57:1::/64"].map(|text| text.parse().unwrap())
    }

    fn peer(n: u8) -> PeerName {
        PeerName::from_bytes([2, 0, 0, 0, 0, n])
    }

    fn addr(pool: Subnet, host: u128) -> Addr {
        Addr::from_bits(pool.first().to_bits() + host)
    }

    fn ring(pool: Subnet) -> Ring {
        let mut ring = Ring::seeded(pool, &BTreeSet::from([peer(1), peer(2), peer(3)]));
        ring.claim(addr(pool, 9), peer(7)).unwrap();
        ring
    }

    fn samples(pool: Subnet) -> Vec<Message> {
        let ring_id = ring(pool).id();
        let ballot = Ballot { round: 7, proposer: peer(1) };
        let decree = Decree { bits: Digest(5), founders: BTreeSet::from([peer(1), peer(9)]) };
        let subnet = Subnet::containing(addr(pool, 1 << 18), pool.prefix() + 4).unwrap();
        let addrs = vec![addr(pool, 1), addr(pool, pool.size() - 1)];
        let digest = ring(pool).digest();
        vec![
            Message::Sync { nonce: 3, digest },
            Message::Same { nonce: u32::MAX },
            Message::Ring { nonce: 0, ring: None },
            Message::Ring { nonce: 1, ring: Some(ring(pool)) },
            Message::Space { ring: ring_id, subnet },
            Message::NoSpace { ring: ring_id, subnet, why: Denial::InUse },
            Message::Claim { ring: ring_id, addrs: addrs.clone() },
            Message::Taken { ring: ring_id, addrs, why: Denial::RingFull },
            Message::Adopted { ring: ring_id, digest },
            Message::Settled { ring: ring_id, digest },
            Message::Start,
            Message::Prepare { ballot },
            Message::Promise { ballot, accepted: None },
            Message::Promise { ballot, accepted: Some((ballot, decree.clone())) },
            Message::Accept { ballot, decree },
            Message::Accepted { ballot },
            Message::Outbid { ballot, promised: ballot },
            Message::Abstain,
            Message::Elector { ring: ring_id, message: ElectorMessage::Refused { nonce: 1 } },
        ]
        .into_iter()
        .chain(electors::samples(ring_id, digest, [1, 9].map(|host| addr(pool, host))))
        .collect()
    }

    #[test]
    fn every_message_round_trips() {
        for pool in pools() {
            for message in samples(pool) {
                let bytes = message.emit(pool);
                assert_eq!(Message::parse(&bytes, pool), Ok(message));
            }
        }
    }

    /// Returns a ring in which no list is empty.
    fn full_ring(pool: Subnet) -> Ring {
        let mut ring = ring(pool);
        ring.withdraw(addr(pool, 9), peer(7));
        ring.claim(addr(pool, 11), peer(8)).unwrap();
        let taken = Span::between(addr(pool, 16), addr(pool, 31));
        let electors = BTreeSet::from([peer(1), peer(2)]);
        ring.enact(1, &electors, &[taken], peer(3), true);
        ring.mark_removed(peer(2), peer(1));
        ring
    }

    #[test]
    fn the_wire_format_of_every_message_matches_the_snapshot() {
        let mut written = String::new();
        for pool in pools() {
            let mut messages = samples(pool);
            messages.push(Message::Ring { nonce: 2, ring: Some(full_ring(pool)) });
            for (kind, why) in [(RingKind::Consensus, Denial::Reserved), (RingKind::Standalone, Denial::NoLease)] {
                messages.push(Message::Taken { ring: RingId { kind, bits: 7 }, addrs: vec![addr(pool, 1)], why });
            }

            for message in messages {
                let bytes = message.emit(pool);
                assert_eq!(Message::parse(&bytes, pool), Ok(message));
                written.extend(bytes.iter().map(|byte| format!("{byte:02x}")));
                written.push('\n');
            }
        }
        assert_eq!(written, include_str!("message/bytes.txt"));
    }

    #[test]
    fn a_truncated_or_overlong_message_is_refused() {
        for pool in pools() {
            for message in samples(pool) {
                let mut bytes = message.emit(pool);
                for len in 0..bytes.len() {
                    assert!(Message::parse(&bytes[..len], pool).is_err(), "{message:?}");
                }
                bytes.push(0);
                assert!(Message::parse(&bytes, pool).is_err(), "{message:?}");
            }
        }
    }

    #[test]
    fn a_message_about_another_pool_is_refused() {
        let [pool, other] = pools();
        for wrong in ["10.0.0.0/8".parse().unwrap(), other] {
            let bytes = Message::Start.emit(wrong);
            assert!(Message::parse(&bytes, pool).is_err());
        }
    }

    #[test]
    fn a_message_of_the_previous_version_is_refused_with_a_version_error() {
        // For 10.32.0.0/12: version, pool, kind, nonce.
        let bytes = [2, 10, 32, 0, 0, 12, 2, 0, 0, 0, 1];
        let refused = pool_of(&bytes).unwrap_err().to_string();
        assert!(refused.contains("address message version"), "{refused}");
    }

    #[test]
    fn an_ipv4_mapped_address_in_an_ipv6_header_is_refused() {
        let mut w = Writer::new();
        w.u8(VERSION).u8(6).u128(pools()[0].first().to_bits());
        w.u8(12);
        assert!(pool_of(&w.into_bytes()).is_err());
    }

    #[test]
    fn a_message_with_an_invalid_or_oversized_ring_is_refused() {
        let [pool, _] = pools();
        let bytes = Message::Ring { nonce: 0, ring: Some(ring(pool)) }.emit(pool);
        // The offset of the first token: after the header, nonce, ring flag, id, founders, decisions and list length.
        let decisions = 4 + 4 + 3 * 6 + 4 + 4;
        let token = 8 + 4 + 1 + 17 + 4 + 3 * 6 + decisions + 4;
        let mut moved = bytes.clone();
        moved[token] ^= 1;
        assert!(Message::parse(&moved, pool).is_err());
        let mut huge = bytes;
        huge[token - 4] = 0xff;
        assert!(matches!(Message::parse(&huge, pool), Err(Malformed::TooLong { .. })));
    }

    #[test]
    fn the_largest_ring_fits_a_control_message() {
        let largest = 300 + MAX_FOUNDERS * 6 + MAX_EPOCHS * 36 + MAX_ENTRIES * 38 + MAX_CLAIMS * 27;
        assert!(largest < weft_wire::control::MAX_CONTROL);
    }

    proptest! {
        #[test]
        fn any_bytes_parse_without_panic(bytes: Vec<u8>) {
            let mut whole = Vec::new();
            for pool in pools() {
                let _ = Message::parse(&bytes, pool);
                let mut head = Message::Start.emit(pool);
                head.pop();
                for kind in 0..24 {
                    whole.clear();
                    whole.extend(&head);
                    whole.push(kind);
                    whole.extend(&bytes);
                    let _ = Message::parse(&whole, pool);
                }
            }
        }

        #[test]
        fn a_message_with_a_byte_changed_parses_without_panic(
            which in 0..28_usize, v6: bool, at: prop::sample::Index, with: u8,
        ) {
            let pool = pools()[usize::from(v6)];
            let mut bytes = samples(pool)[which].emit(pool);
            let at = at.index(bytes.len());
            bytes[at] = with;
            if let Ok(message) = Message::parse(&bytes, pool) {
                let again = message.emit(pool);
                prop_assert_eq!(Message::parse(&again, pool), Ok(message));
            }
        }
    }
}
