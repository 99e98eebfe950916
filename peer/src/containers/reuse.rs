//! Keeps a container from passing policies by the labels of the former holder of its address.
//!
//! Other hosts know a container only by its address, and their rules follow its end with a delay. So a container that
//! takes an address soon after one with other labels is in *quarantine*: its own host lets it open and accept nothing.
//!
//! ```text
//!   its host                                               every other host
//!   withdraws the former holder ──────── gossip ─────────▶
//!   publishes `Entry::Reused`   ──── in the same order ──▶ waits until its kernel has the new rules
//!   ends the quarantine         ◀────── host message ───── confirms
//! ```
//!
//! A host that gossip has given up is not waited for, since its connections carry no frames until it has caught up.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use weft_gossip::{Entry, Topic};
use weft_rules::policy::{ContainerList, Labels, Policy, PolicyContainer, label_keys};
use weft_rules::{Part, Subject};
use weft_wire::PeerName;
use weft_wire::handover::Moment;

use crate::counted::Counted;
use crate::host_message::{self, REUSE_CONFIRMED};
use crate::kernel::Kernel;
use crate::mesh::Mesh;

/// The time for which a former holder is remembered, and so the longest quarantine: a host that never confirms must
/// not keep a container off the network. A silent host is given up well before.
const FORMER_HOLDER_LIFETIME: Duration = Duration::from_secs(60);
/// The interval at which a request is repeated, since a confirmation may be lost.
const REQUEST_INTERVAL: Duration = Duration::from_secs(1);
/// The number of former holders beyond which those of other hosts are not remembered.
const MAX_FORMER_HOLDERS: usize = 65_536;

/// The former holders of addresses, and the quarantines of their successors on this host.
#[derive(Debug, Default)]
pub(crate) struct Quarantines {
    former: BTreeMap<IpAddr, FormerHolder>,
    open: BTreeMap<IpAddr, Quarantine>,
    /// The ports of the containers in quarantine.
    pub(crate) ports: Counted<BTreeSet<String>>,
    /// The number of the last request.
    requests: u64,
}

/// The addresses that containers have given up or taken.
#[derive(Debug, Default)]
pub(crate) struct Turnover {
    /// The addresses that containers of any host have given up.
    departed: Vec<(IpAddr, Arc<PolicyContainer>)>,
    /// The addresses that local containers have taken.
    arrived: BTreeSet<IpAddr>,
}

#[derive(Debug)]
struct FormerHolder {
    /// The labels that policies select by; `None` after several holders that differed in them.
    labels: Option<Labels>,
    departed: Instant,
}

#[derive(Debug)]
struct Quarantine {
    first_request: u64,
    next_request_at: Instant,
    confirmed: BTreeSet<PeerName>,
}

/// The state of [`Quarantines`] in a handover.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct HandedQuarantines {
    former: Vec<(IpAddr, Option<Labels>, Moment)>,
    requests: u64,
}

/// The requests of other hosts that this one has yet to confirm, by host and address.
#[derive(Debug, Default)]
pub(crate) struct Confirmations(BTreeMap<(PeerName, IpAddr), Request>);

#[derive(Debug)]
struct Request {
    number: u64,
    /// The first version of the policies' rules without the former holder, once there is one.
    version: Option<u64>,
}

impl Turnover {
    /// Records that the interfaces of a container have changed.
    pub(super) fn record(&mut self, before: &[Arc<PolicyContainer>], after: &[Arc<PolicyContainer>]) {
        for old in before {
            let lost = old.addresses.iter().filter(|addr| holder_of(**addr, after).is_none());
            self.departed.extend(lost.map(|addr| (*addr, old.clone())));
        }
        for new in after.iter().filter(|new| new.port.is_some()) {
            self.arrived.extend(new.addresses.iter().filter(|addr| holder_of(**addr, before).is_none()));
        }
    }
}

impl Quarantines {
    /// Starts and ends quarantines. Call this after the containers that have ended are withdrawn from gossip.
    pub(crate) fn update(
        &mut self,
        turnover: Turnover,
        policies: &[Arc<Policy>],
        containers: impl FnOnce() -> ContainerList,
        mesh: &mut Mesh,
        now: Instant,
    ) {
        let is_quiet = turnover.departed.is_empty() && turnover.arrived.is_empty();
        if self.open.is_empty() && (is_quiet || policies.is_empty()) {
            return;
        }
        let keys = label_keys(policies.iter().map(Arc::as_ref));
        for (addr, container) in &turnover.departed {
            self.remember(*addr, container, &keys, now);
        }
        if self.open.is_empty() && turnover.arrived.is_empty() {
            return;
        }

        let (local, remote): (Vec<_>, Vec<_>) =
            containers().iter().cloned().partition(|container| container.port.is_some());
        for addr in turnover.arrived {
            // A fixed address can come from another host faster than the news that its holder has ended.
            if let Some(container) = holder_of(addr, &remote) {
                self.remember(addr, container, &keys, now);
            }
            let first_request = self.requests + 1;
            self.open.insert(addr, Quarantine { first_request, next_request_at: now, confirmed: BTreeSet::new() });
        }

        let mut ports = BTreeSet::new();
        for (addr, mut quarantine) in std::mem::take(&mut self.open) {
            if quarantine.is_confirmed(mesh) && holder_of(addr, &remote).is_none() {
                self.former.remove(&addr);
            }
            let Some(successor) = holder_of(addr, &local).filter(|new| self.may_be_mistaken(addr, new, &keys, now))
            else {
                mesh.withdraw(&Topic::Reused(addr), now);
                continue;
            };
            if quarantine.next_request_at <= now {
                quarantine.next_request_at = now + REQUEST_INTERVAL;
                self.requests += 1;
                mesh.publish(Entry::Reused(addr, self.requests), now);
            }
            ports.extend(successor.port.clone());
            self.open.insert(addr, quarantine);
        }
        self.ports.update(ports);
    }

    fn remember(&mut self, addr: IpAddr, holder: &PolicyContainer, keys: &BTreeSet<&str>, now: Instant) {
        let mut labels = selected_labels(holder, keys);
        if labels.is_none() || (holder.port.is_none() && self.former.len() >= MAX_FORMER_HOLDERS) {
            return;
        }
        if self.former.get(&addr).is_some_and(|earlier| earlier.labels != labels) {
            labels = None;
        }
        self.former.insert(addr, FormerHolder { labels, departed: now });
    }

    /// Returns whether some host may give a container's address other labels than the container has.
    fn may_be_mistaken(&self, addr: IpAddr, container: &PolicyContainer, keys: &BTreeSet<&str>, now: Instant) -> bool {
        let former = self.former.get(&addr).filter(|former| now < former.departed + FORMER_HOLDER_LIFETIME);
        former.is_some_and(|former| former.labels.is_none() || former.labels != selected_labels(container, keys))
    }

    /// Records that a host has confirmed the request with this number.
    pub(crate) fn handle_confirmation(&mut self, host: PeerName, addr: IpAddr, number: u64) {
        if let Some(quarantine) = self.open.get_mut(&addr)
            && (quarantine.first_request..=self.requests).contains(&number)
        {
            quarantine.confirmed.insert(host);
        }
    }

    /// Forgets the holders that no host can know any more.
    pub(crate) fn expire(&mut self, now: Instant) {
        self.former.retain(|_, former| now < former.departed + FORMER_HOLDER_LIFETIME);
    }

    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        self.open.values().map(|quarantine| quarantine.next_request_at).min()
    }

    /// Returns the former holders. To a successor all containers are new, so it starts the quarantines again from them.
    pub(crate) fn hand_over(&self, now: Instant) -> HandedQuarantines {
        let former =
            self.former.iter().map(|(addr, holder)| (*addr, holder.labels.clone(), Moment::of(holder.departed, now)));
        HandedQuarantines { former: former.collect(), requests: self.requests }
    }

    /// Restores the former holders that a predecessor knew.
    pub(crate) fn resume(&mut self, handed: HandedQuarantines, now: Instant) {
        self.requests = handed.requests;
        for (addr, labels, departed) in handed.former {
            self.former.insert(addr, FormerHolder { labels, departed: departed.at(now) });
        }
    }
}

impl HandedQuarantines {
    pub(crate) fn is_empty(&self) -> bool {
        self.former.is_empty()
    }
}

impl Quarantine {
    fn is_confirmed(&self, mesh: &Mesh) -> bool {
        mesh.links().info().keys().all(|host| self.confirmed.contains(host))
    }
}

impl Confirmations {
    /// Records a host's request. One that still waits is kept, so that a slow kernel confirms at all.
    pub(crate) fn add(&mut self, host: PeerName, addr: IpAddr, number: u64) {
        self.0.entry((host, addr)).or_insert(Request { number, version: None });
    }

    /// Drops a request that its host has withdrawn.
    pub(crate) fn remove(&mut self, host: PeerName, addr: IpAddr) {
        self.0.remove(&(host, addr));
    }

    /// Drops the requests of a host that is gone.
    pub(crate) fn forget(&mut self, host: PeerName) {
        self.0.retain(|(other, _), _| *other != host);
    }

    /// Confirms the requests whose rules are in force. `containers` are those of all hosts, as the desired rules have
    /// them.
    pub(crate) fn send<'a>(
        &mut self,
        containers: impl Iterator<Item = (PeerName, &'a Arc<PolicyContainer>)>,
        kernel: &Kernel,
        mesh: &mut Mesh,
        now: Instant,
    ) {
        let mut holders: BTreeMap<IpAddr, Vec<PeerName>> = self
            .0
            .iter()
            .filter(|(_, request)| request.version.is_none())
            .map(|((_, addr), _)| (*addr, Vec::new()))
            .collect();
        if !holders.is_empty() {
            for (host, container) in containers {
                for addr in &container.addresses {
                    holders.entry(*addr).and_modify(|hosts| hosts.push(host));
                }
            }
        }

        self.0.retain(|(host, addr), request| {
            if holders.get(addr).is_some_and(|hosts| hosts.iter().all(|holder| holder == host)) {
                request.version.get_or_insert(kernel.desired.policies.version());
            }
            let is_in_force = request.version.is_some_and(|version| kernel.has_applied(Part::Policies, version))
                && kernel.error(Part::Policies, &Subject::Host).is_none();
            if is_in_force && let Ok(message) = host_message::encode(REUSE_CONFIRMED, request.number, addr) {
                // The host repeats its request if this is lost.
                let _ = mesh.router.send(*host, message, now);
            }
            !is_in_force
        });
    }
}

fn holder_of(addr: IpAddr, containers: &[Arc<PolicyContainer>]) -> Option<&Arc<PolicyContainer>> {
    containers.iter().find(|container| container.addresses.contains(&addr))
}

/// Returns a container's labels with these keys; `None` while its labels are unknown.
fn selected_labels(container: &PolicyContainer, keys: &BTreeSet<&str>) -> Option<Labels> {
    let mut labels = container.labels.clone()?;
    labels.retain(|key, _| keys.contains(key.as_str()));
    Some(labels)
}
