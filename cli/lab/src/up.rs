//! Bringing a lab up, step by step: hosts, routers, connections, containers, and then waiting until
//! every container reaches every other.
//!
//! Until the last step is done, the lab exits with this process (see `lan`), and an interruption takes it down, so no
//! half-built lab is left behind.

use std::io::Write;
use std::process::{ChildStdin, Stdio};
use std::time::{Duration, Instant};
use std::{env, fs, thread};

use anyhow::{Context, Result, bail};
use serde::Serialize;
use weft_api::report::{Reach, Report};
use weft_process::program::PASSWORD;

use super::interrupt::Interruption;
use super::lan::STAY;
use super::layout::{Layout, Node};
use super::matrix::Matrix;
use super::running::Lab;
use super::spawn_node::SpawnedNode;
use super::state::{LabDir, LabName, LabRecord, LockedDir};
use super::{DOMAIN, say};

/// The size of a lab, and the arguments with which its routers are launched.
#[derive(Debug, clap::Args)]
pub(crate) struct UpOptions {
    #[command(flatten)]
    pub(crate) layout: Layout,
    /// Arguments for every `weft launch`
    #[arg(last = true, value_name = "LAUNCH_ARGUMENT")]
    pub(crate) launch: Vec<String>,
}

/// A lab that is starting. Dropping this value stops the lab, unless it has been detached.
#[derive(Debug)]
pub(crate) struct StartingLab {
    locked: LockedDir,
    pub(crate) lab: Lab,
    parent_pipe: ChildStdin,
    interruption: Interruption,
}

/// An attached container of a lab, with its host and addresses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct AttachedContainer {
    pub(crate) name: Node,
    pub(crate) host: Node,
    pub(crate) addresses: Vec<String>,
}

/// The time that routers may take to connect, and containers to reach each other: a base time, plus some per host.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(30);
const SETTLE_TIMEOUT_PER_HOST: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl StartingLab {
    /// Creates the hosts and containers. Returns `None` if a lab of this name is already up.
    ///
    /// # Errors
    /// If the system does not permit it; nothing is left behind.
    pub(crate) fn begin(name: &LabName, layout: Layout) -> Result<Option<Self>> {
        let interruption = Interruption::watch()?;
        let locked = LabDir::of(name).lock()?;
        if locked.dir.running()?.is_some() {
            return Ok(None);
        }
        let mut record = None;
        match spawn(&locked, layout, &interruption, &mut record) {
            Ok((record, parent_pipe)) => {
                let name = name.clone();
                Ok(Some(Self { locked, lab: Lab { name, record }, parent_pipe, interruption }))
            }
            Err(error) => {
                interruption.block_if_interrupted();
                if let Some(record) = &record {
                    record.end()?;
                }
                let log = fs::read_to_string(locked.dir.log()).unwrap_or_default();
                locked.remove()?;
                // A node logs the error that it has reported.
                let reported = error.root_cause().to_string();
                let adds_nothing = log.lines().all(|line| reported.ends_with(line.trim_start_matches("weft lab: ")));
                Err(if adds_nothing { error } else { error.context(log.trim().to_owned()) })
            }
        }
    }

    /// Launches routers, connects them, attaches the containers, and waits until all is settled.
    ///
    /// # Errors
    /// If a step fails; the routers' logs have been shown.
    pub(crate) fn start_network(&self, launch: &[String]) -> Result<(Vec<AttachedContainer>, Matrix)> {
        let result = self.steps(launch);
        if result.is_err() {
            self.interruption.block_if_interrupted();
            say::progress(self.lab.router_logs().trim_end());
        }
        result
    }

    fn steps(&self, launch: &[String]) -> Result<(Vec<AttachedContainer>, Matrix)> {
        self.launch(launch)?;
        self.connect(has_password(launch))?;
        let attached = self.attach()?;
        Ok((attached, self.settle()?))
    }

    fn launch(&self, arguments: &[String]) -> Result<()> {
        // The lab must not touch the user's Docker.
        let mut words = vec!["weft", "launch", "--docker-socket="];
        words.extend(arguments.iter().map(String::as_str));
        let started = self.lab.layout().hosts().map(|host| self.lab.start(host, &words)).collect::<Result<Vec<_>>>()?;
        for launched in started {
            launched.finish()?;
        }
        Ok(())
    }

    fn connect(&self, has_password: bool) -> Result<()> {
        let layout = self.lab.layout();
        let first = Node::Host(1);
        let others: Vec<Node> = layout.hosts().skip(1).collect();
        let mut connecting = Vec::new();
        for &host in &others {
            connecting.push(self.lab.start(host, &["weft", "connect", &first.to_string()])?);
        }
        // Without a password, the first host must name the others in turn.
        if !others.is_empty() && !has_password {
            let names: Vec<String> = others.iter().map(Node::to_string).collect();
            connecting.push(self.lab.start(first, &["weft", "connect", &names.join(",")])?);
        }
        for command in connecting {
            command.finish()?;
        }
        say::progress(&format!("routers: launched on {} hosts, connected to {first} by name", layout.hosts));

        let deadline = Instant::now() + settle_timeout(layout);
        for host in layout.hosts() {
            while reachable(&report(&self.lab, host)?) < usize::from(layout.hosts) {
                if Instant::now() > deadline {
                    let connections = self.lab.run(host, &["weft", "status", "connections"])?;
                    bail!("the routers did not find each other; {host} says:\n{}", connections.trim_end());
                }
                thread::sleep(POLL_INTERVAL);
            }
        }
        Ok(())
    }

    fn attach(&self) -> Result<Vec<AttachedContainer>> {
        let layout = self.lab.layout();
        let mut attached = Vec::new();
        for host in 1..=layout.hosts {
            for container in layout.containers_of(host) {
                let name = format!("{container}.{DOMAIN}");
                let target = format!("netns:{container}");
                let host = Node::Host(host);
                let stdout = self.lab.run(host, &["weft", "attach", "--name", &name, &target])?;
                let addresses = stdout.split_whitespace().map(str::to_owned).collect();
                attached.push(AttachedContainer { name: container, host, addresses });
            }
        }
        if !attached.is_empty() {
            say::progress(&format!("containers: {} attached", attached.len()));
        }
        Ok(attached)
    }

    /// Pings until every container reaches every other or the time is up, and returns the last result.
    fn settle(&self) -> Result<Matrix> {
        let deadline = Instant::now() + settle_timeout(self.lab.layout());
        loop {
            let matrix = Matrix::measure(&self.lab)?;
            if matrix.is_full() || Instant::now() > deadline {
                return Ok(matrix);
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Lets the lab outlive this process.
    ///
    /// # Errors
    /// If it is gone.
    pub(crate) fn detach(mut self) -> Result<()> {
        writeln!(self.parent_pipe, "{STAY}").context("the lab has ended")
    }

    /// Takes the lab down again.
    ///
    /// # Errors
    /// If its processes do not end.
    pub(crate) fn take_down(self) -> Result<()> {
        self.interruption.block_if_interrupted();
        self.lab.record.end()?;
        self.locked.remove()
    }
}

/// Returns whether the routers get a password, from these arguments or from the variables that they inherit.
fn has_password(launch: &[String]) -> bool {
    let is_set = |name| env::var_os(name).is_some_and(|value| !value.is_empty());
    launch.iter().any(|word| word.starts_with("--password")) || is_set(PASSWORD) || is_set("WEFT_PASSWORD_FILE")
}

fn settle_timeout(layout: Layout) -> Duration {
    SETTLE_TIMEOUT + SETTLE_TIMEOUT_PER_HOST * layout.hosts.into()
}

/// Spawns the LAN, and waits until all nodes are ready. After a failure, `started_record` names the process to kill.
fn spawn(
    locked: &LockedDir,
    layout: Layout,
    interruption: &Interruption,
    started_record: &mut Option<LabRecord>,
) -> Result<(LabRecord, ChildStdin)> {
    let mut spawned = SpawnedNode::spawn(Node::Lan, layout, Stdio::from(locked.new_log()?))?;
    let record = LabRecord::of(spawned.pid, layout).context("the lab exited right after it started")?;
    *started_record = Some(record.clone());
    interruption.register_lab(&locked.dir, &record);
    locked.save(&record)?;
    spawned.go()?;
    Ok((record, spawned.ready()?))
}

/// Fetches the status report of a host's router.
pub(crate) fn report(lab: &Lab, host: Node) -> Result<Report> {
    let text = lab.run(host, &["weft", "report"])?;
    serde_json::from_str(&text).with_context(|| format!("cannot read the report of {host}"))
}

fn reachable(report: &Report) -> usize {
    report.router.peers.iter().filter(|peer| peer.reachable != Reach::Unreachable).count()
}
