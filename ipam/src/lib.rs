//! Gives each container an address that is unique in the network, without a central server.
//!
//! A *pool* is one CIDR, the same on every peer. Its *ring* says which peer owns which part: a *token* is the
//! first address of a part, and its *entry* names the owner. Only the owner *allocates* addresses of a part to
//! containers, so no two peers ever give out the same one. A peer that has none left asks an owner to *grant*
//! it a part. A container can also *claim* one particular address, such as one that it holds already.
//!
//! Every peer has the whole ring and merges the other peers' copies into it. The ring is a CRDT, so the order, loss and
//! repetition of messages do not matter. Rings that were created independently never merge: the one with the smaller
//! [`RingId`] wins, and peers that had another one claim the addresses of their containers in it. A *barrier* keeps
//! frames off a new connection until both ends have the same ring and have settled their addresses.
//!
//! Each module uses only those further down:
//!
//! ```text
//!   pools                                          all pools of a peer
//!   allocator                                      one pool; inside of it:
//!     allocate, exchange, status                     requests for addresses, messages of other peers, the status
//!     bootstrap, reconcile                           the first ring, claiming addresses after rings met
//!     lease, takeover, renewals                      detecting dead peers and reassigning their ranges
//!     reuse_without_lease, pool_removal              reusing addresses after a restart, removing an unused pool
//!     replica                                        the ring and the addresses that these parts work on
//!   event, requests, listing                       the inputs and outputs
//!   state                                          the saved state
//!   allocations, quarantine, space_requests        held and free addresses, requests to other peers for more
//!   address_reuse                                  the order and the timer for reusing freed addresses
//!   message                                        the messages between allocators
//!   codec                                          the encoding of each type in messages and the state
//!   decision, ring                                 the values that peers agree on, and the ring
//!   paxos, sync, lease_rules, digest, addr         consensus, barriers and fetching rings, lease times
//! ```
//!
//! [`Allocator`] is the state machine of one pool, [`Pools`] that of all. Neither has a clock, sockets or
//! randomness of its own. `docs/internals/ipam-protocol.md` describes the protocol, and why it is safe.
#![forbid(unsafe_code)]

mod addr;
mod address_reuse;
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

pub use addr::{Addr, Subnet, SubnetError, UnfitRange};
pub use allocator::Allocator;
pub use allocator::lease::HandedLease;
pub use allocator::status::WaitReason;
pub use allocator::status::{Conflict, Elector, Owner, PendingRequest, PendingTakeover, State, Status, Unsettled};
pub use decision::{Decision, Decree};
pub use digest::{Digest, ParseDigestError};
pub use event::{BootstrapMode, Config, Event};
pub use lease_rules::{LeaseTimes, Rule, SafetyRules};
pub use listing::Listing;
pub use paxos::{Acceptor, Ballot};
pub use pools::{AddPoolError, MAX_CONFLICTING, MAX_POOLS, Pools, PoolsConfig};
pub use quarantine::Quarantine;
pub use requests::{AddressRequest, FreeError, MAX_PENDING, RemovePoolError, RequestError, RequestId, RequestOutcome};
pub use ring::{Claim, Entry, MAX_CLAIMS, MAX_ENTRIES, MAX_FOUNDERS, RingError, RingId, RingKind, SavedRing};
pub use state::{Allocation, LoadError, SavedPool, Votes};
pub use weft_wire::ContainerId;

#[cfg(test)]
mod simulation;
