//! Reports the changes of this host's running containers to the router, which passes them on to hosts that ask.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;

use tracing::debug;
use weft_api::Client;
use weft_api::discovery::{DiscoveryContainer, Report, SOCKET};
use weft_attach::docker_client::ListedContainer;

use super::inventory::Inventory;

/// The containers that the router has, by id; `None` if that is not known.
#[derive(Debug, Default)]
pub(super) struct Reported(Option<BTreeMap<String, DiscoveryContainer>>);

impl Reported {
    pub(super) async fn reconcile(&mut self, router: &Client, containers: &[ListedContainer], inventory: &Inventory) {
        let running = containers.iter().filter(|container| container.running);
        let current: BTreeMap<_, _> = running.map(|one| (one.id.to_string(), describe(one, inventory))).collect();
        let mut report = Report::default();
        report.is_complete = self.0.is_none();
        let before = self.0.take().unwrap_or_default();
        for id in before.keys().chain(current.keys()).filter(|id| before.get(*id) != current.get(*id)) {
            report.changes.insert(id.clone(), current.get(id).cloned());
        }
        if report != Report::default()
            && let Err(error) = router.report_for_discovery(&report).await
        {
            debug!(%error, "the containers cannot be reported for discovery");
            return;
        }
        self.0 = Some(current);
    }
}

fn describe(listed: &ListedContainer, inventory: &Inventory) -> DiscoveryContainer {
    let mut container = listed.description.clone();
    container.id = listed.id.to_string();
    container.name.clone_from(&listed.name);
    let local = container.local.get_or_insert_default();
    local.on_weft = inventory.plugin_endpoints(listed).map(|endpoint| endpoint.network.clone()).collect();
    if listed.uses_discovery
        && let Some(pid) = inventory.pid_of(listed)
    {
        local.namespace = fs::metadata(format!("/proc/{pid}/ns/net")).ok().map(|namespace| namespace.ino());
        let mounts = fs::read_to_string(format!("/proc/{pid}/mountinfo"));
        local.has_dead_socket = mounts.is_ok_and(|mounts| mounts.contains(&format!("{SOCKET}//deleted")));
    }
    container
}
