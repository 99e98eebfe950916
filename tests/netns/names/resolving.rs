//! Names in containers, on hosts that have a firewall, a DNS server and settings of their own.

use std::fs;

use support::lab::{Lab, PROPAGATION_TIMEOUT, shared_file};
use support::tasks::read_capture;
use support::{ensure, eventually};
use weft_wire::MacAddr;

use crate::attacks::privacy::contains_bytes;

/// A bash script that queries `ADDRESS` for c2.weft.local, and prints the reply's code and number of answers.
const QUERY_SCRIPT: &str = r#"
exec 3<>/dev/udp/ADDRESS
printf '\x12\x34\1\0\0\1\0\0\0\0\0\0\2c2\4weft\5local\0\0\1\0\1' >&3
set -- $(timeout 2 dd bs=512 count=1 <&3 2>/dev/null | od -An -v -tu1 -w512)
test "$1 $2" = "18 52" && echo "code $(($4 & 15)), $8 answers"
"#;
const ANSWERED: &str = "code 0, 1 answers";
const RESOLVER: &str = "169.254.67.83/53";

/// Queries the DNS server at `address`, written `IP/PORT`, from a node. Succeeds if the reply has one answer.
fn query_at(lab: &Lab, node: &str, address: &str) -> Result<(), String> {
    let script = QUERY_SCRIPT.replace("ADDRESS", address);
    let outcome = lab.exec(node, &["bash", "-c", &script]);
    ensure(format!("{outcome:?}").contains(ANSWERED), format!("{node}, {address}: {outcome:?}"))
}

fn query(lab: &Lab, node: &str) -> Result<(), String> {
    query_at(lab, node, RESOLVER)
}

/// Returns the resolver's MAC from a container's neighbour table, or an empty string.
fn cached_resolver_mac(lab: &Lab, node: &str) -> String {
    let known = lab.sh(node, "ip neigh show 169.254.67.83");
    let mut words = known.split_whitespace().skip_while(|word| *word != "lladdr");
    words.nth(1).unwrap_or_default().to_owned()
}

#[test]
#[ignore = "needs root"]
fn names_resolve_on_a_host_whose_firewall_drops_incoming_packets() {
    let lab = Lab::up("deaf", 2, 1, &[]);
    // The firewall admits only weft's port, the host answers no ARP request, and the bridge has no addresses.
    lab.sh(
        "host1",
        "nft add table inet deaf
         nft 'add chain inet deaf in { type filter hook input priority 0; policy drop; }'
         nft add rule inet deaf in ct state established,related accept
         nft add rule inet deaf in iif lo accept
         nft add rule inet deaf in meta l4proto '{ tcp, udp }' th dport 6783 accept
         echo 8 > /proc/sys/net/ipv4/conf/weft/arp_ignore
         ip addr flush dev weft",
    );
    // The resolver depends on none of this, so names resolve at once, without a repair.
    query(&lab, "c1").unwrap();
    lab.assert_ping("c1", "c2");
    query(&lab, "host1").unwrap();
}

#[test]
#[ignore = "needs root"]
fn names_resolve_on_a_host_that_masquerades_container_traffic() {
    let lab = Lab::up("translates", 2, 1, &[]);
    lab.ok("host1", &["weft", "expose"]);
    query(&lab, "c1").unwrap();
    // Somebody flushes all rules and adds a masquerading rule.
    let rules = "nft flush ruleset
         nft add table ip nat
         nft 'add chain ip nat out { type nat hook postrouting priority 90; }'
         nft add rule ip nat out ip daddr != 10.0.0.0/8 masquerade";
    lab.sh("host1", rules);
    eventually("names resolve again", PROPAGATION_TIMEOUT, || query(&lab, "c1"));
    query(&lab, "host1").unwrap();
}

#[test]
#[ignore = "needs root"]
fn the_resolver_coexists_with_a_dns_server_on_the_host_whichever_starts_first() {
    let lab = Lab::bare("twice", 2, 1);
    let first = lab.helper("host1", &["udp-echo", "0.0.0.0:53"]);
    lab.launch(2, &[]);
    let second = lab.helper("host2", &["udp-echo", "0.0.0.0:53"]);
    lab.ok("host1", &["weft", "attach", "--name", "c1", "netns:c1"]);
    lab.ok("host2", &["weft", "attach", "--name", "c2", "netns:c2"]);
    for node in ["c1", "c2", "host1", "host2"] {
        eventually("c2 is known", PROPAGATION_TIMEOUT, || query(&lab, node));
    }
    for server in [first, second] {
        server.end();
    }
}

#[test]
#[ignore = "needs root"]
fn the_resolver_recovers_from_damage_to_its_links_and_keeps_its_mac() {
    let lab = Lab::up("cut", 2, 1, &[]);
    query(&lab, "c1").unwrap();
    let before = cached_resolver_mac(&lab, "c1");
    assert_eq!(before.len(), 17, "{before}");
    for damage in [
        "ip link del $port",
        "ip link set $port down",
        "ip link set $port nomaster",
        "bridge link set dev $port state 0",
        "ip link del $beside",
        "ip addr flush dev $beside",
        "ip route del 169.254.67.83",
    ] {
        let find = "port=$(ip -br link show master weft | grep -o '^weftdns[0-9]*')
                    beside=$(ip route show 169.254.67.83 | grep -o 'weftdns[0-9]*')";
        lab.sh("host1", &format!("{find}\n{damage}"));
        for node in ["c1", "host1"] {
            eventually(damage, PROPAGATION_TIMEOUT, || query(&lab, node));
        }
    }
    // Containers cache the resolver's MAC, so it must stay the same across restarts.
    lab.crash("host1");
    lab.ok("host1", &["weft", "launch"]);
    eventually("a new router answers", PROPAGATION_TIMEOUT, || query(&lab, "c1"));
    assert_eq!(cached_resolver_mac(&lab, "c1"), before);
    eventually("no link of the earlier run is left", PROPAGATION_TIMEOUT, || {
        let left = lab.sh("host1", "ip -br link | grep -c '^weftdns'");
        ensure(left.trim() == "2", left)
    });
}

#[test]
#[ignore = "needs root"]
fn containers_on_another_bridge_of_the_host_can_use_the_resolver() {
    let lab = Lab::up("beside", 2, 1, &[]);
    // c1 gets a second interface on a bridge like Docker's, and reaches the resolver through that.
    lab.sh(
        "host1",
        "ip link add docker0 type bridge
         ip addr add 172.17.0.1/16 dev docker0
         ip link set docker0 up
         echo 1 > /proc/sys/net/ipv4/ip_forward
         ip link add port type veth peer name other
         ip link set port master docker0 up
         ip link set other netns c1 name eth9",
    );
    lab.sh(
        "c1",
        "ip addr add 172.17.0.2/16 dev eth9
         ip link set eth9 up
         ip route replace 169.254.67.83 via 172.17.0.1 src 172.17.0.2",
    );
    query(&lab, "c1").unwrap();
    let masquerade = "nft add table ip nat
         nft 'add chain ip nat out { type nat hook postrouting priority 100; }'
         nft add rule ip nat out ip saddr 172.17.0.0/16 oifname != docker0 masquerade";
    lab.sh("host1", masquerade);
    query(&lab, "c1").unwrap();
}

#[test]
#[ignore = "needs root"]
fn lan_neighbours_can_use_the_resolver_only_while_the_host_forwards() {
    let lab = Lab::bare("strangers", 2, 0);
    lab.sh("host1", "weft launch; weft dns-add 10.32.9.9 --name c2");
    lab.sh("host2", "ip route add 169.254.67.83 via 198.18.0.1");
    let forward = "/proc/sys/net/ipv4/ip_forward";
    lab.sh("host1", &format!("echo 1 > {forward}"));
    eventually("the query is forwarded", PROPAGATION_TIMEOUT, || query(&lab, "host2"));
    lab.sh("host1", &format!("echo 0 > {forward}"));
    query(&lab, "host2").unwrap_err();
}

#[test]
#[ignore = "needs root"]
fn no_frame_of_the_resolver_leaves_its_host() {
    let lab = Lab::up("discreet", 2, 1, &[]);
    let folder = tempfile::tempdir().unwrap();
    let (path, capture_file) = shared_file(&folder, "frames");
    let capture = lab.helper("c2", &["capture", "ethwe", &capture_file]);
    // Both ends ask for each other's MAC.
    query(&lab, "c1").unwrap();
    query(&lab, "c2").unwrap();
    let claims = lab.helper("c1", &["flood", "claims", "ethwe", "169.254.67.83"]);
    for _ in 0..5 {
        lab.assert_ping("c1", "c2");
    }
    claims.end();
    capture.end();

    let resolver = cached_resolver_mac(&lab, "c1").parse::<MacAddr>().unwrap().to_bytes();
    let c1 = lab.mac("c1").to_bytes();
    let captured = fs::read(path).unwrap();
    let mut frames = read_capture(&captured);
    assert_eq!(frames.iter().find(|frame| contains_bytes(frame, &resolver)), None);
    // The resolver of c2's own host has the same address, and may talk to it.
    frames.retain(|frame| frame[6..12] == c1);
    assert!(!frames.is_empty(), "nothing was heard of c1");
    let claim = frames.iter().find(|frame| contains_bytes(frame, &[169, 254, 67, 83]));
    assert_eq!(claim, None, "a container says who the resolver is");
}

#[test]
#[ignore = "needs root"]
fn the_resolver_answers_at_a_configured_listen_address() {
    let lab = Lab::bare("chosen", 2, 1);
    let launch = ["weft", "launch", "--dns-listen-address"];
    // The host's own address, so that its neighbours may ask.
    let own = [&launch[..], &["198.18.0.1:5353"]].concat();
    lab.ok("host1", &own);
    // Another port, as for a DNS server on the host that forwards queries to weft.
    lab.join("host2", &["--dns-listen-address", "169.254.67.83:5353"]);
    lab.ok("host2", &["weft", "attach", "--name", "c2", "netns:c2"]);
    eventually("a neighbour is answered", PROPAGATION_TIMEOUT, || query_at(&lab, "host2", "198.18.0.1/5353"));
    query_at(&lab, "host2", "169.254.67.83/5353").unwrap();
    // Containers cannot name a port.
    query(&lab, "c2").unwrap();
    // Delete the routing rule, as systemd-networkd does with rules that it did not create.
    lab.ok("host1", &["ip", "rule", "del", "priority", "6783"]);
    eventually("the rule for the answers is back", PROPAGATION_TIMEOUT, || {
        let rules = lab.ok("host1", &["ip", "rule"]);
        ensure(rules.contains("from 198.18.0.1 lookup 6783"), rules)
    });
}

#[test]
#[ignore = "needs root"]
fn the_resolver_answers_on_dockers_bridge_address_behind_a_firewall() {
    let lab = Lab::bare("moved", 1, 1);
    lab.sh(
        "host1",
        "sysctl -qw net.ipv4.ip_forward=1
         ip link add docker0 type bridge; ip addr add 172.17.0.1/16 dev docker0; ip link set docker0 up
         ip netns add d1; ip link add d1 type veth peer name eth0 netns d1
         ip link set d1 master docker0 up; ip -n d1 link set eth0 up; ip -n d1 addr add 172.17.0.2/16 dev eth0
         ip -n d1 route add default via 172.17.0.1
         nft add table inet ufw
         nft 'add chain inet ufw in { type filter hook input priority 0; policy drop; }'
         nft add rule inet ufw in ct state established,related accept
         nft add rule inet ufw in iif lo accept",
    );
    lab.ok("host1", &["weft", "launch", "--dns-also-listen", "172.17.0.1"]);
    lab.ok("host1", &["weft", "attach", "--name", "c2", "netns:c1"]);
    let script = QUERY_SCRIPT.replace("ADDRESS", "172.17.0.1/53");
    let query_in_container = ["ip", "netns", "exec", "d1", "bash", "-c", &script];
    eventually("the container has an answer", PROPAGATION_TIMEOUT, || {
        let outcome = lab.exec("host1", &query_in_container);
        ensure(outcome.stdout.contains(ANSWERED), format!("{outcome:?}"))
    });
    query_at(&lab, "host1", "172.17.0.1/53").unwrap();
    // Another server may have the address afterwards.
    lab.ok("host1", &["weft", "stop"]);
    assert!(!lab.sh("host1", "nft list ruleset").contains("weft_asked"));
}
