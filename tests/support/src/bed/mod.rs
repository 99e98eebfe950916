//! The test bed: hosts with a real dockerd each, on one LAN, on this machine.
//!
//! ```text
//!                    LAN namespace: bridge lan, 10.77.0.254, and 192.0.2.1 as "the internet"
//!                         |                |                |
//!                      node01           node02           node03        10.77.0.1, .2, .3
//! ```
//! A host is a set of namespaces (network, mount, uts, ipc, pid) with its own `/run`, `/etc`, `/opt`,
//! `/usr/local` and `/var/lib`, so that every program finds its usual paths and none sees another host's. Its dockerd starts its own
//! containerd. One kill of the host's first process ends all of it: daemons, containers, routers.
//!
//! Invariant: nothing is changed in the caller's namespaces. A bed that is not taken down leaves only a folder and
//! empty cgroups, since its processes die with the thread that created it.

pub mod images;
pub mod podman;

use std::env;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tempfile::TempDir;

use crate::{Outcome, ensure, eventually, programs, run, run_within, words};

/// The time that a command on a test host may take.
pub const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);
/// The time that a change may take to reach all hosts of a test bed.
pub const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(20);
/// An address beyond the LAN that every host has a route to and that answers pings.
pub const INTERNET: &str = "192.0.2.1";
/// The folder with the program under test on each host.
const BIN: &str = "/run/bin";

/// A test bed: hosts on one LAN, which are taken down on drop.
#[derive(Debug)]
pub struct Bed {
    hosts: Vec<Host>,
    lan: Child,
    folder: TempDir,
}

/// A host of the test bed. Its folder outlives its processes, as a disk does.
#[derive(Debug)]
struct Host {
    number: usize,
    folder: PathBuf,
    /// The `unshare` process, whose only child is the host's first process.
    parent: Child,
    /// The id of the host's first process, as seen from outside.
    first_pid: u32,
    /// Additional arguments for the host's dockerd.
    docker_args: Vec<String>,
}

impl Bed {
    /// Starts `count` hosts, called `node01` and so on, each with a running dockerd and the image [`images::BUSYBOX`].
    #[track_caller]
    pub fn up(count: usize) -> Self {
        Self::up_with(count, &[])
    }

    /// Starts hosts like [`Bed::up`], with additional arguments for every dockerd.
    #[track_caller]
    pub fn up_with(count: usize, docker: &[&str]) -> Self {
        let mut bed = Self::bare(count);
        for host in &mut bed.hosts {
            host.docker_args = docker.iter().map(|word| (*word).to_owned()).collect();
        }
        bed.on_all(|bed, host| {
            bed.start_docker(host);
            images::load_busybox(bed, host, "docker");
        });
        bed
    }

    /// Starts `count` hosts without a dockerd.
    #[track_caller]
    pub fn bare(count: usize) -> Self {
        let folder = TempDir::with_prefix("weft-bed-").unwrap();
        let mut holder = killed_with_thread(&["unshare", "--net", "sleep", "infinity"]);
        let lan = holder.stdin(Stdio::null()).spawn().unwrap();
        let mut bed = Self { hosts: Vec::new(), lan, folder };
        bed.create_lan();
        for number in 1..=count {
            let folder = bed.folder.path().join(name(number));
            let host = bed.start_host(number, &folder);
            bed.hosts.push(host);
        }
        bed
    }

    /// Returns the names of all hosts.
    pub fn names(&self) -> Vec<String> {
        self.hosts.iter().map(|host| name(host.number)).collect()
    }

    /// Runs `action` for all hosts in parallel.
    #[track_caller]
    pub fn on_all(&self, action: impl Fn(&Self, &str) + Sync) {
        let names = self.names();
        thread::scope(|scope| {
            let action = &action;
            let running: Vec<_> = names.iter().map(|host| scope.spawn(move || action(self, host))).collect();
            for host in running {
                assert!(host.join().is_ok(), "one of the hosts failed, see above");
            }
        });
    }

    /// Builds a command that runs on a host, where `weft` is the program under test.
    pub fn command(&self, host: &str, command: &[&str]) -> Command {
        let host = self.host(host);
        let first_pid = host.first_pid.to_string();
        let path = path_variable();
        let enter = ["nsenter", "-t", &first_pid, "-n", "-m", "-u", "-i", "-p", "--"];
        let clean = ["env", "-i", &path, "HOME=/root", "LANG=C"];
        words(&[&enter, clean.as_slice(), command].concat())
    }

    /// Runs a command on a host.
    #[track_caller]
    pub fn on(&self, host: &str, command: &[&str]) -> Outcome {
        run_within(COMMAND_TIMEOUT, &mut self.command(host, command))
    }

    /// Runs a command on a host, asserts that it succeeds, and returns its standard output.
    #[track_caller]
    pub fn ok(&self, host: &str, command: &[&str]) -> String {
        self.on(host, command).success()
    }

    /// Runs a shell line on a host, asserts that it succeeds, and returns its standard output.
    #[track_caller]
    pub fn sh(&self, host: &str, line: &str) -> String {
        self.ok(host, &["sh", "-c", line])
    }

    /// Sends one ping from a container to a name or an address, and waits up to two seconds for the reply.
    pub fn ping(&self, host: &str, container: &str, to: &str) -> Result<(), String> {
        let ping = ["ping", "-c", "1", "-W", "2", to];
        let outcome = self.on(host, &[&["docker", "exec", container], ping.as_slice()].concat());
        ensure(outcome.code == Some(0), format!("{container} does not reach {to}: {outcome:?}"))
    }

    /// Waits until a container reaches a name or an address.
    #[track_caller]
    pub fn wait_for_ping(&self, host: &str, container: &str, to: &str) {
        eventually(&format!("{container} pings {to}"), PROPAGATION_TIMEOUT, || self.ping(host, container, to));
    }

    /// Returns the path at which the test can access a host's file below `/run` or `/var/lib`.
    pub fn path(&self, host: &str, path: &str) -> PathBuf {
        let folder = &self.host(host).folder;
        if let Some(rest) = path.strip_prefix("/run/") {
            folder.join("run").join(rest)
        } else if let Some(rest) = path.strip_prefix("/var/lib/") {
            folder.join("var-lib").join(rest)
        } else {
            panic!("{path} is not below /run or /var/lib");
        }
    }

    /// Returns the folder with everything that a host has written to its disk and to `/run`.
    pub fn disk(&self, host: &str) -> &Path {
        &self.host(host).folder
    }

    /// Returns a path through which the test sees a file as the host's processes do, mounts included.
    pub fn inside(&self, host: &str, path: &str) -> PathBuf {
        PathBuf::from(format!("/proc/{}/root{path}", self.first_pid(host)))
    }

    /// Returns the id of a host's first process, by which its namespaces can be entered.
    pub fn first_pid(&self, host: &str) -> u32 {
        self.host(host).first_pid
    }

    /// Returns the id of a process in the LAN's network namespace.
    pub fn lan_pid(&self) -> u32 {
        self.lan.id()
    }

    /// Launches a router on the first host, and lets the others join by invitation. `args` are for all routers.
    #[track_caller]
    pub fn launch(&self, args: &[&str]) {
        self.ok("node01", &[&["weft", "launch"], args].concat());
        let token = self.invite();
        for host in &self.names()[1..] {
            self.ok(host, &[&["weft", "join", &token], args].concat());
        }
    }

    /// Returns the token of a new invitation of the first host, which any number of hosts can use.
    #[track_caller]
    pub fn invite(&self) -> String {
        let line = self.ok("node01", &["weft", "invite", "--reusable"]);
        line.trim().strip_prefix("weft join ").unwrap().to_owned()
    }

    /// Starts a host's dockerd and waits until it answers.
    #[track_caller]
    pub fn start_docker(&self, host: &str) {
        self.start_docker_within(host, PROPAGATION_TIMEOUT);
    }

    /// Starts a host's dockerd, and waits up to `timeout` until it answers.
    #[track_caller]
    pub fn start_docker_within(&self, host: &str, timeout: Duration) {
        let this = self.host(host);
        // A daemon that was killed leaves these, and the next would refuse to start.
        for pid_file in ["docker.pid", "docker/containerd/containerd.pid"] {
            let _ = fs::remove_file(this.folder.join("run").join(pid_file));
        }

        let log = File::options().create(true).append(true).open(this.folder.join("dockerd.log")).unwrap();
        let cgroup = format!("--cgroup-parent=/{}", self.cgroup());
        let extra_args: Vec<&str> = this.docker_args.iter().map(String::as_str).collect();
        // `nsenter` stops with a child that a test freezes, and would then never let the host end. So a shell is its child.
        let daemon = [&["sh", "-c", "\"$@\"; exit", "sh", "dockerd", &cgroup], extra_args.as_slice()].concat();
        let mut command = self.command(host, &daemon);
        command.stdin(Stdio::null()).stdout(log.try_clone().unwrap());
        let mut child = command.stderr(log).spawn().unwrap();
        thread::spawn(move || child.wait());

        eventually(&format!("dockerd answers on {host}"), timeout, || {
            // A daemon that is starting accepts the request and answers only when it is ready, hence the timeout.
            let answer = self.on(host, &["timeout", "5", "docker", "version"]);
            ensure(answer.code == Some(0), format!("{answer:?}\n{}", self.docker_log(host)))
        });
    }

    /// Stops a host's dockerd cleanly, and its containers with it.
    #[track_caller]
    pub fn stop_docker(&self, host: &str) {
        self.sh(host, "kill $(cat /run/docker.pid)");
        let pid = self.path(host, "/run/docker.pid");
        eventually("dockerd is gone", PROPAGATION_TIMEOUT, || ensure(!pid.exists(), "its pid file is there"));
    }

    /// Kills all processes of a host at once, as a power failure would.
    #[track_caller]
    pub fn power_off(&mut self, host: &str) {
        let index = self.index(host);
        self.hosts[index].kill();
    }

    /// Starts a host again, with what is on its disk and an empty `/run`; no daemon is started.
    #[track_caller]
    pub fn power_on(&mut self, host: &str) {
        let index = self.index(host);
        let folder = self.hosts[index].folder.clone();
        let mut restarted = self.start_host(index + 1, &folder);
        restarted.docker_args = std::mem::take(&mut self.hosts[index].docker_args);
        self.hosts[index] = restarted;
    }

    fn docker_log(&self, host: &str) -> String {
        let log = fs::read_to_string(self.host(host).folder.join("dockerd.log"));
        tail(&log.unwrap_or_default(), 15)
    }

    fn index(&self, host: &str) -> usize {
        let found = self.hosts.iter().position(|candidate| name(candidate.number) == host);
        found.unwrap_or_else(|| panic!("there is no host {host}"))
    }

    fn host(&self, host: &str) -> &Host {
        &self.hosts[self.index(host)]
    }

    /// Returns the name of the cgroup that holds all containers of this bed.
    pub fn cgroup(&self) -> String {
        let name = self.folder.path().file_name().unwrap();
        name.to_string_lossy().into_owned()
    }

    /// Creates the bridge in the LAN's network namespace, which also plays the internet.
    fn create_lan(&self) {
        self.on_lan("ip link add lan type bridge");
        self.on_lan("ip link set lan up");
        self.on_lan("ip link set lo up");
        self.on_lan("ip addr add 10.77.0.254/24 dev lan");
        self.on_lan(&format!("ip addr add {INTERNET}/32 dev lo"));
    }

    fn on_lan(&self, command: &str) {
        let lan = self.lan.id().to_string();
        // `unshare` becomes `sleep`, in its new namespace, a moment after it was started.
        let namespace_link = format!("/proc/{lan}/ns/net");
        eventually("the LAN has its namespace", PROPAGATION_TIMEOUT, || {
            let differs = fs::read_link(&namespace_link).ok() != fs::read_link("/proc/self/ns/net").ok();
            ensure(differs, "it is still in the test's namespace")
        });
        let enter = ["nsenter", "-t", &lan, "-n", "--"];
        let command: Vec<&str> = command.split(' ').collect();
        run(&mut words(&[&enter, command.as_slice()].concat())).success();
    }

    fn start_host(&self, number: usize, folder: &Path) -> Host {
        let _ = fs::remove_dir_all(folder.join("run"));
        for part in ["run/bin", "etc", "etc-work", "local", "local-work", "opt", "var-lib"] {
            fs::create_dir_all(folder.join(part)).unwrap();
        }
        std::os::unix::fs::symlink(programs::on_hosts(), folder.join("run/bin/weft")).unwrap();
        let script = folder.join("host.sh");
        fs::write(&script, include_str!("host.sh")).unwrap();
        fs::write(folder.join("etc/hosts"), hosts_file()).unwrap();

        let log = File::create(folder.join("host.log")).unwrap();
        let namespaces = "--net --mount --uts --ipc --pid --fork --kill-child --mount-proc";
        let mut unshare = vec!["unshare", "--propagation", "private"];
        unshare.extend(namespaces.split(' '));
        let name = name(number);
        unshare.extend(["sh", script.to_str().unwrap(), &name, folder.to_str().unwrap()]);
        let mut command = killed_with_thread(&unshare);
        command.stdin(Stdio::null()).stdout(log.try_clone().unwrap());
        let parent = command.stderr(log).spawn().unwrap();

        let children = format!("/proc/{0}/task/{0}/children", parent.id());
        let first_pid = eventually(&format!("{name} is up"), PROPAGATION_TIMEOUT, || {
            let output = fs::read_to_string(folder.join("host.log")).unwrap_or_default();
            ensure(folder.join("run/ready").exists(), output)?;
            let children = fs::read_to_string(&children).unwrap_or_default();
            children.trim().parse().map_err(|_| format!("no child: {children}"))
        });
        self.connect(number, first_pid);
        Host { number, folder: folder.to_owned(), parent, first_pid, docker_args: Vec::new() }
    }

    /// Connects a host to the LAN, and gives it a default route.
    fn connect(&self, number: usize, first_pid: u32) {
        // After a power failure, the host's old port may linger for a moment.
        let port = format!("port{number}");
        let lan = self.lan.id().to_string();
        let delete = ["nsenter", "-t", &lan, "-n", "ip", "link", "del", &port];
        run(&mut words(&delete));
        self.on_lan(&format!("ip link add {port} type veth peer name eth0 netns {first_pid}"));
        self.on_lan(&format!("ip link set {port} master lan up"));

        let first_pid = first_pid.to_string();
        for line in [
            &format!("ip addr add 10.77.0.{number}/24 dev eth0"),
            "ip link set eth0 up",
            "ip link set lo up",
            "ip route add default via 10.77.0.254",
        ] {
            let enter = ["nsenter", "-t", &first_pid, "-n", "--"];
            let line: Vec<&str> = line.split(' ').collect();
            run(&mut words(&[&enter, line.as_slice()].concat())).success();
        }
    }

    /// Prints the last lines of each host's dockerd and router logs, to explain a failure.
    fn print_logs(&self) {
        for host in &self.hosts {
            println!("--- dockerd of {}\n{}", name(host.number), self.docker_log(&name(host.number)));
            let log = fs::read_to_string(host.folder.join("var-lib/weft/weft.log"));
            println!("--- router of {}\n{}", name(host.number), tail(&log.unwrap_or_default(), 15));
        }
    }
}

impl Host {
    /// Kills all processes of the host, and waits until they are gone.
    fn kill(&mut self) {
        let _ = kill(Pid::from_raw(self.first_pid as i32), Signal::SIGKILL);
        let _ = self.parent.wait();
    }
}

impl Drop for Bed {
    fn drop(&mut self) {
        if thread::panicking() {
            self.print_logs();
        }
        for host in &mut self.hosts {
            host.kill();
        }
        let _ = self.lan.kill();
        let _ = self.lan.wait();
        remove_cgroups(&self.cgroup());
    }
}

/// Builds a command that is killed when the thread that starts it ends.
fn killed_with_thread(command: &[&str]) -> Command {
    words(&[&["setpriv", "--pdeathsig", "KILL"], command].concat())
}

/// Removes the empty folders that containers leave in every cgroup hierarchy.
fn remove_cgroups(name: &str) {
    let hierarchies = fs::read_dir("/sys/fs/cgroup").into_iter().flatten();
    let folders = hierarchies.flatten().map(|entry| entry.path().join(name));
    for folder in folders.chain([Path::new("/sys/fs/cgroup").join(name)]) {
        remove_folders(&folder);
    }
}

fn remove_folders(folder: &Path) {
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            remove_folders(&entry.path());
        }
    }
    let _ = fs::remove_dir(folder);
}

/// Returns the `PATH=…` assignment for all hosts. Docker's programs are this machine's, or those of another release in
/// the folder that `WEFT_TEST_DOCKER` names.
fn path_variable() -> String {
    let docker =
        env::var("WEFT_TEST_DOCKER").map(|root| format!("{root}/usr/sbin:{root}/usr/bin:")).unwrap_or_default();
    format!("PATH={BIN}:{docker}/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin")
}

/// Returns an `/etc/hosts` with the names of all possible hosts.
fn hosts_file() -> String {
    let lines = (1..=9).map(|number| format!("10.77.0.{number} {}\n", name(number)));
    format!("127.0.0.1 localhost\n{}", lines.collect::<String>())
}

fn name(number: usize) -> String {
    format!("node{number:02}")
}

fn tail(text: &str, lines: usize) -> String {
    let all: Vec<&str> = text.lines().collect();
    all[all.len().saturating_sub(lines)..].join("\n")
}
