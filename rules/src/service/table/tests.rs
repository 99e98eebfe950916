//! Tests of the rules in the table of services, and of what a change of its inputs costs.

use proptest::prelude::*;
use serde_json::json;
use weft_wire::Network;

use super::*;
use crate::nft::Source;
use crate::nft::{Change, diff};
use crate::policy::Labels;
use crate::policy::PolicyContainer;
use crate::service::object::tests::service;

fn backend(app: &str, health: &str, addresses: &[&str]) -> Arc<PolicyContainer> {
    let labels = [("app", app), ("weft.health", health)];
    Arc::new(PolicyContainer {
        labels: Some(Labels::from(labels.map(|(k, v)| (k.to_owned(), v.to_owned())))),
        addresses: addresses.iter().map(|text| addr(text)).collect(),
        port: None,
    })
}

fn addr(text: &str) -> IpAddr {
    text.parse().unwrap()
}

fn rules(services: &[serde_json::Value], reached: &[Arc<PolicyContainer>]) -> ServiceRules {
    ServiceRules {
        services: services.iter().map(|more| Arc::new(service(more).unwrap())).collect(),
        reachable: reached.to_vec().into(),
        ..ServiceRules::default()
    }
}

#[test]
fn connections_are_balanced_per_family_and_refused_without_a_backend() {
    let backends = [
        backend("web", "healthy", &["10.32.0.1"]),
        backend("web", "healthy", &["10.32.0.2"]),
        backend("web", "starting", &["10.32.0.3", "fd57::3"]),
    ];
    let mut builder = Builder::default();
    let table = builder.build(&rules(&[json!({})], &backends)).unwrap();
    let choice = Map::inline([(0_u32, addr("10.32.0.1")), (1, addr("10.32.0.2"))]);
    let choice = Source::Map(Field::Random(2), choice);
    let expected = [
        Rule::new().tcp().eq(Field::Dport, 80_u16).dnat(Ip::V4, choice, 8080),
        Rule::new().reject_with_reset(),
        Rule::new().reject(),
    ];
    assert_eq!(table.chains["to_web_ip"].rules, expected);
    assert_eq!(table.chains["to_web_ip6"].rules, expected[1..]);
    assert_eq!(builder.build(&rules(&[], &backends)), None);
}

#[test]
fn a_client_gets_the_backends_of_its_own_networks() {
    let blue = Network::from_bytes([7; 3]);
    let red = Network::from_bytes([8; 3]);
    let mut all = rules(&[json!({})], &["10.32.0.1", "10.32.0.2"].map(|addr| backend("web", "healthy", &[addr])));
    all.other_networks.insert(addr("10.32.0.2"), blue);
    let backends = |networks: &[Network]| {
        let rules = all.for_networks(&networks.iter().copied().collect());
        Some(balance(rules.services.first()?, &rules.reachable, &rules.lost).backends)
    };
    assert_eq!(backends(&[Network::DEFAULT]), Some(vec![addr("10.32.0.1")]));
    assert_eq!(backends(&[blue]), Some(vec![addr("10.32.0.2")]));
    assert_eq!(backends(&[Network::DEFAULT, blue]).unwrap().len(), 2);
    assert_eq!(backends(&[red]), None);
}

#[test]
fn of_two_services_with_one_address_the_first_by_name_wins() {
    let zoo = json!({ "name": "zoo", "addresses": ["10.32.0.9/16"] });
    let table = Builder::default().build(&rules(&[json!({}), zoo], &[])).unwrap();
    let targets: Vec<_> = table.sets["services_ip"].elements.values().collect();
    assert_eq!(targets, [&Some(Verdict::Goto("to_web_ip".into()).into())]);
}

fn numbered(n: u16, app: u16) -> serde_json::Value {
    json!({
        "name": format!("s{n:03}"), "labels": { "app": format!("a{app}") },
        "addresses": [format!("10.33.{}.{}/12", n / 256, n % 256)],
        "ports": [{ "port": 80, "target": 80 }, { "protocol": "udp", "port": 53, "target": 53 }],
    })
}

fn numbered_backend(n: u16, app: u16, health: &str) -> Arc<PolicyContainer> {
    backend(&format!("a{app}"), health, &[&format!("10.32.{}.{}", n / 256, n % 256)])
}

#[test]
fn a_drain_rewrites_one_chain_however_many_services_there_are() {
    let services: Vec<_> = (0..500).map(|n| numbered(n, n)).collect();
    let backends: Vec<_> = (0..1000).map(|n| numbered_backend(n, n / 2, "healthy")).collect();
    let mut rules = rules(&services, &backends);
    let mut builder = Builder::default();
    let before = builder.build(&rules).unwrap();
    rules.reachable.first_mut().push(numbered_backend(1000, 999, "healthy"));
    assert!(Arc::ptr_eq(&builder.build(&rules).unwrap(), &before));

    rules.reachable.first_mut()[14] = numbered_backend(14, 7, "no");
    let after = builder.build(&rules).unwrap();
    let changes = diff(&before, &after);
    assert!(
        matches!(changes[..], [Change::FlushChain(name), Change::AddRules(..)] if &**name == "to_s007_ip"),
        "{changes:?}"
    );
    assert!(Arc::ptr_eq(&before.chains["to_s008_ip"], &after.chains["to_s008_ip"]));
}

proptest! {
    #[test]
    fn a_table_built_step_by_step_equals_one_built_at_once(
        steps in prop::collection::vec((0..6_u8, 0..4_u16, 0..3_u16), 1..40),
    ) {
        let mut services = BTreeMap::new();
        let mut containers = BTreeMap::new();
        let mut builder = Builder::default();
        for (operation, n, app) in steps {
            match operation {
                0 => drop(services.insert(n, Arc::new(service(&numbered(n, app)).unwrap()))),
                1 => drop(services.remove(&n)),
                2 => drop(containers.insert(n, (true, numbered_backend(n, app, "healthy")))),
                3 => drop(containers.insert(n, (true, numbered_backend(n, app, "no")))),
                4 => drop(containers.entry(n).and_modify(|(is_reached, _)| *is_reached ^= true)),
                _ => drop(containers.remove(&n)),
            }
            let (reached, lost): (Vec<_>, Vec<_>) = containers.values().partition(|(is_reached, _)| *is_reached);
            let rules = ServiceRules {
                services: services.values().cloned().collect(),
                reachable: reached.into_iter().map(|(_, container)| container.clone()).collect(),
                lost: lost.into_iter().map(|(_, container)| container.clone()).collect(),
                ..ServiceRules::default()
            };
            let mut fresh = Builder::default();
            prop_assert_eq!(builder.build(&rules), fresh.build(&rules));
        }
    }
}
