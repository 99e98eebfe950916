//! The lifetime of an invitation: when it expires, and how that holds up against a wrong clock.
//!
//! The operator chooses the lifetime with `weft invite --ttl`. The default, one hour, is set with that flag in
//! `cli/src/commands/invite.rs`; the router has neither a default nor a maximum.
//!
//! An invitation stores its expiry as a wall-clock time. Three rules keep a clock that is set back from extending it:
//! * Admins mark an expired invitation by setting its expiry to 0.
//! * An admin also expires an invitation that it has known for longer than its lifetime, by the monotonic clock.
//! * An admin whose clock is clearly before the invitation's last change refuses to redeem it.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use weft_trust::InvitationId;

use crate::objects::trust::Invitation;
use crate::objects::{Edit, Objects};
use crate::{Failure, Now};

/// How far this host's clock may be behind another admin's before it refuses to redeem that admin's invitations. Ten
/// minutes allow for unsynchronised clocks, and are short compared with the default lifetime.
const MAX_CLOCK_SKEW_SECONDS: u64 = 600;

/// The time at which this run first saw each invitation that is not yet marked as expired.
#[derive(Debug, Default)]
pub(super) struct InvitationAges {
    first_seen: BTreeMap<InvitationId, Instant>,
}

impl InvitationAges {
    /// Returns the edit that marks invitations as expired: those that are past their expiry by the wall clock, and those
    /// that this run has known for longer than their lifetime.
    pub(super) fn expire(&mut self, objects: &Objects, now: Now) -> Result<Vec<Edit>, Failure> {
        let before = std::mem::take(&mut self.first_seen);
        let mut expired = Vec::new();
        for (invitation, since) in objects.all_with_timestamps::<Invitation>() {
            // An invitation without a valid signature has no timestamp.
            if since == 0 || invitation.expires == 0 {
                continue;
            }
            let first_seen = before.get(&invitation.id).copied().unwrap_or(now.instant);
            self.first_seen.insert(invitation.id, first_seen);
            let lifetime = Duration::from_secs(invitation.expires.saturating_sub(since));
            if has_expired(&invitation, now) || now.since(first_seen) > lifetime {
                expired.push(Invitation { expires: 0, ..Invitation::clone(&invitation) });
            }
        }
        Ok(vec![objects.amend(&expired)?])
    }
}

/// Returns the Unix time at which an invitation that is created now expires.
pub(super) fn expiry(lifetime_seconds: u64, now: Now) -> u64 {
    now.unix_seconds().saturating_add(lifetime_seconds)
}

/// Returns whether an invitation has expired by this host's wall clock, or is marked as expired or cancelled.
pub(super) fn has_expired(invitation: &Invitation, now: Now) -> bool {
    now.unix_seconds() >= invitation.expires
}

/// Returns whether this host's clock is more than [`MAX_CLOCK_SKEW_SECONDS`] before a time that is known to have passed.
pub(super) fn is_clock_behind(now: Now, past_unix_seconds: u64) -> bool {
    now.unix_seconds().saturating_add(MAX_CLOCK_SKEW_SECONDS) < past_unix_seconds
}
