//! The password of a network is replaced while it runs, and nobody is cut off.

use std::process::{Child, Stdio};

use support::lab::{Lab, PROPAGATION_TIMEOUT};
use support::{ensure, eventually};

use super::certificates::RECONNECT_TIMEOUT;
use crate::load::{HOSTS, Load};

const OLD_PASSWORD: &str = "WEFT_PASSWORD=the-password-of-the-first-day";

/// Starts 60 pings from c1 to c2 in the background, for [`assert_no_ping_lost`].
pub(super) fn start_pings(lab: &Lab) -> Child {
    let script = "for n in $(seq 60); do weft lab ping c2 || echo lost; sleep 0.1; done";
    lab.command("c1", &["sh", "-c", script]).stdout(Stdio::piped()).spawn().unwrap()
}

/// Waits for the pings of [`start_pings`], and asserts that all were answered.
#[track_caller]
pub(super) fn assert_no_ping_lost(pings: Child) {
    let stdout = String::from_utf8(pings.wait_with_output().unwrap().stdout).unwrap();
    assert!(!stdout.contains("lost"), "{stdout}");
}

mod timed {
    use super::*;

    #[test]
    #[ignore = "needs root"]
    fn a_password_is_rotated_under_traffic() {
        let lab = Lab::bare("rotated", HOSTS, 1);
        for n in 1..=HOSTS {
            lab.ok(&format!("host{n}"), &["env", OLD_PASSWORD, "weft", "launch", "host1"]);
        }
        let load = Load::start(&lab, "weft");
        let list = |host: &str| lab.ok(host, &["weft", "password", "list"]);
        let wait_until_all_accept = |count: usize| {
            for n in 1..=HOSTS {
                eventually("all hosts accept the same passwords", PROPAGATION_TIMEOUT, || {
                    let listed = list(&format!("host{n}"));
                    let by_all = listed.matches("accepted by 5 of 5 hosts").count();
                    ensure([by_all, listed.lines().count()] == [count; 2], listed)
                });
            }
        };
        wait_until_all_accept(1);
        let old = list("host1").split(' ').next().unwrap().to_owned();
        lab.ok("host2", &["weft", "password", "add"]);
        wait_until_all_accept(2);
        lab.ok("host4", &["weft", "password", "remove", &old]);
        wait_until_all_accept(1);
        assert!(!list("host5").contains(&old));
        load.stop_and_verify();
    }

    #[test]
    #[ignore = "needs root"]
    fn a_password_is_replaced_under_pings_and_a_host_that_was_away_comes_back() {
        let lab = Lab::bare("rotation", 3, 1);
        lab.ok("host1", &["env", OLD_PASSWORD, "weft", "launch"]);
        for host in ["host2", "host3"] {
            lab.ok(host, &["env", OLD_PASSWORD, "weft", "launch", "host1"]);
        }
        for (host, container) in [("host1", "c1"), ("host2", "c2"), ("host3", "c3")] {
            let target = format!("netns:{container}");
            lab.ok(host, &["weft", "attach", "--name", container, &target]);
        }
        lab.wait_for_ping("c1", "c2", PROPAGATION_TIMEOUT);
        let pings = start_pings(&lab);

        lab.ok("host3", &["weft", "stop"]);
        let new = lab.ok("host2", &["weft", "password", "add"]);
        let new = format!("WEFT_PASSWORD={}", new.trim());
        eventually("both hosts accept both", PROPAGATION_TIMEOUT, || {
            let listed = lab.ok("host1", &["weft", "password", "list"]);
            let all = listed.lines().filter(|line| line.ends_with("accepted by 2 of 3 hosts; host3 is down"));
            ensure(all.count() == 2, listed)
        });
        // host3 knows only the old password, and learns the new one when it reconnects.
        lab.ok("host3", &["env", OLD_PASSWORD, "weft", "launch"]);
        lab.wait_for_ping("c1", "c3", RECONNECT_TIMEOUT);
        let listed = eventually("the third one knows both", PROPAGATION_TIMEOUT, || {
            let listed = lab.ok("host3", &["weft", "password", "list"]);
            ensure(listed.lines().count() == 2, &listed)?;
            Ok::<_, String>(listed)
        });

        let mut ids = listed.lines().filter_map(|line| line.split(' ').next());
        let first = ids.next().unwrap();
        let removed = lab.exec("host1", &["weft", "password", "remove", first]);
        assert_eq!(removed.code, Some(0), "{removed:?}");
        let left = ids.find(|id| *id != first).unwrap();
        let only = lab.exec("host1", &["weft", "password", "remove", left]).failure(1);
        assert!(only.contains("it is the only one"), "{only}");
        assert_no_ping_lost(pings);

        // Whichever password was removed, a host that is launched with it uses the remaining one.
        for password in [OLD_PASSWORD, &new] {
            lab.ok("host2", &["weft", "stop"]);
            lab.ok("host2", &["env", password, "weft", "launch"]);
            lab.wait_for_ping("c1", "c2", RECONNECT_TIMEOUT);
        }
    }
}
