//! Attackers on the underlay, and containers that abuse their host.

mod abuse;
mod crowd;
mod hostile;
pub(crate) mod privacy;
