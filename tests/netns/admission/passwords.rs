//! The password of a network is replaced while it runs, and nobody is cut off.

use std::process::{Child, Stdio};

use support::lab::{Lab, PROPAGATION_TIMEOUT};
use support::{ensure, eventually};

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
        lab.sh("host2", "weft dns add --name c2 netns:c2");
        lab.wait_for_ping("c1", "c2", PROPAGATION_TIMEOUT);
        let pings = start_pings(&lab);
        let old = list("host1").split(' ').next().unwrap().to_owned();
        lab.ok("host2", &["weft", "password", "add"]);
        wait_until_all_accept(2);
        lab.ok("host4", &["weft", "password", "remove", &old]);
        wait_until_all_accept(1);
        let remaining = list("host5");
        assert!(!remaining.contains(&old));
        let only = lab.exec("host5", &["weft", "password", "remove", remaining.split(' ').next().unwrap()]).failure(1);
        assert!(only.contains("it is the only one"), "{only}");
        assert_no_ping_lost(pings);
        load.stop_and_verify();
    }
}
