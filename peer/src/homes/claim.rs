//! The claims that hosts have to a service with data, and the rule that picks its homes from them.
//!
//! The homes depend on the claims alone, so all hosts that have the same claims agree on them.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use weft_api::home::{Role, Storage};
use weft_wire::PeerName;

use crate::Now;

/// One host's statement that it has, or had, data of a service. Only that host changes it. Of two versions the greater
/// is the later one. Times are Unix milliseconds.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Claim {
    /// The time at which the claim was made, which is after all that its host knew of the service.
    pub(super) since: u64,
    /// The time of the last change.
    pub(super) changed: u64,
    pub(super) state: State,
    /// True if the copy got clients before its host recorded homes.
    pub(super) is_inherited: bool,
    /// True if a container has run on the storage.
    pub(super) has_run: bool,
    /// True if the project runs on Docker alone.
    pub(super) is_plain: bool,
    /// The other hosts on which the host's files place the service.
    pub(super) beside: BTreeSet<PeerName>,
    pub(super) nickname: String,
    pub(super) storage: BTreeSet<Storage>,
    /// The host's last take, which stays when the claim ends or is made again.
    pub(super) take: Option<Take>,
}

/// What a host knows of its own claim.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum State {
    /// The host has not learned of a better claim.
    #[default]
    Standing,
    /// Clients have had another copy, so this one must not take over by itself when that ends.
    Refused,
    /// The storage has been removed.
    Ended,
}

/// An operator's decision for some hosts, which voids the earlier claims of all others.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Take {
    pub(super) time: u64,
    pub(super) kept: BTreeSet<PeerName>,
}

/// The claims to one service, by their hosts.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Claims(pub(super) BTreeMap<PeerName, Claim>);

impl Claims {
    /// Returns the hosts whose copies get clients: those of the last take, or else the first, and those that were placed
    /// beside all of them.
    pub(super) fn homes(&self) -> BTreeSet<PeerName> {
        let take = self.last_take();
        let mut candidates = Vec::from_iter(self.current().filter(|(host, _)| !self.is_void(*host)));
        candidates.sort_by_key(|(_, claim)| (claim.state, claim.since));
        let mut homes = BTreeSet::new();
        for (host, claim) in candidates {
            let is_given = take.map_or(claim.is_inherited, |take| claim.since <= take.time);
            let fits = if homes.is_empty() { claim.state == State::Standing } else { homes.is_subset(&claim.beside) };
            if is_given || fits {
                homes.insert(host);
            }
        }
        homes
    }

    /// Returns the claims that have not ended, each with its host and its role.
    pub(super) fn with_roles(&self) -> impl Iterator<Item = (PeerName, &Claim, Role)> {
        let homes = self.homes();
        self.current().map(move |(host, claim)| {
            let role = if homes.contains(&host) {
                Role::Home
            } else if self.is_void(host) {
                Role::Former
            } else {
                Role::Second
            };
            (host, claim, role)
        })
    }

    /// Returns the hosts that are no homes, and have not said yet that they know it.
    pub(super) fn unaware(&self) -> impl Iterator<Item = PeerName> {
        let others = self.with_roles().filter(|(_, claim, role)| *role != Role::Home && claim.state == State::Standing);
        others.map(|(host, ..)| host)
    }

    /// Returns a host's claim, unless that has ended.
    pub(super) fn of(&self, host: PeerName) -> Option<&Claim> {
        self.0.get(&host).filter(|claim| claim.state != State::Ended)
    }

    /// Keeps the later of two versions of a host's claim. A host that has lost its state may not know of its own take.
    pub(super) fn merge(&mut self, host: PeerName, other: &Claim) {
        let own = self.0.entry(host).or_default();
        let take = own.take.clone().max(other.take.clone());
        if *other > *own {
            own.clone_from(other);
        }
        own.take = take;
    }

    /// Returns the time for a new claim or take, which is after all others whatever the clock says.
    pub(super) fn next_time(&self, now: Now) -> u64 {
        let times = self.0.values().flat_map(|claim| [claim.since, claim.changed]);
        let last = times.chain(self.last_take().map(|take| take.time)).max();
        last.map_or(0, |last| last.saturating_add(1)).max(now.unix_millis())
    }

    /// Drops the claims that ended before this time, unless one of them keeps another void.
    pub(super) fn expire(&mut self, before: u64) {
        let has_void = self.current().any(|(host, _)| self.is_void(host));
        self.0.retain(|_, claim| {
            claim.state != State::Ended || claim.changed >= before || has_void && claim.take.is_some()
        });
    }

    fn current(&self) -> impl Iterator<Item = (PeerName, &Claim)> {
        self.0.keys().filter_map(|host| Some((*host, self.of(*host)?)))
    }

    fn last_take(&self) -> Option<&Take> {
        self.0.values().filter_map(|claim| claim.take.as_ref()).max()
    }

    fn is_void(&self, host: PeerName) -> bool {
        let both = self.last_take().zip(self.of(host));
        both.is_some_and(|(take, claim)| claim.since <= take.time && !take.kept.contains(&host))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_homes_are_the_first_or_the_last_taken_and_those_placed_beside_them() {
        for (claims, homes) in [
            ("a 1; b 2", "a"),
            ("a 2; b 1", "b"),
            ("a 1; b 2 beside=a", "ab"),
            ("a 1 beside=b; b 2", "a"),
            ("a 1; b 2 beside=a; c 3 beside=a", "ab"),
            ("a 1; b 2 refused beside=a", "ab"),
            ("a 1; b 2 refused beside=a; c 3 beside=a", "ac"),
            ("a 1 ended; b 2", "b"),
            ("a 1 ended; b 2 refused", ""),
            ("a 1 inherited; b 2 inherited; c 3", "ab"),
            ("a 1; b 2 take=b", "b"),
            ("a 1 beside=b; b 2 take=b", "b"),
            ("a 1; b 2; c 3 take=ac", "ac"),
            ("a 3 take=a; b 2 take=b", "a"),
            ("a 1; b 2 take=b ended", ""),
            ("a 3 inherited; b 2 take=b", "b"),
        ] {
            assert_eq!(parse(claims).homes(), hosts(homes), "{claims}");
        }
    }

    #[test]
    fn an_ended_take_stays_for_as_long_as_it_keeps_an_older_copy_from_clients() {
        for (claims, left) in [("a 1; b 2 take=b ended", "ab"), ("a 1 ended; b 2 take=b ended", "")] {
            let mut parsed = parse(claims);
            parsed.expire(u64::MAX);
            assert_eq!(BTreeSet::from_iter(parsed.0.into_keys()), hosts(left), "{claims}");
        }
    }

    proptest! {
        #[test]
        fn versions_merge_to_the_same_claim_in_any_order(
            versions in prop::collection::vec((0..3_u64, 0..3_u64, prop::option::of(0..3_u64)), 1..6),
        ) {
            let merged = |versions: &mut dyn Iterator<Item = &(u64, u64, Option<u64>)>| {
                let mut claims = Claims::default();
                for &(since, changed, take) in versions {
                    let take = take.map(|time| Take { time, ..Take::default() });
                    claims.merge(host(b'a'), &Claim { since, changed, take, ..Claim::default() });
                }
                claims
            };
            prop_assert_eq!(merged(&mut versions.iter()), merged(&mut versions.iter().rev().chain(&versions)));
        }
    }

    /// Reads claims of the form `HOST TIME PROPERTY…`, in which each host is a letter.
    fn parse(text: &str) -> Claims {
        let mut claims = Claims::default();
        for line in text.split("; ") {
            let words = Vec::from_iter(line.split(' '));
            let mut claim = Claim { since: words[1].parse().unwrap(), ..Claim::default() };
            for word in &words[2..] {
                match word.split_once('=').unwrap_or((word, "")) {
                    ("beside", others) => claim.beside = hosts(others),
                    ("take", kept) => claim.take = Some(Take { time: claim.since, kept: hosts(kept) }),
                    ("inherited", _) => claim.is_inherited = true,
                    ("refused", _) => claim.state = State::Refused,
                    _ => claim.state = State::Ended,
                }
            }
            claims.merge(host(words[0].as_bytes()[0]), &claim);
        }
        claims
    }

    fn hosts(letters: &str) -> BTreeSet<PeerName> {
        letters.bytes().map(host).collect()
    }

    fn host(letter: u8) -> PeerName {
        PeerName::from_bytes([2, 0, 0, 0, 0, letter])
    }
}
