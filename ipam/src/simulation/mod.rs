//! The allocators of a whole cluster, run against each other; see [`cluster`].

mod bootstraps;
pub(crate) mod cluster;
mod decisions;
mod faults;
mod latency;
mod merges;
mod messages;
mod reclaim;
mod shared;
