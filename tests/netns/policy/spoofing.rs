//! While a policy exists, a container cannot send as another one.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, Ipv6Addr};

use serde_json::json;
use support::lab::{Lab, PROPAGATION_TIMEOUT};
use support::tasks::probes::FRAME_MARK;
use support::{ensure, eventually};
use weft_wire::MacAddr;

use super::policies::{apply_policy, selector};

/// The IP protocol number of UDP.
const UDP: u8 = 17;
/// The IP protocol number of ICMPv6.
const ICMPV6: u8 = 58;

/// The source addresses that identify the sender of a frame.
#[derive(Clone, Copy)]
pub(crate) struct Identity {
    pub(crate) mac: MacAddr,
    pub(crate) v4: Ipv4Addr,
    pub(crate) v6: Ipv6Addr,
}

/// Returns the addresses of container `n`. A number above all containers gives addresses that are not registered.
pub(crate) fn container_addresses(n: u8) -> (Ipv4Addr, Ipv6Addr) {
    let v6 = Ipv6Addr::new(0xfd99, 0, 0, 0, 0, 0, 0, n.into());
    ([10, 99, 0, n].into(), v6)
}

/// Builds hex-encoded frames from `own` to `to`, each of which uses one address of `claimed`. The payload of each has
/// `tag` and the frame's kind, one of [`FRAME_KINDS`]. The tag `forged` adds a VLAN-tagged frame.
pub(crate) fn claiming_frames(own: Identity, claimed: Identity, to: Identity, tag: &str) -> Vec<String> {
    let mark = |kind: &str| format!("{FRAME_MARK}{tag} {kind}").into_bytes();
    let mut frames = vec![
        hex_frame(claimed.mac, to.mac, &ipv4_packet(own.v4, to.v4, &udp_datagram(&mark("mac")))),
        hex_frame(own.mac, to.mac, &ipv4_packet(claimed.v4, to.v4, &udp_datagram(&mark("ipv4")))),
        hex_frame(own.mac, to.mac, &ipv6_packet(claimed.v6, to.v6, UDP, &udp_datagram(&mark("ipv6")))),
        hex_frame(own.mac, to.mac, &arp_reply(own.mac, claimed.v4, to, &mark("arp"))),
        hex_frame(
            own.mac,
            to.mac,
            &ipv6_packet(own.v6, to.v6, ICMPV6, &advertisement(claimed.v6, &mark("advertisement"))),
        ),
    ];
    if tag == "forged" {
        let vlan_tags = vec![0x81, 0, 0, 0, 0x81, 0, 0, 0];
        let arp = arp_reply(own.mac, claimed.v4, to, &mark("vlan"));
        frames.push(hex_frame(own.mac, to.mac, &[vlan_tags, arp].concat()));
    }
    frames
}

/// Encodes an Ethernet frame in hex. `body` starts with the ethertype.
fn hex_frame(from: MacAddr, to: MacAddr, body: &[u8]) -> String {
    let frame = [&to.to_bytes()[..], &from.to_bytes(), body].concat();
    let digits: Vec<_> = frame.iter().map(|byte| format!("{byte:02x}")).collect();
    digits.concat()
}

/// Builds a UDP datagram from port 40000 to port 7001, without a checksum.
fn udp_datagram(payload: &[u8]) -> Vec<u8> {
    [&[156, 64, 27, 89, 0, 8 + payload.len() as u8, 0, 0], payload].concat()
}

/// Builds an IPv4 packet around a UDP datagram, preceded by its ethertype.
fn ipv4_packet(from: Ipv4Addr, to: Ipv4Addr, payload: &[u8]) -> Vec<u8> {
    let start = [0x45, 0, 0, 20 + payload.len() as u8, 0, 0, 0, 0, 64, UDP];
    let addresses = [from.octets(), to.octets()].concat();
    let words = start.chunks(2).chain(addresses.chunks(2));
    let sum: u32 = words.map(|word| u32::from(word[0]) << 8 | u32::from(word[1])).sum();
    let checksum = !((sum + (sum >> 16)) as u16);
    [&[8, 0], &start[..], &checksum.to_be_bytes(), &addresses, payload].concat()
}

/// Builds an IPv6 packet, preceded by its ethertype.
fn ipv6_packet(from: Ipv6Addr, to: Ipv6Addr, next_header: u8, payload: &[u8]) -> Vec<u8> {
    let start = [0x86, 0xdd, 0x60, 0, 0, 0, 0, payload.len() as u8, next_header, 255];
    [&start[..], &from.octets(), &to.octets(), payload].concat()
}

/// Builds an ARP reply that maps `addr` to `mac`, preceded by its ethertype and followed by `trailer`.
fn arp_reply(mac: MacAddr, addr: Ipv4Addr, to: Identity, trailer: &[u8]) -> Vec<u8> {
    let sender = [&mac.to_bytes()[..], &addr.octets()].concat();
    let target = [&to.mac.to_bytes()[..], &to.v4.octets()].concat();
    [&[8, 6, 0, 1, 8, 0, 6, 4, 0, 2], &*sender, &target, trailer].concat()
}

/// Builds the ICMPv6 message of a neighbour advertisement for `target`, followed by `trailer`.
fn advertisement(target: Ipv6Addr, trailer: &[u8]) -> Vec<u8> {
    [&[136, 0, 0, 0, 0x20, 0, 0, 0], &target.octets()[..], trailer].concat()
}

/// The kinds of frame that [`claiming_frames`] builds, in order.
pub(crate) const FRAME_KINDS: [&str; 5] = ["mac", "ipv4", "ipv6", "arp", "advertisement"];

#[test]
#[ignore = "needs root"]
fn under_a_policy_a_container_can_route_but_cannot_spoof_another_container() {
    let lab = Lab::bare("spoofing", 2, 3);
    lab.launch(2, &[]);
    lab.make_admin("host2");
    let attach = |n: u8, role: &str| {
        let (v4, v6) = container_addresses(n);
        let host = format!("host{}", n.div_ceil(3));
        let attach = format!("weft attach --label role={role} {v4}/24 {v6}/64 netns:c{n}");
        lab.ok(&host, &["sh", "-c", &attach]);
        let mac = lab.mac(&format!("c{n}"));
        Identity { mac, v4, v6 }
    };
    let [client, near, server] = [(1, "web"), (2, "other"), (3, "db")].map(|(n, role)| attach(n, role));
    let [far, bystander] = [4, 5].map(|n| attach(n, "other"));

    let from_web = json!([{ "from": [{ "podSelector": selector("role", "web") }] }]);
    for host in ["host1", "host2"] {
        apply_policy(&lab, host, &json!({ "podSelector": selector("role", "db"), "ingress": from_web }));
    }
    lab.wait_for_ping("c1", &bystander.v4.to_string(), PROPAGATION_TIMEOUT);

    // The frames of one sender arrive in order, so a forged frame that passed would precede the expected ones.
    let send = |container: &str, frames: Vec<String>| {
        lab.task(container, &["probe", "send", &frames.join(" ")]);
    };
    let labels_for = |tag: &str| BTreeSet::from(FRAME_KINDS.map(|kind| format!("{tag} {kind}")));
    let (v4, v6) = container_addresses(200);
    for (to, container) in [(server, "c3"), (bystander, "c5")] {
        let listener = lab.helper(container, &["probe", "hear"]);
        let receive = |count| -> BTreeSet<String> { (0..count).map(|_| listener.line()).collect() };
        for (own, sender) in [(near, "c2"), (far, "c4")] {
            send(sender, claiming_frames(own, client, to, "forged"));
            let mac = MacAddr::from_bytes([2, 0, 0, 0, 1, own.v4.octets()[3]]);
            let floating = claiming_frames(own, Identity { mac, v4, v6 }, to, "floating");
            // The server's policy denies the three IP datagrams, which do not come from an admitted client.
            let skipped = if container == "c3" { 3 } else { 0 };
            send(sender, floating[skipped..].to_vec());
            let arrived = receive(FRAME_KINDS.len() - skipped);
            assert!(arrived.is_subset(&labels_for("floating")), "{arrived:?}");
        }
        send("c1", claiming_frames(client, client, to, "true"));
        assert_eq!(receive(FRAME_KINDS.len()), labels_for("true"));
    }
    let denied = lab.ok("host2", &["weft", "policy", "denied"]);
    let counted = format!("{} as {} 4 frames", far.v4, client.v4);
    let words = denied.split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(words.contains(&counted), "{denied}");

    // c4 routes between the client and c6, which is in another subnet of another network.
    let other = "weft attach --network blue 10.98.0.4/24 netns:c4; weft attach --network blue 10.98.0.6/24 netns:c6";
    lab.ok("host2", &["sh", "-ec", other]);
    lab.ok("c4", &["sysctl", "-w", "net.ipv4.ip_forward=1"]);
    lab.ok("c1", &["sh", "-c", "ip route add 10.98.0.0/24 via 10.99.0.4"]);
    lab.ok("c6", &["sh", "-c", "ip route add 10.99.0.0/24 via 10.98.0.4"]);
    eventually("the address of c6 is protected", PROPAGATION_TIMEOUT, || {
        let set = lab.ok("host2", &["nft", "list set bridge weft_policy registered_ip"]);
        ensure(set.contains("10.98.0.6"), set)
    });
    lab.wait_for_ping("c1", "10.98.0.6", PROPAGATION_TIMEOUT);
}
