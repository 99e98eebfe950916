//! Recovers containers that are still attached on this host after the state was deleted.
//!
//! Their interfaces keep working, so their addresses are claimed before any are allocated. Their names, labels and
//! attachments to other networks cannot be recovered.

use tokio::sync::oneshot;
use tracing::{info, warn};
use weft_api::Cidr;
use weft_api::types::{self as api, ContainerId};
use weft_net::Netlink;
use weft_net::attach::{InterfaceView, inspect};
use weft_plugin::attach::{HOST_PREFIX, IFNAME};
use weft_plugin::docker::Docker;
use weft_plugin::{Container, Target};
use weft_wire::NetworkKey;

use super::Node;
use crate::event::Failure;

impl Node {
    /// Adopts the containers and host addresses on the default network's bridge, before the first request.
    pub(crate) async fn adopt_survivors(&mut self) {
        self.expose_again().await;
        let netlink = self.host.netlink();
        let ports = netlink.list_ports(&self.config.host.bridge).await;
        let mut ports = ports.unwrap_or_default();
        ports.retain(|port| port.starts_with(HOST_PREFIX));
        if ports.is_empty() {
            return;
        }
        let docker = Docker::open().await.ok();
        for port in ports {
            if let Some((container, view)) = behind(&netlink, &port, docker.as_ref()).await {
                self.adopt(container, port, view);
            }
        }
    }

    /// Moves containers attached by the last run to this run's bridges, which may have different names.
    pub(crate) async fn move_to_bridges(&self) {
        self.host.count_on(self.persisted.state.bindings.iter());
        let bindings = self.persisted.state.bindings.iter();
        let bridges = bindings.filter_map(|binding| {
            let network = binding.network.parse().ok()?;
            let (_, links) = self.host.network(&network)?;
            Some((binding.port.as_str(), links.bridge.as_str()))
        });
        let done = self.host.netlink().assign_ends(&bridges.collect()).await;
        if let Err(error) = done {
            warn!(%error, "containers may be on another bridge than the router's");
        }
    }

    fn adopt(&mut self, container: ContainerId, port: String, view: InterfaceView) {
        info!(%container, "a container on the network is missing from the state: it is added");
        let addresses = view.addresses.iter();
        let bound = self.bind(api::Bind {
            container: container.clone(),
            network: NetworkKey::Default,
            mac: view.mac,
            port,
            addresses: addresses.map(|(addr, _)| *addr).collect(),
        });
        if let Err(failure) = bound {
            warn!(%container, why = failure.error, "other hosts do not know its MAC");
        }
        for (addr, prefix) in view.addresses {
            self.claim_again(container.clone(), Cidr::of(addr, prefix));
        }
    }

    /// Re-exposes the host's addresses that are in our ranges; the others are not weft's.
    async fn expose_again(&mut self) {
        let netlink = self.host.netlink();
        let found = netlink.lasting_addresses(&self.config.host.bridge).await;
        let ranges = self.config.ranges();
        for (addr, prefix) in found.unwrap_or_default() {
            if !ranges.iter().any(|range| range.contains(addr)) {
                continue;
            }
            let cidr = Cidr::of(addr, prefix);
            self.claim_again(ContainerId::expose(), cidr);
            let exposed = api::Expose {
                cidr,
                masquerade: true,
                gateway: false,
            };
            if let Err(failure) = self.expose(exposed).await {
                warn!(%cidr, why = failure.error, "cannot restore an exposed address of the host");
            }
        }
    }

    fn claim_again(&mut self, container: ContainerId, cidr: Cidr) {
        let (reply, answer) = oneshot::channel();
        let id = self.own_request();
        self.claim(id, container.clone(), cidr, reply);
        tokio::spawn(tell_refusal(container, cidr, answer));
    }
}

/// Which container is behind a port, and its interface.
async fn behind(
    netlink: &Netlink,
    port: &str,
    docker: Option<&Docker>,
) -> Option<(ContainerId, InterfaceView)> {
    let id = ContainerId::new(netlink.note(port).await.ok()??).ok()?;
    // Docker's plugin writes other things there.
    Target::of_id(&id)?;
    let ns = Container::of_id(&id, docker).await?.ns?;
    let mut views = inspect(&ns, IFNAME).await.ok()?.into_iter();
    Some((id, views.find(|view| view.name == IFNAME)?))
}

async fn tell_refusal(
    container: ContainerId,
    cidr: Cidr,
    answer: oneshot::Receiver<Result<api::Address, Failure>>,
) {
    if let Ok(Err(failure)) = answer.await {
        warn!(
            %container, %cidr, why = failure.error,
            "a container has an address that is not this peer's. If it belongs to the name this host had before its state was deleted, `weft rmpeer` with that name and attaching the container again will fix this"
        );
    }
}
