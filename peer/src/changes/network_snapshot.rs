//! A copy of all that a change can alter. It is cheap to take, and can be examined outside the event loop.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use weft_api::policy::NAMESPACE_LABEL;
use weft_dns::{Domain, NameTable};
use weft_gossip::Kind;
use weft_rules::gateway::{Gateway, rank};
use weft_rules::manifest::{Manifest, OutsideName};
use weft_rules::policy::{Labels, Namespaces, Outside, Policy, PolicyContainer, Verdicts, compile};
use weft_rules::service::Service;
use weft_wire::PeerName;

use crate::objects::Edit;
use crate::scope::Scope;
use crate::warning::MAX_NAMED;
use crate::{Object, Peer};

/// The network as it is, or as it would be after a change.
#[derive(Debug)]
pub struct NetworkSnapshot {
    pub(super) policies: Vec<Arc<Policy>>,
    pub(super) kubernetes_policies: Vec<Arc<Policy>>,
    pub(super) services: Vec<Arc<Service>>,
    pub(super) declared_services: Vec<Arc<Service>>,
    pub(super) gateways: Vec<Arc<Gateway>>,
    pub(super) outside_names: Vec<Arc<OutsideName>>,
    /// The objects that are gone for want of a signature.
    pub(super) dropped: BTreeSet<(Kind, String)>,
    /// The hosts that are up.
    pub(super) hosts: BTreeSet<PeerName>,
    /// The nicknames of all known hosts.
    pub(super) nicknames: BTreeMap<PeerName, String>,
    /// The scopes of hosts, each with the host's name in a manifest; an ephemeral host has none.
    pub(super) scopes: BTreeMap<PeerName, (Scope, Option<String>)>,
    /// The containers of all hosts. A change alters only their labels, and keeps their order.
    pub(super) containers: Vec<(PeerName, Arc<PolicyContainer>)>,
    /// The namespaces of the containers that are outside their hosts' scopes, whose other labels are not known.
    pub(super) out_of_scope: BTreeMap<IpAddr, String>,
    pub(super) names: NameTable,
    pub(super) domain: Option<Domain>,
    pub(super) namespaces: Arc<Namespaces>,
    pub(super) outside: Outside,
}

impl Peer {
    /// Takes a copy of the network as it is.
    pub fn network_snapshot(&self) -> NetworkSnapshot {
        self.snapshot_after(&[])
    }

    pub(super) fn snapshot_after(&self, edits: &[Edit]) -> NetworkSnapshot {
        let us = self.mesh.name();
        let services: Vec<Arc<Service>> = self.objects.all_after(edits);
        let outside_names: Vec<Arc<OutsideName>> = self.objects.all_after(edits);
        let mut declared_services = self.containers.declared.services.clone();
        let added = edits.iter().flat_map(Edit::decoded::<Service>).map(|service| service.id());
        for name in added.chain(edits.iter().flat_map(Edit::decoded::<OutsideName>).map(|outside| outside.name)) {
            declared_services.retain(|service| service.spec().name != name);
        }
        let scopes = self.mesh.scopes().scoped.iter().map(|(&host, (scope, _))| {
            (host, (scope.clone(), (!self.mesh.is_ephemeral(host)).then(|| self.trust.unique_name(host))))
        });
        let containers = self.containers.local().map(|container| (us, container)).chain(self.containers.remote());
        let out_of_scope = self.containers.scoping.outside.iter();
        NetworkSnapshot {
            policies: self.objects.all_after(edits),
            kubernetes_policies: self.cluster.policies().iter().map(|entry| entry.policy.clone()).collect(),
            declared_services,
            services,
            gateways: self.objects.all_after(edits),
            outside_names,
            dropped: BTreeSet::new(),
            hosts: self.mesh.reachable().into_iter().chain([us]).collect(),
            nicknames: self.mesh.nicknames().into_iter().collect(),
            scopes: scopes.collect(),
            containers: containers.map(|(host, container)| (host, container.clone())).collect(),
            out_of_scope: out_of_scope
                .filter_map(|one| Some((*one.addresses.first()?, one.namespace.clone())))
                .collect(),
            names: self.mesh.names().clone(),
            domain: self.config.domain().ok().cloned(),
            namespaces: self.cluster.namespaces(),
            outside: self.status().outside(),
        }
    }
}

impl NetworkSnapshot {
    /// Returns all that admins have set up, by title.
    pub(super) fn manifests(&self) -> BTreeMap<String, Manifest> {
        let mut all = Vec::from_iter(self.policies.iter().map(|policy| Manifest::Policy(Policy::clone(policy))));
        all.extend(self.services.iter().map(|service| Manifest::Service(service.spec().clone())));
        all.extend(self.gateways.iter().map(|gateway| Manifest::Gateway(gateway.spec().clone())));
        all.extend(self.outside_names.iter().map(|name| Manifest::Name(OutsideName::clone(name))));
        for (scope, host) in self.scopes.values() {
            all.extend(host.clone().map(|host| Manifest::Scope(host, scope.namespaces().to_vec())));
        }
        all.into_iter().map(|manifest| (manifest.title(), manifest)).collect()
    }

    pub(super) fn all_policies(&self) -> impl Iterator<Item = &Policy> + Clone {
        self.policies.iter().chain(&self.kubernetes_policies).map(Arc::as_ref)
    }

    /// Returns the evaluator of the policies, without containers.
    pub(super) fn verdicts(&self) -> Verdicts {
        compile(self.all_policies(), &[], &self.namespaces).with_outside(self.outside.clone())
    }

    pub(super) fn all_services(&self) -> impl Iterator<Item = &Arc<Service>> {
        self.services.iter().chain(&self.declared_services)
    }

    pub(super) fn scope(&self, host: PeerName) -> Option<&Scope> {
        self.scopes.get(&host).map(|(scope, _)| scope)
    }

    /// Gives a host a scope, or none. A container in the first namespace of the old one is taken to name no namespace,
    /// since other hosts cannot tell.
    pub(super) fn set_scope(&mut self, host: PeerName, name: String, scope: Option<Scope>) {
        if self.scope(host) == scope.as_ref() {
            return;
        }
        let former_default = self.scopes.remove(&host).and_then(|(old, _)| old.namespaces().first().cloned());
        for (_, container) in self.containers.iter_mut().filter(|(other, _)| *other == host) {
            let foreign = container.addresses.first().and_then(|addr| self.out_of_scope.get(addr));
            let foreign = foreign.map(|namespace| Labels::from([(NAMESPACE_LABEL.to_owned(), namespace.clone())]));
            let Some(mut labels) = container.labels.clone().or(foreign) else {
                continue;
            };
            if labels.get(NAMESPACE_LABEL) == former_default.as_ref() {
                labels.remove(NAMESPACE_LABEL);
            }
            Arc::make_mut(container).labels = match &scope {
                Some(scope) => scope.admit(labels),
                None => Some(labels),
            };
        }
        self.scopes.extend(scope.map(|scope| (host, (scope, Some(name)))));
    }

    /// Returns the hosts that are up and among those that an object names. An empty list stands for all without a scope.
    pub(super) fn hosts_among(&self, named: &[String]) -> impl Iterator<Item = PeerName> {
        self.hosts.iter().copied().filter(move |host| {
            if named.is_empty() {
                self.scope(*host).is_none()
            } else {
                rank(named, *host, &self.nickname(*host)).is_some()
            }
        })
    }

    pub(super) fn nickname(&self, host: PeerName) -> String {
        self.nicknames.get(&host).cloned().unwrap_or_else(|| host.to_string())
    }

    /// Returns the name by which users know the container at an address, or else the address.
    pub fn name_at(&self, addr: IpAddr) -> String {
        let name =
            self.names.reverse(addr).into_iter().next().map_or_else(|| addr.to_string(), |name| name.to_string());
        let short = self.domain.as_ref().and_then(|domain| name.strip_suffix(&format!(".{domain}")));
        short.unwrap_or(&name).to_owned()
    }
}

/// Lists the first few of some names, and counts the others.
pub(super) fn list(names: impl ExactSizeIterator<Item = String>) -> String {
    let more = names.len().saturating_sub(MAX_NAMED);
    let first = Vec::from_iter(names.take(MAX_NAMED)).join(", ");
    if more == 0 { first } else { format!("{first} and {more} more") }
}
