//! Applies the scopes of hosts to the containers and names that they publish.
//!
//! * A container outside its host's scope is treated as one whose labels are unknown, and has no name.
//! * Names are the same in all namespaces, so a scoped host could take the clients of others by using theirs. It gets a
//!   name, for a container or for a declared service, only if all others that have it are in its scope or came later.
//! * Docker's names outside weft's domain count only between hosts with the same scope, or with none.
//! * No labels apply to an address that a scoped host has taken over, and none of a scoped host's to another host's address.
//!
//! This host's own scope is applied to its labels in `endpoints`, and to its names here.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use weft_api::monitoring::Problem;
use weft_api::project::CLAIM_ADDRESS;
use weft_api::service::NAME_LABEL;
use weft_dns::{NameRecord, docker};
use weft_router::frames::macs::table::Location;
use weft_rules::policy::{Labels, PolicyContainer, namespace};
use weft_wire::PeerName;
use weft_wire::handover::Moment;

use crate::counted::Counted;
use crate::mesh::Mesh;
use crate::warning::{host_unlisted, outside_scope};
use crate::{Config, Rule};

/// The period after the first other host appears in which gossip brings the existing names. Their order of arrival says
/// nothing about their age, so they are all taken to be equally old.
const INITIAL_NAME_SYNC_PERIOD: Duration = Duration::from_secs(3);
/// How long a scoped host may be without a name and keep its seniority for it: long enough to replace a container.
const NAME_TENURE_GRACE: Duration = Duration::from_secs(60);
/// The most tenures that are remembered beside those of names in use, which bounds the memory that scoped hosts can use
/// up.
const MAX_TENURES: usize = 65_536;

/// The containers and names that scopes exclude, as of the last [`Self::update`].
#[derive(Debug, Default)]
pub(crate) struct Scoping {
    /// The DNS records that the resolver must not answer with.
    pub(crate) hidden: Counted<Arc<BTreeSet<NameRecord>>>,
    /// The containers that are outside their hosts' scopes.
    pub(crate) outside: Vec<OutOfScopeContainer>,
    /// The names that are refused to scoped hosts, each with its host.
    pub(crate) refused: BTreeSet<(PeerName, String)>,
    tenures: BTreeMap<(String, PeerName), Tenure>,
    /// The end of the [`INITIAL_NAME_SYNC_PERIOD`]; `None` until another host has appeared.
    initial_sync_end: Option<Instant>,
}

/// A container in a namespace that its host was not granted.
#[derive(Debug, Clone)]
pub(crate) struct OutOfScopeContainer {
    pub(crate) host: PeerName,
    pub(crate) addresses: Vec<IpAddr>,
    pub(crate) namespace: String,
}

/// A container as its host publishes it, before scopes are applied.
pub(super) struct PublishedContainer<'a> {
    pub(super) host: PeerName,
    pub(super) labels: &'a Labels,
    pub(super) addresses: &'a [IpAddr],
}

/// The period for which a scoped host has had a name.
#[derive(Debug)]
struct Tenure {
    since: Instant,
    /// The time at which the host was found to have given the name up. A host that is down or cut off keeps its names.
    given_up: Option<Instant>,
}

/// Each name of a scoped host with the start of its tenure, as passed on in a handover.
pub(crate) type HandedTenures = Vec<(String, PeerName, Moment)>;

/// A host's use of a DNS name, for a container or for a declared service.
struct NameUse<'a> {
    host: PeerName,
    name: String,
    /// The container's namespace; `None` if that is not known, and so in no scope.
    namespace: Option<&'a str>,
}

/// The rank of a host's claim to a name; the lowest wins. It is the start of the tenure, then whether the host is
/// another than this one. A host without a scope has `None`, the lowest of all.
type Seniority = Option<(Instant, bool)>;

impl Scoping {
    /// Finds the containers that are outside their scopes, and the names that are hidden or refused.
    pub(super) fn update(&mut self, containers: &[PublishedContainer<'_>], mesh: &Mesh, config: &Config, now: Instant) {
        if self.initial_sync_end.is_none() && !mesh.links().info().is_empty() {
            self.initial_sync_end = Some(now + INITIAL_NAME_SYNC_PERIOD);
        }

        self.outside.clear();
        let mut uses = Vec::new();
        let mut namespaces = BTreeMap::new();
        for &PublishedContainer { host, labels, addresses } in containers {
            let scope = mesh.scopes().of(host);
            let namespace = scope.map_or_else(|| namespace(labels), |scope| scope.namespace_of(Some(labels)));
            namespaces.extend(addresses.iter().map(|addr| ((host, *addr), namespace)));
            if scope.is_some_and(|scope| !scope.contains(namespace)) {
                self.outside.push(OutOfScopeContainer {
                    host,
                    addresses: addresses.to_vec(),
                    namespace: namespace.to_owned(),
                });
            } else if let Some(service) = labels.get(NAME_LABEL) {
                uses.push(NameUse { host, name: full_name(service, config), namespace: Some(namespace) });
            }
        }

        let records: Vec<&NameRecord> =
            if mesh.scopes().are_in_use() { mesh.names().unordered().collect() } else { Vec::new() };
        let mut hidden = BTreeSet::new();
        for record in &records {
            let host = record.origin;
            let scope = mesh.scopes().of(host);
            let namespace =
                namespaces.get(&(host, record.addr)).copied().or(scope.map(|scope| scope.namespace_of(None)));
            let is_outside = scope.zip(namespace).is_some_and(|(scope, namespace)| !scope.contains(namespace));
            if is_outside && config.is_rule_enabled(Rule::Scopes) {
                hidden.insert(NameRecord::clone(record));
            } else if docker::stays_in_scope(&record.name) {
                if scope != mesh.scopes().of(mesh.name()) {
                    hidden.insert(NameRecord::clone(record));
                }
            } else if scope.is_some() || record.addr != CLAIM_ADDRESS {
                uses.push(NameUse { host, name: record.name.to_string(), namespace });
            }
        }

        self.refused = if config.is_rule_enabled(Rule::ScopedNames) {
            self.find_refused(&uses, mesh, now)
        } else {
            BTreeSet::new()
        };
        if !self.refused.is_empty() {
            let refused =
                records.iter().filter(|record| self.refused.contains(&(record.origin, record.name.to_string())));
            hidden.extend(refused.map(|record| NameRecord::clone(record)));
        }
        self.hidden.update(Arc::new(hidden));
    }

    /// Returns the names that scoped hosts started to use after a container outside their scopes did. Of two that
    /// started together, neither gets the name.
    fn find_refused(&mut self, uses: &[NameUse<'_>], mesh: &Mesh, now: Instant) -> BTreeSet<(PeerName, String)> {
        let scopes = mesh.scopes();
        let scoped: Vec<&NameUse<'_>> = uses.iter().filter(|name_use| scopes.of(name_use.host).is_some()).collect();
        let mut earliest: BTreeMap<&str, BTreeMap<Option<&str>, Seniority>> =
            scoped.iter().map(|name_use| (name_use.name.as_str(), BTreeMap::new())).collect();
        self.update_tenures(&scoped, mesh, now);
        for name_use in uses {
            if let Some(by_namespace) = earliest.get_mut(name_use.name.as_str()) {
                let seniority = self.seniority(name_use, mesh);
                let known = by_namespace.entry(name_use.namespace).or_insert(seniority);
                *known = seniority.min(*known);
            }
        }

        let mut refused = BTreeSet::new();
        for name_use in scoped {
            let scope = scopes.of(name_use.host);
            let seniority = self.seniority(name_use, mesh);
            let mut rivals = earliest.get(name_use.name.as_str()).into_iter().flatten();
            let has_senior_rival = rivals.any(|(namespace, first)| {
                let is_in_scope = scope.zip(*namespace).is_some_and(|(scope, namespace)| scope.contains(namespace));
                !is_in_scope && *first <= seniority
            });
            if has_senior_rival {
                refused.insert((name_use.host, name_use.name.clone()));
            }
        }
        refused
    }

    fn update_tenures(&mut self, uses: &[&NameUse<'_>], mesh: &Mesh, now: Instant) {
        let mut before = std::mem::take(&mut self.tenures);
        let arrival = self.initial_sync_end.map_or(now, |end| end.max(now));
        for name_use in uses {
            let key = (name_use.name.clone(), name_use.host);
            let since = before.remove(&key).map_or(arrival, |tenure| tenure.since);
            self.tenures.entry(key).or_insert(Tenure { since, given_up: None });
        }
        for ((name, host), mut tenure) in before.into_iter().take(MAX_TENURES) {
            let is_up = host == mesh.name() || mesh.links().knows(host);
            tenure.given_up = if is_up { tenure.given_up.or(Some(now)) } else { None };
            if mesh.scopes().scoped.contains_key(&host) && tenure.given_up.is_none_or(|at| now < at + NAME_TENURE_GRACE)
            {
                self.tenures.insert((name, host), tenure);
            }
        }
    }

    /// Returns the tenures, which a successor needs to give each name to the same hosts.
    pub(crate) fn hand_over(&self, now: Instant) -> HandedTenures {
        self.tenures.iter().map(|((name, host), tenure)| (name.clone(), *host, Moment::of(tenure.since, now))).collect()
    }

    /// Restores the tenures of a predecessor. Call before the first [`Self::update`].
    pub(crate) fn resume(&mut self, handed: HandedTenures, now: Instant) {
        for (name, host, since) in handed {
            self.tenures.insert((name, host), Tenure { since: since.at(now), given_up: None });
        }
    }

    fn seniority(&self, name_use: &NameUse<'_>, mesh: &Mesh) -> Seniority {
        mesh.scopes().of(name_use.host)?;
        Some((self.tenures.get(&(name_use.name.clone(), name_use.host))?.since, name_use.host != mesh.name()))
    }

    /// Returns whether a container with these labels declares a service whose name is refused to its host.
    pub(super) fn refuses_service(&self, host: PeerName, labels: &Labels, config: &Config) -> bool {
        labels.get(NAME_LABEL).is_some_and(|service| self.refused.contains(&(host, full_name(service, config))))
    }

    /// Returns another host's container without the labels and addresses that scopes forbid; `None` if scopes do not
    /// affect it.
    pub(super) fn restrict(
        &self,
        host: PeerName,
        published: &PolicyContainer,
        mesh: &Mesh,
        config: &Config,
    ) -> Option<PolicyContainer> {
        let scope = mesh.scopes().of(host);
        let owners = mesh.macs().owners();
        // An address is taken if only other hosts own it, and the container's host or an owner is scoped.
        let is_taken = |addr: &IpAddr| {
            !owners.of(*addr).any(|owner| owner == Location::Peer(host))
                && owners
                    .of(*addr)
                    .any(|owner| scope.is_some() || owner.peer().is_some_and(|peer| owners.is_scoped(peer)))
        };
        if scope.is_none() && !published.addresses.iter().any(is_taken) {
            return None;
        }

        let mut container = published.clone();
        container.addresses.retain(|addr| !is_taken(addr));
        if let Some(scope) = scope
            && config.is_rule_enabled(Rule::Scopes)
        {
            container.labels = container.labels.and_then(|labels| scope.admit(labels));
        }
        if let Some(labels) = container.labels.as_mut().filter(|labels| self.refuses_service(host, labels, config)) {
            labels.remove(NAME_LABEL);
        }
        Some(container)
    }
}

impl OutOfScopeContainer {
    /// Returns the warning about the container, which is the same on all hosts.
    pub(crate) fn warning(&self, mesh: &Mesh) -> Problem {
        let host = mesh.display_names([self.host].into_iter()).concat();
        match mesh.scopes().scoped.get(&self.host) {
            None => host_unlisted(&host, mesh.claimed_nickname(self.host)),
            Some((scope, _)) => {
                let address = self.addresses.first().map(IpAddr::to_string).unwrap_or_default();
                outside_scope(&address, &host, &self.namespace, scope)
            }
        }
    }
}

/// Returns the DNS name of a declared service.
fn full_name(service: &str, config: &Config) -> String {
    config.parse_name(service).map_or_else(|_| service.to_owned(), |name| name.to_string())
}
