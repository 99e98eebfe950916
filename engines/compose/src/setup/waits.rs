//! The dependencies that cross hosts, and those of them that cannot be awaited.
//!
//! Compose runs all providers before it starts any container, so a host starts nothing while one of its services waits.
//!
//! Invariant: no hosts wait for each other in a circle.

use std::collections::{BTreeSet, VecDeque};

use anyhow::bail;
use weft_api::compose::{Hosts, Placement};
use weft_terminal::output::joined;

use super::placement::{self, Place, all_hosts, runs_on};
use super::project::Project;
use super::service::Dependency;
use super::storage::Storage;
use crate::provider::{Condition, Wait};

/// The waits of a project under one placement.
#[derive(Debug)]
pub(super) struct Waits<'a> {
    project: &'a Project,
    placement: &'a Placement,
    /// The conditions that a provider ensures.
    pub(super) kept: Vec<Need<'a>>,
    /// The dependencies that will not wait, because they would close a circle.
    dropped: Vec<Need<'a>>,
}

/// A condition for the start of a service on one host.
#[derive(Debug)]
pub(super) struct Need<'a> {
    pub(super) host: &'a str,
    pub(super) service: &'a str,
    pub(super) wait: Wait,
    pub(super) is_required: bool,
    /// True if the file says `required: false`.
    is_optional: bool,
}

impl<'a> Waits<'a> {
    pub(super) fn new(project: &'a Project, placement: &'a Placement) -> Self {
        let mut needs = Vec::from_iter(all_hosts(placement).flat_map(|host| needs_on(project, placement, host)));
        // In a circle, a wait for a database is worth more than one for the services on top of it.
        needs.sort_by_cached_key(|need| (!need.is_required, project.dependencies_of(&need.wait.service).len()));
        let mut waits = Self { project, placement, kept: Vec::new(), dropped: Vec::new() };
        for mut need in needs {
            let way_back = waits.way_back(&need);
            if way_back.is_empty() {
                waits.kept.push(need);
            } else {
                // The dependency would not even start until the service that needs it is healthy or done.
                let is_held_back = way_back.iter().any(|kept| kept.is_required && kept.wait.service == need.service);
                need.is_required |= is_held_back && !need.is_optional;
                waits.dropped.push(need);
            }
        }
        waits
    }

    /// Fails if a condition is dropped without which a service must not start.
    pub(super) fn check_required(&self) -> anyhow::Result<()> {
        let required = Vec::from_iter(self.dropped.iter().filter(|need| need.is_required));
        let Some(first) = required.first() else {
            return Ok(());
        };
        let placing = self.options_to_keep(first).map_or_else(String::new, |options| format!("add `{options}`, or "));
        let dependencies = BTreeSet::from_iter(
            required.iter().map(|need| format!("{} depends on {}", need.service, need.wait.service)),
        );
        bail!(
            "{} on {} cannot wait for {}, {}: {placing}set `required: false` where {}",
            first.service,
            first.host,
            first.wait.service,
            self.reason_against(first),
            joined(dependencies, " and ")
        )
    }

    /// Returns a sentence for each dependency that will not wait.
    pub(super) fn describe_dropped(&self) -> Vec<String> {
        let mut notes = Vec::new();
        for need @ Need { host, service, wait, .. } in &self.dropped {
            let mut note =
                format!("{service} on {host} will not wait for {}, {}", wait.service, self.reason_against(need));
            if let Some(options) = self.options_to_keep(need) {
                note += &format!(": if it must, add `{options}`");
            }
            notes.push(note);
        }
        notes
    }

    fn reason_against(&self, dropped: &Need<'_>) -> String {
        let way = self.way_back(dropped).into_iter();
        let way = way.map(|need| format!("{} on {} waits for {}", need.service, need.host, need.wait.service));
        format!("since {}, and hosts cannot wait for each other", joined(way, ", "))
    }

    /// Returns the fewest kept needs by which the hosts that a need awaits wait for its own; none if they do not.
    fn way_back(&self, need: &Need<'_>) -> Vec<&Need<'a>> {
        let mut seen = BTreeSet::from_iter(&need.wait.hosts);
        let mut pending = VecDeque::from_iter(need.wait.hosts.iter().map(|host| (host, Vec::new())));
        while let Some((host, way)) = pending.pop_front() {
            if host == need.host {
                return way;
            }
            for next in self.kept.iter().filter(|kept| kept.host == host) {
                for awaited in next.wait.hosts.iter().filter(|awaited| seen.insert(awaited)) {
                    pending.push_back((awaited, [&way[..], &[next]].concat()));
                }
            }
        }
        Vec::new()
    }

    /// Looks for `--place` options with which a dropped dependency and all required ones wait. Each puts a service on
    /// one host of what it waits for, so that none leads to a further copy.
    fn options_to_keep(&self, wanted: &Need<'_>) -> Option<String> {
        let mut placement = self.placement.clone();
        let mut moves = Vec::new();
        loop {
            let waits = Waits::new(self.project, &placement);
            let Some(dropped) = waits.dropped.iter().find(|need| {
                need.is_required || (need.service == wanted.service && need.wait.service == wanted.wait.service)
            }) else {
                return Some(joined(moves, " "));
            };
            let (place, next) = waits.move_out_of_circle(dropped, &moves)?;
            moves.push(place);
            placement = next;
        }
    }

    /// Chooses a service of a circle that has not moved yet, and returns its move and the resulting placement.
    fn move_out_of_circle(&self, dropped: &Need<'a>, earlier: &[Place]) -> Option<(Place, Placement)> {
        let mut circle = self.way_back(dropped);
        circle.insert(0, dropped);
        circle.retain(|need| earlier.iter().all(|place| place.service != need.service));
        // An unplaced service comes first, and one that would lose copies last.
        circle.sort_by_key(|need| self.placement.hosts_of(need.service).map(Hosts::len));
        circle.into_iter().find_map(|need| {
            let place = Place { service: need.service.to_owned(), hosts: [need.wait.hosts.first()?.clone()].into() };
            let next = placement::decide(self.project, self.placement.clone(), std::slice::from_ref(&place)).ok()?;
            (!self.loses_data_in(&next)).then_some((place, next))
        })
    }

    /// Returns whether another placement gives other hosts to a placed service with data.
    fn loses_data_in(&self, other: &Placement) -> bool {
        let storage = Storage::new(self.project, &self.placement.shared);
        let mut with_data = self.project.services.keys().filter(|name| storage.has_data(name));
        with_data.any(|name| self.placement.hosts_of(name).is_some_and(|hosts| other.hosts_of(name) != Some(hosts)))
    }
}

/// Returns the conditions on a host that Compose cannot see.
fn needs_on<'a>(project: &'a Project, placement: &Placement, host: &'a str) -> Vec<Need<'a>> {
    let mut needs = Vec::new();
    for (name, service) in project.services.iter().filter(|(name, _)| runs_on(placement, name, host)) {
        for (other, dependency) in &service.depends_on {
            if let Some(hosts) = placement.hosts_of(other).filter(|hosts| !hosts.contains(host)) {
                let condition = condition_of(dependency);
                // On one host too, a dependency that only has to start may fail at once without harm.
                let is_optional = dependency.required == Some(false);
                let is_required = condition != Condition::Started && !is_optional;
                let wait = Wait { service: other.clone(), condition, hosts: hosts.clone() };
                needs.push(Need { host, service: name, wait, is_required, is_optional });
            }
        }
    }
    needs
}

pub(super) fn condition_of(dependency: &Dependency) -> Condition {
    match dependency.condition.as_str() {
        "service_healthy" => Condition::Healthy,
        "service_completed_successfully" => Condition::Completed,
        _ => Condition::Started,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn the_advice_places_the_unplaced_services_that_close_the_circle() {
        let prepared = json!({ "condition": "service_completed_successfully" });
        let services = json!({
            "db": { "volumes": [{ "type": "volume", "source": "data" }] },
            "prepare": {},
            "api": { "depends_on": { "db": { "condition": "service_healthy", "required": false }, "prepare": prepared } },
            "clock": { "depends_on": { "prepare": prepared } },
            "mail": { "depends_on": { "prepare": prepared } },
        });
        let notes = dropped(&services, json!({ "db": ["b"], "api": ["a"], "prepare": ["a"] })).unwrap();
        assert_eq!(
            notes,
            [
                "api on a will not wait for db, since clock on b waits for prepare, and hosts cannot wait for each other: if it must, add `--place clock=a --place mail=a`"
            ]
        );
    }

    #[test]
    fn of_a_circle_between_hosts_the_topmost_wait_is_dropped() {
        let notes = dropped(&chain("service_started", &[]), circle()).unwrap().concat();
        assert!(notes.starts_with("proxy on a will not wait for web") && notes.ends_with("proxy=b`"), "{notes}");
    }

    #[test]
    fn a_placement_that_would_drop_a_required_condition_is_refused() {
        let error = dropped(&chain("service_healthy", &[]), circle()).unwrap_err().to_string();
        assert!(
            error.ends_with("add `--place proxy=b`, or set `required: false` where proxy depends on web"),
            "{error}"
        );
    }

    #[test]
    fn no_advice_moves_or_doubles_a_service_with_data() {
        let error = dropped(&chain("service_healthy", &["db", "proxy"]), circle()).unwrap_err().to_string();
        assert!(error.contains("add `--place web=a`"), "{error}");
        let error = dropped(&chain("service_healthy", &["db", "proxy", "web"]), circle()).unwrap_err().to_string();
        assert!(!error.contains("--place"), "{error}");
    }

    fn chain(condition: &str, with_data: &[&str]) -> Value {
        let mut services = json!({
            "db": {},
            "web": { "depends_on": { "db": { "condition": condition } } },
            "proxy": { "depends_on": { "web": { "condition": condition } } },
        });
        for name in with_data {
            services[name]["volumes"] = json!([{ "type": "volume", "source": name }]);
        }
        services
    }

    fn circle() -> Value {
        json!({ "db": ["a"], "web": ["b"], "proxy": ["a"] })
    }

    fn dropped(services: &Value, given: Value) -> anyhow::Result<Vec<String>> {
        let project = serde_json::from_value(json!({ "services": services })).unwrap();
        let placement = serde_json::from_value(json!({ "given": given })).unwrap();
        let waits = Waits::new(&project, &placement);
        waits.check_required()?;
        Ok(waits.describe_dropped())
    }
}
