//! A lab of hosts and containers in network namespaces, which goes down with its guard.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};
use std::{env, process, thread};

use weft_api::report::{Connection, Reach, Report};
use weft_wire::MacAddr;

use crate::{Helper, Outcome, ensure, eventually, is_root, programs, run, words};

/// How long a change may take to be known everywhere.
pub const SOON: Duration = Duration::from_secs(15);

/// The weft program, as if called from a shell without any `WEFT_` variable.
pub fn weft(arguments: &[&str]) -> Command {
    let mut command = words(&[&programs::on_hosts()]);
    command.args(arguments);
    for (name, _) in env::vars_os() {
        if name.as_encoded_bytes().starts_with(b"WEFT_") {
            command.env_remove(name);
        }
    }
    command
}

/// A lab of one test; it goes down with this value.
#[derive(Debug)]
pub struct Lab {
    name: String,
}

impl Lab {
    /// A lab where every container reaches every other; `name` is short and unlike that of other tests.
    #[track_caller]
    pub fn up(name: &str, hosts: u16, containers: u16, launch: &[&str]) -> Self {
        let lab = Self::named(name);
        lab.bring_up(hosts, containers, &[&["--"], launch].concat()).success();
        if !launch.contains(&"--no-discovery") {
            lab.settles(hosts);
        }
        lab
    }

    /// Waits until each host sees the whole mesh. Before, peers' views of a broadcast tree may differ,
    /// and a single flooded frame may miss a host.
    #[track_caller]
    fn settles(&self, hosts: u16) {
        let links = usize::from(hosts) * usize::from(hosts - 1);
        eventually("each host sees the whole mesh", SOON * 3, || {
            for host in 1..=hosts {
                let report = self.report(&format!("host{host}"));
                let seen = report.router.peers.iter().flat_map(|peer| &peer.links);
                let seen = seen.filter(|link| link.established).count();
                ensure(seen == links, format!("host{host} sees {seen} of {links}"))?;
            }
            Ok::<(), String>(())
        });
    }

    /// Hosts and containers without routers.
    #[track_caller]
    pub fn bare(name: &str, hosts: u16, containers: u16) -> Self {
        let lab = Self::named(name);
        lab.bring_up(hosts, containers, &["--no-router"]).success();
        lab
    }

    /// A lab that is not up yet, and that no other test has.
    pub fn named(name: &str) -> Self {
        static LABS: AtomicU32 = AtomicU32::new(0);
        assert!(is_root(), "a lab is made of network namespaces: run this test as root");
        let number = LABS.fetch_add(1, Ordering::Relaxed);
        Self { name: format!("{name}-{}-{number}", process::id()) }
    }

    /// Runs `weft lab up`.
    pub fn bring_up(&self, hosts: u16, containers: u16, more: &[&str]) -> Outcome {
        let (hosts, containers) = (hosts.to_string(), containers.to_string());
        let size = ["--hosts", &hosts, "--containers", &containers];
        let words = [&["lab", "up", "--name", &self.name], size.as_slice(), more].concat();
        run(&mut weft(&words))
    }

    /// The name that `weft lab --name` takes.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// `weft lab WORD --name …`, to be run.
    pub fn lab(&self, word: &str, more: &[&str]) -> Command {
        weft(&[&["lab", word, "--name", &self.name], more].concat())
    }

    /// A command in a place, to be run.
    pub fn command(&self, place: &str, words: &[&str]) -> Command {
        self.lab("exec", &[&[place, "--"], words].concat())
    }

    /// Runs a command in a place.
    #[track_caller]
    pub fn exec(&self, place: &str, words: &[&str]) -> Outcome {
        run(&mut self.command(place, words))
    }

    /// Runs a command in a place that must succeed, and gives back what it printed.
    #[track_caller]
    pub fn ok(&self, place: &str, words: &[&str]) -> String {
        self.exec(place, words).success()
    }

    /// Starts a task of [`crate::tasks`] in a place, and waits until it is ready.
    #[track_caller]
    pub fn helper(&self, place: &str, task: &[&str]) -> Helper {
        let program = env::current_exe().unwrap();
        Helper::start(self.command(place, &[program.to_str().unwrap()]), place, &task.join(" "))
    }

    /// Runs a task of [`crate::tasks`] in a place to its end; what it reported comes back.
    #[track_caller]
    pub fn task(&self, place: &str, task: &[&str]) -> Vec<String> {
        self.helper(place, task).wait()
    }

    /// What the router on a host says of itself.
    #[track_caller]
    pub fn report(&self, host: &str) -> Report {
        serde_json::from_str(&self.ok(host, &["weft", "report"])).unwrap()
    }

    /// The MAC of a container's interface, as its kernel has it.
    #[track_caller]
    pub fn mac(&self, container: &str) -> MacAddr {
        let address = self.ok(container, &["cat", "/sys/class/net/ethwe/address"]);
        address.trim().parse().unwrap()
    }

    /// One echo from one place to another, which must be answered within a second.
    pub fn ping(&self, from: &str, to: &str) -> Result<(), String> {
        let outcome = self.exec(from, &["weft", "lab", "ping", to]);
        ensure(outcome.code == Some(0), format!("{from}: {outcome:?}"))
    }

    /// The same by IPv6.
    pub fn ping6(&self, from: &str, to: &str) -> Result<(), String> {
        let outcome = self.exec(from, &["weft", "lab", "ping", "-6", to]);
        ensure(outcome.code == Some(0), format!("{from}: {outcome:?}"))
    }

    /// Waits until `from` reaches `to` by IPv6.
    #[track_caller]
    pub fn pings6(&self, from: &str, to: &str, within: Duration) {
        eventually(&format!("{from} pings {to} by IPv6"), within, || self.ping6(from, to));
    }

    /// Waits until `from` reaches `to`.
    #[track_caller]
    pub fn pings(&self, from: &str, to: &str, within: Duration) {
        eventually(&format!("{from} pings {to}"), within, || self.ping(from, to));
    }

    /// Process number of a host's router, as the host sees it.
    #[track_caller]
    pub fn router(&self, host: &str) -> String {
        let pid = self.ok(host, &["cat", "/run/weft/weft.pid"]);
        pid.trim().to_owned()
    }

    /// Delays a system call each time that a host's router makes it, until the router ends.
    #[track_caller]
    pub fn delay_calls(&self, host: &str, call: &str, delay: Duration) {
        let (pid, micros) = (self.router(host), delay.as_micros());
        let inject = format!("-e trace={call} -e inject={call}:delay_enter={micros}");
        let trace = format!("strace -f -p {pid} {inject} 2>/run/traced >/dev/null &");
        self.ok(host, &["sh", "-c", &trace]);
        eventually(&format!("{call} is delayed"), SOON, || {
            let said = self.ok(host, &["cat", "/run/traced"]);
            ensure(said.contains("attached"), said)
        });
    }

    /// Ends a host's router as a crash would.
    #[track_caller]
    pub fn crash(&self, host: &str) {
        let pid = self.router(host);
        self.ok(host, &["sh", "-c", &format!("kill -9 {pid}")]);
        eventually("the router is gone", SOON, || {
            let gone = self.exec(host, &["test", "-e", &format!("/proc/{pid}/exe")]).code == Some(1);
            ensure(gone, "it is still there")
        });
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        if thread::panicking() {
            for host in ["host1", "host2", "host3"] {
                let log = self.exec(host, &["tail", "-n", "15", "/var/lib/weft/weft.log"]);
                println!("--- log of {host} in {}\n{}", self.name, log.stdout);
            }
        }
        let down = run(&mut self.lab("down", &[]));
        if !thread::panicking() {
            assert_eq!(down.code, Some(0), "{down:?}");
        }
    }
}

/// The connections of a report to this peer, by nickname.
pub fn connections<'a>(report: &'a Report, nickname: &str) -> Vec<&'a Connection> {
    let to = |connection: &&Connection| connection.nickname.as_deref() == Some(nickname);
    report.router.connections.iter().filter(to).collect()
}

/// How a report says a peer is reached, by nickname.
pub fn reach(report: &Report, nickname: &str) -> Option<Reach> {
    let mut peers = report.router.peers.iter();
    peers.find(|peer| peer.nickname == nickname).map(|peer| peer.reachable)
}

/// A path for a file that helpers in labs and the test share.
pub fn shared_file(folder: &tempfile::TempDir, name: &str) -> (PathBuf, String) {
    let path = folder.path().join(name);
    let text = path.to_str().unwrap().to_owned();
    (path, text)
}

/// The counters and gauges a router shows at `/metrics`, labels included in their names.
#[track_caller]
pub fn metrics(lab: &Lab, host: &str) -> BTreeMap<String, u64> {
    // The router repeats an answer for a second, and callers compare counters.
    static STALE_UNTIL: Mutex<BTreeMap<String, Instant>> = Mutex::new(BTreeMap::new());
    let router = format!("{} {host}", lab.name());
    let until = STALE_UNTIL.lock().unwrap().get(&router).copied();
    thread::sleep(until.map_or(Duration::ZERO, |until| until.saturating_duration_since(Instant::now())));
    let lines = lab.task(host, &["http-get", "127.0.0.1:6782", "/metrics"]);
    STALE_UNTIL.lock().unwrap().insert(router, Instant::now() + Duration::from_secs(1));
    let values = lines.iter().filter(|line| !line.starts_with('#'));
    let values = values.filter_map(|line| {
        let (name, value) = line.rsplit_once(' ')?;
        Some((name.to_owned(), value.parse().ok()?))
    });
    values.collect()
}
