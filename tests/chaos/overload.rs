//! Overloads one host while it is in use: floods from containers, idle connections from unauthenticated peers, a slow
//! disk and a slow packet filter, all at once.

use std::thread;
use std::time::{Duration, Instant};

use support::iptables::IptablesWrapper;
use support::lab::{Lab, PROPAGATION_TIMEOUT, metrics};
use support::{Helper, ensure, eventually};

const OVERLOAD_DURATION: Duration = Duration::from_secs(60);
/// The time that `weft status` may take on a machine that has other work too. Alone it takes under half a second.
const MAX_STATUS_TIME: Duration = Duration::from_secs(3);
/// The anonymous memory that the router may use. Pages of its program file do not count, since the kernel can reclaim
/// them.
const MAX_MEMORY_BYTES: u64 = 20_000_000;
/// The amount by which the router's log may grow during the overload.
const MAX_LOG_GROWTH_BYTES: u64 = 1_000_000;

const TRUST: [&str; 2] = ["--trusted-subnets", "198.18.0.0/24"];

/// Runs the overload scenario. Returns the number of checks, and the failures.
pub(super) fn run() -> (u64, Vec<String>) {
    let lab = Lab::bare("overload", 3, 3);
    let tool = IptablesWrapper::with_switchable_delay();
    let launch = [&["weft", "launch"], &TRUST[..]].concat();
    support::run(&mut tool.command_on_host1(&lab, &launch)).success();
    for host in ["host2", "host3"] {
        lab.join(host, &TRUST);
    }
    for (number, host) in (1..=9).zip([1, 1, 1, 2, 2, 2, 3, 3, 3]) {
        let attach = ["weft", "attach", &format!("netns:c{number}")];
        lab.ok(&format!("host{host}"), &attach);
    }
    lab.ok("host2", &["weft", "dns-add", "--name", "c4", "netns:c4"]);
    lab.wait_for_ping("c3", "c4", PROPAGATION_TIMEOUT);

    slow_disk(&lab);
    tool.set_slow(true);
    let before = RouterUsage::of(&lab);
    let floods = start_floods(&lab);
    let lab = &lab;
    let (status_calls, pings) = thread::scope(|scope| {
        let end = Instant::now() + OVERLOAD_DURATION;
        let pings = scope.spawn(move || count_pings(lab, end));
        (call_status(lab, end), pings.join().unwrap())
    });
    let after = RouterUsage::of(lab);
    floods.into_iter().for_each(|flood| drop(flood.end()));
    tool.set_slow(false);

    println!(
        "overload: {} answers, the slowest in {:.2} s; {} of {} pings answered; {} MB of memory; {} bytes logged",
        status_calls.count,
        status_calls.slowest.as_secs_f64(),
        pings.answered,
        pings.sent,
        after.memory_bytes / 1_000_000,
        after.log_bytes - before.log_bytes
    );

    let checks = [
        (status_calls.slowest <= MAX_STATUS_TIME, "`weft status` took too long"),
        ((pings.sent - pings.answered) * 100 < pings.sent, "pings by name were lost"),
        (after.terminations == before.terminations, "a neighbour was lost"),
        (after.memory_bytes < MAX_MEMORY_BYTES, "the router takes too much memory"),
        (after.log_bytes - before.log_bytes < MAX_LOG_GROWTH_BYTES, "the log grows too fast"),
    ];
    let failures: Vec<String> =
        checks.iter().filter(|(holds, _)| !holds).map(|(_, what)| format!("under overload: {what}")).collect();
    if !failures.is_empty() {
        println!("{}", lab.ok("host1", &["tail", "-n", "40", "/var/lib/weft/weft.log"]));
    }
    (checks.len() as u64, failures)
}

/// Makes each write of host1's state take four seconds: two to sync the file, and two for its directory. Only the
/// writing thread is traced, since tracing slows down all that a thread does.
fn slow_disk(lab: &Lab) {
    let writer = "basename $(dirname $(grep -l weft-disk /proc/$(cat /run/weft/weft.pid)/task/*/comm))";
    let trace = "-e trace=fsync -e inject=fsync:delay_enter=2000000 -o /run/traced";
    let slow = format!("strace -p $({writer}) {trace} >/dev/null 2>&1 &");
    lab.ok("host1", &["sh", "-c", &slow]);
    eventually("the disk is slow", PROPAGATION_TIMEOUT, || {
        lab.ok("host1", &["weft", "dns-add", "10.32.9.8", "--name", "slow.weft.local"]);
        let traced = lab.exec("host1", &["cat", "/run/traced"]).stdout;
        ensure(traced.contains("DELAYED"), traced)
    });
}

/// Starts all floods and background work that host1 has to bear.
fn start_floods(lab: &Lab) -> Vec<Helper> {
    let unauthenticated: Vec<String> = (101..=200).map(|n| format!("198.18.0.{n}")).collect();
    for source in &unauthenticated {
        let address = format!("{source}/24");
        lab.ok("host3", &["ip", "addr", "add", &address, "dev", "eth0"]);
    }
    let local: Vec<String> = (2..=62).map(|n| format!("127.0.0.{n}")).collect();
    let floods = vec![
        lab.helper("c1", &["flood", "queries", "169.254.67.83", "1000"]),
        lab.helper("c2", &["flood", "macs", "ethwe", "100000"]),
        lab.helper("host3", &["tcp-hold", "host1", "6783", &unauthenticated.join(",")]),
        lab.helper("host1", &["tcp-hold", "127.0.0.1", "6782", &local.join(",")]),
    ];
    eventually("unauthenticated peers hold all connection slots", PROPAGATION_TIMEOUT, || {
        let turned_away = metrics(lab, "host1")["weft_connections_turned_away_total"];
        ensure(turned_away > 0, "not yet")
    });
    // These commands give the router state to write and packet filter rules to change.
    let busy =
        "while :; do weft dns-add 10.32.9.9 --name busy.weft.local; weft dns-remove --name busy.weft.local; done";
    lab.ok("host1", &["sh", "-c", &format!("({busy}) >/dev/null 2>&1 &")]);
    lab.ok("host1", &["sh", "-c", "weft expose >/dev/null 2>&1 &"]);
    floods
}

struct StatusCalls {
    count: u64,
    slowest: Duration,
}

fn call_status(lab: &Lab, end: Instant) -> StatusCalls {
    let mut status_calls = StatusCalls { count: 0, slowest: Duration::ZERO };
    while Instant::now() < end {
        let started = Instant::now();
        lab.ok("host1", &["weft", "status"]);
        status_calls.count += 1;
        status_calls.slowest = status_calls.slowest.max(started.elapsed());
        thread::sleep(Duration::from_millis(200));
    }
    status_calls
}

struct Pings {
    sent: u64,
    answered: u64,
}

fn count_pings(lab: &Lab, end: Instant) -> Pings {
    let mut pings = Pings { sent: 0, answered: 0 };
    while Instant::now() < end {
        let outcome = lab.exec("c3", &["weft", "lab", "ping", "--count", "50", "c4"]);
        // c4 (10.32.0.7): 50/50 answers, …
        let mut words = outcome.stdout.split_whitespace();
        let counts = words.find_map(|word| word.split_once('/'));
        pings.sent += 50;
        pings.answered += counts.map_or(0, |(answered, _)| answered.parse().unwrap());
    }
    pings
}

/// The connections that host1's router has lost, and the memory and log space that it uses.
struct RouterUsage {
    terminations: u64,
    memory_bytes: u64,
    log_bytes: u64,
}

impl RouterUsage {
    fn of(lab: &Lab) -> Self {
        let metrics = metrics(lab, "host1");
        // The rotated log counts too.
        let log_bytes = lab.ok("host1", &["sh", "-c", "cat /var/lib/weft/weft.log* | wc -c"]);
        let script = "awk '/^RssAnon/ { print $2 }' /proc/$(cat /run/weft/weft.pid)/status";
        let anonymous_kib: u64 = lab.ok("host1", &["sh", "-c", script]).trim().parse().unwrap();
        Self {
            terminations: metrics["weft_connection_terminations_total"],
            memory_bytes: anonymous_kib * 1024,
            log_bytes: log_bytes.trim().parse().unwrap(),
        }
    }
}
