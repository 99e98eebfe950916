//! Network policies.

mod cases;
mod lapses;
pub(crate) mod policies;
mod random;
pub(crate) mod spoofing;
