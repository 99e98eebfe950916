//! Tests of the table of passwords, and helpers for those of its users.

use zeroize::Zeroizing;

use super::*;
use crate::time::max_peer_timestamp;

/// Returns a key for a short name, without the cost of deriving one.
pub(crate) fn psk(password: &str) -> Psk {
    let mut key = [0; 32];
    key[..password.len()].copy_from_slice(password.as_bytes());
    Psk::from_bytes(Zeroizing::new(key))
}

pub(crate) fn id(password: &str) -> String {
    psk(password).id().to_string()
}

pub(crate) fn peer(number: u8) -> PeerName {
    PeerName::from_bytes([2, 0, 0, 0, 0, number])
}

/// Returns the table of a new host that is launched with this password.
pub(crate) fn launched(password: &str) -> PasswordTable {
    started(Table::new(), Some(password))
}

/// Returns the table of a host after it is stopped and launched with this password.
pub(crate) fn relaunched(before: &PasswordTable, password: &str) -> PasswordTable {
    let history = before.history().clone();
    PasswordTable::at_start(before.shared(), history, Some(&psk(password)))
}

fn started(saved: Table, password: Option<&str>) -> PasswordTable {
    let given = password.map(psk);
    PasswordTable::at_start(saved, PasswordHistory::default(), given.as_ref())
}

fn saved_table(live: &[&str], removed: &[&str]) -> Table {
    let live = live.iter().zip(1..).map(|(password, since)| entry(&psk(password), since));
    let removed = removed.iter().map(|password| (id(password), PasswordState { key: None, since: 9 }));
    live.chain(removed).collect()
}

fn ids(passwords: &PasswordTable) -> Vec<String> {
    passwords.keys().iter().map(|key| key.id().to_string()).collect()
}

#[test]
fn a_host_that_was_away_comes_back_with_either_password() {
    for (saved, given, expected, warns) in [
        (saved_table(&[], &[]), "old", &["old"][..], false),
        (saved_table(&["old", "new"], &[]), "old", &["old", "new"], false),
        (saved_table(&["old", "new"], &[]), "new", &["old", "new"], false),
        (saved_table(&["new"], &["old"]), "old", &["new"], true),
        (saved_table(&["new"], &["old"]), "new", &["new"], false),
        // A launch with an unknown password means that the operator wants just that one.
        (saved_table(&["old", "new"], &[]), "other", &["other"], false),
        (saved_table(&["new"], &["old"]), "other", &["other"], false),
    ] {
        let passwords = started(saved, Some(given));
        let expected: Vec<String> = expected.iter().map(|password| id(password)).collect();
        assert_eq!(ids(&passwords), expected);
        assert_eq!(passwords.warning_if_removed(Some(&psk(given))).is_some(), warns);
    }
    assert!(started(saved_table(&["old"], &[]), None).keys().is_empty());
}

#[test]
fn launches_with_a_mistyped_password_or_none_lose_no_password() {
    let rotated = saved_table(&["new"], &["old"]);
    for mistake in [Some("odl"), None] {
        for had_peer in [false, true] {
            let mut passwords = started(rotated.clone(), mistake);
            for typo in 0..2 * MAX_DISPLACED_TABLES {
                if had_peer {
                    passwords.record_peer();
                }
                passwords = relaunched(&passwords, &format!("typo {typo}"));
            }
            for _ in 0..2 {
                passwords = relaunched(&passwords, "old");
                assert_eq!(ids(&passwords), [id("new")]);
                assert!(passwords.warning_if_removed(Some(&psk("old"))).is_some());
                assert_eq!(passwords.all == rotated, !had_peer);
            }
        }
    }
}

#[test]
fn a_removed_password_does_not_come_back_and_a_single_one_is_not_shared() {
    let mut passwords = launched("old");
    assert!(passwords.shared().is_empty());
    let new = saved_table(&["new"], &[]).remove(&id("new")).unwrap();
    assert!(passwords.handle_published(peer(1), &id("new"), new.clone()));
    assert!(!passwords.handle_published(peer(1), &id("new"), new.clone()));
    assert_eq!(passwords.shared().len(), 2);
    let gone = PasswordState { key: None, since: 5 };
    assert!(passwords.handle_published(peer(1), &id("new"), gone));
    assert!(!passwords.handle_published(peer(2), &id("new"), new));
    assert_eq!(passwords.keys().len(), 1);

    // However often it is replaced, there is room for the next.
    for since in 10..100 {
        let id = format!("{since:08x}");
        assert!(passwords.merge(&id, PasswordState { key: Some(hex(&[7; 32])), since }));
        assert!(passwords.merge(&id, PasswordState { key: None, since }));
        assert!(passwords.all.len() <= MAX_PASSWORDS);
    }
    assert!(!passwords.merge("0000000a", PasswordState { key: None, since: 10 }));
    assert_eq!(passwords.keys().len(), 1);
}

#[test]
fn concurrent_removals_leave_all_hosts_the_same_password() {
    for order in [[0, 1, 2], [1, 0, 2], [2, 0, 1], [2, 1, 0]] {
        let mut hosts = [(); 3].map(|()| started(saved_table(&["a", "b"], &[]), Some("a")));
        hosts[0].remove(&id("a"), 20);
        hosts[1].remove(&id("b"), 20);
        for from in order.repeat(3) {
            for to in (0..3).filter(|to| *to != from) {
                for (id, password) in hosts[usize::from(from)].shared() {
                    let host = &mut hosts[usize::from(to)];
                    host.handle_published(peer(from), &id, password);
                    assert!(!host.keys().is_empty());
                }
            }
        }
        for host in &hosts {
            assert_eq!(ids(host), [id("a").min(id("b"))], "{order:?}");
        }
    }
}

#[test]
fn the_removal_of_the_only_password_is_deferred_until_the_next_one_arrives() {
    let mut passwords = launched("old");
    let mut theirs = saved_table(&["new"], &["old"]);
    for (password, left) in [("old", "old"), ("new", "new")] {
        let published = theirs.remove(&id(password)).unwrap();
        passwords.handle_published(peer(1), &id(password), published);
        assert_eq!(ids(&passwords), [id(left)]);
    }
}

#[test]
fn a_revocation_also_removes_passwords_that_its_author_did_not_know() {
    let mut passwords = launched("old");
    assert!(passwords.add(&psk("of the revoked host"), 5));
    passwords.replace(BTreeSet::from([id("old")]), &psk("new"), 10);
    assert_eq!(ids(&passwords), [id("new")]);
}

#[test]
fn a_revocation_replaces_all_passwords_even_after_a_peer_has_filled_the_table() {
    let fake = Some(hex(&[7; 32]));
    for published_key in [None, fake] {
        let mut passwords = launched("old");
        for number in 0..2 * MAX_PASSWORDS {
            passwords.merge(
                &format!("{number:08x}"),
                PasswordState { key: published_key.clone(), since: max_peer_timestamp(0) },
            );
        }
        passwords.replace(BTreeSet::from([id("old")]), &psk("new"), 10);
        let left: Vec<_> = passwords.live().collect();
        assert_eq!(left, [&id("new")]);
        assert!(passwords.all.len() <= MAX_PASSWORDS);
    }
}
