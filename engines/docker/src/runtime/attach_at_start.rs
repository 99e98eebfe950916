//! Attaches a container before its first process runs, according to its OCI bundle and Docker's records.

use std::fs;
use std::io::{self, Write};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::anyhow;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;
use weft_api::interface::InterfaceOptions;
use weft_api::types::Network;
use weft_api::{CallError, Client, ContainerId};
use weft_attach::docker_client::{Docker, is_generated_name};
use weft_attach::{AttachOptions, AttachableContainer, DockerNames, Target, attach_found, has_plugin_interface};
use weft_linux::net::netns::NetNs;

use super::bundle::{Bundle, addresses, network};
use super::files::{self, HOSTS, RESOLV_CONF};
use super::hosts::with_own_name;
use super::record::{DockerNetwork, DockerdRecord};
use super::resolv_conf::with_resolver;
use crate::driver_name::is_our_driver;

/// Returns the failed call to the router that caused an error, if there is one.
pub(super) fn failed_call(error: &anyhow::Error) -> Option<&CallError> {
    error.chain().find_map(|cause| cause.downcast_ref())
}

/// Returns whether an error means that no router is running or answering.
pub(super) fn is_absence(error: &anyhow::Error) -> bool {
    failed_call(error).is_some_and(CallError::is_absence)
}

/// The container, as runc describes it: "State" in the OCI runtime specification.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct State {
    pub(super) id: String,
    /// The PID of the container's first process; `None` once the container has exited.
    pub(super) pid: Option<u32>,
    pub(super) bundle: PathBuf,
}

/// Attaches a container with the addresses, network and names that its OCI bundle and Docker's records specify.
pub(super) async fn attach_container(client: &Client, state: &State) -> anyhow::Result<()> {
    let bundle = Bundle::open(&state.bundle)?;
    let record = DockerdRecord::of(Some(&bundle), &state.id);
    let pid = state.pid.ok_or_else(|| anyhow!("the container has exited"))?;
    let ns = NetNs::of_pid(pid).map_err(|error| anyhow!("cannot open the container's network namespace: {error}"))?;
    let addresses = addresses(bundle.weft_cidr())?;
    let wanted = network(bundle.weft_network())?;
    let network = client.network().await?;
    if on_plugin_network(client, record.as_ref(), &ns).await? {
        return Ok(());
    }

    let container = AttachableContainer {
        id: ContainerId::new(&state.id)?,
        ns: Some(ns),
        docker: match &record {
            Some(record) => Some(record.names.clone()),
            None => bundle.hostname().map(|hostname| names_from_hostname(hostname, &state.id)),
        },
    };
    let options = AttachOptions {
        timeout: Some(address_timeout(&network)),
        interface: InterfaceOptions { multicast_route: !bundle.keeps_multicast(), ..InterfaceOptions::default() },
        network: wanted,
        ..AttachOptions::default()
    };
    let target = Target::Docker(container.id.short().to_owned());
    let attached = attach_found(client, &target, &container, &addresses, &options).await?;

    if let Some(record) = record {
        let addresses: Vec<_> = attached.addresses.iter().map(|cidr| cidr.addr()).collect();
        point_at_resolver(&bundle, &record, &network);
        add_own_name_to_hosts(&bundle, &record, &addresses);
        let words: Vec<_> = addresses.iter().map(IpAddr::to_string).collect();
        let _ = fs::write(state.bundle.join(ADDRESSES_FILE), words.join(" "));
    }
    Ok(())
}

/// Returns how long the start of a container waits for its addresses.
pub(crate) fn address_timeout(network: &Network) -> Duration {
    if network.bridge == weft_wire::weave::BRIDGE { WEAVE_ADDRESS_TIMEOUT } else { ADDRESS_TIMEOUT }
}

/// Adds the container's own name to its `/etc/hosts` again. Since version 28, Docker rewrites that file between the
/// hook and the start of the first process.
pub(super) fn rewrite_hosts_before_start(bundle: &Path, id: &str) {
    let Ok(addresses) = fs::read_to_string(bundle.join(ADDRESSES_FILE)) else {
        return;
    };
    let addresses: Vec<_> = addresses.split(' ').filter_map(|word| word.parse().ok()).collect();
    if let Ok(bundle) = Bundle::open(bundle)
        && let Some(record) = DockerdRecord::of(Some(&bundle), id)
    {
        add_own_name_to_hosts(&bundle, &record, &addresses);
    }
}

/// Returns whether weft's Docker plugin has attached the container or is going to.
async fn on_plugin_network(client: &Client, record: Option<&DockerdRecord>, ns: &NetNs) -> anyhow::Result<bool> {
    if has_plugin_interface(ns).await {
        return Ok(true);
    }
    let networks = record.map_or(&[][..], |record| &record.networks);
    if networks.is_empty() {
        return Ok(false);
    }
    let users = client.network_users().await?;
    let is_registered =
        networks.iter().any(|network| users.iter().any(|user| user.as_str().rsplit(':').next() == Some(&network.id)));
    let bridges = client.docker_bridges().await.unwrap_or_default();
    let is_joined = networks.iter().any(|network| bridges.iter().any(|bridge| bridge.network == network.name));
    Ok(is_registered || is_joined || has_our_driver(networks).await)
}

/// Asks Docker whether one of these networks uses weft's driver. Returns false if Docker does not answer in time.
async fn has_our_driver(networks: &[DockerNetwork]) -> bool {
    let lookup = async {
        let Ok(docker) = Docker::open().await else {
            return false;
        };
        for network in networks {
            let driver = docker.driver_of_network(&network.name).await;
            if matches!(driver, Ok(Some(driver)) if is_our_driver(&driver)) {
                return true;
            }
        }
        false
    };
    timeout(network_lookup_timeout(networks), lookup).await.unwrap_or_default()
}

/// Returns how long to wait for Docker to describe a container's networks.
///
/// Before a container's first start its network ids are unknown, so only Docker's response prevents a second interface,
/// which would stop it from starting. dockerd does not respond during its own startup, but then the container is not
/// new.
fn network_lookup_timeout(networks: &[DockerNetwork]) -> Duration {
    let is_first_start = networks.iter().any(|network| network.id.is_empty());
    if is_first_start { FIRST_START_LOOKUP_TIMEOUT } else { NETWORK_LOOKUP_TIMEOUT }
}

/// Derives a container's names from its host name, for use when Docker's record of it cannot be read.
fn names_from_hostname(hostname: &str, id: &str) -> DockerNames {
    DockerNames {
        name: if is_generated_name(hostname, id) { id.chars().take(12).collect() } else { hostname.to_owned() },
        ..DockerNames::default()
    }
}

/// Points the container's `resolv.conf` at weft's resolver, unless the user chose name servers or the container is on a
/// user-defined network, where Docker's own resolver answers. A failure is only reported: the container can still reach
/// others by address.
fn point_at_resolver(bundle: &Bundle, record: &DockerdRecord, network: &Network) {
    let (Some(resolver), Some(domain)) = (network.dns, &network.domain) else {
        return;
    };
    if record.has_custom_dns || bundle.keeps_name_servers() || !record.networks.is_empty() {
        return;
    }
    let changed = files::change(bundle, &record.folder, RESOLV_CONF, |text| {
        with_resolver(text, resolver, domain, record.has_custom_search)
    });
    if let Err(error) = changed {
        let _ = writeln!(
            io::stderr(),
            "weft: names will not resolve: cannot change the container's {RESOLV_CONF}: {error}"
        );
    }
}

/// Makes the container's own name resolve to its address on the network, unless that is disabled.
fn add_own_name_to_hosts(bundle: &Bundle, record: &DockerdRecord, addresses: &[IpAddr]) {
    if bundle.keeps_hosts() {
        return;
    }
    let changed =
        files::change(bundle, &record.folder, HOSTS, |text| with_own_name(text, &record.own_names, addresses));
    if let Err(error) = changed {
        let _ = writeln!(
            io::stderr(),
            "weft: the container's own name leads to Docker's address: cannot change its {HOSTS}: {error}"
        );
    }
}

/// The time that a starting container waits for an address. Other peers may have to be asked for space first.
const ADDRESS_TIMEOUT: Duration = Duration::from_secs(30);
/// The time that a starting container waits for an address when weft replaces Weave Net, whose scripts may start a
/// container before they launch the other hosts. It is bounded, because Docker cannot inspect or remove a container
/// while it starts.
const WEAVE_ADDRESS_TIMEOUT: Duration = Duration::from_secs(300);
/// The time allowed for Docker to name a network's driver at a container's first start, which fails on a wrong guess.
const FIRST_START_LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);
/// The time allowed for Docker to name a network's driver at later starts. Short, as dockerd may itself be starting.
const NETWORK_LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);
/// The file in the OCI bundle in which the hook records the container's addresses.
const ADDRESSES_FILE: &str = "weft-addresses";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn network_lookup_waits_longer_at_the_first_start_of_a_container() {
        let network = |id: &str| DockerNetwork { name: "weft".to_owned(), id: id.to_owned() };
        assert_eq!(network_lookup_timeout(&[network("e4cd"), network("")]), FIRST_START_LOOKUP_TIMEOUT);
        assert_eq!(network_lookup_timeout(&[network("e4cd")]), NETWORK_LOOKUP_TIMEOUT);
    }
}
