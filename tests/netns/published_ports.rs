//! Published ports as an admin uses them: the client's address, policies, second uplinks and floating addresses.
//!
//! Host 4 has no router, and is the client outside.

use support::lab::{Lab, SOON};
use support::{ensure, eventually};

use super::gateway::{WORLD, lab};
use super::service_reach::{ingress, lists, sh};
use super::services::{attach, calls, come_to};

const ADD: &str =
    "weft service add web --port 80:8080 --port 80:8080/udp --label app=web --publish 81:80 --publish 81:80/udp";
const CLIENT: &str = "198.18.0.4";
const FLOATING: &str = "198.18.0.77";
const STRICT: &str = "for filter in /proc/sys/net/ipv4/conf/*/rp_filter; do echo 1 >$filter; done";

#[test]
fn in_the_local_mode_a_backend_sees_the_client_and_the_floating_address_follows_the_backends() {
    let (lab, _world) = lab("publish-local", &[]);
    let backends =
        [("host1", "c1"), ("host2", "c2")].map(|(host, container)| attach(&lab, host, container, &["app=web"]));
    let _servers = ["c1", "c2"].map(|container| lab.helper(container, &["service-serve"]));
    // An attached host masquerades all else that enters the network.
    sh(&lab, "host1", &format!("weft attach --host; {STRICT}"));
    sh(&lab, "c1", STRICT);
    let before = sh(&lab, "c1", "ip rule; ip route show table all");
    sh(&lab, "host3", &format!("{ADD} --publish-local"));
    let served = |host: usize| [format!("{} {CLIENT}", backends[host - 1])];
    for host in [1, 2] {
        come_to(&lab, "the host's own backend serves", "host4", &format!("198.18.0.{host}:81"), &served(host));
    }
    come_to(&lab, "a host without one refuses", "host4", "198.18.0.3:81", &["refused".to_owned()]);
    let over_udp = lab.helper("host4", &["service-ask", "198.18.0.2:81"]).line();
    assert_eq!(over_udp, sh(&lab, "c2", "readlink /proc/self/ns/net").trim());
    assert!(trace(&lab, "host3:81").contains("✗ connections are refused"));

    sh(&lab, "host3", &format!("{ADD} --publish-local --publish-address {FLOATING} --publish-host host3,host2,host1"));
    come_to(&lab, "the first host with a backend has the address", "host4", &format!("{FLOATING}:81"), &served(2));
    eventually("a host without a backend is no problem", SOON, || {
        let listed = sh(&lab, "host3", "weft service list");
        ensure(listed.lines().count() == 1, listed)
    });
    sh(&lab, "host2", &format!("weft service drain {}", backends[1]));
    come_to(&lab, "the next one has it", "host4", &format!("{FLOATING}:81"), &served(1));

    sh(&lab, "host3", "weft service remove web");
    eventually("the backend has its own routes again", SOON, || {
        let after = sh(&lab, "c1", "ip rule; ip route show table all");
        ensure(!after.contains("678") && !before.contains("678"), after)
    });
}

#[test]
fn a_policy_that_shuts_a_port_is_named_and_one_label_admits_the_clients_from_outside() {
    let (lab, _world) = lab("publish-policy", &[]);
    let backend = attach(&lab, "host1", "c1", &["app=web"]);
    attach(&lab, "host2", "c2", &["weft.outside=true"]);
    let _server = lab.helper("c1", &["service-serve"]);
    let admit = |labels: &str| {
        let spec = format!(
            r#"{{"podSelector": {{"matchLabels": {{"app": "web"}}}}, "ingress": [{{"from": [{{"podSelector": {labels}}}]}}]}}"#
        );
        sh(
            &lab,
            "host1",
            &format!(r#"echo '{{"metadata": {{"name": "web"}}, "spec": {spec}}}' | weft policy apply -"#),
        );
    };
    let is_shut = |from: &str, to: &str| calls(&lab, from, to, 1).iter().all(|said| said.contains("timed out"));
    for (mode, hosts) in [("", &[1, 2][..]), ("--publish-local", &[1])] {
        admit("{}");
        sh(&lab, "host3", &format!("{ADD} {mode}"));
        lists(&lab, "host3", "81/tcp is shut by the policy default/web");
        assert!(lab.exec("host2", &["weft", "check"]).stdout.contains("shut by the policy default/web"));
        assert!(is_shut("host4", "198.18.0.1:81"));
        assert!(trace(&lab, "host1:81").contains("✗ denied by ingress of default/web"));
        let denied = sh(&lab, "host1", "weft policy denied");
        let client = if mode.is_empty() { "(published port of host1 to " } else { CLIENT };
        assert!(denied.lines().any(|flow| flow.contains(client) && flow.contains("denied by ingress")), "{denied}");

        admit(r#"{"matchLabels": {"weft.outside": "true"}}"#);
        for host in hosts {
            let source = if mode.is_empty() { ingress(&lab, &format!("host{host}")) } else { CLIENT.to_owned() };
            come_to(&lab, "it is admitted", "host4", &format!("198.18.0.{host}:81"), &[format!("{backend} {source}")]);
        }
        let over_udp = lab.helper("host4", &["service-ask", "198.18.0.1:81"]).line();
        assert_eq!(over_udp, sh(&lab, "c1", "readlink /proc/self/ns/net").trim());
        assert!(is_shut("c2", &format!("{backend}:8080")), "no container is outside, whatever its labels");
        assert!(!sh(&lab, "host3", "weft service list").contains("shut"));
        assert!(trace(&lab, "198.18.0.1:81").ends_with("which listens on TCP port 8080\n"));
    }
    sh(&lab, "host3", &format!("{ADD} --publish-from 192.0.2.0/24"));
    assert!(trace(&lab, "host1:81").contains("is not admitted"));
    assert!(trace(&lab, "host1:82").contains("no service publishes port 82/tcp"));
}

#[test]
fn replies_leave_by_the_uplink_that_the_hosts_own_would() {
    let (lab, _world) = lab("publish-uplink", &[]);
    let backend = attach(&lab, "host1", "c1", &["app=web"]);
    let _server = lab.helper("c1", &["service-serve"]);
    let uplink = format!(
        "ip netns add isp; ip link add pub0 up type veth peer name eth0 netns isp; ip addr add 192.0.2.1/24 dev pub0
        ip -n isp link set eth0 up; ip -n isp link set lo up; ip -n isp addr add 192.0.2.254/24 dev eth0
        ip -n isp addr add {WORLD}/32 dev lo; ip -n isp route replace 192.0.2.1 dev eth0 src {WORLD}
        ip route add default via 192.0.2.254 table 100; ip rule add from 192.0.2.0/24 table 100; {STRICT}"
    );
    sh(&lab, "host1", &uplink);
    let settings = || sh(&lab, "host1", "ip rule; cat /proc/sys/net/ipv4/conf/pub0/src_valid_mark");
    let before = settings();
    let ask = "exec 3<>/dev/tcp/192.0.2.1/81; read -t 1 said <&3; echo $said";
    for mode in ["", "--publish-local"] {
        sh(&lab, "host1", &format!("{ADD} {mode}"));
        let source = if mode.is_empty() { ingress(&lab, "host1") } else { WORLD.to_owned() };
        eventually("the distant client is served", SOON, || {
            let said = lab.exec("host1", &["ip", "netns", "exec", "isp", "timeout", "3", "bash", "-c", ask]);
            ensure(said.stdout.trim() == format!("{backend} {source}"), format!("{said:?}"))
        });
    }
    sh(&lab, "host1", "weft service remove web");
    eventually("the host is as it was", SOON, || ensure(settings() == before, settings()));
}

#[test]
fn a_host_without_backends_leaves_the_floating_address_to_another_machine_and_one_with_backends_warns() {
    let (lab, _world) = lab("publish-contest", &[]);
    let backend = attach(&lab, "host2", "c2", &["app=web"]);
    sh(&lab, "host1", &format!("{ADD} --publish-address {FLOATING} --publish-host host1"));
    let has_address = || sh(&lab, "host1", "ip -o addr").contains(FLOATING);
    eventually("host1 has the address", SOON, || ensure(has_address(), "it has not"));
    sh(&lab, "host4", &format!("ip addr add {FLOATING}/32 dev eth0"));
    lists(&lab, "host1", &format!("another machine answers for {FLOATING} beside host1"));
    assert!(has_address());
    sh(&lab, "host2", &format!("weft service drain {backend}"));
    eventually("host1 gives it up", SOON, || ensure(!has_address(), "it has it"));
}

/// What a trace from host 4's address prints.
fn trace(lab: &Lab, to: &str) -> String {
    let traced = lab.exec("host3", &["weft", "trace", CLIENT, to]);
    assert_eq!(traced.code, Some(traced.stdout.contains('✗').into()), "{traced:?}");
    traced.stdout
}
