//! Peers that do not belong together: refused, with the reason at both ends, and nobody else is harmed.

use support::lab::{Lab, PROPAGATION_TIMEOUT};
use support::{ensure, eventually};
use weft_api::report::{ConnectionState, Encryption};

use crate::paths::underlay::check_established;

const RIGHT_PASSWORD: &str = "WEFT_PASSWORD=a-password-of-the-right-kind";
const WRONG_PASSWORD: &str = "WEFT_PASSWORD=a-password-of-the-wrong-kind";

#[test]
#[ignore = "needs root"]
fn a_peer_with_incompatible_settings_is_refused_and_both_ends_show_the_reason() {
    let lab = Lab::bare("refuse", 3, 1);
    lab.ok("host1", &["env", RIGHT_PASSWORD, "weft", "launch"]);
    lab.ok("host2", &["env", RIGHT_PASSWORD, "weft", "launch", "host1"]);
    for host in ["host1", "host2"] {
        let container = format!("netns:c{}", &host[4..]);
        let name = format!("c{}", &host[4..]);
        lab.ok(host, &["weft", "attach", "--name", &name, &container]);
    }
    lab.wait_for_ping("c1", "c2", PROPAGATION_TIMEOUT);
    let host2 = lab.report("host2").router.name.to_string();
    let cases: [(&str, &[&str], &str); 5] = [
        (WRONG_PASSWORD, &[], "wrong password"),
        ("WEFT_PASSWORD=", &["--no-resume"], "password on one side only: this host has"),
        (RIGHT_PASSWORD, &["--cluster", "other"], "other cluster"),
        (RIGHT_PASSWORD, &["--ipalloc-range", "10.40.0.0/16"], "address ranges differ"),
        (RIGHT_PASSWORD, &["--name", &host2], "name clash"),
    ];
    for (password, flags, reason) in cases {
        assert_refused(&lab, password, flags, reason);
        assert_others_unharmed(&lab);
    }
    // A launch that omits the password of the last launch fails, as may happen in a manual upgrade.
    let forgetful = lab.exec("host3", &["weft", "launch"]);
    assert!(forgetful.failure(1).contains("WEFT_PASSWORD"));
    // The same host is admitted with the right settings.
    lab.ok("host3", &["env", RIGHT_PASSWORD, "weft", "launch", "host1"]);
    eventually("host3 is let in", PROPAGATION_TIMEOUT * 4, || check_established(&lab, "host1", "host3"));
}

/// Launches host3 towards host1 with this password and these flags, and asserts that both ends show `reason` and no
/// connection is established.
fn assert_refused(lab: &Lab, password: &str, flags: &[&str], reason: &str) {
    let launch = ["env", password, "weft", "launch"];
    lab.ok("host3", &[launch.as_slice(), flags, &["host1"]].concat());
    for host in ["host1", "host3"] {
        eventually(&format!("{host} shows {reason:?}"), PROPAGATION_TIMEOUT, || {
            let shown = lab.ok(host, &["weft", "status", "connections"]);
            ensure(shown.lines().any(|line| line.contains("failed") && line.contains(reason)), shown)
        });
    }
    let connections = lab.report("host3").router.connections;
    let is_none_established = connections.iter().all(|connection| connection.state != ConnectionState::Established);
    assert!(is_none_established, "{reason}: let in all the same");
    lab.ok("host3", &["weft", "stop"]);
}

fn assert_others_unharmed(lab: &Lab) {
    check_established(lab, "host1", "host2").unwrap();
    lab.assert_ping("c1", "c2");
}

#[test]
#[ignore = "needs root"]
fn the_password_appears_in_no_command_line_state_file_or_log() {
    let lab = Lab::bare("hidden", 1, 0);
    // The launch command shows the password while it runs, but the router that it leaves behind must not.
    lab.ok("host1", &["weft", "launch", "--password", "seen-by-everybody"]);
    // Some processes exit between the listing and the read.
    let all = "cat /proc/[0-9]*/cmdline || true";
    let processes = lab.ok("host1", &["sh", "-c", all]);
    assert!(processes.contains("launch"), "no router in {processes}");
    assert!(!processes.contains("seen-by-everybody"), "{processes}");
    assert_eq!(lab.report("host1").router.encryption, Encryption::Enabled);
    for file in ["/var/lib/weft/state.json", "/var/lib/weft/weft.log"] {
        let text = lab.ok("host1", &["cat", file]);
        assert!(!text.contains("seen-by-everybody"), "in {file}: {text}");
    }
}
