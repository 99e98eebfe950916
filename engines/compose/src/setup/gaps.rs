//! The notes about what a plan does not ensure, though one host would.

use std::collections::BTreeMap;

use weft_terminal::output::joined;

use super::additions;
use super::placement::{all_hosts, groups, runs_on};
use super::plan::Plan;
use super::storage::Tie;
use super::waits::condition_of;
use crate::provider::Condition;

/// Returns a sentence for each thing that the plan does not ensure.
pub(super) fn describe(plan: &Plan<'_>) -> Vec<String> {
    let mut notes = additions::gaps(plan.project, &plan.placement.discovery);
    notes.extend(plan.waits.describe_dropped());
    notes.extend(lost_restarts(plan));
    for group in groups(plan.project, &plan.storage) {
        if group.services.iter().all(|name| plan.placement.hosts_of(name).is_none()) {
            notes.push(format!("{}: run them on one host", group.describe()));
        }
    }
    notes.extend(jobs_apart_from_data(plan));
    if plan.placement.hosts().is_empty() {
        notes.extend(advice_to_place(plan));
    } else {
        notes.extend(unplaced_services(plan));
    }
    notes
}

fn lost_restarts(plan: &Plan<'_>) -> Vec<String> {
    let mut notes = Vec::new();
    for (name, service) in &plan.project.services {
        let restarting = service.depends_on.iter().filter(|(_, dependency)| dependency.restart);
        let remote = restarting.map(|(other, _)| other).filter(|other| {
            all_hosts(plan.placement)
                .any(|host| runs_on(plan.placement, name, host) && !runs_on(plan.placement, other, host))
        });
        let remote = joined(remote, " or ");
        if !remote.is_empty() {
            notes.push(format!(
                "`restart: true` does not cross hosts, so {name} will not restart with {remote}: run `docker compose restart {name}` yourself"
            ));
        }
    }
    notes
}

fn unplaced_services(plan: &Plan<'_>) -> Option<String> {
    let unplaced = Vec::from_iter(plan.project.services.keys().filter(|name| plan.placement.hosts_of(name).is_none()));
    let example = unplaced.iter().find(|name| plan.storage.has_data(name)).or(unplaced.first())?;
    Some(format!(
        "without a placement, each host runs {}{}: to choose the hosts, add `--place {example}=HOSTS`",
        joined(&unplaced, " and "),
        clause_on_clients(plan)
    ))
}

/// Returns a clause about the unplaced services with data, which is empty if there are none.
fn clause_on_clients(plan: &Plan<'_>) -> String {
    let services = plan.project.services.keys();
    let with_data = services.filter(|name| plan.placement.hosts_of(name).is_none() && plan.storage.has_data(name));
    let with_data = joined(with_data, " and of ");
    if with_data.is_empty() {
        String::new()
    } else {
        format!(", and only the first host of {with_data} gets its clients")
    }
}

fn jobs_apart_from_data(plan: &Plan<'_>) -> Vec<String> {
    let mut notes = BTreeMap::new();
    for Tie { users: [job, service], storage } in &plan.storage.ties_of_jobs {
        if let Some(hosts) = plan.placement.hosts_of(service) {
            notes.entry(job).or_insert(format!(
                "the job {job} shares {storage} with {service}, but jobs cannot be placed, so it runs without that data on all hosts but {}: make it a service",
                joined(hosts, " and ")
            ));
        }
    }
    notes.into_values().collect()
}

fn advice_to_place(plan: &Plan<'_>) -> Vec<String> {
    let services = &plan.project.services;
    let mut notes = Vec::new();
    for (name, service) in services {
        let awaited =
            service.depends_on.iter().filter(|(_, dependency)| condition_of(dependency) != Condition::Started);
        let awaited = joined(awaited.map(|(other, _)| other), " and ");
        if !awaited.is_empty() {
            notes.push(format!("without a placement, {name} does not wait for {awaited} on another host"));
        }
    }
    let example = services.keys().find(|name| plan.storage.has_data(name)).map_or("SERVICE", String::as_str);
    notes.push(format!(
        "no service is placed, so a plain `docker compose up -d` starts all of them on each host{}: say where each belongs, as in `weft setup compose --place {example}=HOST`",
        clause_on_clients(plan)
    ));
    notes
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::plan::tests::shop;
    use super::*;

    #[test]
    fn a_complete_placement_has_no_gaps() {
        let (project, placement) = shop(json!({ "db": ["a"], "web": ["b", "c"], "proxy": ["c"] }));
        assert!(describe(&Plan::new(&project, &placement)).is_empty());
    }

    #[test]
    fn a_project_without_a_placement_is_told_what_will_not_wait() {
        let (project, placement) = shop(json!({}));
        let notes = describe(&Plan::new(&project, &placement)).join("\n");
        assert!(notes.contains("web does not wait for db") && notes.contains("--place db=HOST"), "{notes}");
    }

    #[test]
    fn unplaced_services_are_said_to_run_on_each_host() {
        let (project, placement) = shop(json!({ "web": ["a"] }));
        let plan = Plan::new(&project, &placement);
        assert_eq!(
            describe(&plan),
            [
                "without a placement, each host runs db and proxy, and only the first host of db gets its clients: to choose the hosts, add `--place db=HOSTS`"
            ]
        );
        assert!(plan.table().text(false).starts_with("db     each host"));
    }

    #[test]
    fn a_restart_that_would_cross_hosts_is_named() {
        let (mut project, placement) = shop(json!({ "db": ["a"], "web": ["a", "b"], "proxy": ["b"] }));
        for dependency in project.services.values_mut().flat_map(|service| service.depends_on.values_mut()) {
            dependency.restart = true;
        }
        let notes = describe(&Plan::new(&project, &placement));
        assert_eq!(notes.len(), 1);
        assert!(notes[0].contains("web will not restart with db"), "{notes:?}");
    }

    #[test]
    fn a_job_that_shares_storage_with_a_placed_service_is_named() {
        let (mut project, placement) = shop(json!({ "db": ["a"], "web": ["a"], "proxy": ["a"] }));
        let dump = json!({ "volumes": [{ "type": "volume", "source": "data", "read_only": true }] });
        project.jobs = serde_json::from_value(json!({ "dump": dump, "mail": {} })).unwrap();
        let notes = describe(&Plan::new(&project, &placement));
        assert_eq!(notes.len(), 1);
        assert!(notes[0].starts_with("the job dump shares the volume data with db"), "{notes:?}");
    }
}
