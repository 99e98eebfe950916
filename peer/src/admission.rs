//! The methods by which a network admits hosts. `pairing`, `passwords` and `trust` each implement one.

use crate::state::TrustState;

/// The credential that a host needs to join the network.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Admission {
    /// A host of the network has named the new one, which has named it in turn.
    Pairing,
    /// One of the network's passwords, which any host may change.
    Password,
    /// A certificate. Until a conversion has ended, the last passwords admit hosts too, but no longer change.
    Certificates,
}

impl Admission {
    /// Returns the admission method of a host that has this `trust`, and was launched with a password or without one.
    pub(crate) fn of(trust: Option<&TrustState>, has_password: bool) -> Self {
        match trust {
            Some(_) => Self::Certificates,
            None if has_password => Self::Password,
            None => Self::Pairing,
        }
    }
}
