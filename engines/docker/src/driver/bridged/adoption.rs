//! Gives the router a record for each container on a joined bridge, and then opens the container's port.
//!
//! Docker names an endpoint only once its container runs, so the first record is named after the port. Until it has
//! labels, every policy isolates the container.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tracing::{debug, warn};
use weft_api::Client;
use weft_api::endpoint::{Endpoints, Owner};
use weft_linux::Netlink;
use weft_linux::container::docker_ports::{DockerPort, NewPorts};
use weft_plugin::Chore;

use crate::driver::holders::{new_holder, reserve};
use crate::driver::{ANSWER_TIMEOUT, Driver, network, own_name};

/// The interval at which ports are looked for if the kernel announces no change.
const RESCAN_INTERVAL: Duration = Duration::from_secs(5);
/// The pause after an adoption has failed.
const RETRY_DELAY: Duration = Duration::from_millis(500);

impl Driver {
    /// Adopts the containers on Docker's bridges, for the life of the process.
    ///
    /// # Errors
    /// The host's links cannot be watched.
    pub(crate) async fn adopt_containers(self: Arc<Self>) -> anyhow::Result<()> {
        let links = Netlink::new()?;
        let mut ports = NewPorts::new(links.clone());
        let mut adoptions: BTreeMap<String, JoinHandle<()>> = BTreeMap::new();
        loop {
            // This comes first, so that the list shows what the finished ones have done.
            adoptions.retain(|_, task| !task.is_finished());
            let listed = ports.list().await.inspect_err(|error| debug!(%error, "Docker's ports cannot be listed"));
            for port in listed.unwrap_or_default() {
                let entry = adoptions.entry(port.name.clone());
                entry.or_insert_with(|| tokio::spawn(Arc::clone(&self).adopt_patiently(links.clone(), port)));
            }
            let _ = timeout(RESCAN_INTERVAL, ports.changed()).await;
        }
    }

    /// Tries to adopt a port for as long as it exists.
    async fn adopt_patiently(self: Arc<Self>, links: Netlink, port: DockerPort) {
        let mut is_logged = false;
        while let Err(error) = self.adopt(&links, &port).await {
            sleep(RETRY_DELAY).await;
            if !links.exists(&port.name).await.unwrap_or(false) {
                return;
            }
            if !std::mem::replace(&mut is_logged, true) {
                warn!(port = port.name, %error, "a container on Docker's bridge has no network for now");
            }
        }
        self.machine.request(Chore::Containers);
    }

    async fn adopt(&self, links: &Netlink, port: &DockerPort) -> anyhow::Result<()> {
        let (mac, addresses) = port.read().await?;
        if let Some((dockerd, first)) = self.bridged.dockerd().zip(addresses.first()) {
            own_name::mend(&dockerd, first.addr());
        }
        let (holder, request) = network::record(&port.name, port.network.clone(), mac, &port.name, &addresses)?;
        timeout(ANSWER_TIMEOUT, self.router.attach(&holder, &request)).await??;
        Ok(port.open(links, mac, &addresses).await?)
    }
}

/// Gives each adopted port a record under the id of its endpoint, and holds the addresses that the router has lost.
pub(crate) async fn register_endpoints(router: &Client, records: &Endpoints, ports: &BTreeMap<String, DockerPort>) {
    for (endpoint, port) in ports {
        if let Err(error) = register(router, records, endpoint, port).await {
            debug!(port = port.name, %error, "an endpoint on Docker's bridge cannot be registered");
        }
    }
}

async fn register(router: &Client, records: &Endpoints, endpoint: &str, port: &DockerPort) -> anyhow::Result<()> {
    let provisional = Owner::DockerEndpoint.id(&port.name)?;
    let mut owners =
        records.endpoints.iter().filter(|record| record.interfaces.iter().any(|known| known.port == port.name));
    if owners.any(|record| record.id != provisional) {
        return Ok(());
    }
    let mac = port.alias.mac.context("the port has no MAC")?;
    let addresses = &port.alias.addresses;
    for cidr in addresses {
        if router.holders(cidr.addr()).await?.is_empty() {
            router.add_pool(cidr.subnet()).await?;
            reserve(router, &new_holder()?, *cidr, Some(RETRY_DELAY)).await?;
        }
    }
    let (holder, request) = network::record(endpoint, port.network.clone(), mac, &port.name, addresses)?;
    router.attach(&holder, &request.made(&[])).await?;
    Ok(())
}
