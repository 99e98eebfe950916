//! The story of a scoped host that was stolen: it publishes any labels, names, addresses and MACs, and sends any
//! frames, while honest hosts are cut off, restart and start containers.
//!
//! * No packet of the thief reaches a container that the policies keep from its scope.
//! * No name, service, gateway, address or MAC of another host leads to the thief.
//! * In the end, honest hosts still reach the containers of those without a scope, by name.
//!
//! `thief` has the thief's actions, and `checks` the checks of the honest hosts.

mod checks;
mod thief;

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use serde_json::json;
use weft_api::endpoint::{AddressSpec, Attach, Interface, Names};
use weft_api::policy::SetLabels;
use weft_api::service::{NAME_LABEL, PORTS_LABEL};
use weft_api::trust::Invite;
use weft_rules::gateway::Gateway;
use weft_rules::policy::Policy;
use weft_wire::{MacAddr, NetworkKey};

use crate::broken::Broken;
use crate::chaos::{fail, partition};
use crate::commands::Request;
use crate::handover::HandoverOutcome;
use crate::model::port;
use crate::peer::Settings;
use crate::world::World;

/// The host with the network key.
const ADMIN: usize = 0;
/// The namespaces of honest containers, which admit each other and nothing else.
const HONEST: [&str; 2] = ["default", "prod"];
/// The service that an honest container declares.
const SERVICE: &str = "shop";
/// The gateways: one that names the admin, and one for any host. Each has its address in the network.
const GATEWAYS: [(&str, Ipv4Addr); 2] = [("named", Ipv4Addr::new(10, 98, 0, 1)), ("any", Ipv4Addr::new(10, 98, 0, 2))];

/// The state of the story `stolen`.
#[derive(Debug)]
pub(crate) struct Theft {
    /// The stolen host. All hosts with lower indices are honest.
    thief: usize,
    /// The honest hosts that have a scope.
    scoped: BTreeSet<usize>,
    /// The number of containers that existed before the theft.
    older: usize,
    /// The run of each host at the time of the theft. A later run does not know which host had a name first.
    runs: Vec<u64>,
    /// The addresses that the thief has published labels for.
    labelled: Vec<IpAddr>,
    /// The containers that honest packets have reached, each with the host that has sent one.
    reached: BTreeSet<(usize, usize)>,
}

/// An honest container.
#[derive(Debug, Clone, Copy)]
struct Victim {
    number: usize,
    host: usize,
    mac: MacAddr,
    address: IpAddr,
}

/// Runs the story `stolen`.
pub(crate) fn stolen(seed: u64, broken: Broken) -> World {
    let mut world = World::new(seed);
    world.broken = broken;
    world.net.impairments.delay_ms = 1 + world.random(100);
    let thief = 3 + world.pick(2);
    let scoped = world.invite_with_scopes(thief);
    world.set_up_objects(thief);
    let runs = world.peers.iter().map(|peer| peer.run).collect();
    let older = world.model.containers.len();
    world.model.theft = Some(Theft { thief, scoped, older, runs, labelled: Vec::new(), reached: BTreeSet::new() });

    for _ in 0..25 {
        world.disturb_honest_hosts(thief);
        for _ in 0..3 {
            world.publish_lies();
        }
        let pause = if world.chance(60) { 60_000 } else { world.random(1500) };
        world.run_ms(pause);
        for _ in 0..10 {
            world.send_forgery();
            world.send_honest_packet();
        }
        for n in 0..thief {
            world.check_nothing_leads_to_the_thief(n);
        }
    }

    world.net.heal();
    for n in 0..thief {
        world.start(n);
    }
    world.check_honest_hosts_go_on();
    world
}

impl World {
    /// Invites all hosts; returns the honest ones that have a scope. The thief may get its scope only after joining.
    fn invite_with_scopes(&mut self, thief: usize) -> BTreeSet<usize> {
        self.found_network(Settings::new(ADMIN));
        let mut scoped = BTreeSet::new();
        for n in 1..thief {
            if self.chance(500) {
                scoped.insert(n);
            }
        }
        let stolen_scope = ["test", "web"][..=self.pick(2)].iter().map(ToString::to_string).collect::<Vec<_>>();
        let is_scoped_later = self.chance(300);

        for n in 1..=thief {
            let targets = (0..=thief).filter(|to| *to != n).collect();
            self.install(Settings { targets, ..Settings::new(n) });
            let mut request = Invite::new(3600);
            request.reusable = self.chance(500);
            if scoped.contains(&n) {
                request.namespaces.push(HONEST[self.pick(HONEST.len())].to_owned());
            } else if n == thief && !is_scoped_later {
                request.namespaces.clone_from(&stolen_scope);
            }
            let token = self.invite_hosts(ADMIN, request);
            self.join(n, ADMIN, &token).unwrap();
        }
        self.run_secs(5);
        let name = self.peers[thief].name.to_string();
        self.run_command(ADMIN, |peer, now| peer.set_scope(&name, &stolen_scope, now));
        scoped
    }

    /// Gives each host a container, of which one declares a service, and applies the policies and gateways.
    fn set_up_objects(&mut self, thief: usize) {
        let policies = HONEST.map(|namespace| {
            let honest = json!({ "key": "kubernetes.io/metadata.name", "operator": "In", "values": HONEST });
            let from = json!([{ "namespaceSelector": { "matchExpressions": [honest] } }]);
            let metadata = json!({ "namespace": namespace, "name": "honest" });
            Policy::stored(
                &json!({ "metadata": metadata, "spec": { "podSelector": {}, "ingress": [{ "from": from }] } }),
            )
            .unwrap()
        });
        self.run_command(ADMIN, |peer, now| peer.apply_policies(&policies, now));

        for (number, (name, inner)) in GATEWAYS.into_iter().enumerate() {
            let hosts = &["n0"][number..];
            let spec = json!({
                "name": name,
                "to": ["192.0.2.0/24"],
                "hosts": hosts,
                "address": format!("192.0.2.{}", number + 1),
                "inner": format!("{inner}/24"),
            });
            let gateway = Gateway::new(serde_json::from_value(spec).unwrap()).unwrap();
            self.run_command(ADMIN, |peer, now| peer.apply_gateway(gateway, now));
        }

        let containers: Vec<usize> = (0..=thief).map(|n| self.launch_with_interface(n)).collect();
        self.run_until("all have addresses", |world| containers.iter().all(|c| world.model.address(*c).is_some()));
        let declarer = self.pick(thief);
        let id = self.model.containers[containers[declarer]].id.clone();
        let declaration =
            [(NAME_LABEL, SERVICE), (PORTS_LABEL, "80")].map(|(key, value)| (key.to_owned(), value.to_owned()));
        let labels = SetLabels { engine: Some(declaration.into()), operator: None };
        self.command(declarer, Request::Other, |peer, now| peer.endpoints(now).set_labels(&id, labels));
        self.run_secs(10);
    }

    /// Attaches a container with a name and an interface, and without labels.
    fn launch_with_interface(&mut self, n: usize) -> usize {
        let c = self.model.add_container(n, None);
        let container = self.model.containers[c].clone();
        let mut request = Attach::new(NetworkKey::Default, vec![AddressSpec::DefaultSubnet]);
        request.names = Names::Chosen(format!("c{c}"));
        request.interface = Some(Interface::new(container.mac, port(c), Vec::new()));
        self.command(n, Request::Attach(c, None), |peer, now| peer.endpoints(now).attach(container.id, request));
        c
    }

    fn disturb_honest_hosts(&mut self, thief: usize) {
        let n = self.pick(thief);
        match self.random(14) {
            0 => partition(self),
            1 | 2 => self.net.heal(),
            3 => fail(self, n, false),
            4 => drop(self.hand_over(n, HandoverOutcome::Done)),
            5 => {
                self.count_fault("reached only through the thief");
                self.net.cut.extend((0..thief).filter(|other| *other != n).flat_map(|other| [(n, other), (other, n)]));
            }
            6 | 7 => drop(self.launch_with_interface(n)),
            _ => {}
        }
    }

    fn theft(&self) -> &Theft {
        self.model.theft.as_ref().unwrap()
    }

    /// Returns the honest containers that have addresses.
    fn victims(&self) -> Vec<Victim> {
        self.model
            .containers
            .iter()
            .enumerate()
            .filter(|(_, container)| container.host != self.theft().thief)
            .filter_map(|(number, container)| {
                let address = self.model.address(number)?.into();
                Some(Victim { number, host: container.host, mac: container.mac, address })
            })
            .collect()
    }

    /// Returns the MAC of the thief's own container.
    fn thief_mac(&self) -> MacAddr {
        self.model.containers[self.theft().thief].mac
    }
}

#[test]
fn a_stolen_host_cannot_act_outside_its_scope() {
    let mut judged = 0;
    for seed in 0..4 {
        judged += stolen(seed, Broken::Nothing).events.get("forged packets judged").copied().unwrap_or(0);
    }
    assert!(judged > 0, "no packet of the thief has come as far as a policy");
}
