//! What a change says before it is made, and what the check says about objects afterwards.

use std::collections::BTreeSet;
use std::net::IpAddr;

use serde_json::{Value, json};
use weft_api::endpoint::{AddressSpec, Attach};
use weft_api::roster::Change;
use weft_api::service::{NAME_LABEL, PORTS_LABEL};
use weft_gossip::Kind;
use weft_rules::gateway::Gateway;
use weft_rules::manifest::Manifest;
use weft_wire::NetworkKey;

use super::{Network, assert_says, document, policy};

const WEB: &[(&str, &str)] = &[("app", "web")];

#[test]
fn a_plan_lists_a_name_that_containers_of_two_hosts_share_once() {
    let mut network = Network::invited(2);
    network.attach(0, "client", &[]);
    for n in [1, 0] {
        network.attach(n, "web", WEB);
    }
    assert_eq!(network.lookup(0, "web").len(), 2);
    let plan = network.plan(0, &[policy("shield", "web")], false).unwrap();
    assert_says(&plan.closings, &[" to web, which are now allowed"]);
}

#[test]
fn a_scope_names_what_it_ends_by_file_and_by_command() {
    let mut network = shielded_service();
    let by_command = network.consequences(0, &scope("x"));
    assert_says(
        &by_command,
        &[
            "default/shield will no longer apply to server",
            "8000/tcp of the service web will close on n1",
            "client to server",
        ],
    );
    let plan = network.plan(0, &[document("Scope", "n1", &json!({ "namespaces": ["x"] }))], false).unwrap();
    assert_eq!([plan.losses, plan.openings, plan.closings].concat(), by_command);
}

#[test]
fn a_scope_that_covers_the_hosts_containers_ends_nothing() {
    let mut network = Network::invited(2);
    network.attach(0, "client", &[]);
    network.attach(1, "server", WEB);
    network.apply(0, &[policy("shield", "web")]);
    assert_eq!(network.consequences(0, &scope("default")), [""; 0]);
}

#[test]
fn pruning_names_a_policy_that_ends_and_a_container_whose_name_is_taken() {
    let mut network = shielded_service();
    let plan = network.plan(0, &[outside_name("server", "192.0.2.7")], true).unwrap();
    assert_says(&plan.losses, &["default/shield will no longer apply", "the name server will no longer lead"]);
}

#[test]
fn pruning_keeps_the_scope_of_a_host_that_the_files_do_not_name() {
    let mut network = Network::invited(2);
    network.run(0, |peer, now| peer.set_scope("n1", &["dmz".to_owned()], now));
    let documents = [outside_name("printer", "192.0.2.7")];
    assert_eq!(network.plan(0, &documents, true).unwrap().changes.len(), 1);
    let batch = network.batch(0, &documents, true, true).unwrap();
    network.run(0, |peer, now| peer.apply(&batch, now));
    assert_says(&network.objects(0), &["scope n1", "name printer"]);
}

#[test]
fn a_changed_gateway_names_the_destinations_or_the_last_host_that_it_loses() {
    let mut network = shielded_service();
    network.apply(0, &[gateway("198.18.0.0/24", "n0")]);
    for (to, host, loss) in
        [("198.18.0.0/24", "typo", "will have no host"), ("198.18.0.0/30", "n0", "all of 198.18.0.0/24")]
    {
        assert_says(&network.plan(0, &[gateway(to, host)], false).unwrap().losses, &[loss]);
    }
}

#[test]
fn a_plan_notes_an_unknown_host_and_a_policy_without_containers() {
    let mut network = shielded_service();
    let plan = network.plan(0, &[gateway("192.0.2.0/24", "typo"), policy("idle", "none")], false).unwrap();
    assert_says(&plan.notes, &["names the host typo", "default/idle selects no container"]);
}

#[test]
fn a_plan_refuses_too_many_services_and_the_address_of_a_container() {
    let mut network = shielded_service();
    let mut spec = json!({ "ports": [80], "labels": { "a": "b" } });
    let services = Vec::from_iter((0..513).map(|number| document("Service", &format!("s{number}"), &spec)));
    assert_says(&[network.plan(0, &services, false).unwrap_err().error], &["512, the maximum"]);

    spec["addresses"] = json!([format!("{}/12", network.lookup(0, "server")[0])]);
    let refusal = network.plan(0, &[document("Service", "s", &spec)], false).unwrap_err();
    assert_says(&[refusal.error], &["owned by server"]);
}

#[test]
fn an_address_follows_the_first_backend_after_a_restart_unless_it_is_fixed() {
    let mut network = Network::invited(2);
    network.attach(0, "client", &[]);
    let labels = json!({ "app": "web" });
    let file = [
        document("Service", "loose", &json!({ "ports": [80], "labels": labels })),
        document("Service", "fixed", &json!({ "ports": [80], "labels": labels, "addresses": ["10.32.9.9/12"] })),
        document("Gateway", "out", &json!({ "to": ["198.18.0.0/24"], "hosts": ["n0"], "labels": labels })),
    ];
    network.apply(0, &file);
    network.world.stop(0);
    network.start(0);
    network.settle();

    let subnet = "10.68.8.0/22".parse().unwrap();
    network.run(1, |peer, now| peer.add_pool(subnet, now));
    let in_shop = Attach::new(NetworkKey::named("shop").unwrap(), vec![AddressSpec::Subnet(subnet)]);
    network.attach_at(1, in_shop, "server", WEB);
    network.settle();
    assert!(subnet.contains(network.lookup(0, "loose")[0]));
    let gateway = network.world.up(0).status().object::<Gateway>("out").unwrap();
    assert!(subnet.contains(gateway.inner().unwrap().addr()));
    assert!(!network.apply(0, &file).changed);
    assert_eq!(network.lookup(0, "fixed"), [IpAddr::from([10, 32, 9, 9])]);
}

#[test]
fn neither_a_label_nor_a_service_takes_a_name_that_an_admin_has_given_to_something_outside() {
    let mut network = Network::invited(2);
    let file = [outside_name("billing", "192.0.2.7")];
    network.apply(0, &file);
    network.attach(0, "server", &[(NAME_LABEL, "billing"), (PORTS_LABEL, "80")]);
    assert!(!network.apply(0, &file).changed);

    let service = document("Service", "billing", &json!({ "ports": [80], "labels": { "a": "b" } }));
    assert_says(&[network.plan(0, &[service], false).unwrap_err().error], &["something outside"]);
    network.assert_codes(0, &["name_taken"]);
    assert_eq!(network.lookup(1, "billing"), [IpAddr::from([192, 0, 2, 7])]);
}

#[test]
fn a_declared_service_with_the_name_of_another_hosts_container_is_reported_and_hides_nothing() {
    let mut network = Network::invited(2);
    let namesake = network.attach(0, "db", &[]);
    network.attach(1, "server", &[(NAME_LABEL, "db"), (PORTS_LABEL, "5432")]);
    network.settle();
    assert_says(&network.warnings(0), &["a container on n1 declares the service \"db\""]);
    for n in 0..2 {
        let service = network.world.up(n).status().service("db").unwrap().spec().addresses[0].addr();
        assert_eq!(BTreeSet::from_iter(network.lookup(n, "db")), [service, network.address(namesake)].into());
    }
}

#[test]
fn a_clash_from_a_partition_is_named_and_any_admin_ends_the_warning_of_a_lost_change() {
    let mut network = Network::invited(2);
    network.attach(0, "client", &[]);
    network.run(0, |peer, now| peer.add_admin("n1", now));
    network.assert_healthy(0);
    for (n, other) in [(1, 0), (0, 1)] {
        network.world.stop(other);
        network.start(n);
        let spec = json!({ "ports": [80], "labels": { "a": "b" }, "publish": { "ports": ["9000:80"] } });
        let name = outside_name("printer", &format!("192.0.2.{}", n + 1));
        network.apply(n, &[name, document("Service", &format!("s{n}"), &spec)]);
    }
    network.start(1);
    network.settle();
    network.assert_codes(0, &["change_lost", "port_clash", "service", "service"]);

    let export = Vec::from_iter(network.world.up(0).export().iter().map(Manifest::to_json));
    assert!(!network.apply(0, &export).changed);
    for name in ["s0", "s1"] {
        network.remove(0, Kind::Service, name);
    }
    network.assert_codes(0, &[]);
}

#[test]
fn a_host_restored_from_a_backup_gives_no_container_the_address_of_a_newer_service() {
    let mut network = Network::invited(2);
    let in_subnet = || Attach::new(NetworkKey::Default, vec![AddressSpec::Subnet("10.40.0.0/24".parse().unwrap())]);
    network.attach_at(0, in_subnet(), "first", &[]);
    let backup = network.world.peers[0].disk.backup();
    let spec = json!({ "ports": [80], "labels": { "a": "b" }, "addresses": ["10.40.0.0/24"] });
    network.apply(0, &[document("Service", "s", &spec)]);
    let service = network.lookup(0, "s");

    network.world.stop(0);
    network.world.peers[0].disk = backup;
    network.start(0);
    network.settle();
    assert!(service[0].to_string().starts_with("10.40.0."), "{service:?}");
    assert_eq!(network.lookup(0, "s"), service);
    let second = network.attach_at(0, in_subnet(), "second", &[]);
    assert_ne!(network.address(second), service[0]);
}

#[test]
fn a_service_whose_backends_host_is_down_is_part_of_that_hosts_problem() {
    let mut network = Network::invited(2);
    network.attach(1, "server", WEB);
    network.apply(0, &[document("Service", "s", &json!({ "ports": [80], "labels": { "app": "web" } }))]);
    network.assert_healthy(0);
    network.world.stop(1);
    network.settle();
    network.assert_codes(0, &["host_down"]);
    assert_says(
        &network.problems(0),
        &["This affects the service s", "no longer at 10.0.0.2", "weft host connect ADDRESS"],
    );
}

/// Creates two hosts with `client` and `server`. The latter is isolated by a policy, and serves a published port.
fn shielded_service() -> Network {
    let mut network = Network::invited(2);
    network.attach(0, "client", &[]);
    network.attach(1, "server", WEB);
    let spec = json!({ "ports": [80], "labels": { "app": "web" }, "publish": { "ports": ["8000:80"] } });
    network.apply(0, &[policy("shield", "web"), document("Service", "web", &spec)]);
    network
}

/// Returns the command that limits host 1 to a namespace.
fn scope(namespace: &str) -> Change {
    Change::Scope { host: "n1".to_owned(), namespaces: vec![namespace.to_owned()] }
}

fn gateway(to: &str, host: &str) -> Value {
    document("Gateway", "out", &json!({ "to": [to], "hosts": [host] }))
}

fn outside_name(name: &str, address: &str) -> Value {
    document("Name", name, &json!({ "addresses": [address] }))
}
