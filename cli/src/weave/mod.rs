//! Weave Net's command line, for scripts that were written for it.
//!
//! `flags` has options that weft has no use for, `report` the fields
//! that `weave report -f` knows, and `status` the text of `weave status`.

mod flags;
pub(crate) mod report;
pub(crate) mod status;

pub use flags::{AttachFlags, LaunchFlags, ProxyFlags, is_off};
pub use report::report;
pub use status::overview;
