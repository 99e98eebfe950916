//! Published ports as an admin uses them: the client's address, policies, second uplinks and floating addresses.
//!
//! host4 has no router, and is the outside client.

use support::lab::{Lab, PROPAGATION_TIMEOUT};
use support::{ensure, eventually};

use super::gateway::{WORLD, lab_with_world};
use super::reach::{ingress_address, wait_for_service_list};
use super::services::{attach_with_labels, call_service, wait_for_replies};

const ADD_SERVICE: &str =
    "weft service add web --port 80:8080 --port 80:8080/udp --label app=web --publish 81:80 --publish 81:80/udp";
const CLIENT: &str = "198.18.0.4";
const FLOATING: &str = "198.18.0.77";
const STRICT_RP_FILTER: &str = "for filter in /proc/sys/net/ipv4/conf/*/rp_filter; do echo 1 >$filter; done";

#[test]
#[ignore = "needs root"]
fn in_the_local_mode_a_backend_sees_the_client_and_the_floating_address_follows_the_backends() {
    let (lab, _world) = lab_with_world("publish-local", &[]);
    let backends = [("host1", "c1"), ("host2", "c2")]
        .map(|(host, container)| attach_with_labels(&lab, host, container, &["app=web"]));
    let _servers = ["c1", "c2"].map(|container| lab.helper(container, &["service-serve"]));
    // An attached host masquerades all else that enters the network.
    lab.sh("host1", &format!("weft attach --host; {STRICT_RP_FILTER}"));
    lab.sh("c1", STRICT_RP_FILTER);
    let before = lab.sh("c1", "ip rule; ip route show table all");
    lab.sh("host3", &format!("{ADD_SERVICE} --publish-local"));
    let served = |host: usize| [format!("{} {CLIENT}", backends[host - 1])];
    for host in [1, 2] {
        wait_for_replies(&lab, "the host's own backend serves", "host4", &format!("198.18.0.{host}:81"), &served(host));
    }
    wait_for_replies(&lab, "a host without one refuses", "host4", "198.18.0.3:81", &["refused".to_owned()]);
    let over_udp = lab.helper("host4", &["service-ask", "198.18.0.2:81"]).line();
    assert_eq!(over_udp, lab.sh("c2", "readlink /proc/self/ns/net").trim());
    assert!(trace(&lab, "host3:81").contains("✗ connections are refused"));

    lab.sh(
        "host3",
        &format!("{ADD_SERVICE} --publish-local --publish-address {FLOATING} --publish-host host3,host2,host1"),
    );
    wait_for_replies(
        &lab,
        "the first host with a backend has the address",
        "host4",
        &format!("{FLOATING}:81"),
        &served(2),
    );
    eventually("a host without a backend is no problem", PROPAGATION_TIMEOUT, || {
        let listed = lab.sh("host3", "weft service list");
        ensure(listed.lines().count() == 1, listed)
    });
    lab.sh("host2", &format!("weft service drain {}", backends[1]));
    wait_for_replies(&lab, "the next host has the address", "host4", &format!("{FLOATING}:81"), &served(1));

    lab.sh("host3", "weft service remove web");
    eventually("the backend has its own routes again", PROPAGATION_TIMEOUT, || {
        let after = lab.sh("c1", "ip rule; ip route show table all");
        ensure(!after.contains("678") && !before.contains("678"), after)
    });
}

#[test]
#[ignore = "needs root"]
fn a_policy_that_blocks_a_published_port_is_reported_and_weft_outside_admits_clients() {
    let (lab, _world) = lab_with_world("publish-policy", &[]);
    let backend = attach_with_labels(&lab, "host1", "c1", &["app=web"]);
    attach_with_labels(&lab, "host2", "c2", &["weft.outside=true"]);
    let _server = lab.helper("c1", &["service-serve"]);
    let admit = |labels: &str| {
        let spec = format!(
            r#"{{"podSelector": {{"matchLabels": {{"app": "web"}}}}, "ingress": [{{"from": [{{"podSelector": {labels}}}]}}]}}"#
        );
        lab.sh("host1", &format!(r#"echo '{{"metadata": {{"name": "web"}}, "spec": {spec}}}' | weft policy apply -"#));
    };
    let is_blocked =
        |from: &str, to: &str| call_service(&lab, from, to, 1).iter().all(|reply| reply.contains("timed out"));
    for (mode, hosts) in [("", &[1, 2][..]), ("--publish-local", &[1])] {
        admit("{}");
        lab.sh("host3", &format!("{ADD_SERVICE} {mode}"));
        wait_for_service_list(&lab, "host3", "81/tcp is shut by the policy default/web");
        assert!(lab.exec("host2", &["weft", "check"]).stdout.contains("shut by the policy default/web"));
        assert!(is_blocked("host4", "198.18.0.1:81"));
        assert!(trace(&lab, "host1:81").contains("✗ denied by ingress of default/web"));
        let denied = lab.sh("host1", "weft policy denied");
        let client = if mode.is_empty() { "(published port of host1 to " } else { CLIENT };
        assert!(denied.lines().any(|flow| flow.contains(client) && flow.contains("denied by ingress")), "{denied}");

        admit(r#"{"matchLabels": {"weft.outside": "true"}}"#);
        for host in hosts {
            let source =
                if mode.is_empty() { ingress_address(&lab, &format!("host{host}")) } else { CLIENT.to_owned() };
            wait_for_replies(
                &lab,
                "the outside client is admitted",
                "host4",
                &format!("198.18.0.{host}:81"),
                &[format!("{backend} {source}")],
            );
        }
        let over_udp = lab.helper("host4", &["service-ask", "198.18.0.1:81"]).line();
        assert_eq!(over_udp, lab.sh("c1", "readlink /proc/self/ns/net").trim());
        assert!(is_blocked("c2", &format!("{backend}:8080")), "no container is outside, whatever its labels");
        assert!(!lab.sh("host3", "weft service list").contains("shut"));
        assert!(trace(&lab, "198.18.0.1:81").ends_with("which listens on TCP port 8080\n"));
    }
    lab.sh("host3", &format!("{ADD_SERVICE} --publish-from 192.0.2.0/24"));
    assert!(trace(&lab, "host1:81").contains("is not admitted"));
    assert!(trace(&lab, "host1:82").contains("no service publishes port 82/tcp"));
}

#[test]
#[ignore = "needs root"]
fn replies_of_a_published_port_follow_the_hosts_source_routing_rules() {
    let (lab, _world) = lab_with_world("publish-uplink", &[]);
    let backend = attach_with_labels(&lab, "host1", "c1", &["app=web"]);
    let _server = lab.helper("c1", &["service-serve"]);
    let uplink = format!(
        "ip netns add isp; ip link add pub0 up type veth peer name eth0 netns isp; ip addr add 192.0.2.1/24 dev pub0
        ip -n isp link set eth0 up; ip -n isp link set lo up; ip -n isp addr add 192.0.2.254/24 dev eth0
        ip -n isp addr add {WORLD}/32 dev lo; ip -n isp route replace 192.0.2.1 dev eth0 src {WORLD}
        ip route add default via 192.0.2.254 table 100; ip rule add from 192.0.2.0/24 table 100; {STRICT_RP_FILTER}"
    );
    lab.sh("host1", &uplink);
    let settings = || lab.sh("host1", "ip rule; cat /proc/sys/net/ipv4/conf/pub0/src_valid_mark");
    let before = settings();
    let client_script = "exec 3<>/dev/tcp/192.0.2.1/81; read -t 1 said <&3; echo $said";
    for mode in ["", "--publish-local"] {
        lab.sh("host1", &format!("{ADD_SERVICE} {mode}"));
        let source = if mode.is_empty() { ingress_address(&lab, "host1") } else { WORLD.to_owned() };
        eventually("the distant client is served", PROPAGATION_TIMEOUT, || {
            let outcome =
                lab.exec("host1", &["ip", "netns", "exec", "isp", "timeout", "3", "bash", "-c", client_script]);
            ensure(outcome.stdout.trim() == format!("{backend} {source}"), format!("{outcome:?}"))
        });
    }
    lab.sh("host1", "weft service remove web");
    eventually("the host is as it was", PROPAGATION_TIMEOUT, || ensure(settings() == before, settings()));
}

#[test]
#[ignore = "needs root"]
fn a_contested_floating_address_is_kept_with_a_warning_and_released_without_backends() {
    let (lab, _world) = lab_with_world("publish-contest", &[]);
    let backend = attach_with_labels(&lab, "host2", "c2", &["app=web"]);
    lab.sh("host1", &format!("{ADD_SERVICE} --publish-address {FLOATING} --publish-host host1"));
    let has_address = || lab.sh("host1", "ip -o addr").contains(FLOATING);
    eventually("host1 has the address", PROPAGATION_TIMEOUT, || ensure(has_address(), "it does not have the address"));
    lab.sh("host4", &format!("ip addr add {FLOATING}/32 dev eth0"));
    wait_for_service_list(&lab, "host1", &format!("another machine answers for {FLOATING} beside host1"));
    assert!(has_address());
    lab.sh("host2", &format!("weft service drain {backend}"));
    eventually("host1 gives the address up", PROPAGATION_TIMEOUT, || {
        ensure(!has_address(), "it still has the address")
    });
}

/// Returns the stdout of `weft trace` from the outside client to `to`, and asserts that its exit code matches the
/// verdict.
fn trace(lab: &Lab, to: &str) -> String {
    let traced = lab.exec("host3", &["weft", "trace", CLIENT, to]);
    assert_eq!(traced.code, Some(traced.stdout.contains('✗').into()), "{traced:?}");
    traced.stdout
}
