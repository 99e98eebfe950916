//! A Docker network's options, and the key that identifies the network on all hosts.
//!
//! The driver never receives a network's name, so the name comes from an option: `-o weft.network=NAME`. Without it, a
//! network with its own subnet is identified by that subnet; any other is the default network. A project network is
//! never the default one.

use serde_json::Value;
use tracing::warn;
use weft_api::endpoint::Owner;
use weft_api::types::Network;
use weft_api::{Cidr, ContainerId};
use weft_plugin::Role;
use weft_wire::{NetworkKey, NetworkKeyError};

use super::PluginError;
use super::protocol::Options;

/// The option that names a Docker network's weft network.
pub const NETWORK_OPTION: &str = "weft.network";
/// The option that makes a Docker network a project network, and names its project.
pub const PROJECT_OPTION: &str = "weft.project";
/// The option by which the Compose files of release 0.5.0 mark the networks of a project name without a record.
const FALLBACK_OPTION: &str = "weft.fallback";
/// Docker's option for a network's MTU.
pub const MTU_OPTION: &str = "com.docker.network.driver.mtu";

/// The options of `docker network create -o`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct NetworkOptions {
    /// The option `weft.network`: the network's name on all hosts.
    pub(crate) name: Option<String>,
    /// The option `weft.project`.
    pub(crate) project: Option<String>,
    /// True if the option `weft.fallback` is given.
    pub(crate) is_fallback: bool,
    /// The option `weft.multicast`: true if containers get a multicast route over this network.
    pub(crate) multicast: bool,
    /// The option `com.docker.network.driver.mtu`, unparsed.
    pub(crate) mtu: Option<String>,
}

impl NetworkOptions {
    /// Parses options as Docker stores them. An unknown weft option is rejected, to catch typos; other options are
    /// ignored.
    pub(crate) fn read<'a>(options: impl Iterator<Item = (&'a str, &'a str)>) -> Result<Self, PluginError> {
        let options: Vec<_> = options.collect();
        let is_fallback = options.iter().any(|(name, _)| *name == FALLBACK_OPTION);
        let mut read = Self { name: None, project: None, is_fallback, multicast: true, mtu: None };
        for (name, value) in options {
            match name {
                NETWORK_OPTION => read.name = Some(value.to_owned()),
                PROJECT_OPTION if value.is_empty() => {
                    return Err(PluginError::Option { name: name.to_owned(), wanted: "the name of a project" });
                }
                PROJECT_OPTION => read.project = Some(value.to_owned()),
                // The second name is Weave Net's. An empty value means true.
                "weft.multicast" | "works.weave.multicast" => {
                    let given = if value.is_empty() { "true" } else { value };
                    read.multicast = given
                        .parse()
                        .map_err(|_| PluginError::Option { name: name.to_owned(), wanted: "true or false" })?;
                }
                MTU_OPTION if !value.is_empty() => read.mtu = Some(value.to_owned()),
                MTU_OPTION | FALLBACK_OPTION => {}
                other if is_fallback && other.starts_with("com.docker.") && !other.contains("network.enable_ipv") => {
                    return Err(PluginError::BridgeOption(other.to_owned()));
                }
                other if other.starts_with("weft.") => {
                    return Err(PluginError::UnknownOption(other.to_owned()));
                }
                _ => {}
            }
        }
        if read.project.is_some() && read.name.as_deref() == Some("default") {
            return Err(PluginError::Option {
                name: NETWORK_OPTION.to_owned(),
                wanted: "another network than `default` for a project",
            });
        }
        Ok(read)
    }

    /// Parses the options of a `CreateNetwork` call, which nests them under `com.docker.network.generic`.
    pub(super) fn from_request(options: &Options) -> Result<Self, PluginError> {
        let generic = options.get("com.docker.network.generic").and_then(Value::as_object).into_iter().flatten();
        Self::read(generic.filter_map(|(name, value)| Some((name.as_str(), value.as_str()?))))
    }

    /// Returns the key of the router's network: from the name if there is one, or else from `subnet`, the Docker
    /// network's first. A default subnet, or none, selects the default network.
    pub(super) fn key(&self, subnet: Option<Cidr>, default: &Network) -> Result<NetworkKey, NetworkKeyError> {
        if let (None, Some(project), Some(subnet)) = (&self.name, &self.project, subnet) {
            return NetworkKey::named(&format!("{project}_{}", subnet.addr()).replace(':', "-"));
        }
        let own_subnet = subnet.filter(|subnet| default.default_subnets().all(|other| other != *subnet));
        match (&self.name, own_subnet) {
            (Some(name), _) => NetworkKey::from_user_input(name),
            (None, Some(subnet)) => NetworkKey::of_subnet(subnet.addr(), subnet.prefix()),
            (None, None) => Ok(NetworkKey::Default),
        }
    }

    /// Returns the ids under which a Docker network with these options uses the router's network. The last is [`user`],
    /// so a network that has that one has all.
    pub(super) fn users(&self, network: &str, role: Role) -> Result<Vec<ContainerId>, PluginError> {
        let mark = match (&self.project, role) {
            (None, _) => None,
            (Some(_), Role::Host) => Some(project_user(network)?),
            (Some(_), Role::Swarm) => {
                return Err(PluginError::Option { name: PROJECT_OPTION.to_owned(), wanted: "left out in a swarm" });
            }
        };
        Ok(mark.into_iter().chain([user(network, role)?]).collect())
    }
}

/// Warns of the options of an endpoint that only its driver could obey. dockerd carries out the others: ports, the MAC,
/// sysctls and name servers.
pub(super) fn warn_of_ignored(options: &Options) {
    for option in options.keys() {
        if option.starts_with("weft.") {
            warn!(option, "a container's option has no effect: give it to the network");
        } else if option == "com.docker.network.endpoint.ifname" {
            warn!(option, "a container's option has no effect: only Docker's own bridges can name an interface");
        }
    }
}

/// Returns the id under which a Docker network is registered as a user of one of the router's networks.
pub(super) fn user(network: &str, role: Role) -> Result<ContainerId, PluginError> {
    let owner = match role {
        Role::Host => Owner::DockerNetwork,
        Role::Swarm => Owner::SwarmNetwork,
    };
    owner.id(network).map_err(|_| PluginError::Network(network.to_owned()))
}

/// Returns the id of the further user that a project network has. dockerd gives the options only once, and the router
/// remembers users.
pub(super) fn project_user(network: &str) -> Result<ContainerId, PluginError> {
    user(&format!("{network}-project"), Role::Host)
}

#[cfg(test)]
mod tests {
    use weft_attach::testing::default_network;

    use super::*;

    fn read(options: &[(&str, &str)]) -> Result<NetworkOptions, PluginError> {
        NetworkOptions::read(options.iter().copied())
    }

    #[test]
    fn the_network_key_comes_from_the_name_then_the_subnet_then_the_default() {
        let subnet = || Some("10.50.0.0/16".parse().unwrap());
        let named = read(&[("weft.network", "blue")]).unwrap();
        let plain = read(&[("com.example", "1")]).unwrap();
        let default = default_network();
        let text = |options: &NetworkOptions, subnet| {
            let key = options.key(subnet, &default);
            key.unwrap().to_string()
        };
        assert_eq!(text(&named, subnet()), "name:blue");
        let default_by_name = read(&[("weft.network", "default")]).unwrap();
        assert_eq!(text(&default_by_name, subnet()), "default");
        assert_eq!(text(&plain, subnet()), "subnet:10.50.0.0/16");
        assert_eq!(text(&plain, default.default_subnet), "default");
        assert_eq!(text(&plain, None), "default");
        assert!(plain.multicast);
    }

    #[test]
    fn a_name_without_a_record_cannot_have_an_option_of_dockers_bridge() {
        let binding = ("com.docker.network.bridge.host_binding_ipv4", "127.0.0.1");
        assert!(matches!(read(&[binding, (FALLBACK_OPTION, "true")]), Err(PluginError::BridgeOption(_))));
    }

    #[test]
    fn invalid_and_unknown_weft_options_are_refused() {
        let off = read(&[("weft.multicast", "false")]).unwrap();
        assert!(!off.multicast);
        for wrong in [("weft.multicast", "no"), ("weft.netwrok", "blue")] {
            let message = read(&[wrong]).unwrap_err().to_string();
            assert!(message.contains(wrong.0), "{message}");
        }
        let invalid = read(&[("weft.network", "a b")]).unwrap();
        assert!(invalid.key(None, &default_network()).is_err());
    }
}
