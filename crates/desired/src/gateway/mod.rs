//! Gateways: exits from the network, each carried by one host at a time.
//!
//! ```text
//!   Gateway: what all peers agree on ──┬──▶ Candidacy: does this host carry it? ──▶ rules for the kernel
//!   what other peers say of theirs ────┘
//! ```
//!
//! There is no election: the first candidate that is able and reachable carries the gateway. Each host decides locally,
//! so two hosts that cannot see each other may both carry it, each for the containers that it reaches.
//!
//! Nothing here does I/O or reads a clock. Start with [`Gateway`], then [`Builder`].

mod marks;
mod object;
pub mod replies;
mod table;
pub mod uplinks;

pub use marks::TO_CONTAINERS;
pub use object::{Gateway, GatewayError, Rank, check, rank};
pub use table::{Builder, GatewayRules, TABLE};
