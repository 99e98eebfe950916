//! The file that defines a project's networks on weft, and the choice of their subnets.
//!
//! Networks are segments of their own whatever their subnets, and each subnet costs one of weft's address ranges. So all
//! projects share a short list. Each starts at its own place in it, so that one proxy can usually join several.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{Ipv4Addr, Ipv6Addr};

use anyhow::{Context, ensure};
use saphyr::{LoadableYamlNode, Yaml};
use weft_api::Cidr;
use weft_api::values::decoded;
use weft_engines::docker::driver::{DRIVER, NETWORK_OPTION, PROJECT_OPTION};

use super::project::Project;

/// The name of the file.
pub(super) const FILE: &str = "compose.weft.yaml";
/// The start of the file, by which it is told from one of the user's.
const HEADING: &str = "# Written by `weft setup compose`";
/// The option of a network's MTU, which is the same on all of weft's networks.
const MTU_OPTION: &str = "com.docker.network.driver.mtu";
/// The number of subnets in each list.
const SUBNETS: u32 = 32;

/// The project's networks on weft, by their names in its files.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Networks(BTreeMap<String, Settings>);

#[derive(Debug, Default, PartialEq, Eq)]
struct Settings {
    /// The subnets that the user's files do not give.
    subnets: Vec<Cidr>,
    /// True if the user's files give an MTU, which the driver would refuse.
    clears_mtu: bool,
}

impl Networks {
    /// Reads the subnets in an earlier version of the file.
    pub(super) fn parse(bytes: &[u8]) -> anyhow::Result<Self> {
        let text = decoded(bytes);
        ensure!(text.contains(HEADING), "{FILE} was not written by this command: rename it");
        let documents = Yaml::load_from_str(&text).with_context(|| format!("{FILE} is damaged: remove it"))?;
        let entries = documents.first().and_then(|document| document.as_mapping_get("networks")?.as_mapping());
        let mut networks = BTreeMap::new();
        for (name, network) in entries.into_iter().flatten() {
            let pools = network.as_mapping_get("ipam").and_then(|ipam| ipam.as_mapping_get("config")?.as_vec());
            let subnets =
                pools.into_iter().flatten().filter_map(|pool| pool.as_mapping_get("subnet")?.as_str()?.parse().ok());
            networks.extend(
                name.as_str().map(|name| (name.to_owned(), Settings { subnets: subnets.collect(), clears_mtu: false })),
            );
        }
        Ok(Self(networks))
    }

    /// Gives each network of a project the subnets that it lacks: its `earlier` ones, or else some that are not `used`.
    pub(super) fn choose(project: &Project, earlier: &Self, mut used: Vec<Cidr>) -> anyhow::Result<Self> {
        used.extend(project.networks.values().flat_map(|network| network.subnets()));
        used.extend(earlier.0.values().flat_map(|settings| &settings.subnets));
        let mut networks = BTreeMap::new();
        for (name, network) in project.networks.iter().filter(|(_, network)| network.can_move()) {
            let ours = earlier.0.get(name).map_or(&[][..], |settings| &settings.subnets);
            let mut settings =
                Settings { subnets: Vec::new(), clears_mtu: network.driver_opts.contains_key(MTU_OPTION) };
            for (is_ipv4, is_enabled) in [(true, network.enable_ipv4 != Some(false)), (false, network.enable_ipv6)] {
                let is_given =
                    network.subnets().any(|subnet| subnet.addr().is_ipv4() == is_ipv4 && !ours.contains(&subnet));
                if is_given || !is_enabled {
                    continue;
                }
                let free = candidates(&project.name)
                    .filter(|new| !used.iter().any(|old| old.contains(new.addr()) || new.contains(old.addr())));
                let subnet = ours.iter().copied().chain(free).find(|subnet| subnet.addr().is_ipv4() == is_ipv4);
                let subnet = subnet.with_context(|| {
                    format!("this host uses all subnets that weft would choose: give {name} one under `ipam`")
                })?;
                used.push(subnet);
                settings.subnets.push(subnet);
            }
            networks.insert(name.clone(), settings);
        }
        ensure!(
            !networks.is_empty(),
            "the project has no network of its own to put on weft: {}",
            project.limitations().join("; ")
        );
        Ok(Self(networks))
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }
}

impl fmt::Display for Networks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{HEADING}, which keeps no edits but those of subnets. All hosts need the same file.\nnetworks:")?;
        for (name, settings) in &self.0 {
            writeln!(f, "  {name:?}:\n    driver: {DRIVER}\n    driver_opts:")?;
            writeln!(f, "      {PROJECT_OPTION}: ${{COMPOSE_PROJECT_NAME}}")?;
            writeln!(f, "      {NETWORK_OPTION}: ${{COMPOSE_PROJECT_NAME}}_{name}")?;
            if settings.clears_mtu {
                writeln!(f, "      {MTU_OPTION}: \"\"")?;
            }
            writeln!(f, "    ipam:\n      driver: {DRIVER}")?;
            if !settings.subnets.is_empty() {
                writeln!(f, "      config:")?;
            }
            for subnet in &settings.subnets {
                writeln!(f, "        - subnet: {subnet}")?;
            }
        }
        Ok(())
    }
}

/// Returns the subnets that a project may get, in order. The second list is for hosts that route all of 10.0.0.0/8, and
/// lies below Docker's own pools.
fn candidates(project: &str) -> impl Iterator<Item = Cidr> {
    let start = project.bytes().fold(0, |hash, byte| (hash * 13 + u32::from(byte)) % SUBNETS);
    let places = (start..SUBNETS).chain(0..start);
    let ipv4 = [(Ipv4Addr::new(10, 68, 0, 0), 20), (Ipv4Addr::new(172, 16, 0, 0), 21)].map(|(first, prefix)| {
        places
            .clone()
            .map(move |place| Cidr::of(Ipv4Addr::from(first.to_bits() + (place << (32 - prefix))).into(), prefix))
    });
    let ipv6 = places.map(|place| Cidr::of(Ipv6Addr::new(0xfd57, 0x6566, 0x7400, place as u16, 0, 0, 0, 0).into(), 64));
    ipv4.into_iter().flatten().chain(ipv6)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn given_and_earlier_subnets_stay_and_those_of_the_host_are_avoided() {
        let networks = json!({
            "back": { "ipam": { "config": [{ "subnet": "172.16.0.0/24" }] }, "enable_ipv6": true },
            "front": {},
            "lan": { "driver": "macvlan" },
            "proxy": { "external": true },
        });
        let project = serde_json::from_value(json!({ "networks": networks })).unwrap();
        let first = Networks::choose(&project, &Networks::default(), vec!["10.0.0.0/8".parse().unwrap()]).unwrap();
        let chosen = first.0.values().flat_map(|settings| &settings.subnets).map(Cidr::to_string);
        assert_eq!(Vec::from_iter(chosen), ["fd57:6566:7400::/64", "172.16.8.0/21"]);

        let read = Networks::parse(first.to_string().as_bytes()).unwrap();
        assert_eq!(Networks::choose(&project, &read, Vec::new()).unwrap(), first);
        assert!(Networks::parse(b"networks: {}").is_err());
    }

    /// All hosts need the same file, whichever release has written it.
    #[test]
    fn the_file_of_release_0_4_0_is_read_whole_and_written_the_same() {
        let recorded = include_str!("../../../../../tests/released/0.4.0/compose/compose.weft.yaml");
        let read = Networks::parse(recorded.as_bytes()).unwrap();
        assert_eq!(read.to_string(), recorded);

        let networks = json!({ "back": { "internal": true }, "front": {} });
        let project = serde_json::from_value(json!({ "name": "shop", "networks": networks })).unwrap();
        assert_eq!(Networks::choose(&project, &Networks::default(), Vec::new()).unwrap(), read);
        assert_eq!(Networks::choose(&project, &read, vec!["10.0.0.0/8".parse().unwrap()]).unwrap(), read);
    }
}
