//! Remembers on which hosts each Compose service with data lives, and keeps clients from all its other copies.
//!
//! ```text
//!   Docker's containers ──▶ this host's claims ─┬─▶ the homes ──▶ closed here: no names, no frames
//!   gossip ──────────────▶ the others' claims ──┘
//! ```
//!
//! `claim` has the rule that picks the homes, and `records` spreads the claims. `containers::fence` closes the copies.
//!
//! Invariant: a claim outlasts its containers and its host. Only a take or the removal of its storage ends a home.

mod claim;
mod records;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use weft_api::compose::Hosts;
use weft_api::home::{self as api, CopiesReport, DataCopy, LocalCopy, Role};
use weft_api::policy::NAMESPACE_LABEL;
use weft_rules::policy::{Labels, namespace};
use weft_wire::{MacAddr, PeerName};

use self::claim::{Claim, Claims, State, Take};
use self::records::{ClaimRecord, MAX_CLAIMS_OF_HOST, ServiceId, Table};
use crate::counted::Counted;
use crate::mesh::Mesh;
use crate::published::Published;
use crate::{Failure, Now};

/// The time for which a new home accepts no connection, so that a rival's claim arrives first, or the former home
/// closes. It is twice the time that gossip takes.
const SETTLING_TIME: Duration = Duration::from_millis(600);

/// The claims of all hosts, and this host's copies.
#[derive(Debug, Default)]
pub(crate) struct Homes {
    table: Counted<Table>,
    /// The claims that are in gossip. The table keeps them when their publisher is gone.
    pub(crate) published: Published<ClaimRecord>,
    /// Docker's last report; `None` before the first.
    report: Counted<Option<CopiesReport>>,
    /// True until the copies have been claimed that an earlier release has served without a claim.
    is_inheriting: bool,
    /// The services whose home has just come here, each with the end of its [`SETTLING_TIME`].
    settling: Counted<BTreeMap<ServiceId, Instant>>,
    /// The local copies that get no clients.
    withheld: Counted<Vec<(LocalCopy, Access)>>,
}

/// The part of the history that [`Homes`] saves.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SavedHomes {
    claims: Vec<ClaimRecord>,
    /// The last report, by which a copy is closed while Docker starts it and answers no questions.
    report: Option<CopiesReport>,
}

/// The way in which a local copy is kept from clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    /// The copy may be the home, and accepts connections once that is certain.
    Held,
    /// The copy is not the home.
    Closed,
}

/// What the rest of the peer knows when the claims are updated.
pub(crate) struct Context<'a, F> {
    /// True once this run has heard from a neighbour, or has waited for one.
    pub(crate) knows_others: bool,
    /// Returns the hosts that run a service with data, by its project and its name.
    pub(crate) hosts_running: F,
    pub(crate) mesh: &'a mut Mesh,
}

impl Homes {
    /// Restores the claims of the last run, which `had_names` for its containers.
    pub(crate) fn new(saved: Option<SavedHomes>, had_names: bool) -> Self {
        let SavedHomes { claims, report } = saved.unwrap_or_default();
        Self {
            table: Counted::new(records::table(&claims)),
            // A host that has containers of a project has names for them, even while they are stopped.
            is_inheriting: report.is_none() && had_names,
            report: Counted::new(report),
            ..Self::default()
        }
    }

    /// Returns what has to be saved; `None` if there is nothing.
    pub(crate) fn saved(&self) -> Option<SavedHomes> {
        let report = if self.is_inheriting { None } else { self.report.clone() };
        let saved = SavedHomes { claims: records::records(&self.table).collect(), report };
        (saved != SavedHomes::default()).then_some(saved)
    }

    /// Counts the changes of all that [`Self::update`] reads here.
    pub(crate) fn input_changes(&self) -> u64 {
        self.table.changes() + self.report.changes() + self.published.remote_changes() + self.settling.changes()
    }

    /// Counts the changes of what is saved, and of the copies that get no clients.
    pub(crate) fn changes(&self) -> u64 {
        self.table.changes() + self.report.changes() + self.withheld.changes() + u64::from(!self.is_inheriting)
    }

    pub(crate) fn claim_changes(&self) -> u64 {
        self.table.changes()
    }

    /// Replaces Docker's report.
    pub(crate) fn set_report(&mut self, mut report: CopiesReport) {
        report.copies.truncate(MAX_CLAIMS_OF_HOST);
        self.report.update(Some(report));
    }

    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        self.settling.values().min().copied()
    }

    pub(crate) fn handle_timeout(&mut self, now: Instant) {
        if self.poll_timeout().is_some_and(|due| due <= now) {
            self.settling.retain(|_, until| now < *until);
        }
    }

    /// Makes this host the home of a service, in place of all hosts that its placement does not name. Returns whether
    /// that changes the homes.
    pub(crate) fn take(&mut self, request: &api::Take, mesh: &Mesh, now: Now) -> Result<bool, Failure> {
        let us = mesh.name();
        let id = self.find(request, mesh)?;
        let claims = self.table.entry(id.clone()).or_default();
        let homes = claims.homes();
        let time = claims.next_time(now);
        let beside = fellows(&request.placed_on, claims, mesh);
        let mut kept = &homes & &beside;
        kept.insert(us);
        let take = Some(Take { time, kept });
        let before = claims.of(us).cloned().unwrap_or_default();
        claims.merge(us, &Claim { since: time, changed: time, state: State::Standing, beside, take, ..before });
        let has_moved = claims.homes() != homes;
        if !homes.contains(&us) {
            self.settle(id, mesh, now);
        }
        Ok(has_moved)
    }

    /// Finds the service that a take is about: that of the local copy, or else one that this host may claim.
    fn find(&self, request: &api::Take, mesh: &Mesh) -> Result<ServiceId, Failure> {
        let api::Take { project, service, .. } = request;
        let local = self.copies().filter_map(|copy| id_of(copy, mesh));
        let scope = mesh.scopes().of(mesh.name());
        let mut recorded = Vec::from_iter(self.table.iter());
        recorded.retain(|(id, _)| scope.is_none_or(|scope| scope.contains(&id.namespace)));
        // A host with a scope may have a service of the same name, in a namespace of its own.
        recorded.sort_by_key(|(_, claims)| claims.0.keys().all(|host| mesh.scopes().of(*host) != scope));
        let mut all = local.chain(recorded.into_iter().map(|(id, _)| id.clone()));
        all.find(|id| id.project == *project && id.service == *service).ok_or_else(|| {
            Failure::missing(format!(
                "the project {project} has no service {service} with data that this host may take"
            ))
            .hint("the first host that starts a service becomes its home without this command")
        })
    }

    /// Merges the claims of other hosts, brings this host's up to date, and publishes them.
    pub(crate) fn update(&mut self, context: Context<'_, impl Fn(&str, &str) -> Vec<PeerName>>, now: Now) {
        let Context { knows_others, hosts_running, mesh } = context;
        let us = mesh.name();
        let mut table = self.table.clone();
        self.published.merge_into(&mut table, mesh, now);

        let copies: BTreeMap<ServiceId, LocalCopy> =
            self.copies().filter_map(|copy| Some((id_of(copy, mesh)?, copy.clone()))).collect();
        if knows_others && self.report.is_some() {
            for (id, copy) in &copies {
                if table.get(id).is_some_and(|claims| claims.of(us).is_some()) || copy.is_plain && is_full(&table, us) {
                    continue;
                }
                let mut rivals = hosts_running(&id.project, &id.service);
                rivals
                    .retain(|host| *host != us && mesh.scopes().of(*host).is_none() && !has_claimed(&table, id, *host));
                rivals.extend(other_homes_of_storage(&table, id, copy, us));
                let is_inherited = self.is_inheriting && copy.is_running;
                claim(table.entry(id.clone()).or_default(), copy, is_inherited, &rivals, mesh, now);
                if !is_inherited {
                    self.settle(id.clone(), mesh, now);
                }
            }
            self.is_inheriting = false;
        }
        for (id, claims) in &mut table {
            self.revise(claims, copies.get(id), mesh, now);
        }

        let withheld = copies.into_iter().filter(|(_, copy)| !copy.is_plain).filter_map(|(id, copy)| {
            let access = match table.get(&id).filter(|claims| claims.of(us).is_some()) {
                Some(claims) if !claims.homes().contains(&us) => Access::Closed,
                Some(_) if self.settling.contains_key(&id) => Access::Held,
                None if !self.is_inheriting => Access::Held,
                Some(_) | None => return None,
            };
            Some((copy, access))
        });
        self.withheld.update(withheld.collect());
        self.published.publish(&table, mesh, now.instant);
        self.table.update(table);
    }

    /// Makes this host's claim to a service say what has become of its copy.
    fn revise(&self, claims: &mut Claims, copy: Option<&LocalCopy>, mesh: &Mesh, now: Now) {
        let us = mesh.name();
        let Some(before) = claims.of(us).cloned() else {
            return;
        };
        let mut claim = Claim { nickname: mesh.nickname(us).to_owned(), ..before.clone() };
        if let Some(copy) = copy {
            claim.storage.clone_from(&copy.storage);
            claim.has_run |= copy.has_run;
            claim.is_plain = copy.is_plain;
            // Files that no longer name a fellow take the home from nobody.
            if claim.state == State::Refused {
                claim.beside.clear();
            }
            claim.beside.extend(fellows(&copy.placed_on, claims, mesh));
        }
        claims.0.insert(us, claim.clone());

        let time = claims.next_time(now);
        let is_removed = self.report.as_ref().is_some_and(|report| claim.storage.is_subset(&report.removed));
        if copy.is_none() && is_removed && !claim.storage.is_empty() {
            claim = Claim { since: claim.since, state: State::Ended, take: claim.take, ..Claim::default() };
        } else if !claims.homes().contains(&us) {
            claim.state = State::Refused;
        } else if claim.state == State::Refused {
            // The claim queues behind the present homes, whose files may not name this host yet.
            claim = Claim { since: time, state: State::Standing, ..claim };
        }
        if claim != before {
            claim.changed = time;
        }
        claims.0.insert(us, claim);
    }

    fn settle(&mut self, id: ServiceId, mesh: &Mesh, now: Now) {
        if !mesh.reachable().is_empty() {
            self.settling.insert(id, now.instant + SETTLING_TIME);
        }
    }

    fn copies(&self) -> impl Iterator<Item = &LocalCopy> {
        self.report.iter().flat_map(|report| &report.copies)
    }

    /// Returns whether this host has a copy of a service, and knows whether that is the home.
    pub(crate) fn has_copy(&self, project: &str, service: &str) -> bool {
        let is_held =
            self.withheld.iter().any(|(copy, access)| *access == Access::Held && copy.is_of(project, service));
        !is_held && self.copies().any(|copy| copy.is_of(project, service))
    }

    /// Returns the local copies that get no clients.
    pub(crate) fn withheld(&self) -> &[(LocalCopy, Access)] {
        &self.withheld
    }

    /// Returns the local copies that are not the homes of their services.
    pub(crate) fn closed(&self) -> impl Iterator<Item = &LocalCopy> {
        self.withheld.iter().filter(|(_, access)| *access == Access::Closed).map(|(copy, _)| copy)
    }

    /// Returns the hosts that may still serve a copy, because they have not heard of its home.
    pub(crate) fn unaware(&self) -> impl Iterator<Item = PeerName> {
        self.table.values().flat_map(Claims::unaware)
    }

    /// Returns the MACs of all containers that ran at Docker's last report.
    pub(crate) fn macs(&self) -> impl Iterator<Item = &MacAddr> {
        self.report.iter().flat_map(|report| &report.macs)
    }

    /// Returns the data of all hosts, sorted by project, service and host.
    pub(crate) fn list(&self, mesh: &Mesh) -> Vec<DataCopy> {
        let mut all = Vec::new();
        for (id, claims) in self.table.iter() {
            for (host, claim, role) in claims.with_roles() {
                let mut copy = DataCopy::default();
                copy.project.clone_from(&id.project);
                copy.service.clone_from(&id.service);
                nickname(host, claim, mesh).clone_into(&mut copy.host);
                copy.role = role;
                copy.storage.clone_from(&claim.storage);
                copy.has_run = claim.has_run;
                copy.is_plain = claim.is_plain;
                copy.is_local = host == mesh.name();
                copy.scoped = mesh.scopes().scoped.contains_key(&host);
                all.push(copy);
            }
        }
        all.sort_by(|a, b| (&a.project, &a.service, &a.host).cmp(&(&b.project, &b.service, &b.host)));
        all
    }
}

/// Makes this host's claim for a new copy. The `rivals` have the data without a claim to this service: they run an
/// earlier release, or know the storage by another service.
fn claim(claims: &mut Claims, copy: &LocalCopy, is_inherited: bool, rivals: &[PeerName], mesh: &Mesh, now: Now) {
    let time = claims.next_time(now);
    let beside = fellows(&copy.placed_on, claims, mesh);
    let is_second = !is_inherited && rivals.iter().any(|host| !beside.contains(host));
    let state = if is_second { State::Refused } else { State::Standing };
    claims.merge(mesh.name(), &Claim { since: time, changed: time, state, is_inherited, beside, ..Claim::default() });
}

/// Returns the homes of the project's other services that have some of a copy's storage, as a service has before it is
/// renamed; none if this host is one of them.
fn other_homes_of_storage(table: &Table, id: &ServiceId, copy: &LocalCopy, us: PeerName) -> BTreeSet<PeerName> {
    let siblings = table.iter().filter(|(other, _)| other.project == id.project && other.namespace == id.namespace);
    let claims = siblings.filter(|(other, _)| *other != id).flat_map(|(_, claims)| claims.with_roles());
    let sharing = claims.filter(|(_, claim, role)| *role == Role::Home && !claim.storage.is_disjoint(&copy.storage));
    let homes = BTreeSet::from_iter(sharing.map(|(host, ..)| host));
    if homes.contains(&us) { BTreeSet::new() } else { homes }
}

/// Returns whether a host has used up the claims for projects on Docker alone, which leaves as many for all others.
fn is_full(table: &Table, host: PeerName) -> bool {
    table.values().filter(|claims| claims.0.contains_key(&host)).count() >= MAX_CLAIMS_OF_HOST / 2
}

/// Returns whether a host has a claim to a service of this name, in any namespace.
fn has_claimed(table: &Table, id: &ServiceId, host: PeerName) -> bool {
    let mut namesakes = table.iter().filter(|(other, _)| other.project == id.project && other.service == id.service);
    namesakes.any(|(_, claims)| claims.0.contains_key(&host))
}

/// Returns the other hosts of a placement that names this host. A host with the same name as this one is none of them.
fn fellows(placed_on: &Hosts, claims: &Claims, mesh: &Mesh) -> BTreeSet<PeerName> {
    let own = mesh.nickname(mesh.name()).to_lowercase();
    if placed_on.len() < 2 || !placed_on.contains(&own) {
        return BTreeSet::new();
    }
    let mut hosts = mesh.nicknames();
    hosts.extend(claims.0.iter().map(|(host, claim)| (*host, nickname(*host, claim, mesh).to_owned())));
    hosts.retain(|_, name| name.to_lowercase() != own && placed_on.contains(&name.to_lowercase()));
    hosts.into_keys().collect()
}

/// Returns the present nickname of a claim's host, or else the last one.
fn nickname<'a>(host: PeerName, claim: &'a Claim, mesh: &'a Mesh) -> &'a str {
    match mesh.nickname(host) {
        "" => &claim.nickname,
        present => present,
    }
}

/// Returns the service of a local copy; `None` if it is outside this host's scope, and so has no name anyway.
fn id_of(copy: &LocalCopy, mesh: &Mesh) -> Option<ServiceId> {
    let mut labels: Labels = copy.namespace.iter().map(|name| (NAMESPACE_LABEL.to_owned(), name.clone())).collect();
    if let Some(scope) = mesh.scopes().of(mesh.name()) {
        labels = scope.admit(labels)?;
    }
    let namespace = namespace(&labels).to_owned();
    Some(ServiceId { project: copy.project.clone(), service: copy.service.clone(), namespace })
}
