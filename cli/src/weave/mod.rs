//! Weave Net's command line, for scripts that were written for it.
//!
//! `flags` has options that weft has no use for, `report` the fields
//! that `weave report -f` knows, and `status` the text of `weave status`.
//! `cni` has its CNI plugins, and `programs` puts weft in the place of its files.

pub mod cni;
mod flags;
pub(crate) mod programs;
pub(crate) mod report;
pub mod status;

pub use flags::AttachFlags;
pub(crate) use flags::{launch_notes, proxy_listeners};
pub use report::{owned, proxy_addresses, report};
