//! The router restores the links, addresses and rules that it created on a host when somebody deletes, downs or flushes
//! them.

use support::lab::{Lab, PROPAGATION_TIMEOUT};
use support::{ensure, eventually};

#[test]
#[ignore = "needs root"]
fn containers_reach_each_other_again_after_the_hosts_links_are_damaged() {
    let lab = Lab::up("upkeep", 2, 1, &[]);
    let first = address(&lab, "host1", "c1");
    let second = address(&lab, "host2", "c2");
    for damage in [
        "ip link del weft",
        "ip link set weft down",
        "for end in /sys/class/net/weftpl*; do ip link set ${end##*/} nomaster; done",
        "for end in /sys/class/net/weftpl*; do ip link set ${end##*/} down; done",
        "ip link set weft-tap nomaster",
    ] {
        lab.ok("host1", &["sh", "-ec", damage]);
        lab.wait_for_ping("c1", &second, PROPAGATION_TIMEOUT);
        lab.wait_for_ping("c2", &first, PROPAGATION_TIMEOUT);
    }
    // Damage that is done while no router runs is repaired by the next one.
    lab.ok("host1", &["weft", "stop"]);
    lab.ok("host1", &["ip", "link", "del", "weft"]);
    lab.ok("host1", &["weft", "launch", "host2"]);
    lab.wait_for_ping("c1", &second, PROPAGATION_TIMEOUT);
}

#[test]
#[ignore = "needs root"]
fn a_containers_interface_is_restored_after_it_is_downed_flushed_or_deleted() {
    let lab = Lab::up("inside", 2, 1, &[]);
    let second = address(&lab, "host2", "c2");
    for damage in ["ip link set ethwe down; ip link set ethwe up", "ip addr flush dev ethwe", "ip link del ethwe"] {
        lab.ok("c1", &["sh", "-ec", damage]);
        lab.wait_for_ping("c1", &second, PROPAGATION_TIMEOUT);
        eventually("names are resolved again", PROPAGATION_TIMEOUT, || {
            let route = lab.exec("c1", &["ip", "route", "get", "169.254.67.83"]);
            ensure(route.stdout.contains("dev ethwe"), format!("{damage}: {route:?}"))
        });
    }
    let shown = lab.ok("host1", &["weft", "ps"]);
    assert!(shown.contains("netns/c1"), "{shown}");
    // An address that is flushed while no router runs is restored by the next one.
    lab.ok("host1", &["weft", "stop"]);
    lab.ok("c1", &["ip", "addr", "flush", "dev", "ethwe"]);
    lab.ok("host1", &["weft", "launch", "host2"]);
    lab.wait_for_ping("c1", &second, PROPAGATION_TIMEOUT);
}

#[test]
#[ignore = "needs root"]
fn foreign_links_and_state_files_are_neither_adopted_nor_deleted() {
    let lab = Lab::bare("foreign", 1, 1);
    lab.sh(
        "host1",
        "ip link add weft type bridge; ip addr add 192.0.2.1/24 dev weft; ip link set weft up
        ip link add br0 type bridge; ip tuntap add tap0 mode tap; ip link set tap0 master br0
        ip link add vxlan0 type vxlan id 5 dstport 4789
        mkdir /run/weft-theirs; echo '{ \"version\": 4 }' > /run/weft-theirs/state.json",
    );
    let links = || lab.sh("host1", "ip -o link | cut -d: -f1,2; ip -o -4 addr show dev weft");
    let before = links();
    let launch = |flags: &[&str]| lab.exec("host1", &[&["weft", "launch"], flags].concat());
    for (flags, flag) in [
        (&[][..], "--bridge"),
        (&["--bridge", "weft1", "--tap", "tap0"], "--tap"),
        (&["--bridge", "weft1", "--state-dir", "/run/weft-theirs"], "state.json"),
    ] {
        let stderr = launch(flags).failure(1);
        assert!(stderr.contains(flag), "{stderr}");
    }
    assert_eq!(links(), before);
    let vxlan = ["--vxlan", "vxlan0", "--trusted-subnets", "198.18.0.0/15"];
    launch(&[&["--bridge", "weft1"], &vxlan[..]].concat()).success();
    lab.sh("host1", "weft reset --force --bridge weft1 --vxlan vxlan0");
    lab.sh("host1", "weft reset --force; weft reset --force --bridge br0 --tap tap0 --state-dir /run/weft-theirs");
    assert_eq!(links(), before);
    lab.sh("host1", "grep version /run/weft-theirs/state.json; rm -r /run/weft-theirs");
}

#[test]
#[ignore = "needs root"]
fn an_attached_bridge_is_joined_again_after_a_reboot() {
    let lab = Lab::up("joined", 1, 0, &[]);
    let bridge = "ip link add docker0 type bridge; ip link set docker0 up";
    lab.ok("host1", &["sh", "-ec", bridge]);
    lab.ok("host1", &["weft", "attach-bridge", "docker0"]);
    lab.ok("host1", &["weft", "stop"]);
    let reboot = "rm -rf /run/weft; ip link del weftjndocker0; ip link del docker0; ip link del weft";
    lab.ok("host1", &["sh", "-ec", reboot]);
    lab.ok("host1", &["weft", "launch"]);
    lab.ok("host1", &["sh", "-ec", bridge]);
    let ports = || lab.ok("host1", &["ip", "link", "show", "master", "docker0"]);
    eventually("the bridges are joined", PROPAGATION_TIMEOUT, || ensure(ports().contains("weftjfdocker0"), ports()));
    lab.ok("host1", &["weft", "attach-bridge", "--undo", "docker0"]);
    assert!(!ports().contains("weftjfdocker0"));
}

#[test]
#[ignore = "needs root"]
fn an_exposed_hosts_address_routes_and_rules_are_restored_after_damage() {
    let lab = Lab::up("exposed", 1, 1, &[]);
    let forwards = ["sysctl", "-n", "net.ipv4.conf.weft.forwarding"];
    lab.ok("host1", &["sysctl", "-w", "net.ipv4.ip_forward=0"]);
    let exposed = lab.ok("host1", &["weft", "expose"]);
    let exposed = exposed.trim();
    eventually("packets are forwarded", PROPAGATION_TIMEOUT, || {
        let forwards = lab.ok("host1", &forwards);
        ensure(forwards.trim() == "2", forwards)
    });
    lab.ok("host1", &["nft", "flush", "ruleset"]);
    lab.ok("host1", &["ip", "addr", "flush", "dev", "weft"]);
    lab.wait_for_ping("c1", exposed, PROPAGATION_TIMEOUT);
    let container = address(&lab, "host1", "c1");
    for damage in ["ip route flush dev weft", "ip link set weft arp off"] {
        lab.ok("host1", &["sh", "-ec", damage]);
        lab.wait_for_ping("host1", &container, PROPAGATION_TIMEOUT);
    }
    eventually("addresses are translated again", PROPAGATION_TIMEOUT, || {
        let rules = lab.ok("host1", &["nft", "list", "ruleset"]);
        ensure(rules.contains("masquerade"), rules)
    });
    // An address has one prefix length: exposing it again replaces the length, and hiding it removes the address.
    lab.ok("host1", &["weft", "expose", "10.99.1.1/24"]);
    lab.ok("host1", &["weft", "expose", "10.99.1.1/16"]);
    let addresses = lab.ok("host1", &["ip", "-o", "addr", "show", "dev", "weft"]);
    assert_eq!(addresses.matches("10.99.1.1/").count(), 1, "{addresses}");
    lab.ok("host1", &["weft", "hide", "10.99.1.1/16"]);
    let addresses = lab.ok("host1", &["ip", "-o", "addr", "show", "dev", "weft"]);
    assert!(!addresses.contains("10.99.1.1"), "{addresses}");
    // An address in the subnet of the host's own LAN is refused.
    let lan = lab.ok("host1", &["ip", "-o", "-4", "addr", "show", "dev", "eth0"]);
    let own = lan.split_whitespace().nth(3).unwrap();
    let lan_neighbour = own.replacen(".1/", ".77/", 1);
    let refused = lab.exec("host1", &["weft", "expose", &lan_neighbour]);
    let stderr = refused.failure(1);
    assert!(stderr.contains("eth0"), "{stderr}");
}

fn address(lab: &Lab, host: &str, container: &str) -> String {
    let found = lab.ok(host, &["weft", "dns-lookup", container]);
    found.trim().to_owned()
}
