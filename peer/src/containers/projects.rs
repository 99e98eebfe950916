//! Tracks the DNS names of the Compose projects of this host's containers, so that the resolver keeps projects apart.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use weft_api::codes::Code;
use weft_api::monitoring::Problem;
use weft_api::project::{CLAIMS, Claim, project_of};
use weft_dns::{Client, Domain, Name, NameTable};
use weft_wire::Network;

use crate::endpoints::{Endpoints, Interface};
use crate::mesh::Mesh;

/// How long a project keeps its names after its last container is removed: long enough for Compose to recreate that.
const PROJECT_NAME_RETENTION: Duration = Duration::from_secs(60);
/// How long after a container appears its DNS queries may wait for its engine to report its labels. Resolvers give up
/// on a query after about as long.
const PROJECT_LABELS_TIMEOUT: Duration = Duration::from_secs(5);
/// The most claims that are remembered, which bounds the memory that other peers can make this one use.
const MAX_CLAIMS: usize = 65_536;
/// The most names, and projects for each name, that the warning about shared names lists.
const MAX_LISTED_IN_WARNING: usize = 8;

/// The Compose project of a local container, as far as it is known.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ProjectMembership {
    /// The container's engine has not reported its labels yet.
    Unknown,
    /// The container is in the project with this name.
    Project(String),
}

/// The claims of local containers' projects, including those that the name table has lost.
#[derive(Debug, Default)]
pub(super) struct Projects {
    /// The time at which the project of each claim was last seen.
    claims: BTreeMap<Claim, Instant>,
    /// The time at which each container without labels was first seen, by address.
    unknown: BTreeMap<IpAddr, Instant>,
}

impl Projects {
    /// Returns whether any claim or wait for labels can still expire.
    pub(super) fn is_active(&self) -> bool {
        !self.claims.is_empty() || !self.unknown.is_empty()
    }

    /// Updates the claims; returns the local containers as the resolver has to know them. A claim holds for as long as
    /// its project has any container.
    pub(super) fn update(
        &mut self,
        local: BTreeMap<IpAddr, ProjectMembership>,
        table: &NameTable,
        domain: &Domain,

        now: Instant,
    ) -> BTreeMap<IpAddr, Client> {
        let mut names_by_project: BTreeMap<String, BTreeSet<Name>> = BTreeMap::new();
        for membership in local.values() {
            if let ProjectMembership::Project(project) = membership {
                names_by_project.entry(project.clone()).or_default();
            }
        }

        let published =
            if local.is_empty() && self.claims.is_empty() { BTreeSet::new() } else { claims(table, domain) };
        let existing: BTreeSet<&String> =
            published.iter().map(|claim| &claim.project).chain(names_by_project.keys()).collect();
        self.claims.retain(|claim, last_seen| {
            if existing.contains(&claim.project) {
                *last_seen = now;
            }
            now.saturating_duration_since(*last_seen) < PROJECT_NAME_RETENTION
        });
        self.unknown.retain(|addr, _| local.get(addr) == Some(&ProjectMembership::Unknown));
        if local.is_empty() {
            return BTreeMap::new();
        }

        let mut all_claimed = BTreeSet::new();
        for claim in published {
            all_claimed.extend(claimed_name(&claim, domain));
            let is_local_project = names_by_project.contains_key(&claim.project);
            if is_local_project && self.claims.len() < MAX_CLAIMS {
                self.claims.insert(claim, now);
            }
        }
        for claim in self.claims.keys() {
            if let Some(names) = names_by_project.get_mut(&claim.project) {
                names.extend(claimed_name(claim, domain));
            }
        }

        let shared_names: BTreeMap<_, _> =
            names_by_project.into_iter().map(|(project, names)| (project, Arc::new(names))).collect();
        let all_claimed = Arc::new(all_claimed);
        let mut clients = BTreeMap::new();
        for (addr, membership) in local {
            match membership {
                ProjectMembership::Project(project) => {
                    if let Some(names) = shared_names.get(&project) {
                        clients.insert(addr, Client::Member { project, names: names.clone() });
                    }
                }
                ProjectMembership::Unknown => {
                    let first_seen = *self.unknown.entry(addr).or_insert(now);
                    if now.saturating_duration_since(first_seen) < PROJECT_LABELS_TIMEOUT {
                        clients.insert(addr, Client::Pending(all_claimed.clone()));
                    }
                }
            }
        }
        clients
    }
}

/// Returns the full DNS name that a claim is for, if that is valid.
fn claimed_name(claim: &Claim, domain: &Domain) -> Option<Name> {
    Name::new(&format!("{}.{domain}", claim.name), domain).ok()
}

/// Returns the warning about names by which a local container may reach any of several other projects. That can happen
/// only on the default network, which all projects share.
pub(crate) fn warning(endpoints: &Endpoints, mesh: &Mesh, domain: &Domain) -> Option<Problem> {
    let client_projects: BTreeSet<Option<String>> = endpoints
        .iter()
        .filter(|record| !record.labels.are_awaited() && record.interfaces.iter().any(Interface::is_on_default_network))
        .map(|record| record.labels.engine.as_ref().and_then(project_of))
        .collect();
    let bindings = mesh.macs().bindings().view();
    shared_names(mesh.names(), domain, &client_projects, |addr| bindings.holder(Network::DEFAULT, addr).is_some())
}

fn shared_names(
    table: &NameTable,
    domain: &Domain,
    client_projects: &BTreeSet<Option<String>>,
    is_on_default_network: impl Fn(IpAddr) -> bool,
) -> Option<Problem> {
    let mut projects: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    let claims = claims(table, domain);
    for claim in &claims {
        let qualified = Name::new(&claim.qualified(domain.as_str()), domain);
        let addresses = qualified.map(|name| table.lookup(&name)).unwrap_or_default();
        if addresses.into_iter().any(&is_on_default_network) {
            let claimants = projects.entry(claim.name.clone()).or_default();
            claimants.insert(claim.project.clone());
        }
    }

    projects.retain(|name, claimants| {
        let mut own_claims =
            client_projects.iter().map(|project| Some(Claim { project: project.clone()?, name: name.clone() }));
        claimants.len() > 1 && own_claims.any(|own| own.is_none_or(|own| !claims.contains(&own)))
    });

    let mut shared = Vec::new();
    for (name, claimants) in projects.into_iter().take(MAX_LISTED_IN_WARNING) {
        let listed: Vec<String> = claimants.into_iter().take(MAX_LISTED_IN_WARNING).collect();
        shared.push(format!("{name} ({})", listed.join(", ")));
    }
    if shared.is_empty() {
        return None;
    }
    let names = shared.join(", ");
    let domain = domain.as_str().trim_end_matches('.');
    let text = format!(
        "several Compose projects use one name: {names}. This host has other containers on the default network, which may reach any of them by it: use NAME.PROJECT.{domain} there, and give each project its own networks with `weft setup compose`"
    );
    Some(Problem::of_router(Code::SharedName, text))
}

/// Returns the claims in the name table.
fn claims(table: &NameTable, domain: &Domain) -> BTreeSet<Claim> {
    let Ok(zone) = Name::new(CLAIMS, domain) else {
        return BTreeSet::new();
    };
    table.records_under(&zone).filter_map(|record| Claim::parse(record.name.as_str(), domain.as_str())).collect()
}

#[cfg(test)]
mod tests {
    use weft_api::project::CLAIM_ADDRESS;
    use weft_dns::NameRecord;
    use weft_wire::PeerName;

    use super::*;

    const OTHER: PeerName = PeerName::from_bytes([2; 6]);
    const APP: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 32, 0, 1));

    fn domain() -> Domain {
        "weft.local".parse().unwrap()
    }

    /// Returns a name table in which another peer has these names.
    fn table(names: &[&str]) -> NameTable {
        let mut table = NameTable::new(PeerName::from_bytes([1; 6]));
        for name in names {
            let record = NameRecord {
                name: Name::new(&format!("{name}.weft.local"), &domain()).unwrap(),
                container: "c".to_owned(),
                origin: OTHER,
                addr: CLAIM_ADDRESS,
            };
            table.set(record).unwrap();
        }
        table
    }

    #[test]
    fn a_project_keeps_a_name_for_as_long_as_it_has_any_container() {
        let mut projects = Projects::default();
        let mut now = crate::Now::for_test().instant;
        let claims = ["test.db._compose", "prod.cache._compose"];
        for (runs_here, names, kept) in
            [(true, &claims[..], 1), (true, &[], 1), (false, &["test.app._compose"], 1), (false, &[], 0)]
        {
            let local = runs_here.then(|| (APP, ProjectMembership::Project("test".to_owned())));
            projects.update(local.into_iter().collect(), &table(names), &domain(), now);
            assert_eq!(projects.claims.len(), kept, "{names:?}");
            now += PROJECT_NAME_RETENTION * 10;
        }
    }

    #[test]
    fn a_container_without_labels_waits_for_them_only_at_first() {
        let mut projects = Projects::default();
        let start = crate::Now::for_test().instant;
        let mut waits = |after| {
            let local = [(APP, ProjectMembership::Unknown)].into();
            let clients = projects.update(local, &table(&["prod.db._compose"]), &domain(), start + after);
            matches!(clients.get(&APP), Some(Client::Pending(names)) if names.len() == 1)
        };
        assert!(waits(Duration::ZERO) && !waits(PROJECT_LABELS_TIMEOUT));
    }

    #[test]
    fn a_name_that_runs_in_two_projects_causes_a_warning() {
        let names = ["test.db._compose", "prod.db._compose", "db.prod", "db.test"];
        let stranger = [None].into();
        let member = [Some("test".to_owned())].into();
        assert_eq!(shared_names(&table(&names[..3]), &domain(), &stranger, |_| true), None);
        assert_eq!(shared_names(&table(&names), &domain(), &stranger, |_| false), None);
        assert_eq!(shared_names(&table(&names), &domain(), &member, |_| true), None);
        let warning = shared_names(&table(&names), &domain(), &stranger, |_| true).unwrap().to_string();
        assert!(warning.contains("db (prod, test)"), "{warning}");
    }
}
