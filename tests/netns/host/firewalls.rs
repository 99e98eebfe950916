//! Hosts whose firewalls filter incoming and forwarded packets.

use std::time::Duration;

use support::lab::{Lab, PROPAGATION_TIMEOUT};
use support::{ensure, eventually};

/// A script that creates a container on Docker's bridge, with the rules that dockerd writes for it.
const DOCKER: &str = "
sysctl -qw net.ipv4.ip_forward=1
ip link add docker0 type bridge; ip addr add 172.17.0.1/16 dev docker0; ip link set docker0 up
ip netns add d1; ip link add d1 type veth peer name eth0 netns d1
ip link set d1 master docker0 up; ip -n d1 link set eth0 up; ip -n d1 addr add 172.17.0.2/16 dev eth0
ip -n d1 route add default via 172.17.0.1
iptables -P FORWARD DROP
iptables -N DOCKER-USER; iptables -A DOCKER-USER -j RETURN; iptables -A FORWARD -j DOCKER-USER
iptables -A FORWARD -o docker0 -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
iptables -A FORWARD -i docker0 ! -o docker0 -j ACCEPT
iptables -t nat -A POSTROUTING -s 172.17.0.0/16 ! -o docker0 -j MASQUERADE
";

/// Returns a host's IPv4 address on the LAN, without its prefix length.
pub(crate) fn lan_address(lab: &Lab, host: &str) -> String {
    let shown = lab.ok(host, &["ip", "-o", "-4", "addr", "show", "dev", "eth0"]);
    let cidr = shown.split_whitespace().nth(3).unwrap();
    let (address, _) = cidr.split_once('/').unwrap();
    address.to_owned()
}

#[test]
#[ignore = "needs root"]
fn an_exposed_host_is_open_to_the_outside_and_shut_to_dockers_bridge() {
    let lab = Lab::up("outside", 2, 1, &[]);
    lab.ok("host1", &["sh", "-ec", DOCKER]);
    lab.ok("host1", &["weft", "attach", "10.2.2.34/24", "netns:c1"]);
    lab.ok("host1", &["weft", "expose", "10.2.2.101/24"]);
    lab.wait_for_ping("host1", "10.2.2.34", PROPAGATION_TIMEOUT);

    // Outbound: the container's default route is the exposed address, and the host masquerades.
    let outside = &lan_address(&lab, "host2");
    let route = "ip route replace default via 10.2.2.101";
    lab.ok("c1", &["sh", "-ec", route]);
    lab.wait_for_ping("c1", outside, PROPAGATION_TIMEOUT);

    // Inbound: the host translates an address to the container's.
    let publish = "iptables -t nat -A PREROUTING -d 192.0.2.80 -j DNAT --to-destination 10.2.2.34";
    lab.ok("host1", &["sh", "-ec", publish]);
    let host = lan_address(&lab, "host1");
    lab.ok("host2", &["ip", "route", "add", "192.0.2.80", "via", &host]);
    lab.wait_for_ping("host2", "192.0.2.80", PROPAGATION_TIMEOUT);

    // A container on Docker's bridge reaches the outside, but not the overlay.
    let ping = ["ip", "netns", "exec", "d1", "weft", "lab", "ping"];
    let refused = lab.exec("host1", &[&ping[..], &["10.2.2.34"]].concat());
    assert_ne!(refused.code, Some(0), "{refused:?}");
    lab.ok("host1", &[&ping[..], &[outside.as_str()]].concat());

    lab.ok("host1", &["weft", "hide", "10.2.2.101/24"]);
    eventually("no rule for it is left", PROPAGATION_TIMEOUT, || {
        let rules = lab.ok("host1", &["sh", "-c", "nft list ruleset; iptables -S"]);
        ensure(!rules.contains("weft_expose") && !rules.contains("-i weft -m"), rules)
    });
}

#[test]
#[ignore = "needs root"]
fn a_bridge_with_read_only_sysctls_still_drops_router_advertisements() {
    let lab = Lab::bare("sealed", 1, 1);
    // As under Docker's AppArmor profile, the settings can be read but not written.
    let launch = "mount --bind /proc/sys /proc/sys; mount -o remount,bind,ro /proc/sys; weft launch";
    lab.ok("host1", &["unshare", "-m", "sh", "-ec", launch]);
    eventually("router advertisements are dropped", PROPAGATION_TIMEOUT, || {
        let rules = lab.ok("host1", &["nft", "list", "ruleset"]);
        ensure(rules.contains("nd-router-advert drop"), rules)
    });
    let status = lab.ok("host1", &["weft", "status"]);
    assert!(!status.contains("router advertisements"), "{status}");
    lab.ok("host1", &["weft", "attach", "netns:c1"]);
}

/// A script that imitates firewalld 2 and later: no other program may change its table, and `firewall-cmd` assigns
/// zones, after `$DELAY` seconds.
const FIREWALLD: &str = r#"
sysctl -qw net.bridge.bridge-nf-call-iptables=1
mkdir -p /run/tools
cat >/run/tools/firewall-cmd <<'TOOL'
#!/bin/sh
case "$*" in
  --get-zone-of-interface=weft) cat /run/zone 2>/dev/null || exit 2 ;;
  '--zone=trusted --add-interface=weft') sleep $DELAY; echo trusted >/run/zone ;;
  *) exit 1 ;;
esac
TOOL
chmod +x /run/tools/firewall-cmd
(echo 'add table inet firewalld { flags owner; }'
 echo 'add chain inet firewalld f { type filter hook forward priority 0; policy drop; }'
 exec sleep 300) | setsid nft -i &
until nft list chains | grep -q 'policy drop'; do sleep 0.1; done
"#;

#[test]
#[ignore = "needs root and br_netfilter"]
fn a_firewalld_that_owns_its_table_is_asked_to_trust_the_bridge() {
    trust_the_bridge("firewalld", Duration::ZERO);
}

#[test]
#[ignore = "needs root and br_netfilter"]
fn a_slow_firewall_cmd_is_left_to_finish() {
    trust_the_bridge("slow-firewalld", Duration::from_secs(12));
}

fn trust_the_bridge(name: &str, delay: Duration) {
    let lab = Lab::bare(name, 1, 1);
    let set_up = format!("exec >/dev/null 2>&1\n{FIREWALLD}");
    lab.ok("host1", &["sh", "-ec", &set_up]);
    lab.sh("host1", &format!("DELAY={} PATH=/run/tools:$PATH weft launch", delay.as_secs()));
    eventually("the bridge is in the zone", PROPAGATION_TIMEOUT + delay, || {
        let zone = lab.exec("host1", &["cat", "/run/zone"]);
        ensure(zone.stdout == "trusted\n", format!("{zone:?}"))
    });
    eventually("nothing is warned of", PROPAGATION_TIMEOUT, || {
        let status = lab.ok("host1", &["weft", "status"]);
        ensure(!status.contains("firewalld"), status)
    });
}
