//! Collects Docker's events between two checks of its containers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;
use weft_api::ContainerId;
use weft_attach::docker_client::Event;

/// The time for which an exited container is reported as just ended. The router notices its missing interface within
/// half that time.
const JUST_ENDED_DURATION: Duration = Duration::from_secs(2);

/// The facts that only Docker's events reveal, and its list of containers does not.
#[derive(Debug, Default)]
pub(super) struct RecentEvents {
    /// Containers that exited a moment ago, with the time at which the event arrived.
    pub(super) ended: BTreeMap<ContainerId, Instant>,
    /// Containers whose start or exit is yet to be handled, with the time at which the event arrived.
    pub(super) pending: BTreeMap<ContainerId, Instant>,
    /// The signals that containers were sent since they started.
    pub(super) signals: BTreeSet<(ContainerId, i32)>,
    /// Renamed containers and their former names.
    pub(super) renamed: Vec<(ContainerId, String)>,
}

impl RecentEvents {
    pub(super) fn record(&mut self, event: Event) {
        if let Event::Started(id) | Event::Stopped(id) = &event {
            self.signals.retain(|(signalled, _)| signalled != id);
            self.pending.insert(id.clone(), Instant::now());
        }
        match event {
            Event::Signalled(id, signal) => {
                self.signals.insert((id, signal));
            }
            Event::Stopped(id) => {
                self.ended.insert(id, Instant::now());
            }
            Event::Started(id) => {
                self.ended.remove(&id);
            }
            Event::Renamed(id, before) => self.renamed.push((id, before)),
            Event::Created | Event::Changed | Event::VolumeRemoved | Event::Network => {}
        }
    }

    /// Returns the containers that exited so recently that the router may still have their interfaces.
    pub(super) fn just_ended(&mut self) -> BTreeSet<ContainerId> {
        self.ended.retain(|_, since| since.elapsed() < JUST_ENDED_DURATION);
        self.ended.keys().cloned().collect()
    }
}
