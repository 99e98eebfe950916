//! A host that was in a network is in it again, whatever became of its disk, its files and its router.

use std::thread;
use std::time::{Duration, Instant};

use support::lab::{Lab, SOON};
use support::{ensure, eventually};

#[test]
fn a_full_disk_holds_up_addresses_alone_and_they_come_when_there_is_room() {
    let lab = Lab::up("full", 2, 1, &[]);
    let name = lab.report("host2").router.name;
    lab.ok("host2", &["weft", "stop"]);
    let fill = "set -e; mkdir /run/small && mount -t tmpfs -o size=64k,mode=755 tmpfs /run/small
        cp -a /var/lib/weft/state.json /run/small
        dd if=/dev/zero of=/run/small/fill bs=4k count=1000 2>/dev/null || df /run/small | grep -q 100%";
    lab.ok("host2", &["sh", "-c", fill]);

    // A peer that was there before needs no room to be there again.
    lab.ok("host2", &["weft", "launch", "--state-dir", "/run/small"]);
    assert_eq!(lab.report("host2").router.name, name);
    lab.pings("c2", "c1", SOON);
    let warns = |lab: &Lab| {
        let warnings = lab.report("host2").warnings;
        warnings.iter().any(|text| text.contains("cannot be written"))
    };
    // Nor does a peer that comes back meanwhile wait for this disk.
    lab.ok("host1", &["weft", "stop"]);
    lab.ok("host1", &["weft", "launch", "host2"]);
    lab.pings("c1", "c2", SOON);
    assert!(warns(&lab));

    lab.ok("host2", &["ip", "netns", "add", "more"]);
    let attach = "weft attach --name more netns:more > /run/more 2>&1 &";
    lab.ok("host2", &["sh", "-c", attach]);
    let refused = lab.exec("host2", &["weft", "dns-add", "10.32.9.9", "--name", "late.weft.local"]);
    assert!(refused.failure(1).contains("make room"));
    eventually("the request waits for the disk", SOON, || {
        let status = lab.ok("host2", &["weft", "status", "ipam"]);
        ensure(status.contains("waiting for the disk"), status)
    });
    // It may say that it waits, and what for.
    let said = lab.ok("host2", &["cat", "/run/more"]);
    assert!(!said.lines().any(|line| line.starts_with("10.")), "{said}");

    lab.ok("host2", &["rm", "/run/small/fill"]);
    eventually("the address is there", SOON, || {
        let said = lab.ok("host2", &["cat", "/run/more"]);
        let last = said.lines().last().unwrap_or_default();
        ensure(last.starts_with("10."), said.clone())
    });
    assert!(!warns(&lab));
    lab.crash("host2");
    lab.ok("host2", &["weft", "launch", "--state-dir", "/run/small"]);
    assert!(lab.ok("host2", &["weft", "ps"]).contains("more"));
}

#[test]
fn a_disk_that_is_read_only_keeps_no_host_off_the_network() {
    let lab = Lab::up("read-only", 2, 1, &[]);
    let (name, held) = (lab.report("host2").router.name, lab.ok("host2", &["weft", "ps"]));
    lab.crash("host2");
    let disk = "set -e; mount --bind /var/lib/weft /var/lib/weft; mount -o remount,bind,ro /var/lib/weft";
    lab.ok("host2", &["sh", "-c", disk]);
    lab.ok("host2", &["weft", "launch"]);
    assert_eq!(lab.report("host2").router.name, name);
    assert_eq!(lab.ok("host2", &["weft", "ps"]), held);
    lab.pings("c2", "c1", SOON);

    lab.ok("host2", &["mount", "-o", "remount,bind,rw", "/var/lib/weft"]);
    eventually("the state is written", SOON, || {
        let warnings = lab.report("host2").warnings;
        let is_kept = !warnings.iter().any(|text| text.contains("cannot be written"));
        ensure(is_kept, format!("{warnings:?}"))
    });
}

#[test]
fn nobody_waits_for_a_slow_disk_but_who_changes_something() {
    let lab = Lab::up("slow", 2, 1, &[]);
    lab.delay_calls("host1", "fsync", Duration::from_millis(1500));
    let add = "weft dns-add 10.32.9.9 --name slow.weft.local; touch /run/added";
    lab.ok("host1", &["sh", "-c", &format!("({add}) >/dev/null 2>&1 &")]);
    // The loop answers many times while one write is under way.
    let mut answered = 0;
    while lab.exec("host1", &["test", "-e", "/run/added"]).code != Some(0) {
        lab.ok("host1", &["weft", "dns-lookup", "c2"]);
        answered += 1;
    }
    assert!(answered >= 5, "{answered} answers while something was written");
    lab.crash("host1");
    lab.ok("host1", &["weft", "launch"]);
    lab.ok("host1", &["weft", "dns-lookup", "slow"]);
}

#[test]
fn a_router_that_is_killed_while_it_gives_out_addresses_knows_all_that_were_heard_of() {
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
        let heard = lab.ok("host1", &["cat", "/run/heard"]);
        lab.ok("host1", &["weft", "launch"]);
        let held = lab.ok("host1", &["weft", "ps"]);
        for address in heard.lines() {
            assert!(held.contains(address), "{address} is not in\n{held}");
        }
    }
    let heard = lab.ok("host1", &["cat", "/run/heard"]);
    let mut once: Vec<_> = heard.lines().collect();
    once.sort_unstable();
    once.dedup();
    assert_eq!(once.len(), heard.lines().count(), "{heard}");
}

#[test]
fn files_that_somebody_deletes_are_back_within_seconds() {
    let lab = Lab::up("cleaned", 1, 1, &[]);
    let name = lab.report("host1").router.name;
    let held = lab.ok("host1", &["weft", "ps"]);
    lab.ok("host1", &["rm", "-r", "/run/weft", "/var/lib/weft"]);
    eventually("it can be commanded", SOON, || {
        let status = lab.exec("host1", &["weft", "status"]);
        ensure(status.code == Some(0), format!("{status:?}"))
    });
    eventually("its state is there", SOON, || {
        let found = lab.exec("host1", &["test", "-e", "/var/lib/weft/state.json"]);
        ensure(found.code == Some(0), "not yet")
    });
    lab.crash("host1");
    lab.ok("host1", &["weft", "launch"]);
    assert_eq!(lab.report("host1").router.name, name);
    assert_eq!(lab.ok("host1", &["weft", "ps"]), held);
}

#[test]
fn a_state_directory_that_is_mounted_late_is_not_overwritten() {
    let lab = Lab::up("late-mount", 1, 1, &[]);
    let mount = "mkdir /run/disk && echo kept > /run/disk/state.json && mount --bind /run/disk /var/lib/weft";
    lab.ok("host1", &["sh", "-c", mount]);
    lab.ok("host1", &["weft", "dns-add", "10.32.9.9", "--name", "x.weft.local"]);
    eventually("the status says so", SOON, || {
        let warnings = lab.report("host1").warnings;
        let is_said = warnings.iter().any(|text| text.contains("a mount over"));
        ensure(is_said, format!("{warnings:?}"))
    });
    assert_eq!(lab.ok("host1", &["ls", "/run/disk"]), "state.json\n");
    assert_eq!(lab.ok("host1", &["cat", "/run/disk/state.json"]), "kept\n");
}

#[test]
fn a_host_that_nobody_finds_any_more_finds_the_others() {
    // The first host of a network was told of nobody.
    let lab = Lab::up("moved", 2, 1, &[]);
    lab.pings("c1", "c2", SOON);
    let known = "/var/lib/weft/neighbours.json";
    eventually("host1 has written down where host2 is", SOON * 2, || {
        let kept = lab.exec("host1", &["grep", "-c", ":6783", known]);
        ensure(kept.code == Some(0), format!("{kept:?}"))
    });
    lab.ok("host1", &["weft", "stop"]);
    let moved = "old=$(ip -o -4 addr show dev eth0 | awk '{ print $4; exit }'); ip addr del $old dev eth0; ip addr add 198.18.0.77/${old#*/} dev eth0";
    lab.ok("host1", &["sh", "-c", moved]);
    lab.ok("host1", &["weft", "launch"]);
    lab.pings("c1", "c2", SOON * 2);
}

#[test]
fn one_list_of_peers_does_for_all_hosts() {
    let lab = Lab::bare("one-list", 3, 1);
    for host in ["host1", "host2"] {
        let said = lab.exec(host, &["weft", "launch", "host1", "host2", "host3"]);
        said.success();
    }
    // Two of three are a majority; the name of the host itself is not a fourth.
    let begun = Instant::now();
    assert!(lab.ok("host1", &["weft", "attach", "netns:c1"]).starts_with("10."));
    println!("it took {:?}", begun.elapsed());

    // Alone in its own list a host is the first one.
    lab.ok("host3", &["weft", "launch", "host3"]);
    assert!(lab.ok("host3", &["weft", "attach", "netns:c3"]).starts_with("10."));
}

#[test]
fn who_is_connected_later_does_not_begin_alone() {
    let lab = Lab::bare("connect-first", 2, 1);
    lab.ok("host2", &["weft", "launch"]);
    lab.ok("host2", &["weft", "connect", "host1"]);
    let attach = "weft attach --name c2 netns:c2 > /run/said 2>&1 &";
    lab.ok("host2", &["sh", "-c", attach]);
    eventually("it waits for the other", SOON, || {
        let status = lab.ok("host2", &["weft", "status", "ipam"]);
        ensure(status.contains("waiting for 2 peers"), status)
    });
    lab.ok("host1", &["weft", "launch"]);
    eventually("both divide the range", SOON, || {
        let said = lab.ok("host2", &["cat", "/run/said"]);
        ensure(said.starts_with("10."), said)
    });
}

#[test]
fn a_launch_says_whom_it_connects_to_again_and_whose_address_is_wrong() {
    let lab = Lab::up("again", 2, 1, &[]);
    lab.ok("host2", &["weft", "stop"]);
    let said = lab.exec("host2", &["weft", "launch"]).stderr;
    assert!(said.contains("last run: host1"), "{said}");
    lab.ok("host2", &["weft", "stop"]);
    let said = lab.exec("host2", &["weft", "launch", "host1"]).stderr;
    assert!(!said.contains("last run"), "{said}");
    lab.ok("host2", &["weft", "stop"]);
    let wrong = lab.exec("host2", &["weft", "launch", "--host", "192.0.2.1"]);
    let said = wrong.failure(1);
    assert!(said.contains("192.0.2.1 is not an address of this host"), "{said}");
}

#[test]
fn who_waits_for_a_full_disk_is_told_so() {
    let lab = Lab::bare("nospace", 1, 0);
    let mount = "mkdir /run/small && mount -t tmpfs -o size=64k tmpfs /run/small";
    lab.ok("host1", &["sh", "-ec", mount]);
    let fill = "dd if=/dev/zero of=/run/small/fill bs=4k 2>/dev/null || true";
    lab.ok("host1", &["sh", "-ec", fill]);
    let launch = ["weft", "launch", "--state-dir", "/run/small/weft"];
    let said = lab.exec("host1", &launch).failure(1);
    assert_eq!(said.matches("No space left on device").count(), 1, "{said}");
    lab.ok("host1", &["rm", "/run/small/fill"]);
    lab.ok("host1", &launch);
    lab.ok("host1", &["sh", "-ec", fill]);
    let said = lab.exec("host1", &["timeout", "12", "weft", "expose"]).stderr;
    assert!(said.contains("waiting for the disk"), "{said}");
}

#[test]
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
    lab.ok("host1", &["weft", "launch"]);
    eventually("both are known again", SOON, || {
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
