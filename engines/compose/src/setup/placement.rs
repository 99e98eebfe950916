//! Decides where each service runs: by `--place`, else by a constraint, else beside those that it shares something with.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use anyhow::{Context, bail, ensure};
use weft_api::compose::{Hosts, Placement};
use weft_docker::compose_folder::is_in_host_names;
use weft_terminal::output::joined;

use super::project::Project;
use super::storage::{Storage, Tie};

/// The name that stands for all hosts that the placement does not name. No host can have it.
pub(super) const OTHER_HOSTS: &str = "+other";
/// The most shared things that a message names.
const MAX_NAMED: usize = 3;

/// The value of `--place`.
#[derive(Debug, Clone)]
pub struct Place {
    pub(super) service: String,
    /// The service's hosts; none to take its placement back.
    pub(super) hosts: Hosts,
}

impl Place {
    pub(super) fn parse(text: &str) -> anyhow::Result<Self> {
        let (service, hosts) = text.split_once('=').context("expected SERVICE=HOSTS, as in web=node01,node02")?;
        let hosts = hosts.split(',').map(str::trim).filter(|host| !host.is_empty()).map(host_name);
        Ok(Self { service: service.trim().to_owned(), hosts: hosts.collect::<Result<_, _>>()? })
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "--place {}={}", self.service, joined(&self.hosts, ","))
    }
}

fn host_name(text: &str) -> anyhow::Result<String> {
    ensure!(
        !text.is_empty() && text.chars().all(is_in_host_names),
        "{text:?} cannot be a host: use its name in `weft host list`, which needs letters, digits, `-`, `_` and `.` only"
    );
    Ok(text.to_ascii_lowercase())
}

/// Returns the placement that follows from the `recorded` one, these changes and the project's files.
pub(super) fn decide(project: &Project, recorded: Placement, changes: &[Place]) -> anyhow::Result<Placement> {
    let mut placement = Placement::default();
    placement.given = recorded.given;
    placement.shared = recorded.shared;
    placement.given.retain(|service, _| changes.iter().all(|change| change.service != *service));
    for Place { service, hosts } in changes.iter().filter(|change| !change.hosts.is_empty()) {
        ensure!(
            project.services.contains_key(service),
            "the project has no service {service}, but only {}",
            joined(project.services.keys(), ", ")
        );
        placement.given.entry(service.clone()).or_default().extend(hosts.clone());
    }
    // A service may have been renamed, and would then run everywhere.
    if let Some(gone) = placement.given.keys().find(|service| !project.services.contains_key(*service)) {
        match &project.profile_error {
            Some(why) => bail!("{gone} is placed, but the services of other profiles cannot be read: {why}"),
            None => bail!("{gone} is placed, but the project has no such service any more: add `--place {gone}=`"),
        }
    }
    placement.given.values().flatten().try_for_each(|host| host_name(host).map(drop))?;

    for (name, service) in project.services.iter().filter(|(name, _)| !placement.given.contains_key(*name)) {
        if let Some(host) = service.constrained_host() {
            placement.derived.insert(name.clone(), [host_name(host)?].into());
        }
    }
    for group in groups(project, &Storage::new(project, &placement.shared)) {
        group.keep_together(&mut placement)?;
    }
    if !placement.hosts().is_empty() {
        let unplaced = project.services.keys().filter(|name| placement.hosts_of(name).is_none());
        placement.unplaced = Some(unplaced.cloned().collect());
    }
    Ok(placement)
}

/// Returns the hosts of a placement, and [`OTHER_HOSTS`].
pub(super) fn all_hosts(placement: &Placement) -> impl Iterator<Item = &str> {
    placement.hosts().into_iter().chain([OTHER_HOSTS])
}

pub(super) fn runs_on(placement: &Placement, service: &str, host: &str) -> bool {
    placement.hosts_of(service).is_none_or(|hosts| hosts.contains(host))
}

/// Services that must run on the same hosts.
#[derive(Debug)]
pub(super) struct Group<'a> {
    pub(super) services: BTreeSet<&'a str>,
    /// The things that some of them share.
    shared: BTreeSet<String>,
}

/// Returns the groups of a project, of which no two have a service in common.
pub(super) fn groups<'a>(project: &'a Project, storage: &Storage<'a>) -> Vec<Group<'a>> {
    let mut users: BTreeMap<String, BTreeSet<&str>> = BTreeMap::new();
    for Tie { users: pair, storage } in &storage.ties {
        users.entry(storage.clone()).or_default().extend(pair);
    }
    for (name, service) in &project.services {
        for (key, lender) in service.borrowings() {
            let named = project.services.iter().find(|(_, other)| other.container_name == lender);
            let lender = named.map_or(lender, |(other, _)| other);
            users.entry(format!("what `{key}` takes from {lender}")).or_default().extend([name, lender]);
        }
    }

    let mut groups: Vec<Group<'_>> = Vec::new();
    for (thing, services) in users.into_iter().filter(|(_, services)| services.len() > 1) {
        let mut group = Group { services, shared: [thing].into() };
        while let Some(index) = groups.iter().position(|other| !other.services.is_disjoint(&group.services)) {
            let other = groups.remove(index);
            group.services.extend(other.services);
            group.shared.extend(other.shared);
        }
        groups.push(group);
    }
    groups
}

impl Group<'_> {
    /// Says who shares what.
    pub(super) fn describe(&self) -> String {
        let mut shared = joined(self.shared.iter().take(MAX_NAMED), ", ");
        if self.shared.len() > MAX_NAMED {
            shared += &format!(" and {} more", self.shared.len() - MAX_NAMED);
        }
        format!("{} share {shared}", joined(&self.services, " and "))
    }

    /// Gives all services the hosts of those that are placed.
    fn keep_together(&self, placement: &mut Placement) -> anyhow::Result<()> {
        let mut placed =
            self.services.iter().filter_map(|service| Some((service, placement.hosts_of(service)?.clone())));
        let Some((first, hosts)) = placed.next() else {
            return Ok(());
        };
        if let Some((second, others)) = placed.find(|(_, others)| *others != hosts) {
            bail!(
                "{first} cannot run on {} and {second} on {}, because {}: give them the same hosts, mount with `:ro` what nobody writes, or name storage that all hosts share with `--shared VOLUME|PATH`",
                joined(&hosts, ","),
                joined(&others, ","),
                self.describe()
            );
        }
        for service in self.services.iter().filter(|service| !placement.given.contains_key(**service)) {
            placement.derived.insert((*service).to_owned(), hosts.clone());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_option_outranks_a_constraint_and_sharing_services_follow() {
        let first = decided(Placement::default(), &["web=A,b"]).unwrap();
        assert_eq!(json!(first.given), json!({ "web": ["a", "b"] }));
        assert_eq!(json!(first.derived), json!({ "backup": ["c"], "db": ["c"], "sidecar": ["c"] }));
        let moved = decided(first.clone(), &["db=d"]).unwrap();
        assert_eq!(json!(moved.derived), json!({ "backup": ["d"], "sidecar": ["d"] }));
        assert_eq!(decided(moved, &["db="]).unwrap(), first);
    }

    #[test]
    fn a_placement_that_cannot_work_is_refused_with_its_reason() {
        for (place, reason) in [
            ("backup=a", "share the volume data"),
            ("backup=a", "--shared"),
            ("sidecar=a,c", "`network_mode` takes from backup"),
            ("bd=a", "no service bd, but only backup, db"),
            ("db=../a", "cannot be a host"),
            ("db", "SERVICE=HOSTS"),
        ] {
            let error = decided(Placement::default(), &[place]).unwrap_err().to_string();
            assert!(error.contains(reason), "{error}");
        }
    }

    #[test]
    fn the_record_lists_the_unplaced_services_if_any_service_is_placed() {
        assert_eq!(json!(decided(Placement::default(), &[]).unwrap().unplaced), json!(["web"]));
        assert_eq!(json!(decided(Placement::default(), &["web=a"]).unwrap().unplaced), json!([]));
        let mut project = project();
        project.services.remove("db");
        assert_eq!(decide(&project, Placement::default(), &[]).unwrap().unplaced, None);
    }

    #[test]
    fn services_whose_storage_all_hosts_share_can_run_apart() {
        let mut recorded = Placement::default();
        recorded.shared.insert("data".to_owned());
        let placement = decided(recorded, &["backup=a"]).unwrap();
        assert_eq!(json!(placement.derived), json!({ "db": ["c"], "sidecar": ["a"] }));
        assert!(placement.shared.contains("data"));
    }

    #[test]
    fn services_that_are_tied_by_many_things_are_one_group() {
        let project = project();
        let groups = groups(&project, &Storage::new(&project, &BTreeSet::new()));
        assert_eq!(Vec::from_iter(groups.iter().map(|group| group.services.len())), [3]);
    }

    fn decided(recorded: Placement, places: &[&str]) -> anyhow::Result<Placement> {
        decide(&project(), recorded, &places.iter().map(|text| Place::parse(text)).collect::<Result<Vec<_>, _>>()?)
    }

    fn project() -> Project {
        let harmless = [
            json!({ "type": "bind", "source": "/etc/localtime" }),
            json!({ "type": "bind", "source": "/srv/shop/settings", "read_only": true }),
            json!({ "type": "volume", "source": "filer" }),
            json!({ "type": "volume" }),
        ];
        let of_db = [&harmless[..], &[json!({ "type": "volume", "source": "data" })]].concat();
        let services = json!({
            "db": { "volumes": of_db, "deploy": { "placement": { "constraints": ["node.hostname == c"] } } },
            "backup": { "volumes": [{ "type": "volume", "source": "data", "read_only": true }] },
            "sidecar": { "network_mode": "service:backup" },
            "web": { "volumes": harmless },
        });
        let volumes = json!({ "data": { "name": "shop_data" }, "filer": { "name": "shop_filer", "driver_opts": { "type": "nfs" } } });
        serde_json::from_value(json!({ "services": services, "volumes": volumes })).unwrap()
    }
}
