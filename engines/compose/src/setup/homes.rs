//! The homes of a project's services with data, as the network remembers them, and what they mean for a placement.
//!
//! The setup never changes a home, and accepts a placement away from one: the files must exist on the new host before
//! `weft project take` can run there. It refuses that for a project on Docker alone, since Compose stops such a project
//! to replace its networks before any provider can refuse.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::bail;
use weft_api::compose::{Hosts, Placement};
use weft_api::home::{DataCopy, Role};
use weft_docker::compose_folder::is_in_host_names;
use weft_terminal::output::joined;

use super::placement::{self, Place};
use super::plan::Plan;
use super::project::Project;

/// The hosts that have the data of a project's services.
#[derive(Debug, Default)]
pub(super) struct Homes {
    /// The hosts whose copies get clients, by service.
    homes: BTreeMap<String, Hosts>,
    /// The hosts on which a service has run on Docker alone, unless it has a home on weft or was taken since.
    plain: BTreeMap<String, Hosts>,
}

impl Homes {
    /// Picks the homes of one project.
    pub(super) fn of(project: &str, copies: &[DataCopy]) -> Self {
        let copies = copies.iter().filter(|copy| copy.counts_for(project));
        let mut found = Self::default();
        for copy in copies.clone() {
            let host = copy.host.to_lowercase();
            if copy.role == Role::Home {
                found.homes.entry(copy.service.clone()).or_default().insert(host.clone());
            }
            if copy.is_plain && copy.has_run && copy.role != Role::Former {
                found.plain.entry(copy.service.clone()).or_default().insert(host);
            }
        }
        for on_weft in copies.filter(|copy| copy.role == Role::Home && !copy.is_plain) {
            found.plain.remove(&on_weft.service);
        }
        found
    }

    /// Fails if a placement leaves out a host on which a service has run on Docker alone.
    pub(super) fn check_plain(&self, placement: &Placement) -> anyhow::Result<()> {
        for (service, hosts) in &self.plain {
            if let Some(placed) = placement.hosts_of(service).filter(|placed| !hosts.is_subset(placed)) {
                bail!(
                    "{service} has data on {} from before weft, which a start on {} would leave behind: run `weft project take {service}` on the host whose data its clients should get, or add `--place {service}={}`",
                    joined(hosts, " and "),
                    joined(placed, " and "),
                    joined(hosts, ",")
                );
            }
        }
        Ok(())
    }

    /// Fails if the network knows no data of a service that a plan places elsewhere, while this host has its volume.
    /// The project was then taken down before weft ran here.
    pub(super) fn check_unrecorded(
        &self,
        plan: &Plan<'_>,
        here: &str,
        volumes: &BTreeSet<String>,
    ) -> anyhow::Result<()> {
        for (name, service) in plan.project.services.iter().filter(|(name, _)| !self.homes.contains_key(*name)) {
            let mut written = service.volumes.iter().filter(|mount| !mount.read_only);
            if let Some(mount) = written.find(|mount| volumes.contains(&mount.source))
                && plan.placement.hosts_of(name).is_some_and(|hosts| !hosts.contains(here))
                && plan.storage.has_data(name)
            {
                bail!(
                    "this host has the volume {} of {name}, which would start empty elsewhere: add `--place {name}={here}`, and move it later with `weft project take {name}`, or remove the volume",
                    mount.source
                );
            }
        }
        Ok(())
    }

    /// Places each unplaced service at its homes. Returns a sentence about that, if there was any.
    pub(super) fn place(&self, project: &Project, placement: &mut Placement) -> anyhow::Result<Option<String>> {
        let mut placed = Vec::new();
        for (service, hosts) in self.homes.iter().filter(|(service, _)| project.services.contains_key(*service)) {
            let can_be_named = hosts.iter().all(|host| !host.is_empty() && host.chars().all(is_in_host_names));
            // One at a time, since a service may have followed an earlier one.
            if can_be_named && placement.hosts_of(service).is_none() {
                let place = Place { service: service.clone(), hosts: hosts.clone() };
                *placement = placement::decide(project, placement.clone(), &[place])?;
                placed.push(format!("{service} on {}", joined(hosts, " and ")));
            }
        }
        Ok((!placed.is_empty()).then(|| format!("placed where the data is: {}", joined(placed, ", "))))
    }

    /// Names the services that a plan puts away from a home, and those with data that it puts on several hosts.
    pub(super) fn describe(&self, plan: &Plan<'_>) -> Vec<String> {
        let mut notes = Vec::new();
        for service in plan.project.services.keys() {
            let Some(hosts) = plan.placement.hosts_of(service) else {
                continue;
            };
            let homes = self.homes.get(service);
            if let Some(homes) = homes.filter(|homes| !homes.is_subset(hosts)) {
                notes.push(format!(
                    "{service} has its data on {}, so `docker compose up -d` will refuse until you have copied what you need of it to {} and run `weft project take {service}` there; to leave it where it is, add `--place {service}={}`",
                    joined(homes.difference(hosts), " and "),
                    joined(hosts, " or "),
                    joined(homes, ",")
                ));
            }
            if hosts.len() > 1 && (homes.is_some() || plan.storage.has_data(service)) {
                notes.push(format!(
                    "{service} has separate data on each of {}, and its clients get any of them: unless that is meant, place it on one host",
                    joined(hosts, " and ")
                ));
            }
        }
        notes
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::super::plan::tests::shop;
    use super::*;

    #[test]
    fn an_unplaced_service_is_placed_at_its_home_and_its_group_follows() {
        let (mut project, mut placement) = shop(json!({ "web": ["c"] }));
        let dump = json!({ "volumes": [{ "type": "volume", "source": "data" }] });
        project.services.insert("dump".to_owned(), serde_json::from_value(dump).unwrap());
        let homes = homes(json!([
            { "project": "shop", "service": "db", "host": "A", "role": "home" },
            { "project": "shop", "service": "db", "host": "b", "role": "former" },
            { "project": "shop", "service": "dump", "host": "a", "role": "home" },
            { "project": "shop", "service": "web", "host": "a", "role": "home" },
            { "project": "shop", "service": "gone", "host": "a", "role": "home" },
            { "project": "shop", "service": "proxy", "host": "d", "role": "home", "scoped": true },
            { "project": "blog", "service": "proxy", "host": "a", "role": "home" },
        ]));
        assert_eq!(homes.place(&project, &mut placement).unwrap().unwrap(), "placed where the data is: db on a");
        assert_eq!(json!(placement.given), json!({ "db": ["a"], "web": ["c"] }));
        assert_eq!(json!(placement.derived), json!({ "dump": ["a"] }));
        assert_eq!(homes.place(&project, &mut placement).unwrap(), None);
    }

    #[test]
    fn a_placement_away_from_the_home_names_the_command_that_moves_it() {
        let homes = homes(json!([{ "project": "shop", "service": "db", "host": "a", "role": "home" }]));
        let (project, placement) = shop(json!({ "db": ["a"] }));
        assert!(homes.describe(&Plan::new(&project, &placement)).is_empty());
        let (project, placement) = shop(json!({ "db": ["b"] }));
        let notes = homes.describe(&Plan::new(&project, &placement)).concat();
        assert!(notes.contains("to b and run `weft project take db` there"), "{notes}");
    }

    #[test]
    fn a_service_with_data_on_several_hosts_is_said_to_have_separate_data() {
        let (project, placement) = shop(json!({ "db": ["a", "b"], "web": ["a", "b"] }));
        let notes = Homes::default().describe(&Plan::new(&project, &placement));
        assert_eq!(notes.len(), 1);
        assert!(notes[0].starts_with("db has separate data on each of a and b"), "{notes:?}");
    }

    #[test]
    fn data_from_before_weft_is_left_behind_only_after_a_take() {
        let copy = |host, role, is_plain| json!({ "project": "shop", "service": "db", "host": host, "role": role, "is_plain": is_plain, "has_run": true });
        let (project, placement) = shop(json!({ "db": ["a"] }));
        for (copies, is_accepted) in [
            (json!([copy("a", "home", true)]), true),
            (json!([copy("b", "home", true)]), false),
            (json!([copy("a", "home", true), copy("b", "second", true)]), false),
            (json!([copy("a", "home", true), copy("b", "former", true)]), true),
            (json!([copy("a", "home", false), copy("b", "second", true)]), true),
        ] {
            assert_eq!(homes(copies.clone()).check_plain(&placement).is_ok(), is_accepted, "{copies}");
        }
        let plan = Plan::new(&project, &placement);
        let volumes = ["data".to_owned()].into();
        assert!(Homes::default().check_unrecorded(&plan, "a", &volumes).is_ok());
        assert!(Homes::default().check_unrecorded(&plan, "b", &volumes).is_err());
        assert!(homes(json!([copy("a", "home", false)])).check_unrecorded(&plan, "b", &volumes).is_ok());
    }

    fn homes(copies: Value) -> Homes {
        Homes::of("shop", &serde_json::from_value::<Vec<DataCopy>>(copies).unwrap())
    }
}
