//! The network key is replaced while traffic flows.

use support::lab::{Lab, PROPAGATION_TIMEOUT};

use super::certificates::{RECONNECT_TIMEOUT, launch_and_invite, wait_for_output};
use super::joining::invite;
use super::roster::wait_until_healthy;
use crate::lifecycle::handover::{ALLOW_ALL_POLICY, connection_terminations};

#[test]
#[ignore = "needs root"]
fn a_key_rotation_breaks_no_connection_and_reaches_a_host_that_was_down() {
    let lab = Lab::bare("rotate", 4, 1);
    launch_and_invite(&lab, 4);
    lab.wait_for_ping("c2", "c3", PROPAGATION_TIMEOUT);
    lab.sh("host1", "umask 022; weft admin export >/run/old.key; [ $(stat -c %a /run/old.key) = 600 ]");
    lab.sh(
        "host1",
        "weft attach --name c1 --label app=web netns:c1; weft service add before --port 80 --label app=web",
    );
    lab.crash("host4");
    wait_for_output(&lab, "host2", "weft host list | grep ^host4", "down");
    wait_for_output(&lab, "host3", "weft host list | grep ^host4", "down");
    let terminations_before = ["host2", "host3"].map(|host| connection_terminations(&lab, host));
    let sink = lab.helper("c3", &["flow-serve", "0.0.0.0:7000"]);
    let stream = lab.helper("c2", &["flow", "c3", "7000"]);

    lab.sh("host1", "weft admin rotate; weft service add after --port 80 --label app=web");
    wait_for_output(&lab, "host3", "weft service list", "after");
    let refusal = lab.exec("host1", &["weft", "admin", "unlock", "/run/old.key"]).failure(1);
    assert!(refusal.contains("was replaced"), "{refusal}");
    lab.sh("host4", "weft launch");
    wait_for_output(&lab, "host4", "weft service list | grep -cE '^(before|after)'", "2");
    lab.wait_for_ping("c4", "c2", RECONNECT_TIMEOUT);
    assert_eq!(stream.end(), sink.wait());
    assert_eq!(["host2", "host3"].map(|host| connection_terminations(&lab, host)), terminations_before);
    wait_until_healthy(&lab, "host4");
}

#[test]
#[ignore = "needs root"]
fn a_stolen_network_key_is_replaced_and_a_host_that_missed_the_change_is_reported() {
    let lab = Lab::bare("theft", 3, 1);
    launch_and_invite(&lab, 3);
    lab.wait_for_ping("c2", "c3", PROPAGATION_TIMEOUT);
    let sink = lab.helper("c3", &["flow-serve", "0.0.0.0:7000"]);
    let stream = lab.helper("c2", &["flow", "c3", "7000"]);
    let line = lab.sh("host2", "weft admin recover --replace");
    assert_eq!(lab.sh("host2", "weft admin recover --replace"), line);
    lab.sh("host2", "weft host revoke host1");
    let output = lab.sh("host2", &format!("echo '{ALLOW_ALL_POLICY}' | weft policy apply - 2>&1"));
    assert!(output.contains("host3"), "{output}");
    wait_for_output(&lab, "host3", "weft check --local || true", "host2 does not trust");

    // Only host3 still listens to the stolen key.
    let apply_late = format!("echo '{}' | weft policy apply -", ALLOW_ALL_POLICY.replace("all", "late"));
    lab.sh("host1", &apply_late);
    wait_for_output(&lab, "host3", "weft policy list", "late");
    let said = lab.sh("host3", &format!("exec 2>&1; {line}{line}"));
    assert!(said.contains("default/late will be dropped"), "{said}");
    wait_for_output(&lab, "host3", "weft policy list", "default/all");
    lab.sh("host2", &apply_late);
    wait_until_healthy(&lab, "host3");
    assert_eq!(stream.end(), sink.wait());
}

#[test]
#[ignore = "needs root"]
fn an_old_join_command_still_works_after_a_recovery_and_a_new_one_delivers_the_missed_key() {
    let lab = Lab::bare("boot-line", 3, 1);
    lab.sh("host1", "weft launch");
    let old = invite(&lab, "host1", "--reusable");
    for host in ["host2", "host3"] {
        lab.sh(host, &old);
    }
    wait_for_output(&lab, "host1", "weft host list", "host3");
    lab.sh("host3", "weft stop");
    let line = lab.sh("host1", "weft admin recover --replace");
    lab.sh("host2", &format!("{line}weft stop; {old}"));
    // The invitation is for one host, but neither existing member uses it up.
    let new = invite(&lab, "host1", "");
    lab.sh("host3", &new);
    lab.sh("host2", &new);
    assert!(lab.sh("host1", "weft admin show").contains("for one host"));
    wait_until_healthy(&lab, "host3");
}
