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
use weft_engines::attach::HOST_PREFIX;
use weft_engines::docker::adopt::endpoints_by_port;
use weft_engines::docker_client::ENDPOINT_PREFIX;
use weft_ipam::{Allocation, ContainerId};
use weft_linux::container::survey::{FoundInterface, survey};
use weft_linux::switch::bridge;
use weft_linux::{Netlink, NetlinkError};
use weft_wire::NetworkKey;

use crate::config::Config;
use crate::state::recovery::{Recovery, Survivor};
use crate::state::{BindingState, ExposedState, Links, State};

/// How long Docker may take to list its endpoints. It may be waiting for this router to start.
const DOCKER_TIMEOUT: Duration = Duration::from_secs(5);

/// Adds what runs on this host to the state. `copy` is the last run's, and `is_new` whether the state was just made.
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
    let ports: BTreeSet<String> = netlink.list_links(HOST_PREFIX).await?.into_iter().collect();
    let mut unknown = ports.clone();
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
        for survivor in survivors(&netlink, config, recovery.state, &unknown).await? {
            recovery.adopt(survivor, &ports);
        }
    }
    recovery.finish();
    Ok(())
}

/// Holds the bridge's addresses that are in our ranges; the others are not weft's. Only for a new state are they taken
/// to be exposed, as somebody may have added them by hand.
async fn recover_exposed(netlink: &Netlink, config: &Config, recovery: &mut Recovery<'_>, is_new: bool) {
    let found = netlink.lasting_addresses(&config.peer.bridge).await;
    let ranges = config.ranges();
    for cidr in found.unwrap_or_default() {
        if !ranges.iter().any(|range| range.contains(cidr.addr())) {
            continue;
        }
        recovery.hold(allocation(&ContainerId::expose(), cidr), None);
        if is_new {
            recovery.state.exposed.push(ExposedState { cidr: cidr.to_string(), masquerade: true, gateway: false });
        }
    }
}

/// The containers behind these ports, as far as the kernel knows better than the state.
async fn survivors(
    netlink: &Netlink,
    config: &Config,
    state: &State,
    ports: &BTreeSet<String>,
) -> Result<Vec<Survivor>, NetlinkError> {
    let networks = networks(netlink, &config.peer.bridge).await?;
    let mut found = survey(netlink, ports, &networks.keys().cloned().collect()).await?;
    let known = |found: &FoundInterface| state.bindings.iter().find(|known| known.port == found.port);
    found.retain(|found| found.is_recorded || known(found).is_none());
    let mut endpoints = BTreeMap::new();
    if found.iter().any(|found| known(found).is_none() && !endpoint_addresses(found).is_empty()) {
        let listed = timeout(DOCKER_TIMEOUT, endpoints_by_port()).await;
        endpoints = listed.ok().and_then(Result::ok).unwrap_or_default();
    }
    let survivors = found.iter().filter_map(|found| {
        let endpoint = known(found).map(|known| &known.container).or(endpoints.get(&found.port));
        survivor(found, networks.get(&found.bridge)?, endpoint)
    });
    Ok(survivors.collect())
}

/// The networks that have a bridge on this host, by its name.
async fn networks(netlink: &Netlink, default: &str) -> Result<BTreeMap<String, NetworkKey>, NetlinkError> {
    let mut networks = BTreeMap::from([(default.to_owned(), NetworkKey::Default)]);
    let prefix = bridge::note_of(default);
    // Their TAPs have the same note, but no ports.
    for link in netlink.list_noted(&prefix).await? {
        let note = netlink.note(&link).await?.unwrap_or_default();
        if let Some(key) = note.strip_prefix(&prefix).and_then(|key| key.parse().ok()) {
            networks.insert(link, key);
        }
    }
    Ok(networks)
}

/// Interprets an interface. The note at its port is the container's id, or for an endpoint of a Docker network its
/// addresses; `endpoint` is then its id, if that is known.
fn survivor(found: &FoundInterface, network: &NetworkKey, endpoint: Option<&String>) -> Option<Survivor> {
    let digits = found.port.trim_start_matches(HOST_PREFIX);
    let noted = endpoint_addresses(found);
    let (container, holder, mut addresses, has_engine) = if noted.is_empty() {
        let id = ContainerId::new(&found.note).or_else(|_| ContainerId::new(&found.port)).ok()?;
        (id.to_string(), id.clone(), found.addresses.clone(), is_engine_id(id.as_str()))
    } else {
        let id = endpoint.cloned().unwrap_or_else(|| format!("{ENDPOINT_PREFIX}{digits}"));
        (id, Owner::DockerAddress.id(digits).ok()?, noted, endpoint.is_some())
    };
    if addresses.is_empty() {
        warn!(
            container,
            "cannot read the addresses of a container that is missing from the state, so they may be given out again: restart it"
        );
    }
    addresses.truncate(Bind::MAX_ADDRESSES);
    // A swarm's addresses are held by its manager.
    let held = addresses.iter().filter(|_| !matches!(network, NetworkKey::Swarm(_)));
    Some(Survivor {
        allocations: held.map(|cidr| allocation(&holder, *cidr)).collect(),
        links: (*network != NetworkKey::Default).then(|| Links::of_bridge(found.bridge.clone())),
        binding: BindingState {
            container,
            network: network.to_string(),
            mac: found.mac.to_string(),
            port: found.port.clone(),
            addresses: addresses.iter().map(|cidr| cidr.addr()).collect(),
        },
        has_engine,
    })
}

/// The addresses in the note at a port; only an endpoint of a Docker network has any.
fn endpoint_addresses(found: &FoundInterface) -> Vec<Cidr> {
    found.note.split(' ').filter_map(|word| word.parse().ok()).collect()
}

fn allocation(holder: &ContainerId, cidr: Cidr) -> Allocation {
    Allocation { addr: cidr.addr().into(), prefix: cidr.prefix(), container: holder.clone(), conflict: None }
}
