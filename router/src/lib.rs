//! The router as pure state machines: who our neighbours are, and the routes to all other peers.
//!
//! The control side is one state machine, [`Router`]. It keeps a control connection to each neighbour (TCP, Noise
//! inside), agrees with it on the keys that seal frames, probes over UDP whether frames get through, and dials targets
//! and discovered peers. It opens no socket and reads no clock: the caller tells it what happened and does what it asks
//! for. It has four kinds of method:
//!
//! * `handle_*`: something happened. Takes what and when; never fails, never blocks.
//! * `poll_event`: the resulting actions. Call it until it is empty, after every `handle_*`.
//! * `poll_timeout`: when `handle_timeout` wants to be called next, and why.
//! * the rest: queries (`connections`, `routes`…) and commands (`connect`, `send`…), which may emit
//!   events too.
//!
//! Frames do not pass through here: [`crate::frames`] switches and seals them, with these routes and keys.
//!
//! | part | what it is about |
//! | --- | --- |
//! | `dialling` | whom to dial, where and when |
//! | `control`, `ciphers`, `key_rotation` | the control connection, and the cipher and keys that seal frames |
//! | `neighbours` | our connections, and which peers are worth one |
//! | `paths` | all paths to one neighbour, and which of them frames take |
//! | `probes` | whether one path answers and how well, how long its datagrams may be, and which lanes it has |
//! | `routing` | who is connected with whom, and the routes that follow |
//! | `fast_datapath` | whether the kernel can forward the frames to a peer |
//! | `pairing` | which hosts are admitted without a password |
//! | `applicant` | the connection of a new host that redeems an invitation |
//! | `reason` | why a connection is not established, and what to do about it |
//! | `router` | puts all of these together |
//!
//! Randomness comes from one seed given at the start, handshakes included, so that a run can be
//! repeated byte for byte.
#![forbid(unsafe_code)]

mod applicant;
pub mod ciphers;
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
mod neighbours;
pub mod networks;
pub mod pairing;
mod paths;
mod probes;
mod reason;
mod router;
pub mod routing;
mod status;

pub use applicant::Applicant;
pub use config::Config;
pub use control::ConnId;
pub use dialling::discovery::MAX_PEERS as MAX_DISCOVERED;
pub use dialling::schedule::TargetState;
pub use dialling::targets::{ParseTargetError, Target, TargetStatus};
pub use event::{Application, Event, FastDatapathEvent};
pub use fast_datapath::{Datapath, DatapathStatus};
pub use identity::{Identity, PasswordId, Psk, PskError, name_of_key};
pub use paths::cost::path_cost;
pub use paths::{PathChange, PathMeasurements, PathStatus, Rank, Underlay, Via};
pub use probes::quality::Loss;
pub use reason::{Reason, RemedyContext};
pub use router::{HandedRouter, NetworkSettings, PeerInfo, Router, SendError, TOO_OLD, Usage};
pub use status::{ConnectionState, ConnectionStatus, OwnLink};
