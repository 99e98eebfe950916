//! If two hosts can talk at all, their containers can, by the best way there is.

use std::time::{Duration, Instant};

use support::lab::{Lab, SOON, connections, reach};
use support::programs::{built, predecessors};
use support::{ensure, eventually};
use weft_api::report::Reach;

use super::handover::{address, end_unharmed, sh, steady, terminations};

const PASSWORD: &str = "--password=the-password-of-this-lab";
const HOSTS: [&str; 2] = ["host1", "host2"];

/// Makes host 2 drop the incoming packets that match.
fn drop_at_host2(lab: &Lab, matching: &str) {
    let chain = "add chain inet wall in { type filter hook input priority 0; }";
    let rules = format!("add table inet wall; {chain}; add rule inet wall in {matching} drop");
    lab.ok("host2", &["nft", &rules]);
}

fn mend(lab: &Lab) {
    lab.ok("host2", &["nft", "delete table inet wall"]);
}

/// Sends so many bytes each way over a new connection.
fn transfer(lab: &Lab, from: &str, to: &str, bytes: &str) {
    let server = lab.helper(to, &["tcp-serve", "0.0.0.0:7001"]);
    assert_eq!(lab.task(from, &["tcp-call", to, "7001", bytes]), server.wait());
}

fn wait_for_carrier(lab: &Lab, is_tcp: bool) {
    eventually("both hosts have changed the carrier", SOON * 2, || {
        let reports = HOSTS.map(|host| lab.report(host));
        let all = [connections(&reports[0], "host2"), connections(&reports[1], "host1")].concat();
        ensure(all.len() == 2 && all.iter().all(|one| one.over_tcp == is_tcp), format!("{all:?}"))
    });
}

#[test]
fn a_connection_survives_the_fall_back_to_tcp_restarts_there_and_the_return_to_udp() {
    let lab = Lab::up("fallback", 2, 1, &[PASSWORD]);
    let c2 = address(&lab, "c2");
    let sink = lab.helper("c2", &["flow-serve", "0.0.0.0:7000"]);
    let stream = lab.helper("c1", &["flow", &c2, "7000"]);
    drop_at_host2(&lab, "iifname eth0 meta l4proto udp");
    wait_for_carrier(&lab, true);
    for command in [&["status"][..], &["host", "list"], &["ping", "c2"], &["check"]] {
        let outcome = lab.exec("host1", &[&["weft"], command].concat());
        assert!(outcome.stdout.contains("open UDP port 6783"), "{command:?}: {outcome:?}");
    }
    lab.ok("c1", &["weft", "lab", "ping", "--size", "30000", "c2"]);
    for host in HOSTS.repeat(3) {
        lab.ok(host, &["weft", "restart"]);
    }
    mend(&lab);
    wait_for_carrier(&lab, false);
    eventually("the data stream is closed", SOON * 3, || {
        let open = lab.ok("host1", &["ss", "-Htn", "state", "established", "dst", "198.18.0.2"]);
        ensure(open.lines().count() == 1, open)
    });
    assert_eq!(stream.end(), sink.wait());
    assert_eq!(HOSTS.map(|host| terminations(&lab, host)), [0; 2]);
}

#[test]
fn hosts_that_never_had_udp_lose_no_ping_when_they_restart() {
    let lab = Lab::bare("tcp-only", 2, 1);
    drop_at_host2(&lab, "iifname eth0 meta l4proto udp");
    for (host, container) in HOSTS.into_iter().zip(["c1", "c2"]) {
        sh(&lab, host, &format!("weft launch {PASSWORD} host1; weft attach netns:{container}"));
    }
    sh(&lab, "host2", "weft dns-add --name c2 netns:c2");
    lab.pings("c1", "c2", SOON);
    let pings = steady(&lab, "c1", "ping", &address(&lab, "c2"));
    for host in HOSTS.repeat(3) {
        lab.ok(host, &["weft", "restart"]);
    }
    end_unharmed(vec![pings]);
}

#[test]
fn a_lossy_link_gives_way_to_a_detour() {
    for trust in [&[][..], &["--trusted-subnets", "198.18.0.0/24"]] {
        let lab = Lab::up("lossy", 3, 1, &[&[PASSWORD], trust].concat());
        let pings = steady(&lab, "c1", "ping", &address(&lab, "c2"));
        drop_at_host2(&lab, "ip saddr 198.18.0.1 meta l4proto udp numgen random mod 100 < 20");
        let begin = Instant::now();
        eventually("frames take the detour", Duration::from_secs(90), || {
            let ways = [reach(&lab.report("host1"), "host2"), reach(&lab.report("host2"), "host1")];
            ensure(ways.iter().all(|way| matches!(way, Some(Reach::Via(_)))), format!("{ways:?}"))
        });
        println!("{trust:?}: left after {:?}", begin.elapsed());
        drop(pings.1.end());
        eventually("no ping is lost", SOON * 2, || {
            let printed = lab.exec("c1", &["weft", "lab", "ping", "--count", "50", "c2"]).stdout;
            ensure(printed.contains("50/50"), printed)
        });
        let printed = lab.ok("host1", &["weft", "ping", "host2"]);
        assert!(
            printed.contains("host3") && (printed.contains("loses packets") || printed.contains("detour")),
            "{printed}"
        );
        let paths = sh(&lab, "host1", "weft host paths host2");
        assert!(paths.starts_with("Frames go to host2 by way of host3"), "{paths}");
    }
}

#[test]
fn lossy_udp_is_left_for_tcp_and_named() {
    let lab = Lab::up("lossy-udp", 2, 1, &[PASSWORD]);
    let _pings = steady(&lab, "c1", "ping", &address(&lab, "c2"));
    drop_at_host2(&lab, "iifname eth0 meta l4proto udp numgen random mod 100 < 40");
    wait_for_carrier(&lab, true);
    eventually("the check names the loss", SOON * 2, || {
        let checked = lab.exec("host1", &["weft", "check"]).stdout;
        ensure(checked.contains("UDP loses packets"), checked)
    });
}

/// Gives both hosts a second card, of which nobody tells weft.
fn add_second_cards(lab: &Lab) {
    for (host, n) in HOSTS.into_iter().zip(1..) {
        let add = "ip link add side0 link eth0 up type macvlan mode bridge";
        sh(lab, host, &format!("{add}; ip addr add 192.0.2.{n}/24 dev side0"));
    }
    eventually("the second address is a candidate", SOON, || {
        let paths = sh(lab, "host2", "weft host paths host1");
        ensure(paths.contains("192.0.2.1:6783"), paths)
    });
}

fn wait_for_address(lab: &Lab, address: &str, patience: Duration) {
    eventually(&format!("frames go to {address}"), patience, || {
        let listed = sh(lab, "host2", "weft host list");
        ensure(listed.lines().any(|line| line.starts_with("host1") && line.contains(address)), listed)
    });
}

#[test]
fn a_second_card_takes_over_without_a_new_connection_and_gives_way_again() {
    let lab = Lab::up("second-link", 2, 1, &[PASSWORD]);
    add_second_cards(&lab);
    let _pings = steady(&lab, "c1", "ping", &address(&lab, "c2"));
    drop_at_host2(&lab, "ip saddr 198.18.0.1");
    wait_for_address(&lab, "192.0.2.1", SOON);
    sh(&lab, "host1", "weft dns add --name later netns:c1");
    lab.pings("c2", "later", SOON);
    eventually("the lost address is named", SOON, || {
        let checked = lab.exec("host2", &["weft", "check"]).stdout;
        ensure(checked.contains("does not answer any more, so frames take another address"), checked)
    });
    mend(&lab);
    wait_for_address(&lab, "198.18.0.1", SOON * 4);
    assert_eq!(HOSTS.map(|host| terminations(&lab, host)), [0; 2]);
}

fn control_connections(lab: &Lab) -> usize {
    lab.ok("host1", &["ss", "-Htn", "state", "established", "dst", "198.18.0.2"]).lines().count()
}

/// Has a firewall answer the routers' TCP with resets, until both have given their control connection up.
fn reset_control(lab: &Lab) {
    for host in HOSTS {
        let chain = "add chain inet cut in { type filter hook input priority 0; }";
        let rule = "add rule inet cut in iifname eth0 tcp flags & rst == 0 reject with tcp reset";
        lab.ok(host, &["nft", &format!("add table inet cut; {chain}; {rule}")]);
    }
    eventually("the control connection is gone", SOON * 2, || ensure(control_connections(lab) == 0, "it is open"));
}

#[test]
fn a_reset_of_the_control_connection_loses_no_ping_and_gossip_goes_on() {
    let lab = Lab::up("reset", 2, 1, &[PASSWORD]);
    let pings = steady(&lab, "c1", "ping", &address(&lab, "c2"));
    reset_control(&lab);
    for host in HOSTS {
        lab.ok(host, &["weft", "restart"]);
    }
    sh(&lab, "host2", "weft dns add --name later netns:c2");
    lab.pings("c1", "later", SOON);
    end_unharmed(vec![pings]);
    assert_eq!(HOSTS.map(|host| terminations(&lab, host)), [0; 2]);
}

#[test]
fn a_link_over_tcp_of_the_last_release_is_handed_over_without_loss_and_gains_the_list_of_paths() {
    let released = predecessors().pop().unwrap();
    let lab = Lab::bare("paths-upgrade", 2, 1);
    drop_at_host2(&lab, "iifname eth0 meta l4proto udp");
    for (host, container) in HOSTS.into_iter().zip(["c1", "c2"]) {
        let attach = format!("{released} attach --name {container} netns:{container}");
        sh(&lab, host, &format!("{released} launch {PASSWORD} host1; {attach}"));
    }
    lab.pings("c1", "c2", SOON);
    let pings = steady(&lab, "c1", "ping", &address(&lab, "c2"));
    for host in HOSTS {
        lab.ok(host, &["weft", "restart"]);
    }
    mend(&lab);
    wait_for_carrier(&lab, false);
    eventually("the data stream is closed", SOON * 3, || ensure(control_connections(&lab) == 1, "it is open"));
    reset_control(&lab);
    sh(&lab, "host2", "weft dns add --name later netns:c2");
    lab.pings("c1", "later", SOON);
    end_unharmed(vec![pings]);
}

#[test]
fn forced_tcp_is_no_fault_and_sends_no_datagram() {
    let lab = Lab::bare("force-tcp", 2, 1);
    drop_at_host2(&lab, "iifname eth0 udp dport 6783 counter");
    sh(&lab, "host1", &format!("weft launch {PASSWORD}; weft attach --name c1 netns:c1"));
    sh(&lab, "host2", &format!("weft launch {PASSWORD} --force-tcp host1; weft attach --name c2 netns:c2"));
    lab.pings("c1", "c2", SOON);
    assert!(sh(&lab, "host1", "weft host paths host2").contains("ruled out by --force-tcp"));
    assert!(sh(&lab, "host2", "nft list table inet wall").contains("packets 0 "));
    lab.ok("host1", &["weft", "check"]);
}

#[test]
fn an_advertised_name_is_resolved_and_one_without_an_address_is_named() {
    let lab = Lab::bare("advertised-name", 2, 1);
    sh(&lab, "host1", &format!("weft launch {PASSWORD} --advertise-address host1:7000"));
    sh(&lab, "host2", &format!("weft launch {PASSWORD} --advertise-address nowhere.invalid host1"));
    eventually("the other host knows the address", SOON, || {
        let paths = lab.exec("host2", &["weft", "host", "paths", "host1"]).stdout;
        ensure(paths.contains("198.18.0.1:7000"), paths)
    });
    eventually("the status names the other name", SOON * 2, || {
        let status = sh(&lab, "host2", "weft status");
        ensure(status.contains("nowhere.invalid of --advertise-address has no address"), status)
    });
}

#[test]
fn no_connection_is_made_through_the_overlay_itself() {
    let lab = Lab::up("own-bridge", 2, 1, &[PASSWORD]);
    let exposed = HOSTS.map(|host| sh(&lab, host, "weft expose"));
    sh(&lab, "host1", &format!("weft connect {}", exposed[1].trim()));
    eventually("the target says why it fails", SOON, || {
        let listed = sh(&lab, "host1", "weft debug connections");
        ensure(listed.contains("leads into weft's own bridge"), listed)
    });
    assert!(!sh(&lab, "host1", "weft host paths host2").contains(exposed[1].trim()));
}

/// The source ports of the long datagrams that reach host 2 while 20 connections each send something.
fn source_ports(lab: &Lab) -> usize {
    let rules = "add table inet seen; add set inet seen ports { type inet_service; flags dynamic; }
        add chain inet seen in { type filter hook input priority 10; }
        add rule inet seen in udp dport 6783 udp length > 1000 add @ports { udp sport }";
    lab.ok("host2", &["nft", rules]);
    (0..20).for_each(|_| transfer(lab, "c1", "c2", "20000"));
    let set = sh(lab, "host2", "nft list set inet seen ports; nft delete table inet seen");
    set.split_once("elements").map_or(0, |(_, ports)| ports.split(',').count())
}

#[test]
fn connections_are_spread_over_lanes_unless_a_firewall_passes_only_one() {
    let lab = Lab::up("lanes", 2, 1, &[PASSWORD, "--threads", "2"]);
    lab.ok("host1", &["weft", "restart"]);
    assert!(source_ports(&lab) >= 4);
    drop_at_host2(&lab, "udp dport 6783 udp sport != 6783");
    assert_eq!(source_ports(&lab), 1);
    assert_eq!(terminations(&lab, "host1"), 0);
}

/// A router that knows no costs keeps all on routes by hops, and one that knows no lanes gets none.
#[test]
fn a_released_router_is_reached_beside_a_link_over_tcp() {
    // The last release knows costs and lanes, and the one before it does not.
    for program in predecessors().iter().rev().take(2) {
        reach_released_router(program);
    }
}

fn reach_released_router(program: &str) {
    let lab = Lab::bare("mixed-paths", 3, 1);
    drop_at_host2(&lab, "ip saddr 198.18.0.1 meta l4proto udp");
    for (n, program) in (1..).zip([built(), built(), program]) {
        let script = format!(
            "{program} launch {PASSWORD} host1; {program} attach netns:c{n}; {program} dns-add --name c{n} netns:c{n}"
        );
        sh(&lab, &format!("host{n}"), &script);
    }
    wait_for_carrier(&lab, true);
    for (from, to) in [("c1", "c2"), ("c2", "c3"), ("c3", "c1")] {
        lab.pings(from, to, SOON);
        (0..3).for_each(|_| transfer(&lab, from, to, "1000000"));
    }
}
