//! The table of the Compose services of all hosts, which each host fills for itself by gossip.

use std::collections::BTreeMap;
use std::time::Instant;

use weft_api::compose::ComposeService;
use weft_api::report::Reach;
use weft_gossip::{Entry, Topic};
use weft_wire::PeerName;

use super::project_networks::ProjectNetworks;
use crate::mesh::Mesh;
use crate::project_faults::{ProjectFault, project_faults};
use crate::warning::{MAX_NAMED, Warning};

/// The most services that count of one host: more than it has containers.
const MAX_SERVICES: usize = 1024;

/// The services of each host, by `PROJECT/SERVICE`.
#[derive(Debug, Default)]
pub(crate) struct ComposeServices(BTreeMap<PeerName, BTreeMap<String, ComposeService>>);

impl ComposeServices {
    /// Replaces and publishes this host's services.
    pub(crate) fn set_local(&mut self, services: Vec<ComposeService>, mesh: &mut Mesh, now: Instant) {
        let named = services.into_iter().map(|found| (format!("{}/{}", found.project, found.service), found));
        let local: BTreeMap<_, _> = named.take(MAX_SERVICES).collect();
        mesh.withdraw_where(|topic| matches!(topic, Topic::ComposeService(name) if !local.contains_key(name)), now);
        for (name, service) in &local {
            if let Ok(record) = serde_json::to_string(service) {
                mesh.publish(Entry::ComposeService(name.clone(), record), now);
            }
        }
        self.0.insert(mesh.name(), local);
    }

    /// Sets or removes a service that another host publishes as JSON.
    pub(crate) fn set_remote(&mut self, host: PeerName, name: String, record: Option<&str>) {
        let services = self.0.entry(host).or_default();
        services.remove(&name);
        if services.len() < MAX_SERVICES {
            services.extend(record.and_then(|record| serde_json::from_str(record).ok()).map(|service| (name, service)));
        }
    }

    /// Forgets the services of a host that is gone.
    pub(super) fn forget(&mut self, host: PeerName) {
        self.0.remove(&host);
    }

    /// Returns all services, sorted by project, service and host.
    pub(crate) fn list(&self, mesh: &Mesh) -> Vec<ComposeService> {
        let mut all = Vec::new();
        for (host, services) in &self.0 {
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
    pub(crate) fn warnings(&self, networks: &ProjectNetworks, mesh: &Mesh) -> Vec<Warning> {
        let all = self.list(mesh);
        let own = all.iter().filter(|service| service.host == mesh.nickname(mesh.name()));
        let mut faults = project_faults(own, &all);
        // The comparison of the networks names those that another host has on weft.
        faults.retain(|fault| {
            !matches!(fault, ProjectFault::LocalNetwork { network, .. } if networks.published().any(|on_weft| on_weft.name == *network))
        });
        faults.into_iter().take(MAX_NAMED).map(Warning::Project).collect()
    }
}
