//! The story of a member that was broken into: it forges, replays and withholds, until it is revoked.
//!
//! * No honest host takes an object that no admin has signed, or an old one for a new one.
//! * None admits the rogue's accomplice.
//! * None has a name of another host that this host never gave, and in the end all have all that it gave.
//! * Once the rogue is revoked, no honest host that is connected to the admin talks to it.

use std::collections::BTreeSet;
use std::time::Duration;

use weft_api::trust as api;
use weft_gossip::{Entry, Kind, Revision};
use weft_peer::Rule;
use weft_peer::state::TrustState;
use weft_trust::{Admin, Role};
use weft_wire::handover::Bytes;

use crate::broken::Broken;
use crate::chaos::{fail, partition};
use crate::commands::Request;
use crate::peer::Settings;
use crate::world::World;

/// The host with the network key.
const ADMIN: usize = 0;
/// The container id in the names that the rogue forges.
const FORGED_CONTAINER: &str = "stolen";
/// The time of forged revisions, which is later than any real one.
const FORGED_TIME: u64 = 3_000_000_000;
/// The time of old revisions that the rogue passes off as new, which is later still.
const REDATED_TIME: u64 = 4_000_000_000;

/// The member that breaks the rules.
pub(crate) struct Rogue {
    host: usize,
    accomplice: usize,
    /// The revisions with an admin's signature that the rogue has received, and may replay.
    revisions: Vec<(Kind, String, Revision)>,
    /// The gossip messages that the rogue has recorded, and may replay.
    gossip: Vec<Vec<u8>>,
}

/// Runs the story `rogue`.
pub(crate) fn rogue(seed: u64, broken: Broken) -> World {
    let mut world = World::new(seed);
    world.broken = broken;
    world.has_objects = true;
    world.net.impairments.delay_ms = 1 + world.random(100);
    let honest = 3 + world.pick(2);
    world.invite_all(honest + 1);
    world.break_in(honest);

    for _ in 0..30 {
        world.disturb(honest);
        world.attack();
        let pause = world.random(1500);
        world.run_ms(pause);
        for n in 0..honest {
            world.check_honest(n);
        }
    }

    world.revoke_rogue(honest);
    for n in [honest, honest + 1] {
        world.kill(n, false);
    }
    world.lost.push(world.peers[honest].name);
    world.settle();
    world
}

/// The actions of the operator and the rogue, and the faults between them.
impl World {
    fn invite_all(&mut self, count: usize) {
        self.found_network(Settings::new(ADMIN));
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

    /// Turns a host into the rogue, which creates a network key and certifies its accomplice by that or by its own key.
    fn break_in(&mut self, host: usize) {
        let accomplice = self.install(Settings { targets: (0..=host).collect(), ..Settings::new(host + 1) });
        self.model.rogue = Some(Rogue { host, accomplice, revisions: Vec::new(), gossip: Vec::new() });
        self.restart(host);
        let secret = self.seed_bytes();
        self.command(host, Request::Other, |peer, now| peer.recover(&api::Recover::default(), &secret, now));
        self.run_until("the rogue has a key", |world| world.is_idle(host));

        let key = self.peers[host].signing_key();
        let trust = self.peers[host].trust().clone();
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
            // The host then reaches the others only through the rogue, which may withhold their gossip.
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
        let host = rogue.host;
        let now = self.now_at(host);
        let up = self.peers[host].up();
        for (kind, id, revision) in up.object_revisions() {
            if revision.since < FORGED_TIME && self.is_signed_by_admin(revision) {
                rogue.revisions.push((kind, id.clone(), revision.clone()));
            }
        }
        if let Ok(handover) = up.handover(now) {
            let deltas = serde_json::to_value(handover).unwrap()["gossip"]["deltas"].take();
            let deltas: Vec<Bytes> = serde_json::from_value(deltas).unwrap();
            rogue.gossip.extend(deltas.iter().map(|delta| delta.0.to_vec()));
        }

        let revision = self.one_of(&rogue.revisions);
        let other = self.one_of(&rogue.revisions);
        let gossip = self.one_of(&rogue.gossip);
        self.model.rogue = Some(rogue);
        match (self.random(7), revision, gossip) {
            (0, ..) => self.change_object(host),
            (1, Some((kind, id, real)), _) => {
                let mut manifest = other.and_then(|(.., other)| other.manifest);
                if manifest.is_some() && !self.chance(500) {
                    manifest = None;
                }
                let mut signature = real.signature.clone();
                if signature.is_some() && !self.chance(500) {
                    signature = None;
                }
                if manifest != real.manifest {
                    self.publish(
                        "object forged",
                        kind,
                        id,
                        Revision { since: FORGED_TIME, manifest, signature, ..real },
                    );
                }
            }
            (2, Some((kind, id, old)), _) if self.broken != Broken::UnsignedObjects => {
                self.publish("old object dated anew", kind, id, Revision { since: REDATED_TIME, ..old });
            }
            (3, Some((kind, id, old)), _) => self.publish("old object replayed", kind, id, old),
            (4, _, Some(old)) => self.send_gossip_to_all("gossip replayed", &old),
            _ => self.steal_name(),
        }
        self.run_effects(host);
    }

    fn publish(&mut self, fault: &'static str, kind: Kind, id: String, revision: Revision) {
        self.count_fault(fault);
        let host = self.rogue().host;
        let now = self.clock(host);
        self.up(host).mesh_mut().publish(Entry::Shared(kind, id, revision), now);
    }

    /// Sends gossip to all neighbours.
    fn send_gossip_to_all(&mut self, fault: &'static str, bytes: &[u8]) {
        self.count_fault(fault);
        let host = self.rogue().host;
        let now = self.clock(host);
        let router = self.up(host).mesh_mut().router_mut();
        for to in router.connected() {
            let _ = router.send_gossip(to, bytes.to_vec(), now);
        }
    }

    /// Forges gossip with a name for another host, in its present run or a later one, with that host's certificate or
    /// the rogue's.
    fn steal_name(&mut self) {
        let host = self.rogue().host;
        let victim = self.pick(host);
        let owner = if self.chance(500) { host } else { victim };
        let is_later = self.chance(500);
        let Some(up) = &self.peers[victim].up else {
            return;
        };

        let fqdn = "c0.weft.local.".to_owned();
        let container = FORGED_CONTAINER.to_owned();
        let entries = [
            Entry::Peer(up.mesh().info().clone()),
            Entry::Certificate(self.peers[owner].trust().certificate.clone().into()),
            Entry::Name { fqdn, container, addr: [10, 32, 0, 254].into(), primary: false },
        ];
        let mut sets: Vec<_> = entries.iter().map(|entry| entry.encode().unwrap()).collect();
        sets.push(("seal".to_owned(), self.peers[host].signing_key().sign(&[0; 32]).to_string()));
        let generation = up.mesh().generation() + u64::from(is_later);
        self.send_gossip_to_all("name forged", &delta(up.mesh().name().to_bytes(), generation, &sets));
    }

    /// Revokes the rogue, and checks that honest hosts drop it. One of them may be down meanwhile, and meet the rogue
    /// first.
    fn revoke_rogue(&mut self, honest: usize) {
        let name = self.peers[honest].name;
        let away = 1 + self.pick(honest - 1);
        self.run_secs(20);
        if self.chance(700) {
            self.count_fault("down during a revocation");
            self.kill(away, false);
        }
        self.command(ADMIN, Request::Other, |peer, now| peer.revoke_hosts(&[name.to_string()], now)).unwrap();
        self.count_event("hosts revoked");
        self.run_secs(1);
        self.net.cut = (0..honest).filter(|n| *n != away).flat_map(|n| [(n, away), (away, n)]).collect();
        self.start(away);

        let deadline = self.now + Duration::from_secs(300);
        for round in 0.. {
            if round == 5 {
                self.net.heal();
            }
            let informed = self.connected_to_admin(honest);
            self.attack();
            self.run_secs(2);
            for n in informed.intersection(&self.connected_to_admin(honest)) {
                let router = self.peers[*n].up().router();
                let talks = router.connected().contains(&name) || router.routes().unicast.contains_key(&name);
                self.model.count_checks(1);
                assert!(!talks, "n{n} still talks to the revoked host {}", self.replay_hint());
                self.check_honest(*n);
            }
            if round > 10 && informed.len() == honest {
                return;
            }
            assert!(self.now < deadline, "the honest hosts do not meet {}", self.replay_hint());
        }
    }
}

/// The checks of honest hosts.
impl World {
    fn rogue(&self) -> &Rogue {
        self.model.rogue.as_ref().unwrap()
    }

    pub(crate) fn is_dishonest(&self, n: usize) -> bool {
        self.model.rogue.as_ref().is_some_and(|rogue| [rogue.host, rogue.accomplice].contains(&n))
    }

    /// Returns the rule that is switched off in a peer. The rogue and its accomplice ignore revocations.
    pub(crate) fn disabled_rule(&self, n: usize) -> Option<Rule> {
        if self.is_dishonest(n) { Some(Rule::Revocations) } else { self.broken.of_peer() }
    }

    fn is_signed_by_admin(&self, revision: &Revision) -> bool {
        revision
            .signature
            .as_ref()
            .is_some_and(|signature| signature.signer == self.peers[ADMIN].trust().certificate.signature.signer)
    }

    /// Returns the honest hosts that are connected to the admin, directly or through other honest hosts.
    fn connected_to_admin(&self, honest: usize) -> BTreeSet<usize> {
        self.groups(|world, a, b| a.max(b) < honest && world.net.joins(a, b) && world.frames_pass(a, b))
            .swap_remove(ADMIN)
    }

    /// Checks that an honest host has accepted no forged or redated object, no forged name, and not the accomplice.
    pub(crate) fn check_honest(&self, n: usize) {
        let Some((rogue, up)) = self.model.rogue.as_ref().zip(self.peers[n].up.as_ref()) else {
            return;
        };
        self.model.count_checks(4);
        for (kind, id, revision) in up.object_revisions() {
            let is_signed = self.is_signed_by_admin(revision);
            assert!(
                revision.since < REDATED_TIME,
                "n{n} has brought back an old object: {kind} {id} {}",
                self.replay_hint()
            );
            assert!(
                revision.since < FORGED_TIME && is_signed,
                "n{n} has taken a forged object: {kind} {id} {}",
                self.replay_hint()
            );
        }
        let accomplice = self.peers[rogue.accomplice].name;
        let is_admitted = up.router().connected().contains(&accomplice);
        assert!(!is_admitted, "n{n} has admitted an unknown peer {}", self.replay_hint());
        let stolen = up.mesh().names().records().find(|record| record.container == FORGED_CONTAINER);
        assert!(stolen.is_none(), "n{n} has a name that its host never gave: {stolen:?} {}", self.replay_hint());
    }
}

/// Encodes a gossip message with all entries of a run, at a version that the real peer will not reach.
fn delta(name: [u8; 6], generation: u64, sets: &[(String, String)]) -> Vec<u8> {
    const FIRST: u64 = 1 << 20;
    let mut bytes = [&[1, 4, 0], &name[..]].concat();
    let version = FIRST + sets.len() as u64 - 1;
    for value in [generation, version, 0, 0, version] {
        push_varint(&mut bytes, value);
    }
    for (index, (key, value)) in sets.iter().enumerate() {
        push_varint(&mut bytes, if index == 0 { FIRST } else { 1 });
        bytes.push(1);
        for text in [key, value] {
            push_varint(&mut bytes, text.len() as u64);
            bytes.extend(text.as_bytes());
        }
    }
    bytes.push(0);
    bytes
}

fn push_varint(bytes: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        bytes.push(value.to_le_bytes()[0] | 0x80);
        value >>= 7;
    }
    bytes.push(value.to_le_bytes()[0]);
}
