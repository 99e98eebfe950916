//! `weft events` says what has happened, and `weft ps --traffic` who uses the lines.

use serde_json::Value;
use support::lab::{Lab, PROPAGATION_TIMEOUT, metrics};
use support::{ensure, eventually};

fn wait_for_events(lab: &Lab, expected: &[&str]) {
    eventually("the events are listed", 2 * PROPAGATION_TIMEOUT, || {
        let events = lab.sh("host3", "cat /run/followed");
        ensure(expected.iter().all(|text| events.contains(text)), events)
    });
}

#[test]
#[ignore = "needs root"]
fn events_name_hosts_and_signers_and_outlast_a_restart() {
    let lab = Lab::up("events", 3, 1, &[]);
    lab.make_admin("host2");
    lab.sh("host1", "weft events | grep 'host2: was admitted'");
    lab.sh("host3", "touch /run/followed; weft events --follow >/run/followed 2>&1 &");
    lab.sh(
        "host2",
        "weft service add web --port 80 --label app=web; weft gateway add out --to 198.18.0.0/24 --host host2,host1",
    );
    wait_for_events(
        &lab,
        &["host2: is an admin", "service web: was added, signed by host2", "out: moved to host2", "began: service web"],
    );

    lab.sh("host3", "weft restart");
    lab.sh("host2", "weft stop");
    lab.sh("host1", "weft service remove web");
    wait_for_events(
        &lab,
        &[
            "host2: went down",
            "out: moved to host1",
            "web: was removed, signed by the network key of host1",
            "ended: service web",
        ],
    );
    let followed = lab.sh("host3", "cat /run/followed");
    assert_eq!(followed.matches("web: was added").count(), 1, "{followed}");

    lab.sh("host3", "weft stop; weft launch");
    assert!(lab.sh("host3", "weft events --since 1h").starts_with(&followed));
    assert_eq!(lab.sh("host3", "weft events --since 2999-01-01"), "");
    assert!(lab.sh("host3", "weft events --json").lines().all(|line| line.parse::<Value>().unwrap()["time"].is_u64()));
}

#[test]
#[ignore = "needs root"]
fn the_container_that_sends_is_named() {
    let lab = Lab::up("traffic-totals", 2, 2, &[]);
    lab.wait_for_ping("c2", "c3", PROPAGATION_TIMEOUT);
    lab.ok(
        "c2",
        &["bash", "-c", &format!("for n in $(seq 100); do printf %1000s >/dev/udp/{}/9; done", lab.address("c3"))],
    );
    let listed: Vec<Value> = serde_json::from_str(&lab.sh("host1", "weft ps --traffic --json")).unwrap();
    let busy = listed.iter().filter(|one| one["sent_bytes"].as_u64() >= Some(100_000));
    assert!(busy.map(|one| &one["name"]).eq(["c2"]), "{listed:?}");
    let series = format!("weft_container_sent_bytes_total{{name=\"c2\",address=\"{}\"}}", lab.address("c2"));
    assert!(metrics(&lab, "host1")[&series] >= 100_000);
}
