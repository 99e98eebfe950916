//! Tests of the reconciler as a whole, each test in a network namespace of its own.

mod containers;
mod fast_datapath;
mod filter;
mod gateways;
mod links;
mod refused;
mod tables;

use std::process::{Child, Command};
use std::sync::Mutex;

use tokio::time::{Instant, sleep};
use weft_rules::{Applied, GatewayStatus, Ports, ReconcileFault};

use super::*;
use crate::net::netns::NetNs;
use crate::testing::in_namespace;

const BRIDGE: &str = "weft";
const TAP: &str = "weft-tap";
const CONTAINER_PORT: &str = "weftpl1";
const REMOTE_MAC: MacAddr = MacAddr::from_bytes([0x02, 0, 0, 0, 0, 7]);
const AT_ROUTER: Placement = Placement::Router { is_pinned: false, may_adopt: true };

/// A reconciler, with the peer's side played by the test.
struct Host {
    kernel: Kernel,
    tap: Option<std::sync::Arc<Tap>>,
    desired: Desired,
    config: KernelConfig,
    reports: Arc<Mutex<Vec<Report>>>,
    _folder: tempfile::TempDir,
}

impl Host {
    /// Starts a reconciler, and waits until it maintains its links.
    async fn start() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let config = KernelConfig {
            excluded_links: Vec::new(),
            excluded_subnets: Vec::new(),
            has_docker_names: false,
            links: LinkNames { bridge: BRIDGE.to_owned(), tap: TAP.to_owned() },
            mac: MacAddr::from_bytes([0x7a, 1, 2, 3, 4, 5]),
            mtu: 1376,
            tap_queues: NonZeroUsize::MIN,
            vxlan: "weft-vx".to_owned(),
            vxlan_port: 6784,
            port_prefix: "weftpl",
            bridge_links: folder.path().join("joined"),
            host_timeout: folder.path().join(HOST_TIMEOUT_FILE),
            precedence: folder.path().join(PRECEDENCE_FILE),
        };
        let mut started = Kernel::start(config.clone(), Default::default()).await.unwrap();
        let reports = Arc::<Mutex<Vec<_>>>::default();
        let seen = reports.clone();
        tokio::spawn(async move {
            while let Some(report) = started.reports.recv().await {
                seen.lock().unwrap().push(report);
            }
        });
        let mut host = Self {
            kernel: started.kernel,
            tap: Some(started.tap),
            desired: Desired::default(),
            config,
            reports,
            _folder: folder,
        };
        assert_eq!(host.expose(&[]).await, []);
        host
    }

    /// Changes the desired state, waits until the part has applied it, and returns the part's errors.
    async fn apply(&mut self, part: Part, change: impl FnOnce(&mut Desired)) -> Vec<ReconcileFault> {
        change(&mut self.desired);
        self.kernel.set(&self.desired);

        until("applied", async || {
            self.applied(part).is_some_and(|applied| applied.version == self.desired.version(part))
        })
        .await;
        self.errors(part)
    }

    async fn expose(&mut self, cidrs: &[&str]) -> Vec<ReconcileFault> {
        let links = weft_rules::Links {
            exposed: cidrs.iter().map(|cidr| cidr.parse().unwrap()).collect(),
            ..weft_rules::Links::clone(&self.desired.links)
        };
        self.apply(Part::Links, |all| all.links.set(links)).await
    }

    /// Returns the result of `pick` for the latest report that it accepts.
    fn last<T>(&self, pick: impl Fn(&Report) -> Option<T>) -> Option<T> {
        self.reports.lock().unwrap().iter().rev().find_map(pick)
    }

    fn applied(&self, part: Part) -> Option<Applied> {
        self.last(|report| {
            let Report::Applied(applied) = report else {
                return None;
            };
            if applied.part == part { Some(applied.clone()) } else { None }
        })
    }

    fn errors(&self, part: Part) -> Vec<ReconcileFault> {
        self.applied(part).unwrap().faults
    }

    fn ports(&self) -> Ports {
        let ports = self.last(|report| {
            let Report::Ports(ports) = report else {
                return None;
            };
            Some(ports.clone())
        });
        ports.unwrap()
    }

    fn gateway(&self, name: &str) -> Option<GatewayStatus> {
        self.last(|report| {
            let Report::Gateways(all) = report else {
                return None;
            };
            all.get(name).cloned()
        })
    }
}

/// Polls a condition until it holds, and fails after 30 seconds.
async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(30);
    while !holds().await {
        assert!(Instant::now() < deadline, "not in time: {what}");
        sleep(Duration::from_millis(20)).await;
    }
}

/// Runs a shell command that must succeed, and returns its stdout.
fn sh(line: &str) -> String {
    let output = Command::new("sh").args(["-ec", line]).output().unwrap();
    assert!(output.status.success(), "{line}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// A stand-in for a container: a network namespace with a process in it, by which the reconciler finds it. The process
/// is killed on drop.
struct Guest {
    ns: NetNs,
    process: Child,
}

impl Guest {
    fn new() -> Self {
        Self::in_namespace(NetNs::create().unwrap())
    }

    fn in_namespace(ns: NetNs) -> Self {
        let process = run_in(&ns, || Command::new("sleep").arg("300").spawn());
        Self { process: process.unwrap().unwrap(), ns }
    }

    /// Runs a shell command in the namespace and returns its stdout, whether or not it succeeds.
    fn sh(&self, line: &str) -> String {
        let output = run_in(&self.ns, || Command::new("sh").args(["-ec", line]).output());
        String::from_utf8(output.unwrap().unwrap().stdout).unwrap()
    }
}

impl Drop for Guest {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
