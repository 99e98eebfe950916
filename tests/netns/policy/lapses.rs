//! A policy holds at all times: for flows that are open already, on a host that returns, and over a firewall reload.

use serde_json::{Value, json};
use support::lab::{Lab, PROPAGATION_TIMEOUT};
use support::{Helper, ensure, eventually};

use super::policies::apply_policy;

const RANGE: &str = "--ipalloc-range=10.99.0.0/24";
const CLIENT: &str = "10.99.0.1";
const SERVER: &str = "10.99.0.2";

/// Creates a lab with the client c1 on host1 and the server c2 on host2.
fn client_and_server(name: &str) -> Lab {
    let lab = Lab::bare(name, 2, 1);
    lab.launch(2, &[RANGE]);
    lab.make_admin("host2");
    for (host, role, addr, target) in
        [("host1", "role=client", CLIENT, "netns:c1"), ("host2", "role=server", SERVER, "netns:c2")]
    {
        let cidr = format!("{addr}/24");
        lab.ok(host, &["weft", "attach", "--label", role, &cidr, target]);
    }
    lab.wait_for_ping("c1", SERVER, PROPAGATION_TIMEOUT);
    lab
}

/// Returns the spec of a policy that isolates a role in one direction, with these rules.
fn isolate(role: &str, direction: &str, rules: &Value) -> Value {
    let selector = json!({ "matchLabels": { "role": role } });
    json!({ "podSelector": selector, "policyTypes": [direction], direction.to_lowercase(): rules })
}

/// Both ends of a UDP flow in which each keeps sending.
struct Stream([Helper; 2]);

impl Stream {
    fn open(lab: &Lab) -> Self {
        let server = lab.helper("c2", &["probe", "stream"]);
        let mut stream = Self([server, lab.helper("c1", &["probe", "stream", SERVER])]);
        stream.wait_for_state(true);
        stream
    }

    /// Returns whether datagrams arrive at the server, and whether they arrive at the client.
    fn arrives(&mut self) -> [bool; 2] {
        self.0.iter_mut().for_each(Helper::start_round);
        self.0.each_ref().map(|end| end.line() != "0")
    }

    #[track_caller]
    fn wait_for_state(&mut self, is_open: bool) {
        eventually(&format!("the flow is open: {is_open}"), PROPAGATION_TIMEOUT, || {
            let arrives = self.arrives();
            ensure(arrives == [is_open; 2], format!("{arrives:?}"))
        });
    }
}

#[test]
#[ignore = "needs root"]
fn a_policy_cuts_an_active_udp_flow_in_both_directions() {
    let udp = json!([{ "ports": [{ "protocol": "UDP", "port": 7001 }] }]);
    for (role, direction) in [("server", "Ingress"), ("client", "Egress")] {
        let lab = client_and_server("policy-udp");
        let mut stream = Stream::open(&lab);
        // The flow is older than the first policy.
        for (rules, is_open) in [(&json!([]), false), (&udp, true), (&json!([]), false)] {
            apply_policy(&lab, "host1", &isolate(role, direction, rules));
            stream.wait_for_state(is_open);
        }
    }
}

/// Waits until host2 has denied a connection under its present table.
fn wait_for_denial(lab: &Lab) {
    eventually("a connection is denied", PROPAGATION_TIMEOUT, || {
        let denied = lab.ok("host2", &["weft", "policy", "denied"]);
        ensure(denied.contains("7001/tcp"), denied)
    });
}

#[test]
#[ignore = "needs root"]
fn an_isolated_container_reaches_its_hosts_addresses_but_not_an_ipvs_service_address() {
    let lab = Lab::bare("policy-host", 1, 1);
    let host = "ip addr add 198.19.0.1/24 dev eth0
                ip link add kube-ipvs0 type bridge; ip addr add 10.96.0.1/32 dev kube-ipvs0
                weft launch; weft expose 10.99.0.100/24; weft attach 10.99.0.1/24 netns:c1";
    lab.ok("host1", &["sh", "-ec", host]);
    lab.ok("c1", &["sh", "-c", "ip route replace default via 10.99.0.100"]);
    lab.wait_for_ping("c1", "10.96.0.1", PROPAGATION_TIMEOUT);
    let all = json!({ "podSelector": {}, "policyTypes": ["Ingress", "Egress"] });
    apply_policy(&lab, "host1", &all);
    for addr in ["10.99.0.100", "198.19.0.1"] {
        lab.wait_for_ping("c1", addr, PROPAGATION_TIMEOUT);
        lab.ok("host1", &["weft", "policy", "test", CLIENT, addr]);
    }
    lab.assert_blocked("c1", "10.96.0.1");
}

mod timed {
    use super::*;

    #[test]
    #[ignore = "needs root"]
    fn a_host_that_returns_forwards_nothing_under_its_old_policies() {
        let lab = client_and_server("policy-return");
        let _server = lab.helper("c2", &["probe", "serve"]);
        // host2 stops first under a policy that allows everything, and then under no policy.
        apply_policy(&lab, "host2", &isolate("server", "Ingress", &json!([{}])));
        for _ in 0..2 {
            lab.wait_for_ping("c1", SERVER, PROPAGATION_TIMEOUT);
            lab.ok("host2", &["weft", "stop"]);
            let manifest = json!({ "metadata": { "name": "p" }, "spec": isolate("server", "Ingress", &json!([])) });
            let script = format!("echo '{manifest}' | weft policy apply -");
            let applied = lab.exec("host1", &["sh", "-c", &script]);
            assert!(applied.stderr.contains("host2"), "{applied:?}");
            let client = lab.helper("c1", &["probe", "knock", SERVER]);
            lab.ok("host2", &["weft", "launch", RANGE, "host1"]);
            lab.wait_for_ping("c2", CLIENT, PROPAGATION_TIMEOUT);
            wait_for_denial(&lab);
            assert_eq!(client.end(), [""; 0]);
            lab.ok("host2", &["weft", "policy", "remove", "p"]);
        }
    }

    #[test]
    #[ignore = "needs root"]
    fn a_firewall_reload_lets_no_denied_client_in() {
        let lab = client_and_server("policy-reload");
        let _server = lab.helper("c2", &["probe", "serve"]);
        apply_policy(&lab, "host2", &isolate("server", "Ingress", &json!([])));
        let client = lab.helper("c1", &["probe", "knock", SERVER]);
        for _ in 0..3 {
            wait_for_denial(&lab);
            lab.ok("host2", &["nft", "flush", "ruleset"]);
        }
        wait_for_denial(&lab);
        assert_eq!(client.end(), [""; 0]);
        lab.wait_for_ping("c2", CLIENT, PROPAGATION_TIMEOUT);
        let status = lab.ok("host2", &["weft", "status"]);
        assert!(!status.contains("packet filter"), "{status}");
        lab.ok("host2", &["weft", "policy", "remove", "p"]);
        lab.wait_for_ping("c1", SERVER, PROPAGATION_TIMEOUT);
    }
}
