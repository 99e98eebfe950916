//! Redirects a container's queries while Docker waits for its address, so that the first cannot reach Docker's resolver.
//!
//! The request does not say who asks. But from Docker 28 on, runc has created the container by then. Earlier releases
//! have no namespace yet, and leave enough time later.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::debug;
use weft_linux::container::docker_queries::{EarlyKey, EarlyRedirects};

use crate::driver::Driver;
use crate::driver::dockerd::Dockerd;

/// The time after which a container that has got no port is taken to have failed.
const START_TIMEOUT: Duration = Duration::from_secs(30);

impl Driver {
    /// Redirects the queries of all containers that dockerd is starting on the network with this name.
    pub(super) async fn redirect_starting(&self, dockerd: &Dockerd, network: &str) {
        let Some(redirects) = self.bridged.early_redirects.clone() else {
            return;
        };
        let starting = dockerd.starting();
        let joining = starting.iter().filter(|found| found.record.networks.iter().any(|joined| joined.name == network));
        let namespaces = Vec::from_iter(joining.filter_map(|container| dockerd.namespace(container)));
        let installing = Arc::clone(&redirects);
        let installed = spawn_blocking(move || Vec::from_iter(namespaces.iter().map(|ns| installing.install(ns))));
        for result in installed.await.unwrap_or_default() {
            match result {
                Ok(Some(key)) => drop(tokio::spawn(discard_later(Arc::clone(&redirects), key))),
                Ok(None) => {}
                Err(error) => debug!(%error, "a container's queries are redirected only once it has its port"),
            }
        }
    }
}

async fn discard_later(redirects: Arc<EarlyRedirects>, key: EarlyKey) {
    sleep(START_TIMEOUT).await;
    // Closing the socket that owns a table takes milliseconds.
    spawn_blocking(move || redirects.discard(key));
}
