//! What a host's kernel should hold.
#![forbid(unsafe_code)]

pub mod gateway;
pub mod policy;
pub mod service;
