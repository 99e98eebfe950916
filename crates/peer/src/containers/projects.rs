//! Which names the Compose projects of this host's containers have, so that the resolver keeps projects apart.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use weft_api::project::{CLAIMS, Claim};
use weft_dns::{Client, Domain, Name, NameTable};
use weft_wire::PeerName;

use crate::warning::Warning;

/// How long a project keeps a name after its container is removed, which may be to create it anew.
const CLAIM_LINGER: Duration = Duration::from_secs(60);
/// How long after a container appears its queries may wait for its engine to report its labels.
const LABELS_TIMEOUT: Duration = Duration::from_secs(5);
/// How many claims are remembered.
const MAX_CLAIMS: usize = 65_536;
/// How many names a warning lists.
const MAX_LISTED: usize = 8;

/// What is known of a local container's project.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Membership {
    /// Its engine has not reported its labels yet.
    Unknown,
    /// It is in this project.
    Project(String),
}

/// The claims of local containers' projects, including those that the name table has lost.
#[derive(Debug, Default)]
pub(super) struct Projects {
    /// Each claim with its origin, and when it last held.
    claims: BTreeMap<(Claim, PeerName), Instant>,
    /// Since when the containers at these addresses have been without labels.
    unknown: BTreeMap<IpAddr, Instant>,
}

impl Projects {
    /// Whether anything here can expire.
    pub(super) fn is_active(&self) -> bool {
        !self.claims.is_empty() || !self.unknown.is_empty()
    }

    /// Updates the claims; returns the local containers as the resolver has to know them. The claims of a peer that is
    /// not reachable hold for as long as their project has containers here.
    pub(super) fn update(
        &mut self,
        local: BTreeMap<IpAddr, Membership>,
        (table, domain): (&NameTable, &Domain),
        is_reachable: impl Fn(PeerName) -> bool,
        now: Instant,
    ) -> BTreeMap<IpAddr, Client> {
        let is_local = |claim: &Claim| {
            let mut all = local.values();
            all.any(|of| matches!(of, Membership::Project(project) if *project == claim.project))
        };
        self.claims.retain(|(claim, origin), held| {
            if !is_reachable(*origin) && is_local(claim) {
                *held = now;
            }
            now.saturating_duration_since(*held) < CLAIM_LINGER
        });
        self.unknown.retain(|addr, _| local.get(addr) == Some(&Membership::Unknown));
        if local.is_empty() {
            return BTreeMap::new();
        }
        let name = |claim: &Claim| Name::new(&format!("{}.{domain}", claim.name), domain).ok();
        let mut names: BTreeMap<String, BTreeSet<Name>> = BTreeMap::new();
        for membership in local.values() {
            if let Membership::Project(project) = membership {
                names.entry(project.clone()).or_default();
            }
        }
        let mut of_any = BTreeSet::new();
        for (claim, origin) in claims(table, domain) {
            of_any.extend(name(&claim));
            let is_wanted = names.contains_key(&claim.project);
            let key = (claim, origin);
            if is_wanted && (self.claims.len() < MAX_CLAIMS || self.claims.contains_key(&key)) {
                self.claims.insert(key, now);
            }
        }
        for (claim, _) in self.claims.keys() {
            if let Some(names) = names.get_mut(&claim.project) {
                names.extend(name(claim));
            }
        }
        let names = names.into_iter().map(|(of, names)| (of, Arc::new(names)));
        let (names, of_any): (BTreeMap<_, _>, _) = (names.collect(), Arc::new(of_any));
        let client = |(addr, membership)| match membership {
            Membership::Project(project) => {
                let names = names.get(&project)?.clone();
                Some((addr, Client::Member { project, names }))
            }
            Membership::Unknown => {
                let since = *self.unknown.entry(addr).or_insert(now);
                let is_new = now.saturating_duration_since(since) < LABELS_TIMEOUT;
                is_new.then(|| (addr, Client::Pending(of_any.clone())))
            }
        };
        local.into_iter().filter_map(client).collect()
    }
}

/// The warning about names that running containers of several projects have, if there are any.
pub(crate) fn warning(table: &NameTable, domain: &Domain) -> Option<Warning> {
    let mut projects: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for (claim, _) in claims(table, domain) {
        let qualified = Name::new(&claim.qualified(domain.as_str()), domain);
        if qualified.is_ok_and(|name| !table.lookup(&name).is_empty()) {
            let claimants = projects.entry(claim.name).or_default();
            claimants.insert(claim.project);
        }
    }
    let shared = projects.into_iter().filter(|(_, all)| all.len() > 1);
    let shared = shared.take(MAX_LISTED).map(|(name, projects)| {
        let projects: Vec<String> = projects.into_iter().take(MAX_LISTED).collect();
        format!("{name} ({})", projects.join(", "))
    });
    let shared = shared.collect::<Vec<_>>().join(", ");
    (!shared.is_empty())
        .then(|| Warning::SharedName { names: shared, domain: domain.as_str().trim_end_matches('.').to_owned() })
}

/// The claims in the name table, each with the peer that publishes it.
fn claims(table: &NameTable, domain: &Domain) -> Vec<(Claim, PeerName)> {
    let Ok(zone) = Name::new(CLAIMS, domain) else {
        return Vec::new();
    };
    let claims = table.records_under(&zone).filter_map(|record| {
        let claim = Claim::parse(record.name.as_str(), domain.as_str())?;
        Some((claim, record.origin))
    });
    claims.collect()
}

#[cfg(test)]
mod tests {
    use weft_api::project::CLAIM_ADDRESS;
    use weft_dns::Record;

    use super::*;

    const OTHER: PeerName = PeerName::from_bytes([2; 6]);
    const APP: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 32, 0, 1));

    fn domain() -> Domain {
        "weft.local".parse().unwrap()
    }

    /// A table in which another peer has these names.
    fn table(names: &[&str]) -> NameTable {
        let mut table = NameTable::new(PeerName::from_bytes([1; 6]));
        for name in names {
            let record = Record {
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
    fn a_project_keeps_a_name_over_recreation_and_while_its_host_is_away() {
        let (mut projects, start) = (Projects::default(), crate::Now::for_test().instant);
        let mut count = |names: &[&str], is_reachable: bool, after: Duration| {
            let local = [(APP, Membership::Project("test".to_owned()))].into();
            let names = (&table(names), &domain());
            match &projects.update(local, names, |_| is_reachable, start + after)[&APP] {
                Client::Member { names, .. } => names.len(),
                Client::Pending(_) => panic!("its project is known"),
            }
        };
        let claims = ["test.db._compose", "prod.cache._compose"];
        assert_eq!(count(&claims, true, Duration::ZERO), 1);
        assert_eq!(count(&[], true, CLAIM_LINGER / 2), 1);
        assert_eq!(count(&[], false, CLAIM_LINGER * 10), 1);
        assert_eq!(count(&[], true, CLAIM_LINGER * 11), 0);
    }

    #[test]
    fn a_container_without_labels_waits_for_them_only_at_first() {
        let (mut projects, start) = (Projects::default(), crate::Now::for_test().instant);
        let mut waits = |after| {
            let local = [(APP, Membership::Unknown)].into();
            let names = (&table(&["prod.db._compose"]), &domain());
            let clients = projects.update(local, names, |_| true, start + after);
            matches!(clients.get(&APP), Some(Client::Pending(names)) if names.len() == 1)
        };
        assert!(waits(Duration::ZERO) && !waits(LABELS_TIMEOUT));
    }

    #[test]
    fn a_name_is_warned_of_while_two_projects_run_it() {
        let names = ["test.db._compose", "prod.db._compose", "db.prod", "db.test"];
        assert_eq!(warning(&table(&names[..3]), &domain()), None);
        let warning = warning(&table(&names), &domain()).unwrap().to_string();
        assert!(warning.contains("db (prod, test)"), "{warning}");
    }
}
