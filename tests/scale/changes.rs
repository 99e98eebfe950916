//! Measures what one change on another host costs a host that is full of containers, services and policies.
//!
//! ```text
//!   n1 … nN ── host1 ══ host2 ── c2, the backend that is drained, and the containers that are attached
//! ```
//!
//! Container N of host1 is the backend of service N, and is isolated by policy N. Every policy allows the containers that
//! are attached on host2.

use std::io::ErrorKind;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use support::lab::Lab;
use support::{ensure, eventually};
use weft_linux::net::netns::{NetNs, run_in};

use super::policies::{app_selector, apply};
use super::yardstick::exceeds;

/// The numbers of containers, services and policies that the bounds are for.
pub(super) const FULL: u16 = 500;
/// The argument that makes this program run [`await_in_all`].
pub(super) const AWAIT: &str = "await";
/// The argument that makes this program run [`hold_in_all`].
pub(super) const HOLD: &str = "hold";

/// The time within which a drain must be in force in all containers, in process starts.
const MAX_DRAIN: u32 = 2000;
/// The processor time that a drain may cost another host, in process starts.
const MAX_DRAIN_COST: u32 = 2000;
/// The processor time that an attach may cost another host, in process starts.
const MAX_ATTACH_COST: u32 = 50;

const DRAINS: usize = 5;
const IDLE_TIME: Duration = Duration::from_secs(20);
/// The number of attaches. One review of the backends more or fewer costs as much as several of them.
const ATTACHES: u32 = 100;
/// The time that each attach has to reach host1 before the next one starts.
const ATTACH_INTERVAL: Duration = Duration::from_millis(300);
const TIMEOUT: Duration = Duration::from_secs(100);
/// The address of the service whose only backend is drained.
const DRAINED: &str = "10.47.0.1";

/// Measures and prints the cost of a drain and of an attach. Returns the number of checks, and the violated bounds.
pub(super) fn measure(count: u16) -> (usize, Vec<String>) {
    let lab = Lab::bare("scalechanges", 2, 1);
    let started = Instant::now();
    fill(&lab, count);
    let filled = started.elapsed().as_secs_f64();
    let program = std::env::current_exe().unwrap();
    lab.sh("host1", &format!("setsid -f {} {HOLD} {count} 2>&1 | grep -m1 held", program.display()));
    let before = processor_time_once_idle(&lab);
    sleep(IDLE_TIME);
    let idle = (processor_time(&lab) - before) / IDLE_TIME.as_secs_f64() / 10.0;
    let attach = attach_cost(&lab);
    let mut drains = [(); DRAINS].map(|()| drain(&lab, count));
    drains.sort_by(|a, b| a.0.total_cmp(&b.0));
    let (median, cost) = drains[DRAINS / 2];
    let (slowest, _) = drains[DRAINS - 1];
    println!(
        "{count} containers, services and policies on a host, made in {filled:.0} s: a drain is in force after {median:.2} s \
         (at most {slowest:.2} s) and costs it {cost:.0} ms of processor time, an attach elsewhere {attach:.0} ms; idle {idle:.1} %"
    );

    let checks = [
        ("a drain", slowest, MAX_DRAIN),
        ("the work for a drain", cost / 1000.0, MAX_DRAIN_COST),
        ("the work for an attach", attach / 1000.0, MAX_ATTACH_COST),
    ]
    .map(|(what, seconds, limit)| {
        exceeds(&format!("{count} containers: {what}"), Duration::from_secs_f64(seconds), limit)
    });
    (checks.len(), checks.into_iter().flatten().collect())
}

fn fill(lab: &Lab, count: u16) {
    lab.launch(2, &[]);
    let drained = format!("weft service add drained --port 80 --label app=drained --address {DRAINED}/12");
    lab.ok("host1", &["sh", "-ec", &drained]);
    // The backend drops all it gets, so a refusal can only come from a client's own rules.
    let closed = json!({
        "metadata": { "name": "drained" },
        "spec": { "podSelector": { "matchLabels": { "app": "drained" } } },
    });
    apply(lab, (1..=count).map(policy).chain([closed]).collect());
    for_each(lab, count, "weft service add s@ --port 80 --label app=a@");
    for_each(lab, count, "ip netns add n@; ip -n n@ link set lo up; weft attach --label app=a@ netns:n@");
}

/// Holds a connection in each of the host's containers until the lab ends, so that all have tracked flows.
pub(super) fn hold_in_all(count: u16) -> ! {
    let mut held = Vec::new();
    for n in 1..=count {
        let ns = NetNs::open(Path::new(&format!("/run/netns/n{n}"))).unwrap();
        let connection = run_in(&ns, || {
            let server = TcpListener::bind("127.0.0.1:0").unwrap();
            (TcpStream::connect(server.local_addr().unwrap()).unwrap(), server)
        });
        held.push(connection.unwrap());
    }
    println!("held");
    loop {
        sleep(TIMEOUT);
    }
}

/// Runs a script on host1 for each number, which replaces `@`. Batches keep each command within its timeout.
fn for_each(lab: &Lab, count: u16, script: &str) {
    for first in (1..=count).step_by(25) {
        let last = count.min(first + 24);
        let all = format!("seq {first} {last} | xargs -P 4 -I@ sh -ec '{script}'");
        lab.ok("host1", &["sh", "-ec", &all]);
    }
}

/// Returns the policy that admits container `n - 1` and all newly attached containers to container `n`.
fn policy(n: u16) -> Value {
    let from = [format!("a{}", n - 1), "new".to_owned()].map(|app| json!({ "podSelector": app_selector(&app) }));
    json!({
        "metadata": { "name": format!("p{n}") },
        "spec": {
            "podSelector": app_selector(&format!("a{n}")),
            "ingress": [{ "from": from, "ports": [{ "port": 80 }] }],
        },
    })
}

/// Measures the milliseconds of processor time that host1 spends for each attach on host2, beyond what it spends when
/// idle. Only totals can be compared, because an attach also brings routine checks forward.
fn attach_cost(lab: &Lab) -> f64 {
    let before = processor_time_once_idle(lab);
    let started = Instant::now();
    for n in 0..ATTACHES {
        lab.sh("host2", &format!("ip netns add new{n} && weft attach --label app=new netns:new{n}"));
        sleep(ATTACH_INTERVAL);
    }
    let after = processor_time(lab);
    sleep(started.elapsed());
    let idle = processor_time(lab) - after;
    (after - before - idle).max(0.0) / f64::from(ATTACHES)
}

/// Drains the backend on host2. Returns the seconds until that is in force in all containers of host1, and the
/// milliseconds of processor time that it cost host1.
fn drain(lab: &Lab, count: u16) -> (f64, f64) {
    set_health(lab, "healthy");
    wait_for_service_state(lab, "served", count);
    let before = processor_time_once_idle(lab);

    let started = Instant::now();
    set_health(lab, "no");
    wait_for_service_state(lab, "refused", count);
    (started.elapsed().as_secs_f64(), processor_time_once_idle(lab) - before)
}

fn set_health(lab: &Lab, health: &str) {
    let script = format!("weft attach --label app=drained --label weft.health={health} netns:c2");
    lab.ok("host2", &["sh", "-ec", &script]);
}

/// Runs [`await_in_all`] for the drained service on host1, by starting this program there.
fn wait_for_service_state(lab: &Lab, state: &str, count: u16) {
    let program = std::env::current_exe().unwrap();
    let address = format!("{DRAINED}:80");
    lab.ok("host1", &[program.to_str().unwrap(), AWAIT, state, &address, &count.to_string()]);
}

/// Waits until connections to a service are `refused`, or else `served`, in each of the host's containers.
pub(super) fn await_in_all(state: &str, service: SocketAddr, count: u16) {
    let started = Instant::now();
    for n in 1..=count {
        let ns = NetNs::open(Path::new(&format!("/run/netns/n{n}"))).unwrap();
        while run_in(&ns, || is_refused(service)).unwrap() != (state == "refused") {
            assert!(started.elapsed() < TIMEOUT, "n{n} is not {state}");
            sleep(Duration::from_millis(5));
        }
    }
}

fn is_refused(service: SocketAddr) -> bool {
    let attempt = TcpStream::connect_timeout(&service, Duration::from_millis(20));
    attempt.is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused)
}

/// Waits until host1's router has little to do, and returns its processor time.
fn processor_time_once_idle(lab: &Lab) -> f64 {
    eventually("the router is at rest", TIMEOUT, || {
        let before = processor_time(lab);
        sleep(Duration::from_millis(500));
        let after = processor_time(lab);
        ensure(after - before <= 30.0, format!("{} ms", after - before)).map(|()| after)
    })
}

/// Returns the milliseconds of processor time of host1's router and the programs that it ran.
fn processor_time(lab: &Lab) -> f64 {
    let script = "cut -d ' ' -f 14-17 /proc/$(cat /run/weft/weft.pid)/stat";
    let ticks = lab.ok("host1", &["sh", "-ec", script]);
    ticks.split_whitespace().map(|n| n.parse::<f64>().unwrap()).sum::<f64>() * 10.0
}
