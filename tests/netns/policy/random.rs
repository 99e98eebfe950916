//! Random policies, labels and changes to them, against a plain [model](support::policy_model) of what they mean.
//!
//! ```text
//!   c1 c2 c3 ── host1 ══ host2 ── c4 c5 c6         host3, outside the network
//! ```
//!
//! Each pod tries every other pod and the outside host, directly and through an address that its host translates, as for
//! a Kubernetes Service. The outside host tries each pod through a translated address, as for a published port.
//!
//! `WEFT_TEST_SEED` and `WEFT_TEST_STEPS` choose the run.

use std::collections::BTreeSet;
use std::env;
use std::net::{IpAddr, SocketAddr};

use serde_json::{Value, json};
use support::lab::{Lab, PROPAGATION_TIMEOUT};
use support::policy_model::{ClusterPolicy, Endpoint, Generator, Pod, Policy, allows};
use support::tasks::probes::PORTS;
use support::{Helper, ensure, eventually};
use weft_linux::firewall::nftables;
use weft_linux::net::netns::{NetNs, run_in};
use weft_rules::policy::{Builder, Namespaces, Packet, PolicyContainer, PolicyRules, Verdict, admit, compile};

const PODS: usize = 6;
/// The number of the outside host, after those of the pods.
const OUTSIDE: usize = PODS;
/// The number of namespaced policies in a scenario, and the most cluster-wide ones.
const POLICIES: usize = 3;

fn number_from_env(name: &str, default: u64) -> u64 {
    env::var(name).map_or(default, |value| value.parse().unwrap())
}

/// An IPv4 address and an IPv6 address, in that order.
type Addresses = [IpAddr; 2];

fn parse(v4: &str, v6: &str) -> Addresses {
    [v4, v6].map(|addr| addr.parse().unwrap())
}

fn host_of(pod: usize) -> usize {
    1 + pod / 3
}

/// Returns the addresses of pod `n`, or of the outside host.
fn addresses(n: usize) -> Addresses {
    match n {
        OUTSIDE => on_lan(3),
        _ => parse(&format!("10.99.0.{}", n + 1), &format!("fd99::{}", n + 1)),
    }
}

/// Returns the service addresses that both hosts translate to the addresses of pod `n`, or of the outside host.
fn service_addresses(n: usize) -> Addresses {
    parse(&format!("10.96.0.{}", n + 1), &format!("fd96::{}", n + 1))
}

/// Returns the addresses that a host has in the pods' subnets.
fn exposed(host: usize) -> Addresses {
    parse(&format!("10.99.0.10{host}"), &format!("fd99::10{host}"))
}

fn on_lan(host: usize) -> Addresses {
    parse(&format!("198.19.0.{host}"), &format!("fd98::{host}"))
}

/// The pods and policies at one step of a test.
#[derive(Debug)]
struct World {
    pods: Vec<Pod>,
    policies: Vec<Policy>,
    cluster_policies: Vec<ClusterPolicy>,
}

impl World {
    fn random(seed: u64) -> (Self, Generator) {
        let mut generator = Generator::new(seed, (0..=OUTSIDE).flat_map(addresses).collect());
        let world = Self {
            pods: (0..PODS).map(|_| generator.pod()).collect(),
            policies: (0..POLICIES).map(|_| generator.policy()).collect(),
            cluster_policies: Vec::new(),
        };
        (world, generator)
    }

    /// Adds a cluster-wide policy, or changes one once there are enough.
    fn change_cluster(&mut self, generator: &mut Generator) {
        let count = self.cluster_policies.len();
        if count == POLICIES {
            let changed = generator.below(POLICIES);
            self.cluster_policies[changed] = generator.cluster_policy(changed);
        } else {
            self.cluster_policies.push(generator.cluster_policy(count));
        }
    }

    fn manifests(&self) -> impl Iterator<Item = Value> {
        let of_namespaces = self.policies.iter().enumerate().map(|(n, policy)| policy.manifest(&format!("p{n}")));
        of_namespaces
            .chain(self.cluster_policies.iter().enumerate().map(|(n, policy)| policy.manifest(&format!("p{n}"))))
    }

    fn endpoint(&self, n: usize, family: usize) -> Endpoint<'_> {
        let pod = self.pods.get(n);
        let addr = addresses(n)[family];
        Endpoint { pod, addr }
    }

    /// Returns the connections that the prober of `from` must report as open, according to the model.
    fn expected(&self, from: usize) -> BTreeSet<String> {
        let mut open = BTreeSet::new();
        for (to, family, dialled) in targets(from) {
            let mut client = self.endpoint(from, family);
            if from == OUTSIDE {
                // The pod sees the address of its host, which masquerades.
                client.addr = exposed(host_of(to))[family];
            }
            for (kind, protocol) in [("tcp", "TCP"), ("udp", "UDP"), ("lasting", "UDP")] {
                for port in PORTS {
                    if allows(
                        &self.policies,
                        &self.cluster_policies,
                        client,
                        self.endpoint(to, family),
                        (protocol, port),
                    ) {
                        open.insert(format!("{} {kind}", SocketAddr::new(dialled, port)));
                    }
                }
            }
        }
        open
    }
}

/// Returns what the prober of `from` dials: each target's number, the index of the family, and the address.
fn targets(from: usize) -> Vec<(usize, usize, IpAddr)> {
    let mut targets = Vec::new();
    for to in (0..=OUTSIDE).filter(|to| *to != from) {
        for family in 0..2 {
            targets.push((to, family, service_addresses(to)[family]));
            if from != OUTSIDE {
                targets.push((to, family, addresses(to)[family]));
            }
        }
    }
    targets
}

#[test]
fn the_compiler_gives_the_verdicts_of_the_model() {
    let first = number_from_env("WEFT_TEST_SEED", 1);
    for seed in first..first + 1000 {
        let (mut world, mut generator) = World::random(seed);
        for _ in 0..seed % 4 {
            world.change_cluster(&mut generator);
        }
        let policies: Vec<_> =
            world.manifests().map(|manifest| weft_rules::policy::Policy::new(manifest).unwrap()).collect();
        let containers: Vec<_> = world
            .pods
            .iter()
            .enumerate()
            .map(|(n, pod)| PolicyContainer {
                labels: Some(pod.labels()),
                addresses: addresses(n).into(),
                port: Some(format!("port{n}")),
            })
            .collect();
        let verdicts = compile(&policies, &containers, &Namespaces::new());

        let pairs = (0..=OUTSIDE).flat_map(|from| (0..=OUTSIDE).map(move |to| (from, to)));
        for ((from, to), family) in pairs.flat_map(|pair| [(pair, 0), (pair, 1)]) {
            let from = world.endpoint(from, family);
            let to = world.endpoint(to, family);
            for (protocol, port) in PORTS.iter().flat_map(|&port| [("TCP", port), ("UDP", port)]) {
                let packet = Packet {
                    from: from.addr,
                    to: to.addr,
                    port: Some((protocol.to_lowercase().parse().unwrap(), port)),
                };
                assert_eq!(
                    verdicts.judge(&packet) == Verdict::Allowed,
                    allows(&world.policies, &world.cluster_policies, from, to, (protocol, port)),
                    "seed {seed}: {packet:?} in {world:?}"
                );
            }
        }
    }
}

/// Runs the command that adds an object with the largest size that is not refused as too long.
fn add_largest(lab: &Lab, command: impl Fn(usize) -> String) {
    let sizes: Vec<usize> = (1..1024).collect();
    let fitting = sizes.partition_point(|size| {
        let added = lab.exec("host1", &["sh", "-c", &command(*size)]);
        assert!(added.code == Some(0) || added.stderr.contains("split it"), "{added:?}");
        added.code == Some(0)
    });
    assert!((40..sizes.len()).contains(&fitting), "{fitting}");
    lab.sh("host1", &command(fitting));
}

/// Applies all policies of the world on a host.
fn apply(lab: &Lab, host: &str, world: &World) {
    let items: Vec<_> = world.manifests().collect();
    let list = json!({ "apiVersion": "v1", "kind": "List", "items": items });
    lab.sh(host, &format!("echo '{list}' | weft policy apply -"));
}

/// Returns the name in the lab of pod `n`, or of the outside host.
fn node_name(n: usize) -> String {
    match n {
        OUTSIDE => "host3".to_owned(),
        _ => format!("c{}", n + 1),
    }
}

/// Starts the task that dials all [`targets`] of `from` in each round.
fn start_prober(lab: &Lab, from: usize) -> Helper {
    let addresses: Vec<_> = targets(from).into_iter().map(|(_, _, addr)| addr.to_string()).collect();
    lab.helper(&node_name(from), &["probe", "follow", &addresses.join(" ")])
}

/// Waits until every prober reports exactly the connections that the model allows.
fn wait_for_model(world: &World, probers: &mut [Helper], when: &str) {
    eventually(when, PROPAGATION_TIMEOUT * 2, || {
        probers.iter_mut().for_each(Helper::start_round);
        let mut wrong = Vec::new();
        for (from, prober) in probers.iter().enumerate() {
            let open: BTreeSet<String> = prober.lines_until("done").into_iter().collect();
            let expected = world.expected(from);
            wrong.extend(open.difference(&expected).map(|to| format!("{from} reaches {to}")));
            wrong.extend(expected.difference(&open).map(|to| format!("{from} misses {to}")));
        }
        ensure(wrong.is_empty(), format!("{wrong:?} in {world:?}"))
    });
}

fn attach(lab: &Lab, n: usize, pod: &Pod) {
    let flags: Vec<_> = pod.labels().into_iter().map(|(key, value)| format!("--label {key}={value}")).collect();
    let labels = flags.join(" ");
    let [v4, v6] = addresses(n);
    let attach = format!("weft attach {labels} {v4}/24 {v6}/64 netns:c{}", n + 1);
    lab.sh(&format!("host{}", host_of(n)), &attach);
}

/// Creates a lab of two hosts that route and translate for their pods, as Kubernetes nodes do, and one outside host.
fn create_lab(pods: &[Pod]) -> Lab {
    let lab = Lab::bare("policy-model", 3, 3);
    for host in 1..=3 {
        let [v4, v6] = on_lan(host);
        let join = format!("ip addr add {v4}/24 dev eth0; ip addr add {v6}/64 dev eth0 nodad");
        lab.sh(&format!("host{host}"), &join);
    }

    let mut rules = String::new();
    for n in 0..=OUTSIDE {
        let [from4, from6] = service_addresses(n);
        let [to4, to6] = addresses(n);
        rules += &format!("ip daddr {from4} dnat ip to {to4}; ip6 daddr {from6} dnat ip6 to {to6};");
    }
    lab.launch(2, &[]);
    lab.make_admin("host2");
    for host in [1, 2] {
        let [v4, v6] = exposed(host);
        let script = format!(
            "weft expose {v4}/24 {v6}/64
             sysctl -w net.ipv6.conf.all.forwarding=1 net.bridge.bridge-nf-call-iptables=1 net.bridge.bridge-nf-call-ip6tables=1
             nft 'table inet services {{ chain translate {{ type nat hook prerouting priority -100; {rules} }}; }}'"
        );
        lab.sh(&format!("host{host}"), &script);
    }

    for (n, pod) in pods.iter().enumerate() {
        attach(&lab, n, pod);
        let [v4, v6] = exposed(host_of(n));
        let [service4, service6] = service_addresses(n);
        let routes = format!("ip route replace default via {v4}; ip route replace default via {v6}");
        lab.sh(&format!("c{}", n + 1), &routes);
        let [v4, v6] = on_lan(host_of(n));
        let routes = format!("ip route add {service4} via {v4}; ip route add {service6} via {v6}");
        lab.sh("host3", &routes);
    }
    lab
}

mod timed {
    use super::*;

    #[test]
    #[ignore = "needs root and br_netfilter"]
    fn the_kernel_enforces_random_policies_as_the_model_predicts() {
        let seed = number_from_env("WEFT_TEST_SEED", 1);
        let (mut world, mut generator) = World::random(seed);
        let lab = create_lab(&world.pods);
        let _servers: Vec<Helper> = (0..=OUTSIDE).map(|n| lab.helper(&node_name(n), &["probe", "serve"])).collect();
        let mut probers: Vec<Helper> = (0..=OUTSIDE).map(|n| start_prober(&lab, n)).collect();

        let first = std::mem::take(&mut world.policies);
        wait_for_model(&world, &mut probers, "without policies");
        world.policies = first;
        for step in 0..number_from_env("WEFT_TEST_STEPS", 12) {
            let host = format!("host{}", 1 + generator.below(2));
            // A policy stays in its namespace, so that it replaces the one of its name.
            let changed = generator.below(POLICIES);
            let namespace = world.policies[changed].namespace;
            world.policies[changed] = generator.policy();
            world.policies[changed].namespace = namespace;
            // The first four steps have no cluster-wide policies.
            if step >= 4 {
                world.change_cluster(&mut generator);
            }
            apply(&lab, &host, &world);
            let changed = generator.below(PODS);
            world.pods[changed] = generator.pod();
            attach(&lab, changed, &world.pods[changed]);
            wait_for_model(&world, &mut probers, &format!("seed {seed}, step {step}"));
        }

        let listed = lab.ok("host1", &["weft", "policy", "list"]);
        let names: Vec<_> = listed.lines().filter_map(|line| line.split(' ').next()).collect();
        lab.sh("host1", &format!("weft policy remove {}", names.join(" ")));
        world.cluster_policies.clear();
        world.policies = Policy::largest(addresses(0), |policy| admit([&policy.manifest("p0")]).is_ok());
        apply(&lab, "host1", &world);
        wait_for_model(&world, &mut probers, "with the largest policies");
    }

    #[test]
    #[ignore = "needs root"]
    fn the_largest_services_and_gateways_fit_the_kernel() {
        let lab = Lab::up("largest", 1, 2, &[]);
        let _server = lab.helper("c2", &["service-serve"]);
        let backend = lab.ok("host1", &["weft", "attach", "--label", "app=web", "netns:c2"]);
        let service = "s".repeat(63);
        let gateway = "g".repeat(40);
        add_largest(&lab, |size| {
            let ports = (1..=size).map(|port| format!(" --port {port}:8080 --publish {port}"));
            format!("weft service add {service} --label app=web --address 10.32.7.9/12{}", String::from_iter(ports))
        });
        lab.sh("host1", "ip route add default dev eth0");
        add_largest(&lab, |size| {
            let subnets = (0..size).map(|number| format!(" --to {}.{}.0.0/16", 1 + number / 256, number % 256));
            format!("weft gateway add {gateway} --host host1{}", String::from_iter(subnets))
        });
        for (client, to) in [("c1", "10.32.7.9:1"), ("host1", "198.18.0.1:1")] {
            eventually(&format!("{client} is served"), PROPAGATION_TIMEOUT, || {
                let answer = lab.task(client, &["service-call", to, "1"]).concat();
                ensure(answer.starts_with(backend.trim()), answer)
            });
        }
        eventually("nothing is wrong", PROPAGATION_TIMEOUT, || {
            let checked = lab.exec("host1", &["weft", "check"]);
            ensure(checked.code == Some(0), checked.stdout)
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn the_largest_policy_of_kubernetes_fits_the_kernel() {
        let from: Vec<_> =
            (0..256).map(|number| json!({ "podSelector": { "matchLabels": { "n": number.to_string() } } })).collect();
        let ports: Vec<_> = (1..=512).map(|port| json!({ "protocol": "UDP", "port": port })).collect();
        let manifest =
            json!({ "metadata": { "name": "largest" }, "spec": { "ingress": [{ "from": from, "ports": ports }] } });
        let container = PolicyContainer {
            labels: Some([].into()),
            addresses: addresses(0).into(),
            port: Some("weftpl0".to_owned()),
        };
        let rules = PolicyRules {
            policies: vec![weft_rules::policy::Policy::new(manifest).unwrap().into()],
            containers: vec![container.into()].into(),
            ..PolicyRules::default()
        };
        let table = Builder::default().build(&rules).unwrap();
        let validated = run_in(&NetNs::create().unwrap(), || nftables::validate(&table));
        assert_eq!(validated.unwrap(), Ok(()));
    }
}
