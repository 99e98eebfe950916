//! Containers that Docker failed to start because weft was not ready: no router, plugin or address.
//!
//! This happens at boot, and Docker does not retry. They are started as soon as weft is ready; one that still fails is
//! retried with increasing delays.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tracing::{debug, info, warn};
use weft_api::Client;
use weft_wire::Backoff;

use crate::docker_client::{Docker, DockerError};

/// The interval between checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The first and the longest pause after a container that could not be started.
const RETRY_PAUSES: Backoff = Backoff::doubling(Duration::from_secs(10), Duration::from_secs(300));

/// Failed tries by the container's id: when the next one is due, and the pause after it.
type Tries = BTreeMap<String, (Instant, Backoff)>;

/// Starts such containers, as long as the process runs. Docker's network for weft is called `network`.
pub async fn start_given_up(router: Client, network: &str) {
    let mut tries = Tries::new();
    loop {
        sleep(CHECK_INTERVAL).await;
        if is_ready(&router).await {
            if let Err(error) = retry(&mut tries, network).await {
                debug!(%error, "cannot look for containers that Docker failed to start");
            }
        }
    }
}

/// Whether the router is there and gives out addresses.
async fn is_ready(router: &Client) -> bool {
    router
        .endpoints()
        .await
        .is_ok_and(|records| records.network.pool.is_none_or(|pool| !records.fenced.contains(&pool)))
}

async fn retry(tries: &mut Tries, network: &str) -> Result<(), DockerError> {
    let docker = match Docker::open().await {
        Err(DockerError::Absent { .. }) => return Ok(()),
        opened => opened?,
    };
    start(&docker, tries, network).await
}

pub(super) async fn start(docker: &Docker, tries: &mut Tries, network: &str) -> Result<(), DockerError> {
    let given_up = docker.given_up(network).await?;
    tries.retain(|id, _| given_up.iter().any(|(other, _)| other == id));
    for (id, name) in given_up {
        let mut backoff = match tries.get(&id) {
            Some((due, _)) if Instant::now() < *due => continue,
            Some((_, backoff)) => *backoff,
            None => RETRY_PAUSES,
        };
        match docker.start(&id).await {
            Ok(()) => {
                info!(
                    container = name,
                    "Docker could not start the container because weft was not ready: it is started again"
                );
                tries.remove(&id);
            }
            Err(error) => {
                let pause = backoff.next_pause();
                warn!(container = name, %error, again_in = ?pause, "Docker could not start the container because weft was not ready, and it still cannot be started");
                tries.insert(id, (Instant::now() + pause, backoff));
            }
        }
    }
    Ok(())
}
