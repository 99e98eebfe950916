//! Routers know the host of each container before it sends a frame: unicast frames are not flooded, ARP requests and
//! neighbour solicitations are answered locally, and a MAC is forgotten when its container is gone.

use std::fs;
use std::net::Ipv6Addr;
use std::time::Duration;

use support::lab::{Lab, PROPAGATION_TIMEOUT, metrics, shared_file};
use support::tasks::read_capture;
use support::{ensure, eventually, in_time};
use weft_api::report::{Known, Mac};
use weft_wire::MacAddr;

use super::traffic::link_local;

/// A MAC that belongs to no attached interface.
const UNREGISTERED_MAC: &str = "02:00:00:00:12:34";

#[test]
#[ignore = "needs root"]
fn frames_to_a_known_container_reach_it_alone_and_its_arp_is_answered_locally() {
    let lab = Lab::up("alone", 3, 2, &[]);
    // Two on each host: c1 and c2, c3 and c4, c5 and c6.
    let [from, to] = attach_with_fresh_addresses(&lab, [("host1", "c1"), ("host2", "c3")]);
    wait_until_registered(&lab, "host1", &to, "host2");
    wait_until_registered(&lab, "host2", &from, "host1");

    let folder = tempfile::tempdir().unwrap();
    let places = ["c2", "c3", "c4", "c5"];
    let captures = places.map(|container| {
        let (path, capture_file) = shared_file(&folder, container);
        (lab.helper(container, &["capture", "ethwe", &capture_file]), path)
    });
    let answered = |host| metrics(&lab, host)["weft_questions_answered_total"];
    let before = ["host1", "host2"].map(answered);
    lab.assert_pings("c1", &to.addr, 5, &[]);
    let seen = captures.map(|(capture, path)| {
        capture.end();
        fs::read(path).unwrap()
    });
    for (container, seen) in places.into_iter().zip(&seen) {
        let frames = read_capture(seen);
        let between = frames.iter().filter(|frame| is_between(frame, from.mac, to.mac)).count();
        if container == "c3" {
            assert!(between >= 10, "only {between} frames of five pings");
        } else {
            assert_eq!(between, 0, "{container} saw frames of two others");
        }

        // c2 shares the bridge of c1, which floods a broadcast to all local containers.
        if container != "c2" {
            let arp_requests = frames.iter().filter(|frame| is_arp_request_for(frame, &to.addr));
            assert_eq!(arp_requests.count(), 0, "an ARP request for {} came to {container}", to.addr);
        }
    }
    for (host, before) in ["host1", "host2"].into_iter().zip(before) {
        assert!(answered(host) > before, "{host} answered nothing");
    }
}

#[test]
#[ignore = "needs root"]
fn with_no_arp_answers_an_arp_request_reaches_the_target_container() {
    let lab = Lab::up("noanswers", 2, 1, &["--no-arp-answers"]);
    let [_, to] = attach_with_fresh_addresses(&lab, [("host1", "c1"), ("host2", "c2")]);
    wait_until_registered(&lab, "host1", &to, "host2");
    let folder = tempfile::tempdir().unwrap();
    let (path, capture_file) = shared_file(&folder, "c2");
    let capture = lab.helper("c2", &["capture", "ethwe", &capture_file]);
    lab.assert_ping("c1", &to.addr);
    capture.end();
    let seen = fs::read(path).unwrap();
    let frames = read_capture(&seen);
    let arp_requests = frames.iter().filter(|frame| is_arp_request_for(frame, &to.addr));
    assert!(arp_requests.count() >= 1, "no ARP request came");
    assert_eq!(metrics(&lab, "host1")["weft_questions_answered_total"], 0);
}

#[test]
#[ignore = "needs root"]
fn neighbour_solicitations_for_a_registered_address_are_answered_locally() {
    let lab = Lab::up("solicit", 2, 1, &[]);
    link_local(&lab, "c1");
    let to = link_local(&lab, "c2");
    let addr: Ipv6Addr = to.split('%').next().unwrap().parse().unwrap();
    let c2 = Container::new(&lab, "c2", &addr.to_string());
    let bind = ["bind", "c2", &c2.mac.to_string(), "any", &c2.addr];
    lab.task("host2", &bind);
    wait_until_registered(&lab, "host1", &c2, "host2");

    let folder = tempfile::tempdir().unwrap();
    let (path, capture_file) = shared_file(&folder, "c2");
    let capture = lab.helper("c2", &["capture", "ethwe", &capture_file]);
    let server = lab.helper("c2", &["tcp-serve", "[::]:7000"]);
    assert_eq!(lab.task("c1", &["tcp-call", &to, "7000", "10"]), ["10 bytes"]);
    server.wait();
    capture.end();
    let seen = fs::read(path).unwrap();
    let solicitations = read_capture(&seen).iter().filter(|frame| is_solicitation_for(frame, addr)).count();
    assert_eq!(solicitations, 0, "{addr} was asked for");
    assert!(metrics(&lab, "host1")["weft_questions_answered_total"] >= 1);
}

#[test]
#[ignore = "needs root"]
fn bridge_entries_of_an_earlier_run_stay_if_confirmed_and_are_removed_otherwise() {
    let lab = Lab::up("entries", 2, 1, &[]);
    let addr = lab.ok("host2", &["weft", "dns-lookup", "c2"]);
    let c2 = Container::new(&lab, "c2", addr.trim());
    wait_until_registered(&lab, "host1", &c2, "host2");
    lab.crash("host1");
    lab.task("host1", &["bridge-entry", UNREGISTERED_MAC]);
    lab.ok("host1", &["weft", "launch"]);
    eventually("the unconfirmed entry is removed", PROPAGATION_TIMEOUT * 3, || {
        let entries = lab.task("host1", &["bridge-entries"]);
        assert!(entries.contains(&c2.mac.to_string()), "{entries:?}");
        ensure(!entries.contains(&UNREGISTERED_MAC.to_owned()), format!("{entries:?}"))
    });
}

#[test]
#[ignore = "needs root"]
fn without_mac_gossip_a_peer_learns_from_frames_alone() {
    let lab = Lab::up("nogossip", 2, 1, &["--no-mac-gossip"]);
    for (from, to) in [("c1", "c2"), ("c2", "c1")] {
        lab.wait_for_ping(from, to, PROPAGATION_TIMEOUT);
    }
    let away: Vec<Mac> = macs(&lab, "host1").into_iter().filter(|mac| mac.nickname == "host2").collect();
    assert!(!away.is_empty(), "nothing was learned");
    assert!(away.iter().all(|mac| mac.known == Known::Seen), "{away:?}");
}

#[test]
#[ignore = "needs root"]
fn registered_macs_are_announced_again_after_a_router_crash() {
    let lab = Lab::up("again", 2, 1, &[]);
    lab.ok("host2", &["weft", "expose", "net:default"]);
    let addr = lab.ok("host2", &["weft", "dns-lookup", "c2"]);
    let c2 = Container::new(&lab, "c2", addr.trim());
    wait_until_registered(&lab, "host1", &c2, "host2");
    let host = eventually("host1 knows where host2 itself is", PROPAGATION_TIMEOUT, || {
        let name = lab.report("host2").router.name.to_string();
        let macs = macs(&lab, "host1");
        macs.iter()
            .find(|entry| entry.mac.to_string() == name)
            .filter(|entry| entry.known == Known::Registered)
            .cloned()
            .ok_or(format!("{macs:?}"))
    });
    lab.crash("host2");
    lab.ok("host2", &["weft", "launch"]);
    // host2 restores the entry from its own state, without any frame from the container.
    wait_until_registered(&lab, "host2", &c2, "host2");
    eventually("host1 is connected again", PROPAGATION_TIMEOUT, || {
        let links = lab.report("host1").router.connections;
        let up = links.iter().any(|link| link.mtu.is_some());
        ensure(up, format!("{links:?}"))
    });
    wait_until_registered(&lab, "host1", &c2, "host2");
    let restored = macs(&lab, "host1").into_iter().find(|entry| entry.mac == host.mac);
    assert_eq!(restored.map(|entry| entry.addresses), Some(host.addresses));

    // Entries that the bridge kept meanwhile are confirmed, not lost.
    lab.wait_for_ping("c1", &c2.addr, PROPAGATION_TIMEOUT);
    lab.ok("host2", &["weft", "stop"]);
    wait_until_forgotten(&lab, "host1", c2.mac);
}

#[test]
#[ignore = "needs root"]
fn an_unregistered_mac_is_gossiped_after_it_has_been_active_for_a_while() {
    let lab = Lab::up("told", 2, 1, &[]);
    let sender = lab.helper("c2", &["frames-as", "ethwe", UNREGISTERED_MAC, "200", "50"]);
    wait_for_mac(&lab, "host1", UNREGISTERED_MAC, |mac| mac.known == Known::Told);
    sender.wait();
}

#[test]
#[ignore = "needs root"]
fn a_router_stopped_under_traffic_leaves_no_mac_at_its_peers() {
    let lab = Lab::up("last", 2, 1, &[]);
    let sender = lab.helper("c2", &["frames-as", "ethwe", UNREGISTERED_MAC, "20000", "1"]);
    wait_for_mac(&lab, "host1", UNREGISTERED_MAC, |_| true);
    lab.ok("host2", &["weft", "stop"]);
    wait_until_forgotten(&lab, "host1", UNREGISTERED_MAC.parse().unwrap());
    drop(sender);
}

#[test]
#[ignore = "needs root"]
fn a_mac_that_is_used_on_two_hosts_at_once_does_not_flood_the_log() {
    let lab = Lab::up("twice", 3, 1, &[]);
    let send = ["frames-as", "ethwe", UNREGISTERED_MAC, "400", "5"];
    let senders = ["c2", "c3"].map(|container| lab.helper(container, &send));
    for sender in senders {
        sender.wait();
    }
    let log = lab.ok("host1", &["cat", "/var/lib/weft/weft.log"]);
    let mentions = log.lines().filter(|line| line.contains(UNREGISTERED_MAC)).count();
    assert!(mentions >= 1, "it was not seen to move:\n{log}");
    assert!(mentions <= 30, "{mentions} lines of 800 frames:\n{log}");
}

#[test]
#[ignore = "needs root"]
fn a_mac_registered_on_two_hosts_is_reported_in_the_admins_status() {
    assert_duplicate_mac_is_reported(&Lab::up("given", 3, 1, &[]), &["weft status"]);
}

#[test]
#[ignore = "needs root"]
fn a_mac_registered_on_two_hosts_of_an_open_network_is_reported_in_the_log_and_the_status() {
    let lab = Lab::without_certificates("given-open", 3, 1, &[]);
    assert_duplicate_mac_is_reported(&lab, &["cat /var/lib/weft/weft.log", "weft status"]);
}

/// Registers one MAC on host2 and host3, and waits until each command on host1 names the three in one line.
fn assert_duplicate_mac_is_reported(lab: &Lab, commands: &[&str]) {
    for (host, container, addr) in [("host2", "c2", "10.99.0.2"), ("host3", "c3", "10.99.0.3")] {
        lab.task(host, &["bind", container, UNREGISTERED_MAC, "any", addr]);
    }
    let expected = ["host2", "host3", UNREGISTERED_MAC];
    for command in commands {
        eventually(&format!("{command:?} names both"), PROPAGATION_TIMEOUT * 2, || {
            let shown = lab.sh("host1", command);
            ensure(shown.lines().any(|line| expected.iter().all(|word| line.contains(word))), &shown)
        });
    }
}

/// The MAC and IP address of an attached container.
struct Container {
    mac: MacAddr,
    addr: String,
}

impl Container {
    fn new(lab: &Lab, container: &str, addr: &str) -> Self {
        Self { mac: lab.mac(container), addr: addr.to_owned() }
    }
}

/// Gives two containers addresses that no ARP cache has yet. The addresses lie outside the allocation range, so any
/// host may use them.
#[track_caller]
fn attach_with_fresh_addresses(lab: &Lab, places: [(&str, &str); 2]) -> [Container; 2] {
    let mut number = 0;
    places.map(|(host, container)| {
        number += 1;
        let addr = format!("10.99.0.{number}");
        let target = format!("netns:{container}");
        lab.ok(host, &["weft", "attach", &format!("{addr}/24"), &target]);
        Container::new(lab, container, &addr)
    })
}

/// Returns the MAC table of a host's router.
fn macs(lab: &Lab, host: &str) -> Vec<Mac> {
    lab.report(host).router.macs
}

/// Waits until `host` lists a container's MAC and address as registered on the host `at`.
#[track_caller]
fn wait_until_registered(lab: &Lab, host: &str, container: &Container, at: &str) {
    wait_for_mac(lab, host, &container.mac.to_string(), |mac| {
        let mut addresses = mac.addresses.iter();
        mac.nickname == at && mac.known == Known::Registered && addresses.any(|addr| addr.to_string() == container.addr)
    });
}

/// Waits until a host has an entry for `mac` that satisfies `is_expected`.
#[track_caller]
fn wait_for_mac(lab: &Lab, host: &str, mac: &str, is_expected: impl Fn(&Mac) -> bool) {
    eventually(&format!("{host} knows {mac}"), PROPAGATION_TIMEOUT, || {
        let macs = macs(lab, host);
        let mut found = macs.iter().filter(|entry| entry.mac.to_string() == mac);
        ensure(found.any(&is_expected), format!("{macs:?}"))
    });
}

/// Waits until a host has no entry for a MAC. The timeout is long because a router checks for missing ports only
/// periodically, and allows time for an attach in progress.
#[track_caller]
fn wait_until_forgotten(lab: &Lab, host: &str, mac: MacAddr) {
    eventually(&format!("{host} forgets {mac}"), PROPAGATION_TIMEOUT * 4, || {
        let macs = macs(lab, host);
        ensure(macs.iter().all(|entry| entry.mac != mac), format!("{macs:?}"))
    });
}

/// Returns whether a frame goes from one of two MACs to the other.
fn is_between(frame: &[u8], first: MacAddr, second: MacAddr) -> bool {
    let ends = [&frame[..6], &frame[6..12]];
    ends.contains(&&first.to_bytes()[..]) && ends.contains(&&second.to_bytes()[..])
}

/// Returns whether a frame is a multicast neighbour solicitation for this address.
fn is_solicitation_for(frame: &[u8], addr: Ipv6Addr) -> bool {
    let is_ipv6_multicast = frame.first() == Some(&0x33) && frame.get(12..14) == Some(&[0x86, 0xdd]);
    is_ipv6_multicast && frame.get(54) == Some(&135) && frame.get(62..78) == Some(&addr.octets())
}

/// Returns whether a frame is an ARP request for this address, other than a gratuitous one.
fn is_arp_request_for(frame: &[u8], addr: &str) -> bool {
    let addr: std::net::Ipv4Addr = addr.parse().unwrap();
    frame.get(12..14) == Some(&[8, 6])
        && frame.get(20..22) == Some(&[0, 1])
        && frame.get(38..42) == Some(&addr.octets())
        && frame.get(28..32) != Some(&addr.octets())
}

#[test]
#[ignore = "needs root"]
fn a_bridge_does_not_forget_a_container_that_is_silent() {
    let lab = Lab::up("silent", 1, 1, &[]);
    let mac = lab.mac("c1").to_string();
    // Delete the static entry, so that the router has to restore it.
    let forget = "port=$(basename /sys/class/net/weftpl*); bridge fdb del $0 dev $port master";
    lab.ok("host1", &["sh", "-ec", forget, &mac]);
    eventually("the MAC has a static entry at its port", PROPAGATION_TIMEOUT * 2, || {
        let shown = lab.ok("host1", &["bridge", "fdb", "show", "br", "weft"]);
        let mut entries = shown.lines().filter(|line| line.starts_with(&mac));
        let is_kept = entries.any(|line| line.contains("weftpl") && line.contains("static"));
        ensure(is_kept, shown)
    });
}

mod timed {
    use super::*;

    #[test]
    #[ignore = "needs root"]
    fn a_container_that_moves_is_found_at_once_and_one_that_is_gone_is_forgotten() {
        let lab = Lab::up("moves", 3, 1, &[]);
        let [_, old] = attach_with_fresh_addresses(&lab, [("host1", "c1"), ("host2", "c2")]);
        wait_until_registered(&lab, "host1", &old, "host2");
        lab.wait_for_ping("c1", &old.addr, PROPAGATION_TIMEOUT);
        let detach = ["weft", "detach", "10.99.0.2/24", "net:default", "netns:c2"];
        lab.ok("host2", &detach);
        lab.ok("host3", &["weft", "attach", "10.99.0.2/24", "netns:c3"]);
        in_time("c1 pings the new holder", Duration::from_secs(3), || lab.ping("c1", &old.addr));
        let new = Container::new(&lab, "c3", &old.addr);
        wait_until_registered(&lab, "host1", &new, "host3");
        wait_until_forgotten(&lab, "host1", old.mac);

        // This container is deleted without a detach. Its whole namespace goes, because the router would restore a lone
        // deleted interface.
        lab.ok("host3", &["ip", "netns", "add", "brief"]);
        lab.ok("host3", &["weft", "attach", "10.99.0.3/24", "netns:brief"]);
        let read_mac = "ip netns exec brief cat /sys/class/net/ethwe/address";
        let brief = Container {
            mac: lab.ok("host3", &["sh", "-c", read_mac]).trim().parse().unwrap(),
            addr: "10.99.0.3".to_owned(),
        };
        wait_until_registered(&lab, "host1", &brief, "host3");
        lab.ok("host3", &["ip", "netns", "del", "brief"]);
        wait_until_forgotten(&lab, "host1", brief.mac);
    }
}
