//! A host that knows the password is revoked for good, and the other hosts lose nothing.

use support::lab::{Lab, PROPAGATION_TIMEOUT};
use support::{Outcome, ensure, eventually};

use super::certificates::RECONNECT_TIMEOUT;
use super::passwords::{assert_no_ping_lost, start_pings};

const OLD_PASSWORD: &str = "WEFT_PASSWORD=the-password-that-everybody-knows";

/// Creates a lab whose hosts are all connected, own addresses, and have the policy `db`.
fn lab_with_policy(name: &str, hosts: u16) -> Lab {
    let lab = Lab::bare(name, hosts, 1);
    for n in 1..=hosts {
        launch(&lab, &format!("host{n}"), OLD_PASSWORD);
    }
    for n in 1..=hosts {
        lab.ok(&format!("host{n}"), &["weft", "attach", &format!("netns:c{n}")]);
    }
    apply(&lab, "host1", "db");
    for n in 1..=hosts {
        let host = format!("host{n}");
        wait_for_policies(&lab, &host, &["db"]);
        eventually("all hosts are connected", PROPAGATION_TIMEOUT, || {
            let shown = lab.ok(&host, &["weft", "status", "connections"]);
            let others = usize::from(hosts - 1);
            ensure(shown.matches("established").count() == others, shown)
        });
    }
    lab
}

fn launch(lab: &Lab, host: &str, password: &str) {
    let init = "--ipalloc-init=consensus=2";
    lab.ok(host, &["env", password, "weft", "launch", init, "host1", "host3"]);
}

fn apply(lab: &Lab, host: &str, name: &str) {
    let spec = r#"{"podSelector": {"matchLabels": {"role": "db"}}}"#;
    let policy = format!(r#"{{"kind": "NetworkPolicy", "metadata": {{"name": "{name}"}}, "spec": {spec}}}"#);
    lab.ok(host, &["sh", "-c", "echo \"$0\" | weft policy apply -", &policy]);
}

#[track_caller]
fn wait_for_policies(lab: &Lab, host: &str, names: &[&str]) {
    eventually(&format!("{host} has the policies {names:?}"), RECONNECT_TIMEOUT, || {
        let listed = lab.ok(host, &["weft", "policy", "list"]);
        let found = listed.split_whitespace().filter_map(|word| word.strip_prefix("default/"));
        ensure(found.eq(names.iter().copied()), &listed)
    });
}

/// Changes policies, services and passwords on the revoked host3.
fn tamper(lab: &Lab) {
    lab.ok("host3", &["weft", "policy", "remove", "db"]);
    apply(lab, "host3", "foreign");
    let service = "weft service add foreign --port 80 --label a=b --address 10.47.0.1/12";
    lab.exec("host3", &["timeout", "2", "sh", "-c", service]);
    lab.ok("host3", &["weft", "password", "add"]);
}

/// Asserts that these hosts have exactly `policies`, and none of the changes of [`tamper`].
#[track_caller]
fn assert_untouched(lab: &Lab, hosts: &[&str], policies: &[&str]) {
    for host in hosts {
        wait_for_policies(lab, host, policies);
        let services = lab.ok(host, &["weft", "service", "list"]);
        assert!(!services.contains("foreign"), "{host}: {services}");
        let passwords = lab.ok(host, &["weft", "password", "list"]);
        assert_eq!(passwords.lines().count(), 1, "{host}: {passwords}");
    }
}

#[test]
#[ignore = "needs root"]
fn a_host_that_learns_late_of_a_revocation_spreads_no_change_of_the_revoked_host() {
    let lab = lab_with_policy("late", 3);
    let drop_control = "add table inet late; add chain inet late in { type filter hook input priority 0; }; \
                add rule inet late in ip saddr 198.18.0.1 meta l4proto tcp drop";
    lab.ok("host2", &["nft", drop_control]);
    let revoke = ["timeout", "-s", "KILL", "2", "weft", "host", "revoke", "host3"];
    assert_eq!(lab.exec("host1", &revoke).stdout.trim().len(), 26);
    tamper(&lab);
    wait_for_policies(&lab, "host2", &["foreign"]);
    apply(&lab, "host2", "own");
    lab.ok("host2", &["nft", "delete table inet late"]);
    assert_untouched(&lab, &["host2", "host1"], &["db", "own"]);
}

mod timed {
    use super::*;

    #[test]
    #[ignore = "needs root"]
    fn a_revocation_prints_a_password_that_the_revoked_host_cannot_spread_and_the_others_lose_no_ping() {
        let lab = Lab::bare("revocation", 4, 1);
        lab.ok("host1", &["env", OLD_PASSWORD, "weft", "launch"]);
        for host in ["host2", "host3", "host4"] {
            lab.ok(host, &["env", OLD_PASSWORD, "weft", "launch", "host1"]);
        }
        for n in 1..=4 {
            let host = format!("host{n}");
            let name = format!("c{n}");
            let target = format!("netns:{name}");
            lab.ok(&host, &["weft", "attach", "--name", &name, &target]);
        }
        lab.wait_for_ping("c1", "c2", PROPAGATION_TIMEOUT);
        lab.wait_for_ping("c4", "c2", PROPAGATION_TIMEOUT);
        let pings = start_pings(&lab);

        let nobody = lab.exec("host1", &["weft", "host", "revoke", "host9"]);
        assert!(nobody.failure(4).contains("no peer is called"));
        let mistyped = lab.exec("host1", &["weft", "host", "revoke", "02:00:00:00:00:99"]);
        assert!(mistyped.failure(4).contains("nobody was revoked"));
        let Outcome { code, stdout, stderr } = lab.exec("host1", &["weft", "host", "revoke", "host4"]);
        assert_eq!(code, Some(0), "{stderr}");
        let new = stdout.trim().to_owned();
        assert_eq!(new.len(), 26, "{stdout}");
        assert!(stderr.contains("the 3 hosts that stay have the new password"), "{stderr}");
        // The command waits only until its own host sees the new password everywhere; host2 may learn that later.
        eventually("host2 knows that all have the new one alone", PROPAGATION_TIMEOUT, || {
            let listed = lab.ok("host2", &["weft", "password", "list"]);
            let by_all = listed.ends_with("accepted by 3 of 3 hosts\n");
            ensure(by_all && listed.lines().count() == 1, listed)
        });
        assert_no_ping_lost(pings);

        // A host that has missed the revocation must not hand its password to the hosts that it still reaches.
        for command in ["password add", "host revoke host3"] {
            let hand_over = format!("echo $0 | weft {command} --password-file /dev/stdin");
            let stderr = lab.exec("host4", &["sh", "-c", &hand_over, &new]).failure(1);
            assert!(stderr.contains("revocation") && stderr.contains("launch"), "{stderr}");
        }

        // The remaining hosts reconnect when launched with either the old or the new password.
        let new = format!("WEFT_PASSWORD={new}");
        for password in [OLD_PASSWORD, &new] {
            lab.ok("host2", &["weft", "stop"]);
            lab.ok("host2", &["env", password, "weft", "launch"]);
            lab.wait_for_ping("c1", "c2", RECONNECT_TIMEOUT);
        }
    }
}
