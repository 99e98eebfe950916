//! The table of the Compose services of all hosts, which each host fills for itself by gossip.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use weft_api::compose::{ComposeService, State};
use weft_api::report::Reach;
use weft_gossip::{Entry, Topic};
use weft_wire::PeerName;

use super::project_networks::ProjectNetworks;
use crate::counted::Counted;
use crate::homes::Homes;
use crate::mesh::Mesh;
use crate::project_faults::{ProjectFault, project_faults};
use crate::warning::{MAX_NAMED, Warning};

/// The most services that count of one host: more than it has containers.
const MAX_SERVICES: usize = 1024;
/// The time without a report after which the plugin or its Docker is taken to be silent: three of its intervals.
const REPORT_TIMEOUT: Duration = Duration::from_secs(30);

/// The services of all hosts.
#[derive(Debug, Default)]
pub(crate) struct ComposeServices {
    /// The services that each host publishes, by `PROJECT/SERVICE`.
    by_host: BTreeMap<PeerName, BTreeMap<String, ComposeService>>,
    /// This host's services, as its plugin has reported them.
    local: Counted<Vec<ComposeService>>,
    reported_at: Option<Instant>,
}

impl ComposeServices {
    /// Replaces this host's services.
    pub(crate) fn set_local(&mut self, mut services: Vec<ComposeService>, now: Instant) {
        services.truncate(MAX_SERVICES);
        self.local.update(services);
        self.reported_at = Some(now);
    }

    /// Marks the states of this host's containers as unknown, until the next report.
    pub(crate) fn doubt_local(&mut self) {
        if self.reported_at.take().is_some() {
            for service in self.local.iter_mut() {
                service.containers.values_mut().for_each(|state| *state = State::Unknown);
                service.completed = None;
            }
        }
    }

    /// Doubts a report that the plugin has not repeated.
    pub(crate) fn expire(&mut self, now: Instant) {
        if self.reported_at.is_some_and(|at| at + REPORT_TIMEOUT <= now) {
            self.doubt_local();
        }
    }

    pub(crate) fn local_changes(&self) -> u64 {
        self.local.changes()
    }

    /// Publishes this host's services, with what the router knows of their data.
    pub(crate) fn publish(&mut self, homes: &Homes, mesh: &mut Mesh, now: Instant) {
        let mut local = BTreeMap::new();
        for mut found in self.local.iter().cloned() {
            found.has_data = homes.has_copy(&found.project, &found.service);
            found.is_closed = homes.closed().any(|copy| copy.is_of(&found.project, &found.service));
            local.insert(format!("{}/{}", found.project, found.service), found);
        }
        mesh.withdraw_where(|topic| matches!(topic, Topic::ComposeService(name) if !local.contains_key(name)), now);
        for (name, service) in &local {
            if let Ok(record) = serde_json::to_string(service) {
                mesh.publish(Entry::ComposeService(name.clone(), record), now);
            }
        }
        self.by_host.insert(mesh.name(), local);
    }

    /// Returns the hosts that run a service with data.
    pub(crate) fn hosts_with_data(&self, project: &str, service: &str) -> Vec<PeerName> {
        let name = format!("{project}/{service}");
        let copies = self.by_host.iter().filter_map(|(host, services)| Some((*host, services.get(&name)?)));
        copies.filter(|(_, copy)| copy.has_data && copy.is_running()).map(|(host, _)| host).collect()
    }

    /// Sets or removes a service that another host publishes as JSON.
    pub(crate) fn set_remote(&mut self, host: PeerName, name: String, record: Option<&str>) {
        let services = self.by_host.entry(host).or_default();
        services.remove(&name);
        if services.len() < MAX_SERVICES {
            services.extend(record.and_then(|record| serde_json::from_str(record).ok()).map(|service| (name, service)));
        }
    }

    /// Forgets the services of a host that is gone.
    pub(super) fn forget(&mut self, host: PeerName) {
        self.by_host.remove(&host);
    }

    /// Returns all services, sorted by project, service and host.
    pub(crate) fn list(&self, mesh: &Mesh) -> Vec<ComposeService> {
        let mut all = Vec::new();
        for (host, services) in &self.by_host {
            for mut service in services.values().cloned() {
                mesh.nickname(*host).clone_into(&mut service.host);
                service.down = mesh.reach(*host) == Reach::Unreachable;
                service.scoped = mesh.scopes().of(*host).is_some();
                all.push(service);
            }
        }
        all.sort_by(|a, b| (&a.project, &a.service, &a.host).cmp(&(&b.project, &b.service, &b.host)));
        all
    }

    /// Returns a warning for each fault of this host's projects.
    pub(crate) fn warnings(&self, networks: &ProjectNetworks, homes: &Homes, mesh: &Mesh) -> Vec<Warning> {
        let all = self.list(mesh);
        let own = all.iter().filter(|service| service.host == mesh.nickname(mesh.name()));
        let mut faults = project_faults(own, &all, &homes.list(mesh));
        // The comparison of the networks names those that another host has on weft.
        faults.retain(|fault| {
            !matches!(fault, ProjectFault::LocalNetwork { network, .. } if networks.published().any(|on_weft| on_weft.name == *network))
        });
        faults.into_iter().take(MAX_NAMED).map(Warning::Project).collect()
    }
}
