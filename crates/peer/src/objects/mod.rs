//! The objects that all peers agree on.

pub mod candidacy;
