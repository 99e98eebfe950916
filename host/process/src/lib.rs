//! Starts this program again, as the router or as a process beside it, and keeps such processes running.
//! [`log`] writes the log of each of them.
#![forbid(unsafe_code)]

pub mod crash;
pub mod log;
pub mod program;
pub mod scope;
pub mod stop;
pub mod supervisor;
pub mod termination;
