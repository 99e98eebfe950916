//! Operators apply and remove policies, services and gateways, and the model records the reply to each command.
//!
//! * Once all is quiet, connected peers hold the same revisions, in memory and on their disks.
//! * A change that was confirmed is not lost while its host is among them, and so no removed object returns.
//! * A command that has said that nothing was changed leaves no trace, and neither does applying what is in force.
//! * Each gateway is active on the first of its hosts that is able to forward, and never without its rules.

use std::collections::BTreeSet;

use serde_json::json;
use weft_gossip::{Kind, Revision};
use weft_peer::{Failure, Now, Peer, Pending};
use weft_rules::Part;
use weft_rules::gateway::Gateway;
use weft_rules::service::Service;
use weft_wire::PeerName;

use crate::broken::Broken;
use crate::commands::Request;
use crate::disk::Disk;
use crate::peer::RunningPeer;
use crate::policies::PolicyModel;
use crate::world::World;

/// The base of the five-digit mark in each manifest. The mark is this number plus the index of the change that created
/// it.
const FIRST_MARK: usize = 20_000;

/// A command that applies or removes an object.
#[derive(Debug)]
pub(crate) struct Change {
    kind: Kind,
    id: String,
    /// The applied manifest; `None` for a removal.
    manifest: Option<Manifest>,
    pub(crate) author: PeerName,
    /// The time of the object's revision on the command's host before the command; 0 if there was none.
    replaces: u64,
    outcome: CommandOutcome,
    /// True if the command's host was revoked or dishonest at the time.
    pub(crate) is_foreign: bool,
}

/// The result of a command, as far as the operator knows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CommandOutcome {
    /// The command got no reply, or one that does not say whether anything changed.
    Unknown,
    Done,
    NothingChanged,
}

#[derive(Debug, Clone)]
enum Manifest {
    Policy(PolicyModel),
    /// A gateway, with the hosts that may be active for it in order of rank; empty for all hosts.
    Gateway(Vec<usize>),
    Service,
}

impl Change {
    /// Returns whether a disk has this change or a later one of the same object. With [`Broken::NoTombstones`] the
    /// history is consulted instead, so that the run fails by an object that returns and not here.
    pub(crate) fn is_on(&self, disk: &Disk, broken: Broken) -> bool {
        let saved = match broken {
            Broken::NoTombstones => disk.history.changes.get(self.kind.label()),
            _ => Some(disk.sections.objects(self.kind)),
        };
        saved.and_then(|all| all.get(&self.id)).is_some_and(|saved| saved.since > self.replaces)
    }

    fn is_of(&self, kind: Kind, id: &str) -> bool {
        self.kind == kind && self.id == id
    }

    fn call(&self, number: usize) -> impl FnOnce(&mut Peer, Now) -> Result<Pending<()>, Failure> + use<> {
        let kind = self.kind;
        let id = self.id.clone();
        let manifest = self.manifest.clone();
        // The last byte of the object's addresses, which are outside all pools so that no container gets them.
        let host = id.bytes().last().unwrap();
        let mark = FIRST_MARK + number;
        move |peer, now| match manifest {
            None => peer.remove(kind, &id, now),
            Some(Manifest::Policy(policy)) => peer.apply_policies(&[policy.to_policy(&id)], now),
            Some(Manifest::Gateway(hosts)) => {
                let hosts: Vec<_> = hosts.iter().map(|n| format!("n{n}")).collect();
                let spec = json!({
                    "name": id,
                    "to": ["192.0.2.0/24"],
                    "hosts": hosts,
                    "address": format!("192.0.2.{host}"),
                    "for": { "mark": mark.to_string() },
                    "inner": format!("10.98.0.{host}/24"),
                });
                peer.apply_gateway(Gateway::new(serde_json::from_value(spec).unwrap()).unwrap(), now)
            }
            Some(Manifest::Service) => {
                let spec = json!({
                    "name": id,
                    "ports": [{ "port": 80, "target": mark }],
                    "labels": { "role": "web" },
                    "addresses": [format!("10.99.0.{host}/24")],
                });
                peer.apply_service(Service::new(serde_json::from_value(spec).unwrap()).unwrap(), now)
            }
        }
    }
}

/// Returns the index of the change that created a revision's manifest; `None` for a tombstone. The mark is used because
/// hosts serialize the same manifest differently.
fn change_of(revision: &Revision) -> Option<usize> {
    revision.manifest.as_deref().map(change_in)
}

fn change_in(manifest: &str) -> usize {
    let mut numbers = manifest.split(|c: char| !c.is_ascii_digit());
    let mark = numbers.find(|digits| digits.len() == 5).unwrap();
    mark.parse::<usize>().unwrap() - FIRST_MARK
}

fn is_operator_kind(kind: Kind) -> bool {
    matches!(kind, Kind::Policy | Kind::Gateway | Kind::Service)
}

impl RunningPeer {
    /// Returns the peer's revisions of policies, gateways and services.
    pub(crate) fn object_revisions(&self) -> impl Iterator<Item = (Kind, &String, &Revision)> {
        self.status().revisions().filter(|(kind, ..)| is_operator_kind(*kind))
    }
}

/// The operator's commands for objects.
impl World {
    /// Applies or removes a random object on a host.
    pub(crate) fn change_object(&mut self, n: usize) {
        let (kind, id) = match self.random(7) {
            number @ 0..3 => (Kind::Policy, format!("default/p{number}")),
            number @ 3..5 => (Kind::Gateway, format!("g{number}")),
            number => (Kind::Service, format!("s{number}")),
        };
        let manifest = match kind {
            _ if self.chance(300) => None,
            Kind::Policy => {
                let port = u16::try_from(FIRST_MARK + self.model.changes.len()).unwrap();
                Some(Manifest::Policy(self.random_policy(port)))
            }
            Kind::Gateway => {
                let count = self.peers.len();
                let first = self.pick(count);
                Some(Manifest::Gateway((0..self.pick(4)).map(|rank| (first + rank) % count).collect()))
            }
            _ => Some(Manifest::Service),
        };
        self.submit(n, kind, id, manifest);
    }

    /// Removes one of the objects that a host has.
    pub(crate) fn remove_object(&mut self, n: usize) {
        if let Some(number) = self.random_object(n) {
            let change = &self.model.changes[number];
            self.submit(n, change.kind, change.id.clone(), None);
        }
    }

    fn submit(&mut self, n: usize, kind: Kind, id: String, manifest: Option<Manifest>) {
        if self.peers[n].up.is_none() {
            return;
        }
        let change = Change {
            replaces: self.revision(n, kind, &id).map_or(0, |revision| revision.since),
            kind,
            id,
            manifest,
            author: self.peers[n].name,
            outcome: CommandOutcome::Unknown,
            is_foreign: self.model.keyring.is_revoked(n) || self.is_dishonest(n),
        };
        let number = self.model.changes.len();
        let call = change.call(number);
        self.model.changes.push(change);
        self.command(n, Request::Change(number), call);
    }

    /// Applies an object again unchanged, and checks that this creates no revision.
    ///
    /// Skips a busy host, whose other writes would look like a new revision, and a provisional object, which is adopted
    /// by applying it.
    pub(crate) fn apply_unchanged(&mut self, n: usize) {
        let Some(number) = self.random_object(n) else {
            return;
        };
        if !self.is_idle(n) {
            return;
        }
        let change = &self.model.changes[number];
        let run = self.peers[n].run;
        if self.revision(n, change.kind, &change.id).is_some_and(|revision| revision.since == 0) {
            return;
        }

        let before = self.peers[n].up().writer.state.history.clone();
        self.command(n, Request::Other, change.call(number));
        self.count_event("objects applied unchanged");
        self.model.count_checks(1);
        let is_same = self.peers[n].running(run).is_none_or(|up| up.writer.state.history.changes == before.changes);
        assert!(is_same, "n{n} makes a revision of an unchanged object {}", self.replay_hint());
    }

    fn random_object(&mut self, n: usize) -> Option<usize> {
        let revisions = self.peers[n].up.as_ref()?.object_revisions();
        let changes: Vec<_> = revisions.filter_map(|(.., revision)| change_of(revision)).collect();
        self.one_of(&changes)
    }

    pub(crate) fn record_change(&mut self, number: usize, outcome: CommandOutcome) {
        let change = &mut self.model.changes[number];
        change.outcome = outcome;
        let sight = match (outcome, &change.manifest) {
            (CommandOutcome::Unknown, _) => return,
            (CommandOutcome::NothingChanged, _) => {
                for n in 0..self.peers.len() {
                    self.check_objects(n);
                }
                return;
            }
            (CommandOutcome::Done, None) => "objects removed",
            (CommandOutcome::Done, Some(Manifest::Policy(_))) => "policies applied",
            (CommandOutcome::Done, Some(Manifest::Gateway(_))) => "gateways applied",
            (CommandOutcome::Done, Some(Manifest::Service)) => "services applied",
        };
        self.count_event(sight);
    }
}

/// The checks of objects.
impl World {
    fn revision(&self, n: usize, kind: Kind, id: &str) -> Option<&Revision> {
        let mut all = self.peers[n].up().object_revisions();
        all.find(|(of, name, _)| *of == kind && *name == id).map(|(.., revision)| revision)
    }

    /// Returns the manifests in force on a peer, each with its object's id.
    fn manifests(&self, n: usize) -> impl Iterator<Item = (&String, &Manifest)> {
        let revisions = self.peers[n].up().object_revisions();
        revisions
            .filter_map(|(_, id, revision)| Some((id, self.model.changes[change_of(revision)?].manifest.as_ref()?)))
    }

    pub(crate) fn policies(&self, n: usize) -> Vec<PolicyModel> {
        let policies = self.manifests(n).filter_map(|(_, manifest)| match manifest {
            Manifest::Policy(policy) => Some(*policy),
            Manifest::Gateway(_) | Manifest::Service => None,
        });
        policies.collect()
    }

    /// Checks that no revision of a peer comes from a command that was reported to have changed nothing.
    pub(crate) fn check_objects(&self, n: usize) {
        let Some(up) = &self.peers[n].up else {
            return;
        };
        if !self.has_objects || self.is_dishonest(n) {
            return;
        }
        self.check_honest(n);
        for (kind, id, revision) in up.object_revisions() {
            self.model.count_checks(1);
            assert!(
                self.origins(kind, id, revision).any(|change| change.outcome != CommandOutcome::NothingChanged),
                "n{n} has a trace of a command that changed nothing: {kind} {id} {revision:?} {}",
                self.replay_hint()
            );
        }
    }

    /// Returns the changes that a revision may come from.
    fn origins(&self, kind: Kind, id: &str, revision: &Revision) -> impl Iterator<Item = &Change> {
        let made_by = change_of(revision);
        let all = self.model.changes.iter().enumerate();
        all.filter(move |(number, change)| {
            change.is_of(kind, id) && change.manifest.as_ref().map(|_| *number) == made_by
        })
        .map(|(_, change)| change)
    }

    /// Checks that a peer desires a gateway's addresses only while its kernel has the gateway's rules.
    pub(crate) fn check_gateway_rules(&self, n: usize) {
        let peer = &self.peers[n];
        for active in peer.up().desired().gateways.iter().filter(|instance| instance.is_active) {
            let name = &active.gateway.spec().name;
            self.model.count_checks(1);
            assert!(
                peer.kernel.gateway_rules.gateways.iter().any(|ruled| ruled.spec().name == *name),
                "n{n} is active for the gateway {name} without its rules {}",
                self.replay_hint()
            );
        }
    }

    /// Compares a peer's revisions with those of its group, its disk and the confirmed commands.
    pub(crate) fn revision_problem(&self, a: usize, group: &BTreeSet<usize>) -> Option<String> {
        let held = |n: usize| -> Vec<_> {
            let revisions = self.peers[n].up().object_revisions();
            revisions.map(|(kind, id, revision)| (kind, id, revision.since, change_of(revision))).collect()
        };
        let first = *group.first()?;
        let ours = held(a);
        if ours != held(first) {
            return Some(format!("has the revisions {ours:?}, and n{first} {:?}", held(first)));
        }

        let sections = &self.peers[a].disk.sections;
        let saved = Kind::ALL.into_iter().filter(|kind| is_operator_kind(*kind)).flat_map(|kind| {
            let objects = sections.objects(kind).iter().filter(|(_, saved)| saved.manifest.is_some());
            objects.map(move |(id, saved)| (kind, id, saved.since))
        });
        let objects = ours.iter().filter(|(.., change)| change.is_some());
        if !saved.eq(objects.map(|(kind, id, since, _)| (*kind, *id, *since))) {
            return Some(format!("has other objects on its disk than {ours:?}"));
        }

        // A host that rejoins puts the changes of its history into force.
        let history = self.peers[a]
            .disk
            .history
            .changes
            .iter()
            .filter(|(label, _)| Kind::ALL.into_iter().any(|kind| kind.label() == *label && is_operator_kind(kind)))
            .flat_map(|(_, all)| all.values());
        let mut own =
            history.filter_map(|saved| Some(&self.model.changes[change_in(&saved.manifest.as_ref()?.to_string())]));
        if let Some(refused) = own.find(|change| change.outcome == CommandOutcome::NothingChanged) {
            return Some(format!("has a trace of a command that changed nothing in its history: {refused:?}"));
        }

        if !self.model.keyring.is_revoked(a) {
            let foreign = self.peers[a]
                .up()
                .object_revisions()
                .find(|(kind, id, revision)| self.origins(*kind, id, revision).all(|change| change.is_foreign));
            if let Some(foreign) = foreign {
                return Some(format!("has a change that a revoked host made: {foreign:?}"));
            }
        }

        // A change may be lost with its host, if no other host had received it.
        self.model
            .changes
            .iter()
            .filter(|change| change.outcome == CommandOutcome::Done)
            .filter(|change| group.iter().any(|n| self.peers[*n].name == change.author))
            .find_map(|change| self.change_problem(a, change))
    }

    fn change_problem(&self, n: usize, change: &Change) -> Option<String> {
        let Change { kind, id, .. } = change;
        self.model.count_checks(1);
        match self.revision(n, *kind, id) {
            Some(revision) if revision.since > change.replaces => None,
            Some(revision) if revision.manifest.is_some() => {
                Some(format!("an old {kind} {id} has returned: {revision:?} after {change:?}"))
            }
            None if self.model.changes.iter().any(|other| other.is_of(*kind, id) && other.manifest.is_none()) => None,
            revision => Some(format!("has lost {change:?}: it has {revision:?}")),
        }
    }

    /// Checks that a host is active for exactly the gateways for which it ranks first among the able hosts of its
    /// group.
    pub(crate) fn gateway_problem(&self, a: usize, group: &BTreeSet<usize>) -> Option<String> {
        if self.peers[a].up().reconciler.refused.contains(&Part::GatewayRules) {
            return Some("has yet to write its gateways' rules again".to_owned());
        }
        let able: BTreeSet<usize> = group.iter().copied().filter(|n| !self.peers[*n].kernel.is_uplink_down).collect();
        let mut expected = BTreeSet::new();
        for (id, manifest) in self.manifests(a) {
            let Manifest::Gateway(hosts) = manifest else {
                continue;
            };
            let active_host = if hosts.is_empty() {
                able.iter().min_by_key(|n| self.peers[**n].name)
            } else {
                hosts.iter().find(|n| able.contains(n))
            };
            if active_host == Some(&a) {
                expected.insert(id.clone());
            }
        }
        let actual = &self.peers[a].kernel.gateways;
        (*actual != expected).then(|| format!("is active for the gateways {actual:?} instead of {expected:?}"))
    }
}

#[test]
fn a_change_that_reached_only_the_history_is_forgotten_at_the_next_start() {
    use std::time::Duration;

    let mut half_written = 0;
    for seed in 0..10 {
        let mut world = World::with_peers(seed, 1);
        world.has_objects = true;
        world.wait_for_quiet();
        world.peers[0].drive.full_until = Some(world.now + Duration::from_secs(1));
        world.submit(0, Kind::Service, "s1".to_owned(), Some(Manifest::Service));
        while world.model.changes[0].outcome == CommandOutcome::Unknown {
            world.run(Duration::from_micros(1));
        }
        assert_eq!(world.model.changes[0].outcome, CommandOutcome::NothingChanged);
        half_written += world.peers[0].disk.history.changes.len();
        world.restart(0);
        world.wait_for_quiet();
    }
    assert!(half_written > 0);
}
