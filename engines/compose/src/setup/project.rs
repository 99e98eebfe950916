//! A Compose project as `docker compose config` prints it, and the parts of it that cannot cross hosts.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::PathBuf;

use anyhow::bail;
use serde::Deserialize;
use serde_json::Value;
use weft_api::Cidr;
use weft_attach::docker_client::storage::mounts_network_file_system;
use weft_docker::driver::{BRIDGE_IPAM, DRIVER, FIXED_OPTION, MTU_OPTION, NETWORK_OPTION, PROJECT_OPTION};
use weft_rules::nft::Ip;

use super::folder::SELECTOR;
use super::service::{Mount, Service};
use crate::config::{self, NONE, SERVICES_SELECTOR};

/// The option that leaves a bridge without an address, so that another machine on it can be the gateway.
const NO_GATEWAY_OPTION: &str = "com.docker.network.bridge.inhibit_ipv4";
/// The older spelling of `enable_ipv6`.
const IPV6_OPTION: &str = "com.docker.network.enable_ipv6";

/// A project with the services of all its profiles.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Project {
    pub(super) name: String,
    pub(super) networks: BTreeMap<String, Network>,
    pub(super) services: BTreeMap<String, Service>,
    /// The top-level `jobs` of Compose 5.8, which have the mounts of services but cannot be scaled.
    pub(super) jobs: BTreeMap<String, Service>,
    pub(super) volumes: BTreeMap<String, Volume>,
    /// The absolute path of the project's folder. Compose does not print it, so the caller fills it in.
    #[serde(skip)]
    pub(super) directory: PathBuf,
    /// The reason why Compose cannot read the services of the inactive profiles, which are left out.
    #[serde(skip)]
    pub(super) profile_error: Option<String>,
}

/// A network that a service of the project uses.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Network {
    pub name: String,
    pub(super) external: bool,
    pub(super) driver_opts: BTreeMap<String, String>,
    driver: String,
    enable_ipv4: Option<bool>,
    enable_ipv6: bool,
    ipam: Ipam,
    #[serde(flatten)]
    other_settings: BTreeMap<String, Value>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Ipam {
    driver: String,
    config: Vec<Pool>,
    options: Value,
}

#[derive(Debug, PartialEq, Deserialize)]
struct Pool {
    subnet: Option<Cidr>,
    #[serde(flatten)]
    other_settings: BTreeMap<String, Value>,
}

/// The definition of a named volume.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Volume {
    /// Docker's name for the volume.
    pub(super) name: String,
    driver: String,
    driver_opts: BTreeMap<String, String>,
}

impl Project {
    /// Lets Compose read the project in the working directory, with weft's networks.
    pub(super) fn read() -> anyhow::Result<Self> {
        Self::read_with_services(NONE)
    }

    /// Lets Compose read the project with weft's networks, and with the services of this file in weft's folder.
    pub(super) fn read_with_services(file: &str) -> anyhow::Result<Self> {
        Self::read_with(&[(SERVICES_SELECTOR, file)])
    }

    /// Lets Compose read the project without what is in weft's folder.
    pub(super) fn read_without_weft() -> anyhow::Result<Self> {
        Self::read_with(&[(SELECTOR, NONE), (SERVICES_SELECTOR, NONE)])
    }

    fn read_with(variables: &[(&str, &str)]) -> anyhow::Result<Self> {
        let mut output = config::run(&["--profile", "*"], &[], variables)?;
        let mut profile_error = None;
        if !output.status.success() {
            // A service that nobody starts may lack its `env_file`.
            profile_error = Some(config::complaint(&output));
            output = config::run(&["--all-resources"], &[], variables)?;
        }
        Ok(Self { profile_error, ..config::parse(&output)? })
    }

    /// Returns the networks that weft takes across hosts, by their names in the project's files.
    pub(super) fn own_networks(&self) -> impl Iterator<Item = (&String, &Network)> {
        self.networks.iter().filter(|(_, network)| network.can_move())
    }

    /// Returns the subnets of all the project's networks.
    pub(super) fn subnets(&self) -> impl Iterator<Item = Cidr> {
        self.networks.values().flat_map(Network::subnets)
    }

    /// Returns the names of the services on a network.
    pub(super) fn services_on(&self, network: &str) -> impl Iterator<Item = &str> {
        let services = self.services.iter().filter(move |(_, service)| service.networks.contains_key(network));
        services.map(|(name, _)| name.as_str())
    }

    /// Returns a service with all that it depends on, directly or not.
    pub(super) fn dependencies_of<'a>(&'a self, service: &'a str) -> BTreeSet<&'a str> {
        let mut found = BTreeSet::new();
        let mut pending = vec![service];
        while let Some(name) = pending.pop() {
            if found.insert(name)
                && let Some(service) = self.services.get(name)
            {
                pending.extend(service.depends_on.keys().map(String::as_str));
            }
        }
        found
    }

    /// Returns the mounts of all services.
    pub(super) fn mounts(&self) -> impl Iterator<Item = &Mount> {
        self.services.values().flat_map(|service| &service.volumes)
    }

    /// Returns the addresses that services have chosen on a network.
    pub(super) fn fixed_addresses(&self, network: &str) -> BTreeSet<IpAddr> {
        let endpoints = self.services.values().filter_map(|service| service.networks.get(network)?.as_ref());
        endpoints.flat_map(|endpoint| [endpoint.ipv4_address, endpoint.ipv6_address]).flatten().collect()
    }

    /// Fails unless every setting of this project's networks is in effect in `merged`, which has weft's files too.
    pub(super) fn check_kept_in(&self, merged: &Self) -> anyhow::Result<()> {
        for (name, network) in self.own_networks() {
            if let Some(setting) = merged.networks.get(name).and_then(|merged| network.setting_lost_in(merged)) {
                bail!(
                    "the network {name} cannot cross hosts with its setting `{setting}`: remove that, or create the network yourself and declare it as `external`"
                );
            }
        }
        Ok(())
    }

    /// Returns a sentence for each thing that works only within one host.
    pub(super) fn limitations(&self) -> Vec<String> {
        let networks = self.networks.iter().filter_map(|(name, network)| network.limitation(name));
        let services = self.services.iter().flat_map(|(name, service)| service.limitations(name));
        let unread = self.profile_error.iter().map(|why| format!("the services of other profiles are left out: {why}"));
        networks.chain(services).chain(unread).collect()
    }
}

impl Volume {
    /// Returns whether the definition gives each host a volume of its own.
    pub(super) fn is_local(&self) -> bool {
        ["", "local"].contains(&self.driver.as_str()) && !mounts_network_file_system(&self.driver_opts)
    }

    /// Returns the folder of the host of which the volume is a bind mount, if it is one.
    pub(super) fn bound_path(&self) -> Option<&str> {
        let is_bind = self.driver_opts.get("o")?.split(',').any(|option| ["bind", "rbind"].contains(&option.trim()));
        if is_bind { self.driver_opts.get("device").map(String::as_str) } else { None }
    }
}

impl Network {
    pub(super) fn subnets(&self) -> impl Iterator<Item = Cidr> {
        self.ipam.config.iter().filter_map(|pool| pool.subnet)
    }

    /// Returns the versions of IP that the network has.
    pub(super) fn versions(&self) -> impl Iterator<Item = Ip> {
        let has_ipv6 = self.enable_ipv6 || self.driver_opts.get(IPV6_OPTION).is_some_and(|value| value == "true");
        [(self.enable_ipv4 != Some(false)).then_some(Ip::V4), has_ipv6.then_some(Ip::V6)].into_iter().flatten()
    }

    /// Returns whether this is a project network on weft's network driver.
    fn is_on_driver(&self) -> bool {
        self.driver == DRIVER && self.driver_opts.contains_key(PROJECT_OPTION)
    }

    /// Returns whether this is a bridge of Docker's that weft joins.
    pub(super) fn is_bridged(&self) -> bool {
        self.ipam.driver == BRIDGE_IPAM
    }

    /// Returns whether the network is the project's own, and neither a LAN nor a weft network of the user's choice.
    fn can_move(&self) -> bool {
        let is_chosen = self.driver_opts.contains_key(NETWORK_OPTION) && !self.is_on_driver();
        !self.external && !is_chosen && ["", "bridge", "overlay", DRIVER].contains(&self.driver.as_str())
    }

    /// Returns the name of a setting that `merged` lacks, or that cannot hold across hosts.
    fn setting_lost_in(&self, merged: &Self) -> Option<String> {
        let lost_option = self.driver_opts.iter().find(|(key, value)| match key.as_str() {
            NO_GATEWAY_OPTION => *value != "false",
            // weft only lowers the one, and adds to the other.
            MTU_OPTION | FIXED_OPTION => false,
            _ => merged.driver_opts.get(*key) != Some(value),
        });
        if let Some((key, _)) = lost_option {
            return Some(key.clone());
        }
        if !["", "default", DRIVER, BRIDGE_IPAM].contains(&self.ipam.driver.as_str()) {
            return Some("ipam.driver".to_owned());
        }
        if self.ipam.options != merged.ipam.options {
            return Some("ipam.options".to_owned());
        }
        if !self.ipam.config.iter().all(|pool| merged.ipam.config.contains(pool)) {
            return Some("ipam.config".to_owned());
        }
        let lost = self.other_settings.iter().find(|(key, value)| merged.other_settings.get(*key) != Some(value));
        lost.map(|(key, _)| key.clone())
    }

    fn limitation(&self, name: &str) -> Option<String> {
        if self.external {
            return Some(format!("the network {name} is external: it crosses hosts only if each has it on weft"));
        }
        (!self.can_move()).then(|| format!("the network {name} keeps its settings, with the driver {}", self.driver))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_setting_that_is_lost_or_cannot_cross_hosts_is_named() {
        let pool = json!({ "subnet": "172.28.0.0/24", "gateway": "172.28.0.9" });
        let merged = json!({
            "driver_opts": { MTU_OPTION: "1376", "own": "1" },
            "ipam": { "driver": BRIDGE_IPAM, "config": [pool, { "subnet": "fd57::/64" }] },
            "internal": true,
        });
        let merged: Network = serde_json::from_value(merged).unwrap();
        for (given, lost) in [
            (json!({ "driver_opts": { MTU_OPTION: "1400", "own": "1" }, "ipam": { "config": [pool] } }), None),
            (json!({ "internal": true, "ipam": { "driver": "default" } }), None),
            (json!({ "driver_opts": { "own": "2" } }), Some("own")),
            (json!({ "driver_opts": { NO_GATEWAY_OPTION: "true" } }), Some(NO_GATEWAY_OPTION)),
            (json!({ "ipam": { "driver": "dhcp" } }), Some("ipam.driver")),
            (json!({ "ipam": { "config": [{ "subnet": "172.28.0.0/24" }] } }), Some("ipam.config")),
            (json!({ "of_a_later_compose": true }), Some("of_a_later_compose")),
        ] {
            let network: Network = serde_json::from_value(given).unwrap();
            assert_eq!(network.setting_lost_in(&merged).as_deref(), lost);
        }
    }
}
