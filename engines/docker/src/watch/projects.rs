//! Reports the services of this host's Compose projects to the router, with what the projects' files say about them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use siphasher::sip::SipHasher13;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tracing::debug;
use weft_api::Client;
use weft_api::compose::{ComposeService, PLACEMENT_FILE, Placement};
use weft_attach::docker_client::compose::{PROJECT_LABEL, Replica};
use weft_attach::docker_client::{Docker, Endpoint, ListedContainer};
use weft_linux::system::files;

use super::inventory::Inventory;

/// The interval at which the projects' files are read again.
const FILES_INTERVAL: Duration = Duration::from_secs(10);
/// The most containers that are reported for one service, so that its description fits an entry of gossip.
const MAX_REPLICAS: usize = 64;
/// The entries of a folder of which one shows that `weft setup compose` has run there.
const SIGNS_OF_SETUP: [&str; 2] = [".weft", "compose.weft.yaml"];

/// A container of a Compose service, with its networks.
#[derive(Debug, Clone)]
pub(super) struct Member {
    name: String,
    replica: Replica,
    is_on_project_network: bool,
    local_networks: Vec<String>,
}

impl Member {
    pub(super) fn of(container: &ListedContainer, inventory: &Inventory) -> Option<Self> {
        let replica = container.replica.clone()?;
        let (joined, others): (Vec<&Endpoint>, Vec<_>) =
            container.endpoints.iter().partition(|endpoint| inventory.is_of_project(endpoint));
        let local = others.into_iter().filter_map(|endpoint| inventory.network_of(endpoint)).filter(|network| {
            network.driver == "bridge" && network.labels.get(PROJECT_LABEL) == Some(&replica.project)
        });
        Some(Self {
            name: container.short_name().to_owned(),
            is_on_project_network: !joined.is_empty(),
            local_networks: local.map(|network| network.name.clone()).collect(),
            replica,
        })
    }
}

/// Reports each change of the containers or of the files. Never returns.
pub(super) async fn report_forever(
    router: &Client,
    docker: &Docker,
    mut lists: watch::Receiver<Vec<Member>>,
) -> anyhow::Error {
    // The plugin may run in a container, while the labels have the paths of dockerd's host.
    let root = PathBuf::from(docker.process().map_or_else(|| "/".to_owned(), |pid| format!("/proc/{pid}/root")));
    let mut reported = None;
    // The present list may be that of an earlier dockerd.
    lists.mark_unchanged();
    let _ = lists.changed().await;
    loop {
        let members = lists.borrow_and_update().clone();
        let host = HostFiles(root.clone());
        let services = spawn_blocking(move || describe_all(&members, &host)).await.ok();
        if let Some(services) = services.filter(|services| reported.as_ref() != Some(services)) {
            match router.set_compose_services(&services).await {
                Ok(()) => reported = Some(services),
                Err(error) => debug!(%error, "the services of Compose projects cannot be reported"),
            }
        }
        let _ = timeout(FILES_INTERVAL, lists.changed()).await;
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
    // A container keeps the paths of the checkout from which it was created.
    let newest = members.iter().map(|member| &member.replica).max_by_key(|replica| replica.created)?;
    let is_set_up = SIGNS_OF_SETUP.iter().any(|sign| host.path(&newest.folder.join(sign)).exists());
    if !is_set_up && !members.iter().any(|member| member.is_on_project_network) {
        return None;
    }
    let recorded = host.read(&newest.folder.join(PLACEMENT_FILE));
    let placement: Option<Placement> = recorded.as_ref().and_then(|text| serde_json::from_slice(text).ok());
    let mut blank = ComposeService::default();
    blank.project.clone_from(&newest.project);
    blank.file = host.read(&newest.file).map(checksum);
    blank.placement = recorded.filter(|_| placement.as_ref().is_none_or(|all| !all.hosts().is_empty())).map(checksum);

    let mut services = BTreeMap::new();
    for Member { name, replica, local_networks, .. } in members {
        let service = services.entry(&replica.service).or_insert_with(|| blank.clone());
        service.service.clone_from(&replica.service);
        service.placed_on = placement.as_ref().and_then(|placement| placement.hosts_of(&replica.service).cloned());
        // A single file is mostly a configuration whose mount lacks `:ro`.
        service.has_data |= replica.written.iter().any(|source| !host.path(source).is_file());
        if is_set_up {
            service.local_networks.extend(local_networks.iter().cloned());
        }
        if service.containers.len() < MAX_REPLICAS {
            service.containers.insert(name.clone(), replica.state);
        }
    }
    Some(services.into_values().collect())
}

/// Returns a checksum of a text, whatever its line endings. Hosts compare it, so it must be the same in every release.
fn checksum(mut text: Vec<u8>) -> String {
    text.retain(|byte| *byte != b'\r');
    format!("{:016x}", SipHasher13::new().hash(&text))
}

/// The root folder of dockerd's host.
struct HostFiles(PathBuf);

impl HostFiles {
    /// Returns the way to a path of the host.
    fn path(&self, path: &Path) -> PathBuf {
        self.0.join(path.strip_prefix("/").unwrap_or(path))
    }

    /// Reads a regular file. An image can bring labels with any path, and reading a pipe or a device might never end.
    fn read(&self, path: &Path) -> Option<Vec<u8>> {
        let path = self.path(path);
        path.metadata().ok().filter(|file| file.is_file() && file.len() > 0)?;
        files::read(path, files::MAX_SETTINGS_FILE_SIZE).ok()
    }
}
