//! The table of the Compose services of all hosts, which each host fills for itself by gossip.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use weft_api::compose::{ComposeService, State};
use weft_api::monitoring::Problem;
use weft_api::project_faults::{ProjectFault, project_faults};
use weft_api::report::Reach;
use weft_gossip::RecordKind;
use weft_wire::PeerName;

use super::project_networks::ProjectNetworks;
use crate::counted::Counted;
use crate::homes::Homes;
use crate::mesh::Mesh;
use crate::published::{Publishable, Published};
use crate::warning::MAX_NAMED;

/// The time without a report after which the plugin or its Docker is taken to be silent: three of its intervals.
const REPORT_TIMEOUT: Duration = Duration::from_secs(30);

impl Publishable for ComposeService {
    const KIND: RecordKind = RecordKind::ComposeService;
    /// A host has fewer containers than this.
    const LIMIT: usize = 1024;
}

/// The services of all hosts.
#[derive(Debug, Default)]
pub(crate) struct ComposeServices {
    /// The services that each host publishes, by `PROJECT/SERVICE`.
    pub(crate) published: Published<ComposeService>,
    /// This host's services, as its plugin has reported them.
    local: Counted<Vec<ComposeService>>,
    reported_at: Option<Instant>,
}

impl ComposeServices {
    /// Replaces this host's services.
    pub(crate) fn set_local(&mut self, mut services: Vec<ComposeService>, now: Instant) {
        services.truncate(ComposeService::LIMIT);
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
        self.published.set_local(local, mesh, now);
    }

    /// Returns the hosts that run a service with data, sorted. `us` is this host.
    pub(crate) fn hosts_with_data(&self, project: &str, service: &str, us: PeerName) -> Vec<PeerName> {
        let name = format!("{project}/{service}");
        let mut copies: BTreeMap<_, _> = self.published.named(&name).collect();
        copies.extend(self.published.local().get(&name).map(|own| (us, own)));
        copies.into_iter().filter(|(_, copy)| copy.has_data && copy.is_running()).map(|(host, _)| host).collect()
    }

    /// Returns all services, sorted by project, service and host.
    pub(crate) fn list(&self, mesh: &Mesh) -> Vec<ComposeService> {
        let mut all = Vec::new();
        let own = self.published.local().iter().map(|(name, service)| (name, mesh.name(), service));
        for (_, host, service) in own.chain(self.published.remote()) {
            let mut service = service.clone();
            mesh.nickname(host).clone_into(&mut service.host);
            service.down = mesh.reach(host) == Reach::Unreachable;
            service.scoped = mesh.scopes().of(host).is_some();
            all.push(service);
        }
        all.sort_by(|a, b| (&a.project, &a.service, &a.host).cmp(&(&b.project, &b.service, &b.host)));
        all
    }

    /// Returns a warning for each fault of this host's projects.
    pub(crate) fn warnings(&self, networks: &ProjectNetworks, homes: &Homes, mesh: &Mesh) -> Vec<Problem> {
        let all = self.list(mesh);
        let own = all.iter().filter(|service| service.host == mesh.nickname(mesh.name()));
        let mut faults = project_faults(own, &all, &homes.list(mesh));
        // The comparison of the networks names those that another host has on weft.
        faults.retain(|fault| {
            !matches!(fault, ProjectFault::LocalNetwork { network, .. } if networks.published().any(|on_weft| on_weft.name == *network))
        });
        faults.into_iter().take(MAX_NAMED).map(Problem::from).collect()
    }
}
