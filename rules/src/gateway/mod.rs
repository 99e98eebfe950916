//! Gateways: exits from the network, each with one active host at a time.
//!
//! ```text
//!   Gateway: what all peers agree on ──┬──▶ Candidacy: is this host active? ──▶ rules for the kernel
//!   the status that other peers report ┘
//! ```
//!
//! There is no election: the first candidate that is able and reachable is the active host. Each host decides locally,
//! so two hosts that cannot see each other may both be active, each for the containers that it reaches.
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
