//! The roster lists the hosts of a network; certificates are revoked, or end with a reset.

use support::lab::{Lab, PROPAGATION_TIMEOUT, metrics};
use support::{ensure, eventually};

use super::certificates::{RECONNECT_TIMEOUT, launch_and_invite, wait_for_output};
use super::joining::{attach_container, invite};

/// A script that prints the name, state, role, key and invitation of each listed host.
const LIST_HOSTS: &str = "weft host list | awk '/^host/ { print $1, $2, $(NF-2), $(NF-1), $NF }'";

/// Waits until both `weft check` and `weft check --local` succeed on a host.
#[track_caller]
pub(super) fn wait_until_healthy(lab: &Lab, host: &str) {
    eventually(&format!("all is well on {host}"), RECONNECT_TIMEOUT, || {
        let outcome = lab.exec(host, &["sh", "-c", "weft check && weft check --local"]);
        ensure(outcome.code == Some(0), outcome.stdout)
    });
}

/// Returns the id of the open invitation that host1 lists.
fn open_invitation(lab: &Lab) -> String {
    lab.sh("host1", "weft admin show | awk '/^Invitation/ { print $2 }'").trim().to_owned()
}

#[test]
#[ignore = "needs root"]
fn a_removed_host_stays_listed_and_its_revocation_can_be_repeated_and_lifted() {
    let lab = Lab::bare("roster", 3, 1);
    launch_and_invite(&lab, 3);
    let id = open_invitation(&lab);
    lab.crash("host3");
    wait_for_output(&lab, "host1", "weft host list", "has been down for");
    wait_for_output(&lab, "host1", "weft host remove host3 2>&1 || true", "is still valid");
    lab.sh("host1", "weft stop; weft launch");
    let expected = format!("host1 self admin yes -\nhost2 up member - {id}\nhost3 down member - {id}\n");
    wait_for_output(&lab, "host1", LIST_HOSTS, &expected);
    assert_eq!(metrics(&lab, "host1")[r#"weft_roster_hosts{role="member"}"#], 2);

    for command in ["host revoke host3", "admin add host2", "admin init", "admin lock"] {
        lab.sh("host1", &format!("weft {command}; weft {command}"));
    }
    wait_for_output(&lab, "host2", "weft admin show | grep This", "admin");
    assert!(lab.exec("host2", &["weft", "host", "revoke", "host1"]).failure(1).contains("needs the network key"));
    assert!(lab.sh("host1", "weft host revoke 02:00:00:00:00:09 2>&1").contains("does not list"));
    lab.sh("host3", "weft launch");
    wait_for_output(&lab, "host3", "weft debug connections", "was revoked");
    assert!(!lab.sh("host1", LIST_HOSTS).contains("host3"));
    wait_for_output(&lab, "host2", "weft admin show | grep Revoked", "host3");
    assert!(lab.exec("host3", &["sh", "-c", &invite(&lab, "host1", "")]).failure(1).contains("weft reset"));

    lab.sh("host1", "weft admin remove host2; weft admin remove host2; weft host revoke --undo host3");
    wait_for_output(&lab, "host2", "weft admin show | grep This", "member");
    lab.sh("host3", "weft host connect host1");
    lab.wait_for_ping("c3", "c2", RECONNECT_TIMEOUT);
}

#[test]
#[ignore = "needs root"]
fn cancelling_a_leaked_invitation_revokes_the_hosts_that_used_it() {
    let lab = Lab::bare("leak", 4, 1);
    lab.sh("host1", "weft launch");
    lab.sh("host2", &invite(&lab, "host1", ""));
    let leaked = invite(&lab, "host1", "--reusable");
    lab.sh("host3", &leaked);
    attach_container(&lab, 2);
    attach_container(&lab, 3);
    lab.wait_for_ping("c3", "c2", PROPAGATION_TIMEOUT);
    let cancel = format!("weft invite --cancel {} --revoke 2>&1", open_invitation(&lab));
    assert!(lab.sh("host1", &cancel).contains("revoked: host3"));
    lab.sh("host1", &cancel);
    assert!(lab.exec("host4", &["sh", "-c", &leaked]).failure(1).contains("was cancelled"));
    wait_until_healthy(&lab, "host2");
    lab.assert_blocked("c3", &lab.address("c2"));
}

#[test]
#[ignore = "needs root"]
fn a_reset_ends_the_hosts_certificate_but_keeps_the_network_key() {
    let lab = Lab::bare("retire", 4, 1);
    launch_and_invite(&lab, 4);
    let output = lab.sh("host4", "cp /var/lib/weft/state.json /run/backup; weft reset 2>&1");
    assert!(output.contains("certificate has ended"), "{output}");
    wait_until_healthy(&lab, "host1");
    lab.sh("host4", "mkdir -m 700 /var/lib/weft; cp /run/backup /var/lib/weft/state.json; weft launch");
    wait_for_output(&lab, "host4", "weft debug connections", "was revoked");
    lab.sh("host4", "weft stop");

    let output = lab.sh("host1", "weft reset 2>&1");
    assert!(output.contains("certificate has ended") && output.contains("/var/lib/weft/network.key"), "{output}");
    wait_for_output(&lab, "host2", "weft check || true", "no admin host is left");
    let key = lab.sh("host1", "[ $(stat -c %a /var/lib/weft/network.key) = 600 ] && cat /var/lib/weft/network.key");
    lab.sh("host2", &format!("printf '# ours\\n\"{}\"' | weft admin unlock --keep -", key.trim()));
    // No warning remains about host1, which invited both remaining hosts.
    wait_until_healthy(&lab, "host3");
    lab.sh("host1", &invite(&lab, "host2", ""));
    attach_container(&lab, 1);
    lab.wait_for_ping("c1", "c3", RECONNECT_TIMEOUT);
}

#[test]
#[ignore = "needs root"]
fn ephemeral_hosts_are_not_electors_and_their_loss_is_no_fault() {
    let lab = Lab::bare("ephemeral", 5, 1);
    lab.sh("host1", "weft launch");
    let line = invite(&lab, "host1", "--reusable --ephemeral");
    for n in 2..=4 {
        lab.sh(&format!("host{n}"), &line);
    }
    for n in 1..=4 {
        attach_container(&lab, n);
    }
    lab.wait_for_ping("c2", "c4", RECONNECT_TIMEOUT);
    lab.crash("host2");
    lab.crash("host3");
    lab.sh("host4", "weft reset; [ ! -e /run/weft/weft.invitation ]");
    lab.sh("host5", &line);
    attach_container(&lab, 5);
    lab.wait_for_ping("c5", "c1", RECONNECT_TIMEOUT);
    assert_eq!(lab.report("host5").ipam.unwrap().electors.len(), 1);
    wait_until_healthy(&lab, "host1");
    let hosts = "weft host list | awk '/^host/ { printf \"%s %s, \", $1, $(NF-2) }'";
    wait_for_output(&lab, "host1", hosts, "host1 admin, host2 ephemeral, host3 ephemeral, host5 ephemeral, ");
}
