//! Enforces network policies at the ports of this host's containers.
//!
//! Rules are compiled and written outside the node's loop. A new connection to a peer carries no frames until the
//! policies that the peer knew are in force.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::RandomState;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use weft_api::ContainerId;
use weft_api::policy::Source;
use weft_api::report::Kubernetes;
use weft_desired::policy::script::{self, Host, Interface};
use weft_desired::policy::{Namespaces, Policy, PolicyId, compile};
use weft_linux::ruleset::{Ordered, Ruleset, Stamps};
use weft_router::frames::macs::bindings::BindingView;
use weft_wire::PeerName;

use super::shared::SharedObjects;
use super::{Node, bindings};
use crate::event::{Failure, Holding, PolicyView};
use crate::state::{BindingState, State};

/// How long a new run waits for a peer or the API server to bring it up to date. The rules of the last run stay until then.
const STARTUP_GRACE: Duration = Duration::from_secs(3);

/// By these the kernel tells that the rules are still there.
const STAMPS: Stamps = Stamps {
    ports: script::PORT_PREFIX,
    exempt: script::RESOLVER_PREFIX,
    egress: script::EGRESS_STAMP,
    ingress: script::INGRESS_STAMP,
};

/// Policies, and the rules that they become.
#[derive(Debug)]
pub(crate) struct Policies {
    pub(super) shared: SharedObjects<Policy>,
    /// Those of the Kubernetes API server, which every node of the cluster knows by itself, each with its age in Unix seconds.
    served: Vec<(Arc<Policy>, u64)>,
    /// The labels of the cluster's namespaces.
    namespaces: Arc<Namespaces>,
    rules: Ruleset,
    /// What parts of the rules are named by.
    names: RandomState,
    /// There are rules, or there may be.
    has_rules: bool,
    /// The registered addresses and the host's own, as the rules have them.
    registered: BindingView,
    host_addresses: BTreeSet<IpAddr>,
    /// The peers whose connections wait for the rules, each with the update that it waits for once that is under way.
    held: BTreeMap<PeerName, Option<Ordered>>,
    started: Instant,
}

impl Policies {
    /// Restores the policies of the last run. Call on a tokio runtime.
    pub(crate) fn at_start(state: &State) -> Self {
        Self {
            shared: SharedObjects::at_start(&state.policies),
            served: Vec::new(),
            namespaces: Arc::default(),
            rules: Ruleset::start_interlocked(
                (
                    weft_desired::policy::script::TABLE,
                    weft_desired::policy::LIST_COMMAND,
                ),
                STARTUP_GRACE,
                STAMPS,
            ),
            names: RandomState::new(),
            has_rules: true,
            registered: BindingView::default(),
            host_addresses: BTreeSet::new(),
            held: BTreeMap::new(),
            started: Instant::now(),
        }
    }

    /// Holds a peer's connection until what is known now is in force.
    pub(super) fn hold(&mut self, peer: PeerName) {
        self.held.insert(peer, None);
    }

    /// Waits for a held peer whose rules are in force, or have failed. It is safe to cancel.
    pub(super) async fn released(&mut self) -> Option<PeerName> {
        let mut held = self.held.iter_mut();
        let (&peer, update) = held.find_map(|(peer, update)| Some((peer, update.as_mut()?)))?;
        update.settled().await;
        self.held.remove(&peer);
        Some(peer)
    }

    /// Why policies are not carried out on this host, if so.
    pub(super) fn trouble(&self) -> Option<String> {
        let trouble = self.rules.trouble()?;
        Some(format!("policies are not in force on this host: {trouble}"))
    }

    /// Whether there are any.
    pub(super) fn has_any(&self) -> bool {
        self.shared.has_any() || !self.served.is_empty()
    }

    /// All policies in force here, from any source.
    pub(super) fn all(&self) -> impl Iterator<Item = &Arc<Policy>> {
        let served = self.served.iter().map(|(policy, _)| policy);
        self.shared.all().chain(served)
    }

    /// Explains why a policy that is `missing` from the removable ones cannot be removed.
    fn not_here(&self, id: &str, missing: Failure) -> Failure {
        let mut served = self.served.iter().map(|(policy, _)| &policy.id);
        let id = match id.parse::<PolicyId>() {
            Ok(known) if served.any(|id| *id == known) => known,
            Ok(_) | Err(_) => return missing,
        };
        let (namespace, name) = (id.namespace(), id.name());
        Failure::bad(format!("{id} is a policy of the Kubernetes API server")).hint(format!(
            "remove it there: `kubectl delete networkpolicy -n {namespace} {name}`"
        ))
    }
}

impl Node {
    /// Applies policies on all hosts, all or none.
    pub(super) fn apply_policies(&mut self, policies: Vec<Policy>) -> Result<(), Failure> {
        self.policies.shared.apply(policies)?;
        self.containers.note_change();
        Ok(())
    }

    /// Removes a policy on all hosts.
    pub(super) fn remove_policy(&mut self, id: &str) -> Result<(), Failure> {
        let removed = self.policies.shared.remove(id);
        removed.map_err(|missing| self.policies.not_here(id, missing))?;
        self.containers.note_change();
        Ok(())
    }

    /// Replaces the policies from Kubernetes, which are in force alongside the applied ones.
    pub(super) fn serve_policies(&mut self, all: Vec<(Arc<Policy>, u64)>, namespaces: Namespaces) {
        self.policies.served = all;
        self.policies.namespaces = Arc::new(namespaces);
        self.containers.note_change();
    }

    /// A snapshot for policy queries, which take too long to run in the loop.
    pub(super) fn policy_view(&self) -> PolicyView {
        let holding = |source| {
            move |(policy, since): (&Arc<Policy>, u64)| Holding {
                policy: policy.clone(),
                since,
                source,
            }
        };
        let shared = self.policies.shared.objects();
        let served = self.policies.served.iter().map(|(p, since)| (p, *since));
        let served = served.map(holding(Source::Kubernetes));
        let mut policies: Vec<Holding> = shared.map(holding(Source::Weft)).chain(served).collect();
        policies.sort_by(|a, b| a.policy.id.cmp(&b.policy.id));
        PolicyView {
            policies,
            namespaces: self.policies.namespaces.clone(),
            containers: self.all_containers(),
            host: self.own_addresses(),
            trouble: self.policies.trouble(),
        }
    }

    /// Whether any policy selects, or may select, a container.
    pub(super) fn is_selected(&self, container: &ContainerId) -> bool {
        let labels = self.containers.labels.of(container.as_str());
        let is_about = |policy: &Policy| labels.as_ref().is_none_or(|l| policy.selects(l));
        let mut policies = self.policies.all();
        policies.any(|policy| policy.isolates() && is_about(policy))
    }

    /// Updates the rules to match policies, labels and addresses; does nothing if there never was a policy.
    pub(super) fn enforce(&mut self) -> Option<Ordered> {
        let has_any = self.policies.has_any();
        if !has_any && !self.policies.has_rules {
            return None;
        }
        self.policies.has_rules = has_any;
        let policies: Vec<Arc<Policy>> = self.policies.all().cloned().collect();
        let namespaces = self.policies.namespaces.clone();
        let (containers, mut host) = (self.all_containers(), self.policy_host());
        let registered = self.peer.macs().bindings().view();
        self.policies.registered = registered.clone();
        self.policies.host_addresses = self.host.addresses();
        let names = self.policies.names.clone();
        // The MAC table lacks contested addresses, and those of hosts that do not publish their MACs.
        let published = containers.iter().flat_map(|c| &c.addresses);
        host.known_addresses.extend(published);
        let make = move || {
            if policies.is_empty() {
                return weft_desired::policy::Parts::new();
            }
            let mut host = host.clone();
            for (addr, mac) in registered.iter() {
                host.known_addresses.insert(addr);
                host.known_macs.insert(mac);
            }
            let policies = policies.iter().map(Arc::as_ref);
            weft_desired::policy::script(
                &compile(policies, &containers, &namespaces),
                &host,
                &names,
            )
        };
        Some(self.policies.rules.order(make))
    }

    /// Follows what the rules rest on beside policies and containers, and starts the wait of held peers. Call after
    /// [`Node::follow_shared`].
    pub(super) fn follow_policies(&mut self) {
        let policies = &self.policies;
        if policies.has_any()
            && !policies
                .registered
                .is_same(&self.peer.macs().bindings().view())
        {
            self.enforce();
        }
        if self.policies.held.values().all(Option::is_some) || self.awaits_api_server() {
            return;
        }
        let Policies { held, rules, .. } = &mut self.policies;
        for update in held.values_mut() {
            update.get_or_insert_with(|| rules.end_grace());
        }
    }

    /// Updates the rules if the host's addresses have changed.
    pub(super) fn review_policies(&mut self) {
        if self.policies.host_addresses != self.host.addresses() {
            self.enforce();
        }
    }

    /// Whether the policies of Kubernetes are those of the last run, and newer ones may be about to arrive.
    fn awaits_api_server(&self) -> bool {
        let is_behind = |cluster: Kubernetes| cluster.current.values().any(|current| !current);
        self.policies.started.elapsed() < STARTUP_GRACE
            && self.cluster.report().is_some_and(is_behind)
    }

    /// This host and its containers' interfaces, as the rules need them.
    fn policy_host(&self) -> Host {
        let interface = |binding: &BindingState| {
            let key = bindings::key(&self.networks, binding);
            Some(Interface {
                container: binding.container.clone(),
                port: binding.port.clone(),
                mac: binding.mac.parse().ok()?,
                addresses: binding.addresses.clone(),
                is_up: key.is_some_and(|key| !self.making.contains_key(&key)),
            })
        };
        let bindings = self.persisted.state.bindings.iter();
        Host {
            addresses: self.own_addresses(),
            interfaces: bindings.filter_map(interface).collect(),
            ..Host::default()
        }
    }

    /// The addresses by which containers talk to this host itself. Those that weft gives it count at once.
    fn own_addresses(&self) -> BTreeSet<IpAddr> {
        let mut addresses = self.host.addresses();
        addresses.extend(self.persisted.state.exposed_addresses());
        let resolver = self.config.dns.as_ref().map(|dns| dns.address());
        addresses.extend(resolver.map(IpAddr::from));
        addresses.extend(self.gateways.own_addresses());
        addresses
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rules_know_the_names_of_containers_ports() {
        assert_eq!(STAMPS.ports, weft_engines::attach::HOST_PREFIX);
    }
}
