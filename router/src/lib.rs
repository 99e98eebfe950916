//! The router as pure state machines: who our neighbours are, and where each frame goes.
//!
//! The control side is one state machine, [`Router`]. It keeps a control connection to each neighbour (TCP, Noise
//! inside), agrees with it on the keys that seal frames, probes over UDP whether frames get through, and dials targets
//! and discovered peers. It opens no socket and reads no clock: the node tells it what happened and does what it asks
//! for. It has four kinds of method:
//!
//! * `handle_*`: something happened. Takes what and when; never fails, never blocks.
//! * `poll_event`: the resulting actions. Call it until it is empty, after every `handle_*`.
//! * `poll_timeout`: when `handle_timeout` wants to be called next, and why.
//! * the rest: queries (`connections`, `routes`…) and commands (`connect`, `send`…), which may emit
//!   events too.
//!
//! The data side has no state of its own to speak of: [`frames::switch`] decides on one frame, [`session`]
//! seals and opens one datagram, both on what the control side has put together in [`macs`] and
//! [`routing`]. The node's threads call them without a lock.
//!
//! | part | what it is about |
//! | --- | --- |
//! | `dialling` | whom to dial, where and when |
//! | `control`, `session`, `key_rotation` | the control connection, sealing of frames, and their keys |
//! | `neighbours` | our connections, and which peers are worth one |
//! | `probes` | whether a peer answers over UDP, and how long datagrams to it may be |
//! | `routing` | who is connected with whom, and the routes that follow |
//! | `macs` | which MAC is behind which peer |
//! | `frames` | the way of one frame: switched, flooded, fragmented, segmented |
//! | `fast_datapath` | which peers the kernel can carry frames to |
//! | `router` | puts all of these together |
//!
//! Randomness comes from one seed given at the start, handshakes included, so that a run can be
//! repeated byte for byte.
#![forbid(unsafe_code)]

mod aead_key;
#[cfg(test)]
mod clock;
mod config;
mod control;
pub mod dialling;
mod event;
mod fast_datapath;
pub mod frames;
mod handshake_limits;
mod identity;
mod key_rotation;
pub mod macs;
mod neighbours;
pub mod networks;
mod probes;
mod router;
pub mod routing;
pub mod session;
mod status;

pub use config::Config;
pub use control::ConnId;
pub use dialling::discovery::MAX_PEERS as MAX_DISCOVERED;
pub use dialling::schedule::TargetState;
pub use dialling::targets::{ParseTargetError, Target, TargetStatus};
pub use event::{Event, FastDatapathEvent};
pub use fast_datapath::{Datapath, DatapathStatus};
pub use identity::{Identity, PasswordId, Psk, PskError};
pub use router::{PeerInfo, Router, SendError};
pub use status::{ConnectionState, ConnectionStatus, OwnLink};
