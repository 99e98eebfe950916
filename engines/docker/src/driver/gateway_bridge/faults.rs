//! Finds what the gateway bridge does wrong for the containers that are on it, and the commands that replace it.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use weft_api::gateway_bridge::{Cause, Fault};
use weft_attach::docker_client::model::Network;
use weft_attach::docker_client::{Docker, DockerError, ListedContainer};
use weft_linux::container::gateway_bridge::BRIDGE;

use super::plan::{Maker, Plan};

/// The most ports that a fault names. One container may publish thousands.
const MAX_NAMED_PORTS: usize = 50;
/// The id under which Docker lists the namespace of a swarm's routing mesh among a network's containers.
const SWARM_INGRESS: &str = "ingress-sbox";

/// The running containers that depend on the gateway bridge.
#[derive(Debug, Default)]
pub(super) struct Users {
    /// The containers, in an order of starting in which they keep their addresses.
    containers: Vec<ListedContainer>,
    has_swarm_ingress: bool,
}

impl Users {
    pub(super) async fn read(docker: &Docker) -> Result<Self, DockerError> {
        let members = docker.network(BRIDGE).await?.containers;
        let running = docker.containers().await?.into_iter().filter(|container| container.running);
        let (mut containers, mut guests): (Vec<_>, Vec<_>) =
            running.partition(|container| members.contains_key(container.id.as_str()));
        containers.sort_by_key(|container| container.endpoints.first().map(|endpoint| endpoint.addresses.clone()));
        guests.retain(|guest| containers.iter().any(|owner| guest.is_behind(owner)));
        containers.append(&mut guests);
        Ok(Self { containers, has_swarm_ingress: members.contains_key(SWARM_INGRESS) })
    }

    /// Returns the ports at which IPv6 clients must be refused: they would pass the owner's firewall, or appear as
    /// neighbours, where they would not on Docker's bridge. Only a bridge with weft's label closes any.
    pub(super) fn closed_ports(&self, plan: &Plan) -> BTreeSet<(u8, SocketAddr)> {
        if !matches!(plan.maker(), Some(Maker::Weft { .. })) {
            return BTreeSet::new();
        }
        let ports = self.misfits(plan).flat_map(|container| &container.ports);
        ports.filter(|port| port.at.is_ipv6()).map(|port| (port.protocol.number(), port.at)).collect()
    }

    /// Returns the faults. The owner's firewall may have the bridge's name `omitted_in` one of its chains.
    pub(super) fn faults(&self, plan: &Plan, omitted_in: Option<String>) -> Vec<Fault> {
        let is_automatic = plan.is_due();
        let replacement = self.replacement(is_automatic);
        // weft is about to replace such a bridge, or reports why it cannot.
        if is_automatic && self.containers.is_empty() && !self.has_swarm_ingress {
            return Vec::new();
        }
        let mut found = Vec::new();
        if plan.maker() == Some(Maker::LinkLocal) {
            let ports = name_ports(self.containers.iter(), |addr| !addr.is_loopback());
            found.push((Cause::LinkLocal {}, ports));
        }
        found.extend(plan.overlap().map(|subnet| (Cause::Overlap(subnet), Vec::new())));

        let ports = name_ports(self.misfits(plan), |addr| addr.is_ipv6());
        let is_closed = matches!(plan.maker(), Some(Maker::Weft { .. }));
        if plan.has_ipv6() && !ports.is_empty() {
            found.push((Cause::SurplusIpv6, ports));
        } else if !ports.is_empty() || !plan.has_ipv6() && plan.is_due() && self.misfits(plan).next().is_some() {
            found.push((Cause::LacksIpv6 { is_closed }, ports));
        }

        if self.containers.iter().any(|container| is_on(container, plan.networks.iter())) {
            found.extend(omitted_in.map(|place| (Cause::Unnamed(place), Vec::new())));
        }
        found.into_iter().map(|(cause, ports)| Fault::new(cause, ports, replacement.clone())).collect()
    }

    /// Returns the containers that have IPv6 while the bridge has none, or the other way round.
    fn misfits(&self, plan: &Plan) -> impl Iterator<Item = &ListedContainer> {
        self.containers
            .iter()
            .filter(|container| !plan.has_ipv6_for_all() && is_on(container, plan.ipv6_networks()) != plan.has_ipv6())
    }

    /// Returns the steps that replace the bridge. weft removes it by itself if the replacement `is_automatic`.
    fn replacement(&self, is_automatic: bool) -> String {
        let names = Vec::from_iter(self.containers.iter().map(ListedContainer::short_name)).join(" ");
        let mut commands = Vec::new();
        if !is_automatic {
            commands.push(format!("docker network rm {BRIDGE}"));
        }
        if !names.is_empty() {
            commands.insert(0, format!("docker stop {names}"));
            commands.push(format!("docker start {names}"));
        }
        let commands = commands.join("; ");
        match (self.has_swarm_ingress, commands.is_empty()) {
            (false, _) => format!("run `{commands}`"),
            (true, true) => "let this host leave its swarm, and join it again".to_owned(),
            (true, false) => format!("let this host leave its swarm, run `{commands}`, and join the swarm again"),
        }
    }
}

fn is_on<'a>(container: &ListedContainer, mut networks: impl Iterator<Item = &'a Network>) -> bool {
    networks.any(|network| container.endpoints.iter().any(|endpoint| endpoint.network == network.name))
}

/// Names the ports that containers publish at such addresses of the host as the predicate accepts.
fn name_ports<'a>(containers: impl Iterator<Item = &'a ListedContainer>, is_wanted: fn(IpAddr) -> bool) -> Vec<String> {
    let mut ports = BTreeSet::new();
    for container in containers {
        let wanted = container.ports.iter().filter(|port| is_wanted(port.at.ip()));
        ports.extend(wanted.map(|port| (port.at.port(), port.protocol, container.short_name())));
    }
    let named = ports.iter().take(MAX_NAMED_PORTS).map(|(port, protocol, name)| format!("{port}/{protocol} of {name}"));
    named.chain((ports.len() > MAX_NAMED_PORTS).then(|| "and more that `docker ps` shows".to_owned())).collect()
}
