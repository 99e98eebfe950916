//! What the commands of all crates share: flags for the router's settings, questions, output and exit codes.
//!
//! Invariant: standard output carries what was asked for and nothing else, as text or as one JSON
//! value; everything else goes to standard error. A closed pipe is not an error.
#![forbid(unsafe_code)]

pub mod caller;
pub mod exit;
pub mod flags;
pub mod output;
pub mod table;
