//! The fuzz target for what a member may publish for all hosts to turn into kernel rules: policies, services and gateways.

use std::hash::{BuildHasherDefault, DefaultHasher};
use std::net::IpAddr;

use weft_desired::gateway::{Carried, Gateway};
use weft_desired::policy::script::Host;
use weft_desired::policy::{Container, Labels, Namespaces, Parts, Policy, compile};
use weft_desired::service::{Balanced, Service};
use weft_peer::Object;

/// A manifest of any kind: it is passed on unchanged, and nothing in it breaks out of its place in an nftables script.
pub(super) fn run(data: &[u8]) {
    let Ok(text) = std::str::from_utf8(data) else {
        return;
    };
    let labels = Labels::from([("role".to_owned(), "db".to_owned())]);
    let addresses: [IpAddr; 2] = [[10, 32, 0, 1].into(), [0xfd57, 0, 0, 0, 0, 0, 0, 1].into()];
    if let Some(policy) = parse::<Policy>(text) {
        let container = Container {
            labels: Some(labels.clone()),
            addresses: addresses.to_vec(),
            port: Some("weftpl1".to_owned()),
        };
        let verdicts = compile([&policy], &[container], &Namespaces::new());
        let hasher = BuildHasherDefault::<DefaultHasher>::default();
        check(&weft_desired::policy::script(
            &verdicts,
            &Host::default(),
            &hasher,
        ));
    }
    if let Some(service) = parse::<Service>(text) {
        let containers = [(&labels, &addresses[..])].into_iter();
        check(&weft_desired::service::rules(&[Balanced::new(
            service.into(),
            containers,
        )]));
    }
    if let Some(gateway) = parse::<Gateway>(text) {
        let users = gateway.user(&labels, &addresses).into_iter().collect();
        check(&weft_desired::gateway::rules(
            "weft",
            &[Carried { gateway, users }],
            true,
        ));
    }
}

fn parse<T: Object>(text: &str) -> Option<T> {
    let object = T::decode(text)?;
    let again = T::decode(&object.encode()).expect("a manifest of our own");
    assert_eq!(again.encode(), object.encode());
    Some(object)
}

fn check(parts: &Parts) {
    for script in parts.values().flatten() {
        let is_plain = |c: char| c.is_ascii_graphic() && !"\\$#".contains(c) || " \n".contains(c);
        assert!(script.chars().all(is_plain), "{script}");
        assert_eq!(
            script.matches('{').count(),
            script.matches('}').count(),
            "{script}"
        );
        let is_closed = |line: &str| line.matches('"').count() % 2 == 0;
        assert!(script.lines().all(is_closed), "{script}");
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
