//! Whether a host may add a password, and so hand it to all its peers.
//!
//! A host that missed a revocation still has the revoked host among its peers, and cannot know that for certain. It
//! must never publish a password of the hosts that stayed; nor may those publish one that it made.

/// Where a password to be added comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    /// It was made for this call, so no other host has it.
    Generated,
    /// It has the mark of those that `weft revoke` makes.
    Revocation,
    /// Anywhere.
    Unknown,
}

/// What this host sees of its network.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Surroundings {
    /// Hosts within reach, this one included.
    pub(crate) reached: usize,
    /// Hosts that own addresses and are out of reach.
    pub(crate) missing: usize,
    /// A host that this one dials has another password.
    pub(crate) is_refused: bool,
    /// A host that dials this one has another password.
    pub(crate) is_refusing: bool,
    /// The network has removed a password, so hosts that were left behind are to be expected.
    pub(crate) has_removed: bool,
}

/// Why a password that this host does not know must not be added, if so.
pub(crate) fn objection(origin: Origin, seen: Surroundings) -> Option<&'static str> {
    let is_split = match seen.missing {
        0 => seen.is_refused && !seen.has_removed,
        _ => seen.is_refused || seen.is_refusing,
    };
    match origin {
        Origin::Revocation => Some("this password is from a revocation that this host has missed"),
        Origin::Unknown if is_split => Some("some hosts have another password than this one, as after a revocation"),
        Origin::Unknown if seen.missing >= seen.reached => {
            Some("this host reaches at most half of the network, and may have missed a revocation")
        }
        Origin::Generated | Origin::Unknown => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_given_password_is_added_only_where_no_revocation_can_be_suspected() {
        // Reached, missing, refused, refusing, removed; and whether a password of unknown origin is added.
        for ((reached, missing, is_refused, is_refusing, has_removed), is_added) in [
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
            let seen = Surroundings { reached, missing, is_refused, is_refusing, has_removed };
            let added = |origin| objection(origin, seen).is_none();
            assert_eq!(added(Origin::Unknown), is_added, "{seen:?}");
            assert!(added(Origin::Generated) && !added(Origin::Revocation));
        }
    }
}
