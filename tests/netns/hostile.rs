//! Strangers on the underlay: noise, replays and forgeries do no harm, and are counted.

use std::collections::BTreeMap;
use std::time::Duration;
use std::{fs, thread};

use serde_json::json;
use support::lab::{Lab, SOON, connections, metrics, shared_file};
use support::tasks::{read_capture, udp_payload};
use support::{Helper, ensure, eventually};
use weft_api::report::{ConnectionState, Known};

use super::policies::apply;

#[test]
fn a_frame_with_the_mac_of_another_hosts_container_does_not_take_its_traffic_over() {
    let lab = Lab::up("steal", 2, 2, &[]);
    let mac = lab.mac("c3");
    lab.pings("c1", "c3", SOON);
    eventually("host1 knows whose it is", SOON, || {
        let macs = lab.report("host1").router.macs;
        let mut known = macs.iter().filter(|known| known.mac == mac);
        let registered = known.any(|known| known.known == Known::Registered);
        ensure(registered, format!("{macs:?}"))
    });
    lab.task("c2", &["frames-as", "ethwe", &mac.to_string(), "3", "10"]);
    let printed = lab.ok("c1", &["weft", "lab", "ping", "--count", "10", "c3"]);
    assert!(printed.contains("10/10 answers"), "{printed}");
}

#[test]
fn a_container_does_not_become_a_peer() {
    let lab = Lab::up("intruder", 2, 1, &[]);
    let exposed = lab.ok("host1", &["weft", "expose"]);
    lab.pings("c1", exposed.trim(), SOON);
    let enters = |place, to: &str| lab.task(place, &["member", "enters", to, "-"]).concat();
    for address in ["169.254.67.83", exposed.trim()] {
        assert_eq!(enters("c1", address), "is none", "{address}");
    }
    // A host does.
    assert_eq!(enters("host2", "host1"), "is a peer");
}

#[test]
fn noise_and_replays_leave_the_router_alive_and_are_counted() {
    let lab = Lab::up("hostile", 3, 1, &["--password", "a-password-for-the-lan"]);
    let folder = tempfile::tempdir().unwrap();
    let (path, text) = shared_file(&folder, "frames");
    let capture = lab.helper("lan", &["capture", "host1", &text]);
    let ping = ["weft", "lab", "ping", "--count", "10", "c1"];
    assert!(lab.ok("c2", &ping).contains("10/10 answers"));
    capture.end();
    let captured = fs::read(path).unwrap();
    let known = read_capture(&captured).iter().filter(|frame| udp_payload(frame, 6783).is_some()).count();
    assert!(known >= 20, "only {known} datagrams to replay");
    let pid = lab.router("host1");
    let before = drops(&lab);

    // Host 3 plays the stranger as well: only its own socket tells it apart.
    let noise = [
        lab.helper("host3", &["udp-noise", "host1", "6783", "20000"]),
        lab.helper("host3", &["udp-replay", "host1", "6783", &text]),
        lab.helper("host3", &["tcp-noise", "host1", "6783", "300"]),
    ];
    while_it_lasts(&lab, noise);

    assert_eq!(lab.router("host1"), pid, "the router was started again");
    let report = lab.report("host1");
    for peer in ["host2", "host3"] {
        let states: Vec<_> = connections(&report, peer).iter().map(|connection| connection.state).collect();
        assert!(states.contains(&ConnectionState::Established), "{report:?}");
    }
    let after = drops(&lab);
    let more = |reason: &str| after[reason] - before[reason];
    assert!(more("malformed_packet") + more("unknown_receiver") > 10_000, "noise is counted: {after:?}");
    // Each datagram for host 1 was sent again as it was, and with bytes changed: with a counter not seen
    // before, only its seal tells it from a true one.
    assert!(more("replayed") + more("too_old") > 10, "{after:?}");
    assert!(more("forged") > 10, "{after:?}");
}

#[test]
fn strangers_do_not_fill_the_disk_through_the_log() {
    let lab = Lab::bare("scribble", 2, 0);
    lab.ok("host1", &["weft", "launch"]);
    let lines = || {
        let count = lab.ok("host1", &["sh", "-c", "wc -l < /var/lib/weft/weft.log"]);
        count.trim().parse::<u64>().unwrap()
    };
    let before = lines();
    let task = ["member", "knocks", "host1", "-", "other", "0"];
    let stranger = lab.helper("host2", &task);
    thread::sleep(Duration::from_secs(10));
    stranger.end();
    let more = lines() - before;
    assert!((1..80).contains(&more), "{more} lines");
}

#[test]
fn what_a_member_says_of_another_peer_does_not_outlive_it() {
    let lab = Lab::bare("ghost", 3, 0);
    let password = "WEFT_PASSWORD=a-password-for-the-lan";
    let launch = |host, peer| lab.ok(host, &["env", password, "weft", "launch", peer]);
    let name = launch("host1", "host2");
    launch("host2", "host1");
    let task = ["member", "lies", "host2", "a-password-for-the-lan", name.trim()];
    let member = lab.helper("host3", &task);
    thread::sleep(Duration::from_secs(5));
    member.end();
    lab.ok("host1", &["weft", "stop"]);
    launch("host1", "host2");
    let add = ["weft", "dns-add", "10.32.9.9", "--name", "late.weft.local"];
    lab.ok("host1", &add);
    eventually("host2 hears of it", SOON * 2, || {
        let found = lab.exec("host2", &["weft", "dns-lookup", "late"]);
        ensure(found.stdout.trim() == "10.32.9.9", format!("{found:?}"))
    });
}

#[test]
fn what_a_member_says_keeps_no_later_change_out_nor_the_member_in() {
    let lab = Lab::bare("spoiler", 3, 0);
    let (password, launch) = ("a-password-for-the-lan", "weft launch --password");
    lab.ok("host1", &["sh", "-c", &format!("{launch} {password}")]);
    lab.ok("host2", &["sh", "-c", &format!("{launch} {password} host1")]);
    let member = lab.helper("host3", &["member", "spoils", "host2", password]);
    eventually("host1 has heard of many passwords", SOON, || {
        let passwords = lab.ok("host1", &["weft", "password", "list"]);
        ensure(passwords.lines().count() == 32, passwords)
    });
    apply(&lab, "host1", &json!({ "podSelector": {} }));
    eventually("host2 has the policy", SOON, || {
        let policies = lab.ok("host2", &["weft", "policy", "list"]);
        ensure(policies.contains("default/p"), policies)
    });
    let refused = lab.exec("host1", &["weft", "password", "add"]);
    assert!(refused.failure(1).contains("32 passwords already"));
    lab.ok("host1", &["weft", "revoke", "host2"]);
    drop(member);
    for known in [password, "spoilt"] {
        let entered = lab.task("host3", &["member", "enters", "host1", known]);
        assert_eq!(entered, ["is none"], "{known}");
    }
}

/// Containers talk on while it is noisy; a ping may get lost where the noise fills a socket.
fn while_it_lasts(lab: &Lab, noise: [Helper; 3]) {
    let ping = ["weft", "lab", "ping", "--count", "20", "c1"];
    let printed = lab.ok("c2", &ping);
    let answered = printed.split(": ").nth(1).unwrap();
    let answered: u32 = answered.split('/').next().unwrap().parse().unwrap();
    assert!(answered >= 15, "{printed}");
    for helper in noise {
        helper.wait();
    }
    lab.ping("c1", "c2").unwrap();
    lab.ping("c3", "c1").unwrap();
}

/// Drops of host 1 by reason, as `/metrics` has them; those of the report agree.
fn drops(lab: &Lab) -> BTreeMap<String, u64> {
    let metrics = metrics(lab, "host1");
    let drops: BTreeMap<_, _> = metrics
        .iter()
        .filter_map(|(name, count)| {
            let reason = name.strip_prefix("weft_drops_total{reason=\"")?;
            Some((reason.strip_suffix("\"}")?.to_owned(), *count))
        })
        .collect();
    for (reason, count) in lab.report("host1").router.drops {
        assert!(count >= drops[&reason], "{reason}: {count}, {drops:?}");
    }
    drops
}
