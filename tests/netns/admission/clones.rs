//! Two hosts from one disk image: the clone is detected before it does harm, and no host is disconnected.

use std::time::SystemTime;

use support::lab::{Lab, PROPAGATION_TIMEOUT, connections};
use support::{ensure, eventually};
use weft_api::report::Report;

const STATE: &str = "/var/lib/weft/state.json";

#[test]
#[ignore = "needs root"]
fn a_copied_state_file_is_set_aside_and_the_host_joins_as_a_new_peer() {
    let lab = Lab::bare("copy", 2, 1);
    let folder = tempfile::tempdir().unwrap();
    let copy = folder.path().join("state.json").display().to_string();
    set_hardware_identity(&lab, "host1", "one", "02:00:00:00:00:01");
    set_hardware_identity(&lab, "host2", "two", "02:00:00:00:00:02");
    lab.ok("host1", &["weft", "launch"]);
    lab.ok("host1", &["weft", "attach", "--name", "c1", "netns:c1"]);
    let original = lab.report("host1");
    lab.ok("host1", &["cp", STATE, &copy]);

    lab.ok("host2", &["mkdir", "-p", "/var/lib/weft"]);
    lab.ok("host2", &["cp", &copy, STATE]);
    let launched = lab.exec("host2", &["weft", "launch", "host1"]);
    assert!(launched.stderr.contains("another host's"), "{launched:?}");
    launched.success();
    let report = lab.report("host2");
    assert_ne!(report.router.name, original.router.name);
    assert_eq!(report.holders().count(), 0);
    let set_aside = report.copied_state.clone().unwrap();
    assert_eq!(lab.ok("host2", &["cat", &set_aside]), lab.ok("host2", &["cat", &copy]));
    let warns_of_copy = |report: &Report| report.warnings.iter().any(|text| text.contains(&set_aside));
    assert!(warns_of_copy(&report), "{:?}", report.warnings);

    lab.ok("host1", &["weft", "connect", "host2"]);
    lab.ok("host2", &["weft", "attach", "--name", "c2", "netns:c2"]);
    lab.wait_for_ping("c1", "c2", PROPAGATION_TIMEOUT);

    // From now on the host keeps its identity: one changed hardware identifier does not make it a clone.
    lab.ok("host2", &["weft", "stop"]);
    set_hardware_identity(&lab, "host2", "two", "02:00:00:00:00:03");
    lab.ok("host2", &["weft", "launch", "host1"]);
    let again = lab.report("host2");
    assert_eq!(again.router.name, report.router.name);
    assert_eq!(again.copied_state, None);
    assert!(!warns_of_copy(&again), "{:?}", again.warnings);
    eventually("host2 is connected again", PROPAGATION_TIMEOUT, || {
        let found = connections(&lab.report("host2"), "host1").len();
        ensure(found == 1, format!("{found} connections"))
    });
}

#[test]
#[ignore = "needs root"]
fn a_clone_beside_its_original_does_no_harm_and_joins_after_an_identity_reset() {
    let lab = Lab::bare("clash", 3, 1);
    let folder = tempfile::tempdir().unwrap();
    let copy = folder.path().join("state.json").display().to_string();
    lab.ok("host3", &["weft", "launch", "host1"]);
    lab.ok("host1", &["weft", "launch", "host3"]);
    let launched = unix_seconds();
    for n in [1, 3] {
        let host = format!("host{n}");
        let name = format!("c{n}");
        let target = format!("netns:c{n}");
        lab.ok(&host, &["weft", "attach", "--name", &name, &target]);
    }
    lab.wait_for_ping("c3", "c1", PROPAGATION_TIMEOUT);
    let original = lab.report("host1").router.name;

    // The only machine identifier that a router can read in a lab is the same on all hosts.
    lab.ok("host1", &["cp", STATE, &copy]);
    lab.ok("host2", &["mkdir", "-p", "/var/lib/weft"]);
    lab.ok("host2", &["cp", &copy, STATE]);
    // Start times are compared in whole seconds; within the same second, chance would decide which router is the
    // original.
    eventually("the next second has begun", PROPAGATION_TIMEOUT, || ensure(unix_seconds() > launched, String::new()));
    lab.ok("host2", &["weft", "launch", "host1", "host3"]);
    assert_eq!(lab.report("host2").router.name, original);
    for host in ["host1", "host2"] {
        eventually(&format!("{host} shows the clash"), PROPAGATION_TIMEOUT, || {
            let shown = lab.ok(host, &["weft", "status", "connections"]);
            ensure(shown.contains("name clash"), shown)
        });
    }
    for _ in 0..20 {
        lab.assert_ping("c3", "c1");
        lab.assert_ping("c1", "c3");
    }

    lab.ok("host2", &["weft", "reset", "--identity"]);
    lab.ok("host2", &["sh", "-ec", "ls /var/lib/weft/cloned-*.json"]);
    lab.ok("host2", &["weft", "launch", "host1"]);
    assert_ne!(lab.report("host2").router.name, original);
    lab.ok("host1", &["weft", "connect", "host2"]);
    lab.ok("host2", &["weft", "attach", "--name", "c2", "netns:c2"]);
    for (from, to) in [("c2", "c1"), ("c3", "c2"), ("c1", "c3")] {
        lab.wait_for_ping(from, to, PROPAGATION_TIMEOUT);
    }
}

#[test]
#[ignore = "needs root"]
fn a_running_clone_is_detected_when_its_network_interface_appears_late() {
    let lab = Lab::bare("late-card", 2, 1);
    let folder = tempfile::tempdir().unwrap();
    let copy = folder.path().join("state.json").display().to_string();
    set_hardware_identity(&lab, "host1", "one", "02:00:00:00:00:01");
    lab.ok("host1", &["weft", "launch"]);
    lab.ok("host1", &["weft", "attach", "--name", "c1", "netns:c1"]);
    let original = lab.report("host1").router.name;
    lab.ok("host1", &["cp", STATE, &copy]);

    set_hardware_identity(&lab, "host2", "two", "02:00:00:00:00:02");
    let device = "/sys/class/net/eth0/device";
    lab.ok("host2", &["rmdir", device]);
    lab.ok("host2", &["mkdir", "-p", "/var/lib/weft"]);
    lab.ok("host2", &["cp", &copy, STATE]);
    lab.ok("host2", &["weft", "launch", "--no-resume"]);
    assert_eq!(lab.report("host2").router.name, original);

    lab.ok("host2", &["mkdir", device]);
    eventually("the clone has a name of its own", PROPAGATION_TIMEOUT, || {
        let report = lab.exec("host2", &["weft", "report"]).stdout;
        let report: Report = serde_json::from_str(&report).map_err(|error| error.to_string())?;
        let is_new = report.router.name != original && report.copied_state.is_some();
        ensure(is_new, report.router.name)
    });
    lab.ok("host2", &["weft", "connect", "host1"]);
    lab.ok("host1", &["weft", "connect", "host2"]);
    lab.ok("host2", &["weft", "attach", "--name", "c2", "netns:c2"]);
    lab.wait_for_ping("c1", "c2", PROPAGATION_TIMEOUT);
    assert_eq!(lab.report("host1").router.name, original);
}

fn unix_seconds() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs()
}

/// Fakes the hardware by which a router recognises its machine: the DMI UUID and the MAC of a physical interface.
fn set_hardware_identity(lab: &Lab, host: &str, uuid: &str, mac: &str) {
    let script = format!(
        "mountpoint -q /sys/class || mount -t tmpfs tmpfs /sys/class
         mkdir -p /sys/class/dmi/id /sys/class/net/eth0/device
         echo {uuid} > /sys/class/dmi/id/product_uuid
         echo {mac} > /sys/class/net/eth0/address"
    );
    lab.ok(host, &["sh", "-ec", &script]);
}
