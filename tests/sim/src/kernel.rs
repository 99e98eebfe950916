//! A host's kernel and its reconciler: each part of the desired state comes into force on its own, late, and not always
//! at the first attempt, as in `host/linux/src/reconcile/`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use weft_peer::Input;
use weft_rules::{
    Applied, Desired, Fence, GatewayRules, GatewayStatus, Part, PolicyRules, ReconcileFault, Report, Subject,
};

use crate::world::{Delivery, World};

/// The time that the reconciler waits after the kernel has refused a table.
const KERNEL_RETRY_DELAY: Duration = Duration::from_secs(5);
/// The longest stall of the kernel. It exceeds a host's wait before it activates a gateway, and the timeout of a reply.
const MAX_KERNEL_STALL_MS: u64 = 10_000;

/// The kernel state of a host, which outlives the router but not a loss of power.
#[derive(Debug, Default)]
pub(crate) struct Kernel {
    pub(crate) policies: Arc<PolicyRules>,
    pub(crate) fence: Arc<Fence>,
    pub(crate) gateway_rules: Arc<GatewayRules>,
    /// The gateways whose addresses the host has.
    pub(crate) gateways: BTreeSet<String>,
    pub(crate) is_uplink_down: bool,
}

/// The reconciler of one run of a peer.
#[derive(Debug, Default)]
pub(crate) struct Reconciler {
    desired: Desired,
    /// The last version of each part that the reconciler has finished.
    done: BTreeMap<Part, u64>,
    /// The parts in progress, each with the desired state at its start.
    busy: BTreeMap<Part, Desired>,
    /// The parts that the reconciler has tried to write.
    adopted: BTreeSet<Part>,
    /// The parts whose last write the kernel has refused.
    pub(crate) refused: BTreeSet<Part>,
    /// The number of rounds of effects that the peer has finished.
    pub(crate) rounds: u64,
}

impl World {
    /// Gives the peer's new desired state to its reconciler, which starts on the parts that have changed.
    pub(crate) fn reconcile(&mut self, n: usize) {
        let up = self.up(n);
        up.reconciler.desired = up.desired().clone();
        assert!(up.reconciler.desired.fast_datapath.admitted.is_empty(), "a host is admitted without trust");
        for part in Part::ALL {
            self.start_part(n, part, Duration::ZERO);
        }
    }

    /// Takes the uplink that a host's gateways use down, or brings it up again.
    pub(crate) fn toggle_uplink(&mut self, n: usize) {
        self.count_fault("uplink changed");
        let peer = &mut self.peers[n];
        peer.kernel.is_uplink_down ^= true;
        if let Some(up) = &mut peer.up {
            up.reconciler.done.remove(&Part::Gateways);
            self.start_part(n, Part::Gateways, Duration::ZERO);
        }
    }

    fn start_part(&mut self, n: usize, part: Part, pause: Duration) {
        let reconciler = &mut self.up(n).reconciler;
        let done = reconciler.done.get(&part).copied().unwrap_or(0);
        if reconciler.desired.version(part) > done && !reconciler.busy.contains_key(&part) {
            reconciler.busy.insert(part, reconciler.desired.clone());
            let mut delay = pause + self.latency(self.host_faults.kernel_ms);
            let is_table = matches!(part, Part::Policies | Part::GatewayRules);
            if is_table && self.chance(self.host_faults.stalls) {
                self.count_fault("kernel stalled");
                delay += self.latency(MAX_KERNEL_STALL_MS);
            }
            self.schedule_in(delay, Delivery::Reconciled(n, self.peers[n].run, part));
        }
    }

    pub(crate) fn end_part(&mut self, n: usize, part: Part) {
        let desired = self.up(n).reconciler.busy.remove(&part).unwrap();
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

        let reconciler = &mut self.up(n).reconciler;
        // The table of an earlier run stays until the peer has caught up.
        if has_table && !is_complete && !reconciler.adopted.contains(&part) {
            reconciler.done.insert(part, version);
            self.start_part(n, part, Duration::ZERO);
            return;
        }

        let is_first = reconciler.adopted.insert(part);
        let mut errors = Vec::new();
        let mut observed = None;
        if wants_table && self.chance(self.host_faults.refusals) {
            self.count_fault("kernel refused");
            self.up(n).reconciler.refused.insert(part);
            errors.push(ReconcileFault { subject: Subject::Host, message: "out of memory".to_owned() });
            self.start_part(n, part, KERNEL_RETRY_DELAY);
        } else {
            observed = self.write_part(n, part, &desired, is_first);
            self.check_gateway_rules(n);
            self.up(n).reconciler.refused.remove(&part);
            self.up(n).reconciler.done.insert(part, version);
            self.start_part(n, part, Duration::ZERO);
        }

        if let Some(report) = observed {
            self.dispatch(n, Input::Kernel(report));
        }
        self.dispatch(n, Input::Kernel(Report::Applied(Applied { part, version, faults: errors })));
    }

    /// Writes a part to the kernel; returns the reconciler's report of what it has observed there, if any.
    fn write_part(&mut self, n: usize, part: Part, desired: &Desired, is_first: bool) -> Option<Report> {
        let kernel = &mut self.peers[n].kernel;
        match part {
            Part::Policies => kernel.policies = desired.policies.value().clone(),
            Part::Fence => kernel.fence = desired.fence.value().clone(),
            Part::GatewayRules => kernel.gateway_rules = desired.gateway_rules.value().clone(),
            Part::Gateways => {
                // The reconciler of a new run finds the addresses that the last one left.
                let inherited = if is_first { kernel.gateways.clone() } else { BTreeSet::new() };
                let active = desired.gateways.iter().filter(|instance| instance.is_active);
                kernel.gateways = active.map(|instance| instance.gateway.spec().name.clone()).collect();
                let statuses = desired.gateways.iter().map(|instance| {
                    let name = instance.gateway.spec().name.clone();
                    let status = GatewayStatus {
                        is_contested: false,
                        fault: kernel.is_uplink_down.then(|| "the uplink is down".to_owned().into()),
                        has_address: kernel.gateways.contains(&name) || inherited.contains(&name),
                    };
                    (name, status)
                });
                return Some(Report::Gateways(statuses.collect()));
            }
            Part::Containers => return Some(Report::Ports(self.model.port_list(n, desired.containers.version()))),
            Part::Links
            | Part::Filter
            | Part::FastDatapath
            | Part::Services
            | Part::Flows
            | Part::Ranges
            | Part::Published
            | Part::Listeners => {}
        }
        None
    }
}
