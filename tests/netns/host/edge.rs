//! The edge between weft and its host: a feature opens what it promises, and changes nothing else.
//!
//! `tests/edge/edge.py` probes the host from all sides. `cargo xtask machines --edge` runs it with real Docker and ufw.

use support::lab::{Lab, PROPAGATION_TIMEOUT};
use support::{ensure, eventually};

use crate::service::services::{call_service, wait_for_replies};

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/edge/edge.py");

/// Runs `edge.py` on a host whose firewall is `open` or `closed`, and asserts that all its probes pass.
fn probe_the_edge(firewall: &str) {
    let lab = Lab::bare("edge", 1, 0);
    let stdout = lab.ok("host1", &["/usr/bin/python3", SCRIPT, firewall]);
    assert!(stdout.ends_with("edge: 4 passed, 0 failed\n"), "{stdout}");
}

#[test]
#[ignore = "needs root"]
fn a_host_with_forwarding_off_forwards_only_what_each_feature_promises() {
    probe_the_edge("open");
}

#[test]
#[ignore = "needs root"]
fn a_firewall_that_drops_by_default_admits_only_what_each_feature_promises() {
    probe_the_edge("closed");
}

#[test]
#[ignore = "needs root"]
fn a_published_port_admits_only_listed_clients_and_stays_with_its_first_holder() {
    let lab = Lab::up("taken", 3, 1, &[]);
    let _backend = lab.helper("c1", &["service-serve"]);
    let program = lab.helper("host2", &["service-serve"]);
    let backend = lab.ok("host1", &["weft", "attach", "--label", "app=web", "netns:c1"]);
    let add = "weft service add web --port 8080 --label app=web --publish 8080 --publish-from 198.18.0.3/32";
    let added = lab.ok("host1", &["sh", "-c", add]);
    let warning = "on host2, a program listens on 8080/tcp and keeps its clients";
    assert!(added.contains("for 198.18.0.3/32") && added.contains(warning), "{added}");
    assert_eq!(added.matches("a program listens").count(), 1, "{added}");
    eventually("a check names the host", PROPAGATION_TIMEOUT, || {
        let checked = lab.exec("host3", &["weft", "check"]).stdout;
        ensure(checked.contains(warning), checked)
    });

    let wait_for = |what: &str, client: &str, host: &str, server: &str| {
        eventually(what, PROPAGATION_TIMEOUT, || {
            let answers = call_service(&lab, client, &format!("{host}:8080"), 3);
            ensure(answers.iter().all(|answer| answer.starts_with(server.trim())), format!("{answers:?}"))
        });
    };
    wait_for("the admitted client reaches the backend", "host3", "198.18.0.1", &backend);
    wait_for("the program keeps its clients", "host3", "198.18.0.2", "198.18.0.2");
    drop(program);
    wait_for("the service gets the free port", "host3", "198.18.0.2", &backend);

    let _programs = ["host1", "host2"].map(|node| lab.helper(node, &["service-serve"]));
    wait_for("the program gets its port back", "host3", "198.18.0.2", "198.18.0.2");
    let from_host_program = ["198.18.0.1 198.18.0.2".to_owned()];
    wait_for_replies(&lab, "another client reaches the host's program", "host2", "198.18.0.1:8080", &from_host_program);
    lab.sh("host1", "weft restart");
    eventually("a check names the later program", PROPAGATION_TIMEOUT, || {
        let checked = lab.exec("host1", &["weft", "check"]).stdout;
        ensure(checked.contains("the service had the port first"), checked)
    });
    wait_for("a later program takes nothing", "host3", "198.18.0.1", &backend);
}

#[test]
#[ignore = "needs root"]
fn an_attached_host_warns_of_a_peer_whose_address_is_inside_the_container_subnet() {
    let lab = Lab::bare("shadowed", 2, 0);
    let join = lab.sh("host2", "ip addr add 10.40.7.2/32 dev eth0; weft launch >&2; weft invite --address 10.40.7.2");
    lab.sh("host1", &format!("ip route add default via 198.18.0.2; {join}weft attach --host 10.32.0.9/12"));
    let status = lab.ok("host1", &["weft", "status"]);
    assert!(status.contains("the host at 10.40.7.2 is inside 10.32.0.0/12"), "{status}");
}
