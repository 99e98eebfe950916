//! Finds the containers that still run on this host when a router starts, and completes its state with them.
//!
//! The last run's copy in the runtime directory has them whole. Any that it lacks are read from the kernel, which knows
//! their networks and addresses, but neither their names nor their labels.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::timeout;
use tracing::warn;
use weft_api::Cidr;
use weft_api::endpoint::Owner;
use weft_api::types::{Bind, is_engine_id};
use weft_attach::HOST_PREFIX;
use weft_attach::docker_client::ENDPOINT_PREFIX;
use weft_docker::adopt::endpoints_by_port;
use weft_ipam::{Allocation, ContainerId};
use weft_linux::container::docker_ports;
use weft_linux::container::survey::{RecoveredInterface, read_interfaces};
use weft_linux::switch::bridge;
use weft_linux::{Netlink, NetlinkError};
use weft_wire::NetworkKey;

use crate::config::Config;
use crate::state::recovery::{RecoveredContainer, Recovery};
use crate::state::{BindingState, ExposedState, Links, State};

/// The time that Docker has to list its endpoints. Docker may itself be waiting for this router to start.
const DOCKER_ENDPOINTS_TIMEOUT: Duration = Duration::from_secs(5);

/// Adds the containers that run on this host to the state. `copy` is the last run's runtime copy, and `is_new` is true
/// if the state was just created.
///
/// # Errors
/// The kernel does not list its links, or a pool of the state is damaged.
pub(crate) async fn recover(
    config: &Config,
    state: &mut State,
    copy: Option<&State>,
    is_new: bool,
) -> anyhow::Result<()> {
    let netlink = Netlink::new()?;
    let ports = docker_ports::with_own_ports(&netlink, HOST_PREFIX).await?;
    // The plugin registers Docker's own ports again.
    let mut unknown: BTreeSet<String> = ports.iter().filter(|port| port.starts_with(HOST_PREFIX)).cloned().collect();
    let mut recovery = Recovery::new(state, config.peer.name, config.peer.ipam.pools.clone())?;
    if let Some(copy) = copy {
        let host = netlink.all_addresses().await?.into_iter();
        recovery.merge(copy, &ports, &host.map(Cidr::addr).collect());
        for binding in &copy.bindings {
            unknown.remove(&binding.port);
        }
    } else {
        recover_exposed(&netlink, config, &mut recovery, is_new).await;
    }
    if !unknown.is_empty() {
        for recovered in find_containers(&netlink, config, recovery.state, &unknown).await? {
            recovery.adopt(recovered, &ports);
        }
    }
    recovery.finish();
    Ok(())
}

/// Holds the bridge's addresses that are in our ranges; the others are not weft's. Only for a new state are they taken
/// to be exposed, as somebody may have added them by hand.
async fn recover_exposed(netlink: &Netlink, config: &Config, recovery: &mut Recovery<'_>, is_new: bool) {
    let addresses = netlink.permanent_addresses(&config.peer.bridge).await;
    let ranges = config.ranges();
    for cidr in addresses.unwrap_or_default() {
        if !ranges.iter().any(|range| range.contains(cidr.addr())) {
            continue;
        }
        recovery.hold(allocation(&ContainerId::expose(), cidr), None);
        if is_new {
            recovery.state.exposed.push(ExposedState { cidr: cidr.to_string(), masquerade: true, gateway: false });
        }
    }
}

/// Reads the containers behind these ports from the kernel, as far as it knows more than the state.
async fn find_containers(
    netlink: &Netlink,
    config: &Config,
    state: &State,
    ports: &BTreeSet<String>,
) -> Result<Vec<RecoveredContainer>, NetlinkError> {
    let networks = networks(netlink, &config.peer.bridge).await?;
    let mut interfaces = read_interfaces(netlink, ports, &networks.keys().cloned().collect()).await?;
    let known = |interface: &RecoveredInterface| state.bindings.iter().find(|known| known.port == interface.port);
    interfaces.retain(|interface| interface.is_recorded || known(interface).is_none());
    let mut endpoints = BTreeMap::new();
    if interfaces.iter().any(|interface| known(interface).is_none() && !endpoint_addresses(interface).is_empty()) {
        let listed = timeout(DOCKER_ENDPOINTS_TIMEOUT, endpoints_by_port()).await;
        endpoints = listed.ok().and_then(Result::ok).unwrap_or_default();
    }
    let containers = interfaces.iter().filter_map(|interface| {
        let endpoint = known(interface).map(|known| &known.container).or(endpoints.get(&interface.port));
        recovered_container(interface, networks.get(&interface.bridge)?, endpoint)
    });
    Ok(containers.collect())
}

/// Returns the networks that have a bridge on this host, by the bridge's name.
async fn networks(netlink: &Netlink, default: &str) -> Result<BTreeMap<String, NetworkKey>, NetlinkError> {
    let mut networks = BTreeMap::from([(default.to_owned(), NetworkKey::Default)]);
    let prefix = bridge::network_alias_prefix(default);
    // The networks' TAPs have the same alias, but no ports.
    for link in netlink.list_links_by_alias_prefix(&prefix).await? {
        let alias = netlink.alias(&link).await?.unwrap_or_default();
        if let Some(key) = alias.strip_prefix(&prefix).and_then(|key| key.parse().ok()) {
            networks.insert(link, key);
        }
    }
    Ok(networks)
}

/// Builds a container's record from its interface. The alias of its port is the container's id, or for an endpoint of a
/// Docker network its addresses; `endpoint` is then its id, if that is known.
fn recovered_container(
    interface: &RecoveredInterface,
    network: &NetworkKey,
    endpoint: Option<&String>,
) -> Option<RecoveredContainer> {
    let digits = interface.port.trim_start_matches(HOST_PREFIX);
    let alias_addresses = endpoint_addresses(interface);
    let (container, holder, mut addresses, has_engine) = if alias_addresses.is_empty() {
        let id = ContainerId::new(&interface.alias).or_else(|_| ContainerId::new(&interface.port)).ok()?;
        (id.to_string(), id.clone(), interface.addresses.clone(), is_engine_id(id.as_str()))
    } else {
        let id = endpoint.cloned().unwrap_or_else(|| format!("{ENDPOINT_PREFIX}{digits}"));
        (id, Owner::DockerAddress.id(digits).ok()?, alias_addresses, endpoint.is_some())
    };
    if addresses.is_empty() {
        warn!(
            container,
            "cannot read the addresses of a container that is missing from the state, so they may be given out again: restart it"
        );
    }
    addresses.truncate(Bind::MAX_ADDRESSES);
    // A swarm's addresses are held by its manager.
    let allocations = if matches!(network, NetworkKey::Swarm(_)) {
        Vec::new()
    } else {
        addresses.iter().map(|cidr| allocation(&holder, *cidr)).collect()
    };
    Some(RecoveredContainer {
        allocations,
        links: (*network != NetworkKey::Default).then(|| Links::of_bridge(interface.bridge.clone())),
        binding: BindingState {
            container,
            network: network.to_string(),
            mac: interface.mac.to_string(),
            port: interface.port.clone(),
            addresses: addresses.iter().map(|cidr| cidr.addr()).collect(),
        },
        has_engine,
    })
}

/// Returns the addresses in the alias of a port. Only an endpoint of a Docker network has any.
fn endpoint_addresses(interface: &RecoveredInterface) -> Vec<Cidr> {
    interface.alias.split(' ').filter_map(|word| word.parse().ok()).collect()
}

fn allocation(holder: &ContainerId, cidr: Cidr) -> Allocation {
    Allocation { addr: cidr.addr().into(), prefix: cidr.prefix(), container: holder.clone(), conflict: None }
}
