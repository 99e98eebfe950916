//! Two hosts on one veth, with a container each: four network namespaces.

use std::fs;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use xtask::capture::stdout_of;
use xtask::failed_at;

/// The hosts' numbers, each with that of the other. Host N has the address 192.168.99.N, and its container 10.32.0.N.
pub(super) const SIDES: [(u8, u8); 2] = [(1, 2), (2, 1)];
const NODES: [&str; 4] = ["host1", "host2", "c1", "c2"];

/// A script that sets up each namespace. Bridges do not filter, whatever modules this machine has loaded. A connection
/// that times out keeps its hash, or in VXLAN it would become a new flow and escape a limit for each flow.
const SETTINGS: &str = "ip link set lo up; cd /proc/sys/net
    for file in bridge/bridge-nf-call-iptables core/txrehash; do [ ! -e $file ] || echo 0 >$file; done";

/// The benchmark's namespaces and the processes in them. All are removed on drop.
pub(super) struct Hosts {
    /// The suffix that tells these hosts from those of other contenders and runs.
    pub(super) id: String,
    /// The folder for a contender's files, which is also the working directory of all commands.
    pub(super) folder: PathBuf,
    /// The address at which the client in `c1` reaches the servers in `c2`.
    pub(super) server: &'static str,
    /// The processes of the overlay itself, one on each host.
    pub(super) daemon_pids: Vec<u32>,
    children: Vec<Child>,
}

impl Hosts {
    pub(super) fn new(number: usize) -> Result<Self, String> {
        let id = format!("{}-{number}", std::process::id());
        let folder = std::env::temp_dir().join(format!("bench{id}"));
        fs::create_dir_all(&folder).map_err(failed_at(&folder))?;
        let hosts = Self { id, folder, server: "10.32.0.2", daemon_pids: Vec::new(), children: Vec::new() };
        for node in NODES {
            stdout_of(Command::new("ip").args(["netns", "add", &hosts.namespace(node)]))?;
            hosts.run(node, SETTINGS)?;
        }
        hosts.run("host1", &format!("ip link add u0 type veth peer name u0 netns {}", hosts.namespace("host2")))?;
        for (n, _) in SIDES {
            hosts.run(&format!("host{n}"), &format!("ip addr add 192.168.99.{n}/24 dev u0; ip link set u0 up"))?;
        }
        Ok(hosts)
    }

    /// Returns the name of the network namespace of a host or container.
    pub(super) fn namespace(&self, node: &str) -> String {
        format!("bench{}-{node}", self.id)
    }

    /// Runs a shell script in a host or container, and returns its standard output.
    pub(super) fn run(&self, node: &str, script: &str) -> Result<String, String> {
        stdout_of(&mut self.command(node, script))
    }

    /// Runs a shell script on both hosts, one after the other.
    pub(super) fn run_on_both(&self, script: &str) -> Result<(), String> {
        SIDES.iter().try_for_each(|(n, _)| self.run(&format!("host{n}"), script).map(drop))
    }

    /// Starts the overlay's daemon on a host.
    pub(super) fn start_daemon(&mut self, host: &str, program: &str) -> Result<(), String> {
        let pid = self.spawn(host, program)?;
        self.daemon_pids.push(pid);
        Ok(())
    }

    /// Starts a server in `c2` unless one has this port already, and waits until it listens.
    pub(super) fn serve(&mut self, port: u16, program: &str) -> Result<(), String> {
        let listens = format!("ss -Hltun sport = :{port} | grep -q .");
        if self.run("c2", &listens).is_err() {
            self.spawn("c2", program)?;
        }
        self.wait("c2", &listens)
    }

    /// Starts a program that runs until the hosts are dropped, and returns its process ID.
    fn spawn(&mut self, node: &str, program: &str) -> Result<u32, String> {
        let mut command = self.command(node, &format!("exec {program}"));
        let child = command
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .map_err(|error| format!("{program}: {error}"))?;
        let pid = child.id();
        self.children.push(child);
        Ok(pid)
    }

    /// Waits up to half a minute for a script to succeed.
    pub(super) fn wait(&self, node: &str, script: &str) -> Result<(), String> {
        let tries = format!("for _ in $(seq 300); do {script} && exit; sleep 0.1; done; exit 1");
        self.run(node, &tries).map(drop)
    }

    /// Returns whether a ping between the containers is answered within about `secs` seconds.
    pub(super) fn containers_are_connected(&self, secs: u32) -> bool {
        (0..secs).any(|_| self.run("c1", "ping -c1 -W1 10.32.0.2").is_ok())
    }

    fn command(&self, node: &str, script: &str) -> Command {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &self.namespace(node), "sh", "-ec", script]);
        command.current_dir(&self.folder).stdin(Stdio::null());
        command
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        for child in &mut self.children {
            let _ = child.kill().and_then(|()| child.wait());
        }
        for node in NODES {
            let _ = stdout_of(Command::new("ip").args(["netns", "delete", &self.namespace(node)]));
        }
        let _ = fs::remove_dir_all(&self.folder);
    }
}
