//! The saved state of an allocator, and its binary format.
//!
//! ```text
//!  | "WRNG" | format (1) | us (6) | pool (6 or 18) | ring flag (1), ring | allocations | acceptor | votes | quarantines | hash (16) |
//! ```
//!
//! The hash covers everything before it. Invariant: `parse(emit(x)) == x`, and no part of a damaged state
//! is used.

use serde::{Deserialize, Serialize};
use thiserror::Error;
use weft_wire::codec::{Reader, Writer};
use weft_wire::{Malformed, PeerName};

use crate::ContainerId;
use crate::addr::{Addr, Subnet, UnfitRange};
use crate::codec::{Field, Input, fields, read_pool, read_with_family, unknown, write_list, write_with_family};
use crate::decision::{Decision, Decree};
use crate::digest::Fnv;
use crate::paxos::Acceptor;
use crate::quarantine::{MAX_QUARANTINES, Quarantine};
use crate::ring::{Ring, RingError, RingId, SavedRing};

const MAGIC: [u8; 4] = *b"WRNG";
const FORMAT: u8 = 3;
const CHECKSUM_LEN: usize = 16;

/// The state of one pool that is saved on disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SavedPool {
    /// The peer that saved the state.
    pub us: PeerName,
    /// The address range of the pool.
    pub pool: Subnet,
    /// This peer's latest copy of the ring, if it had one.
    pub ring: Option<SavedRing>,
    /// The addresses that containers hold on this host.
    pub allocations: Vec<Allocation>,
    /// This peer's Paxos acceptor state in the consensus on the first ring.
    pub acceptor: Acceptor<Decree>,
    /// This peer's promises and votes as an elector.
    pub votes: Votes,
    /// The addresses in quarantine.
    pub quarantines: Vec<Quarantine>,
}

/// The votes of an elector, which must survive a restart.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Votes {
    /// The ring, and the number of the decision under way.
    pub about: Option<(RingId, u32)>,
    /// The elector's Paxos acceptor state for the decision under way.
    pub acceptor: Acceptor<Decision>,
}

fields! {
    Votes { about, acceptor }
    Acceptor<Decree> { promised, accepted }
    Acceptor<Decision> { promised, accepted }
}

/// An address that a container holds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Allocation {
    /// The address that is held.
    pub addr: Addr,
    /// The prefix length of the requested subnet.
    pub prefix: u8,
    /// The container that holds the address.
    pub container: ContainerId,
    /// The peer to which the container lost the address, if there was a conflict.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub conflict: Option<PeerName>,
}

/// The reason why an allocator cannot start.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum LoadError {
    /// The saved state belongs to another pool.
    #[error("the saved ring is for the range {saved}, not {pool}: start with that range, or reset first")]
    OtherPool {
        /// The pool that the saved state belongs to.
        saved: Subnet,
        /// The configured pool.
        pool: Subnet,
    },
    /// The saved state belongs to another peer.
    #[error("the saved ring is of peer {saved}, not {us}: start under that name, or reset first")]
    OtherPeer {
        /// The peer that the saved state belongs to.
        saved: PeerName,
        /// The name of this peer.
        us: PeerName,
    },
    /// The saved ring is damaged.
    #[error("the saved ring is damaged: put back a good copy of it, or reset")]
    Ring(#[from] RingError),
    /// A saved allocation is invalid or repeated.
    #[error("the saved allocation of {addr} is damaged or there twice: put back a good copy of the state, or reset")]
    Allocation {
        /// The address of the invalid allocation.
        addr: Addr,
    },
    /// The pool cannot be used for container addresses.
    #[error("invalid range {pool} - {why}")]
    Unfit {
        /// The address range of the pool.
        pool: Subnet,
        /// The reason why the pool is unsuitable.
        why: UnfitRange,
    },
    /// Two pools have addresses in common.
    #[error("the ranges {pool} and {other} overlap: give the larger one only")]
    Overlap {
        /// The pool that was being added.
        pool: Subnet,
        /// The existing pool that overlaps `pool`.
        other: Subnet,
    },
    /// The ring is to be created from seed names, but the list is empty.
    #[error("seed mode requires peer name list")]
    NoSeeds,
    /// The default subnet cannot be allocated from.
    #[error("the default subnet {subnet} has no address in the range {pool}, or fewer than {}", Subnet::MIN_SUBNET)]
    DefaultSubnet {
        /// The configured default subnet.
        subnet: Subnet,
        /// The address range of the pool.
        pool: Subnet,
    },
}

impl SavedPool {
    /// Encodes the state in its binary format, with a checksum at the end.
    pub fn emit(&self) -> Vec<u8> {
        let mut w = Writer::new();
        w.raw(&MAGIC).u8(FORMAT).peer(self.us);
        write_with_family(self.pool.first(), self.pool.prefix(), &mut w);
        self.ring.write(&mut w);
        write_list(&self.allocations, &mut w);
        self.acceptor.write(&mut w);
        self.votes.write(&mut w);
        write_list(&self.quarantines, &mut w);
        let mut bytes = w.into_bytes();
        let checksum = Fnv::new().write(&bytes).finish();
        bytes.extend(checksum.to_be_bytes());
        bytes
    }

    /// Returns the format version of an encoded state if it differs from the one that this release reads.
    pub fn unknown_format(bytes: &[u8]) -> Option<u8> {
        let (format, _) = bytes.strip_prefix(&MAGIC)?.split_first()?;
        Some(*format).filter(|format| *format != FORMAT)
    }

    /// Decodes a saved state and verifies its checksum.
    ///
    /// # Errors
    /// The state is truncated, corrupt, or in another format.
    pub fn parse(bytes: &[u8]) -> Result<Self, Malformed> {
        let what = "saved ring";
        let (body, checksum) = bytes.split_last_chunk::<CHECKSUM_LEN>().ok_or(Malformed::Truncated { what })?;
        if Fnv::new().write(body).finish() != u128::from_be_bytes(*checksum) {
            return Err(unknown("check of the saved ring", 0));
        }

        let mut r = Reader::new(body);
        if r.array::<4>(what)? != MAGIC {
            return Err(unknown("start of the saved ring", 0));
        }
        let format = r.u8("format of the saved ring")?;
        if format != FORMAT {
            return Err(unknown("format of the saved ring", format.into()));
        }

        let us = r.peer("saved peer")?;
        let pool = read_pool(&mut r)?;
        let mut input = Input { bytes: r, pool };
        let ring: Option<Ring> = input.read("saved ring")?;
        let saved = Self {
            us,
            pool,
            ring: ring.as_ref().map(SavedRing::from_ring),
            allocations: input.list(usize::MAX, "allocations")?,
            acceptor: input.read("promises")?,
            votes: input.read("votes")?,
            quarantines: input.list(MAX_QUARANTINES, "quarantines")?,
        };
        input.bytes.finish(what)?;
        Ok(saved)
    }
}

impl Field for Allocation {
    fn write(&self, w: &mut Writer) {
        w.text(self.container.as_str());
        // An address outside of the pool may be of the other family.
        write_with_family(self.addr, self.prefix, w);
        self.conflict.write(w);
    }

    fn read(input: &mut Input<'_>, _: &'static str) -> Result<Self, Malformed> {
        let container = input.bytes.text(ContainerId::MAX, "container id")?;
        let (addr, prefix) = read_with_family(&mut input.bytes, "allocated address")?;
        let container = container.parse().map_err(|_| Malformed::Invalid { what: "container id" })?;
        Ok(Self { container, addr, prefix, conflict: input.read("conflicting peer")? })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;
    use crate::digest::Digest;
    use crate::paxos::Ballot;

    fn sample() -> SavedPool {
        sample_of("10.32.0.0/12", "10.32.0.1")
    }

    fn sample_of(pool: &str, held: &str) -> SavedPool {
        let us = PeerName::from_bytes([2, 0, 0, 0, 0, 1]);
        let pool: Subnet = pool.parse().unwrap();
        let ring = Ring::seeded(pool, &BTreeSet::from([us]));
        let settled = Allocation {
            container: ContainerId::new("a").unwrap(),
            addr: held.parse().unwrap(),
            prefix: 12,
            conflict: None,
        };
        let lost = Allocation { container: ContainerId::new("b").unwrap(), conflict: Some(us), ..settled.clone() };
        let ballot = Ballot { round: 3, proposer: us };
        let founders = BTreeSet::from([us]);
        let decree = Decree { bits: Digest(1), founders };
        let decision = Decision {
            taken: BTreeSet::from([us]),
            new_owner: us,
            electors: BTreeSet::from([us]),
            spans: vec![(pool.first(), pool.first())],
        };
        SavedPool {
            us,
            pool,
            ring: Some(SavedRing::from_ring(&ring)),
            allocations: vec![settled, lost],
            acceptor: Acceptor { promised: Some(ballot), accepted: Some((ballot, decree)) },
            votes: Votes {
                about: Some((ring.id(), 4)),
                acceptor: Acceptor { promised: Some(ballot), accepted: Some((ballot, decision)) },
            },
            quarantines: vec![Quarantine { peers: vec![us], addrs: vec![pool.first()], seconds: 7 }],
        }
    }

    #[test]
    fn the_saved_state_round_trips() {
        let empty = SavedPool {
            ring: None,
            allocations: Vec::new(),
            acceptor: Acceptor::default(),
            votes: Votes::default(),
            quarantines: Vec::new(),
            ..sample()
        };
        // Addresses outside of the pool can be of either family.
        let ipv6 = sample_of("fd57:1::/64", "fd57:1::7");
        let ipv6_in_ipv4_pool = sample_of("10.32.0.0/12", "fd57::7");
        let ipv4_in_ipv6_pool = sample_of("fd57:1::/64", "10.1.1.1");
        for saved in [sample(), empty, ipv6, ipv6_in_ipv4_pool, ipv4_in_ipv6_pool] {
            assert_eq!(SavedPool::parse(&saved.emit()), Ok(saved));
        }
    }

    #[test]
    fn the_format_of_the_saved_state_matches_the_snapshot() {
        let ipv6 = sample_of("fd57:1::/64", "10.1.1.1");
        let mut written = String::new();
        for saved in [sample(), ipv6] {
            written.extend(saved.emit().iter().map(|byte| format!("{byte:02x}")));
            written.push('\n');
        }
        assert_eq!(written, include_str!("state/bytes.txt"));
    }

    #[test]
    fn a_truncated_state_is_refused() {
        let bytes = sample().emit();
        for len in 0..bytes.len() {
            assert!(SavedPool::parse(&bytes[..len]).is_err(), "cut at {len}");
        }
    }

    proptest! {
        #[test]
        fn a_state_with_a_bit_changed_is_refused(at: prop::sample::Index, bit in 0..8_u8) {
            let mut bytes = sample().emit();
            let at = at.index(bytes.len());
            bytes[at] ^= 1_u8 << bit;
            prop_assert!(SavedPool::parse(&bytes).is_err());
        }

        #[test]
        fn any_bytes_parse_without_panic(mut bytes: Vec<u8>) {
            let _ = SavedPool::parse(&bytes);
            let mut whole = MAGIC.to_vec();
            whole.append(&mut bytes);
            whole.extend(Fnv::new().write(&whole).finish().to_be_bytes());
            let _ = SavedPool::parse(&whole);
        }
    }
}
