//! Routers crash, restart, are replaced and are upgraded.

mod comeback;
pub(crate) mod handover;
mod restart;
mod state_file;
mod upgrade;
