//! Exit codes, as Weave Net's scripts expect them.

/// Success.
pub const OK: u8 = 0;
/// Failure; the reason is on standard error.
pub const ERROR: u8 = 1;
/// `launch`: a router is already running.
pub const ALREADY_RUNNING: u8 = 3;
/// The router says that there is no such name, peer, container or service.
pub const NOT_FOUND: u8 = 4;
