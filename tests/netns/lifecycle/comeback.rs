//! A host rejoins its network after faults of its disk, its files or its router.

use std::thread;
use std::time::{Duration, Instant};

use support::lab::{Lab, PROPAGATION_TIMEOUT};
use support::{ensure, eventually};

#[test]
#[ignore = "needs root"]
fn a_full_disk_delays_only_allocations_which_complete_once_there_is_space() {
    let lab = Lab::up("full", 2, 1, &[]);
    let name = lab.report("host2").router.name;
    lab.ok("host2", &["weft", "stop"]);
    let fill = "set -e; mkdir /run/small && mount -t tmpfs -o size=64k,mode=755 tmpfs /run/small
        cp -a /var/lib/weft/state.json /run/small
        dd if=/dev/zero of=/run/small/fill bs=4k count=1000 2>/dev/null || df /run/small | grep -q 100%";
    lab.ok("host2", &["sh", "-c", fill]);

    // A peer with existing state needs no free space to start.
    lab.ok("host2", &["weft", "launch", "--state-dir", "/run/small"]);
    assert_eq!(lab.report("host2").router.name, name);
    lab.wait_for_ping("c2", "c1", PROPAGATION_TIMEOUT);

    // Another peer that reconnects meanwhile does not wait for this disk either.
    lab.ok("host1", &["weft", "stop"]);
    lab.ok("host1", &["weft", "launch", "host2"]);
    lab.wait_for_ping("c1", "c2", PROPAGATION_TIMEOUT);
    assert!(warns_of_unwritable_state(&lab));

    lab.ok("host2", &["ip", "netns", "add", "more"]);
    let attach = "weft attach --name more netns:more > /run/more 2>&1 &";
    lab.ok("host2", &["sh", "-c", attach]);
    let refused = lab.exec("host2", &["weft", "dns-add", "10.32.9.9", "--name", "late.weft.local"]);
    assert!(refused.failure(1).contains("make room"));
    eventually("the request waits for the disk", PROPAGATION_TIMEOUT, || {
        let status = lab.ok("host2", &["weft", "status", "ipam"]);
        ensure(status.contains("waiting for the disk"), status)
    });
    // The command may print why it waits, but no address yet.
    let output = lab.ok("host2", &["cat", "/run/more"]);
    assert!(!output.lines().any(|line| line.starts_with("10.")), "{output}");

    lab.ok("host2", &["rm", "/run/small/fill"]);
    eventually("the address is there", PROPAGATION_TIMEOUT, || {
        let output = lab.ok("host2", &["cat", "/run/more"]);
        let last = output.lines().last().unwrap_or_default();
        ensure(last.starts_with("10."), output.clone())
    });
    assert!(!warns_of_unwritable_state(&lab));
    lab.crash("host2");
    lab.ok("host2", &["weft", "launch", "--state-dir", "/run/small"]);
    assert!(lab.ok("host2", &["weft", "ps"]).contains("more"));
}

/// Returns whether host2 warns that its state cannot be written.
fn warns_of_unwritable_state(lab: &Lab) -> bool {
    lab.report("host2").warnings.iter().any(|text| text.contains("cannot be written"))
}

#[test]
#[ignore = "needs root"]
fn a_host_with_a_read_only_disk_rejoins_the_network() {
    let lab = Lab::up("read-only", 2, 1, &[]);
    let name = lab.report("host2").router.name;
    let held = lab.ok("host2", &["weft", "ps"]);
    lab.crash("host2");
    let disk = "set -e; mount --bind /var/lib/weft /var/lib/weft; mount -o remount,bind,ro /var/lib/weft";
    lab.ok("host2", &["sh", "-c", disk]);
    lab.ok("host2", &["weft", "launch"]);
    assert_eq!(lab.report("host2").router.name, name);
    assert_eq!(lab.ok("host2", &["weft", "ps"]), held);
    lab.wait_for_ping("c2", "c1", PROPAGATION_TIMEOUT);

    lab.ok("host2", &["mount", "-o", "remount,bind,rw", "/var/lib/weft"]);
    eventually("the state is written", PROPAGATION_TIMEOUT, || {
        let warnings = lab.report("host2").warnings;
        let is_writable = !warnings.iter().any(|text| text.contains("cannot be written"));
        ensure(is_writable, format!("{warnings:?}"))
    });
}

#[test]
#[ignore = "needs root"]
fn a_router_killed_during_allocations_remembers_every_address_that_it_reported() {
    let lab = Lab::up("killed-busy", 1, 1, &[]);
    for round in 0..3_u64 {
        let attach = format!(
            "for n in $(seq 20); do
                 ip netns add r{round}n$n; (weft attach netns:r{round}n$n >> /run/heard 2>/dev/null &)
             done"
        );
        lab.ok("host1", &["sh", "-c", &attach]);
        thread::sleep(Duration::from_millis(100 + 170 * round));
        lab.crash("host1");
        let reported = lab.ok("host1", &["cat", "/run/heard"]);
        lab.ok("host1", &["weft", "launch"]);
        let held = lab.ok("host1", &["weft", "ps"]);
        for address in reported.lines() {
            assert!(held.contains(address), "{address} is not in\n{held}");
        }
    }
    let reported = lab.ok("host1", &["cat", "/run/heard"]);
    let mut distinct: Vec<_> = reported.lines().collect();
    distinct.sort_unstable();
    distinct.dedup();
    assert_eq!(distinct.len(), reported.lines().count(), "{reported}");
}

#[test]
#[ignore = "needs root"]
fn files_that_somebody_deletes_are_back_within_seconds() {
    let lab = Lab::up("cleaned", 1, 1, &[]);
    let name = lab.report("host1").router.name;
    let held = lab.ok("host1", &["weft", "ps"]);
    lab.ok("host1", &["rm", "-r", "/run/weft", "/var/lib/weft"]);
    eventually("the router accepts commands", PROPAGATION_TIMEOUT, || {
        let status = lab.exec("host1", &["weft", "status"]);
        ensure(status.code == Some(0), format!("{status:?}"))
    });
    eventually("the state file is back", PROPAGATION_TIMEOUT, || {
        let found = lab.exec("host1", &["test", "-e", "/var/lib/weft/state.json"]);
        ensure(found.code == Some(0), "not yet")
    });
    lab.crash("host1");
    lab.ok("host1", &["weft", "launch"]);
    assert_eq!(lab.report("host1").router.name, name);
    assert_eq!(lab.ok("host1", &["weft", "ps"]), held);
}

#[test]
#[ignore = "needs root"]
fn a_state_directory_that_is_mounted_late_is_not_overwritten() {
    let lab = Lab::up("late-mount", 1, 1, &[]);
    let mount = "mkdir /run/disk && echo kept > /run/disk/state.json && mount --bind /run/disk /var/lib/weft";
    lab.ok("host1", &["sh", "-c", mount]);
    lab.ok("host1", &["weft", "dns-add", "10.32.9.9", "--name", "x.weft.local"]);
    eventually("the status says so", PROPAGATION_TIMEOUT, || {
        let warnings = lab.report("host1").warnings;
        let warns = warnings.iter().any(|text| text.contains("a mount over"));
        ensure(warns, format!("{warnings:?}"))
    });
    assert_eq!(lab.ok("host1", &["ls", "/run/disk"]), "state.json\n");
    assert_eq!(lab.ok("host1", &["cat", "/run/disk/state.json"]), "kept\n");
}

#[test]
#[ignore = "needs root"]
fn a_host_whose_address_changed_redials_its_saved_neighbours() {
    // host1 was launched without targets, so it knows host2 only from its saved neighbours.
    let lab = Lab::up("moved", 2, 1, &[]);
    lab.wait_for_ping("c1", "c2", PROPAGATION_TIMEOUT);
    let neighbours_file = "/var/lib/weft/neighbours.json";
    eventually("host1 has written down where host2 is", PROPAGATION_TIMEOUT * 2, || {
        let found = lab.exec("host1", &["grep", "-c", ":6783", neighbours_file]);
        ensure(found.code == Some(0), format!("{found:?}"))
    });
    lab.ok("host1", &["weft", "stop"]);
    let moved = "old=$(ip -o -4 addr show dev eth0 | awk '{ print $4; exit }'); ip addr del $old dev eth0; ip addr add 198.18.0.77/${old#*/} dev eth0";
    lab.ok("host1", &["sh", "-c", moved]);
    lab.ok("host1", &["weft", "launch"]);
    lab.wait_for_ping("c1", "c2", PROPAGATION_TIMEOUT * 2);
}

#[test]
#[ignore = "needs root"]
fn all_hosts_can_be_launched_with_the_same_list_of_peers() {
    let lab = Lab::bare("one-list", 3, 1);
    for host in ["host1", "host2"] {
        lab.exec(host, &["weft", "launch", "host1", "host2", "host3"]).success();
    }
    // Two of three hosts are a majority; a host's own name in the list does not count as a fourth peer.
    let started = Instant::now();
    assert!(lab.ok("host1", &["weft", "attach", "netns:c1"]).starts_with("10."));
    println!("it took {:?}", started.elapsed());

    // A host whose list names only itself bootstraps alone.
    lab.ok("host3", &["weft", "launch", "host3"]);
    assert!(lab.ok("host3", &["weft", "attach", "netns:c3"]).starts_with("10."));
}

#[test]
#[ignore = "needs root"]
fn a_host_given_a_peer_after_its_launch_does_not_bootstrap_alone() {
    let lab = Lab::bare("connect-first", 2, 1);
    lab.ok("host2", &["weft", "launch"]);
    lab.ok("host2", &["weft", "connect", "host1"]);
    let attach = "weft attach --name c2 netns:c2 > /run/said 2>&1 &";
    lab.ok("host2", &["sh", "-c", attach]);
    eventually("host2 waits for host1", PROPAGATION_TIMEOUT, || {
        let status = lab.ok("host2", &["weft", "status", "ipam"]);
        ensure(status.contains("waiting for 2 peers"), status)
    });
    lab.ok("host1", &["weft", "launch", "host2"]);
    eventually("both divide the range", PROPAGATION_TIMEOUT, || {
        let output = lab.ok("host2", &["cat", "/run/said"]);
        ensure(output.starts_with("10."), output)
    });
}

#[test]
#[ignore = "needs root"]
fn a_launch_names_its_resumed_targets_and_refuses_a_foreign_host_address() {
    let lab = Lab::without_certificates("again", 2, 1, &[]);
    lab.ok("host2", &["weft", "stop"]);
    let stderr = lab.exec("host2", &["weft", "launch"]).stderr;
    assert!(stderr.contains("last run: host1"), "{stderr}");
    lab.ok("host2", &["weft", "stop"]);
    let stderr = lab.exec("host2", &["weft", "launch", "host1"]).stderr;
    assert!(!stderr.contains("last run"), "{stderr}");
    lab.ok("host2", &["weft", "stop"]);
    let wrong = lab.exec("host2", &["weft", "launch", "--host", "192.0.2.1"]);
    let stderr = wrong.failure(1);
    assert!(stderr.contains("192.0.2.1 is not an address of this host"), "{stderr}");
}

#[test]
#[ignore = "needs root"]
fn a_command_that_waits_for_a_full_disk_reports_the_reason() {
    let lab = Lab::bare("nospace", 1, 0);
    let mount = "mkdir /run/small && mount -t tmpfs -o size=64k tmpfs /run/small";
    lab.ok("host1", &["sh", "-ec", mount]);
    let fill = "dd if=/dev/zero of=/run/small/fill bs=4k 2>/dev/null || true";
    lab.ok("host1", &["sh", "-ec", fill]);
    let launch = ["weft", "launch", "--state-dir", "/run/small/weft"];
    let stderr = lab.exec("host1", &launch).failure(1);
    assert_eq!(stderr.matches("No space left on device").count(), 1, "{stderr}");
    lab.ok("host1", &["rm", "/run/small/fill"]);
    lab.ok("host1", &launch);
    lab.ok("host1", &["sh", "-ec", fill]);
    let stderr = lab.exec("host1", &["timeout", "12", "weft", "expose"]).stderr;
    assert!(stderr.contains("waiting for the disk"), "{stderr}");
}

#[test]
#[ignore = "needs root"]
fn containers_keep_their_addresses_though_somebody_deletes_the_state() {
    let lab = Lab::up("amnesia", 1, 2, &[]);
    let exposed = lab.ok("host1", &["weft", "expose"]);
    let held = || {
        let shown = lab.ok("host1", &["weft", "ps"]);
        let containers = shown.lines().filter(|line| line.starts_with("netns:"));
        containers.map(str::to_owned).collect::<Vec<_>>()
    };
    let before = held();
    assert_eq!(before.len(), 2);
    lab.ok("host1", &["weft", "stop"]);
    lab.ok("host1", &["rm", "/var/lib/weft/state.json"]);
    // The certificate is lost too, and the host does not start a network of its own unless it is told to.
    let refusal = lab.exec("host1", &["weft", "launch"]).failure(1);
    assert!(refusal.contains("its peers would refuse it"), "{refusal}");
    lab.ok("host1", &["weft", "launch", "--no-resume"]);
    eventually("both are known again", PROPAGATION_TIMEOUT, || {
        let now = held();
        ensure(now == before, format!("{now:?}, not {before:?}"))
    });
    lab.ok("host1", &["ip", "netns", "add", "more"]);
    let taken = before[0].split_whitespace().last().unwrap();
    for taken in [taken, &format!("{}/12", exposed.trim())] {
        let refused = lab.exec("host1", &["weft", "attach", taken, "netns:more"]);
        assert!(refused.failure(1).contains("has it"), "{taken}");
    }
    assert_eq!(lab.ok("host1", &["weft", "expose"]), exposed);
}

mod timed {
    use super::*;

    #[test]
    #[ignore = "needs root"]
    fn a_slow_disk_delays_changes_but_not_lookups() {
        let lab = Lab::up("slow", 2, 1, &[]);
        lab.delay_calls("host1", "fsync", Duration::from_millis(1500));
        let add = "weft dns-add 10.32.9.9 --name slow.weft.local; touch /run/added";
        lab.ok("host1", &["sh", "-c", &format!("({add}) >/dev/null 2>&1 &")]);
        // The event loop answers many lookups during one slow write.
        let mut lookups = 0;
        while lab.exec("host1", &["test", "-e", "/run/added"]).code != Some(0) {
            lab.ok("host1", &["weft", "dns-lookup", "c2"]);
            lookups += 1;
        }
        assert!(lookups >= 5, "{lookups} answers while something was written");
        lab.crash("host1");
        lab.ok("host1", &["weft", "launch"]);
        lab.ok("host1", &["weft", "dns-lookup", "slow"]);
    }
}
