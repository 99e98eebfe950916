//! An admin applies random files and commands, while containers come and go.
//!
//! The plan and the real run agree, every export applies without a change, and no kernel lets a connection pass that it
//! has denied before, unless the plan has named both ends.

use std::collections::BTreeSet;
use std::net::IpAddr;

use serde_json::{Value, json};
use weft_api::Cidr;
use weft_api::endpoint::{AddressSpec, Attach, Interface, Names};
use weft_api::roster::Change;
use weft_api::trust::Invite;
use weft_gossip::Kind;
use weft_peer::{Batch, Failure};
use weft_rules::manifest::Manifest;
use weft_rules::policy::{Packet, PolicyContainer, PolicyProtocol, Verdict, compile};
use weft_wire::NetworkKey;

use crate::broken::Broken;
use crate::commands::Request;
use crate::model::port;
use crate::peer::Settings;
use crate::world::World;

const HOSTS: usize = 3;
const ADMIN: usize = 0;
const NAMES: [&str; 3] = ["a", "b", "c1"];
const ROLES: [&str; 3] = ["web", "db", "cache"];
const NAMESPACES: [&str; 2] = ["default", "shop"];

/// Runs the story `plans`.
pub(crate) fn plans(seed: u64, broken: Broken) -> World {
    let mut world = World::new(seed);
    world.broken = broken;
    world.found_network(Settings::new(ADMIN));
    for n in 1..HOSTS {
        world.install(Settings::new(n).to(ADMIN));
        let token = world.invite_hosts(ADMIN, Invite::new(3600));
        world.join(n, ADMIN, &token).unwrap();
    }
    world.run_secs(15);
    let mut story = Story { world, containers: Vec::new() };
    for _ in 0..25 {
        if story.world.chance(150) {
            let n = story.world.pick(HOSTS);
            story.world.count_fault("restarts");
            story.world.restart(n);
            story.world.run_secs(10);
        }
        story.replace_a_container();
        let denied = story.denied();
        let said = if story.world.chance(700) { story.apply_a_file() } else { story.run_a_command() };
        story.world.run_secs(3);
        for (from, to, port) in &denied - &story.denied() {
            story.world.count_event("connections opened");
            let is_named = said.iter().any(|sentence| names_opening(sentence, &from, &to));
            assert!(is_named, "{from} reaches {to}:{port}, after {said:?} {}", story.world.replay_hint());
        }
        story.check_export();
    }
    story.world
}

fn names_opening(sentence: &str, from: &str, to: &str) -> bool {
    let has = |text: &str, name: &str| text.split([' ', ',']).any(|word| word == name);
    match sentence.strip_prefix("policies will allow connections from ").and_then(|rest| rest.split_once(" to ")) {
        Some((clients, servers)) => has(clients, from) && has(servers, to),
        None => sentence.contains("no longer cuts off") && (has(sentence, from) || has(sentence, to)),
    }
}

struct Story {
    world: World,
    containers: Vec<usize>,
}

impl Story {
    fn replace_a_container(&mut self) {
        if !self.containers.is_empty() {
            self.world.remove(self.containers.remove(0));
        }
        while self.containers.len() < 6 {
            let n = self.world.pick(HOSTS);
            let c = self.world.model.add_container(n, None);
            let new = self.world.model.containers[c].clone();
            let mut labels = vec![("role", self.any(&ROLES)), ("weft.namespace", self.any(&NAMESPACES))];
            labels.truncate(self.any(&[0, 1, 1, 2]));
            let mut request = Attach::new(NetworkKey::Default, vec![AddressSpec::DefaultSubnet]);
            request.names = Names::Chosen(format!("c{c}"));
            request.interface = Some(Interface::new(new.mac, port(c), Vec::new()));
            request.labels.operator = Some(labels.into_iter().map(|(key, value)| (key.into(), value.into())).collect());
            self.world.command(n, Request::Attach(c, None), |peer, now| peer.endpoints(now).attach(new.id, request));
            self.world.run_secs(1);
            // A scope may refuse the container.
            if self.world.model.address(c).is_some() { self.containers.push(c) } else { self.world.remove(c) }
        }
        self.world.run_secs(3);
    }

    /// Returns the connections that the kernel of some host denies.
    fn denied(&self) -> BTreeSet<(String, String, u16)> {
        let mut ends = vec![("outside".to_owned(), IpAddr::from([203, 0, 113, 9]))];
        ends.extend(self.containers.iter().map(|c| (format!("c{c}"), self.world.model.address(*c).unwrap().into())));
        let mut denied = BTreeSet::new();
        for peer in &self.world.peers {
            let rules = &peer.kernel.policies;
            let containers = Vec::from_iter(rules.containers.iter().map(|container| PolicyContainer::clone(container)));
            let verdicts = compile(rules.policies.iter().map(AsRef::as_ref), &containers, &rules.namespaces);
            for ((client, from), (server, to)) in ends.iter().flat_map(|from| ends.iter().map(move |to| (from, to))) {
                for port in 79..84 {
                    let packet = Packet { from: *from, to: *to, port: Some((PolicyProtocol::Tcp, port)) };
                    if from != to && verdicts.judge(&packet) != Verdict::Allowed {
                        denied.insert((client.clone(), server.clone(), port));
                    }
                }
            }
        }
        denied
    }

    fn apply_a_file(&mut self) -> Vec<String> {
        let documents = Vec::from_iter((0..self.any(&[1, 2, 4])).map(|_| self.document()));
        let mut manifests: Vec<_> = documents.iter().flat_map(|one| Manifest::admit([one]).unwrap()).collect();
        manifests.sort_by_key(Manifest::title);
        manifests.dedup_by_key(|manifest| manifest.title());
        let prunes = self.world.chance(200);
        self.world.run_command(ADMIN, |peer, now| peer.prepare(&manifests, now));

        let now = self.world.now_at(ADMIN);
        let plan = self.batch(&manifests, prunes, false).and_then(|batch| self.world.up(ADMIN).plan(&batch, now));
        let before = self.world.up(ADMIN).export();
        let batch = self.batch(&manifests, prunes, true);
        let is_applied = self.world.command(ADMIN, Request::Other, |peer, now| peer.apply(&batch?, now)).is_some();
        self.world.run_until("the file is applied", |world| world.is_idle(ADMIN));
        let outcome = plan.map(|plan| plan.outcome());
        assert_eq!(outcome.is_ok(), is_applied, "{outcome:?} for {documents:?} {}", self.world.replay_hint());
        self.world.count_event(if is_applied { "files applied" } else { "files refused" });

        let after = self.world.up(ADMIN).export();
        let changed = before.iter().chain(&after).filter(|one| before.contains(one) != after.contains(one));
        let outcome = outcome.unwrap_or_default();
        let planned = BTreeSet::from_iter(outcome.changes.into_iter().map(|change| change.object));
        assert_eq!(planned, changed.map(Manifest::title).collect(), "{}", self.world.replay_hint());
        outcome.openings
    }

    fn run_a_command(&mut self) -> Vec<String> {
        let name = self.any(&NAMES);
        let host = self.any(&["n1", "n2"]);
        let namespaces = if self.world.chance(400) { Vec::new() } else { self.namespaces() };
        let removed =
            self.any(&[None, None, Some(Kind::Policy), Some(Kind::Policy), Some(Kind::Service), Some(Kind::Gateway)]);
        let change = match removed {
            Some(kind) => Change::Remove { kind: kind.to_string(), names: vec![name.to_owned()] },
            None => Change::Scope { host: host.to_owned(), namespaces: namespaces.clone() },
        };
        let now = self.world.now_at(ADMIN);
        let said = self.world.up(ADMIN).plan_command(&change, now).unwrap().consequences();
        self.world.command(ADMIN, Request::Other, |peer, now| match removed {
            Some(kind) => peer.remove(kind, name, now),
            None => peer.set_scope(host, &namespaces, now),
        });
        said
    }

    /// Tries the export of any host on the admin.
    fn check_export(&mut self) {
        let n = self.world.pick(HOSTS);
        let documents = Vec::from_iter(self.world.up(n).export().iter().map(Manifest::to_json));
        let batch = self.batch(&Manifest::admit(&documents).unwrap(), !documents.is_empty(), false);
        let now = self.world.now_at(ADMIN);
        let changes = batch.and_then(|batch| Ok(self.world.up(ADMIN).plan(&batch, now)?.outcome().changes));
        self.world.model.count_checks(1);
        assert!(changes.as_ref().is_ok_and(Vec::is_empty), "{changes:?} {}", self.world.replay_hint());
    }

    /// Gives manifests their addresses, as the daemon does.
    fn batch(&mut self, manifests: &[Manifest], prunes: bool, reserves: bool) -> Result<Batch, Failure> {
        let mut manifests = manifests.to_vec();
        for manifest in &mut manifests {
            let mut addresses = Vec::new();
            for chosen in self.world.up(ADMIN).choose_addresses(manifest)? {
                let mut address = Some(chosen.cidr());
                if reserves {
                    self.world.run_command(ADMIN, |peer, now| peer.reserve(chosen, now));
                    address = self.world.model.last_reserved.take();
                }
                addresses.push(address.ok_or_else(|| Failure::taken("the allocator refuses"))?);
            }
            manifest.set_addresses(addresses);
        }
        self.world.up(ADMIN).batch(manifests, prunes)
    }

    fn document(&mut self) -> Value {
        let name = self.any(&NAMES);
        let labels = json!({ "role": self.any(&ROLES) });
        let (kind, name, spec) = match self.world.random(10) {
            0 | 1 => {
                let taken = Vec::from_iter(self.world.chance(200).then(|| self.address_of_a_container()));
                let publish = json!({ "ports": [self.any(&["8000:80", "8001:80"])] });
                ("Service", name, json!({ "ports": [80], "labels": labels, "addresses": taken, "publish": publish }))
            }
            2 => ("Gateway", name, json!({ "to": ["192.0.2.0/24"], "hosts": ["n0"], "labels": labels })),
            3 => ("Name", name, json!({ "addresses": [self.any(&["192.0.2.7", "192.0.2.8"])] })),
            4 => ("Scope", self.any(&["n0", "n1", "n1", "n2"]), json!({ "namespaces": self.namespaces() })),
            5 => return self.cluster_policy(name),
            _ => return self.policy(name),
        };
        json!({ "apiVersion": "weft/v1", "kind": kind, "metadata": { "name": name }, "spec": spec })
    }

    fn policy(&mut self, name: &str) -> Value {
        let except = self.address_of_a_container().addr();
        let peers = [
            json!({ "podSelector": self.selector() }),
            json!({ "podSelector": self.selector(), "namespaceSelector": {} }),
            json!({ "ipBlock": { "cidr": "0.0.0.0/0", "except": [format!("{except}/32")] } }),
        ];
        let ports = [json!([]), json!([{ "port": 80 }]), json!([{ "port": 80, "endPort": 82 }])];
        let (direction, side) = self.any(&[("ingress", "from"), ("ingress", "from"), ("egress", "to")]);
        json!({
            "apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy",
            "metadata": { "name": name, "namespace": self.any(&["default", "default", "shop"]) },
            "spec": { "podSelector": self.selector(), direction: [{ side: [self.any(&peers)], "ports": self.any(&ports) }] },
        })
    }

    fn cluster_policy(&mut self, name: &str) -> Value {
        let from = json!([{ "pods": { "namespaceSelector": {}, "podSelector": self.selector() } }]);
        json!({
            "apiVersion": "policy.networking.k8s.io/v1alpha2", "kind": "ClusterNetworkPolicy", "metadata": { "name": name },
            "spec": {
                "tier": self.any(&["Admin", "Baseline"]), "priority": self.world.random(3), "subject": { "namespaces": {} },
                "ingress": [{ "action": self.any(&["Accept", "Deny", "Pass"]), "from": from }],
            },
        })
    }

    fn selector(&mut self) -> Value {
        let requirement =
            json!({ "key": "role", "operator": self.any(&["In", "NotIn"]), "values": [self.any(&ROLES)] });
        self.any(&[json!({}), json!({ "matchExpressions": [requirement] })])
    }

    fn namespaces(&mut self) -> Vec<String> {
        self.any(&["default", "shop", "default,shop", "shop,default"]).split(',').map(str::to_owned).collect()
    }

    fn address_of_a_container(&mut self) -> Cidr {
        let c = self.any(&self.containers.clone());
        Cidr::of(self.world.model.address(c).unwrap().into(), self.world.peers[ADMIN].settings.pools[0].prefix())
    }

    fn any<T: Clone>(&mut self, items: &[T]) -> T {
        self.world.one_of(items).unwrap()
    }
}

#[test]
fn plans_agree_with_what_happens() {
    for seed in 0..2 {
        plans(seed, Broken::Nothing);
    }
}
