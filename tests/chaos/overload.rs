//! Everything at once that containers, strangers, a slow disk and a slow packet filter can do to one host,
//! while others use it.

use std::thread;
use std::time::{Duration, Instant};

use support::iptables::Tool;
use support::lab::{Lab, SOON, metrics};
use support::{Helper, ensure, eventually, run as perform};

const LASTS: Duration = Duration::from_secs(60);
/// How long `weft status` may take where the machine has other work, too. Alone it takes under half a second.
const ANSWER: Duration = Duration::from_secs(3);
/// What the router may take up of its own. The pages of the program's file are the kernel's to take back.
const MEMORY: u64 = 20_000_000;
/// What its log may grow by meanwhile, in bytes.
const LOG: u64 = 1_000_000;
const PASSWORD: &str = "a-password-for-the-lan";
const TRUST: [&str; 2] = ["--trusted-subnets", "198.18.0.0/24"];

/// How many checks there were, and what was wrong.
pub(super) fn run() -> (u64, Vec<String>) {
    let lab = Lab::bare("overload", 3, 3);
    let tool = Tool::with_brake();
    let launch = [&["weft", "launch", "--password", PASSWORD], &TRUST[..]].concat();
    perform(&mut tool.before_others(&lab, &launch)).success();
    for host in ["host2", "host3"] {
        lab.ok(host, &[&launch[..], &["host1"]].concat());
    }
    for (number, host) in (1..=9).zip([1, 1, 1, 2, 2, 2, 3, 3, 3]) {
        let attach = ["weft", "attach", &format!("netns:c{number}")];
        lab.ok(&format!("host{host}"), &attach);
    }
    lab.ok("host2", &["weft", "dns-add", "--name", "c4", "netns:c4"]);
    lab.pings("c3", "c4", SOON);
    slow_disk(&lab);
    tool.slow(true);
    let before = Standing::of(&lab);
    let floods = floods(&lab);
    let lab = &lab;
    let (answers, pings) = thread::scope(|scope| {
        let end = Instant::now() + LASTS;
        let pings = scope.spawn(move || pings(lab, end));
        (answers(lab, end), pings.join().unwrap())
    });
    let after = Standing::of(lab);
    floods.into_iter().for_each(|flood| drop(flood.end()));
    tool.slow(false);
    println!(
        "overload: {} answers, the slowest in {:.2} s; {} of {} pings answered; {} MB of memory; {} bytes logged",
        answers.count,
        answers.slowest.as_secs_f64(),
        pings.answered,
        pings.sent,
        after.memory / 1_000_000,
        after.log - before.log
    );
    let checks = [
        (answers.slowest <= ANSWER, "`weft status` took too long"),
        ((pings.sent - pings.answered) * 100 < pings.sent, "pings by name were lost"),
        (after.terminations == before.terminations, "a neighbour was lost"),
        (after.memory < MEMORY, "the router takes too much memory"),
        (after.log - before.log < LOG, "the log grows too fast"),
    ];
    let wrong = checks.iter().filter(|(holds, _)| !holds);
    if wrong.clone().count() > 0 {
        println!("{}", lab.ok("host1", &["tail", "-n", "40", "/var/lib/weft/weft.log"]));
    }
    let wrong = wrong.map(|(_, what)| format!("under overload: {what}"));
    (checks.len() as u64, wrong.collect())
}

/// Has each write of host 1's state take four seconds: the file is flushed, and its directory. Only the thread that
/// writes is traced, since that slows down all it does.
fn slow_disk(lab: &Lab) {
    let writer = "basename $(dirname $(grep -l weft-disk /proc/$(cat /run/weft/weft.pid)/task/*/comm))";
    let trace = "-e trace=fsync -e inject=fsync:delay_enter=2000000 -o /run/traced";
    let slow = format!("strace -p $({writer}) {trace} >/dev/null 2>&1 &");
    lab.ok("host1", &["sh", "-c", &slow]);
    eventually("the disk is slow", SOON, || {
        lab.ok("host1", &["weft", "dns-add", "10.32.9.8", "--name", "slow.weft.local"]);
        let traced = lab.exec("host1", &["cat", "/run/traced"]).stdout;
        ensure(traced.contains("DELAYED"), traced)
    });
}

/// Whatever host 1 has to bear.
fn floods(lab: &Lab) -> Vec<Helper> {
    let strangers: Vec<String> = (101..=200).map(|n| format!("198.18.0.{n}")).collect();
    for stranger in &strangers {
        let address = format!("{stranger}/24");
        lab.ok("host3", &["ip", "addr", "add", &address, "dev", "eth0"]);
    }
    let local: Vec<String> = (2..=62).map(|n| format!("127.0.0.{n}")).collect();
    let floods = vec![
        lab.helper("c1", &["flood", "queries", "169.254.67.83", "1000"]),
        lab.helper("c2", &["flood", "macs", "ethwe", "100000"]),
        lab.helper("host3", &["tcp-hold", "host1", "6783", &strangers.join(",")]),
        lab.helper("host1", &["tcp-hold", "127.0.0.1", "6782", &local.join(",")]),
    ];
    eventually("strangers hold all places", SOON, || {
        let away = metrics(lab, "host1")["weft_connections_turned_away_total"];
        ensure(away > 0, "not yet")
    });
    // Something to write, and to tell the packet filter.
    let busy =
        "while :; do weft dns-add 10.32.9.9 --name busy.weft.local; weft dns-remove --name busy.weft.local; done";
    lab.ok("host1", &["sh", "-c", &format!("({busy}) >/dev/null 2>&1 &")]);
    lab.ok("host1", &["sh", "-c", "weft expose >/dev/null 2>&1 &"]);
    floods
}

struct Answers {
    count: u64,
    slowest: Duration,
}

fn answers(lab: &Lab, end: Instant) -> Answers {
    let mut answers = Answers { count: 0, slowest: Duration::ZERO };
    while Instant::now() < end {
        let asked = Instant::now();
        lab.ok("host1", &["weft", "status"]);
        answers.count += 1;
        answers.slowest = answers.slowest.max(asked.elapsed());
        thread::sleep(Duration::from_millis(200));
    }
    answers
}

struct Pings {
    sent: u64,
    answered: u64,
}

fn pings(lab: &Lab, end: Instant) -> Pings {
    let mut pings = Pings { sent: 0, answered: 0 };
    while Instant::now() < end {
        let printed = lab.exec("c3", &["weft", "lab", "ping", "--count", "50", "c4"]);
        // c4 (10.32.0.7): 50/50 answers, …
        let mut words = printed.stdout.split_whitespace();
        let counts = words.find_map(|word| word.split_once('/'));
        pings.sent += 50;
        pings.answered += counts.map_or(0, |(answered, _)| answered.parse().unwrap());
    }
    pings
}

/// What host 1 has lost and taken up.
struct Standing {
    terminations: u64,
    memory: u64,
    log: u64,
}

impl Standing {
    fn of(lab: &Lab) -> Self {
        let metrics = metrics(lab, "host1");
        // With what was in it before it began anew.
        let log = lab.ok("host1", &["sh", "-c", "cat /var/lib/weft/weft.log* | wc -c"]);
        let own = "awk '/^RssAnon/ { print $2 }' /proc/$(cat /run/weft/weft.pid)/status";
        let own_kib: u64 = lab.ok("host1", &["sh", "-c", own]).trim().parse().unwrap();
        Self {
            terminations: metrics["weft_connection_terminations_total"],
            memory: own_kib * 1024,
            log: log.trim().parse().unwrap(),
        }
    }
}
