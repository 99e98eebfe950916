//! Reports the labels and the health of Docker's containers to the router.
//!
//! Labels select an address. So a container that shares the network namespace of another, as an application does with
//! its sidecar, adds its labels to those of that container while it runs.

use std::collections::{BTreeMap, BTreeSet};

use tracing::warn;
use weft_api::endpoint::{Endpoints, Owner};
use weft_api::policy::{CONFLICTS_LABEL, INTERNAL_LABEL};
use weft_api::service::{HEALTH_LABEL, HEALTHY, NAME_LABEL, ONE_OFF, PAUSED_LABEL, STOPPING};
use weft_api::{Client, ContainerId};
use weft_attach::docker_client::DockerContainer;

use super::inventory::Inventory;

type Labels = BTreeMap<String, String>;

const SIGKILL: i32 = 9;
const SIGTERM: i32 = 15;

/// The state that is kept between two reports of labels.
#[derive(Debug, Default)]
pub(super) struct Labelling {
    /// The signals that containers were sent since they started.
    pub(super) signals: BTreeSet<(ContainerId, i32)>,
    /// The labels that were last reported, by the id of their record.
    reported: BTreeMap<ContainerId, Labels>,
}

impl Labelling {
    /// Sends the router the labels that have changed, and those that it lacks, without which every policy isolates a
    /// container.
    pub(super) async fn reconcile(&mut self, router: &Client, records: &Endpoints, inventory: &Inventory) {
        let unlabelled: BTreeSet<&ContainerId> =
            records.endpoints.iter().filter(|record| record.lacks_labels).map(|record| &record.id).collect();
        let guests: Vec<_> = inventory.running().filter(|(guest, _)| guest.namespace_owner.is_some()).collect();
        let before = std::mem::take(&mut self.reported);
        for (container, details) in inventory.running() {
            let mut labels = self.with_health(details);
            for (_, guest) in guests.iter().filter(|(guest, _)| guest.is_behind(container)) {
                // The end of a tool that was run in a backend's namespace must not drain that backend.
                let is_backend = guest.names.labels.contains_key(NAME_LABEL);
                add_guest(&mut labels, if is_backend { self.with_health(guest) } else { guest.names.labels.clone() });
            }
            if inventory.is_enclosed(container) {
                labels.insert(INTERNAL_LABEL.to_owned(), true.to_string());
            }

            let mut ids: Vec<_> =
                inventory.plugin_endpoints(container).flat_map(|end| Owner::DockerEndpoint.id(&end.id)).collect();
            if inventory.is_attached(container) || unlabelled.contains(&container.id) {
                ids.push(container.id.clone());
            }
            for id in ids {
                if (before.get(&id) != Some(&labels) || unlabelled.contains(&id))
                    && let Err(error) = router.set_labels(&id, Some(labels.clone()), None).await
                {
                    warn!(container = %id, %error, "the labels of a container cannot be registered");
                    continue;
                }
                self.reported.insert(id, labels.clone());
            }
        }
    }

    /// Returns a container's own labels, which say that it is stopping once it was sent its stop signal.
    fn with_health(&self, container: &DockerContainer) -> Labels {
        let mut labels = container.names.labels.clone();
        let signals = [container.stop_signal.unwrap_or(SIGTERM), SIGKILL];
        if signals.into_iter().any(|signal| self.signals.contains(&(container.id.clone(), signal))) {
            labels.insert(HEALTH_LABEL.to_owned(), STOPPING.to_owned());
        }
        labels
    }
}

/// Adds the labels of a container that shares the address. Of two values the first stays, and of two health states the
/// worse.
fn add_guest(labels: &mut Labels, mut guest: Labels) {
    guest.remove(PAUSED_LABEL);
    if let Some(health) = guest.remove(HEALTH_LABEL).filter(|health| health != ONE_OFF)
        && labels.get(HEALTH_LABEL).is_none_or(|own| own == HEALTHY)
    {
        labels.insert(HEALTH_LABEL.to_owned(), health);
    }
    let mut conflicts = Vec::from_iter(labels.remove(CONFLICTS_LABEL));
    for (key, value) in guest {
        if *labels.entry(key.clone()).or_insert_with(|| value.clone()) != value && !is_bookkeeping(&key) {
            conflicts.push(key);
        }
    }
    if !conflicts.is_empty() {
        labels.insert(CONFLICTS_LABEL.to_owned(), conflicts.join(","));
    }
}

/// Returns whether a label is one of the many that tools set, which would make the list of conflicts too long.
fn is_bookkeeping(key: &str) -> bool {
    let of_compose = key.strip_prefix("com.docker.compose.");
    key.starts_with("org.") || of_compose.is_some_and(|rest| !matches!(rest, "project" | "service"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_guest_adds_its_labels_and_its_bad_health_and_conflicts_are_listed() {
        let mut merged = labels(&[("role", "vpn"), (HEALTH_LABEL, HEALTHY)]);
        add_guest(&mut merged, labels(&[("role", "db"), ("tier", "back"), (HEALTH_LABEL, "starting")]));
        let expected = [("role", "vpn"), ("tier", "back"), (HEALTH_LABEL, "starting"), (CONFLICTS_LABEL, "role")];
        assert_eq!(merged, labels(&expected));
    }

    fn labels(pairs: &[(&str, &str)]) -> Labels {
        pairs.iter().map(|&(key, value)| (key.to_owned(), value.to_owned())).collect()
    }
}
