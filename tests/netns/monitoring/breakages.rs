//! Faults between hosts and on them, one at a time: `weft check` names each fault and its remedy.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use support::lab::Lab;
use support::{Outcome, ensure, eventually, run};

/// The longest wait until the routers detect a fault, or its repair.
const DETECTION_TIMEOUT: Duration = Duration::from_secs(90);
/// The longest wait until the routers notice that a cut is repaired. The longer a small path MTU has lasted, the less
/// often they try larger packets: at last every 240 s.
const CUT_REPAIR_TIMEOUT: Duration = Duration::from_secs(270);

const PASSWORD: &str = "WEFT_PASSWORD=the-one-of-all";

/// The C source of a preloaded library that sets one router's clock an hour ahead. All hosts of a lab otherwise share
/// this machine's clock.
const HOUR_AHEAD: &str = "
#define _GNU_SOURCE
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

int clock_gettime(clockid_t clock, struct timespec *now) {
    int failed = syscall(SYS_clock_gettime, clock, now);
    if (!failed && clock == CLOCK_REALTIME)
        now->tv_sec += 3600;
    return failed;
}
";

/// Compiles [`HOUR_AHEAD`] in `folder`, and returns the `LD_PRELOAD=…` assignment that loads it.
fn build_clock_library(folder: &Path) -> String {
    let source = folder.join("clock.c");
    let library = folder.join("clock.so");
    fs::write(&source, HOUR_AHEAD).unwrap();
    run(Command::new("cc").args(["-shared", "-fPIC", "-o"]).args([&library, &source])).success();
    format!("LD_PRELOAD={}", library.display())
}

/// A lab whose health is observed with `weft check`.
struct CheckedLab(Lab);

impl CheckedLab {
    fn check(&self, host: &str) -> Outcome {
        // A path's MTU is probed only while frames take it.
        let _ = self.0.ping("c1", "c2");
        self.0.exec(host, &["weft", "check"])
    }

    /// Waits until `weft check` on a host prints all `expected` texts. It must do so twice, so that a flapping report
    /// is less likely to pass.
    fn wait_for_report(&self, host: &str, expected: &[&str]) {
        for _ in 0..2 {
            eventually(&format!("the check reports {expected:?}"), DETECTION_TIMEOUT, || {
                let stdout = self.check(host).stdout;
                ensure(expected.iter().all(|part| stdout.contains(part)), stdout)
            });
        }
    }

    fn wait_until_healthy(&self) {
        self.wait_until_healthy_within(DETECTION_TIMEOUT);
    }

    fn wait_until_healthy_within(&self, timeout: Duration) {
        eventually("all is well", timeout, || {
            let outcome = self.check("host1");
            ensure(outcome.code == Some(0), format!("{outcome:?}"))
        });
    }

    /// Drops the matching packets between host1 and host2, waits until the check prints `expected`, and repairs the
    /// cut.
    fn assert_cut_is_reported(&self, matching: &str, expected: &[&str]) {
        let rules = format!(
            "nft -f - <<E
add table bridge cut
add chain bridge cut forward {{ type filter hook forward priority 0; }}
add rule bridge cut forward iifname {{ host1, host2 }} oifname {{ host1, host2 }} {matching} drop
E"
        );
        self.0.ok("lan", &["sh", "-c", &rules]);
        // The check runs on a third host, whose own links are intact.
        self.wait_for_report("host3", expected);
        self.0.ok("lan", &["nft", "delete", "table", "bridge", "cut"]);
        self.wait_until_healthy_within(CUT_REPAIR_TIMEOUT);
    }

    /// Stops a host's router and launches it again with these environment variables.
    fn relaunch(&self, host: &str, settings: &[&str]) {
        self.0.ok(host, &["weft", "stop"]);
        let launch = [&["env", PASSWORD], settings, &["weft", "launch", "host1"]].concat();
        self.0.ok(host, &launch);
    }
}

#[test]
#[ignore = "needs root"]
fn check_on_a_third_host_reports_blocked_packets_between_two_others() {
    let checked = CheckedLab(Lab::up("cuts", 4, 1, &[]));
    checked.wait_until_healthy();
    checked.assert_cut_is_reported("iifname host1 udp dport 6783", &["host1, host2: ", "UDP"]);
    checked.assert_cut_is_reported("tcp dport 6783", &["host1, host2: ", "Open TCP port 6783"]);
    checked.assert_cut_is_reported("meta length > 1000", &["host1, host2: ", "restart all hosts with --mtu "]);
}

#[test]
#[ignore = "needs root"]
fn check_reports_each_fault_of_one_host_with_its_remedy() {
    let checked = CheckedLab(Lab::without_certificates("breakages", 4, 1, &["--password", "the-one-of-all"]));
    let lab = &checked.0;
    checked.wait_until_healthy();

    checked.relaunch("host4", &["WEFT_MTU=1200"]);
    checked.wait_for_report("host1", &["host4: --mtu is 1200 there", "\n1 problem: "]);

    let folder = tempfile::tempdir().unwrap();
    checked.relaunch("host4", &[&build_clock_library(folder.path())]);
    checked
        .wait_for_report("host1", &["host4: its clock is 3600 s ahead of the others: synchronise it", "\n1 problem: "]);

    lab.ok(
        "host4",
        &["sh", "-c", "mkdir /run/s && mount -t tmpfs -o size=256k none /run/s && cp -a /var/lib/weft /run/s"],
    );
    checked.relaunch("host4", &["WEFT_STATE_DIR=/run/s/weft"]);
    checked.wait_until_healthy();
    lab.exec("host4", &["sh", "-c", "dd if=/dev/zero of=/run/s/full bs=1k; timeout 5 weft dns-add 10.32.0.7 -h there"]);
    checked.wait_for_report("host1", &["host4: the state cannot be written", "No space left"]);
    lab.ok("host4", &["rm", "/run/s/full"]);

    // A container that has lost its address gets it back; one that does not answer is named.
    lab.ok("c4", &["ip", "addr", "flush", "dev", "ethwe"]);
    lab.wait_for_ping("c1", "c4", DETECTION_TIMEOUT);
    lab.ok("c4", &["ip", "link", "set", "ethwe", "arp", "off"]);
    eventually("the silent container is reported", DETECTION_TIMEOUT, || {
        let ping = lab.exec("host1", &["weft", "trace", "c4"]).failure(1);
        ensure(ping.contains("does not answer, even on its own host host4"), ping)
    });
    lab.ok("c4", &["ip", "link", "set", "ethwe", "arp", "on"]);

    checked.relaunch("host4", &["WEFT_PASSWORD=another-one", "WEFT_STATE_DIR=/run/s/weft"]);
    checked.wait_for_report("host1", &["198.18.0.4 was refused: wrong password"]);
    checked.wait_for_report("host4", &["host4, host1: wrong password"]);
    checked.relaunch("host4", &["WEFT_STATE_DIR=/run/s/weft"]);
    checked.wait_until_healthy();

    // A foreign firewall blocks host2, for so long that the other hosts drop it as a peer.
    let rules = "nft add table inet other
nft 'add chain inet other in { type filter hook input priority 0; policy drop; }'
nft add rule inet other in iifname lo accept";
    lab.ok("host2", &["sh", "-c", rules]);
    checked.wait_for_report("host1", &["does its firewall let TCP and UDP port 6783 in?"]);
    eventually("host2 is no longer a peer", DETECTION_TIMEOUT, || {
        let peers = lab.ok("host1", &["weft", "status", "peers"]);
        ensure(!peers.contains("(host2)"), peers)
    });
    checked.wait_for_report("host1", &["weft host remove host2\n"]);
    let ping = lab.exec("host1", &["weft", "trace", "host2"]).failure(1);
    assert!(ping.contains("host2 is down or unreachable"), "{ping}");
    lab.ok("host2", &["nft", "delete", "table", "inet", "other"]);
    checked.wait_until_healthy();

    lab.crash("host3");
    checked.wait_for_report("host1", &["host3: ", "is weft running on it", "weft host remove host3\n"]);
    eventually("containers there are gone", DETECTION_TIMEOUT, || {
        let records = lab.ok("host1", &["weft", "status", "dns"]);
        ensure(!records.lines().any(|line| line.starts_with("c3 ")), records)
    });
}
