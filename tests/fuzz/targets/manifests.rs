//! The fuzz target for the manifests that a member publishes and all hosts turn into kernel rules: policies, services
//! and gateways.

use std::net::IpAddr;
use std::sync::Arc;

use weft_peer::Object;
use weft_rules::gateway::{self, Gateway};
use weft_rules::nft::{Map, Step, Table, Verdict};
use weft_rules::policy::{self, Labels, Policy, PolicyContainer};
use weft_rules::service::{self, Service};
use weft_rules::{GatewayRules, PolicyRules, ServiceRules};

/// Fuzzes manifests of every kind: each must survive a round trip, and build a table that the kernel would accept.
pub(super) fn run(data: &[u8]) {
    let Ok(text) = std::str::from_utf8(data) else {
        return;
    };
    let addresses: [IpAddr; 2] = [[10, 32, 0, 1].into(), [0xfd57, 0, 0, 0, 0, 0, 0, 1].into()];
    let containers = vec![Arc::new(PolicyContainer {
        labels: Some(Labels::from([("role".to_owned(), "db".to_owned())])),
        addresses: addresses.to_vec(),
        port: Some("weftpl1".to_owned()),
    })];
    if let Some(policy) = parse::<Policy>(text) {
        let rules = PolicyRules {
            policies: vec![policy.into()],
            containers: containers.clone().into(),
            ..PolicyRules::default()
        };
        check(&policy::Builder::default().build(&rules).expect("a table"));
    }
    if let Some(service) = parse::<Service>(text) {
        let rules = ServiceRules {
            services: vec![service.into()],
            reachable: containers.clone().into(),
            ..ServiceRules::default()
        };
        check(&service::Builder::default().build(&rules).expect("a table"));
    }
    if let Some(gateway) = parse::<Gateway>(text) {
        let rules = GatewayRules {
            bridge: "weft".to_owned(),
            gateways: vec![gateway.into()],
            containers: containers.into(),
            ..GatewayRules::default()
        };
        check(&gateway::Builder::default().build(&rules).expect("a table"));
    }
}

fn parse<T: Object>(text: &str) -> Option<T> {
    let object = T::decode(text)?;
    let manifest = object.encode().expect("what was read can be written");
    let again = T::decode(&manifest).expect("a manifest of our own");
    assert_eq!(again.encode().ok(), Some(manifest));
    Some(object)
}

/// Asserts that every name is short and printable, and that every rule refers to chains and sets that exist.
fn check(table: &Table) {
    for name in table.chains.keys().chain(table.sets.keys()) {
        let is_plain = name.chars().all(|c| c.is_ascii_alphanumeric() || "_-./".contains(c));
        assert!(name.len() < 256 && is_plain, "{name}");
    }

    for step in table.chains.values().flat_map(|chain| &chain.rules).flat_map(|rule| &rule.steps) {
        if let Step::Lookup { key, set, .. } | Step::Record { key, set, .. } | Step::Delete { key, set } = step {
            assert_eq!(table.sets[set].key.len(), key.len(), "{step:?}");
        } else if let Step::Vmap(_, Map::Named(map)) = step {
            assert_eq!(table.sets[map].key.len(), 1, "{step:?}");
        } else if let Step::Verdict(Verdict::Jump(chain) | Verdict::Goto(chain)) = step {
            assert!(table.chains.contains_key(chain), "{step:?}");
        }
    }
}

pub(super) fn corpus() -> Vec<Vec<u8>> {
    let policy = r#"{"metadata":{"name":"p","namespace":"default"},"spec":{
        "podSelector":{"matchLabels":{"role":"db"}},"policyTypes":["Ingress","Egress"],
        "ingress":[{"from":[{"podSelector":{"matchExpressions":[{"key":"role","operator":"In","values":["db"]}]},
        "namespaceSelector":{}}],"ports":[{"port":80,"endPort":90},{"port":"web","protocol":"SCTP"}]}],
        "egress":[{"to":[{"ipBlock":{"cidr":"10.0.0.0/8","except":["10.1.0.0/16"]}},{"ipBlock":{"cidr":"::/0"}}]}]}}"#;
    let service = r#"{"name":"s","ports":[{"port":80,"target":8080},{"protocol":"udp","port":53,"target":53}],
        "labels":{"role":"db"},"addresses":["10.32.0.9/12","fd57::9/64"]}"#;
    let gateway = r#"{"name":"g","to":["0.0.0.0/0"],"hosts":["h1"],"address":"192.0.2.7","interface":"eth0",
        "for":{"role":"db"},"inner":"10.32.0.8/12"}"#;
    assert!(Policy::decode(policy).is_some() && Service::decode(service).is_some());
    assert!(Gateway::decode(gateway).is_some());
    [policy, service, gateway].map(Vec::from).to_vec()
}
