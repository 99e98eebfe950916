//! Whatever the state is, its text makes the same again; and what people see and may do wrong.

use std::collections::{BTreeMap, BTreeSet};

use rand_chacha::ChaCha20Rng;
use rand_core::{Rng, SeedableRng};
use weft_ipam::{
    Acceptor, Addr, Allocation, Ballot, Claim, ContainerId, Decision, Decree, Digest, Entry, Quarantine, RingId,
    RingKind, Saved, SavedRing, Subnet, Votes,
};
use weft_peer::state::PasswordState;
use weft_wire::PeerName;

use super::super::Store;
use super::super::tests::{released, sample};
use super::*;

const EACH: [LeaveOut; 3] = [LeaveOut::Nothing, LeaveOut::Secrets, LeaveOut::Promises];

/// Makes states of all kinds.
struct Any(ChaCha20Rng);

impl Any {
    fn below(&mut self, most: u32) -> u32 {
        self.0.next_u32() % most
    }

    fn list<T>(&mut self, mut one: impl FnMut(&mut Self) -> T) -> Vec<T> {
        (0..self.below(4)).map(|_| one(self)).collect()
    }

    fn maybe<T>(&mut self, one: impl FnOnce(&mut Self) -> T) -> Option<T> {
        (self.below(2) == 0).then(|| one(self))
    }

    fn peer(&mut self) -> PeerName {
        PeerName::from_bytes([2, 0, 0, 0, 0, self.below(9) as u8])
    }

    /// One at least.
    fn peers(&mut self) -> BTreeSet<PeerName> {
        let more = self.list(Self::peer);
        more.into_iter().chain([self.peer()]).collect()
    }

    fn addr(&mut self, pool: Subnet) -> Addr {
        Addr::from_bits(pool.first().to_bits() + u128::from(self.below(200)))
    }

    fn ring_id(&mut self) -> RingId {
        let kinds = [RingKind::Seed, RingKind::Consensus, RingKind::Standalone];
        RingId { kind: kinds[self.below(3) as usize], bits: u128::from(self.0.next_u64()) << self.below(64) }
    }

    fn acceptor<V>(&mut self, mut value: impl FnMut(&mut Self) -> V) -> Acceptor<V> {
        let ballot = |any: &mut Self| Ballot { round: any.0.next_u64(), proposer: any.peer() };
        Acceptor { promised: self.maybe(ballot), accepted: self.maybe(|any| (ballot(any), value(any))) }
    }

    fn ring(&mut self, pool: Subnet) -> SavedRing {
        let electors = self.peers();
        let removed: BTreeMap<_, _> =
            { electors.iter() }.filter_map(|peer| self.maybe(|any| (*peer, any.peer()))).collect();
        let mut tokens: BTreeSet<_> = self.list(|any| any.addr(pool)).into_iter().collect();
        tokens.insert(pool.first());
        let entry = |any: &mut Self| Entry {
            // None is of an earlier decision than what was taken over.
            decision: 3 + any.below(3),
            version: any.below(9),
            owner: any.peer(),
            stamp: any.below(9),
            free: any.0.next_u32(),
        };
        let claim = |any: &mut Self| {
            let word = Claim { stamp: any.below(9), held: any.below(2) == 0 };
            ((any.addr(pool), any.peer()), word)
        };
        let claims: BTreeMap<_, _> = self.list(claim).into_iter().collect();
        let [first, last] = [4, 9].map(|host| Addr::from_bits(pool.first().to_bits() + host));
        SavedRing {
            id: self.ring_id(),
            founders: self.peers().into_iter().collect(),
            decisions: self.below(9),
            electors: electors.into_iter().collect(),
            removed: removed.into_iter().collect(),
            epochs: self.maybe(|any| (first, last, 1 + any.below(3))).into_iter().collect(),
            entries: tokens.into_iter().map(|token| (token, entry(self))).collect(),
            claims: claims.into_iter().map(|((a, p), word)| (a, p, word)).collect(),
        }
    }

    fn saved(&mut self, pool: Subnet) -> Saved {
        let allocation = |any: &mut Self| Allocation {
            container: ContainerId::new(["c", "weft:expose", "\"#(é"][any.below(3) as usize]).unwrap(),
            addr: any.addr(pool),
            prefix: any.below(32) as u8,
            conflict: any.maybe(Self::peer),
        };
        Saved {
            us: self.peer(),
            pool,
            ring: self.maybe(|any| any.ring(pool)),
            allocations: self.list(allocation),
            acceptor: self.acceptor(|any| Decree {
                bits: Digest::from_bytes(any.ring_id().bits.to_be_bytes()),
                founders: any.peers(),
            }),
            votes: Votes {
                about: self.maybe(|any| (any.ring_id(), any.below(9))),
                acceptor: self.acceptor(|any| Decision {
                    taken: any.peers(),
                    new_owner: any.peer(),
                    electors: any.peers(),
                    spans: vec![(pool.first(), any.addr(pool))],
                }),
            },
            quarantines: self.list(|any| Quarantine {
                peers: any.peers().into_iter().collect(),
                addrs: any.list(|any| any.addr(pool)),
                seconds: any.0.next_u64(),
            }),
        }
    }

    fn state(&mut self) -> State {
        let mut state = sample();
        for range in ["10.32.0.0/12", "10.50.0.0/24", "fd57:1::/64"] {
            let saved = self.saved(range.parse().unwrap());
            let pool = PoolState::new(&saved);
            assert_eq!(pool.saved(), Ok(saved));
            state.pools.insert(range.to_owned(), pool);
        }
        for (id, key) in [("a", Some("57".repeat(32))), ("b", None)] {
            let since = self.0.next_u64();
            state.passwords.insert(id.to_owned(), PasswordState { key, since });
        }
        state
    }
}

fn dir() -> &'static Path {
    Path::new("/state")
}

#[test]
fn the_text_of_any_state_makes_the_same_state() {
    for seed in 0..300 {
        let mut any = Any(ChaCha20Rng::seed_from_u64(seed));
        let state = any.state();
        let nicknames = Nicknames::from([(any.peer(), "host (one)".to_owned())]);
        for leave_out in EACH {
            let text = write(&state, &nicknames, leave_out).unwrap();
            assert!(!text.contains("\"saved\": \""), "not in clear: {text}");
            let before = Some(&state).filter(|_| leave_out > LeaveOut::Nothing);
            assert_eq!(read(&text, before, dir()), Ok(state.clone()), "{text}");
            assert_eq!(body(&headed(&["why".to_owned()], &text)), text);
        }
    }
}

#[test]
fn a_state_of_the_first_release_is_shown_in_clear_and_makes_the_same_again() {
    let state = released();
    let us = "36:6c:64:3f:5e:d7".parse().unwrap();
    let nicknames = Nicknames::from([(us, "host1".to_owned())]);
    for leave_out in EACH {
        let text = write(&state, &nicknames, leave_out).unwrap();
        assert_eq!(read(&text, Some(&state), dir()), Ok(state.clone()));
        for line in [
            r#"{ "addr": "10.37.213.137", "prefix": 12, "container": "netns:/run/netns/c1" }"#,
            r#"{ "first": "10.32.0.0", "last": "10.39.255.255", "entry": { "decision": 0, "version": 1, "owner": "36:6c:64:3f:5e:d7(host1)","#,
        ] {
            assert!(text.contains(line), "{text}");
        }
        assert_eq!(text.contains(&state.secret), leave_out == LeaveOut::Nothing);
        assert_eq!(text.contains("promise"), leave_out < LeaveOut::Promises);
    }
}

#[test]
fn what_is_wrong_is_said_with_its_place() {
    let state = released();
    let text = write(&state, &Nicknames::new(), LeaveOut::Promises).unwrap();
    for (right, wrong, says) in [
        ("\"addr\": \"10.37.213.137\", \"p", "\"addr\": \"10.37.213\", \"p", "invalid IP address syntax at line "),
        ("\"prefix\"", "\"prefx\"", "unknown field `prefx`, expected "),
        (
            "10.39.255.255",
            "10.39.255.254",
            "pools: 10.32.0.0/12: the range from 10.32.0.0 does not end at 10.39.255.254",
        ),
        ("\"range\": \"10.32.0.0/12", "\"range\": \"10.32.0.1/12", "not all zero: 10.32.0.1/12 at line "),
        ("\"format\": 1", "\"format\": 2", "reads format 1"),
    ] {
        assert!(text.contains(right), "{right}: {text}");
        let said = read(&text.replacen(right, wrong, 1), Some(&state), dir()).unwrap_err();
        assert!(said.contains(says), "{said}");
    }

    // The line that is named is the one that an editor shows.
    let broken = text.replacen("\"targets\"", "targets", 1);
    let why = read(&broken, Some(&state), dir()).unwrap_err();
    let shown = headed(std::slice::from_ref(&why), &broken);
    let at = shown.lines().position(|line| line.contains(" targets:")).unwrap() + 1;
    assert!(why.contains(&format!(" at line {at} ")), "{at}: {why}");
}

#[test]
fn the_last_entry_of_a_list_can_be_deleted_with_its_line() {
    let state = released();
    let text = write(&state, &Nicknames::new(), LeaveOut::Promises).unwrap();
    let lines = text.lines().filter(|line| !line.contains("db.weft.local."));
    let text = lines.collect::<Vec<_>>().join("\n");
    let changed = read(&text, Some(&state), dir()).unwrap();
    assert_eq!(changed.names, state.names[..1]);
}

#[test]
fn a_router_starts_with_a_text_that_has_everything_and_with_no_other() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path()).unwrap();
    for (leave_out, is_whole) in [(LeaveOut::Nothing, true), (LeaveOut::Promises, false)] {
        let text = write(&released(), &Nicknames::new(), leave_out).unwrap();
        std::fs::write(dir.path().join("state.json"), text).unwrap();
        assert_eq!(store.load().ok().flatten(), is_whole.then(released));
    }
}
