//! The summary of passwords that neighbours exchange first, and how both conclude from it that one has missed a
//! revocation.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::passwords::table::{PasswordTable, Table, is_of_revocation, live};

/// A host's passwords, past and present.
#[derive(Serialize, Deserialize)]
pub(super) struct PasswordSummary {
    /// The host's table of passwords, removed ones included.
    pub(super) passwords: Table,
    /// The ids of the passwords under which the host had peers before it was launched with another one.
    former: BTreeSet<String>,
}

impl PasswordSummary {
    pub(super) fn of(passwords: &PasswordTable) -> Self {
        Self { passwords: passwords.all().clone(), former: passwords.former() }
    }

    /// Returns `Less` if this host has missed a revocation that the other knows of, and `Greater` in the reverse case.
    /// Returns `None` if they have no valid password in common, so that one of the two summaries is out of date.
    pub(super) fn compare(&self, other: &Self) -> Option<Ordering> {
        let theirs: BTreeSet<&String> = live(&other.passwords).collect();
        live(&self.passwords).find(|id| theirs.contains(id))?;
        Some(other.has_missed(self).cmp(&self.has_missed(other)))
    }

    /// Returns whether this host has missed a revocation that the `other` has applied.
    fn has_missed(&self, other: &Self) -> bool {
        let ours = &self.passwords;
        let theirs = &other.passwords;
        let mut of_revocations = theirs.iter().filter(|(_, password)| is_of_revocation(theirs, password));
        // The other host knows of no revocation, or this host had its password before it was launched with a later one.
        if of_revocations.all(|(id, _)| self.former.contains(id)) {
            return false;
        }

        // `weft host revoke` was run among the hosts that missed it, with the password of those that stayed.
        let is_repeated_revocation = ours.iter().any(|(id, password)| {
            let first = theirs.get(id).filter(|first| first.key == password.key);
            password.key.is_some()
                && is_of_revocation(ours, password)
                && first.is_some_and(|first| (1..password.since).contains(&first.since))
        });
        let removed: Vec<&String> =
            theirs.iter().filter(|(_, password)| password.key.is_none()).map(|(id, _)| id).collect();
        if removed.iter().any(|id| ours.contains_key(*id)) {
            return is_repeated_revocation;
        }

        // A host that comes from another network keeps its state. One without a history may have had any password.
        let has_no_history = self.former.is_empty() && ours.keys().all(|id| theirs.contains_key(id));
        has_no_history || removed.iter().any(|id| self.former.contains(*id))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::passwords::table::tests::{id, launched, peer, psk, relaunched};

    fn member(password: &str) -> PasswordTable {
        let mut passwords = launched(password);
        passwords.record_peer();
        passwords
    }

    fn revoked(mut passwords: PasswordTable, new: &str, now: u64) -> PasswordTable {
        passwords.replace(BTreeSet::new(), &psk(new), now);
        passwords
    }

    fn rotated(mut passwords: PasswordTable, old: &str, new: &str, now: u64) -> PasswordTable {
        assert!(passwords.add(&psk(new), now));
        passwords.remove(&id(old), now);
        passwords
    }

    /// Compares the summaries of two tables, and asserts that both ends come to the same conclusion.
    fn compare(ours: &PasswordTable, theirs: &PasswordTable) -> Option<Ordering> {
        let ours = PasswordSummary::of(ours);
        let theirs = PasswordSummary::of(theirs);
        let order = ours.compare(&theirs);
        assert_eq!(theirs.compare(&ours), order.map(Ordering::reverse));
        order
    }

    #[test]
    fn a_host_that_missed_a_revocation_is_behind_until_it_has_rejoined() {
        let network = revoked(member("old"), "new", 100);
        let away = member("old");
        let mut elsewhere = relaunched(&network, "of the revoked host");
        elsewhere.record_peer();
        let once = [
            relaunched(&away, "new"),
            relaunched(&relaunched(&away, "nwe"), "new"),
            // The host has applied a revocation that the revoked host made.
            relaunched(&revoked(away.clone(), "counter", 90), "new"),
            revoked(away.clone(), "new", 110),
            relaunched(&elsewhere, "new"),
            // The host's state lacks its former passwords, or it is new and has met one of the above.
            member("new"),
        ];
        let mut cases: Vec<_> = once.into_iter().map(|host| (host, network.clone())).collect();
        for later in [revoked(network.clone(), "newer", 200), rotated(network.clone(), "new", "newer", 200)] {
            cases.push((relaunched(&away, "newer"), later));
        }
        cases.push((relaunched(&network, "newer"), revoked(network, "newer", 200)));
        for (case, (mut host, network)) in cases.into_iter().enumerate() {
            assert_eq!(compare(&host, &network), Some(Ordering::Less), "{case}");
            let neighbour = host.clone();
            host.adopt(peer(1), network.all());
            assert_eq!(compare(&host, &network), Some(Ordering::Equal), "{case}");
            assert_eq!(compare(&neighbour, &host), Some(Ordering::Less), "{case}");
        }
    }

    #[test]
    fn without_a_missed_revocation_nobody_is_behind() {
        let old = member("old");
        let network = revoked(old.clone(), "new", 100);
        let mut joining = member("other");
        assert!(joining.add(&psk("new"), 200));
        for (case, (ours, theirs)) in [
            // All hosts are launched with a new password.
            (relaunched(&old, "new"), relaunched(&old, "new")),
            (relaunched(&network, "newer"), launched("newer")),
            // A rotation, all within a second.
            (relaunched(&old, "new"), rotated(old, "old", "new", 100)),
            (relaunched(&network, "newer"), rotated(network.clone(), "new", "newer", 200)),
            (relaunched(&network, "old"), network.clone()),
            (relaunched(&relaunched(&network, "nwe"), "new"), network.clone()),
            // Two networks become one.
            (relaunched(&member("other"), "new"), network.clone()),
            (joining, network),
        ]
        .iter()
        .enumerate()
        {
            assert_eq!(compare(ours, theirs), Some(Ordering::Equal), "{case}");
        }
    }

    #[test]
    fn summaries_without_a_common_valid_password_are_not_comparable() {
        let network = revoked(member("old"), "new", 100);
        assert_eq!(compare(&member("old"), &network), None);
    }
}
