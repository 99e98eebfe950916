//! A stolen host stays in its corner: its scope binds its containers, and it cannot speak for those of others.

use std::collections::BTreeSet;
use std::process::Command;

use serde_json::json;
use support::lab::{Lab, SOON, metrics};
use support::programs::released;
use support::{ensure, eventually, run};
use weft_wire::MacAddr;

use super::certificates::{comes_to_show, invited};
use super::handover::sh;
use super::joining::invite;
use super::policy_spoofing::{Identity, KINDS, addresses, frames};
use super::roster::comes_to_be_well;

const DROPPED: &str = r#"weft_drops_total{reason="foreign_source"}"#;

/// Attaches container `n` to host `n` at addresses of its own choice, with the `weft` of that host.
fn attach(lab: &Lab, weft: &str, n: u8, flags: &str) -> Identity {
    let (v4, v6) = addresses(n);
    sh(lab, &format!("host{n}"), &format!("{weft} attach --name c{n} {flags} {v4}/24 {v6}/64 netns:c{n}"));
    Identity { mac: lab.mac(&format!("c{n}")), v4, v6 }
}

fn detach(lab: &Lab, weft: &str, n: u8) {
    let (v4, v6) = addresses(n);
    sh(lab, &format!("host{n}"), &format!("{weft} detach {v4}/24 {v6}/64 netns:c{n}"));
}

/// Lets the containers of the namespace `prod` be reached only from that namespace.
fn isolate_prod(lab: &Lab) {
    let spec = json!({ "podSelector": {}, "ingress": [{ "from": [{ "podSelector": {} }] }] });
    let policy = json!({ "metadata": { "namespace": "prod", "name": "own" }, "spec": spec });
    sh(lab, "host1", &format!("echo '{policy}' | weft policy apply -"));
}

#[track_caller]
fn comes_to_resolve(lab: &Lab, host: &str, name: &str, expected: &[String]) {
    eventually(&format!("{name} is {expected:?} on {host}"), SOON, || {
        let found = lab.exec(host, &["weft", "dns", "lookup", name]).stdout;
        ensure(found.lines().collect::<BTreeSet<_>>() == expected.iter().map(String::as_str).collect(), found)
    });
}

/// Host 3 sends to c1 in the name of c2, past all checks of its own, and then from floating addresses.
fn only_floating_addresses_pass(lab: &Lab, [server, client, thief]: [Identity; 3]) {
    let hearer = lab.helper("c1", &["probe", "hear"]);
    let before = metrics(lab, "host1").get(DROPPED).copied().unwrap_or(0);
    let (v4, v6) = addresses(200);
    let floating = Identity { mac: MacAddr::from_bytes([2, 0, 0, 0, 1, 200]), v4, v6 };
    let forged = frames(thief, client, server, "forged");
    // The frames of one sender arrive in order, so forged ones would precede those that are waited for.
    let all = [forged.clone(), frames(thief, floating, server, "floating")].concat();
    lab.task("host3", &["probe", "send", &all.join(" ")]);
    let heard: BTreeSet<String> = KINDS.iter().map(|_| hearer.line()).collect();
    assert_eq!(heard, KINDS.map(|kind| format!("floating {kind}")).into());
    eventually("the drops are counted", SOON, || {
        let dropped = metrics(lab, "host1")[DROPPED] - before;
        ensure(dropped == forged.len() as u64, dropped.to_string())
    });
}

/// Host 3 has the scope `test` and runs this `weft`. It tries the namespace, the name and the addresses of others.
fn stays_in_its_corner(lab: &Lab, weft: &str) {
    sh(lab, "host1", "weft launch");
    sh(lab, "host2", &invite(lab, "host1", ""));
    sh(lab, "host3", &invite(lab, "host1", "--reusable --namespace test").replacen("weft", weft, 1));
    let prod = "--label weft.namespace=prod --label app=web";
    let [server, client] = [1, 2].map(|n| attach(lab, "weft", n, prod));
    let thief = attach(lab, weft, 3, prod);
    lab.pings("c2", "c1", SOON);
    lab.pings("c3", &server.v4.to_string(), SOON);
    only_floating_addresses_pass(lab, [server, client, thief]);

    isolate_prod(lab);
    sh(lab, "host1", "weft service add web --port 80 --label app=web --address 10.99.0.100/24");
    comes_to_show(lab, "host1", "weft check || true", "is in the namespace \"prod\", outside that host's scope (test)");
    lab.pings("c2", "c1", SOON);
    assert!(lab.ping("c3", &server.v4.to_string()).is_err());
    comes_to_resolve(lab, "host2", "c3", &[]);
    comes_to_show(lab, "host2", "weft service show web", &server.v4.to_string());
    assert!(!sh(lab, "host2", "weft service show web").contains(&thief.v4.to_string()));

    // Inside its scope it has names, but not those of others.
    detach(lab, weft, 3);
    attach(lab, weft, 3, "");
    sh(lab, "host3", &format!("{weft} dns add --name c1 netns:c3"));
    comes_to_resolve(lab, "host2", "c3", &[thief.v4.to_string(), thief.v6.to_string()]);
    comes_to_show(lab, "host1", "weft check || true", "host3 does not get the name \"c1.weft.local.\"");
    comes_to_resolve(lab, "host2", "c1", &[server.v4.to_string(), server.v6.to_string()]);
}

#[test]
fn a_scoped_host_gets_no_namespace_name_or_address_of_another() {
    stays_in_its_corner(&Lab::bare("corner", 3, 1), "weft");
}

#[test]
#[ignore = "needs a release"]
fn a_released_router_knows_no_scope_and_is_bound_by_it_all_the_same() {
    let has_certificates = |program: &String| run(Command::new(program).args(["invite", "--help"])).code == Some(0);
    let before = released().into_iter().rfind(has_certificates).expect("WEFT_RELEASED names no release that invites");
    let lab = Lab::bare("old-corner", 3, 1);
    stays_in_its_corner(&lab, &before);
    let changed = lab.exec("host1", &["weft", "admin", "scope", "host3", "test,web"]);
    assert!(changed.stderr.contains("too old to enforce scopes") && changed.stderr.contains("host3"), "{changed:?}");
    comes_to_show(&lab, "host1", "weft host list", "test,web");
}

#[test]
fn the_tools_name_a_container_outside_its_scope_until_an_admin_widens_that() {
    let lab = Lab::bare("scoped", 2, 1);
    sh(&lab, "host1", "weft launch; weft attach --name c1 netns:c1");
    sh(&lab, "host2", &invite(&lab, "host1", "--namespace web,test"));
    comes_to_show(&lab, "host2", "weft host list", "web,test");
    let attached = lab.exec("host2", &["weft", "attach", "--name", "c2", "--label", "weft.namespace=prod", "netns:c2"]);
    assert!(
        attached.code == Some(0) && attached.stderr.contains("outside that host's scope (web,test)"),
        "{attached:?}"
    );
    for (host, trace) in [("host1", "c1 c2"), ("host1", "c2"), ("host2", "netns:c2 c1")] {
        comes_to_show(&lab, host, &format!("weft trace {trace} 2>&1 || true"), "outside that host's scope");
    }
    comes_to_show(&lab, "host1", "weft check || true", "weft admin scope host2");

    for (host, scope, code, why) in
        [("host1", "web", 1, "is an admin"), ("host2", "Web", 1, "\"Web\""), ("host9", "web", 4, "host9")]
    {
        assert!(lab.exec("host1", &["weft", "admin", "scope", host, scope]).failure(code).contains(why), "{why}");
    }
    assert!(lab.exec("host2", &["weft", "admin", "scope", "host2", "prod"]).failure(1).contains("no admin"));
    assert!(lab.exec("host1", &["weft", "admin", "add", "host2"]).failure(1).contains("--none"));
    sh(&lab, "host1", "weft admin scope host2 web,prod; weft admin scope host2 web,prod");
    lab.pings("c1", "c2", SOON);
    comes_to_be_well(&lab, "host1");

    sh(&lab, "host2", "weft stop; weft launch --nickname host1");
    comes_to_show(&lab, "host1", "weft check || true", "host2 has a scope, and does not get the nickname \"host1\"");
    sh(&lab, "host1", "weft admin scope host2 --none");
    eventually("the scope has ended", SOON, || {
        let listed = sh(&lab, "host1", "weft host list");
        ensure(!listed.contains("SCOPE"), listed)
    });
}

#[test]
fn no_host_speaks_for_another_while_containers_route_and_move() {
    let lab = Lab::bare("sources", 3, 1);
    sh(&lab, "host1", "weft launch");
    let line = invite(&lab, "host1", "--reusable");
    for host in ["host2", "host3"] {
        sh(&lab, host, &line);
    }
    let [server, client, thief] = [1, 2, 3].map(|n| attach(&lab, "weft", n, ""));
    for other in ["c2", "c3"] {
        lab.pings("c1", other, SOON);
    }
    only_floating_addresses_pass(&lab, [server, client, thief]);

    sh(
        &lab,
        "c3",
        "sysctl -w net.ipv4.ip_forward=1 net.ipv4.conf.all.send_redirects=0 net.ipv4.conf.ethwe.send_redirects=0",
    );
    sh(&lab, "c1", &format!("ip route add {} via {}", client.v4, thief.v4));
    sh(&lab, "c2", &format!("ip route add {} via {}", server.v4, thief.v4));
    lab.pings("c2", &server.v4.to_string(), SOON);

    // The address moves to host 3, and counts there once host 2 has given it up.
    sh(&lab, "c1", &format!("ip route del {}", client.v4));
    detach(&lab, "weft", 3);
    sh(&lab, "host3", &format!("weft attach {}/24 netns:c3", client.v4));
    comes_to_show(&lab, "host1", "weft check || true", &format!("host3 has {}, which belongs to host2", client.v4));
    detach(&lab, "weft", 2);
    lab.pings("c3", &server.v4.to_string(), SOON);
    comes_to_be_well(&lab, "host1");
}

#[test]
fn a_declared_service_hides_no_container_of_another_host() {
    let lab = Lab::bare("hiding", 2, 1);
    invited(&lab, 2);
    let own = sh(&lab, "host1", "weft dns lookup c1").trim().to_owned();
    sh(&lab, "host2", "weft attach --label weft.service=c1 --label weft.service.ports=5432 netns:c2");
    comes_to_show(&lab, "host1", "weft check --local || true", "a container on host2 declares the service \"c1\"");
    for host in ["host1", "host2"] {
        eventually("the name leads to the service and to the container", SOON, || {
            let found = sh(&lab, host, "weft dns lookup c1");
            ensure(found.lines().count() == 2 && found.lines().any(|line| line == own), found)
        });
    }
}
