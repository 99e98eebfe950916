//! Decides which peers to dial, at which addresses and when.
//!
//! *Targets* are named by an operator; *discovery* covers peers learned through gossip. Both keep a
//! `schedule` for each destination.

pub mod address_preference;
pub(crate) mod backoff;
pub(crate) mod discovery;
pub(crate) mod failures;
pub(crate) mod schedule;
pub(crate) mod targets;
