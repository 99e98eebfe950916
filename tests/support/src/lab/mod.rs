//! A lab of hosts and containers in network namespaces, which is taken down on drop. A *node* is a host or a container.

mod network;
mod nodes;
mod pings;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};
use std::{env, process, thread};

use weft_api::Client;
use weft_api::report::{Connection, Reach, Report};
use weft_api::routes::DEFAULT_SOCKET;
use weft_linux::system::executor::block_on;
use weft_wire::MacAddr;

use self::nodes::Node;
use crate::{Helper, Outcome, ensure, eventually, is_root, programs, run, words};

/// The time that a change may take to reach all hosts of a lab.
pub const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(15);

/// Builds a command that runs weft without any `WEFT_` variable in its environment.
pub fn weft(arguments: &[&str]) -> Command {
    without_settings(&[&[programs::on_hosts().as_str()], arguments].concat())
}

/// Builds a command that inherits no `WEFT_` variable.
fn without_settings(line: &[&str]) -> Command {
    let mut command = words(line);
    for (name, _) in env::vars_os() {
        if name.as_encoded_bytes().starts_with(b"WEFT_") {
            command.env_remove(name);
        }
    }
    command
}

/// The hosts and containers of one test, which are taken down on drop.
#[derive(Debug)]
pub struct Lab {
    name: String,
    /// The nodes, unless the test brings the lab up and down by itself.
    nodes: BTreeMap<String, Node>,
}

impl Lab {
    /// Starts a lab of hosts and containers without routers.
    #[track_caller]
    pub fn bare(name: &str, hosts: u16, containers: u16) -> Self {
        Self::start(name, hosts, containers, &["--no-router"])
    }

    #[track_caller]
    fn start(name: &str, hosts: u16, containers: u16, extra_args: &[&str]) -> Self {
        let mut lab = Self::named(name);
        lab.bring_up(hosts, containers, extra_args).success();
        lab.nodes = nodes::find(&lab);
        lab
    }

    /// Reserves a unique name for a lab, without starting it.
    pub fn named(name: &str) -> Self {
        static LABS: AtomicU32 = AtomicU32::new(0);
        assert!(is_root(), "a lab is made of network namespaces: run this test as root");
        let number = LABS.fetch_add(1, Ordering::Relaxed);
        Self { name: format!("{name}-{}-{number}", process::id()), nodes: BTreeMap::new() }
    }

    /// Runs `weft lab up`.
    pub fn bring_up(&self, hosts: u16, containers: u16, extra_args: &[&str]) -> Outcome {
        let hosts = hosts.to_string();
        let containers = containers.to_string();
        let size = ["--hosts", &hosts, "--containers", &containers];
        let words = [&["lab", "up", "--name", &self.name], size.as_slice(), extra_args].concat();
        run(&mut weft(&words))
    }

    /// Returns the name that `weft lab --name` takes.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Builds the command `weft lab SUBCOMMAND --name …` for this lab.
    pub fn lab(&self, subcommand: &str, extra_args: &[&str]) -> Command {
        weft(&[&["lab", subcommand, "--name", &self.name], extra_args].concat())
    }

    /// Builds a command that runs in a host or container, and passes signals on to its program.
    pub fn command(&self, node: &str, words: &[&str]) -> Command {
        self.lab("exec", &[&[node, "--"], words].concat())
    }

    /// Runs a command in a host or container.
    #[track_caller]
    pub fn exec(&self, node: &str, words: &[&str]) -> Outcome {
        match self.nodes.get(node) {
            Some(node) => run(&mut node.command(words)),
            None => run(&mut self.command(node, words)),
        }
    }

    /// Runs a command in a host or container, asserts that it succeeds, and returns its standard output.
    #[track_caller]
    pub fn ok(&self, node: &str, words: &[&str]) -> String {
        self.exec(node, words).success()
    }

    /// Starts a task of [`crate::tasks`] in a host or container, and waits until it is ready.
    #[track_caller]
    pub fn helper(&self, node: &str, task: &[&str]) -> Helper {
        let program = env::current_exe().unwrap();
        Helper::start(self.command(node, &[program.to_str().unwrap()]), node, &task.join(" "))
    }

    /// Runs a task of [`crate::tasks`] in a host or container to its end, and returns its reports.
    #[track_caller]
    pub fn task(&self, node: &str, task: &[&str]) -> Vec<String> {
        self.helper(node, task).wait()
    }

    /// Runs a script with `sh -e` in a node, asserts that it succeeds, and returns its standard output.
    #[track_caller]
    pub fn sh(&self, node: &str, script: &str) -> String {
        self.ok(node, &["sh", "-ec", script])
    }

    /// Asks a host's router for its report.
    #[track_caller]
    pub fn report(&self, host: &str) -> Report {
        let client = Client::new(self.nodes[host].path(DEFAULT_SOCKET));
        block_on(client.status()).unwrap().unwrap()
    }

    /// Reads the MAC of a container's interface from the kernel.
    #[track_caller]
    pub fn mac(&self, container: &str) -> MacAddr {
        let address = self.ok(container, &["cat", "/sys/class/net/ethwe/address"]);
        address.trim().parse().unwrap()
    }

    /// Returns the process id of a host's router, as the host sees it.
    #[track_caller]
    pub fn router_pid(&self, host: &str) -> String {
        let pid = self.ok(host, &["cat", "/run/weft/weft.pid"]);
        pid.trim().to_owned()
    }

    /// Delays a system call each time that a host's router makes it, until the router ends.
    #[track_caller]
    pub fn delay_calls(&self, host: &str, call: &str, delay: Duration) {
        let pid = self.router_pid(host);
        let micros = delay.as_micros();
        let inject = format!("-e trace={call} -e inject={call}:delay_enter={micros}");
        let trace = format!("strace -f -p {pid} {inject} 2>/run/traced >/dev/null &");
        self.ok(host, &["sh", "-c", &trace]);
        eventually(&format!("{call} is delayed"), PROPAGATION_TIMEOUT, || {
            let trace_log = self.ok(host, &["cat", "/run/traced"]);
            ensure(trace_log.contains("attached"), trace_log)
        });
    }

    /// Kills a host's router with SIGKILL, and waits until it is gone.
    #[track_caller]
    pub fn crash(&self, host: &str) {
        let pid = self.router_pid(host);
        self.ok(host, &["sh", "-c", &format!("kill -9 {pid}")]);
        eventually("the router is gone", PROPAGATION_TIMEOUT, || {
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

/// Returns a report's connections to the peer with this nickname.
pub fn connections<'a>(report: &'a Report, nickname: &str) -> Vec<&'a Connection> {
    report.router.connections.iter().filter(|connection| connection.nickname.as_deref() == Some(nickname)).collect()
}

/// Returns how the peer with this nickname is reached, or `None` if the report does not list it.
pub fn reach(report: &Report, nickname: &str) -> Option<Reach> {
    report.router.peers.iter().find(|peer| peer.nickname == nickname).map(|peer| peer.reachable)
}

/// Returns the path of a file that a test shares with its helpers, both as a path and as text.
pub fn shared_file(folder: &tempfile::TempDir, name: &str) -> (PathBuf, String) {
    let path = folder.path().join(name);
    let text = path.to_str().unwrap().to_owned();
    (path, text)
}

/// Returns the counters and gauges that a router serves at `/metrics`. The keys include the labels.
#[track_caller]
pub fn metrics(lab: &Lab, host: &str) -> BTreeMap<String, u64> {
    // The router caches its answer for a second, and callers that compare counters need fresh values.
    static STALE_UNTIL: Mutex<BTreeMap<String, Instant>> = Mutex::new(BTreeMap::new());
    let router = format!("{} {host}", lab.name());
    let until = STALE_UNTIL.lock().unwrap().get(&router).copied();
    thread::sleep(until.map_or(Duration::ZERO, |until| until.saturating_duration_since(Instant::now())));

    let lines = lab.task(host, &["http-get", "127.0.0.1:6782", "/metrics"]);
    STALE_UNTIL.lock().unwrap().insert(router, Instant::now() + Duration::from_secs(1));

    lines
        .iter()
        .filter(|line| !line.starts_with('#'))
        .filter_map(|line| {
            let (name, value) = line.rsplit_once(' ')?;
            Some((name.to_owned(), value.parse().ok()?))
        })
        .collect()
}
