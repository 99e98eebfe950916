//! Containers that Docker failed to start because of weft: there was no router, plugin or address, or the plugin could
//! not tell them apart.
//!
//! This happens at boot, and Docker does not retry. They are started one by one as soon as the router runs; one that
//! still fails is retried with increasing delays.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tracing::{debug, info, warn};
use weft_api::Client;
use weft_attach::docker_client::{Docker, DockerError};
use weft_wire::Backoff;

use crate::driver::Upkeep;

/// The interval between checks for containers that Docker failed to start.
const FAILED_START_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The first and the longest pause after a container that could not be started.
const FAILED_START_BACKOFF: Backoff = Backoff::doubling(Duration::from_secs(10), Duration::from_secs(300));

/// The containers that still fail to start, by id, each with the time of its next attempt and its backoff.
type Retries = BTreeMap<String, (Instant, Backoff)>;

/// Starts the containers that Docker failed to start because of weft, at once and periodically. Never returns.
/// `network` is the name of weft's Docker network.
pub(super) async fn retry_forever(
    upkeep: Upkeep<'_>,
    router: &Client,
    docker: &Docker,
    network: &str,
) -> anyhow::Error {
    let mut retries = Retries::new();
    loop {
        if let Ok(records) = router.endpoints().await {
            // A router that is cut off from its peers has only the addresses that it has kept.
            let is_fenced = records.network.pool.is_some_and(|pool| records.fenced.contains(&pool));
            if let Err(error) = start(upkeep, docker, &mut retries, network, is_fenced).await {
                debug!(%error, "cannot look for containers that Docker failed to start");
            }
        }
        sleep(FAILED_START_CHECK_INTERVAL).await;
    }
}

pub(super) async fn start(
    upkeep: Upkeep<'_>,
    docker: &Docker,
    retries: &mut Retries,
    network: &str,
    is_fenced: bool,
) -> Result<(), DockerError> {
    let given_up = docker.failed_restarts(network).await?;
    retries.retain(|id, _| given_up.iter().any(|(other, _)| other == id));
    for (id, name) in given_up {
        let mut backoff = match retries.get(&id) {
            Some((due, _)) if is_fenced || Instant::now() < *due => continue,
            Some((_, backoff)) => *backoff,
            None => FAILED_START_BACKOFF,
        };
        match upkeep.start(docker, &id, &name).await {
            Ok(()) => {
                info!(container = name, "Docker could not start the container by itself: it is started now");
                retries.remove(&id);
            }
            Err(error) => {
                let pause = backoff.next_pause();
                warn!(container = name, %error, again_in = ?pause, "Docker could not start the container because of weft, and it still cannot be started");
                retries.insert(id, (Instant::now() + pause, backoff));
            }
        }
    }
    Ok(())
}
