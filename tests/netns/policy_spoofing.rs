//! While a policy exists, a container cannot send as another one.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, Ipv6Addr};

use serde_json::json;
use support::lab::{Lab, SOON};
use support::tasks::probes::FRAME_MARK;
use support::{ensure, eventually};
use weft_wire::MacAddr;

use super::policies::apply;

/// The addresses by which a frame says who sends it.
#[derive(Clone, Copy)]
pub(super) struct Identity {
    pub(super) mac: MacAddr,
    pub(super) v4: Ipv4Addr,
    pub(super) v6: Ipv6Addr,
}

/// Container `n`, or with a higher number a floating address.
pub(super) fn addresses(n: u8) -> (Ipv4Addr, Ipv6Addr) {
    let v6 = Ipv6Addr::new(0xfd99, 0, 0, 0, 0, 0, 0, n.into());
    ([10, 99, 0, n].into(), v6)
}

/// Frames from `own` to `to`, each with one address of `claimed` and named by that. `tag` precedes the names.
pub(super) fn frames(own: Identity, claimed: Identity, to: Identity, tag: &str) -> Vec<String> {
    let frame = |name: &str, mac: MacAddr, body: &dyn Fn(&[u8]) -> Vec<u8>| {
        let mark = format!("{FRAME_MARK}{tag} {name}");
        let frame = [&to.mac.to_bytes(), &mac.to_bytes(), &*body(mark.as_bytes())].concat();
        let digits: Vec<_> = frame.iter().map(|byte| format!("{byte:02x}")).collect();
        digits.concat()
    };
    let udp = |mark: &[u8]| [&[156, 64, 27, 89, 0, 8 + mark.len() as u8, 0, 0], mark].concat();
    let ipv4 = |from: Ipv4Addr, payload: &[u8]| {
        let start = [0x45, 0, 0, 20 + payload.len() as u8, 0, 0, 0, 0, 64, 17];
        let ends = [from.octets(), to.v4.octets()].concat();
        let words = start.chunks(2).chain(ends.chunks(2));
        let sum: u32 = words.map(|w| u32::from(w[0]) << 8 | u32::from(w[1])).sum();
        let checksum = !((sum + (sum >> 16)) as u16);
        [&[8, 0], &start[..], &checksum.to_be_bytes(), &ends, payload].concat()
    };
    let ipv6 = |from: Ipv6Addr, next: u8, payload: &[u8]| {
        let start = [0x86, 0xdd, 0x60, 0, 0, 0, 0, payload.len() as u8, next, 255];
        [&start[..], &from.octets(), &to.v6.octets(), payload].concat()
    };
    let arp = |mark: &[u8]| {
        let sender = [&own.mac.to_bytes()[..], &claimed.v4.octets()].concat();
        let target = [&to.mac.to_bytes()[..], &to.v4.octets()].concat();
        [&[8, 6, 0, 1, 8, 0, 6, 4, 0, 2], &*sender, &target, mark].concat()
    };
    let advertisement = |mark: &[u8]| {
        let message = [&[136, 0, 0, 0, 0x20, 0, 0, 0], &claimed.v6.octets()[..], mark].concat();
        ipv6(own.v6, 58, &message)
    };
    let mut frames = vec![
        frame("mac", claimed.mac, &|mark| ipv4(own.v4, &udp(mark))),
        frame("ipv4", own.mac, &|mark| ipv4(claimed.v4, &udp(mark))),
        frame("ipv6", own.mac, &|mark| ipv6(claimed.v6, 17, &udp(mark))),
        frame("arp", own.mac, &arp),
        frame("advertisement", own.mac, &advertisement),
    ];
    if tag == "forged" {
        let tagged = |mark: &[u8]| [&[0x81, 0, 0, 0, 0x81, 0, 0, 0], &*arp(mark)].concat();
        frames.push(frame("vlan", own.mac, &tagged));
    }
    frames
}

pub(super) const KINDS: [&str; 5] = ["mac", "ipv4", "ipv6", "arp", "advertisement"];

#[test]
fn a_container_sends_as_itself_and_as_a_router_but_not_as_another() {
    let lab = Lab::bare("spoofing", 2, 3);
    lab.ok("host1", &["weft", "launch"]);
    lab.ok("host2", &["weft", "launch", "host1"]);
    let attach = |n: u8, role: &str| {
        let ((v4, v6), host) = (addresses(n), format!("host{}", n.div_ceil(3)));
        let attach = format!("weft attach --label role={role} {v4}/24 {v6}/64 netns:c{n}");
        lab.ok(&host, &["sh", "-c", &attach]);
        let mac = lab.mac(&format!("c{n}"));
        Identity { mac, v4, v6 }
    };
    let [client, near, server] = [(1, "web"), (2, "other"), (3, "db")].map(|(n, r)| attach(n, r));
    let [far, bystander] = [4, 5].map(|n| attach(n, "other"));
    let role = |role| json!({ "matchLabels": { "role": role } });
    let from_web = json!([{ "from": [{ "podSelector": role("web") }] }]);
    for host in ["host1", "host2"] {
        apply(&lab, host, &json!({ "podSelector": role("db"), "ingress": from_web }));
    }
    lab.pings("c1", &bystander.v4.to_string(), SOON);

    // The frames of one sender arrive in order, so forged ones would precede those that are waited for.
    let send = |place: &str, frames: Vec<String>| {
        lab.task(place, &["probe", "send", &frames.join(" ")]);
    };
    let named = |tag: &str| BTreeSet::from(KINDS.map(|kind| format!("{tag} {kind}")));
    let (v4, v6) = addresses(200);
    for (to, place) in [(server, "c3"), (bystander, "c5")] {
        let hearer = lab.helper(place, &["probe", "hear"]);
        let heard = |count| -> BTreeSet<String> { (0..count).map(|_| hearer.line()).collect() };
        for (own, sender) in [(near, "c2"), (far, "c4")] {
            send(sender, frames(own, client, to, "forged"));
            let mac = MacAddr::from_bytes([2, 0, 0, 0, 1, own.v4.octets()[3]]);
            let floating = frames(own, Identity { mac, v4, v6 }, to, "floating");
            // The server's policy keeps out the datagrams of strangers.
            let skipped = if place == "c3" { 3 } else { 0 };
            send(sender, floating[skipped..].to_vec());
            let arrived = heard(KINDS.len() - skipped);
            assert!(arrived.is_subset(&named("floating")), "{arrived:?}");
        }
        send("c1", frames(client, client, to, "true"));
        assert_eq!(heard(KINDS.len()), named("true"));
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
    eventually("its addresses are guarded", SOON, || {
        let set = lab.ok("host2", &["nft", "list set bridge weft_policy registered_ip"]);
        ensure(set.contains("10.98.0.6"), set)
    });
    lab.pings("c1", "10.98.0.6", SOON);
}
