//! `cargo xtask scale`: what a cluster of real routers costs, as a function of how many there are.
//!
//! In a lab of hosts with a router and no container each, it measures how long each takes to see the whole mesh; what
//! each router sends, and uses of memory and processor, while idle; how long a new name and a relaunched router take to
//! be known to all; and what is sent while routers stop and come back. Finally it measures what ten thousand names cost
//! one host, a thousand policies two hosts, and one change a full host. The hosts share one machine, and querying them
//! takes time, so times are upper bounds.
//!
//! Invariant: the last line counts what was measured; success means that every bound held and that no
//! count is zero.
#![forbid(unsafe_code)]
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "all of this is test"
)]

mod bounds;
mod changes;
mod names;
mod policies;
mod yardstick;

use std::ops::RangeInclusive;
use std::process::ExitCode;
use std::thread::sleep;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use support::lab::Lab;
use support::{ensure, eventually};
use weft_api::monitoring::Event;

use bounds::violations;

/// The time for which idle routers are measured.
const IDLE_DURATION: Duration = Duration::from_secs(15);
/// The pause between setting a lab up and measuring it.
const SETTLE_TIME: Duration = Duration::from_secs(10);
/// The time that a change may take to reach all hosts of a large lab.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(120);
/// The number of routers that stop and come back within [`CHURN_DURATION`]. With 50 routers, that is several times a
/// churn of one per cent a minute.
const CHURN_RESTARTS: u16 = 2;
const CHURN_DURATION: Duration = Duration::from_secs(15);

/// The bytes a second that an idle router may send to each neighbour.
const MAX_IDLE_BYTES_PER_NEIGHBOUR: f64 = 200.0;
/// The time within which all routers must know a new name or a relaunched router, in process starts.
const MAX_PROPAGATION: u32 = 5000;
/// The resident memory that a router may use.
const MAX_MEMORY_MB: f64 = 60.0;

/// The largest number of routers that was tried. All of them share one machine.
const MAX_ROUTERS: u16 = 50;

/// The number of bounds that are checked for each cluster size.
const BOUNDS: usize = 4;
/// The number of values that must not be zero for each cluster size.
const COUNTS: usize = 4;

/// A script for bash after which the router's metrics can be read from descriptor 3.
const GET_METRICS: &str =
    r"exec 3<>/dev/tcp/127.0.0.1/6782; printf 'GET /metrics HTTP/1.0\r\nHost: 127.0.0.1:6782\r\n\r\n' >&3";

const USAGE: &str = "\
N…           the numbers of routers, from 3 to 50 each
changes [N]  only what a change costs a host with N containers, services and policies, from 1 to 500
";

/// The resources that all routers together have used so far.
#[derive(Debug, Clone, Copy, Default)]
struct Usage {
    /// Bytes and packets that left by the host's interface, all headers included.
    bytes: u64,
    packets: u64,
    /// The bytes of gossip among the sent bytes.
    gossip: u64,
    /// Hundredths of a second of processor time.
    ticks: u64,
    /// The resident memory in KiB.
    memory: u64,
}

/// The resources that one router uses in a second, on average.
struct Rate {
    bytes: f64,
    packets: f64,
    gossip: f64,
    /// The processor time, in per cent of one processor.
    cpu: f64,
}

/// The measurements for one cluster size, which form one line of the table.
struct Row {
    peers: u16,
    converged: Duration,
    name: Duration,
    newcomer: Duration,
    rest: Rate,
    churn: Rate,
    /// The average resident memory of a router, in MB.
    memory: f64,
}

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    if !support::is_root() {
        eprintln!("scale: this needs namespaces of its own: run it as root");
        return ExitCode::FAILURE;
    }
    let violations = match args[..] {
        [changes::AWAIT, state, address, count] => {
            changes::await_in_all(state, address.parse().unwrap(), count.parse().unwrap());
            Some(Vec::new())
        }
        [changes::HOLD, count] => changes::hold_in_all(count.parse().unwrap()),
        ["changes"] => Some(changes::measure(changes::FULL).1),
        ["changes", count] => number(count, 1..=changes::FULL).map(|n| changes::measure(n).1),
        [] => None,
        _ => {
            let counts: Option<Vec<u16>> = args.iter().map(|n| number(n, 3..=MAX_ROUTERS)).collect();
            counts.map(|counts| measure_all(&counts))
        }
    };
    match violations {
        Some(violations) if violations.is_empty() => ExitCode::SUCCESS,
        Some(violations) => {
            for bound in &violations {
                eprintln!("broken: {bound}");
            }
            ExitCode::FAILURE
        }
        None => {
            eprint!("{USAGE}");
            ExitCode::from(2)
        }
    }
}

fn number(text: &str, range: RangeInclusive<u16>) -> Option<u16> {
    text.parse().ok().filter(|number| range.contains(number))
}

/// Measures and prints everything; returns what was out of bounds.
fn measure_all(counts: &[u16]) -> Vec<String> {
    println!(
        "| routers | all see all | name known to all | router known to all | at rest: packets/s | bytes/s | per neighbour | gossip bytes/s | CPU | under churn: packets/s | bytes/s | gossip bytes/s | CPU | memory |\n\
         | ---: | ---: | ---: | ---: | ---: | ---: | ---: | ---: | ---: | ---: | ---: | ---: | ---: | ---: |"
    );
    let mut violations = Vec::new();
    for peers in counts {
        let row = measure(*peers);
        row.print();
        violations.extend(row.violations());
    }
    let mut checks = 0;
    for (count, failures) in [
        names::measure(false),
        names::measure(true),
        policies::measure(),
        changes::measure(changes::FULL / 10),
        changes::measure(changes::FULL),
    ] {
        checks += count;
        violations.extend(failures);
    }
    println!(
        "scale, real: {} sizes, {} routers, {} checks, {} bounds broken",
        counts.len(),
        counts.iter().sum::<u16>(),
        counts.len() * (BOUNDS + COUNTS) + checks,
        violations.len()
    );
    violations
}

fn measure(peers: u16) -> Row {
    let lab = Lab::bare(&format!("scale{peers}"), peers, 0);
    let started = Instant::now();
    lab.ok("host1", &["weft", "launch"]);
    let token = lab.invite(&["--reusable"]);
    for host in (2..=peers).map(host) {
        lab.ok(&host, &["weft", "join", &token]);
    }
    wait_for_full_mesh(&lab, peers);
    let converged = started.elapsed();
    for host in [1, peers].map(host) {
        lab.ok(&host, &["weft", "check"]);
    }
    sleep(SETTLE_TIME);
    let (rest, usage) = measure_rate(&lab, peers, || sleep(IDLE_DURATION));
    let name = time_new_name(&lab, peers);
    let mut newcomer = Duration::ZERO;
    let (churn, _) = measure_rate(&lab, peers, || {
        let started = Instant::now();
        for n in 0..CHURN_RESTARTS {
            newcomer = newcomer.max(time_relaunch(&lab, peers, peers - n));
        }
        sleep(CHURN_DURATION.saturating_sub(started.elapsed()));
    });
    Row { peers, converged, name, newcomer, rest, churn, memory: usage.memory as f64 / 1024.0 / f64::from(peers) }
}

impl Row {
    fn print(&self) {
        let rest = &self.rest;
        let churn = &self.churn;
        println!(
            "| {} | {:.1} s | {:.2} s | {:.2} s | {:.1} | {:.0} | {:.0} | {:.1} | {:.2} % | {:.1} | {:.0} | {:.0} | {:.2} % | {:.1} MB |",
            self.peers,
            self.converged.as_secs_f64(),
            self.name.as_secs_f64(),
            self.newcomer.as_secs_f64(),
            rest.packets,
            rest.bytes,
            rest.bytes / f64::from(self.peers - 1),
            rest.gossip,
            rest.cpu,
            churn.packets,
            churn.bytes,
            churn.gossip,
            churn.cpu,
            self.memory,
        );
    }

    /// Describes the bounds that did not hold, and the counts that are zero.
    fn violations(&self) -> Vec<String> {
        let per_neighbour = self.rest.bytes / f64::from(self.peers - 1);
        let bounds = [
            ("bytes/s per neighbour at rest", per_neighbour, MAX_IDLE_BYTES_PER_NEIGHBOUR),
            ("MB of memory", self.memory, MAX_MEMORY_MB),
        ];
        let counts: [_; COUNTS] = [
            ("packets at rest", self.rest.packets),
            ("gossip at rest", self.rest.gossip),
            ("gossip under churn", self.churn.gossip),
            ("memory", self.memory),
        ];
        let mut found = violations("routers", self.peers.into(), &bounds, &counts);
        for (what, time) in [("a name", self.name), ("a router", self.newcomer)] {
            found.extend(yardstick::exceeds(
                &format!("{} routers: spreading {what}", self.peers),
                time,
                MAX_PROPAGATION,
            ));
        }
        found
    }
}

/// Waits until each host sees each connection of a full mesh from both its ends.
fn wait_for_full_mesh(lab: &Lab, peers: u16) {
    let links = usize::from(peers) * usize::from(peers - 1);
    for host in (1..=peers).map(host) {
        eventually("each host sees the whole mesh", CONVERGENCE_TIMEOUT, || {
            let report = lab.report(&host);
            let seen = report.router.peers.iter().flat_map(|peer| &peer.links).filter(|link| link.established).count();
            ensure(seen == links, format!("{host} sees {seen} of {links}"))
        });
    }
}

/// Runs `meanwhile`. Returns what each router used per second during it, and what all had used before it.
fn measure_rate(lab: &Lab, peers: u16, meanwhile: impl FnOnce()) -> (Rate, Usage) {
    let before = total_usage(lab, peers);
    let from = Instant::now();
    meanwhile();
    let seconds = from.elapsed().as_secs_f64() * f64::from(peers);
    let after = total_usage(lab, peers);

    // The counters of a relaunched router start from zero again.
    let rate = Rate {
        bytes: after.bytes.saturating_sub(before.bytes) as f64 / seconds,
        packets: after.packets.saturating_sub(before.packets) as f64 / seconds,
        gossip: after.gossip.saturating_sub(before.gossip) as f64 / seconds,
        cpu: after.ticks.saturating_sub(before.ticks) as f64 / seconds,
    };
    (rate, before)
}

/// Reads the resources that all routers together have used so far.
fn total_usage(lab: &Lab, peers: u16) -> Usage {
    let script = format!(
        "cat /sys/class/net/eth0/statistics/tx_bytes /sys/class/net/eth0/statistics/tx_packets; \
         p=$(cat /run/weft/weft.pid); cut -d ' ' -f 14,15 /proc/$p/stat; grep VmRSS /proc/$p/status; \
         {GET_METRICS}; grep ^weft_gossip_sent_bytes_total <&3"
    );
    let mut total = Usage::default();
    for host in (1..=peers).map(host) {
        let stdout = lab.ok(&host, &["bash", "-c", &script]);
        let words = stdout.split_whitespace();
        let numbers: Vec<u64> = words.filter_map(|word| word.parse().ok()).collect();
        let [bytes, packets, user, system, memory, gossip] = numbers[..] else {
            panic!("{host}: {stdout}");
        };
        total.bytes += bytes;
        total.packets += packets;
        total.gossip += gossip;
        total.ticks += user + system;
        total.memory += memory;
    }
    total
}

/// Adds a name on the first host, and measures the time until all other hosts resolve it.
fn time_new_name(lab: &Lab, peers: u16) -> Duration {
    let started = Instant::now();
    let words = ["weft", "dns-add", "10.99.0.1", "--name", "fresh"];
    lab.ok("host1", &words);
    for host in (2..=peers).map(host) {
        eventually("the name is known", CONVERGENCE_TIMEOUT, || {
            let found = lab.exec(&host, &["weft", "dns-lookup", "fresh"]);
            let is_there = found.stdout.trim() == "10.99.0.1";
            ensure(is_there, format!("{host}: {found:?}"))
        });
    }
    started.elapsed()
}

/// Stops a router, waits until the others have forgotten it, and launches it again. Returns the time from the launch
/// until all reach it.
fn time_relaunch(lab: &Lab, peers: u16, n: u16) -> Duration {
    let others: Vec<String> = (1..=peers).filter(|other| *other != n).map(host).collect();
    lab.ok(&host(n), &["weft", "stop"]);
    for other in &others {
        eventually("the stopped router is forgotten", CONVERGENCE_TIMEOUT, || {
            let listed = lab.ok(other, &["weft", "report", "--format", "{{range .Router.Peers}}{{.NickName}} {{end}}"]);
            ensure(listed.split_whitespace().all(|nickname| nickname != host(n)), format!("{other} lists {listed}"))
        });
    }
    let started = SystemTime::now();
    lab.ok(&host(n), &["weft", "launch", "--resume"]);
    others.iter().map(|other| time_until_up(lab, other, &host(n), started)).max().unwrap()
}

/// Returns the time from `started` until `observer` reached `newcomer`, by its own history. Asking dozens of busy routers
/// takes longer than the time in question.
fn time_until_up(lab: &Lab, observer: &str, newcomer: &str, started: SystemTime) -> Duration {
    eventually(&format!("{observer} reaches {newcomer}"), CONVERGENCE_TIMEOUT, || {
        let lines = lab.ok(observer, &["weft", "events", "--json"]);
        let mut events = lines.lines().map(|line| serde_json::from_str::<Event>(line).unwrap());
        let last = events.rfind(|event| event.kind == "host" && event.subject == newcomer);
        let arrival = last.filter(|event| event.text == "came up").ok_or("it has not come up")?;
        // An event's number is at least its time in milliseconds.
        (UNIX_EPOCH + Duration::from_millis(arrival.number)).duration_since(started).map_err(|_| "it never went down")
    })
}

fn host(n: u16) -> String {
    format!("host{n}")
}
