//! Finds the containers that each policy, service and gateway applies to.

use std::collections::BTreeMap;
use std::net::IpAddr;

use weft_api::codes::{Code, SurveyWithCodes};
use weft_api::monitoring::{Problem, SubjectKind};
use weft_api::service::{HEALTH_LABEL, HEALTHY};
use weft_desired::policy::Container;
use weft_gossip::Kind;

use super::Situation;
use crate::Object;
use crate::problems::problem;
use crate::warning::MAX_NAMED;

/// The number of containers that each policy, service and gateway applies to.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Usage(pub(crate) BTreeMap<(Kind, String), usize>);

impl Situation {
    /// Counts the containers of each object. This takes time in proportion to objects times containers.
    pub fn usage(&self) -> Usage {
        let mut counts: BTreeMap<_, _> =
            self.users().into_iter().map(|(object, users)| (object, users.len())).collect();
        for policy in &self.kubernetes_policies {
            counts.remove(&(Kind::Policy, policy.id()));
        }
        Usage(counts)
    }

    /// Returns the first address of each container that a policy selects, that uses a gateway, or that serves.
    pub(super) fn users(&self) -> BTreeMap<(Kind, String), Vec<IpAddr>> {
        let mut users = BTreeMap::new();
        let labelled: Vec<_> = self
            .containers
            .iter()
            .filter_map(|(host, container)| {
                let Container { labels, addresses, .. } = &**container;
                Some((*addresses.first()?, labels.as_ref()?, addresses, host))
            })
            .collect();
        for policy in self.all_policies().filter(|policy| policy.isolates()) {
            let selected = labelled.iter().filter(|(_, labels, ..)| policy.selects(labels, &self.namespaces));
            users.insert((Kind::Policy, policy.id()), selected.map(|(first, ..)| *first).collect());
        }
        for gateway in &self.gateways {
            let served = labelled.iter().filter(|(_, labels, addresses, _)| gateway.user(labels, addresses).is_some());
            users.insert((Kind::Gateway, gateway.id()), served.map(|(first, ..)| *first).collect());
        }
        for service in self.all_services() {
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
    pub fn notes(&self, survey: &SurveyWithCodes) -> Vec<Problem> {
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
