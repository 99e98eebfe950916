//! Hosts without a password join by naming each other, and a network that was open closes at its upgrade.

use serde_json::Value;
use support::lab::{Lab, PROPAGATION_TIMEOUT};
use support::programs::{built, last_release};
use support::{ensure, eventually};

use super::certificates::{RECONNECT_TIMEOUT, wait_for_output};
use super::roster::wait_until_healthy;
use crate::lifecycle::handover::{resolve, start_steady, stop_without_failures};
use crate::paths::underlay::check_established;

#[test]
#[ignore = "needs root"]
fn a_host_waits_until_it_is_named_by_the_printed_line_and_the_network_then_invites() {
    let lab = Lab::bare("named", 4, 1);
    lab.sh("host1", "weft launch --ipalloc-range 10.99.0.0/16; weft attach --name c1 netns:c1");
    let said = lab.sh("host2", "WEFT_PASSWORD= weft launch host1 2>&1");
    assert!(said.contains("on host1, run `weft connect 198.18.0.2`"), "{said}");
    wait_for_output(&lab, "host1", "weft status", "\"host2\" at 198.18.0.2 is waiting to join");
    assert!(lab.sh("host1", "weft check").contains("note: on host1: \"host2\""));
    assert_outside(&lab, "host2");

    lab.sh("host1", "weft connect 198.18.0.2");
    wait_for_output(&lab, "host2", "weft settings || true", "10.99.0.0/16");
    lab.sh("host2", "weft attach --name c2 netns:c2");
    lab.wait_for_ping("c2", "c1", PROPAGATION_TIMEOUT);

    // The third host and the first have never named each other.
    lab.sh("host3", "weft launch");
    let said = lab.sh("host2", "weft connect host3 2>&1");
    assert!(said.contains("on host3, run `weft connect 198.18.0.2`"), "{said}");
    lab.sh("host3", "weft connect host2");
    eventually("host1 admits host3", RECONNECT_TIMEOUT, || check_established(&lab, "host1", "host3"));
    wait_until_healthy(&lab, "host1");

    lab.join("host4", &[]);
    lab.sh("host4", "weft attach --name c4 netns:c4");
    lab.sh("host2", "weft stop; weft launch");
    lab.wait_for_ping("c4", "c2", RECONNECT_TIMEOUT);
    for host in ["host1", "host2", "host3", "host4"] {
        assert_eq!(state(&lab, host)["pairing"], Value::Null, "{host}");
    }
}

#[test]
#[ignore = "needs root"]
fn one_list_suffices_and_a_relaunch_with_it_admits_no_later_holder_of_an_address() {
    let lab = Lab::bare("listed", 3, 0);
    let launch = "weft launch host1 host2 host3";
    for host in ["host1", "host2", "host3"] {
        lab.sh(host, launch);
    }
    wait_for_output(&lab, "host1", "weft check || true", "all is well: 3 hosts, 3 links");
    let shown = lab.sh("host1", "weft debug state show; weft debug report; cat /var/lib/weft/weft.log");
    for password in state(&lab, "host1")["pairing"]["passwords"].as_array().unwrap() {
        assert!(!shown.contains(password.as_str().unwrap()), "{shown}");
    }

    lab.sh("host3", "weft reset");
    lab.sh("host1", &format!("weft host forget host3; weft stop; {launch}"));
    lab.sh("host3", launch);
    wait_for_output(&lab, "host1", "weft status", "if the new one is yours, run `weft connect host3`");
    assert_outside(&lab, "host3");
    lab.sh("host1", "weft connect host3");
    eventually("host2 admits the new host3", RECONNECT_TIMEOUT, || check_established(&lab, "host2", "host3"));
}

/// Only the state files say who belongs to the network, and a host with `--name` has a name that its key does not yield.
#[test]
#[ignore = "needs root and the last release"]
fn open_hosts_that_are_stopped_for_their_upgrade_find_each_other_and_old_targets_admit_nobody() {
    let lab = open_network("stopped", &["host4", "--name 02:00:00:00:00:02 host1", "host1"]);
    for n in [2, 1, 3] {
        let name = if n == 2 { "--name 02:00:00:00:00:02" } else { "" };
        lab.sh(&format!("host{n}"), &format!("weft stop; weft launch {name}"));
        for other in (1..=3).filter(|other| *other != n) {
            let (a, b) = (format!("host{n}"), format!("host{other}"));
            eventually(&format!("{a} and {b} meet"), RECONNECT_TIMEOUT, || check_established(&lab, &a, &b));
        }
    }
    lab.sh("host4", "weft launch host1");
    wait_for_output(&lab, "host1", "weft status", "is waiting to join");
    assert_outside(&lab, "host4");
}

/// Starts three hosts of the last release without a password, each with these arguments and a container.
fn open_network(name: &str, arguments: &[&str; 3]) -> Lab {
    let lab = Lab::bare(name, 4, 1);
    let release = last_release();
    for (n, arguments) in (1..).zip(arguments) {
        lab.sh(&format!("host{n}"), &format!("{release} launch {arguments}"));
    }
    for n in 1..=3 {
        lab.sh(&format!("host{n}"), &format!("{release} attach --name c{n} netns:c{n}"));
    }
    for host in ["host1", "host2", "host3"] {
        eventually("each host has saved its neighbours", PROPAGATION_TIMEOUT * 2, || {
            let known = lab.exec(host, &["cat", "/var/lib/weft/neighbours.json"]).stdout;
            ensure((1..=3).all(|n| known.contains(&format!("198.18.0.{n}:"))), known)
        });
    }
    lab
}

#[track_caller]
fn assert_outside(lab: &Lab, host: &str) {
    let report = lab.report(host);
    assert_eq!(report.router.peers.len(), 1, "{:?}", report.router.peers);
    assert!(state(lab, host)["pairing"]["passwords"].as_array().is_none_or(Vec::is_empty));
}

fn state(lab: &Lab, host: &str) -> Value {
    serde_json::from_str(&lab.sh(host, "cat /var/lib/weft/state.json")).unwrap()
}

mod timed {
    use super::*;

    #[test]
    #[ignore = "needs root and the last release"]
    fn three_open_hosts_are_upgraded_under_traffic_and_then_refuse_a_fourth() {
        let lab = open_network("closing", &["", "host1", "host1"]);
        let release = last_release();
        lab.sh("host2", &format!("{release} service add leftover --label role=db --port 80 --publish 8080:80"));
        let addresses = ["c2", "c3", "c1"].map(|name| resolve(&lab, name));
        let pairs = ["c1", "c2", "c3"].into_iter().zip(&addresses);
        pairs.clone().for_each(|(from, to)| lab.wait_for_ping(from, to, PROPAGATION_TIMEOUT));
        let sink = lab.helper("c3", &["flow-serve", "0.0.0.0:7000"]);
        let stream = lab.helper("c1", &["flow", &addresses[1], "7000"]);
        let pings = pairs.map(|(from, to)| start_steady(&lab, from, "ping", to)).collect();

        let said = lab.sh("host1", &format!("{} restart 2>&1", built()));
        assert!(said.contains("host host2") && said.contains("service leftover"), "{said}");
        let verdict = lab.exec("host1", &["weft", "check"]);
        assert!(verdict.code == Some(1) && verdict.stdout.contains("anybody can still join through"), "{verdict:?}");
        assert!(lab.exec("host1", &["weft", "invite"]).failure(1).contains("still admit anybody"));
        lab.sh("host2", "weft restart");
        lab.sh("host3", "weft restart");
        assert!(lab.sh("host1", "weft restart; weft status").contains("leftover"), "the review outlasts a restart");
        stop_without_failures(pings);
        let sent = stream.end();
        assert_eq!(sink.wait(), sent);

        lab.sh("host4", &format!("{release} launch host1 host2 host3"));
        wait_for_output(&lab, "host4", "weft status", "upgrade it");
        assert_outside(&lab, "host4");
        lab.sh("host4", "weft restart; weft connect host3");
        wait_for_output(&lab, "host3", "weft status", "is waiting to join");
        assert_outside(&lab, "host4");
        let passwords = ["host1", "host2", "host3"].map(|host| state(&lab, host)["pairing"]["passwords"].clone());
        assert!(passwords[0][0].is_string() && passwords.iter().all(|other| *other == passwords[0]), "{passwords:?}");
    }
}
