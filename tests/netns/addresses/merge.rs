//! Two networks that allocated addresses independently merge: of two containers with one address, only one stays
//! reachable.

use support::lab::{Lab, PROPAGATION_TIMEOUT};
use support::{ensure, eventually};

/// One of the two merging networks: a host and its two containers.
struct Side {
    host: &'static str,
    /// The container whose address the other network has allocated too.
    duplicate: &'static str,
    /// The container whose address is unique.
    unique: &'static str,
}

#[test]
#[ignore = "needs root"]
fn after_a_merge_one_container_keeps_a_duplicate_address_and_the_other_is_cut_off() {
    // c1 and c2 are on host1, c3 and c4 on host2.
    let lab = Lab::bare("merge", 2, 2);
    for (host, same, other) in [("host1", "c1", "c2"), ("host2", "c3", "c4")] {
        lab.ok(host, &["weft", "launch"]);
        let attach = ["weft", "attach", "--name"];
        let same_target = format!("netns:{same}");
        let other_target = format!("netns:{other}");
        let words = [same, "ip:10.32.0.9/12", &same_target];
        lab.ok(host, &[&attach[..], &words].concat());
        lab.ok(host, &[&attach[..], &[other, &other_target]].concat());
    }
    lab.ok("host1", &["weft", "connect", "host2"]);
    lab.ok("host2", &["weft", "connect", "host1"]);
    // Containers with unique addresses reach each other across hosts.
    lab.wait_for_ping("c2", "c4", PROPAGATION_TIMEOUT);
    lab.wait_for_ping("c4", "c2", PROPAGATION_TIMEOUT);

    let conflicts = eventually("one of the two hosts reports the conflict", PROPAGATION_TIMEOUT, || {
        let conflicts = ["host1", "host2"].map(|host| {
            let ipam = lab.report(host).ipam.unwrap();
            ipam.conflicts.len()
        });
        let found = conflicts.iter().sum::<usize>();
        ensure(found == 1, format!("{conflicts:?}")).map(|()| conflicts)
    });
    let first = Side { host: "host1", duplicate: "c1", unique: "c2" };
    let second = Side { host: "host2", duplicate: "c3", unique: "c4" };
    let [keeper, loser] = if conflicts == [0, 1] { [first, second] } else { [second, first] };
    let shown = lab.ok(loser.host, &["weft", "status", "ipam"]);
    assert!(shown.contains("conflict") && shown.contains("10.32.0.9"), "{shown}");
    let shown = lab.ok(keeper.host, &["weft", "status", "ipam"]);
    assert!(!shown.contains("conflict"), "{shown}");

    // Frames of the container that lost its address do not cross hosts; those of all others still do.
    lab.assert_ping(keeper.unique, keeper.duplicate);
    let listener = lab.helper(keeper.unique, &["udp-hear", "-", "7001"]);
    let to = lab.ok(keeper.host, &["weft", "dns-lookup", keeper.unique]);
    lab.assert_blocked(loser.duplicate, to.trim());
    lab.task(loser.duplicate, &["udp-say", "10.47.255.255", "7001", "lost"]);
    lab.task(keeper.duplicate, &["udp-say", "10.47.255.255", "7001", "kept"]);
    lab.task(loser.unique, &["udp-say", "10.47.255.255", "7001", "other"]);
    assert_eq!(listener.line(), "kept");
    assert_eq!(listener.line(), "other");
    assert_eq!(listener.end(), [] as [&str; 0]);

    // The remedy that the status advises works.
    let target = format!("netns:{}", loser.duplicate);
    lab.ok(loser.host, &["weft", "attach", "--name", loser.duplicate, &target]);
    lab.ok(loser.host, &["weft", "detach", "10.32.0.9/12", &target]);
    lab.wait_for_ping(loser.duplicate, keeper.unique, PROPAGATION_TIMEOUT);
    lab.wait_for_ping(keeper.duplicate, loser.duplicate, PROPAGATION_TIMEOUT);
    lab.wait_for_ping(loser.unique, keeper.duplicate, PROPAGATION_TIMEOUT);
    let ipam = lab.report(loser.host).ipam.unwrap();
    assert!(ipam.conflicts.is_empty(), "{ipam:?}");
}
