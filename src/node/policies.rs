//! Enforces network policies at the ports of this host's containers.
//!
//! Rules are compiled and written outside the node's loop.

use std::hash::RandomState;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use weft_api::ContainerId;
use weft_api::policy::Source;
use weft_net::ruleset::{Ordered, Ruleset};
use weft_policy::{Namespaces, Policy, PolicyId, compile};

use super::Node;
use super::shared::SharedObjects;
use crate::event::{Failure, Holding, PolicyView};
use crate::state::State;

/// How long the rules of an earlier run stay, until other peers have published the labels of their containers again.
const OLD_RULES_LIFETIME: Duration = Duration::from_secs(3);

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
}

impl Policies {
    /// Restores the policies of the last run. Call on a tokio runtime.
    pub(crate) fn at_start(state: &State) -> Self {
        Self {
            shared: SharedObjects::at_start(&state.policies),
            served: Vec::new(),
            namespaces: Arc::default(),
            rules: Ruleset::start(
                weft_policy::TABLE,
                weft_policy::LIST_COMMAND,
                OLD_RULES_LIFETIME,
            ),
            names: RandomState::new(),
            has_rules: true,
        }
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
        let (containers, host) = (self.all_containers(), self.own_addresses());
        let names = self.policies.names.clone();
        let make = move || {
            if policies.is_empty() {
                return weft_policy::Parts::new();
            }
            let policies = policies.iter().map(Arc::as_ref);
            weft_policy::script(&compile(policies, &containers, &namespaces), &host, &names)
        };
        Some(self.policies.rules.order(make))
    }

    /// The addresses by which containers talk to this host itself.
    fn own_addresses(&self) -> Vec<IpAddr> {
        let exposed = self.persisted.state.exposed_addresses();
        let resolver = self.config.dns.iter().map(|dns| dns.address().into());
        let gateways = self.gateways.own_addresses();
        exposed.chain(resolver).chain(gateways).collect()
    }
}
