//! Names in containers, on hosts that have a firewall, a DNS server and settings of their own.

use std::fs;

use support::lab::{Lab, SOON, shared_file};
use support::tasks::read_capture;
use support::{ensure, eventually};
use weft_wire::MacAddr;

/// Asks for the address of c2.weft.local, by bash alone, and prints the reply's code and how many answers it has.
const ASK: &str = r#"
exec 3<>/dev/udp/ADDRESS
printf '\x12\x34\1\0\0\1\0\0\0\0\0\0\2c2\4weft\5local\0\0\1\0\1' >&3
set -- $(timeout 2 dd bs=512 count=1 <&3 2>/dev/null | od -An -v -tu1 -w512)
test "$1 $2" = "18 52" && echo "code $(($4 & 15)), $8 answers"
"#;
const ANSWERED: &str = "code 0, 1 answers";
const RESOLVER: &str = "169.254.67.83/53";

fn ask_at(lab: &Lab, place: &str, address: &str) -> Result<(), String> {
    let script = ASK.replace("ADDRESS", address);
    let outcome = lab.exec(place, &["bash", "-c", &script]);
    ensure(format!("{outcome:?}").contains(ANSWERED), format!("{place}, {address}: {outcome:?}"))
}

fn ask(lab: &Lab, place: &str) -> Result<(), String> {
    ask_at(lab, place, RESOLVER)
}

fn sh(lab: &Lab, place: &str, script: &str) -> String {
    lab.ok(place, &["sh", "-ec", script])
}

/// What a container remembers of the resolver.
fn mac(lab: &Lab, place: &str) -> String {
    let known = sh(lab, place, "ip neigh show 169.254.67.83");
    let mut words = known.split_whitespace().skip_while(|word| *word != "lladdr");
    words.nth(1).unwrap_or_default().to_owned()
}

#[test]
fn names_resolve_on_a_host_that_lets_nothing_in() {
    let lab = Lab::up("deaf", 2, 1, &[]);
    // What is needed from other hosts is all that passes, ARP is answered to nobody, and all addresses of the
    // bridge are gone.
    sh(
        &lab,
        "host1",
        "nft add table inet deaf
         nft 'add chain inet deaf in { type filter hook input priority 0; policy drop; }'
         nft add rule inet deaf in ct state established,related accept
         nft add rule inet deaf in iif lo accept
         nft add rule inet deaf in meta l4proto '{ tcp, udp }' th dport 6783 accept
         echo 8 > /proc/sys/net/ipv4/conf/weft/arp_ignore
         ip addr flush dev weft",
    );
    // There is nothing to be repaired, so names are never gone.
    ask(&lab, "c1").unwrap();
    lab.ping("c1", "c2").unwrap();
    ask(&lab, "host1").unwrap();
}

#[test]
fn names_resolve_on_a_host_that_translates_what_leaves_its_containers() {
    let lab = Lab::up("translates", 2, 1, &[]);
    lab.ok("host1", &["weft", "expose"]);
    ask(&lab, "c1").unwrap();
    // Somebody has all rules made anew, and one of his own among them.
    let rules = "nft flush ruleset
         nft add table ip nat
         nft 'add chain ip nat out { type nat hook postrouting priority 90; }'
         nft add rule ip nat out ip daddr != 10.0.0.0/8 masquerade";
    sh(&lab, "host1", rules);
    eventually("weft has seen it", SOON, || ask(&lab, "c1"));
    ask(&lab, "host1").unwrap();
}

#[test]
fn a_dns_server_of_the_host_and_weft_are_there_together_whichever_comes_first() {
    let lab = Lab::bare("twice", 2, 1);
    let first = lab.helper("host1", &["udp-echo", "0.0.0.0:53"]);
    lab.ok("host1", &["weft", "launch"]);
    lab.ok("host2", &["weft", "launch", "host1"]);
    let second = lab.helper("host2", &["udp-echo", "0.0.0.0:53"]);
    lab.ok("host1", &["weft", "attach", "--name", "c1", "netns:c1"]);
    lab.ok("host2", &["weft", "attach", "--name", "c2", "netns:c2"]);
    for place in ["c1", "c2", "host1", "host2"] {
        eventually("c2 is known", SOON, || ask(&lab, place));
    }
    for server in [first, second] {
        server.end();
    }
}

#[test]
fn the_resolver_is_reached_again_whatever_happens_to_its_links() {
    let lab = Lab::up("cut", 2, 1, &[]);
    ask(&lab, "c1").unwrap();
    let before = mac(&lab, "c1");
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
        sh(&lab, "host1", &format!("{find}\n{damage}"));
        for place in ["c1", "host1"] {
            eventually(damage, SOON, || ask(&lab, place));
        }
    }
    // Containers remember it, so it is the same after restarts, too.
    lab.crash("host1");
    lab.ok("host1", &["weft", "launch"]);
    eventually("a new router answers", SOON, || ask(&lab, "c1"));
    assert_eq!(mac(&lab, "c1"), before);
    eventually("nothing is left of links before", SOON, || {
        let left = sh(&lab, "host1", "ip -br link | grep -c '^weftdns'");
        ensure(left.trim() == "2", left)
    });
}

#[test]
fn containers_on_another_bridge_of_the_host_ask_there_too() {
    let lab = Lab::up("beside", 2, 1, &[]);
    // As on Docker's own bridge: c3 is a container that weft knows nothing of.
    sh(
        &lab,
        "host1",
        "ip link add docker0 type bridge
         ip addr add 172.17.0.1/16 dev docker0
         ip link set docker0 up
         echo 1 > /proc/sys/net/ipv4/ip_forward
         ip link add port type veth peer name other
         ip link set port master docker0 up
         ip link set other netns c1 name eth9",
    );
    sh(
        &lab,
        "c1",
        "ip addr add 172.17.0.2/16 dev eth9
         ip link set eth9 up
         ip route replace 169.254.67.83 via 172.17.0.1 src 172.17.0.2",
    );
    ask(&lab, "c1").unwrap();
    let masquerade = "nft add table ip nat
         nft 'add chain ip nat out { type nat hook postrouting priority 100; }'
         nft add rule ip nat out ip saddr 172.17.0.0/16 oifname != docker0 masquerade";
    sh(&lab, "host1", masquerade);
    ask(&lab, "c1").unwrap();
}

#[test]
fn neighbours_are_served_only_where_the_host_forwards_what_they_send() {
    let lab = Lab::bare("strangers", 2, 0);
    sh(&lab, "host1", "weft launch; weft dns-add 10.32.9.9 --name c2");
    sh(&lab, "host2", "ip route add 169.254.67.83 via 198.18.0.1");
    let forward = "/proc/sys/net/ipv4/ip_forward";
    sh(&lab, "host1", &format!("echo 1 > {forward}"));
    eventually("it is passed on", SOON, || ask(&lab, "host2"));
    sh(&lab, "host1", &format!("echo 0 > {forward}"));
    ask(&lab, "host2").unwrap_err();
}

#[test]
fn no_frame_of_the_resolver_leaves_its_host() {
    let lab = Lab::up("discreet", 2, 1, &[]);
    let folder = tempfile::tempdir().unwrap();
    let (path, text) = shared_file(&folder, "frames");
    let capture = lab.helper("c2", &["capture", "ethwe", &text]);
    // Both ends ask for each other's MAC.
    ask(&lab, "c1").unwrap();
    ask(&lab, "c2").unwrap();
    let claims = lab.helper("c1", &["flood", "claims", "ethwe", "169.254.67.83"]);
    for _ in 0..5 {
        lab.ping("c1", "c2").unwrap();
    }
    claims.end();
    capture.end();
    let has = |frame: &[u8], bytes: &[u8]| frame.windows(bytes.len()).any(|part| part == bytes);
    let resolver = mac(&lab, "c1").parse::<MacAddr>().unwrap().to_bytes();
    let c1 = lab.mac("c1").to_bytes();
    let captured = fs::read(path).unwrap();
    let mut frames = read_capture(&captured);
    assert_eq!(frames.iter().find(|frame| has(frame, &resolver)), None);
    // The resolver of c2's own host has the same address, and may talk to it.
    frames.retain(|frame| frame[6..12] == c1);
    assert!(!frames.is_empty(), "nothing was heard of c1");
    let claim = frames.iter().find(|frame| has(frame, &[169, 254, 67, 83]));
    assert_eq!(claim, None, "a container says who the resolver is");
}

#[test]
fn an_address_that_somebody_chose_is_served_as_ever() {
    let lab = Lab::bare("chosen", 2, 1);
    let launch = ["weft", "launch", "--dns-listen-address"];
    // The host's own address, so that its neighbours may ask.
    let own = [&launch[..], &["198.18.0.1:5353"]].concat();
    lab.ok("host1", &own);
    // Another port, for a DNS server of the host that passes questions on.
    let port = [&launch[..], &["169.254.67.83:5353", "host1"]].concat();
    lab.ok("host2", &port);
    lab.ok("host2", &["weft", "attach", "--name", "c2", "netns:c2"]);
    eventually("a neighbour is answered", SOON, || ask_at(&lab, "host2", "198.18.0.1/5353"));
    ask_at(&lab, "host2", "169.254.67.83/5353").unwrap();
    // Containers cannot name a port.
    ask(&lab, "c2").unwrap();
    // As systemd-networkd does with rules that it did not make.
    lab.ok("host1", &["ip", "rule", "del", "priority", "6783"]);
    eventually("the rule for the answers is back", SOON, || {
        let rules = lab.ok("host1", &["ip", "rule"]);
        ensure(rules.contains("from 198.18.0.1 lookup 6783"), rules)
    });
}

#[test]
fn names_resolve_where_weave_nets_containers_ask_behind_a_firewall() {
    let lab = Lab::bare("moved", 1, 1);
    sh(
        &lab,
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
    let script = ASK.replace("ADDRESS", "172.17.0.1/53");
    let ask = ["ip", "netns", "exec", "d1", "bash", "-c", &script];
    eventually("the container has an answer", SOON, || {
        let outcome = lab.exec("host1", &ask);
        ensure(outcome.stdout.contains(ANSWERED), format!("{outcome:?}"))
    });
    ask_at(&lab, "host1", "172.17.0.1/53").unwrap();
    // Another server may have the address afterwards.
    lab.ok("host1", &["weft", "stop"]);
    assert!(!sh(&lab, "host1", "nft list ruleset").contains("weft_asked"));
}
