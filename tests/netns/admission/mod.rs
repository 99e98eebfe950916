//! Who may enter a network: invitations, the roster, keys, scopes and passwords.

mod certificates;
mod clones;
mod fleet;
pub(crate) mod joining;
mod missed_hosts;
mod network_key;
mod pairing;
mod passwords;
mod refusals;
mod revocation;
mod roster;
mod scopes;
