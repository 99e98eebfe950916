//! Attackers on the underlay: noise, replays and forgeries do no harm, and are counted.

use std::collections::BTreeMap;
use std::time::Duration;
use std::{fs, thread};

use serde_json::json;
use support::lab::{Lab, PROPAGATION_TIMEOUT, connections, metrics, shared_file};
use support::tasks::{read_capture, udp_payload};
use support::{Helper, ensure, eventually};
use weft_api::report::{ConnectionState, Known};

use crate::policy::policies::apply_policy;

#[test]
#[ignore = "needs root"]
fn a_frame_with_the_mac_of_another_hosts_container_does_not_take_its_traffic_over() {
    let lab = Lab::up("steal", 2, 2, &[]);
    let mac = lab.mac("c3");
    lab.wait_for_ping("c1", "c3", PROPAGATION_TIMEOUT);
    eventually("host1 has the MAC as registered", PROPAGATION_TIMEOUT, || {
        let macs = lab.report("host1").router.macs;
        let registered = macs.iter().any(|entry| entry.mac == mac && entry.known == Known::Registered);
        ensure(registered, format!("{macs:?}"))
    });
    lab.task("c2", &["frames-as", "ethwe", &mac.to_string(), "3", "10"]);
    lab.assert_pings("c1", "c3", 10, &[]);
}

#[test]
#[ignore = "needs root"]
fn a_container_cannot_connect_to_its_hosts_router_as_a_peer() {
    let password = "a-password-for-the-lan";
    let lab = Lab::without_certificates("intruder", 2, 1, &["--password", password]);
    let exposed = lab.ok("host1", &["weft", "expose"]);
    lab.wait_for_ping("c1", exposed.trim(), PROPAGATION_TIMEOUT);
    let try_to_join = |node, to: &str| lab.task(node, &["member", "enters", to, password]).concat();
    for address in ["169.254.67.83", exposed.trim()] {
        assert_eq!(try_to_join("c1", address), "is none", "{address}");
    }
    // The same attempt from a host succeeds.
    assert_eq!(try_to_join("host2", "host1"), "is a peer");
}

#[test]
#[ignore = "needs root"]
fn refused_connections_do_not_flood_the_log() {
    let lab = Lab::bare("scribble", 2, 0);
    lab.launch(1, &[]);
    let log_lines = || {
        let count = lab.ok("host1", &["sh", "-c", "wc -l < /var/lib/weft/weft.log"]);
        count.trim().parse::<u64>().unwrap()
    };
    let before = log_lines();
    let task = ["member", "knocks", "host1", "-", "other", "0"];
    let attacker = lab.helper("host2", &task);
    thread::sleep(Duration::from_secs(10));
    attacker.end();
    let new_lines = log_lines() - before;
    assert!((1..80).contains(&new_lines), "{new_lines} lines");
}

#[test]
#[ignore = "needs root"]
fn forged_gossip_about_a_peer_does_not_block_its_updates_after_a_restart() {
    let lab = Lab::bare("ghost", 3, 0);
    let password = "WEFT_PASSWORD=a-password-for-the-lan";
    let launch = |host, peer| lab.ok(host, &["env", password, "weft", "launch", peer]);
    let name = launch("host1", "host2");
    launch("host2", "host1");
    let task = ["member", "lies", "host2", "a-password-for-the-lan", name.trim()];
    let member = lab.helper("host3", &task);
    eventually("host2 has the password that follows the forgery", PROPAGATION_TIMEOUT, || {
        let passwords = lab.ok("host2", &["weft", "password", "list"]);
        ensure(passwords.lines().count() == 2, passwords)
    });
    member.end();
    lab.ok("host1", &["weft", "stop"]);
    launch("host1", "host2");
    let add = ["weft", "dns-add", "10.32.9.9", "--name", "late.weft.local"];
    lab.ok("host1", &add);
    eventually("host2 learns the new name", PROPAGATION_TIMEOUT * 2, || {
        let found = lab.exec("host2", &["weft", "dns-lookup", "late"]);
        ensure(found.stdout.trim() == "10.32.9.9", format!("{found:?}"))
    });
}

#[test]
#[ignore = "needs root"]
fn a_malicious_members_objects_block_neither_later_changes_nor_its_revocation() {
    let lab = Lab::bare("spoiler", 3, 0);
    let password = "a-password-for-the-lan";
    let launch = "weft launch --password";
    lab.ok("host1", &["sh", "-c", &format!("{launch} {password}")]);
    lab.ok("host2", &["sh", "-c", &format!("{launch} {password} host1")]);
    let member = lab.helper("host3", &["member", "spoils", "host2", password]);
    eventually("host1 has received many passwords", PROPAGATION_TIMEOUT, || {
        let passwords = lab.ok("host1", &["weft", "password", "list"]);
        ensure(passwords.lines().count() == 32, passwords)
    });
    apply_policy(&lab, "host1", &json!({ "podSelector": {} }));
    eventually("host2 has the policy", PROPAGATION_TIMEOUT, || {
        let policies = lab.ok("host2", &["weft", "policy", "list"]);
        ensure(policies.contains("default/p"), policies)
    });
    let refused = lab.exec("host1", &["weft", "password", "add"]);
    assert!(refused.failure(1).contains("32 passwords already"));
    lab.ok("host1", &["weft", "host", "revoke", "host2"]);
    drop(member);
    for old_password in [password, "spoilt"] {
        let entered = lab.task("host3", &["member", "enters", "host1", old_password]);
        assert_eq!(entered, ["is none"], "{old_password}");
    }
}

/// Asserts that containers reach each other during and after the noise. A few pings may be lost while the noise fills a
/// socket buffer.
fn ping_during_noise(lab: &Lab, noise: [Helper; 3]) {
    let ping = ["weft", "lab", "ping", "--count", "20", "c1"];
    let stdout = lab.ok("c2", &ping);
    let answered = stdout.split(": ").nth(1).unwrap();
    let answered: u32 = answered.split('/').next().unwrap().parse().unwrap();
    assert!(answered >= 15, "{stdout}");
    for helper in noise {
        helper.wait();
    }
    lab.assert_ping("c1", "c2");
    lab.assert_ping("c3", "c1");
}

/// Returns host1's drop counters by reason from `/metrics`, and asserts that those in its report are no lower.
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

mod timed {
    use super::*;

    #[test]
    #[ignore = "needs root"]
    fn noise_and_replays_leave_the_router_alive_and_are_counted() {
        let lab = Lab::up("hostile", 3, 1, &[]);
        let folder = tempfile::tempdir().unwrap();
        let (path, capture_file) = shared_file(&folder, "frames");
        let capture = lab.helper("lan", &["capture", "host1", &capture_file]);
        lab.assert_pings("c2", "c1", 10, &[]);
        capture.end();
        let captured = fs::read(path).unwrap();
        let datagrams = read_capture(&captured).iter().filter(|frame| udp_payload(frame, 6783).is_some()).count();
        assert!(datagrams >= 20, "only {datagrams} datagrams to replay");
        let pid = lab.router_pid("host1");
        let before = drops(&lab);

        // host3 is also the attacker: only the source port distinguishes the noise from its router's datagrams.
        let noise = [
            lab.helper("host3", &["udp-noise", "host1", "6783", "20000"]),
            lab.helper("host3", &["udp-replay", "host1", "6783", &capture_file]),
            lab.helper("host3", &["tcp-noise", "host1", "6783", "300"]),
        ];
        ping_during_noise(&lab, noise);

        assert_eq!(lab.router_pid("host1"), pid, "the router was started again");
        let report = lab.report("host1");
        for peer in ["host2", "host3"] {
            let states: Vec<_> = connections(&report, peer).iter().map(|connection| connection.state).collect();
            assert!(states.contains(&ConnectionState::Established), "{report:?}");
        }
        let after = drops(&lab);
        let new_drops = |reason: &str| after[reason] - before[reason];
        assert!(new_drops("malformed_packet") + new_drops("unknown_receiver") > 10_000, "noise is counted: {after:?}");
        // Each datagram for host1 was replayed unchanged, and again with altered bytes. An altered datagram with a new
        // counter can be rejected only by its authentication tag.
        assert!(new_drops("replayed") + new_drops("too_old") > 10, "{after:?}");
        assert!(new_drops("forged") > 10, "{after:?}");
    }
}
