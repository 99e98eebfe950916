//! Gives each container an address that is unique in the network, without a central server.
//!
//! A *pool* is one CIDR, the same on every peer. Its *ring* says which peer owns which part: a *token* is the
//! first address of a part, and its *entry* names the owner. Only the owner *allocates* addresses of a part to
//! containers, so no two peers ever give out the same one. A peer that has none left asks an owner to *grant*
//! it a part. A container can also *claim* one particular address, such as one that it holds already.
//!
//! Every peer has the whole ring and merges those of the others into it. The ring is a CRDT, so the order, loss
//! and repetition of messages do not matter. Rings that were made independently never merge: the one with the
//! smaller [`RingId`] survives, and peers that had another one claim the addresses of their containers in it. A
//! *barrier* keeps frames off a new connection until both ends have the same ring and have settled their
//! addresses.
//!
//! Each module uses only those further down:
//!
//! ```text
//!   pools                                          all pools of a peer
//!   allocator                                      one pool; inside of it:
//!     allocate, exchange, status                     requests for addresses, messages of other peers, the status
//!     bootstrap, reconcile                           the first ring, claiming addresses after rings met
//!     lease, takeover, renewals                      who is dead, and who gets its space
//!     reuse_without_lease, retire                    after a restart, the end of a pool
//!     replica                                        the ring and the addresses that these parts work on
//!   event, requests                                what goes in and out
//!   state                                          what survives a restart
//!   allocations, quarantine, space_requests        which addresses are free, who holds which, who has space
//!   message                                        the messages between allocators
//!   codec                                          how each type is written into messages and the state
//!   decision, ring                                 what the peers agree on, and the ring
//!   paxos, sync, lease_rules, digest, addr         agreement, barriers and pulling rings, clocks
//! ```
//!
//! [`Allocator`] is the state machine of one pool, [`Pools`] that of all. Neither has a clock, sockets or
//! randomness of its own. `docs/internals/ipam-protocol.md` describes the protocol, and why it is safe.
#![forbid(unsafe_code)]

mod addr;
mod allocations;
mod allocator;
mod codec;
mod decision;
mod digest;
mod event;
mod lease_rules;
mod listing;
mod message;
mod paxos;
mod pools;
mod quarantine;
mod requests;
mod ring;
mod space_requests;
mod state;
mod sync;

pub use addr::{Addr, Subnet, SubnetError, Unfit};
pub use allocator::Allocator;
pub use allocator::lease::HandedLease;
pub use allocator::status::WaitsFor;
pub use allocator::status::{Conflict, Elector, Owner, PendingRequest, PendingTakeover, State, Status, Unsettled};
pub use decision::{Decision, Decree};
pub use digest::{Digest, ParseDigestError};
pub use event::{Config, Event, Init};
pub use lease_rules::{Rule, Rules, Times};
pub use listing::Listing;
pub use paxos::{Acceptor, Ballot};
pub use pools::{AddPoolError, MAX_CONFLICTING, MAX_POOLS, Pools, PoolsConfig};
pub use quarantine::Quarantine;
pub use requests::{AddressRequest, Answer, FreeError, MAX_PENDING, RemovePoolError, RequestError, RequestId};
pub use ring::{Claim, Entry, MAX_CLAIMS, MAX_ENTRIES, MAX_FOUNDERS, RingError, RingId, RingKind, SavedRing};
pub use state::{Allocation, LoadError, Saved, Votes};
pub use weft_wire::ContainerId;

weft_wire::serde_as_text!(Digest, RingId);

#[cfg(test)]
mod simulation;
