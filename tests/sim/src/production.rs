//! Measures a network as in production: certificates, 20 containers on each host, and two services and two policies for
//! every five hosts. Five containers start each second, while backends are drained.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use serde_json::json;
use weft_api::ContainerId;
use weft_api::endpoint::{AddressSpec, Attach, Interface, Names};
use weft_ipam::BootstrapMode;
use weft_peer::Goal;
use weft_rules::policy::Policy;
use weft_rules::service::Service;
use weft_wire::{MacAddr, NetworkKey};

use crate::commands::Request;
use crate::peer::Settings;
use crate::scale::{all_reach, memory, print_progress, processor_time};
use crate::world::World;

const CONTAINERS_PER_HOST: usize = 20;
const HOSTS_STARTING_TOGETHER: usize = 50;
/// One in this many containers has a name. With all names, 500 hosts would not fit into 24 GB.
const CONTAINERS_PER_NAME: usize = 10;
const START_INTERVAL: Duration = Duration::from_millis(200);
const DRAINS: usize = 3;
/// The bound on the time until a drain is in force on all hosts.
const MAX_DRAIN_TIME: Duration = Duration::from_secs(2);

struct Network {
    world: World,
    hosts: usize,
    applications: usize,
    containers: usize,
}

/// Prints the costs of a network with this many hosts, and returns whether its drains were quick enough.
pub(crate) fn measure(hosts: usize) -> bool {
    let began = Instant::now();
    let mut network = Network::launch(hosts);
    print_progress(hosts, "launched", began);
    network.apply_objects();
    print_progress(hosts, "objects applied", began);
    for group in Vec::from_iter(0..hosts).chunks(HOSTS_STARTING_TOGETHER) {
        for host in group.iter().flat_map(|host| [*host; CONTAINERS_PER_HOST]) {
            network.start_container(host);
        }
        network.wait_for_containers();
        print_progress(hosts, &format!("{} containers started", network.containers), began);
    }

    let containers = network.containers;
    let bytes = network.world.net.traffic.bytes;
    let seconds = processor_time();
    let slowest = (0..DRAINS).map(|host| network.drain(host)).max().unwrap();
    network.wait_for_containers();
    let changes = (network.containers - containers + DRAINS) * hosts;
    println!(
        "{hosts} hosts, {containers} containers, {0} services, {0} policies: a drain returns within {slowest:.2?}; a start or drain costs each host {1:.1} ms and {2} bytes; {3:.0} MB for each host",
        network.applications,
        (processor_time() - seconds) * 1e3 / changes as f64,
        (network.world.net.traffic.bytes - bytes) / changes as u64,
        memory() / hosts as f64
    );
    slowest <= MAX_DRAIN_TIME
}

impl Network {
    fn launch(hosts: usize) -> Self {
        let mut world = World::new(1);
        world.skips_checks = true;
        world.net.impairments.delay_ms = 2;
        for n in 0..hosts {
            let mut settings = Settings::new(n);
            settings.pools = vec!["10.32.0.0/12".parse().unwrap()];
            settings.conn_limit = if hosts > 100 { 40 } else { 100 };
            world.install(if n == 0 { settings } else { settings.to(n / 8) });
        }
        let names: Vec<_> = world.peers.iter().map(|peer| peer.name).collect();
        for n in 0..hosts {
            world.peers[n].settings.init = BootstrapMode::Seed(names.clone());
            if n == 0 {
                world.certify_as_admin(n);
            } else {
                world.certify(n);
            }
            world.boot(n);
        }
        world.run_until("all reach all", |world| all_reach(world, hosts));
        world.run_secs(10);
        Self { world, hosts, applications: hosts * 2 / 5, containers: 0 }
    }

    fn start_container(&mut self, host: usize) {
        self.attach(host, self.containers, "healthy");
        self.containers += 1;
    }

    fn attach(&mut self, host: usize, container: usize, health: &str) {
        let [high, low] = u16::try_from(container).unwrap().to_be_bytes();
        let mut request = Attach::new(NetworkKey::Default, vec![AddressSpec::DefaultSubnet]);
        if container.is_multiple_of(CONTAINERS_PER_NAME) {
            request.names = Names::Chosen(format!("c{container}"));
        }
        request.interface = Some(Interface::new(
            MacAddr::from_bytes([2, 9, 0, 0, high, low]),
            format!("weftpl{container}"),
            Vec::new(),
        ));
        let application = format!("a{}", container % self.applications);
        request.labels.operator =
            Some([("app".to_owned(), application), ("weft.health".to_owned(), health.to_owned())].into());
        let id = ContainerId::new(format!("c{container}")).unwrap();
        self.world.command(host, Request::Other, |peer, now| peer.endpoints(now).attach(id, request)).unwrap();
    }

    fn wait_for_containers(&mut self) {
        self.world.run_until("all hosts have rules for all containers", |world| {
            world.peers.iter().all(|peer| {
                let rules = &peer.up().desired().policies;
                rules.policies.len() == self.applications && rules.containers.iter().count() == self.containers
            })
        });
    }

    fn apply_objects(&mut self) {
        let mut policies = Vec::new();
        for n in 0..self.applications {
            let labels = json!({ "app": format!("a{n}") });
            let address = format!("10.47.{}.{}/12", 250 + n / 250, 1 + n % 250);
            let ports = json!([{ "port": 80, "target": 80 }]);
            let spec = json!({ "name": format!("s{n}"), "labels": labels, "ports": ports, "addresses": [address] });
            let service = Service::new(serde_json::from_value(spec).unwrap()).unwrap();
            self.world.command(0, Request::Other, |peer, now| peer.apply_service(service, now)).unwrap();
            let spec = json!({ "podSelector": { "matchLabels": labels }, "ingress": [{ "ports": [{ "port": 80 }] }] });
            policies.push(Policy::stored(&json!({ "metadata": { "name": format!("p{n}") }, "spec": spec })).unwrap());
        }
        self.world.run_command(0, |peer, now| peer.apply_policies(&policies, now));
        self.world.run_secs(3);
    }

    /// Drains a host's first container while containers start for at least a second, and returns how long the command took.
    fn drain(&mut self, host: usize) -> Duration {
        let backend = host * CONTAINERS_PER_HOST;
        let names = self.world.peers[host].up().mesh().names();
        let addr: IpAddr = names.unordered().find(|record| record.container == format!("c{backend}")).unwrap().addr;
        self.attach(host, backend, "draining");
        self.world.run_until("the backend is drained on its host", |world| world.is_idle(host));
        self.world.command(host, Request::Drain, |peer, now| peer.wait_for(Goal::Drain(vec![addr]), now)).unwrap();
        let mut took = Duration::ZERO;
        for start in 0.. {
            if self.world.peers[host].up().requests.values().any(|(request, _)| matches!(request, Request::Drain)) {
                took += START_INTERVAL;
            } else if start >= 5 {
                break;
            }
            self.start_container(self.containers % self.hosts);
            self.world.run(START_INTERVAL);
        }
        for peer in &self.world.peers {
            assert_eq!(peer.up().status().drain_progress(Some(&[addr])).out_of_service, [addr].into());
        }
        took
    }
}

#[test]
fn drains_succeed_while_containers_start() {
    assert!(measure(5));
}
