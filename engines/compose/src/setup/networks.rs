//! The settings that weft adds to a project's networks, and the file that has them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;
use std::path::Path;

use anyhow::Context;
use serde_json::{Map, Value};
use weft_api::Cidr;
use weft_docker::driver::{BRIDGE_IPAM, FIXED_OPTION, MTU_OPTION, PROJECT_OPTION};
use weft_rules::nft::Ip;
use weft_wire::NetworkKey;

use super::folder::HEADING;
use super::project::{Network, Project};
use super::surroundings::Surroundings;
use super::{files, subnets};

/// The project's networks on weft, by their names in its files.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Networks(BTreeMap<String, Definition>);

/// The settings that weft adds to one of Docker's bridges. Nothing here names the project, since projects may share a
/// network.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Definition {
    /// The MTU of weft; `None` if the user's files give one that is not higher.
    mtu: Option<u16>,
    /// The addresses that services ask for.
    fixed: BTreeSet<IpAddr>,
    /// All subnets of the network, or none if the user's files give all. Compose drops those that a list leaves out.
    subnets: Vec<Cidr>,
}

impl Networks {
    /// Puts a project's networks on Docker's bridges, with the subnets of `earlier` where those still fit.
    pub(super) fn new(project: &Project, earlier: &Self, surroundings: &Surroundings) -> anyhow::Result<Self> {
        let mut used = surroundings.routes.clone();
        used.extend(project.subnets());
        used.extend(earlier.0.values().flat_map(|definition| &definition.subnets));
        used.extend(surroundings.networks.iter().flat_map(|network| &network.subnets));
        let mut networks = BTreeMap::new();
        for (name, network) in project.own_networks() {
            NetworkKey::named(&network.name).with_context(|| format!("give the network {name} another `name:`"))?;
            let mut kept = earlier.subnets_of(name);
            kept.extend(surroundings.subnets_of_bridge(&network.name));
            kept.retain(|subnet| !surroundings.collides(&network.name, *subnet));
            let subnets = complete(name, network, kept, &mut used)?;

            let ours = surroundings.mtu.or(earlier.mtu()).map_or_else(default_mtu, Ok)?;
            let given = network.driver_opts.get(MTU_OPTION).and_then(|mtu| mtu.parse().ok());
            let mtu = given.is_none_or(|given| !(1..=ours).contains(&given)).then_some(ours);
            let mut fixed = project.fixed_addresses(name);
            fixed.extend(network.driver_opts.get(FIXED_OPTION).into_iter().flat_map(|list| parse_addresses(list)));
            networks.insert(name.clone(), Definition { mtu, fixed, subnets });
        }
        Ok(Self(networks))
    }

    /// Reads the bridges in an earlier version of a file. There are none if it does not exist.
    pub(super) fn read(path: &Path) -> anyhow::Result<Self> {
        read_with(path, Self::parse)
    }

    fn parse(text: &str) -> anyhow::Result<Self> {
        let bridges = entries(text)?.into_iter().filter(|(_, node)| !is_on_driver(node));
        Ok(Self(bridges.map(|(name, node)| (name, Definition::parse(&node))).collect()))
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }

    fn subnets_of(&self, name: &str) -> Vec<Cidr> {
        self.0.get(name).map_or_default(|definition| definition.subnets.clone())
    }

    fn mtu(&self) -> Option<u16> {
        self.0.values().find_map(|definition| definition.mtu)
    }
}

impl Definition {
    fn parse(node: &Value) -> Self {
        let pools = node["ipam"]["config"].as_array();
        let subnets = pools.into_iter().flatten().filter_map(|pool| pool["subnet"].as_str()?.parse().ok());
        Self {
            mtu: option(node, MTU_OPTION).and_then(|mtu| mtu.parse().ok()),
            fixed: parse_addresses(option(node, FIXED_OPTION).unwrap_or_default()).collect(),
            subnets: subnets.collect(),
        }
    }

    /// Returns the lines of the network's `driver_opts`.
    fn options(&self) -> Vec<String> {
        let mut options = Vec::from_iter(self.mtu.map(|mtu| format!("{MTU_OPTION}: \"{mtu}\"")));
        if !self.fixed.is_empty() {
            let list = Vec::from_iter(self.fixed.iter().map(IpAddr::to_string)).join(",");
            options.push(format!("{FIXED_OPTION}: {list:?}"));
        }
        options
    }
}

impl fmt::Display for Networks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{HEADING}, which keeps no edits but those of subnets. All hosts need the same file.")?;
        writeln!(f, "networks:{}", if self.0.is_empty() { " {}" } else { "" })?;
        for (name, definition) in &self.0 {
            writeln!(f, "  {name:?}:\n    driver: bridge")?;
            let options = definition.options();
            if !options.is_empty() {
                writeln!(f, "    driver_opts:\n      {}", options.join("\n      "))?;
            }
            writeln!(f, "    ipam:\n      driver: {BRIDGE_IPAM}")?;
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

/// Returns whether a file of weft's exists, and puts a network on weft's network driver.
pub(super) fn has_any_on_driver(path: &Path) -> anyhow::Result<bool> {
    read_with(path, |text| Ok(entries(text)?.values().any(is_on_driver)))
}

fn read_with<T>(path: &Path, parse: impl Fn(&str) -> anyhow::Result<T>) -> anyhow::Result<T> {
    let text = files::read_text(path)?.unwrap_or_default();
    parse(&text).with_context(|| format!("{} is damaged: remove it", path.display()))
}

/// Returns the networks in the text of a file, each with its name.
fn entries(text: &str) -> anyhow::Result<Map<String, Value>> {
    let options = serde_saphyr::options! { strict_booleans: true, with_snippet: false };
    let documents: Vec<Value> = serde_saphyr::from_str_multiple_with_options(text, options)?;
    Ok(documents.first().and_then(|document| document["networks"].as_object()).cloned().unwrap_or_default())
}

fn is_on_driver(network: &Value) -> bool {
    option(network, PROJECT_OPTION).is_some()
}

/// Returns the [`Definition::subnets`] of a network. Each that it lacks is one of `kept`, or else the first that weft
/// would choose and that is not `used`.
fn complete(name: &str, network: &Network, kept: Vec<Cidr>, used: &mut Vec<Cidr>) -> anyhow::Result<Vec<Cidr>> {
    let mut subnets: Vec<Cidr> = network.subnets().collect();
    let free = subnets::for_bridge(&network.name).filter(|new| !used.iter().any(|old| old.overlaps(*new)));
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

fn option<'a>(network: &'a Value, name: &str) -> Option<&'a str> {
    network["driver_opts"][name].as_str()
}

fn parse_addresses(list: &str) -> impl Iterator<Item = IpAddr> {
    list.split(',').flat_map(str::parse)
}

fn default_mtu() -> anyhow::Result<u16> {
    Ok(weft_settings::table::find("mtu")?.default.unwrap_or_default().parse()?)
}

#[cfg(test)]
mod tests;
