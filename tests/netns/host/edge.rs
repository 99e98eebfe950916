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
fn a_published_port_admits_only_listed_clients_and_warns_of_a_program_on_that_port() {
    let lab = Lab::up("taken", 3, 1, &[]);
    let _servers = ["c1", "host2"].map(|node| lab.helper(node, &["service-serve"]));
    let backend = lab.ok("host1", &["weft", "attach", "--label", "app=web", "netns:c1"]);
    let add = "weft service add web --port 8080 --label app=web --publish 8080 --publish-from 198.18.0.3/32";
    let added = lab.ok("host1", &["sh", "-c", add]);
    let warning = "on host2, a program listens on 8080/tcp";
    assert!(added.contains("for 198.18.0.3/32") && added.contains(warning), "{added}");
    assert_eq!(added.matches("a program listens").count(), 1, "{added}");
    eventually("a check names the host", PROPAGATION_TIMEOUT, || {
        let checked = lab.exec("host3", &["weft", "check"]).stdout;
        ensure(checked.contains(warning), checked)
    });

    eventually("the admitted client reaches the backend", PROPAGATION_TIMEOUT, || {
        let answers = call_service(&lab, "host3", "198.18.0.2:8080", 3);
        ensure(answers.iter().all(|answer| answer.starts_with(backend.trim())), format!("{answers:?}"))
    });
    let from_host_program = ["198.18.0.2 198.18.0.1".to_owned()];
    wait_for_replies(
        &lab,
        "another client reaches the host's own program",
        "host1",
        "198.18.0.2:8080",
        &from_host_program,
    );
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
