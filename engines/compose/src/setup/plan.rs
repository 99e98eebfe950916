//! What a placement means for each host: the services that Compose leaves out there, and what the others wait for.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};
use weft_api::compose::{Hosts, Placement};
use weft_docker::compose_folder::home_variable;
use weft_terminal::output::joined;
use weft_terminal::table::{Table, or_dash};

use super::additions;
use super::placement::runs_on;
use super::project::Project;
use super::storage::Storage;
use super::waits::Waits;
use crate::provider::{Condition, Wait};

/// The provider that compares the placement with the homes of the services.
const PLACEMENT_PROVIDER: &str = "weft-placement";

/// A project on its hosts.
#[derive(Debug)]
pub(super) struct Plan<'a> {
    pub(super) project: &'a Project,
    pub(super) placement: &'a Placement,
    pub(super) storage: Storage<'a>,
    pub(super) waits: Waits<'a>,
    has_providers: bool,
}

impl<'a> Plan<'a> {
    pub(super) fn new(project: &'a Project, placement: &'a Placement) -> Self {
        let storage = Storage::new(project, &placement.shared);
        Self { project, placement, storage, waits: Waits::new(project, placement), has_providers: true }
    }

    /// Gives up all conditions, for a Compose that has no providers. Returns a sentence about that.
    pub(super) fn drop_providers(&mut self) -> String {
        self.has_providers = false;
        let needs = self.waits.kept.iter();
        let mut losses =
            BTreeSet::from_iter(needs.map(|need| format!("{} will not wait for {}", need.service, need.wait.service)));
        losses.insert("`up` will not refuse to start a service away from its data".to_owned());
        format!("this Compose is too old for provider services, so {}: upgrade it", joined(losses, ", "))
    }

    /// Returns what a host adds to the project's `services`.
    pub(super) fn services_for(&self, host: &str) -> BTreeMap<String, Value> {
        let mut services = additions::services(self.project, &self.placement.discovery);
        for name in self.project.services.keys().filter(|name| !runs_on(self.placement, name, host)) {
            // `up` reads the one number and `start` the other, and Compose refuses them if they differ.
            let absent = services.entry(name.clone()).or_default();
            // The service's home keeps its containers, which Compose would remove before the provider can refuse.
            let count = format!("${{{}:-0}}", home_variable(name));
            absent["scale"] = json!(count);
            absent["deploy"]["replicas"] = json!(count);
            absent["pull_policy"] = "never".into();
            if let Some(hosts) = self.placement.hosts_of(name)
                && self.storage.sees_data(name)
            {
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
            // the provider too, since this host may still be its home.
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
        let mut check = provider(&json!({ "host": [host], "require": placed }));
        // On a host without containers, Compose would otherwise fail because the provider has none to start.
        check["scale"] = 0.into();
        services.insert(PLACEMENT_PROVIDER.to_owned(), check);
    }

    /// Returns the options of the provider that runs before a service; none if it needs no provider on this host.
    fn options_before(&self, service: &str, host: &str) -> BTreeMap<&'static str, Vec<String>> {
        let mut options: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for need in self.waits.kept.iter().filter(|need| need.host == host && need.service == service) {
            let mut wait = need.wait.clone();
            if wait.condition == Condition::Completed {
                wait.condition = Condition::Deployed;
            }
            let option = if need.is_required { "require" } else { "prefer" };
            options.entry(option).or_default().push(wait.to_string());
        }
        let is_awaited_job = self
            .waits
            .kept
            .iter()
            .any(|need| need.wait.service == service && need.wait.condition == Condition::Completed);
        if is_awaited_job && runs_on(self.placement, service, host) {
            options.insert("job", vec![service.to_owned()]);
        }
        options
    }

    /// Returns the table of the services, in an order in which they can start.
    pub(super) fn table(&self) -> Table {
        let mut names = Vec::from_iter(self.project.services.keys());
        names.sort_by_cached_key(|name| self.project.dependencies_of(name).len());
        let rows = names.into_iter().map(|name| {
            let hosts =
                self.placement.hosts_of(name).map_or_else(|| "each host".to_owned(), |hosts| joined(hosts, ","));
            let needs = self.waits.kept.iter().filter(|need| self.has_providers && need.service == name);
            let waits = BTreeSet::from_iter(needs.map(|need| format!("{} {}", need.wait.service, need.wait.condition)));
            vec![name.clone(), hosts, or_dash(Some(joined(waits, ", ")))]
        });
        Table::new(&["SERVICE", "HOSTS", "WAITS ACROSS HOSTS FOR"], rows)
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

#[cfg(test)]
pub(super) mod tests {
    use super::super::placement::OTHER_HOSTS;
    use super::*;

    #[test]
    fn a_host_leaves_out_the_services_of_others_and_waits_only_for_those() {
        let (project, placement) = shop(json!({ "db": ["a"], "web": ["b", "c"], "proxy": ["c"] }));
        let plan = Plan::new(&project, &placement);
        let services = plan.services_for("c");
        assert_eq!(Vec::from_iter(services.keys()), ["db", "proxy", "web", "weft-before-web", "weft-placement"]);
        assert_eq!(services["db"]["scale"], "${WEFT_HOME_OF_db:-0}");
        assert_eq!(services["weft-before-web"]["provider"]["options"], json!({ "require": ["db:healthy:a"] }));
        assert!(project.services.keys().all(|name| plan.services_for(OTHER_HOSTS)[name]["scale"].is_string()));
    }

    #[test]
    fn every_placed_service_depends_on_the_one_provider_that_checks_the_placement() {
        let (project, placement) = shop(json!({ "db": ["a"], "web": ["b", "c"] }));
        let plan = Plan::new(&project, &placement);
        for host in ["a", OTHER_HOSTS] {
            let services = plan.services_for(host);
            let options = json!({ "host": [host], "require": ["db:only:a", "web:only:b,c"] });
            assert_eq!(services["weft-placement"]["provider"]["options"], options);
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
    fn a_compose_without_providers_gets_none() {
        let (project, placement) = shop(json!({ "db": ["a"], "web": ["b"], "proxy": ["b"] }));
        let mut plan = Plan::new(&project, &placement);
        assert!(plan.drop_providers().contains("web will not wait for db"));
        let services = plan.services_for("b");
        assert_eq!(Vec::from_iter(services.keys()), ["db"]);
        assert_eq!(services["db"].get("depends_on"), None);
    }

    pub(in super::super) fn shop(given: Value) -> (Project, Placement) {
        let services = json!({
            "db": { "volumes": [{ "type": "volume", "source": "data" }] },
            "web": { "depends_on": { "db": { "condition": "service_healthy" } } },
            "proxy": { "depends_on": { "web": { "condition": "service_healthy" } } },
        });
        let project = serde_json::from_value(json!({ "services": services })).unwrap();
        (project, serde_json::from_value(json!({ "given": given })).unwrap())
    }
}
