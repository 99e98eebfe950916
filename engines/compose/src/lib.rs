//! Puts Compose projects on weft: [`setup`] writes their files, Compose runs the [`provider`] to check the placement
//! and wait for the services of other hosts, and [`take`] moves the home of a service with data.
#![forbid(unsafe_code)]

mod config;
pub mod provider;
pub mod setup;
pub mod take;
