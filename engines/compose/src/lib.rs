//! Puts Compose projects on weft: [`setup`] writes their files, and Compose runs the [`provider`] to wait for the
//! services of other hosts.
#![forbid(unsafe_code)]

pub mod provider;
pub mod setup;
