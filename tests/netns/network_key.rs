//! The network key is replaced while traffic flows.

use support::lab::{Lab, SOON};

use super::certificates::{BACK, comes_to_show, invited};
use super::handover::{POLICY, sh, terminations};
use super::joining::invite;
use super::roster::comes_to_be_well;

#[test]
fn a_rotation_breaks_no_connection_and_a_host_that_was_down_follows() {
    let lab = Lab::bare("rotate", 4, 1);
    invited(&lab, 4);
    lab.pings("c2", "c3", SOON);
    sh(&lab, "host1", "umask 022; weft admin export >/run/old.key; [ $(stat -c %a /run/old.key) = 600 ]");
    sh(&lab, "host1", "weft service add before --port 80 --label app=web");
    lab.crash("host4");
    comes_to_show(&lab, "host2", "weft host list | grep ^host4", "down");
    comes_to_show(&lab, "host3", "weft host list | grep ^host4", "down");
    let ended = ["host2", "host3"].map(|host| terminations(&lab, host));
    let (sink, stream) = (lab.helper("c3", &["flow-serve", "0.0.0.0:7000"]), lab.helper("c2", &["flow", "c3", "7000"]));

    sh(&lab, "host1", "weft admin rotate; weft service add after --port 80 --label app=web");
    comes_to_show(&lab, "host3", "weft service list", "after");
    let refusal = lab.exec("host1", &["weft", "admin", "unlock", "/run/old.key"]).failure(1);
    assert!(refusal.contains("was replaced"), "{refusal}");
    sh(&lab, "host4", "weft launch");
    comes_to_show(&lab, "host4", "weft service list | grep -cE '^(before|after)'", "2");
    lab.pings("c4", "c2", BACK);
    assert_eq!(stream.end(), sink.wait());
    assert_eq!(["host2", "host3"].map(|host| terminations(&lab, host)), ended);
    comes_to_be_well(&lab, "host4");
}

#[test]
fn a_stolen_key_is_replaced_and_a_host_that_has_missed_that_is_named_on_both_sides() {
    let lab = Lab::bare("theft", 4, 1);
    invited(&lab, 3);
    lab.pings("c2", "c3", SOON);
    let (sink, stream) = (lab.helper("c3", &["flow-serve", "0.0.0.0:7000"]), lab.helper("c2", &["flow", "c3", "7000"]));
    let line = sh(&lab, "host2", "weft admin recover --replace");
    assert_eq!(sh(&lab, "host2", "weft admin recover --replace"), line);
    sh(&lab, "host2", "weft host revoke host1");
    let said = sh(&lab, "host2", &format!("echo '{POLICY}' | weft policy apply - 2>&1"));
    assert!(said.contains("host3"), "{said}");
    comes_to_show(&lab, "host3", "weft check --local || true", "host2 does not trust");

    sh(&lab, "host3", &format!("{line}{line}"));
    comes_to_show(&lab, "host3", "weft policy list", "all");
    comes_to_be_well(&lab, "host3");
    // The thief still invites, but only into a network of its own.
    sh(&lab, "host4", &format!("{} host2", invite(&lab, "host1", "")));
    comes_to_show(&lab, "host4", "weft debug connections", "does not count");
    assert_eq!(stream.end(), sink.wait());
}

#[test]
fn the_line_of_a_boot_script_outlasts_a_recovery_and_a_new_line_brings_a_missed_key() {
    let lab = Lab::bare("boot-line", 3, 1);
    sh(&lab, "host1", "weft launch");
    let old = invite(&lab, "host1", "--reusable");
    for host in ["host2", "host3"] {
        sh(&lab, host, &old);
    }
    comes_to_show(&lab, "host1", "weft host list", "host3");
    sh(&lab, "host3", "weft stop");
    let line = sh(&lab, "host1", "weft admin recover --replace");
    sh(&lab, "host2", &format!("{line}weft stop; {old}"));
    // It is valid once, and neither host uses it up.
    let new = invite(&lab, "host1", "");
    sh(&lab, "host3", &new);
    sh(&lab, "host2", &new);
    assert!(sh(&lab, "host1", "weft admin show").contains("for one host"));
    comes_to_be_well(&lab, "host3");
}
