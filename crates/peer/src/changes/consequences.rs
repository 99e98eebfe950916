//! Says what a change would end, by comparing what holds before it with what would hold after it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use weft_api::policy::NAMESPACE_LABEL;
use weft_api::project::CLAIM_ADDRESS;
use weft_api::roster::Change;
use weft_desired::policy::{Container, Labels};
use weft_dns::Domain;
use weft_gossip::Kind;
use weft_wire::PeerName;

use super::Status;
use crate::Failure;
use crate::scope::Scope;
use crate::warning::MAX_NAMED;

/// The parts of the network that a [`Change`] can alter.
#[derive(Clone)]
struct Situation {
    /// The hosts that are up.
    hosts: BTreeSet<PeerName>,
    containers: Vec<(PeerName, Container)>,
    objects: BTreeSet<(Kind, String)>,
    domain: Option<Domain>,
}

/// Something that users rely on.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Benefit {
    Policy(String),
    Service(String),
    Gateway(String),
    Connection(PeerName),
    Object(Kind, String),
    Domain(String),
}

impl Status<'_> {
    /// Returns a sentence for each protection or thing in use that a change would end.
    ///
    /// # Errors
    /// The change names an unknown host, or an invalid namespace or domain.
    pub fn consequences(&self, change: &Change) -> Result<Vec<String>, Failure> {
        let us = self.mesh.name();
        let containers = self.containers.local().map(|container| (us, container)).chain(self.containers.remote());
        let before = Situation {
            hosts: self.mesh.reachable().into_iter().chain([us]).collect(),
            containers: containers.map(|(host, container)| (host, Container::clone(container))).collect(),
            objects: self.objects.of_operators(),
            domain: self.config.domain().ok().cloned(),
        };
        let mut after = before.clone();
        if self.trust.is_enforced() {
            self.apply(change, &mut after)?;
        }
        let remaining = self.benefits(&after);
        let mut sentences = Vec::new();
        for (benefit, users) in self.benefits(&before) {
            match remaining.get(&benefit).map(|remaining| &users - remaining) {
                Some(losers) if losers.is_empty() => {}
                losers => sentences.push(self.describe_loss(&benefit, &losers.unwrap_or(users))),
            }
        }
        Ok(sentences)
    }

    fn apply(&self, change: &Change, situation: &mut Situation) -> Result<(), Failure> {
        match change {
            Change::Scope { host, namespaces } => {
                let host = self.trust.find_admitted(host, self.mesh)?;
                let (old, new) = (self.mesh.scopes().of(host), Scope::parse(namespaces)?);
                for (_, container) in situation.containers.iter_mut().filter(|(peer, _)| *peer == host) {
                    container.labels = container.labels.take().and_then(|labels| rescope(labels, old, new.as_ref()));
                }
            }
            Change::Revoke(hosts) => {
                for host in hosts {
                    situation.hosts.remove(&self.trust.find_to_revoke(host, self.mesh)?);
                }
            }
            Change::TrustOnly(key) => {
                let mut trusted = self.objects.trust.iter().flat_map(|trust| &trust.network_keys);
                if !trusted.any(|trusted| trusted.to_string() == *key) {
                    situation.objects = &situation.objects & self.objects.signed_by_others();
                }
            }
            Change::Domain(domain) => {
                situation.domain = domain.as_deref().map(str::parse).transpose().map_err(Failure::bad)?
            }
            _ => return Err(Failure::bad("this router cannot foresee such a change")),
        }
        Ok(())
    }

    /// Returns all that holds in a situation, each with the addresses of the containers for which it holds.
    fn benefits(&self, situation: &Situation) -> BTreeMap<Benefit, BTreeSet<IpAddr>> {
        let selectors = &self.derived.selectors;
        let namespaces = self.cluster.namespaces();
        let dropped = &self.objects.of_operators() - &situation.objects;
        let mut benefits = BTreeMap::<_, BTreeSet<_>>::new();
        let mut add = |benefit, user: Option<&IpAddr>| benefits.entry(benefit).or_default().extend(user);
        for (kind, id) in &situation.objects {
            add(Benefit::Object(*kind, id.clone()), None);
        }
        for record in self.mesh.names().unordered().filter(|record| record.addr != CLAIM_ADDRESS) {
            if situation.hosts.contains(&record.origin) {
                add(Benefit::Connection(record.origin), Some(&record.addr));
            }
            if let Some(domain) = &situation.domain {
                add(Benefit::Domain(domain.to_string()), Some(&record.addr));
            }
        }
        for (host, Container { labels, addresses, .. }) in &situation.containers {
            let Some(labels) = labels else {
                continue;
            };
            let user = addresses.first();
            for policy in
                selectors.policies.iter().filter(|policy| policy.isolates() && policy.selects(labels, &namespaces))
            {
                if !dropped.contains(&(Kind::Policy, policy.id.to_string())) {
                    add(Benefit::Policy(policy.id.to_string()), user);
                }
            }
            for gateway in selectors.gateways.iter().filter(|gateway| gateway.user(labels, addresses).is_some()) {
                add(Benefit::Gateway(gateway.spec().name.clone()), user);
            }
            if situation.hosts.contains(host) {
                add(Benefit::Connection(*host), user);
                for service in selectors.services.iter().filter(|service| service.selects(labels)) {
                    add(Benefit::Service(service.spec().name.clone()), user);
                }
            }
        }
        benefits
    }

    fn describe_loss(&self, benefit: &Benefit, losers: &BTreeSet<IpAddr>) -> String {
        let name = |addr: &IpAddr| {
            self.mesh
                .names()
                .reverse(*addr)
                .into_iter()
                .next()
                .map_or_else(|| addr.to_string(), |name| name.to_string())
        };
        let mut names = losers.iter().take(MAX_NAMED).map(name).collect::<Vec<_>>().join(", ");
        if losers.len() > MAX_NAMED {
            names = format!("{names} and {} more", losers.len() - MAX_NAMED);
        }
        match benefit {
            Benefit::Policy(id) => format!("the policy {id} will no longer apply to {names}"),
            Benefit::Service(name) => format!("the service {name} will lose the backends {names}"),
            Benefit::Gateway(name) => format!("the gateway {name} will no longer serve {names}"),
            Benefit::Connection(host) => {
                format!("{} is up, and will be cut off with {names}", self.display_name(*host))
            }
            Benefit::Object(kind, id) => {
                format!("the {kind} {id} will be dropped, since no host within reach has it under the new key")
            }
            Benefit::Domain(domain) => {
                format!("this host will no longer answer for names in {domain}, such as {names}")
            }
        }
    }
}

/// Returns a container's labels under a new scope. A container in the first namespace of the old one is taken to name
/// none, since other hosts cannot tell.
fn rescope(mut labels: Labels, old: Option<&Scope>, new: Option<&Scope>) -> Option<Labels> {
    if labels.get(NAMESPACE_LABEL) == old.and_then(|old| old.namespaces().first()) {
        labels.remove(NAMESPACE_LABEL);
    }
    match new {
        Some(new) => new.admit(labels),
        None => Some(labels),
    }
}
