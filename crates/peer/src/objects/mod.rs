//! The objects that all peers agree on.

pub mod gateway;
pub mod policy;
pub mod service;
