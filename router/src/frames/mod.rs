//! The handling of one frame: where it goes, how it is split and joined, and how it is sealed.
//!
//! | part | what it is about |
//! | --- | --- |
//! | [`macs`] | which MAC is behind which peer |
//! | [`switch`], [`flood`] | whether a frame is forwarded, flooded or dropped |
//! | [`sources`] | whether a host may use a frame's source MAC and address |
//! | [`offload`] | segmenting super-frames, and coalescing frames |
//! | [`fragment`], [`pieces`] | splitting what is too long for the path, before or after it is sealed |
//! | [`lanes`] | which UDP flow a frame takes, and its key |
//! | [`session`] | sealing and opening datagrams |
//! | [`tunnels`] | the second seal on frames that other peers relay |
//!
//! Nothing here opens a socket or reads a clock. The data plane's threads call it for every frame.

pub mod aead_key;
pub mod drop_reason;
pub mod flood;
pub mod fragment;
pub mod lanes;
pub mod macs;
pub mod offload;
pub mod pieces;
pub mod session;
pub mod sources;
pub mod switch;
pub mod tunnels;
