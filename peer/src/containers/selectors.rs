//! Decides which labels hosts publish for their containers: only those that a policy, gateway, service or dry run
//! selects by.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use weft_api::policy::NAMESPACE_LABEL;
use weft_api::service::HEALTH_LABEL;
use weft_gossip::{Entry, Topic, WantedLabels};
use weft_rules::gateway::Gateway;
use weft_rules::policy::{Direction, Labels, Namespaces, NegatedKeys, Policy, label_keys};
use weft_rules::service::Service;
use weft_wire::PeerName;

use super::PATH_LABELS;
use crate::counted::Counted;
use crate::mesh::Mesh;

/// How long this peer asks other hosts for the labels of a dry run: long enough for gossip to bring them.
const DRY_RUN_LABELS_LIFETIME: Duration = Duration::from_secs(5);

/// The objects that select containers, from any source.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Selectors {
    pub(crate) policies: Vec<Arc<Policy>>,
    pub(crate) gateways: Vec<Arc<Gateway>>,
    pub(crate) services: Vec<Arc<Service>>,
    /// True if scopes are in use, which need the namespaces of all containers.
    pub(crate) has_scopes: bool,
}

/// The labels that dry runs ask for, by the peers on which they run. They are never saved.
#[derive(Debug, Default)]
pub(crate) struct DryRunLabels {
    keys: Counted<BTreeMap<PeerName, WantedLabels>>,
    /// The time at which this peer's own request expires.
    until: Option<Instant>,
}

/// Reduces a container's labels to those that are published.
pub(super) struct LabelFilter<'a> {
    keys: BTreeSet<&'a str>,
    negated: NegatedKeys<'a>,
}

impl Selectors {
    pub(crate) fn is_empty(&self) -> bool {
        self.policies.is_empty() && self.gateways.is_empty() && self.services.is_empty() && !self.has_scopes
    }

    /// Returns the directions in which policies isolate a container. Its labels are `None` while they are unknown.
    pub(crate) fn isolated_directions(&self, labels: Option<&Labels>, namespaces: &Namespaces) -> Vec<Direction> {
        let mut directions = Direction::ALL.to_vec();
        directions.retain(|direction| {
            self.policies.iter().any(|policy| policy.isolates_container(labels, *direction, namespaces))
        });
        directions
    }

    /// Returns whether hosts publish the labels with all these keys in any case.
    pub(crate) fn select_by_all(&self, keys: &BTreeSet<&str>) -> bool {
        keys.is_empty() || self.filter(&DryRunLabels::default()).is_some_and(|filter| keys.is_subset(&filter.keys))
    }

    /// Returns the end of a warning if anything selects by one of the `keys`, for which containers that share an
    /// address have different values.
    pub(super) fn why_ambiguous(&self, keys: &str) -> Option<String> {
        let no_dry_runs = DryRunLabels::default();
        let selected = self.filter(&no_dry_runs)?.keys;
        let key = keys.split(',').find(|key| selected.contains(key))?;
        Some(format!(
            "shares its address with a container that has another value of the label {key}, and only one value counts: give the label to one of them"
        ))
    }

    /// Returns the filter for the labels to publish; `None` if containers need not be published at all.
    pub(super) fn filter<'a>(&'a self, wanted: &'a DryRunLabels) -> Option<LabelFilter<'a>> {
        let policies = self.policies.iter().map(Arc::as_ref);
        let mut keys = label_keys(policies.clone());
        if !self.policies.is_empty() {
            keys.extend(PATH_LABELS);
        }
        if !self.services.is_empty() {
            keys.insert(HEALTH_LABEL);
        }
        if self.has_scopes {
            keys.insert(NAMESPACE_LABEL);
        }
        let of_gateways = self.gateways.iter().flat_map(|gateway| gateway.spec().labels.keys());
        let of_services = self.services.iter().flat_map(|service| service.spec().labels.keys());
        let of_dry_runs = wanted.keys.values().flat_map(|wanted| &wanted.0);
        keys.extend(of_gateways.chain(of_services).chain(of_dry_runs).map(String::as_str));

        // A gateway for all containers selects by no label, but needs their addresses.
        if keys.is_empty() && self.gateways.is_empty() {
            return None;
        }
        Some(LabelFilter { keys, negated: NegatedKeys::of(policies) })
    }
}

impl LabelFilter<'_> {
    pub(super) fn apply(&self, labels: &Labels) -> Labels {
        let mut labels = labels.clone();
        labels.retain(|key, _| self.keys.contains(key.as_str()));
        self.negated.add_absent_label(&mut labels);
        labels
    }
}

impl DryRunLabels {
    /// Asks all hosts to publish these labels too, for [`DRY_RUN_LABELS_LIFETIME`].
    pub(crate) fn ask(&mut self, keys: BTreeSet<&str>, mesh: &mut Mesh, now: Instant) {
        let own = self.keys.entry(mesh.name()).or_default();
        own.0.extend(keys.into_iter().map(str::to_owned));
        mesh.publish(Entry::WantedLabels(own.clone()), now);
        self.until = Some(now + DRY_RUN_LABELS_LIFETIME);
    }

    /// Sets or removes the labels that another peer asks for.
    pub(crate) fn set(&mut self, peer: PeerName, keys: Option<WantedLabels>) {
        if let Some(keys) = keys {
            self.keys.insert(peer, keys);
        } else if self.keys.contains_key(&peer) {
            self.keys.remove(&peer);
        }
    }

    /// Withdraws this peer's request once it has expired.
    pub(crate) fn expire(&mut self, mesh: &mut Mesh, now: Instant) {
        if self.until.take_if(|until| *until <= now).is_some() {
            self.keys.remove(&mesh.name());
            mesh.withdraw(&Topic::WantedLabels, now);
        }
    }

    /// Counts the changes of the requested labels.
    pub(crate) fn changes(&self) -> u64 {
        self.keys.changes()
    }

    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        self.until
    }
}
