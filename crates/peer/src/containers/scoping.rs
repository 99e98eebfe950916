//! What scopes leave of the containers and names that hosts publish.
//!
//! * A container outside its host's scope counts as one whose labels are unknown, and has no name.
//! * Names are the same in all namespaces, so a scoped host could take the clients of others by using theirs. It gets a
//!   name, for a container or for a declared service, only if all others that have it are in its scope or came later.
//! * No labels are attached to an address that a scoped host has taken over, nor by one to an address of another host.
//!
//! This host's own scope is applied to its labels in `endpoints`, and to its names here.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use weft_api::project::CLAIM_ADDRESS;
use weft_api::service::NAME_LABEL;
use weft_desired::policy::{Container, Labels, namespace};
use weft_dns::Record;
use weft_router::frames::macs::table::Location;
use weft_wire::PeerName;
use weft_wire::handover::Moment;

use crate::counted::Counted;
use crate::mesh::Mesh;
use crate::warning::Warning;
use crate::{Config, Rule};

/// For how long after the first other host appears, the order in which names arrive says nothing about their age.
const ARRIVAL_TIME: Duration = Duration::from_secs(3);
/// How long a host may be without a name, as when it replaces a container, and still count as having come first.
const TENURE_GRACE: Duration = Duration::from_secs(60);
/// The most tenures that are remembered beside those of names in use.
const MAX_TENURES: usize = 65_536;

/// The outcome of the last review.
#[derive(Debug, Default)]
pub(crate) struct Scoping {
    /// The records of names that do not count.
    pub(crate) hidden: Counted<Arc<BTreeSet<Record>>>,
    /// The containers that are outside their hosts' scopes.
    pub(crate) outside: Vec<Outside>,
    /// The names that scoped hosts do not get.
    pub(crate) refused: BTreeSet<(PeerName, String)>,
    tenures: BTreeMap<(String, PeerName), Tenure>,
    /// When the names that other hosts had at this one's start have arrived.
    arrived: Option<Instant>,
}

/// A container in a namespace that its host was not granted.
#[derive(Debug, Clone)]
pub(crate) struct Outside {
    pub(crate) host: PeerName,
    pub(crate) addresses: Vec<IpAddr>,
    pub(crate) namespace: String,
}

/// A container as its host describes it.
pub(super) struct Described<'a> {
    pub(super) host: PeerName,
    pub(super) labels: &'a Labels,
    pub(super) addresses: &'a [IpAddr],
}

/// For how long a scoped host has had a name.
#[derive(Debug)]
struct Tenure {
    since: Instant,
    /// When it was found to have given the name up. A host that is down or cut off has not.
    given_up: Option<Instant>,
}

/// Since when each scoped host has had each of its names, for a successor.
pub(crate) type HandedTenures = Vec<(String, PeerName, Moment)>;

/// One use of a name.
struct Use<'a> {
    host: PeerName,
    name: String,
    /// `None` if it is not known, and so in no scope.
    namespace: Option<&'a str>,
}

/// When a scoped host came with a name, and whether it is another than this one; `None`, the earliest, without a scope.
type Seniority = Option<(Instant, bool)>;

impl Scoping {
    /// Finds the containers that are outside their scopes, and the names that do not count.
    pub(super) fn review(&mut self, containers: &[Described<'_>], mesh: &Mesh, config: &Config, now: Instant) {
        if self.arrived.is_none() && !mesh.links().info().is_empty() {
            self.arrived = Some(now + ARRIVAL_TIME);
        }
        self.outside.clear();
        let mut uses = Vec::new();
        let mut namespaces = BTreeMap::new();
        for &Described { host, labels, addresses } in containers {
            let scope = mesh.scopes().of(host);
            let namespace = scope.map_or_else(|| namespace(labels), |scope| scope.namespace_of(Some(labels)));
            namespaces.extend(addresses.iter().map(|addr| ((host, *addr), namespace)));
            if scope.is_some_and(|scope| !scope.contains(namespace)) {
                self.outside.push(Outside { host, addresses: addresses.to_vec(), namespace: namespace.to_owned() });
            } else if let Some(service) = labels.get(NAME_LABEL) {
                uses.push(Use { host, name: full_name(service, config), namespace: Some(namespace) });
            }
        }

        let records: Vec<&Record> =
            if mesh.scopes().are_in_use() { mesh.names().unordered().collect() } else { Vec::new() };
        let mut hidden = BTreeSet::new();
        for record in &records {
            let (host, scope) = (record.origin, mesh.scopes().of(record.origin));
            let namespace =
                namespaces.get(&(host, record.addr)).copied().or(scope.map(|scope| scope.namespace_of(None)));
            let is_outside = scope.zip(namespace).is_some_and(|(scope, namespace)| !scope.contains(namespace));
            if is_outside && config.keeps(Rule::Scopes) {
                hidden.insert(Record::clone(record));
            } else if scope.is_some() || record.addr != CLAIM_ADDRESS {
                uses.push(Use { host, name: record.name.to_string(), namespace });
            }
        }
        self.refused =
            if config.keeps(Rule::ScopedNames) { self.find_refused(&uses, mesh, now) } else { BTreeSet::new() };
        if !self.refused.is_empty() {
            let refused =
                records.iter().filter(|record| self.refused.contains(&(record.origin, record.name.to_string())));
            hidden.extend(refused.map(|record| Record::clone(record)));
        }
        self.hidden.update(Arc::new(hidden));
    }

    /// The names that scoped hosts use after others outside their scopes. Of two that came together, neither gets it.
    fn find_refused(&mut self, uses: &[Use<'_>], mesh: &Mesh, now: Instant) -> BTreeSet<(PeerName, String)> {
        let scopes = mesh.scopes();
        let scoped: Vec<&Use<'_>> = uses.iter().filter(|one| scopes.of(one.host).is_some()).collect();
        let mut earliest: BTreeMap<&str, BTreeMap<Option<&str>, Seniority>> =
            scoped.iter().map(|one| (one.name.as_str(), BTreeMap::new())).collect();
        self.update_tenures(&scoped, mesh, now);
        for one in uses {
            if let Some(by_namespace) = earliest.get_mut(one.name.as_str()) {
                let seniority = self.seniority(one, mesh);
                let known = by_namespace.entry(one.namespace).or_insert(seniority);
                *known = seniority.min(*known);
            }
        }
        let refused = scoped.into_iter().filter(|one| {
            let is_in_scope = |namespace| scopes.of(one.host).is_some_and(|scope| scope.contains(namespace));
            let mut rivals = earliest.get(one.name.as_str()).into_iter().flatten();
            rivals.any(|(namespace, first)| !namespace.is_some_and(is_in_scope) && *first <= self.seniority(one, mesh))
        });
        refused.map(|one| (one.host, one.name.clone())).collect()
    }

    fn update_tenures(&mut self, uses: &[&Use<'_>], mesh: &Mesh, now: Instant) {
        let mut before = std::mem::take(&mut self.tenures);
        let arrival = self.arrived.map_or(now, |arrived| arrived.max(now));
        for one in uses {
            let key = (one.name.clone(), one.host);
            let since = before.remove(&key).map_or(arrival, |tenure| tenure.since);
            self.tenures.entry(key).or_insert(Tenure { since, given_up: None });
        }
        for ((name, host), mut tenure) in before.into_iter().take(MAX_TENURES) {
            let is_up = host == mesh.name() || mesh.links().knows(host);
            tenure.given_up = is_up.then(|| tenure.given_up.unwrap_or(now));
            if mesh.scopes().scoped.contains_key(&host) && tenure.given_up.is_none_or(|at| now < at + TENURE_GRACE) {
                self.tenures.insert((name, host), tenure);
            }
        }
    }

    /// What a successor needs to give each name to the same hosts.
    pub(crate) fn hand_over(&self, now: Instant) -> HandedTenures {
        let tenures = self.tenures.iter();
        tenures.map(|((name, host), tenure)| (name.clone(), *host, Moment::of(tenure.since, now))).collect()
    }

    /// Takes over from a predecessor, before the first review.
    pub(crate) fn resume(&mut self, handed: HandedTenures, now: Instant) {
        for (name, host, since) in handed {
            self.tenures.insert((name, host), Tenure { since: since.at(now), given_up: None });
        }
    }

    fn seniority(&self, one: &Use<'_>, mesh: &Mesh) -> Seniority {
        mesh.scopes().of(one.host)?;
        Some((self.tenures.get(&(one.name.clone(), one.host))?.since, one.host != mesh.name()))
    }

    /// Whether a container with these labels declares a service whose name its host does not get.
    pub(super) fn refuses_service(&self, host: PeerName, labels: &Labels, config: &Config) -> bool {
        labels.get(NAME_LABEL).is_some_and(|service| self.refused.contains(&(host, full_name(service, config))))
    }

    /// A container of another host as it counts here; `None` if that is as its host describes it.
    pub(super) fn restrict(
        &self,
        host: PeerName,
        described: &Container,
        mesh: &Mesh,
        config: &Config,
    ) -> Option<Container> {
        let (scope, owners) = (mesh.scopes().of(host), mesh.macs().owners());
        let is_taken = |addr: &IpAddr| {
            let is_scoped = |owner: Location| owner.peer().is_some_and(|owner| owners.is_scoped(owner));
            !owners.of(*addr).any(|owner| owner == Location::Peer(host))
                && owners.of(*addr).any(|owner| scope.is_some() || is_scoped(owner))
        };
        if scope.is_none() && !described.addresses.iter().any(is_taken) {
            return None;
        }
        let mut container = described.clone();
        container.addresses.retain(|addr| !is_taken(addr));
        if let Some(scope) = scope.filter(|_| config.keeps(Rule::Scopes)) {
            container.labels = container.labels.and_then(|labels| scope.admit(labels));
        }
        if let Some(labels) = container.labels.as_mut().filter(|labels| self.refuses_service(host, labels, config)) {
            labels.remove(NAME_LABEL);
        }
        Some(container)
    }
}

impl Outside {
    /// The warning about it, which is the same on all hosts.
    pub(crate) fn warning(&self, mesh: &Mesh) -> Warning {
        let host = mesh.display_names([self.host].into_iter()).concat();
        match mesh.scopes().scoped.get(&self.host) {
            None => Warning::HostUnlisted { host, nickname: mesh.claimed_nickname(self.host).to_owned() },
            Some((scope, _)) => Warning::OutsideScope {
                address: self.addresses.first().map(IpAddr::to_string).unwrap_or_default(),
                host,
                namespace: self.namespace.clone(),
                scope: scope.to_string(),
            },
        }
    }
}

/// The name by which a declared service is found.
fn full_name(service: &str, config: &Config) -> String {
    config.parse_name(service).map_or_else(|_| service.to_owned(), |name| name.to_string())
}
