//! Tests that a state round-trips through its text, and of the text's layout and error messages.

use std::collections::{BTreeMap, BTreeSet};

use rand_chacha::ChaCha20Rng;
use rand_core::{Rng, SeedableRng};
use weft_ipam::{
    Acceptor, Addr, Allocation, Ballot, Claim, ContainerId, Decision, Decree, Digest, Entry, Quarantine, RingId,
    RingKind, SavedPool, SavedRing, Subnet, Votes,
};
use weft_peer::state::PasswordState;
use weft_wire::PeerName;

use super::super::Store;
use super::super::tests::{released, sample};
use super::*;

const ALL_LEAVE_OUTS: [LeaveOut; 3] = [LeaveOut::Nothing, LeaveOut::Secrets, LeaveOut::Promises];

/// A generator of random states.
struct Generator(ChaCha20Rng);

impl Generator {
    fn below(&mut self, limit: u32) -> u32 {
        self.0.next_u32() % limit
    }

    fn list<T>(&mut self, mut generate: impl FnMut(&mut Self) -> T) -> Vec<T> {
        (0..self.below(4)).map(|_| generate(self)).collect()
    }

    fn maybe<T>(&mut self, generate: impl FnOnce(&mut Self) -> T) -> Option<T> {
        (self.below(2) == 0).then(|| generate(self))
    }

    fn peer(&mut self) -> PeerName {
        PeerName::from_bytes([2, 0, 0, 0, 0, self.below(9) as u8])
    }

    /// Returns a random set of at least one peer.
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
        let ballot = |generator: &mut Self| Ballot { round: generator.0.next_u64(), proposer: generator.peer() };
        Acceptor {
            promised: self.maybe(ballot),
            accepted: self.maybe(|generator| (ballot(generator), value(generator))),
        }
    }

    fn ring(&mut self, pool: Subnet) -> SavedRing {
        let electors = self.peers();
        let removed: BTreeMap<_, _> =
            electors.iter().filter_map(|peer| self.maybe(|generator| (*peer, generator.peer()))).collect();
        let mut tokens: BTreeSet<_> = self.list(|generator| generator.addr(pool)).into_iter().collect();
        tokens.insert(pool.first());
        let entry = |generator: &mut Self| Entry {
            // No entry is of an earlier decision than the epoch of a takeover.
            decision: 3 + generator.below(3),
            version: generator.below(9),
            owner: generator.peer(),
            stamp: generator.below(9),
            free: generator.0.next_u32(),
        };
        let claim = |generator: &mut Self| {
            let claim = Claim { stamp: generator.below(9), held: generator.below(2) == 0 };
            ((generator.addr(pool), generator.peer()), claim)
        };
        let claims: BTreeMap<_, _> = self.list(claim).into_iter().collect();
        let [first, last] = [4, 9].map(|host| Addr::from_bits(pool.first().to_bits() + host));
        SavedRing {
            id: self.ring_id(),
            founders: self.peers().into_iter().collect(),
            decisions: self.below(9),
            electors: electors.into_iter().collect(),
            removed: removed.into_iter().collect(),
            epochs: self.maybe(|generator| (first, last, 1 + generator.below(3))).into_iter().collect(),
            entries: tokens.into_iter().map(|token| (token, entry(self))).collect(),
            claims: claims.into_iter().map(|((a, p), claim)| (a, p, claim)).collect(),
        }
    }

    fn saved(&mut self, pool: Subnet) -> SavedPool {
        let allocation = |generator: &mut Self| Allocation {
            container: ContainerId::new(["c", "weft:expose", "\"#(é"][generator.below(3) as usize]).unwrap(),
            addr: generator.addr(pool),
            prefix: generator.below(32) as u8,
            conflict: generator.maybe(Self::peer),
        };
        SavedPool {
            us: self.peer(),
            pool,
            ring: self.maybe(|generator| generator.ring(pool)),
            allocations: self.list(allocation),
            acceptor: self.acceptor(|generator| Decree {
                bits: Digest::from_bytes(generator.ring_id().bits.to_be_bytes()),
                founders: generator.peers(),
            }),
            votes: Votes {
                about: self.maybe(|generator| (generator.ring_id(), generator.below(9))),
                acceptor: self.acceptor(|generator| Decision {
                    taken: generator.peers(),
                    new_owner: generator.peer(),
                    electors: generator.peers(),
                    spans: vec![(pool.first(), generator.addr(pool))],
                }),
            },
            quarantines: self.list(|generator| Quarantine {
                peers: generator.peers().into_iter().collect(),
                addrs: generator.list(|generator| generator.addr(pool)),
                seconds: generator.0.next_u64(),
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
fn any_state_round_trips_through_its_text() {
    for seed in 0..300 {
        let mut generator = Generator(ChaCha20Rng::seed_from_u64(seed));
        let state = generator.state();
        let nicknames = Nicknames::from([(generator.peer(), "host (one)".to_owned())]);
        for leave_out in ALL_LEAVE_OUTS {
            let text = write(&state, &nicknames, leave_out).unwrap();
            assert!(!text.contains("\"saved\": \""), "not in clear: {text}");
            let before = if leave_out > LeaveOut::Nothing { Some(&state) } else { None };
            assert_eq!(read(&text, before, dir()), Ok(state.clone()), "{text}");
            assert_eq!(body(&headed(&["why".to_owned()], &text)), text);
        }
    }
}

#[test]
fn a_state_of_the_first_release_is_readable_and_round_trips() {
    let state = released();
    let us = "36:6c:64:3f:5e:d7".parse().unwrap();
    let nicknames = Nicknames::from([(us, "host1".to_owned())]);
    for leave_out in ALL_LEAVE_OUTS {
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
fn a_parse_error_names_its_line_or_section() {
    let state = released();
    let text = write(&state, &Nicknames::new(), LeaveOut::Promises).unwrap();
    for (right, wrong, expected) in [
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
        let error = read(&text.replacen(right, wrong, 1), Some(&state), dir()).unwrap_err();
        assert!(error.contains(expected), "{error}");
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
fn only_a_complete_text_loads_as_a_state_file() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path()).unwrap();
    for (leave_out, is_whole) in [(LeaveOut::Nothing, true), (LeaveOut::Promises, false)] {
        let text = write(&released(), &Nicknames::new(), leave_out).unwrap();
        std::fs::write(dir.path().join("state.json"), text).unwrap();
        assert_eq!(store.load().ok().flatten(), is_whole.then(released));
    }
}
