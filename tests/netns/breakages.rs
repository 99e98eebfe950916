//! What breaks between hosts and on them, one thing at a time: `weft check` names it, with what to do about it.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use support::lab::Lab;
use support::{Outcome, ensure, eventually, run};

/// How long it may take until the routers have noticed, and until all is well again.
const NOTICED: Duration = Duration::from_secs(90);

const PASSWORD: &str = "WEFT_PASSWORD=the-one-of-all";

/// All hosts of a lab have this machine's clock. Loaded before a router's own libraries, this has that router alone see
/// another time of day.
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

/// Compiles [`HOUR_AHEAD`]; what has a program load it.
fn hour_ahead(folder: &Path) -> String {
    let (source, library) = (folder.join("clock.c"), folder.join("clock.so"));
    fs::write(&source, HOUR_AHEAD).unwrap();
    let mut compiler = Command::new("cc");
    let compiler = compiler.args(["-shared", "-fPIC", "-o"]);
    run(compiler.args([&library, &source])).success();
    format!("LD_PRELOAD={}", library.display())
}

struct Bed(Lab);

impl Bed {
    fn check(&self, host: &str) -> Outcome {
        self.0.exec(host, &["weft", "check"])
    }

    /// Waits until a host says all of this, twice: what comes and goes is of no help.
    fn names(&self, host: &str, what: &[&str]) {
        for _ in 0..2 {
            eventually(&format!("{what:?} is said"), NOTICED, || {
                let said = self.check(host).stdout;
                ensure(what.iter().all(|part| said.contains(part)), said)
            });
        }
    }

    fn is_well(&self) {
        eventually("all is well", NOTICED, || {
            let outcome = self.check("host1");
            ensure(outcome.code == Some(0), format!("{outcome:?}"))
        });
    }

    /// Drops packets between host1 and host2 until all is named, and puts that right again.
    fn cut(&self, which: &str, says: &[&str]) {
        let rules = format!(
            "nft -f - <<E
add table bridge cut
add chain bridge cut forward {{ type filter hook forward priority 0; }}
add rule bridge cut forward iifname {{ host1, host2 }} oifname {{ host1, host2 }} {which} drop
E"
        );
        self.0.ok("lan", &["sh", "-c", &rules]);
        // Asked of a third host, to which nothing is wrong itself.
        self.names("host3", says);
        self.0.ok("lan", &["nft", "delete", "table", "bridge", "cut"]);
        self.is_well();
    }

    /// Starts a router anew with other settings.
    fn relaunch(&self, host: &str, settings: &[&str]) {
        self.0.ok(host, &["weft", "stop"]);
        let launch = [&["env", PASSWORD], settings, &["weft", "launch", "host1"]].concat();
        self.0.ok(host, &launch);
    }
}

#[test]
fn what_is_cut_between_two_hosts_is_named_by_a_third() {
    let bed = Bed(Lab::up("cuts", 4, 1, &[]));
    bed.is_well();
    bed.cut("iifname host1 udp dport 6783", &["host1, host2: ", "UDP"]);
    bed.cut("tcp dport 6783", &["host1, host2: ", "Open TCP port 6783"]);
    bed.cut("meta length > 1000", &["host1, host2: ", "launch all hosts with --mtu "]);
}

#[test]
fn what_is_wrong_with_one_host_is_named_with_its_remedy() {
    let bed = Bed(Lab::up("breakages", 4, 1, &["--password", "the-one-of-all"]));
    let lab = &bed.0;
    bed.is_well();

    bed.relaunch("host4", &["WEFT_MTU=1200"]);
    bed.names("host1", &["host4: --mtu is 1200 there", "\n1 problem: "]);

    let folder = tempfile::tempdir().unwrap();
    bed.relaunch("host4", &[&hour_ahead(folder.path())]);
    bed.names("host1", &["host4: its clock is 3600 s ahead of the others: synchronise it", "\n1 problem: "]);

    lab.ok(
        "host4",
        &["sh", "-c", "mkdir /run/s && mount -t tmpfs -o size=256k none /run/s && cp -a /var/lib/weft /run/s"],
    );
    bed.relaunch("host4", &["WEFT_STATE_DIR=/run/s/weft"]);
    bed.is_well();
    lab.exec("host4", &["sh", "-c", "dd if=/dev/zero of=/run/s/full bs=1k; timeout 5 weft dns-add 10.32.0.7 -h there"]);
    bed.names("host1", &["host4: the state cannot be written", "No space left"]);
    lab.ok("host4", &["rm", "/run/s/full"]);

    // A container that has lost its address gets it back; one that does not answer is named.
    lab.ok("c4", &["ip", "addr", "flush", "dev", "ethwe"]);
    lab.pings("c1", "c4", NOTICED);
    lab.ok("c4", &["ip", "link", "set", "ethwe", "arp", "off"]);
    eventually("it is named", NOTICED, || {
        let ping = lab.exec("host1", &["weft", "ping", "c4"]).failure(1);
        ensure(ping.contains("does not answer, even on its own host host4"), ping)
    });
    lab.ok("c4", &["ip", "link", "set", "ethwe", "arp", "on"]);

    bed.relaunch("host4", &["WEFT_PASSWORD=another-one", "WEFT_STATE_DIR=/run/s/weft"]);
    bed.names("host1", &["198.18.0.4 was refused: wrong password"]);
    bed.names("host4", &["host4, host1: wrong password"]);
    bed.relaunch("host4", &["WEFT_STATE_DIR=/run/s/weft"]);
    bed.is_well();

    // Somebody else's firewall, and long after the host was last heard of.
    let rules = "nft add table inet other
nft 'add chain inet other in { type filter hook input priority 0; policy drop; }'
nft add rule inet other in iifname lo accept";
    lab.ok("host2", &["sh", "-c", rules]);
    bed.names("host1", &["does its firewall let TCP and UDP port 6783 in?"]);
    eventually("it is forgotten", NOTICED, || {
        let peers = lab.ok("host1", &["weft", "status", "peers"]);
        ensure(!peers.contains("(host2)"), peers)
    });
    bed.names("host1", &["weft rmpeer host2\n"]);
    let ping = lab.exec("host1", &["weft", "ping", "host2"]).failure(1);
    assert!(ping.contains("host2 is down or unreachable"), "{ping}");
    lab.ok("host2", &["nft", "delete", "table", "inet", "other"]);
    bed.is_well();

    lab.crash("host3");
    bed.names("host1", &["host3: ", "is weft running on it", "weft rmpeer host3\n"]);
    eventually("containers there are gone", NOTICED, || {
        let names = lab.ok("host1", &["weft", "status", "dns"]);
        ensure(!names.lines().any(|line| line.starts_with("c3 ")), names)
    });
}
