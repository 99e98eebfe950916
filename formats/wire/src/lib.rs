//! The wire formats of weft, and the small types that all other crates share.
//!
//! Two kinds of bytes leave a router. A *datagram* (UDP) holds one [`packet`]: a clear header and a
//! sealed [`message`], which is a frame or a heartbeat. A *control connection* (TCP) carries
//! [`control`] messages inside Noise: gossip, keys, refusals, and requests that may be forwarded
//! for other peers. Where both ends trust the underlay between them, kernels carry frames by VXLAN
//! ([`fast_datapath`]).
//!
//! This crate only converts between bytes and types. Nothing allocates while frames are parsed,
//! nothing panics on any input, and `parse(emit(x)) == x` holds for each format.
//!
//! Start with [`packet`], then [`message`], then [`control`].
#![forbid(unsafe_code)]

mod addr;
mod backoff;
pub mod codec;
pub mod container;
pub mod control;
pub mod data_stream;
pub mod ecn;
pub mod ends;
mod error;
pub mod fast_datapath;
pub mod frame;
pub mod handover;
pub mod hex;
mod labelled;
pub mod lane;
mod mac;
mod mask;
pub mod message;
pub mod multicast;
mod network;
pub mod packet;
mod peer;
mod piece;
mod protocol;
pub mod relayed;
pub mod resolution;
mod subnet;
pub mod unicast_poll;
pub mod weave;

pub use addr::Addr;
pub use backoff::Backoff;
pub use container::{ContainerId, ContainerIdError};
pub use error::Malformed;
pub use frame::{Frame, Network};
pub use mac::{MacAddr, ParseMacError};
pub use mask::{masked, masked_v4, masked_v6};
pub use network::{Label, NetworkKey, NetworkKeyError, NetworkPattern};
pub use peer::{Nickname, ParsePeerNameError, PeerName, PeerUid};
pub use protocol::Protocol;
pub use subnet::{PrefixFault, Subnet, SubnetError, UnfitRange};
