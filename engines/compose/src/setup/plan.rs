//! What a placement means for each host: the services that Compose leaves out there, and what the others wait for.
//!
//! Compose runs all providers before it starts any container, so a host starts nothing while one of its services waits.
//!
//! Invariant: no hosts wait for each other in a circle.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};
use weft_api::compose::{Hosts, Placement};
use weft_terminal::output::joined;
use weft_terminal::table::{Table, or_dash};

use super::additions;
use super::placement::groups;
use super::project::Project;
use super::service::{Dependency, Service};
use super::storage::{Storage, Tie};
use crate::provider::{Condition, Wait};

/// The name that stands for all hosts that the placement does not name. No host can have it.
pub(super) const OTHER_HOSTS: &str = "+other";
/// The provider that compares the placement with the homes of the services.
const PLACEMENT_PROVIDER: &str = "weft-placement";

/// A project on its hosts.
#[derive(Debug)]
pub(super) struct Plan<'a> {
    project: &'a Project,
    pub(super) placement: &'a Placement,
    storage: Storage<'a>,
    /// The conditions that a provider ensures.
    kept: Vec<Need<'a>>,
    /// The dependencies that will not wait, because they would close a circle.
    dropped: Vec<Need<'a>>,
    has_providers: bool,
}

/// A condition for the start of a service on one host.
#[derive(Debug)]
struct Need<'a> {
    host: &'a str,
    service: &'a str,
    wait: Wait,
    is_required: bool,
}

impl<'a> Plan<'a> {
    pub(super) fn new(project: &'a Project, placement: &'a Placement) -> Self {
        let storage = Storage::new(project, &placement.shared);
        let mut plan = Self { project, placement, storage, kept: Vec::new(), dropped: Vec::new(), has_providers: true };
        let mut needs = Vec::new();
        for host in plan.hosts() {
            for (name, service) in project.services.iter().filter(|(name, _)| plan.runs_on(name, host)) {
                let waits = plan.waits_of(service, host).into_iter();
                needs.extend(waits.map(|(wait, is_required)| Need { host, service: name, wait, is_required }));
            }
        }
        // In a circle, a wait for a database is worth more than one for the services on top of it.
        needs.sort_by_cached_key(|need| (!need.is_required, plan.dependencies_of(&need.wait.service).len()));
        for need in needs {
            let awaited = closure(need.awaited_hosts().collect(), |host| {
                plan.kept.iter().filter(|kept| kept.host == host).flat_map(Need::awaited_hosts).collect()
            });
            if awaited.contains(need.host) { &mut plan.dropped } else { &mut plan.kept }.push(need);
        }
        plan
    }

    /// Returns the hosts of the placement, and [`OTHER_HOSTS`].
    pub(super) fn hosts(&self) -> impl Iterator<Item = &'a str> + use<'a> {
        self.placement.hosts().into_iter().chain([OTHER_HOSTS])
    }

    pub(super) fn runs_on(&self, service: &str, host: &str) -> bool {
        self.placement.hosts_of(service).is_none_or(|hosts| hosts.contains(host))
    }

    /// Gives up all conditions, for a Compose that has no providers. Returns a sentence about that.
    pub(super) fn drop_providers(&mut self) -> String {
        self.has_providers = false;
        let needs = std::mem::take(&mut self.kept).into_iter();
        let mut losses =
            BTreeSet::from_iter(needs.map(|need| format!("{} will not wait for {}", need.service, need.wait.service)));
        losses.insert("`up` will not refuse to start a service away from its data".to_owned());
        format!("this Compose is too old for provider services, so {}: upgrade it", joined(losses, ", "))
    }

    /// Returns what a host adds to the project's `services`.
    pub(super) fn services_for(&self, host: &str) -> BTreeMap<String, Value> {
        let mut services = additions::services(self.project, &self.placement.discovery);
        for name in self.project.services.keys().filter(|name| !self.runs_on(name, host)) {
            // `up` reads the one number and `start` the other, and Compose refuses them if they differ.
            let absent = services.entry(name.clone()).or_default();
            absent["scale"] = 0.into();
            absent["deploy"]["replicas"] = 0.into();
            absent["pull_policy"] = "never".into();
            if let Some(hosts) = self.placement.hosts_of(name).filter(|_| self.storage.sees_data(name)) {
                let mut mounts = absent["volumes"].as_array().cloned().unwrap_or_default();
                mounts.push(missing_mount(name, hosts));
                absent["volumes"] = mounts.into();
            }
        }
        if self.has_providers && !self.placement.hosts().is_empty() {
            self.add_providers(host, &mut services);
        }
        services
    }

    fn add_providers(&self, host: &str, services: &mut BTreeMap<String, Value>) {
        let mut placed = Vec::new();
        for (name, service) in &self.project.services {
            let mut providers = Vec::new();
            // The files do not show all data, since an image can bring a volume. A service of other hosts depends on
            // the provider too, so that a refusal keeps the container that it may still have here.
            if let Some(hosts) = self.placement.hosts_of(name) {
                placed
                    .push(Wait { service: name.clone(), condition: Condition::Only, hosts: hosts.clone() }.to_string());
                providers.push(PLACEMENT_PROVIDER.to_owned());
            }
            let options = self.options_before(name, host);
            if !options.is_empty() {
                let mut before = provider(&json!(options));
                before["profiles"] = json!(service.profiles);
                before["depends_on"] = json!([PLACEMENT_PROVIDER]);
                let before_name = format!("weft-before-{name}");
                services.insert(before_name.clone(), before);
                providers.push(before_name);
            }
            if !providers.is_empty() {
                services.entry(name.clone()).or_default()["depends_on"] = json!(providers);
            }
        }
        services.insert(PLACEMENT_PROVIDER.to_owned(), provider(&json!({ "host": [host], "require": placed })));
    }

    /// Returns the options of the provider that runs before a service; none if it needs no provider on this host.
    fn options_before(&self, service: &str, host: &str) -> BTreeMap<&'static str, Vec<String>> {
        let mut options: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for need in self.kept.iter().filter(|need| need.host == host && need.service == service) {
            let mut wait = need.wait.clone();
            if wait.condition == Condition::Completed {
                wait.condition = Condition::Deployed;
            }
            let option = if need.is_required { "require" } else { "prefer" };
            options.entry(option).or_default().push(wait.to_string());
        }
        let is_awaited_job =
            self.kept.iter().any(|need| need.wait.service == service && need.wait.condition == Condition::Completed);
        if is_awaited_job && self.runs_on(service, host) {
            options.insert("job", vec![service.to_owned()]);
        }
        options
    }

    /// Returns the table of the services, in an order in which they can start.
    pub(super) fn table(&self) -> Table {
        let mut names = Vec::from_iter(self.project.services.keys());
        names.sort_by_cached_key(|name| self.dependencies_of(name).len());
        let rows = names.into_iter().map(|name| {
            let hosts = self.placement.hosts_of(name).map_or_else(|| "(any)".to_owned(), |hosts| joined(hosts, ","));
            let needs = self.kept.iter().filter(|need| need.service == name);
            let waits = BTreeSet::from_iter(needs.map(|need| format!("{} {}", need.wait.service, need.wait.condition)));
            vec![name.clone(), hosts, or_dash(Some(joined(waits, ", ")))]
        });
        Table::new(&["SERVICE", "HOSTS", "WAITS ACROSS HOSTS FOR"], rows)
    }

    /// Returns a sentence for each thing that the plan does not ensure.
    pub(super) fn gaps(&self) -> Vec<String> {
        let mut notes = additions::gaps(self.project, &self.placement.discovery);
        for Need { host, service, wait, .. } in &self.dropped {
            let other = &wait.service;
            notes.push(format!(
                "{service} on {host} will not wait for {other}, since their hosts would wait for each other: if it must, place {other} on {host} too"
            ));
        }
        for group in groups(self.project, &self.storage)
            .iter()
            .filter(|group| !group.services.iter().any(|name| self.is_placed(name)))
        {
            notes.push(format!("{}: run them on one host", group.describe()));
        }
        notes.extend(self.jobs_apart_from_data());
        if self.placement.hosts().is_empty() {
            notes.extend(self.advice_to_place());
            return notes;
        }
        for (name, _) in
            self.project.services.iter().filter(|(name, _)| !self.is_placed(name) && self.storage.has_data(name))
        {
            notes.push(format!(
                "{name} is not placed, so each host runs it with data of its own: add `--place {name}=HOST`"
            ));
        }
        notes
    }

    fn jobs_apart_from_data(&self) -> impl Iterator<Item = String> {
        let mut notes = BTreeMap::new();
        for Tie { users: [job, service], storage } in &self.storage.ties_of_jobs {
            if let Some(hosts) = self.placement.hosts_of(service) {
                notes.entry(job).or_insert(format!(
                    "the job {job} shares {storage} with {service}, but jobs cannot be placed, so it runs without that data on all hosts but {}: make it a service",
                    joined(hosts, " and ")
                ));
            }
        }
        notes.into_values()
    }

    fn advice_to_place(&self) -> Vec<String> {
        let services = &self.project.services;
        let mut notes = Vec::new();
        for (name, service) in services {
            let awaited =
                service.depends_on.iter().filter(|(_, dependency)| condition_of(dependency) != Condition::Started);
            let awaited = joined(awaited.map(|(other, _)| other), " and ");
            if !awaited.is_empty() {
                notes.push(format!("without a placement, {name} does not wait for {awaited} on another host"));
            }
        }
        let example = services.keys().find(|name| self.storage.has_data(name)).map_or("SERVICE", String::as_str);
        notes.push(format!(
            "no service is placed, so a plain `docker compose up -d` starts all of them on each host: say where each belongs, as in `weft setup compose --place {example}=HOST`"
        ));
        notes
    }

    /// Returns the conditions for a service's start on a host that Compose cannot see, each with whether it is required.
    fn waits_of(&self, service: &Service, host: &str) -> Vec<(Wait, bool)> {
        let mut waits = Vec::new();
        for (other, dependency) in &service.depends_on {
            if let Some(hosts) = self.placement.hosts_of(other).filter(|hosts| !hosts.contains(host)) {
                let condition = condition_of(dependency);
                // On one host too, a dependency that only has to start may fail at once without harm.
                let is_required = condition != Condition::Started && dependency.required != Some(false);
                waits.push((Wait { service: other.clone(), condition, hosts: hosts.clone() }, is_required));
            }
        }
        waits
    }

    fn is_placed(&self, service: &str) -> bool {
        self.placement.hosts_of(service).is_some()
    }

    /// Returns a service with all that it depends on, directly or not.
    fn dependencies_of<'b>(&'b self, service: &'b str) -> BTreeSet<&'b str> {
        closure(vec![service], |name| {
            let service = self.project.services.get(name);
            service.into_iter().flat_map(|service| service.depends_on.keys()).map(String::as_str).collect()
        })
    }
}

impl Need<'_> {
    fn awaited_hosts(&self) -> impl Iterator<Item = &str> {
        self.wait.hosts.iter().map(String::as_str)
    }
}

/// Returns a mount with which Docker refuses to create a container, as for `run` or `--scale`. Docker's error has the
/// path, which is therefore the message.
fn missing_mount(service: &str, hosts: &Hosts) -> Value {
    let hosts = joined(hosts, "-and-");
    let source = format!("/run/weft/{service}-has-its-data-on-{hosts}/run-it-there-or-see-weft-project-take");
    json!({ "type": "bind", "source": source, "target": "/.weft-elsewhere", "bind": { "create_host_path": false } })
}

fn provider(options: &Value) -> Value {
    json!({ "provider": { "type": "weft", "options": options } })
}

fn condition_of(dependency: &Dependency) -> Condition {
    match dependency.condition.as_str() {
        "service_healthy" => Condition::Healthy,
        "service_completed_successfully" => Condition::Completed,
        _ => Condition::Started,
    }
}

/// Returns these names, and all that `next` leads to from them.
fn closure<'a>(mut pending: Vec<&'a str>, next: impl Fn(&str) -> Vec<&'a str>) -> BTreeSet<&'a str> {
    let mut found = BTreeSet::new();
    while let Some(name) = pending.pop() {
        if found.insert(name) {
            pending.extend(next(name));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_leaves_out_the_services_of_others_and_waits_only_for_those() {
        let (project, placement) = shop(json!({ "db": ["a"], "web": ["b", "c"], "proxy": ["c"] }));
        let plan = Plan::new(&project, &placement);
        let services = plan.services_for("c");
        assert_eq!(Vec::from_iter(services.keys()), ["db", "proxy", "web", "weft-before-web", "weft-placement"]);
        assert_eq!(services["db"]["scale"], 0);
        assert_eq!(services["weft-before-web"]["provider"]["options"], json!({ "require": ["db:healthy:a"] }));
        assert!(project.services.keys().all(|name| plan.services_for(OTHER_HOSTS)[name]["scale"] == 0));
        assert!(plan.gaps().is_empty());
    }

    #[test]
    fn every_placed_service_depends_on_the_one_provider_that_checks_the_placement() {
        let (project, placement) = shop(json!({ "db": ["a"], "web": ["b", "c"] }));
        let plan = Plan::new(&project, &placement);
        for host in ["a", OTHER_HOSTS] {
            let services = plan.services_for(host);
            let options = json!({ "host": [host], "require": ["db:only:a", "web:only:b,c"] });
            assert_eq!(services["weft-placement"], provider(&options));
            assert_eq!(services["db"]["depends_on"], json!(["weft-placement"]));
            assert_eq!(services["web"]["depends_on"], json!(["weft-placement"]));
        }
        let services = plan.services_for("b");
        assert_eq!(services["web"]["depends_on"], json!(["weft-placement", "weft-before-web"]));
        assert_eq!(services["weft-before-web"]["depends_on"], json!(["weft-placement"]));
    }

    #[test]
    fn a_job_that_another_host_awaits_is_announced_on_its_own_hosts() {
        let (mut project, placement) = shop(json!({ "db": ["a"], "web": ["b"], "proxy": ["c"] }));
        let on_web = project.services.get_mut("proxy").unwrap().depends_on.get_mut("web").unwrap();
        on_web.condition = "service_completed_successfully".to_owned();
        let plan = Plan::new(&project, &placement);
        let options = &plan.services_for("b")["weft-before-web"]["provider"]["options"];
        assert_eq!(*options, json!({ "job": ["web"], "require": ["db:healthy:a"] }));
        let waiting = plan.services_for("c");
        assert_eq!(waiting["weft-before-proxy"]["provider"]["options"], json!({ "require": ["web:deployed:b"] }));
        assert!(!waiting.contains_key("weft-before-web"));
        assert!(plan.table().text(false).contains("web completed"));
    }

    #[test]
    fn docker_cannot_create_a_service_that_sees_data_on_another_host() {
        let (mut project, mut placement) = shop(json!({ "db": ["a"], "backup": ["a"], "web": ["a"] }));
        let backup = json!({ "volumes": [{ "type": "volume", "source": "data", "read_only": true }] });
        project.services.insert("backup".to_owned(), serde_json::from_value(backup).unwrap());
        placement.discovery.insert("db".to_owned());
        let plan = Plan::new(&project, &placement);
        let elsewhere = plan.services_for(OTHER_HOSTS);
        let mount = &elsewhere["backup"]["volumes"][0];
        assert!(mount["source"].as_str().unwrap().starts_with("/run/weft/backup-has-its-data-on-a/"));
        assert_eq!(mount["bind"]["create_host_path"], false);
        assert_eq!(elsewhere["db"]["volumes"][0]["target"], "/var/run/docker.sock");
        assert_eq!(elsewhere["db"]["volumes"][1], missing_mount("db", &placement.given["db"]));
        assert_eq!(elsewhere["web"].get("volumes"), None);
        assert_eq!(plan.services_for("a")["backup"].get("volumes"), None);
    }

    #[test]
    fn a_job_that_shares_storage_with_a_placed_service_is_named() {
        let (mut project, placement) = shop(json!({ "db": ["a"], "web": ["a"], "proxy": ["a"] }));
        let dump = json!({ "volumes": [{ "type": "volume", "source": "data", "read_only": true }] });
        project.jobs = serde_json::from_value(json!({ "dump": dump, "mail": {} })).unwrap();
        let notes = Plan::new(&project, &placement).gaps();
        assert_eq!(notes.len(), 1);
        assert!(notes[0].starts_with("the job dump shares the volume data with db"), "{notes:?}");
    }

    #[test]
    fn a_compose_without_providers_gets_none() {
        let (project, placement) = shop(json!({ "db": ["a"], "web": ["b"], "proxy": ["b"] }));
        let mut plan = Plan::new(&project, &placement);
        assert!(plan.drop_providers().contains("web will not wait for db"));
        let services = plan.services_for("b");
        assert_eq!(Vec::from_iter(services.keys()), ["db"]);
        assert_eq!(services["db"].get("depends_on"), None);
    }

    #[test]
    fn of_a_circle_between_hosts_the_topmost_wait_is_dropped_and_named() {
        let (project, placement) = shop(json!({ "db": ["a"], "web": ["b"], "proxy": ["a"] }));
        let plan = Plan::new(&project, &placement);
        assert_eq!(plan.table().text(false), "db     a  -\nweb    b  db healthy\nproxy  a  -\n");
        assert!(plan.gaps().concat().starts_with("proxy on a will not wait for web"));
    }

    #[test]
    fn a_project_without_a_placement_is_told_what_will_not_wait() {
        let (project, placement) = shop(json!({}));
        let notes = Plan::new(&project, &placement).gaps().join("\n");
        assert!(notes.contains("web does not wait for db") && notes.contains("--place db=HOST"), "{notes}");
    }

    fn shop(given: Value) -> (Project, Placement) {
        let services = json!({
            "db": { "volumes": [{ "type": "volume", "source": "data" }] },
            "web": { "depends_on": { "db": { "condition": "service_healthy" } } },
            "proxy": { "depends_on": { "web": { "condition": "service_healthy" } } },
        });
        let project = serde_json::from_value(json!({ "services": services })).unwrap();
        (project, serde_json::from_value(json!({ "given": given })).unwrap())
    }
}
