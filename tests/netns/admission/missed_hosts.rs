//! A command that changes the whole network names the hosts on which it has no effect.

use support::lab::{Lab, PROPAGATION_TIMEOUT};
use support::{ensure, eventually};

const PASSWORD: &str = "WEFT_PASSWORD=the-password-of-the-first-day";

/// Runs a command on host1, and asserts that it succeeds and prints `expected` on stderr.
fn assert_warns(lab: &Lab, command: &str, expected: &str) {
    let outcome = lab.exec("host1", &["sh", "-c", command]);
    assert_eq!(outcome.code, Some(0), "{command}: {outcome:?}");
    assert!(outcome.stderr.contains(expected), "{command}: {outcome:?}");
}

fn assert_all_changes_warn(lab: &Lab, expected: &str) {
    for command in [
        r#"echo '{"kind": "NetworkPolicy", "metadata": {"name": "deny"}, "spec": {"podSelector": {}}}' | weft policy apply -"#,
        "weft policy remove deny",
        "weft service add web --port 80 --label app=web",
        "weft service remove web",
        "weft gateway add office --to 10.9.0.0/16 --host host1",
        "weft gateway remove office",
        "weft password add",
    ] {
        assert_warns(lab, command, expected);
    }
}

#[test]
#[ignore = "needs root"]
fn a_network_wide_change_names_a_host_that_is_down() {
    let lab = Lab::bare("missed-down", 4, 1);
    for n in 1..=4 {
        let launch = ["env", PASSWORD, "weft", "launch", "--ipalloc-init=consensus=4", "host1"];
        lab.ok(&format!("host{n}"), &launch);
    }
    lab.ok("host1", &["weft", "attach", "netns:c1"]);
    let wait_for_list = |suffix: &str| {
        eventually("the list counts all hosts", PROPAGATION_TIMEOUT, || {
            let listed = lab.ok("host1", &["weft", "password", "list"]);
            ensure(listed.lines().all(|line| line.ends_with(suffix)), &listed).map(|()| listed)
        })
    };
    let old = wait_for_list("4 of 4 hosts").split(' ').next().unwrap().to_owned();
    lab.ok("host4", &["weft", "stop"]);
    wait_for_list("3 of 4 hosts; host4 is down");
    assert_all_changes_warn(&lab, "host4 is not reached");
    wait_for_list("3 of 4 hosts; host4 is down");
    assert_warns(&lab, &format!("weft password remove {old}"), "host4 is down");

    let on_terminal = "echo n | script -qec 'weft host revoke host3' /dev/null";
    let declined = lab.exec("host1", &["sh", "-c", on_terminal]);
    assert!(declined.stdout.contains("nothing was changed"), "{declined:?}");
    assert_warns(&lab, "weft host revoke host3", "weft: host4 is down: ");
}
