//! Tests that the table of policies gives the verdicts of [`compile`], and of what a change of its inputs costs.

use std::net::IpAddr;

use proptest::prelude::*;
use proptest::sample::select;
use serde_json::{Value as Json, json};
use weft_wire::MacAddr;

use super::*;
use crate::nft::{Change, Data, Rule, Step, Test, Value, Verdict, diff};
use crate::policy::{self, Labels, Packet, Policy, PolicyProtocol, compile, denied};

fn labels(text: &str) -> Labels {
    let pairs = text.split_whitespace().filter_map(|pair| pair.split_once('='));
    pairs.map(|(k, v)| (k.to_owned(), v.to_owned())).collect()
}

fn addresses(n: u16) -> [IpAddr; 2] {
    let [high, low] = n.to_be_bytes();
    [[10, 32, high, low].into(), [0xfd57, 0, 0, 0, 0, 0, 0, n].into()]
}

fn container(n: u16, text: Option<&str>, is_local: bool) -> Arc<PolicyContainer> {
    Arc::new(PolicyContainer {
        labels: text.map(labels),
        addresses: addresses(n).into(),
        port: is_local.then(|| format!("weftpl{n}")),
    })
}

fn policy(namespace: &str, name: &str, spec: &Json) -> Arc<Policy> {
    let metadata = json!({ "name": name, "namespace": namespace });
    Arc::new(Policy::new(json!({ "metadata": metadata, "spec": spec })).unwrap())
}

fn app(name: &str) -> Json {
    json!({ "matchLabels": { "app": name } })
}

fn inputs(policies: Vec<Arc<Policy>>, containers: Vec<Arc<PolicyContainer>>) -> PolicyRules {
    let mut rules = PolicyRules { policies, containers: containers.into(), ..PolicyRules::default() };
    let interfaces = rules.containers.iter().filter_map(|container| {
        let port = container.port.clone()?;
        let [high, low] = port.strip_prefix("weftpl")?.parse::<u16>().ok()?.to_be_bytes();
        Some(Interface {
            container: port.clone(),
            port,
            mac: Some(MacAddr::from_bytes([2, 0, 0, 0, high, low])),
            addresses: container.addresses.clone(),
            is_up: true,
        })
    });
    rules.host.interfaces = interfaces.collect();
    rules
}

/// Counts what the transaction between two tables touches: first chains, sets and rules, then set elements.
fn cost(before: &Table, after: &Table) -> (usize, usize) {
    let mut objects = 0;
    let mut elements = 0;
    for change in diff(before, after) {
        match change {
            Change::AddElements(_, _, added) => elements += added.len(),
            Change::DeleteElements(_, _, deleted) => elements += deleted.len(),
            Change::AddRules(_, rules) => objects += rules.len(),
            Change::FlushChain(_)
            | Change::DeleteSet(..)
            | Change::DeleteChain(..)
            | Change::AddChain(..)
            | Change::AddSet(..) => objects += 1,
        }
    }
    (objects, elements)
}

/// Returns a policy for the app `a{n}` that admits the next app and the monitor to one port.
fn allowing(n: u16, port: u16) -> Arc<Policy> {
    let from = [app(&format!("a{}", n + 1)), app("monitor")].map(|selector| json!({ "podSelector": selector }));
    let ingress = json!([{ "from": from, "ports": [{ "port": port }] }]);
    let spec = json!({ "podSelector": app(&format!("a{n}")), "ingress": ingress });
    policy("default", &format!("p{n}"), &spec)
}

#[test]
fn a_change_costs_the_same_however_many_policies_and_containers_there_are() {
    for count in [3, 500] {
        let mut policies: Vec<_> = (0..count).map(|n| allowing(n, 80)).collect();
        let mut containers: Vec<_> = (0..count).map(|n| container(n, Some(&format!("app=a{n}")), true)).collect();
        let mut builder = Builder::default();
        let mut table = builder.build(&inputs(policies.clone(), containers.clone())).unwrap();
        let mut step = |policies: &[_], containers: &[_]| {
            let after = builder.build(&inputs(policies.to_vec(), containers.to_vec())).unwrap();
            assert!(Arc::ptr_eq(&table.chains["ingress/default/p0"], &after.chains["ingress/default/p0"]));
            let before = std::mem::replace(&mut table, after);
            cost(&before, &table)
        };

        // A remote container that every policy allows adds two addresses, as registered ones and to the set of one
        // selector. The rule that lists the IPv6 addresses for neighbour advertisements is written again.
        containers.push(container(1000, Some("app=monitor"), false));
        assert_eq!(step(&policies, &containers), (2, 4));
        // A local container also adds its MAC, own addresses, number and port, and a chain for its advertisements.
        containers.push(container(1001, Some("app=a1"), true));
        assert_eq!(step(&policies, &containers), (5, 16));
        // One chain is flushed, and gets a rule for each peer and IP version.
        policies[1] = allowing(1, 81);
        assert_eq!(step(&policies, &containers), (5, 0));
    }
}

/// Returns whether the transaction between two tables starts to pick up the open flows of some port.
fn picks_up(before: &Table, after: &Table) -> bool {
    diff(before, after).iter().any(|change| matches!(change, Change::AddElements(set, ..) if &***set == "midstream"))
}

#[test]
fn open_flows_are_picked_up_only_on_a_port_that_was_up_without_rules() {
    let closed = vec![policy("default", "p", &json!({}))];
    let mut rules = inputs(closed, vec![container(1, Some(""), true)]);
    let nothing = Table::new(TABLE);
    assert!(picks_up(&nothing, &Builder::default().build(&rules).unwrap()));

    let mut builder = Builder::default();
    rules.host.interfaces[0].is_up = false;
    let announced = builder.build(&rules).unwrap();
    rules.host.interfaces[0].is_up = true;
    let up = builder.build(&rules).unwrap();
    assert!(!picks_up(&nothing, &announced) && !picks_up(&announced, &up));
    // The table is created anew, as after a firewall's flush.
    assert!(picks_up(&nothing, &up));
}

#[test]
fn the_table_has_the_sets_from_which_denied_flows_are_read() {
    let table = base::table();
    for name in denied::DENIED_SETS.into_iter().chain(denied::SPOOFED_SETS) {
        assert!(table.sets.contains_key(name), "{name}");
    }
}

/// A packet of a flow between a local container and a peer.
struct Frame<'a> {
    half: HalfFlow,
    port: &'a str,
    peer: IpAddr,
    listening: Option<(PolicyProtocol, u16)>,
}

impl Frame<'_> {
    /// Returns the value of a field of the frame. Only the fields that policies may read have one.
    fn read(&self, field: Field) -> Option<Value> {
        let is_inbound = matches!(self.half.name(), "ingress" | "egress_reply");
        match (field, is_inbound, self.half.is_reply) {
            (Field::Oifname, true, _) | (Field::Iifname, false, _) => Some(self.port.into()),
            (Field::Saddr(ip), true, _) | (Field::Daddr(ip), false, _) if ip == Ip::of(self.peer) => {
                Some(self.peer.into())
            }
            (Field::L4proto, ..) => Some(self.listening.map_or(1, |(protocol, _)| protocol.number()).into()),
            (Field::Dport, _, false) | (Field::Sport, _, true) => Some(self.listening?.1.into()),
            _ => None,
        }
    }

    fn passes(&self, table: &Table) -> bool {
        match table.sets[self.half.name()].elements.get(&vec![self.port.into()]) {
            Some(Some(Data::Verdict(verdict))) => self.follow(table, verdict).unwrap(),
            _ => table.sets["isolated"].elements.keys().all(|key| key[0] != self.port.into()),
        }
    }

    /// Follows a verdict, and returns whether the frame passes; `None` if the verdict leads to no decision.
    fn follow(&self, table: &Table, verdict: &Verdict) -> Option<bool> {
        match verdict {
            Verdict::Goto(chain) if *chain == self.half.pass() => Some(true),
            Verdict::Jump(chain) if &**chain == "known" => None,
            Verdict::Goto(chain) if &**chain == "deny" => Some(false),
            Verdict::Drop => Some(false),
            Verdict::Goto(chain) | Verdict::Jump(chain) => table.chains[chain]
                .rules
                .iter()
                .filter_map(|rule| self.verdict(table, rule))
                .take_while(|verdict| **verdict != Verdict::Return)
                .find_map(|verdict| self.follow(table, verdict)),
            Verdict::Accept | Verdict::Return => panic!("{verdict:?}"),
        }
    }

    /// Returns the verdict of a rule, if the rule matches the frame.
    #[expect(clippy::wildcard_enum_match_arm, reason = "a policy's chains have no other steps")]
    fn verdict<'r>(&self, table: &Table, rule: &'r Rule) -> Option<&'r Verdict> {
        for step in &rule.steps {
            let matches = match step {
                Step::Verdict(verdict) => return Some(verdict),
                Step::Ip(ip) => *ip == Ip::of(self.peer),
                Step::Match { field, test, is_negated } => {
                    let holds = match (test, self.read(*field)?) {
                        (Test::Equal(expected), value) => *expected == value,
                        (Test::Subnet(subnet), Value::Addr(addr)) => subnet.contains(addr),
                        (Test::Range(range), Value::Number(number)) => range.contains(&number),
                        other => panic!("{other:?}"),
                    };
                    holds != *is_negated
                }
                Step::Lookup { key, set, is_negated } => {
                    let key: Option<Vec<_>> = key.iter().map(|field| self.read(*field)).collect();
                    table.sets[set].elements.contains_key(&key?) != *is_negated
                }
                other => panic!("{other:?}"),
            };
            if !matches {
                return None;
            }
        }
        None
    }
}

/// Compares the table with [`compile`] for each local container, half of a flow, peer and port.
fn assert_same_verdicts(table: &Table, rules: &PolicyRules) {
    let containers: Vec<PolicyContainer> = rules.containers.iter().map(|container| (**container).clone()).collect();
    let verdicts = compile(rules.policies.iter().map(AsRef::as_ref), &containers, &rules.namespaces);
    let ports =
        [(PolicyProtocol::Tcp, 80), (PolicyProtocol::Tcp, 81), (PolicyProtocol::Udp, 53), (PolicyProtocol::Udp, 54)];
    let ports: Vec<_> = ports.into_iter().map(Some).chain([None]).collect();
    for (container, port) in containers.iter().filter_map(|container| Some((container, container.port.as_ref()?))) {
        for (half, peer) in HalfFlow::ALL
            .into_iter()
            .flat_map(|half| (0..=CONTAINERS).flat_map(addresses).map(move |peer| (half, peer)))
        {
            for listening in
                ports.iter().copied().filter(|port| !half.is_reply || matches!(port, Some((PolicyProtocol::Udp, _))))
            {
                let (from, to) = match half.direction {
                    Direction::Ingress => (peer, container.addresses[0]),
                    Direction::Egress => (container.addresses[0], peer),
                };
                let packet = Packet { from, to, port: listening };
                let is_allowed = match verdicts.judge(&packet) {
                    policy::Verdict::Allowed => true,
                    policy::Verdict::Denied(ends) => ends.iter().all(|end| end.direction != half.direction),
                };
                let frame = Frame { half, port, peer, listening };
                assert_eq!(frame.passes(table), is_allowed, "{half:?} {packet:?}");
            }
        }
    }
}

const CONTAINERS: u16 = 4;

#[derive(Debug, Clone)]
enum Event {
    /// Sets or removes the policy in a slot. Two policies may have one id, so the id cannot be the key.
    Policy(u8, Option<Arc<Policy>>),
    Container(u16, Option<Arc<PolicyContainer>>),
    Namespace(&'static str, &'static str),
}

fn any_policy() -> impl Strategy<Value = Arc<Policy>> {
    let not_a = json!({ "matchExpressions": [{ "key": "app", "operator": "NotIn", "values": ["a"] }] });
    let peers = vec![
        json!({ "podSelector": app("a") }),
        json!({ "podSelector": not_a }),
        json!({ "namespaceSelector": { "matchLabels": { "team": "x" } } }),
        json!({ "namespaceSelector": {}, "podSelector": app("b") }),
        json!({ "ipBlock": { "cidr": "10.32.0.0/29", "except": ["10.32.0.2/31"] } }),
        json!({ "ipBlock": { "cidr": "::/0" } }),
    ];
    let ports = vec![
        json!({ "port": 80 }),
        json!({ "port": "web" }),
        json!({ "protocol": "UDP" }),
        json!({ "protocol": "UDP", "port": 50, "endPort": 53 }),
        json!({ "protocol": "UDP", "port": "dns" }),
    ];
    let rules = |key: &'static str| {
        let rule = (up_to_two_of(&peers), up_to_two_of(&ports))
            .prop_map(move |(peers, ports)| json!({ key: peers, "ports": ports }));
        prop::collection::vec(rule, 0..3)
    };
    let id = (select(vec!["default", "shop"]), select(vec!["p", "q"]));
    let types = select(vec![json!(["Ingress"]), json!(["Egress"]), json!(["Ingress", "Egress"])]);
    let pods = select(vec![json!({}), app("a"), app("b")]);
    (id, pods, types, rules("from"), rules("to")).prop_map(|((namespace, name), pods, types, ingress, egress)| {
        let spec = json!({ "podSelector": pods, "policyTypes": types, "ingress": ingress, "egress": egress });
        policy(namespace, name, &spec)
    })
}

fn up_to_two_of(items: &[Json]) -> impl Strategy<Value = Vec<Json>> + use<> {
    prop::collection::vec(select(items.to_vec()), 0..3)
}

fn any_event() -> impl Strategy<Value = Event> {
    let labels = select(vec![
        None,
        Some(""),
        Some("app=a"),
        Some("app=a weft.ports=web=80,dns=53/udp"),
        Some("app=b weft.ports=web=81,dns=54/udp"),
        Some("app=b weft.namespace=shop weft.ports=web=80"),
        Some("weft.namespace=shop weft.absent="),
    ]);
    let state = prop::option::weighted(0.8, (labels, prop::bool::weighted(0.7)));
    prop_oneof![
        3 => (0..3_u8, prop::option::weighted(0.8, any_policy())).prop_map(|(slot, policy)| Event::Policy(slot, policy)),
        4 => (0..CONTAINERS, state).prop_map(|(n, state)| {
            Event::Container(n, state.map(|(labels, is_local)| container(n, labels, is_local)))
        }),
        1 => (select(vec!["default", "shop"]), select(vec!["team=x", ""])).prop_map(|(name, labels)| Event::Namespace(name, labels)),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn an_incrementally_built_table_equals_a_fresh_one_and_gives_the_reference_verdicts(
        events in prop::collection::vec(any_event(), 1..30),
    ) {
        let mut policies = BTreeMap::new();
        let mut containers = BTreeMap::new();
        let mut namespaces = Namespaces::new();
        let mut builder = Builder::default();
        for event in events {
            match event {
                Event::Policy(slot, policy) => drop(policies.insert(slot, policy)),
                Event::Container(n, container) => drop(containers.insert(n, container)),
                Event::Namespace(name, text) => drop(namespaces.insert(name.to_owned(), labels(text))),
            }
            let mut rules = inputs(
                policies.values().flatten().cloned().collect(),
                containers.values().flatten().cloned().collect(),
            );
            rules.namespaces = Arc::new(namespaces.clone());
            let table = builder.build(&rules);
            prop_assert_eq!(&table, &Builder::with_hasher(builder.hasher.clone()).build(&rules));
            prop_assert_eq!(table.is_none(), rules.policies.is_empty());
            if let Some(table) = table {
                assert_same_verdicts(&table, &rules);
            }
        }
    }
}
