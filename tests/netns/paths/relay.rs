//! Hosts that cannot reach each other directly: peers in between relay their frames for as long as necessary.

use std::time::Duration;

use support::lab::{Lab, PROPAGATION_TIMEOUT, metrics, reach};
use support::{ensure, eventually, run};
use weft_api::report::Reach;

/// The longest wait until a router changes between a direct and a relayed route.
const REROUTE_TIMEOUT: Duration = Duration::from_secs(60);

#[test]
#[ignore = "needs root"]
fn two_hosts_without_a_direct_path_use_a_relay_until_the_path_is_repaired() {
    let lab = Lab::bare("line", 3, 1);
    run(&mut lab.lab("cut", &["host1", "host3"])).success();
    lab.launch(2, &[]);
    lab.make_admin("host2");
    lab.sh("host3", &lab.sh("host2", "weft invite"));
    for number in ["1", "2", "3"] {
        let host = format!("host{number}");
        let container = format!("netns:c{number}");
        let name = format!("c{number}");
        lab.ok(&host, &["weft", "attach", "--name", &name, &container]);
    }
    lab.wait_for_ping("c1", "c3", PROPAGATION_TIMEOUT);
    lab.wait_for_ping("c3", "c1", PROPAGATION_TIMEOUT);
    for (here, there) in [("host1", "host3"), ("host3", "host1")] {
        wait_for_route(&lab, here, there, "through the middle", |reach| matches!(reach, Some(Reach::Via(_))));
    }
    let shown = lab.ok("host1", &["weft", "status", "peers"]);
    assert!(shown.contains("via"), "{shown}");
    // Large frames are relayed too.
    lab.assert_pings("c1", "c3", 1, &["--size", "10000"]);

    run(&mut lab.lab("mend", &["host1", "host3"])).success();
    for (here, there) in [("host1", "host3"), ("host3", "host1")] {
        wait_for_route(&lab, here, there, "directly", |reach| reach == Some(Reach::Direct));
    }
    let before = relayed_frames(&lab, "host2");
    lab.assert_pings("c1", "c3", 10, &[]);
    let more = relayed_frames(&lab, "host2") - before;
    assert!(more < 10, "{more} frames still went through the middle for 20 that should not");
}

#[test]
#[ignore = "needs root"]
fn frames_are_relayed_around_a_link_that_breaks() {
    let lab = Lab::up("break", 3, 1, &[]);
    run(&mut lab.lab("cut", &["host1", "host2"])).success();
    lab.wait_for_ping("c1", "c2", REROUTE_TIMEOUT);
    lab.wait_for_ping("c2", "c1", PROPAGATION_TIMEOUT);
    assert!(matches!(reach(&lab.report("host1"), "host2"), Some(Reach::Via(_))));
}

/// Waits until the route from `here` to `there` satisfies `is_expected`; `how` describes that route for the failure
/// message.
pub(super) fn wait_for_route(
    lab: &Lab,
    here: &str,
    there: &str,
    how: &str,
    is_expected: impl Fn(Option<Reach>) -> bool,
) {
    eventually(&format!("{here} reaches {there} {how}"), REROUTE_TIMEOUT, || {
        let report = lab.report(here);
        let found = reach(&report, there);
        ensure(is_expected(found), format!("{found:?}; {:?}", report.router.connections))
    });
}

/// Returns the number of frames that a host has relayed.
pub(super) fn relayed_frames(lab: &Lab, host: &str) -> u64 {
    metrics(lab, host)["weft_frames_relayed_total"]
}
