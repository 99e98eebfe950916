//! Starts this program again, as the router or as a process beside it, and keeps such processes running.

pub mod crash;
pub mod program;
pub(crate) mod scope;
pub mod stop;
pub(crate) mod supervisor;
pub mod termination;
