//! The loop that follows Docker's events, and runs the chores that the plugin's machine asks for.
//!
//! Each [`Chore`] is a method in a module of its own, which compares a part of Docker with the router. All run on one
//! task, and pass on what they have found through `Findings`.
//!
//! The loop runs in the plugin's process, which runs whenever Docker does, outlives the router, and, unlike the router,
//! may wait for Docker indefinitely.

mod checkout;
mod claims;
mod containers;
mod copies;
mod discovery;
mod events;
mod failed_starts;
mod inventory;
mod labels;
mod local_names;
mod naming;
mod networks;
mod projects;
mod reattach;
mod restarts;
mod restoration;

use std::cell::RefCell;
use std::fmt::Display;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use anyhow::anyhow;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tracing::{debug, info};
use weft_api::Client;
use weft_api::home::DataCopy;
use weft_attach::docker_client::{Docker, DockerError, EVENT_STREAM_ENDED, Event};
use weft_plugin::{Chore, Effect};

use self::checkout::HostFiles;
pub use self::local_names::{LocalClient, LocalNames};
use crate::driver::Driver;
use crate::jobs::Jobs;

/// The pause after a chore has failed.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// The watch of one host's Docker.
pub(crate) struct Watch {
    driver: Arc<Driver>,
    router: Client,
    /// The name of weft's Docker network.
    network: &'static str,
    /// True if that network is created whenever it is missing.
    maintains_network: bool,
    /// The channel to the forwarder of containers' queries.
    local_names: watch::Sender<LocalNames>,
    jobs: Arc<Jobs>,
    tracked: RefCell<containers::Tracked>,
    findings: RefCell<Findings>,
}

/// What the chores have learned of the running dockerd.
#[derive(Debug, Default)]
struct Findings {
    events: events::RecentEvents,
    /// True once the containers that ran before the first event are among those to be handled.
    has_listed_running: bool,
    /// The last list of containers, as soon as Docker has given it.
    listing: Option<copies::Listing>,
    /// The same containers, once their endpoints on weft are known.
    on_weft: inventory::OnWeft,
    /// The containers of Compose services, once their names are registered.
    members: Vec<projects::Member>,
    own_names: restoration::Checks,
    /// What the copies of services with data were last derived from.
    storage: copies::Facts,
    /// True if a container or a network has been created, or a volume removed, since `storage` was taken.
    has_creations: bool,
    /// The version of all hosts' copies that the router has named last.
    copies_version: u64,
    /// This host's copies that get no clients.
    closed: Vec<DataCopy>,
    next_network_report: Option<Instant>,
    last_network_error: String,
}

impl Watch {
    pub(crate) fn new(
        driver: Arc<Driver>,
        network: &'static str,
        maintains_network: bool,
        local_names: watch::Sender<LocalNames>,
        jobs: Arc<Jobs>,
    ) -> Self {
        let router = Client::new(driver.patient_router().socket());
        let (tracked, findings) = Default::default();
        Self { driver, router, network, maintains_network, local_names, jobs, tracked, findings }
    }

    /// Watches Docker for the life of the process, and waits for it while it is not running. `effects` has those of the
    /// machine that concern Docker.
    pub(crate) async fn run(&self, mut effects: mpsc::UnboundedReceiver<Effect>) {
        let mut last_error = String::new();
        while let Some(effect) = effects.recv().await {
            // A chore that comes here was meant for a dockerd that has gone.
            if !matches!(effect, Effect::OpenDocker) {
                continue;
            }
            let error = match Docker::open().await {
                Ok(docker) => self.follow(&Arc::new(docker), &mut effects).await,
                Err(error) => error.into(),
            };
            self.driver.set_docker(None);
            if let Some(DockerError::Absent { .. } | DockerError::Stopped | DockerError::Remote(_)) =
                error.downcast_ref()
            {
                self.driver.machine.with(|plugin, _| plugin.handle_ready());
            }
            let _ = self.router.doubt_compose_services().await;
            if is_news(&mut last_error, &error) {
                info!(why = %error, "Docker's containers and networks are not watched for now");
            }
        }
    }

    /// Runs the chores for one dockerd; returns when its event stream ends.
    async fn follow(&self, docker: &Arc<Docker>, effects: &mut mpsc::UnboundedReceiver<Effect>) -> anyhow::Error {
        info!("Docker's containers are watched");
        // A closed copy may run on beside a new dockerd, and must not get its names back meanwhile.
        let closed = self.findings.take().closed;
        self.findings.borrow_mut().closed = closed;
        self.driver.set_docker(Some(Arc::clone(docker)));
        let host = HostFiles::of(docker);
        let mut events = pin!(docker.listen(|event| self.handle_event(event)));
        let mut chores = FuturesUnordered::new();
        loop {
            tokio::select! {
                ended = &mut events => return ended.map_or_else(anyhow::Error::from, |()| anyhow!(EVENT_STREAM_ENDED)),
                Some(Effect::Run(chore)) = effects.recv() => chores.push(self.run_chore(chore, docker, &host)),
                Some(()) = chores.next() => {}
            }
        }
    }

    fn handle_event(&self, event: Event) {
        let machine = &self.driver.machine;
        let findings = &mut self.findings.borrow_mut();
        if matches!(event, Event::Created | Event::VolumeRemoved | Event::Network) {
            findings.has_creations = true;
            machine.request(Chore::Copies);
        }
        machine.request(if event == Event::Network { Chore::Networks } else { Chore::Containers });
        findings.events.record(event);
    }

    async fn run_chore(&self, chore: Chore, docker: &Docker, host: &HostFiles) {
        let result = match chore {
            Chore::Containers => self.check_containers(docker).await,
            Chore::Networks => Ok(Some(self.check_networks(docker).await)),
            Chore::GatewayBridge => {
                let is_sound = self.driver.check_gateway_bridge(docker, self.maintains_network).await;
                // A change of the firewall is no event.
                Ok((!is_sound).then_some(RETRY_DELAY))
            }
            Chore::Restoration => self.restore_containers(docker).await,
            Chore::Projects => self.report_projects(docker, host).await.map(|()| None),
            Chore::Copies => Ok(self.check_copies(docker, host).await),
            Chore::RemoteCopies => self.await_remote_copies().await.map(|()| None),
            Chore::FailedStarts => self.retry_failed_starts(docker).await.map(|()| None),
        };
        // If dockerd is gone, the event stream ends and cancels the chores. Other errors are transient.
        let again_in = result.unwrap_or_else(|error| {
            debug!(?chore, %error, "Docker cannot be compared with the router");
            Some(RETRY_DELAY)
        });
        self.driver.machine.with(|plugin, now| plugin.handle_chore_done(chore, again_in, now));
    }
}

/// Returns whether an error differs from the last one that was logged, and makes it the last one.
fn is_news(last: &mut String, error: &impl Display) -> bool {
    std::mem::replace(last, error.to_string()) != *last
}

#[cfg(test)]
mod tests;
