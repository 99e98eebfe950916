//! The password of a network is replaced while it runs, and nobody is cut off.

use std::process::Stdio;
use std::time::Duration;

use support::lab::{Lab, SOON};
use support::{ensure, eventually};

use super::load::{HOSTS, Load};

const OLD: &str = "WEFT_PASSWORD=the-password-of-the-first-day";
/// How long a host may take to find its way back with the other password.
const BACK: Duration = Duration::from_secs(30);

#[test]
fn a_password_is_rotated_under_traffic() {
    let lab = Lab::bare("rotated", HOSTS, 1);
    for n in 1..=HOSTS {
        lab.ok(&format!("host{n}"), &["env", OLD, "weft", "launch", "host1"]);
    }
    let load = Load::start(&lab, "weft");
    let list = |host: &str| lab.ok(host, &["weft", "password", "list"]);
    let all_accept = |count: usize| {
        for n in 1..=HOSTS {
            eventually("all hosts accept the same passwords", SOON, || {
                let listed = list(&format!("host{n}"));
                let by_all = listed.matches("accepted by 5 of 5 hosts").count();
                ensure([by_all, listed.lines().count()] == [count; 2], listed)
            });
        }
    };
    all_accept(1);
    let old = list("host1").split(' ').next().unwrap().to_owned();
    lab.ok("host2", &["weft", "password", "add"]);
    all_accept(2);
    lab.ok("host4", &["weft", "password", "remove", &old]);
    all_accept(1);
    assert!(!list("host5").contains(&old));
    load.ends_unharmed();
}

#[test]
fn a_password_is_replaced_under_pings_and_a_host_that_was_away_comes_back() {
    let lab = Lab::bare("rotation", 3, 1);
    lab.ok("host1", &["env", OLD, "weft", "launch"]);
    for host in ["host2", "host3"] {
        lab.ok(host, &["env", OLD, "weft", "launch", "host1"]);
    }
    for (host, container) in [("host1", "c1"), ("host2", "c2"), ("host3", "c3")] {
        let target = format!("netns:{container}");
        lab.ok(host, &["weft", "attach", "--name", container, &target]);
    }
    lab.pings("c1", "c2", SOON);
    let pings = "for n in $(seq 60); do weft lab ping c2 || echo lost; sleep 0.1; done";
    let mut pings = lab.command("c1", &["sh", "-c", pings]);
    let pings = pings.stdout(Stdio::piped()).spawn().unwrap();

    lab.ok("host3", &["weft", "stop"]);
    let new = lab.ok("host2", &["weft", "password", "add"]);
    let new = format!("WEFT_PASSWORD={}", new.trim());
    eventually("both hosts accept both", SOON, || {
        let listed = lab.ok("host1", &["weft", "password", "list"]);
        let all = listed.lines().filter(|line| line.ends_with("accepted by 2 of 3 hosts; host3 is down"));
        ensure(all.count() == 2, listed)
    });
    // It knows the old one only, and hears of the new one when it is back.
    lab.ok("host3", &["env", OLD, "weft", "launch"]);
    lab.pings("c1", "c3", BACK);
    let listed = eventually("the third one knows both", SOON, || {
        let listed = lab.ok("host3", &["weft", "password", "list"]);
        ensure(listed.lines().count() == 2, &listed)?;
        Ok::<_, String>(listed)
    });
    let ids = || listed.lines().filter_map(|line| line.split(' ').next());

    let old = ids().find(|id| {
        let removed = lab.exec("host1", &["weft", "password", "remove", id]);
        assert_eq!(removed.code, Some(0), "{removed:?}");
        true
    });
    let left = ids().find(|id| Some(*id) != old).unwrap();
    let only = lab.exec("host1", &["weft", "password", "remove", left]).failure(1);
    assert!(only.contains("it is the only one"), "{only}");
    let printed = pings.wait_with_output().unwrap();
    let printed = String::from_utf8(printed.stdout).unwrap();
    assert!(!printed.contains("lost"), "{printed}");

    // Whichever was removed, a host that is launched with it as before uses the other.
    for password in [OLD, &new] {
        lab.ok("host2", &["weft", "stop"]);
        lab.ok("host2", &["env", password, "weft", "launch"]);
        lab.pings("c1", "c2", BACK);
    }
}
