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

/// The interval between checks for containers that Docker failed to start.
const FAILED_START_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The first and the longest pause after a container that could not be started.
const FAILED_START_BACKOFF: Backoff = Backoff::doubling(Duration::from_secs(10), Duration::from_secs(300));

/// The containers that still fail to start, by id, each with the time of its next attempt and its backoff.
type Retries = BTreeMap<String, (Instant, Backoff)>;

/// Periodically starts the containers that Docker failed to start because weft was not ready. Never returns. `network`
/// is the name of weft's Docker network.
pub async fn retry_failed_starts(router: Client, network: &str) {
    let mut retries = Retries::new();
    loop {
        sleep(FAILED_START_CHECK_INTERVAL).await;
        if is_ready(&router).await {
            if let Err(error) = retry(&mut retries, network).await {
                debug!(%error, "cannot look for containers that Docker failed to start");
            }
        }
    }
}

/// Returns whether the router is running and can allocate addresses.
async fn is_ready(router: &Client) -> bool {
    router
        .endpoints()
        .await
        .is_ok_and(|records| records.network.pool.is_none_or(|pool| !records.fenced.contains(&pool)))
}

async fn retry(retries: &mut Retries, network: &str) -> Result<(), DockerError> {
    let docker = match Docker::open().await {
        Err(DockerError::Absent { .. }) => return Ok(()),
        opened => opened?,
    };
    start(&docker, retries, network).await
}

pub(super) async fn start(docker: &Docker, retries: &mut Retries, network: &str) -> Result<(), DockerError> {
    let given_up = docker.failed_restarts(network).await?;
    retries.retain(|id, _| given_up.iter().any(|(other, _)| other == id));
    for (id, name) in given_up {
        let mut backoff = match retries.get(&id) {
            Some((due, _)) if Instant::now() < *due => continue,
            Some((_, backoff)) => *backoff,
            None => FAILED_START_BACKOFF,
        };
        match docker.start(&id).await {
            Ok(()) => {
                info!(
                    container = name,
                    "Docker could not start the container because weft was not ready: it is started again"
                );
                retries.remove(&id);
            }
            Err(error) => {
                let pause = backoff.next_pause();
                warn!(container = name, %error, again_in = ?pause, "Docker could not start the container because weft was not ready, and it still cannot be started");
                retries.insert(id, (Instant::now() + pause, backoff));
            }
        }
    }
    Ok(())
}
