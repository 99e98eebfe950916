//! weft beside its host's kernel, firewall and other programs.

mod edge;
mod faults;
pub(crate) mod firewalls;
mod kernels;
mod rest;
mod upkeep;
