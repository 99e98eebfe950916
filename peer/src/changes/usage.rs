//! Finds the containers that each policy, service and gateway applies to.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::net::IpAddr;
use std::sync::Arc;

use weft_api::codes::Code;
use weft_api::monitoring::{Problem, SubjectKind};
use weft_api::service::{HEALTH_LABEL, HEALTHY};
use weft_api::survey::Survey;
use weft_gossip::Kind;
use weft_rules::gateway::Gateway;
use weft_rules::policy::{Namespaces, Policy, PolicyContainer};
use weft_rules::service::Service;
use weft_wire::PeerName;

use super::NetworkSnapshot;
use crate::Object;
use crate::problems::problem;
use crate::warning::MAX_NAMED;

/// The number of containers that each policy, service and gateway applies to.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Usage(pub(crate) BTreeMap<(Kind, String), usize>);

/// Counts the containers of each object again and again. While the objects stay the same, it examines only the
/// containers that have come or gone.
#[derive(Debug, Default)]
pub struct UsageCounter {
    criteria: Criteria,
    /// The containers that `usage` counts.
    containers: Vec<HostedContainer>,
    usage: Usage,
}

/// A container, and the host that has it.
type HostedContainer = (PeerName, Arc<PolicyContainer>);

/// All that decides which objects apply to a given container.
#[derive(Debug, Clone, Default, PartialEq)]
struct Criteria {
    policies: Vec<Arc<Policy>>,
    kubernetes_policies: Vec<Arc<Policy>>,
    gateways: Vec<Arc<Gateway>>,
    services: Vec<Arc<Service>>,
    namespaces: Arc<Namespaces>,
    /// The hosts that are up.
    hosts: BTreeSet<PeerName>,
}

impl NetworkSnapshot {
    /// Counts the containers of each object. This takes time in proportion to objects times containers.
    pub fn usage(&self) -> Usage {
        self.criteria().usage(&self.containers)
    }

    /// Returns the first address of each container that a policy selects, that uses a gateway, or that serves.
    pub(super) fn users(&self) -> BTreeMap<(Kind, String), Vec<IpAddr>> {
        self.criteria().users(&self.containers)
    }

    fn criteria(&self) -> Criteria {
        Criteria {
            policies: self.policies.clone(),
            kubernetes_policies: self.kubernetes_policies.clone(),
            gateways: self.gateways.clone(),
            services: self.all_services().cloned().collect(),
            namespaces: self.namespaces.clone(),
            hosts: self.hosts.clone(),
        }
    }
}

impl UsageCounter {
    /// Returns the same as [`NetworkSnapshot::usage`].
    pub fn count(&mut self, snapshot: &NetworkSnapshot) -> Usage {
        self.update(snapshot.criteria(), &snapshot.containers);
        self.usage.clone()
    }

    fn update(&mut self, criteria: Criteria, containers: &[HostedContainer]) {
        if self.criteria != criteria {
            *self = Self { criteria, ..Self::default() };
        }
        for (object, came) in self.criteria.usage(&without(containers, &self.containers)).0 {
            *self.usage.0.entry(object).or_default() += came;
        }
        for (object, gone) in self.criteria.usage(&without(&self.containers, containers)).0 {
            *self.usage.0.entry(object).or_default() -= gone;
        }
        self.containers = containers.to_vec();
    }
}

/// Returns the containers of `all` that are not among `others`. A container that changes gets a new allocation.
fn without(all: &[HostedContainer], others: &[HostedContainer]) -> Vec<HostedContainer> {
    let identity = |(host, container): &HostedContainer| (*host, Arc::as_ptr(container));
    let others: HashSet<_> = others.iter().map(identity).collect();
    all.iter().filter(|one| !others.contains(&identity(one))).cloned().collect()
}

impl Criteria {
    fn usage(&self, containers: &[HostedContainer]) -> Usage {
        let mut counts: BTreeMap<_, _> =
            self.users(containers).into_iter().map(|(object, users)| (object, users.len())).collect();
        for policy in &self.kubernetes_policies {
            counts.remove(&(Kind::Policy, policy.id()));
        }
        Usage(counts)
    }

    fn users(&self, containers: &[HostedContainer]) -> BTreeMap<(Kind, String), Vec<IpAddr>> {
        let mut users = BTreeMap::new();
        let labelled: Vec<_> = containers
            .iter()
            .filter_map(|(host, container)| {
                let PolicyContainer { labels, addresses, .. } = &**container;
                Some((*addresses.first()?, labels.as_ref()?, addresses, host))
            })
            .collect();
        for policy in self.policies.iter().chain(&self.kubernetes_policies).filter(|policy| policy.isolates()) {
            let selected = labelled.iter().filter(|(_, labels, ..)| policy.selects(labels, &self.namespaces));
            users.insert((Kind::Policy, policy.id()), selected.map(|(first, ..)| *first).collect());
        }
        for gateway in &self.gateways {
            let served = labelled.iter().filter(|(_, labels, addresses, _)| gateway.user(labels, addresses).is_some());
            users.insert((Kind::Gateway, gateway.id()), served.map(|(first, ..)| *first).collect());
        }
        for service in &self.services {
            let backends = labelled.iter().filter(|(_, labels, addresses, host)| {
                service.backends(labels, addresses).next().is_some()
                    && labels.get(HEALTH_LABEL).is_none_or(|health| health == HEALTHY)
                    && self.hosts.contains(host)
            });
            users.insert((Kind::Service, service.id()), backends.map(|(first, ..)| *first).collect());
        }
        users
    }
}

impl Usage {
    /// Returns a note for each object without containers, unless a survey has a warning about it.
    pub fn notes(&self, survey: &Survey) -> Vec<Problem> {
        let warnings = survey.hosts.iter().take(1).flat_map(|host| host.diagnosed_warnings());
        let faulty: Vec<_> = warnings.filter_map(|(_, diagnosis)| diagnosis.subject).collect();
        let unused = self.unused().map(|(title, text)| (SubjectKind::Object.named(title), text));
        let notes = unused.filter(|(subject, _)| !faulty.contains(subject));
        notes.take(MAX_NAMED).map(|(subject, text)| problem(Code::Unused, subject, Vec::new(), text)).collect()
    }

    /// Returns the title of each object without containers, and a sentence about it.
    pub(super) fn unused(&self) -> impl Iterator<Item = (String, String)> {
        self.0.iter().filter(|(_, count)| **count == 0).map(|((kind, id), _)| {
            let lack = if *kind == Kind::Service { "has no healthy backend" } else { "selects no container" };
            (format!("{kind} {id}"), format!("the {kind} {id} {lack} at present: `weft ps --all` shows all labels"))
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    const APPS: [&str; 3] = ["web", "db", "cache"];

    #[derive(Debug, Clone)]
    enum Change {
        Start {
            host: u8,
            app: usize,
            is_healthy: bool,
        },
        Stop(usize),
        /// The host goes down, or comes back.
        Host(u8),
        /// The app gets a policy and a service, or loses both.
        Objects(usize),
    }

    proptest! {
        #[test]
        fn counting_only_what_has_changed_gives_the_full_count(rounds in prop::collection::vec(round(), 1..20)) {
            let mut counter = UsageCounter::default();
            let mut containers = Vec::new();
            let mut hosts = BTreeSet::from([0, 1]);
            let mut apps = BTreeSet::from([0, 1]);
            for changes in rounds {
                for change in changes {
                    match change {
                        Change::Start { host, app, is_healthy } => containers.push(container(host, app, is_healthy)),
                        Change::Stop(index) if index < containers.len() => drop(containers.remove(index)),
                        Change::Stop(_) => {}
                        Change::Host(host) => hosts = &hosts ^ &[host].into(),
                        Change::Objects(app) => apps = &apps ^ &[app].into(),
                    }
                }
                let criteria = criteria(&hosts, &apps);
                counter.update(criteria.clone(), &containers);
                prop_assert_eq!(&counter.usage, &criteria.usage(&containers));
            }
        }
    }

    fn round() -> impl Strategy<Value = Vec<Change>> {
        let start = (0..2u8, 0..APPS.len(), any::<bool>());
        let change = prop_oneof![
            6 => start.prop_map(|(host, app, is_healthy)| Change::Start { host, app, is_healthy }),
            4 => (0..5usize).prop_map(Change::Stop),
            1 => (0..2u8).prop_map(Change::Host),
            1 => (0..APPS.len()).prop_map(Change::Objects),
        ];
        prop::collection::vec(change, 0..4)
    }

    fn container(host: u8, app: usize, is_healthy: bool) -> HostedContainer {
        let labels = [("app", APPS[app]), (HEALTH_LABEL, if is_healthy { HEALTHY } else { "starting" })];
        let labels = labels.map(|(key, value)| (key.to_owned(), value.to_owned()));
        let container =
            PolicyContainer { labels: Some(labels.into()), addresses: vec![[10, 32, 0, 1].into()], port: None };
        (PeerName::from_hash([host; 6]), Arc::new(container))
    }

    fn criteria(hosts: &BTreeSet<u8>, apps: &BTreeSet<usize>) -> Criteria {
        let mut criteria = Criteria::default();
        criteria.hosts.extend(hosts.iter().map(|host| PeerName::from_hash([*host; 6])));
        for app in apps.iter().map(|app| APPS[*app]) {
            let labels = json!({ "app": app });
            let policy = json!({ "metadata": { "name": app }, "spec": { "podSelector": { "matchLabels": labels } } });
            criteria.policies.push(Arc::new(Policy::new(policy).unwrap()));
            let service = json!({
                "name": app, "ports": [{ "port": 80, "target": 80 }], "labels": labels, "addresses": ["10.32.0.9/12"],
            });
            criteria.services.push(Arc::new(Service::new(serde_json::from_value(service).unwrap()).unwrap()));
        }
        criteria
    }
}
