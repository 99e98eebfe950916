//! Reports the services of this host's Compose projects to the router, with what the projects' files say about them.
//!
//! The report is repeated for as long as Docker answers, since the router doubts one that is old.

use std::collections::BTreeMap;

use tokio::task::spawn_blocking;
use weft_api::compose::{ComposeService, PROJECT_LABEL};
use weft_attach::docker_client::compose::Replica;
use weft_attach::docker_client::{Docker, Endpoint, ListedContainer};

use super::Watch;
use super::checkout::{Checkout, HostFiles};
use super::inventory::Inventory;

/// The most containers that are reported for one service, so that its description fits an entry of gossip.
const MAX_REPLICAS: usize = 64;

/// A container of a Compose service, with its networks.
#[derive(Debug, Clone)]
pub(super) struct Member {
    name: String,
    replica: Replica,
    is_on_weft: bool,
    local_networks: Vec<String>,
}

impl Member {
    pub(super) fn of(container: &ListedContainer, inventory: &Inventory) -> Option<Self> {
        let replica = container.replica.clone().filter(|replica| !replica.is_one_off)?;
        let (joined, others): (Vec<&Endpoint>, Vec<_>) =
            container.endpoints.iter().partition(|end| inventory.is_of_project(end) || inventory.is_of_plugin(end));
        let local = others.into_iter().filter_map(|endpoint| inventory.network_of(endpoint)).filter(|network| {
            network.driver == "bridge" && network.labels.get(PROJECT_LABEL) == Some(&replica.project)
        });
        Some(Self {
            name: container.short_name().to_owned(),
            is_on_weft: !joined.is_empty(),
            local_networks: local.map(|network| network.name.clone()).collect(),
            replica,
        })
    }
}

impl Watch {
    /// Reports the services of the last list of containers, unless Docker is frozen, and that list may be out of date.
    pub(super) async fn report_projects(&self, docker: &Docker, host: &HostFiles) -> anyhow::Result<()> {
        if !docker.answers().await {
            return Ok(self.router.doubt_compose_services().await?);
        }
        let members = self.findings.borrow().members.clone();
        let host = host.clone();
        let mut services = spawn_blocking(move || describe_all(&members, &host)).await?;
        self.jobs.add_outcomes(&mut services, docker).await?;
        Ok(self.router.set_compose_services(&services).await?)
    }
}

fn describe_all(members: &[Member], host: &HostFiles) -> Vec<ComposeService> {
    let mut projects: BTreeMap<&str, Vec<&Member>> = BTreeMap::new();
    for member in members {
        projects.entry(&member.replica.project).or_default().push(member);
    }
    projects.values().filter_map(|members| describe(members, host)).flatten().collect()
}

/// Describes the services of one project; `None` if it is not on weft.
fn describe(members: &[&Member], host: &HostFiles) -> Option<Vec<ComposeService>> {
    let checkout = Checkout::of(members.iter().map(|member| &member.replica), host)?;
    let is_set_up = checkout.set_up_at.is_some();
    if !is_set_up && !members.iter().any(|member| member.is_on_weft) {
        return None;
    }
    let mut blank = ComposeService::default();
    blank.file = checkout.file_checksum;
    blank.placement = checkout.placement_checksum;
    blank.lacks_hook = is_set_up && !checkout.has_hook;

    let mut services = BTreeMap::new();
    for Member { name, replica, local_networks, .. } in members {
        let service = services.entry(&replica.service).or_insert_with(|| blank.clone());
        service.project.clone_from(&replica.project);
        service.service.clone_from(&replica.service);
        service.placed_on = checkout.placement.hosts_of(&replica.service).cloned();
        let unplaced = checkout.placement.unplaced.as_ref();
        service.is_new = service.placed_on.is_none() && unplaced.is_some_and(|all| !all.contains(&replica.service));
        if is_set_up {
            service.local_networks.extend(local_networks.iter().cloned());
        }
        if service.containers.len() < MAX_REPLICAS {
            service.containers.insert(name.clone(), replica.state);
        }
    }
    Some(services.into_values().collect())
}
