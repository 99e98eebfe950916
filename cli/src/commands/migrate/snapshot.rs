//! Snapshots of the state of a host's outgoing router, which the incoming router must learn.
//!
//! A snapshot is kept in the journal. It may be used hours later, so the names of containers that have ended in the
//! meantime are dropped first.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use weft_api::report::Name;
use weft_api::types::{AddName, ENDPOINT_PREFIX, is_engine_id};
use weft_api::{Cidr, ContainerId};
use weft_attach::docker_client::Docker;
use weft_linux::Netlink;

use super::installation::{Installation, Member, addresses_of, container_ids, members};
use super::settings::Settings;
use super::weave_net::Allocation;
use super::{OLD_BRIDGE, addresses, names};

/// The state of Weave Net on this host, for `move` and `finish`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct WeaveSnapshot {
    /// The `HOST:PORT` of weft on the first host; `None` on the first host itself.
    pub(super) first_host: Option<String>,
    /// The port of Weave Net's router.
    pub(super) port: u16,
    /// The hosts to connect to after the move.
    pub(super) peers: Vec<String>,
    /// True if containers have a route for multicast over the network.
    pub(super) multicast_route: bool,
    /// This host's parts of the range.
    pub(super) blocks: Vec<Cidr>,
    /// The addresses of containers that are not Docker's.
    pub(super) foreign: Vec<Allocation>,
    pub(super) residents: Workloads,
}

/// The state of weft on this host, for `back`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct WeftSnapshot {
    /// The addresses of the host on the bridge.
    pub(super) exposed: Vec<Cidr>,
    /// The MTU of Weave Net's bridge, unless a reboot has removed that bridge.
    pub(super) mtu: Option<u32>,
    /// The address of weft's resolver.
    pub(super) resolver: Option<IpAddr>,
    pub(super) residents: Workloads,
    /// True once weft is removed and Weave Net's bridge has its name again.
    pub(super) is_weft_removed: bool,
}

/// The running containers and the names that a step must keep on the network.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Workloads {
    /// The Docker name of each container, by its id.
    containers: BTreeMap<ContainerId, String>,
    pub(super) names: Vec<AddName>,
}

impl WeaveSnapshot {
    /// Reads the state of the running Weave Net.
    pub(super) async fn take(
        installation: &Installation,
        settings: &Settings,
        first_host: Option<String>,
    ) -> anyhow::Result<Self> {
        // Weave Net may still list the addresses of a container that is removed while it is asked.
        let mut docker_ids = container_ids(&installation.docker).await?;
        let members = members(&installation.docker).await?;
        let report = installation.weave.report().await?;
        let mut foreign = installation.weave.owned(&report).await?;
        docker_ids.extend(container_ids(&installation.docker).await?);
        foreign.retain(|owned| addresses::is_foreign(owned, &docker_ids));

        Ok(Self {
            first_host,
            port: report.router.port,
            peers: settings.peers().to_vec(),
            multicast_route: settings.routes_multicast(),
            blocks: addresses::own_blocks(&report, &addresses::other_subnets(&report, &members)),
            foreign,
            residents: Workloads { containers: running(&members), names: names::own(&report) },
        })
    }
}

impl WeftSnapshot {
    /// Reads the state of weft from the `report` of its router, if that runs. A move that did not finish may not have
    /// brought everything to that router, so the caller passes what the move had: `exposed` and `residents`.
    pub(super) async fn take(
        docker: &Docker,
        report: Option<&weft_api::Report>,
        exposed: &[Cidr],
        mut residents: Workloads,
    ) -> anyhow::Result<Self> {
        let members = members(docker).await?;
        residents.containers.extend(running(&members));
        for name in report.into_iter().flat_map(own_names) {
            let record = AddName { name: name.name.clone(), container: owner(name, &members), addr: name.address };
            if !residents.names.contains(&record) {
                residents.names.push(record);
            }
        }

        let exposed_now = report.map(exposed_addresses).filter(|addresses| !addresses.is_empty());
        Ok(Self {
            exposed: exposed_now.unwrap_or_else(|| exposed.to_vec()),
            mtu: Netlink::new()?.mtu(OLD_BRIDGE).await.ok(),
            resolver: report.and_then(|report| report.network.dns).map(IpAddr::from),
            residents,
            is_weft_removed: false,
        })
    }
}

impl Workloads {
    /// Forgets the containers that no longer run, with their names.
    pub(super) async fn forget_ended(&mut self, docker: &Docker) -> anyhow::Result<()> {
        let running = docker.running().await?;
        self.names.retain(|name| running.contains(&name.container) || !self.containers.contains_key(&name.container));
        self.containers.retain(|id, _| running.contains(id));
        Ok(())
    }

    /// Returns a sentence for each container that still runs but has no interface on the network.
    pub(super) async fn without_interface(&self, docker: &Docker) -> anyhow::Result<Vec<String>> {
        let mut faults = Vec::new();
        for (id, name) in &self.containers {
            if addresses_of(docker, id).await.is_empty() && docker.running().await?.contains(id) {
                faults.push(format!("{name} has no interface on the network: attach it again, or stop it"));
            }
        }
        Ok(faults)
    }
}

/// Returns the names of this host that Weave Net can hold.
fn own_names(report: &weft_api::Report) -> impl Iterator<Item = &Name> {
    report.dns.iter().flat_map(|dns| &dns.entries).filter(|name| {
        let holder = name.container.as_str();
        let is_record = is_engine_id(holder) || holder.starts_with(ENDPOINT_PREFIX) || holder.starts_with("weft:");
        is_record && name.origin == report.router.name && name.address.is_ipv4()
    })
}

/// Returns the holder that Weave Net would file a name under: the container, where weft has its endpoint.
fn owner(name: &Name, members: &[Member]) -> ContainerId {
    if name.container.as_str().starts_with(ENDPOINT_PREFIX) {
        for member in members {
            if member.addresses().iter().any(|cidr| cidr.addr() == name.address) {
                return member.id.clone();
            }
        }
    }
    name.container.clone()
}

/// Returns the host's own IPv4 addresses on the network.
fn exposed_addresses(report: &weft_api::Report) -> Vec<Cidr> {
    report
        .holders()
        .filter(|holder| holder.container == ContainerId::expose() && holder.cidr.addr().is_ipv4())
        .map(|holder| holder.cidr)
        .collect()
}

fn running(members: &[Member]) -> BTreeMap<ContainerId, String> {
    members
        .iter()
        .filter(|member| !member.addresses().is_empty())
        .map(|member| (member.id.clone(), member.name.clone()))
        .collect()
}
