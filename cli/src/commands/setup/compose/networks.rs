//! The settings that weft adds to a project's networks, and the file that has them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;
use std::path::Path;

use anyhow::Context;
use saphyr::{LoadableYamlNode, Yaml};
use weft_api::Cidr;
use weft_api::values::decoded;
use weft_desired::nft::Ip;
use weft_engines::docker::driver::{
    BRIDGE_IPAM, DRIVER, FALLBACK_OPTION, FIXED_OPTION, MTU_OPTION, NETWORK_OPTION, PROJECT_OPTION,
};
use weft_wire::NetworkKey;

use super::folder::HEADING;
use super::project::{Network, Project};
use super::surroundings::Surroundings;
use super::{files, subnets};

/// The project's networks on weft, by their names in its files.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Networks(BTreeMap<String, Definition>);

/// The settings that weft adds to one network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Definition {
    pub(super) carrier: Carrier,
    /// All subnets of the network, or none if the user's files give all. Compose drops those that a list leaves out.
    subnets: Vec<Cidr>,
}

/// The way in which a network crosses hosts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Carrier {
    /// Docker's bridge, which weft joins. Nothing here names the project, since projects may share a network.
    Bridge {
        /// The MTU of weft; `None` if the user's files give one that is not higher.
        mtu: Option<u16>,
        /// The addresses that services ask for.
        fixed: BTreeSet<IpAddr>,
    },
    /// weft's network driver.
    Driver {
        /// True if the user's files give an MTU, which the driver would refuse.
        clears_mtu: bool,
        /// True if the network is meant for Docker's bridge, and only lacks a subnet for the project's name.
        is_fallback: bool,
    },
}

impl Networks {
    /// Reads an earlier version of a file. There are no networks if it does not exist.
    pub(super) fn read(path: &Path) -> anyhow::Result<Self> {
        let text = decoded(&files::read(path)?.unwrap_or_default());
        Self::parse(&text).with_context(|| format!("{} is damaged: remove it", path.display()))
    }

    fn parse(text: &str) -> anyhow::Result<Self> {
        let documents = Yaml::load_from_str(text)?;
        let entries = documents.first().and_then(|document| document.as_mapping_get("networks")?.as_mapping());
        let networks = entries.into_iter().flatten();
        Ok(Self(
            networks.filter_map(|(name, node)| Some((name.as_str()?.to_owned(), Definition::parse(node)))).collect(),
        ))
    }

    /// Puts a project's networks on weft's network driver.
    pub(super) fn on_driver(
        project: &Project,
        earlier: &Self,
        surroundings: &Surroundings,
        is_fallback: bool,
    ) -> anyhow::Result<Self> {
        let mut used = [surroundings.routes.clone(), earlier.subnets(project)].concat();
        let mut networks = BTreeMap::new();
        for (name, network) in project.own_networks() {
            let kept = earlier.subnets_of(name);
            let subnets = complete(name, network, kept, subnets::for_driver(&project.name), &mut used)?;
            let clears_mtu = network.driver_opts.contains_key(MTU_OPTION);
            let carrier = Carrier::Driver { clears_mtu, is_fallback: is_fallback && network.driver != DRIVER };
            networks.insert(name.clone(), Definition { carrier, subnets });
        }
        Ok(Self(networks))
    }

    /// Puts a project's networks on Docker's bridges. One for which the user names weft's driver stays as `on_driver`.
    pub(super) fn on_bridges(
        project: &Project,
        earlier: &Self,
        on_driver: &Self,
        surroundings: &Surroundings,
    ) -> anyhow::Result<Self> {
        let mut used = [surroundings.routes.clone(), earlier.subnets(project)].concat();
        used.extend(surroundings.networks.iter().flat_map(|network| &network.subnets));
        let mut networks = BTreeMap::new();
        for (name, network) in project.own_networks() {
            if network.driver == DRIVER {
                networks.extend(on_driver.0.get(name).map(|definition| (name.clone(), definition.clone())));
                continue;
            }
            NetworkKey::named(&network.name).with_context(|| format!("give the network {name} another `name:`"))?;
            let mut kept = earlier.subnets_of(name);
            kept.extend(surroundings.subnets_of_bridge(&network.name));
            kept.retain(|subnet| !surroundings.collides(&network.name, *subnet));
            let subnets = complete(name, network, kept, subnets::for_bridge(&network.name), &mut used)?;

            let ours = surroundings.mtu.or(earlier.mtu()).map_or_else(default_mtu, Ok)?;
            let given = network.driver_opts.get(MTU_OPTION).and_then(|mtu| mtu.parse().ok());
            let mtu = given.is_none_or(|given| !(1..=ours).contains(&given)).then_some(ours);
            let mut fixed = project.fixed_addresses(name);
            fixed.extend(network.driver_opts.get(FIXED_OPTION).into_iter().flat_map(|list| parse_addresses(list)));
            networks.insert(name.clone(), Definition { carrier: Carrier::Bridge { mtu, fixed }, subnets });
        }
        Ok(Self(networks))
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&String, &Definition)> {
        self.0.iter()
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }

    /// Returns whether these networks are only for the project names that lack a record.
    pub(super) fn is_fallback(&self) -> bool {
        self.0.values().any(|definition| matches!(definition.carrier, Carrier::Driver { is_fallback: true, .. }))
    }

    /// Returns whether these networks are as release 0.4.0 defines them, so that projects may have run on them for long.
    pub(super) fn is_of_0_4_0(&self) -> bool {
        !self.0.is_empty() && !self.is_fallback()
    }

    /// Returns the subnets of these networks, with those that the project's own files give.
    pub(super) fn subnets(&self, project: &Project) -> Vec<Cidr> {
        let given = project.networks.values().flat_map(Network::subnets);
        given.chain(self.0.values().flat_map(|definition| definition.subnets.clone())).collect()
    }

    fn subnets_of(&self, name: &str) -> Vec<Cidr> {
        self.0.get(name).map(|definition| definition.subnets.clone()).unwrap_or_default()
    }

    fn mtu(&self) -> Option<u16> {
        self.0.values().find_map(|definition| match definition.carrier {
            Carrier::Bridge { mtu, .. } => mtu,
            Carrier::Driver { .. } => None,
        })
    }
}

impl Definition {
    fn parse(node: &Yaml<'_>) -> Self {
        let pools = node.as_mapping_get("ipam").and_then(|ipam| ipam.as_mapping_get("config")?.as_vec());
        let subnets =
            pools.into_iter().flatten().filter_map(|pool| pool.as_mapping_get("subnet")?.as_str()?.parse().ok());
        let mtu = option(node, MTU_OPTION);
        let carrier = if option(node, PROJECT_OPTION).is_some() {
            Carrier::Driver { clears_mtu: mtu.is_some(), is_fallback: option(node, FALLBACK_OPTION).is_some() }
        } else {
            let fixed = parse_addresses(option(node, FIXED_OPTION).unwrap_or_default()).collect();
            Carrier::Bridge { mtu: mtu.and_then(|mtu| mtu.parse().ok()), fixed }
        };
        Self { carrier, subnets: subnets.collect() }
    }

    /// Returns the network driver, the IPAM driver and the options of the network with this name.
    fn settings(&self, name: &str) -> (&'static str, &'static str, Vec<String>) {
        let mut options = Vec::new();
        match &self.carrier {
            Carrier::Bridge { mtu, fixed } => {
                options.extend(mtu.map(|mtu| format!("{MTU_OPTION}: \"{mtu}\"")));
                if !fixed.is_empty() {
                    let list = Vec::from_iter(fixed.iter().map(IpAddr::to_string)).join(",");
                    options.push(format!("{FIXED_OPTION}: {list:?}"));
                }
                ("bridge", BRIDGE_IPAM, options)
            }
            Carrier::Driver { clears_mtu, is_fallback } => {
                options.push(format!("{PROJECT_OPTION}: ${{COMPOSE_PROJECT_NAME}}"));
                options.push(format!("{NETWORK_OPTION}: ${{COMPOSE_PROJECT_NAME}}_{name}"));
                options.extend(clears_mtu.then(|| format!("{MTU_OPTION}: \"\"")));
                options.extend(is_fallback.then(|| format!("{FALLBACK_OPTION}: \"true\"")));
                (DRIVER, DRIVER, options)
            }
        }
    }
}

impl fmt::Display for Networks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{HEADING}, which keeps no edits but those of subnets. All hosts need the same file.")?;
        writeln!(f, "networks:{}", if self.0.is_empty() { " {}" } else { "" })?;
        for (name, definition) in &self.0 {
            let (driver, ipam, options) = definition.settings(name);
            writeln!(f, "  {name:?}:\n    driver: {driver}")?;
            if !options.is_empty() {
                writeln!(f, "    driver_opts:\n      {}", options.join("\n      "))?;
            }
            writeln!(f, "    ipam:\n      driver: {ipam}")?;
            if !definition.subnets.is_empty() {
                writeln!(f, "      config:")?;
            }
            for subnet in &definition.subnets {
                writeln!(f, "        - subnet: {subnet}")?;
            }
        }
        Ok(())
    }
}

/// Returns the [`Definition::subnets`] of a network. Each that it lacks is one of `kept`, or else the first candidate
/// that is not `used`.
fn complete(
    name: &str,
    network: &Network,
    kept: Vec<Cidr>,
    candidates: impl Iterator<Item = Cidr>,
    used: &mut Vec<Cidr>,
) -> anyhow::Result<Vec<Cidr>> {
    // A single file of weft's is always read with the project, so its subnets look like given ones.
    let is_read_along = network.is_on_driver();
    let mut subnets: Vec<Cidr> = network.subnets().filter(|subnet| !(is_read_along && kept.contains(subnet))).collect();
    let free = candidates.filter(|new| !used.iter().any(|old| old.overlaps(*new)));
    let choices: Vec<Cidr> = kept.into_iter().chain(free).collect();
    let given = subnets.len();
    for ip in network.versions() {
        if !subnets.iter().any(|subnet| Ip::of(subnet.addr()) == ip) {
            subnets.push(*choices.iter().find(|subnet| Ip::of(subnet.addr()) == ip).with_context(|| {
                format!("all subnets that weft would choose are in use: give the network {name} one under `ipam`")
            })?);
        }
    }
    if subnets.len() == given {
        subnets.clear();
    }
    used.extend(&subnets);
    Ok(subnets)
}

fn option<'a>(network: &'a Yaml<'_>, name: &str) -> Option<&'a str> {
    network.as_mapping_get("driver_opts")?.as_mapping_get(name)?.as_str()
}

fn parse_addresses(list: &str) -> impl Iterator<Item = IpAddr> {
    list.split(',').flat_map(str::parse)
}

fn default_mtu() -> anyhow::Result<u16> {
    Ok(weft_settings::table::find("mtu")?.default.unwrap_or_default().parse()?)
}

#[cfg(test)]
mod tests;
