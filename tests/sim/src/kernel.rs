//! A host's kernel and its driver: each part of the desired state comes into force on its own, late, and not always at the
//! first attempt, as in `crates/linux/src/reconcile/`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use weft_desired::{Applied, Desired, GatewayRules, GatewayStatus, Part, PolicyRules, Report, Subject, Trouble};
use weft_peer::Input;

use crate::world::{Delivery, World};

/// How long the driver waits after a refusal.
const RETRY: Duration = Duration::from_secs(5);
/// Longer than a host waits before it carries a gateway, and than a reply waits.
const STALL_MS: u64 = 10_000;

/// What outlives the router, but not a loss of power.
#[derive(Debug, Default)]
pub(crate) struct Kernel {
    pub(crate) policies: Arc<PolicyRules>,
    pub(crate) gateway_rules: Arc<GatewayRules>,
    /// The gateways whose addresses the host has.
    pub(crate) gateways: BTreeSet<String>,
    pub(crate) is_uplink_down: bool,
}

/// The driver of one run.
#[derive(Debug, Default)]
pub(crate) struct Driver {
    desired: Desired,
    /// The last version of each part that it has dealt with.
    done: BTreeMap<Part, u64>,
    /// The parts that it works on, each with the state that it began from.
    busy: BTreeMap<Part, Desired>,
    /// The parts that it has tried to write.
    adopted: BTreeSet<Part>,
    /// How many rounds the peer has ended.
    pub(crate) rounds: u64,
}

impl World {
    /// The peer desires something new.
    pub(crate) fn reconcile(&mut self, n: usize) {
        let up = self.up(n);
        up.driver.desired = up.desired().clone();
        assert!(up.driver.desired.fast_datapath.admitted.is_empty(), "a host is admitted without trust");
        for part in Part::ALL {
            self.begin_part(n, part, Duration::ZERO);
        }
    }

    /// The link by which a host carries gateways goes down, or comes up again.
    pub(crate) fn toggle_uplink(&mut self, n: usize) {
        self.fault("uplink changed");
        let peer = &mut self.peers[n];
        peer.kernel.is_uplink_down ^= true;
        if let Some(up) = &mut peer.up {
            up.driver.done.remove(&Part::Gateways);
            self.begin_part(n, Part::Gateways, Duration::ZERO);
        }
    }

    fn begin_part(&mut self, n: usize, part: Part, pause: Duration) {
        let driver = &mut self.up(n).driver;
        let done = driver.done.get(&part).copied().unwrap_or(0);
        if driver.desired.version(part) > done && !driver.busy.contains_key(&part) {
            driver.busy.insert(part, driver.desired.clone());
            let mut delay = pause + self.latency(self.hosts.kernel_ms);
            let is_table = matches!(part, Part::Policies | Part::GatewayRules);
            if is_table && self.chance(self.hosts.stalls) {
                self.fault("kernel stalled");
                delay += self.latency(STALL_MS);
            }
            self.later(delay, Delivery::Reconciled(n, self.peers[n].run, part));
        }
    }

    pub(crate) fn end_part(&mut self, n: usize, part: Part) {
        let desired = self.up(n).driver.busy.remove(&part).unwrap();
        let version = desired.version(part);
        let kernel = &self.peers[n].kernel;
        let (has_table, is_complete, wants_table) = match part {
            Part::Policies => (
                !kernel.policies.policies.is_empty(),
                desired.policies.is_complete,
                !desired.policies.policies.is_empty(),
            ),
            Part::GatewayRules => (
                !kernel.gateway_rules.gateways.is_empty(),
                desired.gateway_rules.is_complete,
                !desired.gateway_rules.gateways.is_empty(),
            ),
            _ => (false, true, false),
        };
        let driver = &mut self.up(n).driver;
        // The table of an earlier run stays until the peer has caught up.
        if has_table && !is_complete && !driver.adopted.contains(&part) {
            driver.done.insert(part, version);
            return self.begin_part(n, part, Duration::ZERO);
        }
        let is_first = driver.adopted.insert(part);
        let mut trouble = Vec::new();
        let mut observed = None;
        if wants_table && self.chance(self.hosts.refusals) {
            self.fault("kernel refused");
            trouble.push(Trouble { subject: Subject::Host, why: "out of memory".to_owned() });
            self.begin_part(n, part, RETRY);
        } else {
            observed = self.write_part(n, part, &desired, is_first);
            self.check_gateway_rules(n);
            self.up(n).driver.done.insert(part, version);
            self.begin_part(n, part, Duration::ZERO);
        }
        let applied = Report::Applied(Applied { part, version, trouble });
        for report in observed.into_iter().chain([applied]) {
            self.tell(n, Input::Kernel(report));
        }
    }

    /// Changes the kernel; returns what the driver observes as it does.
    fn write_part(&mut self, n: usize, part: Part, desired: &Desired, is_first: bool) -> Option<Report> {
        let kernel = &mut self.peers[n].kernel;
        match part {
            Part::Policies => kernel.policies = desired.policies.value().clone(),
            Part::GatewayRules => kernel.gateway_rules = desired.gateway_rules.value().clone(),
            Part::Gateways => {
                let name = |gateway: &weft_desired::GatewayInstance| gateway.gateway.spec().name.clone();
                // The driver of a new run finds the addresses that the last one left.
                let found = if is_first { kernel.gateways.clone() } else { BTreeSet::new() };
                kernel.gateways = desired.gateways.iter().filter(|one| one.is_active).map(name).collect();
                let status = |name: String| {
                    let status = GatewayStatus {
                        is_contested: false,
                        trouble: kernel.is_uplink_down.then(|| "the uplink is down".to_owned().into()),
                        has_address: kernel.gateways.contains(&name) || found.contains(&name),
                    };
                    (name, status)
                };
                return Some(Report::Gateways(desired.gateways.iter().map(name).map(status).collect()));
            }
            Part::Containers => return Some(Report::Ports(self.model.port_list(n, desired.containers.version()))),
            Part::Links
            | Part::Filter
            | Part::FastDatapath
            | Part::Services
            | Part::Flows
            | Part::Ranges
            | Part::Listeners => {}
        }
        None
    }
}
