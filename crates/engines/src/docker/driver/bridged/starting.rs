//! Redirects a container's queries while Docker waits for its address, so that the first cannot reach Docker's resolver.
//!
//! The request does not say who asks. But from Docker 28 on, runc has created the container by then, and keeps a FIFO in
//! its folder until the first process may start. Earlier releases have no namespace yet, and leave enough time later.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use serde::Deserialize;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::debug;
use weft_linux::container::docker_queries::{EarlyKey, EarlyRedirects};
use weft_linux::net::netns::NetNs;

use crate::docker::driver::Plugin;
use crate::docker::driver::own_name::data_folder;
use crate::docker::runtime::record::Record;
use crate::read_json;

/// The folder in which runc keeps a folder for each of Docker's containers.
const RUNC_ROOT: &str = "run/docker/runtime-runc/moby";
/// The time after which a container that has got no port is taken to have failed.
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// The part of runc's `state.json` that leads to the container's namespace.
#[derive(Deserialize)]
struct RuncState {
    init_process_pid: u32,
}

impl Plugin {
    /// Makes the plugin redirect the queries of starting containers, for a forwarder that takes them from here.
    #[must_use]
    pub fn with_early_redirects(mut self, redirects: Arc<EarlyRedirects>) -> Self {
        self.bridged.early_redirects = Some(redirects);
        self
    }

    /// Redirects the queries of all containers that the process `dockerd` is starting on the network with this name.
    pub(super) async fn redirect_starting(&self, dockerd: i32, network: String) {
        let Some(redirects) = self.bridged.early_redirects.clone() else {
            return;
        };
        let installing = Arc::clone(&redirects);
        let installed = spawn_blocking(move || {
            let starting = starting_on(dockerd, &network).unwrap_or_default();
            Vec::from_iter(starting.iter().map(|ns| installing.install(ns)))
        });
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

/// Returns the namespaces of the containers on a network that wait for their first process to be started.
fn starting_on(dockerd: i32, network: &str) -> io::Result<Vec<NetNs>> {
    let containers = data_folder(dockerd)?.join("containers");
    let folders = fs::read_dir(format!("/proc/{dockerd}/root/{RUNC_ROOT}"))?.flatten().map(|entry| entry.path());
    let waiting = folders.filter(|folder| folder.join("exec.fifo").exists());
    Ok(waiting.filter_map(|folder| namespace_if_on(network, &folder, &containers)).collect())
}

fn namespace_if_on(network: &str, of_runc: &Path, containers: &Path) -> Option<NetNs> {
    let id = of_runc.file_name()?.to_str()?;
    let record = Record::read(&containers.join(id), id)?;
    record.networks.iter().find(|joined| joined.name == network)?;
    NetNs::of_pid(read_json::<RuncState>(&of_runc.join("state.json"))?.init_process_pid).ok()
}
