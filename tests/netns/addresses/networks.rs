//! Several networks on the same hosts: each is a complete Ethernet segment, and no frame crosses between them, although
//! their containers share a subnet.

use std::collections::BTreeMap;
use std::fs;

use support::lab::{Lab, PROPAGATION_TIMEOUT, shared_file};
use support::tasks::read_capture;
use support::{ensure, eventually};

use crate::frames::fast_networks::{ALL_FAST, wait_for_fast_networks};

/// The subnet of both networks. Sharing it shows that addresses are not what separates them.
const SUBNET: &str = "net:10.50.0.0/16";
/// The hosts and containers of the blue network, one container on each host.
const BLUE: [(&str, &str); 3] = [("host1", "c1"), ("host2", "c3"), ("host3", "c5")];
const RED: [(&str, &str); 3] = [("host1", "c2"), ("host2", "c4"), ("host3", "c6")];

#[test]
#[ignore = "needs root"]
fn two_networks_with_one_subnet_on_the_same_hosts_are_isolated() {
    assert_networks_are_isolated("networks", &[]);
}

#[test]
#[ignore = "needs root"]
fn two_networks_with_one_subnet_are_isolated_on_the_fast_datapath() {
    assert_networks_are_isolated("networks-fast", &ALL_FAST);
}

fn assert_networks_are_isolated(name: &str, flags: &[&str]) {
    let lab = Lab::bare(name, 3, 2);
    launch(&lab, flags);
    let blue = attach_all(&lab, "blue", &BLUE);
    let red = attach_all(&lab, "red", &RED);
    if flags == ALL_FAST {
        wait_for_fast_networks(&lab, "host1", "default, blue, red");
    }
    for network in [&blue, &red] {
        assert_all_reach_each_other(&lab, network);
    }
    assert_none_reachable(&lab, "c1", &red);
    assert_none_reachable(&lab, "c4", &blue);
    assert_no_frame_crosses(&lab, &blue, &red);
    assert_floods_stay_in_their_network(&lab);
    assert_one_container_can_join_both(&lab, &red);

    // A relaunched router restores both networks by itself.
    lab.crash("host2");
    lab.ok("host2", &[&["weft", "launch", "host1"], flags].concat());
    assert_all_reach_each_other(&lab, &blue);
    assert_none_reachable(&lab, "c1", &red);
    assert_bridges_go_with_their_last_container(&lab, &red);
}

fn launch(lab: &Lab, flags: &[&str]) {
    lab.launch(3, flags);
    assert_eq!(lab.task("host1", &["add-pool", "10.50.0.0/16"]), ["10.50.0.0/16"]);
    for host in ["host2", "host3"] {
        eventually("the pool is known", PROPAGATION_TIMEOUT, || {
            let shown = lab.ok(host, &["weft", "status"]);
            ensure(shown.contains("10.50.0.0/16"), shown)
        });
    }
}

/// The address of each container of a network, by container name.
type Addresses = BTreeMap<&'static str, String>;

fn attach_all(lab: &Lab, network: &str, containers: &[(&'static str, &'static str)]) -> Addresses {
    let mut addresses = BTreeMap::new();
    for (host, name) in containers {
        let target = format!("netns:{name}");
        let dns_name = format!("{network}-{name}");
        let attach = ["weft", "attach", "--network", network, "--name", &dns_name];
        let stdout = lab.ok(host, &[&attach[..], &[SUBNET, &target]].concat());
        addresses.insert(*name, stdout.trim().to_owned());
    }
    addresses
}

fn assert_all_reach_each_other(lab: &Lab, network: &Addresses) {
    for from in network.keys() {
        for (to, address) in network.iter().filter(|(to, _)| *to != from) {
            lab.wait_for_ping(from, address, PROPAGATION_TIMEOUT * 3);
            // The resolver answers on each network's own bridge.
            let names = ["blue", "red"].map(|colour| format!("{colour}-{to}.weft.local"));
            // Names come by gossip, which frames do not wait for.
            eventually(&format!("{from} reaches {to} by name"), PROPAGATION_TIMEOUT, || {
                let reached = names.iter().any(|name| lab.ping(from, name).is_ok());
                ensure(reached, "it does not")
            });
        }
    }
}

fn assert_none_reachable(lab: &Lab, from: &str, network: &Addresses) {
    for address in network.values() {
        lab.assert_blocked(from, address);
    }
}

/// Captures in the red containers while a blue one sends unicast, ARP, broadcast, multicast and an unknown ethertype,
/// and asserts that none of it arrives.
fn assert_no_frame_crosses(lab: &Lab, blue: &Addresses, red: &Addresses) {
    let folder = tempfile::tempdir().unwrap();
    let captures = RED.map(|(_, name)| {
        let (path, capture_file) = shared_file(&folder, name);
        (name, path, lab.helper(name, &["capture", "ethwe-red", &capture_file]))
    });
    lab.task("c1", &["frames-say", "ethwe-blue", "50", "1"]);
    lab.task("c1", &["udp-say", "10.50.255.255", "7003", "to-all"]);
    lab.task("c1", &["udp-say", "224.0.0.77", "7003", "to-a-group"]);
    lab.assert_ping("c1", &blue["c5"]);
    // Nobody has this address, so the ARP request is flooded.
    lab.assert_blocked("c1", "10.50.99.99");
    lab.assert_ping("c2", &red["c6"]);
    lab.task("c2", &["frames-say", "ethwe-red", "1", "1"]);
    let foreign = BLUE.map(|(_, name)| mac(lab, name, "ethwe-blue"));
    let own = mac(lab, "c2", "ethwe-red");
    for (name, path, capture) in captures {
        capture.end();
        let bytes = fs::read(path).unwrap();
        let frames = read_capture(&bytes);
        let senders: Vec<_> = frames.iter().filter_map(|frame| frame.get(6..12)).collect();
        assert!(senders.iter().any(|sender| *sender == own), "{name} hears its own network");
        let crossed = senders.iter().filter(|sender| foreign.iter().any(|mac| mac == *sender));
        assert_eq!(crossed.count(), 0, "frames from blue came to {name} on red");
    }
}

fn mac(lab: &Lab, container: &str, link: &str) -> Vec<u8> {
    let text = lab.ok(container, &["cat", &format!("/sys/class/net/{link}/address")]);
    let digits = text.trim().split(':');
    digits.map(|pair| u8::from_str_radix(pair, 16).unwrap()).collect()
}

fn assert_floods_stay_in_their_network(lab: &Lab) {
    for (group, to) in [("-", "10.50.255.255"), ("224.0.0.78", "224.0.0.78")] {
        let listen = |name| lab.helper(name, &["udp-hear", group, "7004"]);
        let same = ["c3", "c5"].map(listen);
        let others = ["c2", "c4", "c6"].map(listen);
        lab.task("c1", &["udp-say", to, "7004", "for-blue"]);
        for listener in same {
            assert_eq!(listener.line(), "for-blue", "{to}");
            listener.end();
        }
        // A leaked blue datagram would arrive before this red one.
        lab.task("c2", &["udp-say", to, "7004", "for-red"]);
        for listener in others.into_iter().skip(1) {
            assert_eq!(listener.line(), "for-red", "{to}");
            assert_eq!(listener.end(), [] as [String; 0], "{to}");
        }
    }
}

fn assert_one_container_can_join_both(lab: &Lab, red: &Addresses) {
    let attach = ["weft", "attach", "--network", "red"];
    let same = [&attach[..], &[SUBNET, "netns:c3"]].concat();
    let stderr = lab.exec("host2", &same).failure(1);
    assert!(stderr.contains("ethwe-blue"), "{stderr}");
    lab.ok("host3", &["weft", "attach", "--network", "red", "10.60.0.6/16", "netns:c6"]);
    lab.ok("host2", &["weft", "attach", "--network", "red", "10.60.0.3/16", "netns:c3"]);
    lab.wait_for_ping("c3", "10.60.0.6", PROPAGATION_TIMEOUT);
    lab.wait_for_ping("c3", "blue-c5.weft.local", PROPAGATION_TIMEOUT);
    // The container does not bridge its two networks.
    assert_none_reachable(lab, "c1", red);
}

fn assert_bridges_go_with_their_last_container(lab: &Lab, red: &Addresses) {
    let links = |host: &str| lab.ok(host, &["ls", "/sys/class/net"]);
    let bridges = |host: &str| {
        let found = links(host);
        let own = found.split_whitespace().filter(|name| name.starts_with("weft-"));
        // A VXLAN follows its bridge in a moment, which `fast_networks` tests.
        own.filter(|name| !["weft-tap", "weft-vx"].contains(name) && !name.ends_with('v')).count()
    };
    assert_eq!(bridges("host1"), 4, "{}", links("host1"));
    lab.ok("host1", &["weft", "detach", &format!("{}/16", red["c2"]), "netns:c2"]);
    assert_eq!(bridges("host1"), 2, "{}", links("host1"));
    let shown = lab.ok("host1", &["weft", "network", "list"]);
    assert!(shown.lines().any(|line| line.starts_with("red ")), "others have it still: {shown}");
    lab.ok("host1", &["weft", "reset"]);
    assert_eq!(bridges("host1"), 0, "{}", links("host1"));
}
