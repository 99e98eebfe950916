//! Decides whether a host may add a password, and so hand it to all its peers.
//!
//! A host that missed a revocation still has the revoked host among its peers, and cannot know that for certain. It
//! must never publish a password of the hosts that stayed; nor may those publish one that it made.

/// The source of a password that is to be added.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PasswordOrigin {
    /// The password was generated for this call, so no other host has it.
    Generated,
    /// The password has the mark of those that `weft host revoke` generates.
    Revocation,
    /// The operator has supplied the password, so other hosts may have it.
    Unknown,
}

/// The signs by which a host can tell that it may have missed a revocation.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct NetworkView {
    /// The number of reachable hosts, this one included.
    pub(crate) reachable: usize,
    /// The number of unreachable hosts that own addresses.
    pub(crate) unreachable: usize,
    /// True if a host that this one dials has another password.
    pub(crate) is_refused: bool,
    /// True if a host that dials this one has another password.
    pub(crate) is_refusing: bool,
    /// True if the network has removed a password, so that hosts with an old one are to be expected.
    pub(crate) has_removed: bool,
}

/// Returns the reason why a password that is new to this host must not be added; `None` if it may be.
pub(crate) fn refusal_reason(origin: PasswordOrigin, view: NetworkView) -> Option<&'static str> {
    let is_split = match view.unreachable {
        0 => view.is_refused && !view.has_removed,
        _ => view.is_refused || view.is_refusing,
    };
    match origin {
        PasswordOrigin::Revocation => Some("this password is from a revocation that this host has missed"),
        PasswordOrigin::Unknown if is_split => {
            Some("some hosts have another password than this one, as after a revocation")
        }
        PasswordOrigin::Unknown if view.unreachable >= view.reachable => {
            Some("this host reaches at most half of the network, and may have missed a revocation")
        }
        PasswordOrigin::Generated | PasswordOrigin::Unknown => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_given_password_is_added_only_where_no_revocation_can_be_suspected() {
        // Each case has the fields of the view in order, and whether a password of unknown origin is added.
        for ((reachable, unreachable, is_refused, is_refusing, has_removed), is_added) in [
            ((1, 0, false, false, false), true),
            ((3, 1, false, false, false), true),
            // The revoked host is still running, and is a target.
            ((3, 0, true, true, true), true),
            // Cut off with the revoked host.
            ((2, 2, false, false, false), false),
            // Most hosts were down.
            ((4, 1, true, false, true), false),
            ((4, 1, false, true, false), false),
            // The revoked host has taken over the addresses of those that stayed.
            ((2, 0, true, false, false), false),
        ] {
            let view = NetworkView { reachable, unreachable, is_refused, is_refusing, has_removed };
            assert_eq!(refusal_reason(PasswordOrigin::Unknown, view).is_none(), is_added, "{view:?}");
            assert!(refusal_reason(PasswordOrigin::Generated, view).is_none());
            assert!(refusal_reason(PasswordOrigin::Revocation, view).is_some());
        }
    }
}
