//! Tests of the table of passwords, and helpers for those of its users.

use zeroize::Zeroizing;

use super::*;
use crate::time::horizon;

/// A key for a short name, without the cost of deriving one.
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

/// A new host.
pub(crate) fn launched(password: &str) -> PasswordTable {
    started(Table::new(), Some(password))
}

/// The same host after a stop and a launch.
pub(crate) fn relaunched(before: &PasswordTable, password: &str) -> PasswordTable {
    let history = before.history().clone();
    PasswordTable::at_start(before.shared(), history, Some(&psk(password)))
}

fn started(saved: Table, password: Option<&str>) -> PasswordTable {
    let given = password.map(psk);
    PasswordTable::at_start(saved, PasswordHistory::default(), given.as_ref())
}

fn kept(live: &[&str], removed: &[&str]) -> Table {
    let live = live.iter().zip(1..);
    let live = live.map(|(password, since)| entry(&psk(password), since));
    let removed = removed.iter().map(|password| {
        let (key, since) = (None, 9);
        (id(password), PasswordState { key, since })
    });
    live.chain(removed).collect()
}

fn ids(passwords: &PasswordTable) -> Vec<String> {
    let keys = passwords.keys();
    keys.iter().map(|key| key.id().to_string()).collect()
}

#[test]
fn a_host_that_was_away_comes_back_with_either_password() {
    for (kept, given, expected, objects) in [
        (kept(&[], &[]), "old", &["old"][..], false),
        (kept(&["old", "new"], &[]), "old", &["old", "new"], false),
        (kept(&["old", "new"], &[]), "new", &["old", "new"], false),
        (kept(&["new"], &["old"]), "old", &["new"], true),
        (kept(&["new"], &["old"]), "new", &["new"], false),
        // Launched anew with one that nobody has heard of: the operator means just that.
        (kept(&["old", "new"], &[]), "other", &["other"], false),
        (kept(&["new"], &["old"]), "other", &["other"], false),
    ] {
        let passwords = started(kept, Some(given));
        let expected: Vec<String> = expected.iter().map(|password| id(password)).collect();
        assert_eq!(ids(&passwords), expected);
        assert_eq!(passwords.objection(Some(&psk(given))).is_some(), objects);
    }
    assert!(started(kept(&["old"], &[]), None).keys().is_empty());
}

#[test]
fn launches_with_a_mistyped_password_or_none_lose_no_password() {
    let rotated = kept(&["new"], &["old"]);
    for mistake in [Some("odl"), None] {
        for had_peer in [false, true] {
            let mut passwords = started(rotated.clone(), mistake);
            for typo in 0..2 * MAX_DISPLACED {
                if had_peer {
                    passwords.note_peer();
                }
                passwords = relaunched(&passwords, &format!("typo {typo}"));
            }
            for _ in 0..2 {
                passwords = relaunched(&passwords, "old");
                assert_eq!(ids(&passwords), [id("new")]);
                assert!(passwords.objection(Some(&psk("old"))).is_some());
                assert_eq!(passwords.all == rotated, !had_peer);
            }
        }
    }
}

#[test]
fn a_removed_password_does_not_come_back_and_a_single_one_is_no_news() {
    let mut passwords = launched("old");
    assert!(passwords.shared().is_empty());
    let new = kept(&["new"], &[]).remove(&id("new")).unwrap();
    assert!(passwords.handle_published(peer(1), &id("new"), new.clone()));
    assert!(!passwords.handle_published(peer(1), &id("new"), new.clone()));
    assert_eq!(passwords.shared().len(), 2);
    let gone = PasswordState { key: None, since: 5 };
    assert!(passwords.handle_published(peer(1), &id("new"), gone));
    assert!(!passwords.handle_published(peer(2), &id("new"), new));
    assert_eq!(passwords.keys().len(), 1);

    // However often it is replaced, there is room for the next.
    for since in 10..100 {
        let (key, id) = (Some(hex(&[7; 32])), format!("{since:08x}"));
        assert!(passwords.learn(&id, PasswordState { key, since }));
        let key = None;
        assert!(passwords.learn(&id, PasswordState { key, since }));
        assert!(passwords.all.len() <= MAX_PASSWORDS);
    }
    let (key, since) = (None, 10);
    assert!(!passwords.learn("0000000a", PasswordState { key, since }));
    assert_eq!(passwords.keys().len(), 1);
}

#[test]
fn concurrent_removals_leave_all_hosts_the_same_password() {
    for order in [[0, 1, 2], [1, 0, 2], [2, 0, 1], [2, 1, 0]] {
        let mut hosts = [(); 3].map(|()| started(kept(&["a", "b"], &[]), Some("a")));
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
fn a_removal_that_arrives_before_the_next_password_waits_for_it() {
    let (mut passwords, mut theirs) = (launched("old"), kept(&["new"], &["old"]));
    for (password, left) in [("old", "old"), ("new", "new")] {
        let published = theirs.remove(&id(password)).unwrap();
        passwords.handle_published(peer(1), &id(password), published);
        assert_eq!(ids(&passwords), [id(left)]);
    }
}

#[test]
fn a_revocation_ends_passwords_that_its_author_has_not_heard_of() {
    let mut passwords = launched("old");
    assert!(passwords.add(&psk("of the revoked host"), 5));
    passwords.replace(BTreeSet::from([id("old")]), &psk("new"), 10);
    assert_eq!(ids(&passwords), [id("new")]);
}

#[test]
fn whatever_a_member_tells_of_passwords_one_can_take_the_place_of_all() {
    let fake = Some(hex(&[7; 32]));
    for told in [None, fake] {
        let mut passwords = launched("old");
        for number in 0..2 * MAX_PASSWORDS {
            let (key, since) = (told.clone(), horizon(0));
            passwords.learn(&format!("{number:08x}"), PasswordState { key, since });
        }
        passwords.replace(BTreeSet::from([id("old")]), &psk("new"), 10);
        let left: Vec<_> = passwords.live().collect();
        assert_eq!(left, [&id("new")]);
        assert!(passwords.all.len() <= MAX_PASSWORDS);
    }
}
