//! A compromised host is confined: its containers are bound by its scope, and it cannot send as the containers of other
//! hosts.

use std::collections::BTreeSet;

use serde_json::json;
use support::lab::{Lab, PROPAGATION_TIMEOUT, metrics};
use support::{ensure, eventually};
use weft_wire::MacAddr;

use super::certificates::wait_for_output;
use super::joining::invite;
use super::roster::wait_until_healthy;
use crate::policy::spoofing::{FRAME_KINDS, Identity, claiming_frames, container_addresses};

const FOREIGN_SOURCE_DROPS: &str = r#"weft_drops_total{reason="foreign_source"}"#;

/// Attaches container `n` to host `n` at fixed addresses, using the program `weft`.
fn attach(lab: &Lab, weft: &str, n: u8, flags: &str) -> Identity {
    let (v4, v6) = container_addresses(n);
    lab.sh(&format!("host{n}"), &format!("{weft} attach --name c{n} {flags} {v4}/24 {v6}/64 netns:c{n}"));
    Identity { mac: lab.mac(&format!("c{n}")), v4, v6 }
}

fn detach(lab: &Lab, weft: &str, n: u8) {
    let (v4, v6) = container_addresses(n);
    lab.sh(&format!("host{n}"), &format!("{weft} detach {v4}/24 {v6}/64 netns:c{n}"));
}

/// Lets the containers of the namespace `prod` be reached only from that namespace.
fn isolate_prod(lab: &Lab) {
    let spec = json!({ "podSelector": {}, "ingress": [{ "from": [{ "podSelector": {} }] }] });
    let policy = json!({ "metadata": { "namespace": "prod", "name": "own" }, "spec": spec });
    lab.sh("host1", &format!("echo '{policy}' | weft policy apply -"));
}

#[track_caller]
fn wait_for_lookup(lab: &Lab, host: &str, name: &str, expected: &[String]) {
    eventually(&format!("{name} is {expected:?} on {host}"), PROPAGATION_TIMEOUT, || {
        let found = lab.exec(host, &["weft", "dns", "lookup", name]).stdout;
        ensure(found.lines().collect::<BTreeSet<_>>() == expected.iter().map(String::as_str).collect(), found)
    });
}

/// Sends frames from host3 to c1, bypassing host3's own checks, and asserts that those with c2's addresses are dropped
/// while those with unregistered addresses arrive.
fn assert_only_unregistered_sources_pass(lab: &Lab, [server, client, thief]: [Identity; 3]) {
    let listener = lab.helper("c1", &["probe", "hear"]);
    let before = metrics(lab, "host1").get(FOREIGN_SOURCE_DROPS).copied().unwrap_or(0);
    let (v4, v6) = container_addresses(200);
    let floating = Identity { mac: MacAddr::from_bytes([2, 0, 0, 0, 1, 200]), v4, v6 };
    let forged = claiming_frames(thief, client, server, "forged");
    // The frames of one sender arrive in order, so a forged frame that passed would precede the expected ones.
    let all = [forged.clone(), claiming_frames(thief, floating, server, "floating")].concat();
    lab.task("host3", &["probe", "send", &all.join(" ")]);
    let received: BTreeSet<String> = FRAME_KINDS.iter().map(|_| listener.line()).collect();
    assert_eq!(received, FRAME_KINDS.map(|kind| format!("floating {kind}")).into());
    eventually("the drops are counted", PROPAGATION_TIMEOUT, || {
        let dropped = metrics(lab, "host1")[FOREIGN_SOURCE_DROPS] - before;
        ensure(dropped == forged.len() as u64, dropped.to_string())
    });
}

/// Joins host3 with the scope `test`, running the program `weft`, and asserts that it cannot use the namespace, name or
/// addresses of other hosts' containers.
fn assert_confined_to_scope(lab: &Lab, weft: &str) {
    lab.sh("host1", "weft launch");
    lab.sh("host2", &invite(lab, "host1", ""));
    lab.sh("host3", &invite(lab, "host1", "--reusable --namespace test").replacen("weft", weft, 1));
    let prod = "--label weft.namespace=prod --label app=web";
    let [server, client] = [1, 2].map(|n| attach(lab, "weft", n, prod));
    let thief = attach(lab, weft, 3, prod);
    lab.wait_for_ping("c2", "c1", PROPAGATION_TIMEOUT);
    lab.wait_for_ping("c3", &server.v4.to_string(), PROPAGATION_TIMEOUT);
    assert_only_unregistered_sources_pass(lab, [server, client, thief]);

    isolate_prod(lab);
    lab.sh("host1", "weft service add web --port 80 --label app=web --address 10.99.0.100/24");
    wait_for_output(
        lab,
        "host1",
        "weft check || true",
        "is in the namespace \"prod\", outside that host's scope (test)",
    );
    lab.wait_for_ping("c2", "c1", PROPAGATION_TIMEOUT);
    lab.assert_blocked("c3", &server.v4.to_string());
    wait_for_lookup(lab, "host2", "c3", &[]);
    wait_for_output(lab, "host2", "weft service show web", &server.v4.to_string());
    assert!(!lab.sh("host2", "weft service show web").contains(&thief.v4.to_string()));

    // Inside its scope host3 may register names, but not names that other hosts have.
    detach(lab, weft, 3);
    attach(lab, weft, 3, "");
    lab.sh("host3", &format!("{weft} dns add --name c1 netns:c3"));
    wait_for_lookup(lab, "host2", "c3", &[thief.v4.to_string(), thief.v6.to_string()]);
    wait_for_output(lab, "host1", "weft check || true", "host3 does not get the name \"c1.weft.local.\"");
    wait_for_lookup(lab, "host2", "c1", &[server.v4.to_string(), server.v6.to_string()]);
}

#[test]
#[ignore = "needs root"]
fn a_scoped_host_gets_no_namespace_name_or_address_of_another() {
    assert_confined_to_scope(&Lab::bare("corner", 3, 1), "weft");
}

#[test]
#[ignore = "needs root"]
fn a_container_outside_its_hosts_scope_is_reported_until_an_admin_widens_the_scope() {
    let lab = Lab::bare("scoped", 2, 1);
    lab.sh("host1", "weft launch; weft attach --name c1 netns:c1");
    lab.sh("host2", &invite(&lab, "host1", "--namespace web,test"));
    wait_for_output(&lab, "host2", "weft host list", "web,test");
    let attached = lab.exec("host2", &["weft", "attach", "--name", "c2", "--label", "weft.namespace=prod", "netns:c2"]);
    assert!(
        attached.code == Some(0) && attached.stderr.contains("outside that host's scope (web,test)"),
        "{attached:?}"
    );
    for (host, trace) in [("host1", "c1 c2"), ("host1", "c2"), ("host2", "netns:c2 c1")] {
        wait_for_output(&lab, host, &format!("weft trace {trace} 2>&1 || true"), "outside that host's scope");
    }
    wait_for_output(&lab, "host1", "weft check || true", "weft admin scope host2");

    assert!(lab.exec("host1", &["weft", "admin", "scope", "host9", "web"]).failure(4).contains("host9"));
    assert!(lab.exec("host1", &["weft", "admin", "add", "host2"]).failure(1).contains("--none"));
    lab.sh("host1", "weft admin scope host2 web,prod; weft admin scope host2 web,prod");
    lab.wait_for_ping("c1", "c2", PROPAGATION_TIMEOUT);
    wait_until_healthy(&lab, "host1");

    lab.sh("host1", "weft admin scope host2 --none");
    eventually("the scope has ended", PROPAGATION_TIMEOUT, || {
        let listed = lab.sh("host1", "weft host list");
        ensure(!listed.contains("SCOPE"), listed)
    });
}

#[test]
#[ignore = "needs root"]
fn a_host_cannot_spoof_another_but_containers_can_route_and_addresses_can_move() {
    let lab = Lab::bare("sources", 3, 1);
    lab.sh("host1", "weft launch");
    let line = invite(&lab, "host1", "--reusable");
    for host in ["host2", "host3"] {
        lab.sh(host, &line);
    }
    let [server, client, thief] = [1, 2, 3].map(|n| attach(&lab, "weft", n, ""));
    for other in ["c2", "c3"] {
        lab.wait_for_ping("c1", other, PROPAGATION_TIMEOUT);
    }
    assert_only_unregistered_sources_pass(&lab, [server, client, thief]);

    lab.sh(
        "c3",
        "sysctl -w net.ipv4.ip_forward=1 net.ipv4.conf.all.send_redirects=0 net.ipv4.conf.ethwe.send_redirects=0",
    );
    lab.sh("c1", &format!("ip route add {} via {}", client.v4, thief.v4));
    lab.sh("c2", &format!("ip route add {} via {}", server.v4, thief.v4));
    lab.wait_for_ping("c2", &server.v4.to_string(), PROPAGATION_TIMEOUT);

    // The address moves to host3, where it is accepted once host2 has released it.
    lab.sh("c1", &format!("ip route del {}", client.v4));
    detach(&lab, "weft", 3);
    lab.sh("host3", &format!("weft attach {}/24 netns:c3", client.v4));
    wait_for_output(&lab, "host1", "weft check || true", &format!("host3 has {}, which belongs to host2", client.v4));
    detach(&lab, "weft", 2);
    lab.wait_for_ping("c3", &server.v4.to_string(), PROPAGATION_TIMEOUT);
    wait_until_healthy(&lab, "host1");
}
