//! The story of a member that was broken into: it forges, replays and withholds, until it is revoked.
//!
//! * No honest host takes an object that no admin has signed, or an old one for a new one.
//! * None admits the rogue's accomplice.
//! * None has a name of another host that this host never gave, and in the end all have all that it gave.
//! * Once the rogue is revoked, no honest host that is in touch with the admin talks to it.

use std::collections::BTreeSet;
use std::time::Duration;

use weft_api::trust as api;
use weft_gossip::{Entry, Kind, Revision};
use weft_peer::Rule;
use weft_peer::state::TrustState;
use weft_trust::{Admin, Role, Signer};
use weft_wire::handover::Bytes;

use crate::broken::Broken;
use crate::chaos::{fail, partition};
use crate::commands::Request;
use crate::peer::Settings;
use crate::scale::until;
use crate::world::World;

/// The host with the network key.
const ADMIN: usize = 0;
/// The container of the names that the rogue makes up.
const STOLEN: &str = "stolen";
/// The times of forged revisions, and of old ones that are to look new. Both are later than any real one.
const FORGED: u64 = 3_000_000_000;
const REDATED: u64 = 4_000_000_000;

/// The member that breaks the rules.
pub(crate) struct Rogue {
    host: usize,
    accomplice: usize,
    /// What it has overheard.
    revisions: Vec<(Kind, String, Revision)>,
    gossip: Vec<Vec<u8>>,
}

pub(crate) fn rogue(seed: u64, broken: Broken) -> World {
    let mut world = World::new(seed);
    (world.is_story, world.story, world.broken, world.has_objects) = (true, Some("rogue"), broken, true);
    world.net.weather.delay_ms = 1 + world.random(100);
    let honest = 3 + world.pick(2);
    world.invite_all(honest + 1);
    world.break_in(honest);
    for _ in 0..30 {
        world.disturb(honest);
        world.attack();
        let pause = world.random(1500);
        world.run_ms(pause);
        (0..honest).for_each(|n| world.check_honest(n));
    }
    world.revoke_rogue(honest);
    for n in [honest, honest + 1] {
        world.kill(n, false);
    }
    world.lost.push(world.peers[honest].name);
    world.settle();
    world
}

/// What the operator, the weather and the rogue do.
impl World {
    fn invite_all(&mut self, count: usize) {
        self.found(Settings::new(ADMIN));
        for n in 1..count {
            let targets = (0..count).filter(|to| *to != n).collect();
            self.install(Settings { targets, ..Settings::new(n) });
            let reusable = self.chance(500);
            let token = self.invite(ADMIN, reusable);
            self.join(n, ADMIN, &token).unwrap();
        }
        self.run_secs(3);
        for n in 0..count {
            self.launch(n);
            self.change_object(ADMIN);
        }
        self.run_secs(2);
    }

    /// The rogue gives itself a network key, and a certificate to its accomplice by that or by its own key.
    fn break_in(&mut self, host: usize) {
        let accomplice = self.install(Settings { targets: (0..=host).collect(), ..Settings::new(host + 1) });
        self.model.rogue = Some(Rogue { host, accomplice, revisions: Vec::new(), gossip: Vec::new() });
        self.restart(host);
        let secret = self.seed_bytes();
        self.command(host, Request::Other, |peer, now| peer.recover(&api::Recover::default(), &secret, now));
        until(self, "the rogue has a key", |world| world.is_idle(host));
        let (key, trust) = (self.peers[host].signing_key(), self.peers[host].trust().clone());
        let own_key = Admin::network_key(weft_trust::SigningKey::derive(&secret));
        let signer = match self.random(3) {
            0 => own_key,
            1 => Admin::host(key, own_key.certify(trust.certificate.subject, Role::Admin)),
            _ => Admin::host(key, trust.certificate.clone()),
        };
        let certificate = signer.certify(self.peers[accomplice].subject(), Role::Member);
        self.peers[accomplice].save_trust(TrustState { certificate, network_key: None, ..trust });
        self.boot(accomplice);
    }

    fn disturb(&mut self, honest: usize) {
        let n = self.pick(honest);
        match self.random(12) {
            0 => partition(self),
            1 | 2 => self.net.heal(),
            3 => fail(self, n, false),
            // All that this host hears of the others comes through the rogue, or is withheld by it.
            4 => {
                self.net.cut.extend((0..honest).filter(|other| *other != n).flat_map(|other| [(n, other), (other, n)]))
            }
            5 => drop(self.net.cut.insert((honest, n))),
            6 | 7 => self.operate(n),
            _ => self.change_object(ADMIN),
        }
    }

    fn attack(&mut self) {
        let Some(mut rogue) = self.model.rogue.take() else {
            return;
        };
        let (host, now) = (rogue.host, self.now_at(rogue.host));
        let up = self.peers[host].up();
        let overheard = up.operated().map(|(kind, id, revision)| (kind, id.clone(), revision.clone()));
        let by_admin = |it: &Revision| it.signature.as_ref().is_some_and(|it| self.is_of_admin(&it.signer));
        rogue.revisions.extend(overheard.filter(|(.., it)| it.since < FORGED && by_admin(it)));
        if let Ok(handover) = up.handover(now) {
            let deltas = serde_json::to_value(handover).unwrap()["gossip"]["deltas"].take();
            let deltas: Vec<Bytes> = serde_json::from_value(deltas).unwrap();
            rogue.gossip.extend(deltas.iter().map(|delta| delta.0.to_vec()));
        }
        let revision = self.one_of(&rogue.revisions);
        let (other, gossip) = (self.one_of(&rogue.revisions), self.one_of(&rogue.gossip));
        self.model.rogue = Some(rogue);
        match (self.random(7), revision, gossip) {
            (0, ..) => self.change_object(host),
            (1, Some((kind, id, real)), _) => {
                let manifest = other.and_then(|(.., other)| other.manifest).filter(|_| self.chance(500));
                let signature = real.signature.clone().filter(|_| self.chance(500));
                if manifest != real.manifest {
                    self.publish("object forged", kind, id, Revision { since: FORGED, manifest, signature, ..real });
                }
            }
            (2, Some((kind, id, old)), _) if self.broken != Broken::UnsignedObjects => {
                self.publish("old object dated anew", kind, id, Revision { since: REDATED, ..old });
            }
            (3, Some((kind, id, old)), _) => self.publish("old object replayed", kind, id, old),
            (4, _, Some(old)) => self.whisper("gossip replayed", &old),
            _ => self.steal_name(),
        }
        self.work(host);
    }

    pub(crate) fn one_of<T: Clone>(&mut self, all: &[T]) -> Option<T> {
        (!all.is_empty()).then(|| all[self.pick(all.len())].clone())
    }

    fn publish(&mut self, fault: &'static str, kind: Kind, id: String, revision: Revision) {
        self.fault(fault);
        let host = self.rogue().host;
        let now = self.clock(host);
        self.up(host).mesh_mut().publish(Entry::Shared(kind, id, revision), now);
    }

    /// Sends gossip to all neighbours.
    fn whisper(&mut self, fault: &'static str, bytes: &[u8]) {
        self.fault(fault);
        let host = self.rogue().host;
        let now = self.clock(host);
        let router = self.up(host).mesh_mut().router_mut();
        for to in router.connected() {
            let _ = router.send_gossip(to, bytes.to_vec(), now);
        }
    }

    /// Speaks as another host, in its present run or a later one, with that host's certificate or its own.
    fn steal_name(&mut self) {
        let (host, victim) = (self.rogue().host, self.pick(self.rogue().host));
        let (owner, is_later) = (if self.chance(500) { host } else { victim }, self.chance(500));
        let Some(up) = &self.peers[victim].up else {
            return;
        };
        let (fqdn, container) = ("c0.weft.local.".to_owned(), STOLEN.to_owned());
        let entries = [
            Entry::Peer(up.mesh().info().clone()),
            Entry::Certificate(self.peers[owner].trust().certificate.clone().into()),
            Entry::Name { fqdn, container, addr: [10, 32, 0, 254].into(), primary: false },
        ];
        let mut sets: Vec<_> = entries.iter().map(|entry| entry.encode().unwrap()).collect();
        sets.push(("seal".to_owned(), self.peers[host].signing_key().sign(&[0; 32]).to_string()));
        let generation = up.mesh().generation() + u64::from(is_later);
        self.whisper("name forged", &delta(up.mesh().name().to_bytes(), generation, &sets));
    }

    /// One honest host may be down meanwhile, and meet the rogue before any other.
    fn revoke_rogue(&mut self, honest: usize) {
        let (name, away) = (self.peers[honest].name, 1 + self.pick(honest - 1));
        self.run_secs(20);
        if self.chance(700) {
            self.fault("down during a revocation");
            self.kill(away, false);
        }
        self.command(ADMIN, Request::Other, |peer, now| peer.revoke_hosts(&[name.to_string()], now)).unwrap();
        self.sight("hosts revoked");
        self.run_secs(1);
        self.net.cut = (0..honest).filter(|n| *n != away).flat_map(|n| [(n, away), (away, n)]).collect();
        self.start(away);
        let deadline = self.now + Duration::from_secs(300);
        for round in 0.. {
            if round == 5 {
                self.net.heal();
            }
            let informed = self.in_touch(honest);
            self.attack();
            self.run_secs(2);
            for n in informed.intersection(&self.in_touch(honest)) {
                let router = self.peers[*n].up().router();
                let talks = router.connected().contains(&name) || router.routes().unicast.contains_key(&name);
                self.model.checked(1);
                assert!(!talks, "n{n} still talks to the revoked host {}", self.replay());
                self.check_honest(*n);
            }
            if round > 10 && informed.len() == honest {
                return;
            }
            assert!(self.now < deadline, "the honest hosts do not meet {}", self.replay());
        }
    }
}

/// The checks.
impl World {
    fn rogue(&self) -> &Rogue {
        self.model.rogue.as_ref().unwrap()
    }

    pub(crate) fn is_dishonest(&self, n: usize) -> bool {
        self.model.rogue.as_ref().is_some_and(|rogue| [rogue.host, rogue.accomplice].contains(&n))
    }

    /// The rule that a peer does not keep. The rogue goes on when it hears that it is revoked.
    pub(crate) fn unkept_rule(&self, n: usize) -> Option<Rule> {
        if self.is_dishonest(n) { Some(Rule::Revocations) } else { self.broken.of_peer() }
    }

    fn is_of_admin(&self, signer: &Signer) -> bool {
        *signer == self.peers[ADMIN].trust().certificate.signature.signer
    }

    /// The honest hosts that have a working connection with the admin, or with one that has, and so on.
    fn in_touch(&self, honest: usize) -> BTreeSet<usize> {
        self.groups(|world, a, b| a.max(b) < honest && world.net.joins(a, b) && world.frames_pass(a, b))
            .swap_remove(ADMIN)
    }

    /// What must be true of an honest host at any moment.
    pub(crate) fn check_honest(&self, n: usize) {
        let Some((rogue, up)) = self.model.rogue.as_ref().zip(self.peers[n].up.as_ref()) else {
            return;
        };
        self.model.checked(4);
        for (kind, id, revision) in up.operated() {
            let is_signed = revision.signature.as_ref().is_some_and(|it| self.is_of_admin(&it.signer));
            assert!(revision.since < REDATED, "n{n} has brought back an old object: {kind} {id} {}", self.replay());
            assert!(
                revision.since < FORGED && is_signed,
                "n{n} has taken a forged object: {kind} {id} {}",
                self.replay()
            );
        }
        let stranger = self.peers[rogue.accomplice].name;
        let is_admitted = up.router().connected().contains(&stranger);
        assert!(!is_admitted, "n{n} has admitted a stranger {}", self.replay());
        let stolen = up.mesh().names().records().find(|record| record.container == STOLEN);
        assert!(stolen.is_none(), "n{n} has a name that its host never gave: {stolen:?} {}", self.replay());
    }
}

/// A gossip message with a whole run, at a version that its peer will not reach.
fn delta(name: [u8; 6], generation: u64, sets: &[(String, String)]) -> Vec<u8> {
    const FIRST: u64 = 1 << 20;
    let number = |bytes: &mut Vec<u8>, mut value: u64| {
        while value >= 0x80 {
            bytes.push(value.to_le_bytes()[0] | 0x80);
            value >>= 7;
        }
        bytes.push(value.to_le_bytes()[0]);
    };
    let (mut bytes, version) = ([&[1, 4, 0], &name[..]].concat(), FIRST + sets.len() as u64 - 1);
    for value in [generation, version, 0, 0, version] {
        number(&mut bytes, value);
    }
    for (place, (key, value)) in sets.iter().enumerate() {
        number(&mut bytes, if place == 0 { FIRST } else { 1 });
        bytes.push(1);
        for text in [key, value] {
            number(&mut bytes, text.len() as u64);
            bytes.extend(text.as_bytes());
        }
    }
    bytes.push(0);
    bytes
}
