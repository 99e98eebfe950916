//! weft's own features on a joined bridge. `projects` has published ports and gateways.

use std::net::Ipv4Addr;

use support::bed::{Bed, INTERNET, PROPAGATION_TIMEOUT};
use support::{ensure, eventually};

use super::{SERVER, address, create_line, inside, isolate, joined_hosts, serve};
use crate::groups::{Member, assert_each_receives_only_its_own_network};
use crate::projects::wait_for_text;

#[test]
fn policies_hold_between_hosts_towards_the_outside_and_at_dockers_ports() {
    assert_policies_hold(&joined_hosts());
}

pub(super) fn assert_policies_hold(bed: &Bed) {
    let web = serve(bed, "node01", "web", "-p 8080:80 -l weft.service=app -l weft.service.ports=80");
    serve(bed, "node01", "near", "");
    serve(bed, "node02", "db", "");
    serve(bed, "node02", "proxy", "");
    bed.wait_for_ping("node01", "web", INTERNET);
    let [from, to] = ["proxy", "db"].map(|role| format!("[podSelector: {{matchLabels: {{role: {role}}}}}]"));
    isolate(bed, "web", &format!("ingress: [from: {from}], egress: [to: {to}]"));

    wait_for_text(bed, "node01", &format!("weft trace web {INTERNET}:80"), "denied by egress of default/web");
    assert!(bed.ping("node01", "web", INTERNET).is_err());
    assert!(bed.ping("node01", "web", "proxy").is_err());
    assert!(bed.ping("node01", "near", "web").is_err());
    assert!(bed.ping("node02", "db", "web").is_err());
    bed.wait_for_ping("node01", "web", "db");
    wait_for_text(bed, "node02", "docker exec proxy timeout 2 wget -qO- app", "web");
    wait_for_text(bed, "node02", "weft trace db app:80", "denied by ingress of default/web");
    assert_eq!(bed.sh("node02", "curl -sm2 node01:8080; echo code $?"), "code 28\n");
    assert_eq!(bed.sh("node01", &format!("curl -sm5 127.0.0.1:8080 {web}")), "web\nweb\n");
    wait_for_text(bed, "node01", "weft check", "all is well");

    // Neither the gateway nor another container's address leads past the policy.
    bed.sh("node01", &format!("{} ip route add {web} via 172.16.4.1", inside("near")));
    assert!(bed.ping("node01", "near", &web).is_err());
    let proxy = address(bed, "node02", "proxy");
    let near = inside("near");
    bed.sh("node01", &format!("{near} ip route del {web}; {near} ip address add {proxy}/32 dev eth0"));
    let received = "docker exec web grep -A1 ^Icmp: /proc/net/snmp";
    let before = bed.sh("node01", received);
    bed.sh("node01", &format!("! {near} ping -c1 -W2 -I {proxy} {web}"));
    assert_eq!(bed.sh("node01", received), before);
}

#[test]
fn wefts_published_ports_obey_ingress_policies_on_the_backends_host_too() {
    let bed = joined_hosts();
    serve(&bed, "node01", "web", "");
    for mode in ["", "--publish-local"] {
        bed.sh("node01", &format!("weft service add www --label role=web --port 80 --publish 8001:80 {mode}"));
        isolate(&bed, "web", "ingress: [from: [podSelector: {matchLabels: {weft.outside: \"true\"}}]]");
        wait_for_text(&bed, "node02", "curl -sm2 node01:8001", "web");
        bed.sh("node02", "weft policy test 203.0.113.9 node01:8001");
        isolate(&bed, "web", "");
        wait_for_text(&bed, "node02", "weft policy test 203.0.113.9 node01:8001", "denied by ingress of default/web");
        wait_for_text(&bed, "node02", "curl -sm2 node01:8001; echo code $?", "code 28");
    }
}

#[test]
fn a_container_outside_its_hosts_scope_has_no_name() {
    let bed = joined_hosts();
    bed.sh("node01", "weft admin scope node02 test");
    serve(&bed, "node01", "client", "");
    serve(&bed, "node02", "stray", "-l weft.namespace=prod");
    serve(&bed, "node02", "proper", "");
    bed.wait_for_ping("node01", "client", "proper");
    wait_for_text(&bed, "node02", "weft check", "scope");
    assert!(bed.ping("node01", "client", "stray").is_err());
}

#[test]
fn multicast_and_broadcast_stay_within_a_network_and_a_storm_is_limited() {
    let bed = joined_hosts();
    let mut members = Vec::new();
    for host in bed.names() {
        bed.sh(&host, &create_line("blog", 8));
        for network in ["shop", "blog"] {
            bed.sh(&host, &format!("docker run -d --name {network} --net {network} {SERVER}"));
            members.push(Member::join(&bed, &host, network, network, address(&bed, &host, network).parse().unwrap()));
        }
    }
    assert_each_receives_only_its_own_network(&members, Ipv4Addr::BROADCAST);

    let counter = "docker exec shop cat /sys/class/net/eth0/statistics/rx_packets";
    let received = || bed.sh("node02", counter).trim().parse::<u64>().unwrap();
    let storm = "import socket, time\ns = socket.socket(type=socket.SOCK_DGRAM)\n\
        s.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)\nstart = time.time()\n\
        for _ in range(50000): s.sendto(b\"x\", (\"255.255.255.255\", 9))\nprint(int(time.time() - start))";
    let storm = format!("{} python3 -c '{storm}'", inside("shop"));
    // The router sets the limit once it has seen a storm, so the first one may pass.
    eventually("a storm is limited", PROPAGATION_TIMEOUT, || {
        let before = received();
        let seconds: u64 = bed.sh("node01", &storm).trim().parse().unwrap();
        let arrived = received() - before;
        ensure(arrived < (seconds + 3) * 1000, format!("{arrived} frames have arrived in {seconds} s"))?;
        let report = bed.on("node01", &["weft", "check", "--json"]).stdout;
        ensure(report.contains("floods_throttled"), report)
    });
}
