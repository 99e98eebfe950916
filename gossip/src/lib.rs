//! Gossip: spreads each peer's entries to all other peers over the control connections.
//!
//! A pure state machine: messages of neighbours go in, messages for neighbours and [`Change`]s come
//! out; nothing here opens a socket, reads a clock or waits. `store.rs` keeps the writes of every run of every
//! peer, `view.rs` turns them into changes to typed entries (`key.rs`), `engine.rs`
//! decides when to send, `exchange.rs` finds what a neighbour lacks, `message.rs` has the wire format.
//! In a network with certificates, `seal.rs` signs our entries and checks those of others.
//!
//! ```text
//!   node ── publish/withdraw ──► store ──► view ──► Change ──► node
//!                                  ▲
//!            neighbours ◄── messages, both ways  ──► engine
//! ```
//!
//! Invariants: a peer's keys are written by that peer alone; nothing goes to anybody but neighbours;
//! no message, whatever is in it, stops gossip or makes it grow beyond its bounds; each reported
//! change is relative to what was reported before.
//!
//! Start reading with [`Gossip`], then `view.rs`.
#![forbid(unsafe_code)]

mod capability;
mod catch_up;
#[cfg(test)]
mod clock;
mod counters;
mod engine;
mod exchange;
mod handover;
mod key;
mod links;
mod message;
mod partial;
mod run;
mod seal;
mod store;
#[cfg(test)]
mod tests;
mod text;
mod value;
mod view;

use thiserror::Error;
use weft_wire::PeerName;

pub use capability::Capability;
pub use counters::Counters;
pub use engine::{DEBOUNCE, Event, Gossip, TICK};
pub use handover::HandedGossip;
pub use key::{EncodeEntryError, Entry, Kind, MAX_KEY, MAX_VALUE, RecordKind, Topic};
pub use links::Links;
pub use value::{
    Binding, ContainerEntry, DefaultRange, GatewayEntry, Groups, Link, ParseEntryError, PasswordEntry, PeerInfo,
    RelayKeys, Revision, SecretKey, TrustEntry, WantedLabels,
};
pub use view::UNREACHABLE_TIMEOUT;

/// The most entries that a peer may publish, and the most that are reported for any other peer.
pub const MAX_ENTRIES: usize = 20_000;

/// A change to another peer, or to a peer that uses our name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// A peer has become known and is alive. Its entries are reported next, starting with its [`Entry::Peer`].
    Live {
        /// The peer that is alive.
        peer: PeerName,
    },
    /// The peer published this entry, replacing its previous one on the same topic.
    Published {
        /// The peer that published the entry.
        peer: PeerName,
        /// The new entry.
        entry: Entry,
    },
    /// The peer withdrew this entry.
    Withdrawn {
        /// The peer that withdrew the entry.
        peer: PeerName,
        /// The entry as the peer last published it.
        entry: Entry,
    },
    /// The peer left, or was unreachable for [`UNREACHABLE_TIMEOUT`]. All its entries were withdrawn first.
    Dead {
        /// The peer that is gone.
        peer: PeerName,
    },
    /// A newer run has our name, and others mistake it for us. Repeated while that run is alive.
    Duplicate {
        /// The generation of the newer run.
        generation: u64,
        /// The description that the newer run publishes of itself.
        info: PeerInfo,
    },
    /// Others know a run with our name that is newer than ours and has left, so they ignore our entries.
    Superseded {
        /// The generation of the run that has left.
        generation: u64,
    },
}

/// An error from [`Gossip::new`].
#[derive(Debug, Error)]
pub enum StartError {
    /// An initial entry cannot be published.
    #[error("an entry cannot be published")]
    Entry(#[from] EncodeEntryError),
    /// There are more initial entries than a peer may publish.
    #[error("{0} entries are more than the {MAX_ENTRIES} a peer may publish")]
    TooMany(usize),
}

/// An error from [`Gossip::publish`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum PublishError {
    /// The entry is too long, or others could not read it.
    #[error(transparent)]
    Entry(#[from] EncodeEntryError),
    /// This peer already publishes [`MAX_ENTRIES`] entries.
    #[error("{MAX_ENTRIES} entries are published already: withdraw some first")]
    TooMany,
}
