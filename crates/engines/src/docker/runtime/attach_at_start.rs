//! A container joins the network as its bundle and Docker's records say, before its first process runs.

use std::fs;
use std::io::{self, Write};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::anyhow;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;
use weft_api::types::Network;
use weft_api::{CallError, Client, ContainerId};
use weft_linux::net::netns::NetNs;

use super::bundle::{Bundle, addresses, network};
use super::files::{self, HOSTS, RESOLV_CONF};
use super::hosts::with_own_name;
use super::record::{DockerNetwork, Record};
use super::resolv_conf::with_resolver;
use crate::attach::{AttachOptions, attach_found, has_plugin_interface};
use crate::docker::driver::is_our_driver;
use crate::docker_client::{Docker, is_made_up};
use crate::{Container, DockerNames, Target};

/// The call to the router that failed, if one did.
pub(super) fn call(error: &anyhow::Error) -> Option<&CallError> {
    error.chain().find_map(|cause| cause.downcast_ref())
}

/// Whether there was no router, or none that answers.
pub(super) fn is_absence(error: &anyhow::Error) -> bool {
    call(error).is_some_and(CallError::is_absence)
}

/// The container, as runc describes it: "State" in the OCI runtime specification.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct State {
    pub(super) id: String,
    /// Its first process; none after the end.
    pub(super) pid: Option<u32>,
    pub(super) bundle: PathBuf,
}

/// Attaches a container as its bundle and Docker's records say.
pub(super) async fn attach_container(client: &Client, state: &State) -> anyhow::Result<()> {
    let bundle = Bundle::open(&state.bundle)?;
    let record = Record::of(Some(&bundle), &state.id);
    let ns = NetNs::of_pid(state.pid.unwrap_or_default())
        .map_err(|error| anyhow!("cannot open the container's network namespace: {error}"))?;
    let addresses = addresses(bundle.weft_cidr())?;
    let wanted = network(bundle.weft_network())?;
    let network = client.network().await?;
    if on_plugin_network(client, record.as_ref(), &ns).await? {
        return Ok(());
    }
    let named_by_host = || bundle.hostname().map(|hostname| named(hostname, &state.id));
    let container = Container {
        id: ContainerId::new(&state.id)?,
        ns: Some(ns),
        docker: record.as_ref().map(|r| r.names.clone()).or_else(named_by_host),
    };
    let options = AttachOptions {
        timeout: Some(address_timeout(&network)),
        multicast_route: !bundle.keeps_multicast(),
        network: wanted,
        ..AttachOptions::default()
    };
    let target = Target::Docker(container.id.short().to_owned());
    let attached = attach_found(client, &target, &container, &addresses, &options).await?;
    if let Some(record) = record {
        let addresses: Vec<_> = attached.addresses.iter().map(|cidr| cidr.addr()).collect();
        point_at_resolver(&bundle, &record, &network);
        name_itself(&bundle, &record, &addresses);
        let words: Vec<_> = addresses.iter().map(IpAddr::to_string).collect();
        let _ = fs::write(state.bundle.join(ADDRESSES), words.join(" "));
    }
    Ok(())
}

/// Returns how long the start of a container waits for its addresses.
pub(crate) fn address_timeout(network: &Network) -> Duration {
    if network.bridge == weft_wire::weave::BRIDGE { WEAVE_ADDRESS_TIMEOUT } else { ADDRESS_TIMEOUT }
}

/// Names the container once more: since Docker 28 its `/etc/hosts` is written anew between the hook and the start of its
/// first process.
pub(super) fn before_start(bundle: &Path, id: &str) {
    let Ok(addresses) = fs::read_to_string(bundle.join(ADDRESSES)) else {
        return;
    };
    let addresses: Vec<_> = addresses.split(' ').filter_map(|word| word.parse().ok()).collect();
    if let Ok(bundle) = Bundle::open(bundle) {
        if let Some(record) = Record::of(Some(&bundle), id) {
            name_itself(&bundle, &record, &addresses);
        }
    }
}

/// Whether Docker's plugin puts the container on the network, or did already.
async fn on_plugin_network(client: &Client, record: Option<&Record>, ns: &NetNs) -> anyhow::Result<bool> {
    if has_plugin_interface(ns).await {
        return Ok(true);
    }
    let networks = record.map_or(&[][..], |record| &record.networks);
    if networks.is_empty() {
        return Ok(false);
    }
    let known = client.network_users().await?;
    let is_known = |network: &DockerNetwork| {
        known.iter().map(|user| user.as_str().rsplit(':').next()).any(|id| id == Some(&network.id))
    };
    Ok(networks.iter().any(is_known) || has_our_driver(networks).await)
}

/// Asks Docker about networks the router does not know: whether one of them is our plugin's.
async fn has_our_driver(networks: &[DockerNetwork]) -> bool {
    let ask = async {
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
    timeout(answer_timeout(networks), ask).await.unwrap_or_default()
}

/// How long Docker may take to respond. Before a container's first start its network ids are unknown, so only the
/// response prevents a second interface, which would stop it from starting. dockerd does not respond during its own
/// startup, but then the container is not new.
fn answer_timeout(networks: &[DockerNetwork]) -> Duration {
    let is_first_start = networks.iter().any(|network| network.id.is_empty());
    if is_first_start { FIRST_ANSWER } else { ANSWER }
}

/// A container of which no more is known than its host name.
fn named(hostname: &str, id: &str) -> DockerNames {
    DockerNames {
        name: if is_made_up(hostname, id) { id.chars().take(12).collect() } else { hostname.to_owned() },
        ..DockerNames::default()
    }
}

/// Makes names resolve in a container whose resolvers nobody chose. Best effort: without it, it can
/// still reach others by address. On networks of its user's Docker's own resolver answers.
fn point_at_resolver(bundle: &Bundle, record: &Record, network: &Network) {
    let (Some(resolver), Some(domain)) = (network.dns, &network.domain) else {
        return;
    };
    if record.chose_dns || bundle.keeps_resolvers() || !record.networks.is_empty() {
        return;
    }
    let change = |text: &str| with_resolver(text, resolver, domain, record.chose_search);
    if let Err(error) = files::change(bundle, &record.folder, RESOLV_CONF, change) {
        let _ = writeln!(
            io::stderr(),
            "weft: names will not resolve: cannot change the container's {RESOLV_CONF}: {error}"
        );
    }
}

/// Makes the container's own name resolve to its address on the network, unless that is disabled.
fn name_itself(bundle: &Bundle, record: &Record, addresses: &[IpAddr]) {
    if bundle.keeps_hosts() {
        return;
    }
    let change = |text: &str| with_own_name(text, &record.own_names, addresses);
    if let Err(error) = files::change(bundle, &record.folder, HOSTS, change) {
        let _ = writeln!(
            io::stderr(),
            "weft: the container's own name leads to Docker's address: cannot change its {HOSTS}: {error}"
        );
    }
}

/// How long an address may take: other peers may have to be asked for space first.
const ADDRESS_TIMEOUT: Duration = Duration::from_secs(30);
/// The same in the place of Weave Net, whose scripts may start a container before they launch the other hosts. It is
/// bounded, because Docker cannot inspect or remove a container while it starts.
const WEAVE_ADDRESS_TIMEOUT: Duration = Duration::from_secs(300);
/// How long Docker may take to say what a network is, where much depends on it and elsewhere.
const FIRST_ANSWER: Duration = Duration::from_secs(10);
const ANSWER: Duration = Duration::from_secs(1);
/// The file in the bundle with the addresses a container has.
const ADDRESSES: &str = "weft-addresses";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn docker_gets_time_to_answer_before_the_first_start_of_a_container() {
        let network = |id: &str| DockerNetwork { name: "weft".to_owned(), id: id.to_owned() };
        assert_eq!(answer_timeout(&[network("e4cd"), network("")]), FIRST_ANSWER);
        assert_eq!(answer_timeout(&[network("e4cd")]), ANSWER);
    }
}
