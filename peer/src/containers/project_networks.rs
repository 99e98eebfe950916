//! Compares the Docker networks of this host's Compose projects with those that other hosts have on weft.
//!
//! Each host creates a project's networks from its own copy of the files. If the copies differ, all containers start,
//! and do not reach each other.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use weft_api::Cidr;
use weft_api::project::{HOST_NETWORK, ProjectNetwork};
use weft_gossip::{Entry, Topic};
use weft_wire::{NetworkKey, PeerName};

use crate::mesh::Mesh;
use crate::warning::Warning;

/// The most networks that get a warning, so that the status stays short.
const MAX_WARNINGS: usize = 8;

/// The networks of Compose projects on all hosts.
#[derive(Debug, Default)]
pub(crate) struct ProjectNetworks {
    local: Vec<ProjectNetwork>,
    /// The networks that other hosts have on weft, by host and name.
    remote: BTreeMap<(PeerName, String), ProjectNetwork>,
}

impl ProjectNetworks {
    /// Replaces this host's networks, and publishes those on weft.
    pub(crate) fn set_local(&mut self, networks: Vec<ProjectNetwork>, mesh: &mut Mesh, now: Instant) {
        let on_weft: BTreeMap<_, _> =
            networks.iter().filter(|network| is_published(network)).map(|network| (&network.name, network)).collect();
        mesh.withdraw_where(|topic| matches!(topic, Topic::ProjectNetwork(name) if !on_weft.contains_key(name)), now);
        for (name, network) in on_weft {
            mesh.publish(Entry::ProjectNetwork(name.clone(), serde_json::to_string(network).unwrap_or_default()), now);
        }
        self.local = networks;
    }

    /// Sets or removes a network that another host publishes as JSON.
    pub(crate) fn set_remote(&mut self, host: PeerName, name: String, record: Option<&str>) {
        match record.and_then(|record| serde_json::from_str(record).ok()) {
            Some(network) => self.remote.insert((host, name), network),
            None => self.remote.remove(&(host, name)),
        };
    }

    /// Forgets the networks of a host that is gone.
    pub(super) fn forget(&mut self, host: PeerName) {
        self.remote.retain(|(other, _), _| *other != host);
    }

    /// Returns what all hosts publish.
    pub(crate) fn published(&self) -> impl Iterator<Item = &ProjectNetwork> {
        self.local.iter().filter(|network| is_published(network)).chain(self.remote.values())
    }

    /// Returns a warning for each local network that differs from another host's, or keeps nobody out, and for each
    /// project on weft's network driver.
    pub(crate) fn warnings(&self, mesh: &Mesh) -> Vec<Warning> {
        let on_driver: BTreeSet<_> =
            self.local.iter().filter(|own| own.is_on_driver).map(|own| own.project.clone()).collect();
        let advice = on_driver.into_iter().map(|project| Warning::ProjectOnDriver { project });
        self.local.iter().filter_map(|own| self.warning(own, mesh)).chain(advice).take(MAX_WARNINGS).collect()
    }

    fn warning(&self, own: &ProjectNetwork, mesh: &Mesh) -> Option<Warning> {
        let why = if own.key == Some(NetworkKey::Default) {
            "is weft's default network, which all containers on `--net weft` share".to_owned()
        } else {
            let mut namesakes = self.remote.iter().filter(|(_, other)| other.name == own.name);
            let ((host, _), other) = namesakes.find(|(_, other)| describe(other) != describe(own))?;
            format!("is {} here, but {} on {}", describe(own), describe(other), mesh.nickname(*host))
        };
        if own.project.is_empty() {
            return Some(Warning::DockerNetwork { network: own.name.clone(), why });
        }
        Some(Warning::ProjectNetwork { project: own.project.clone(), network: own.name.clone(), why })
    }
}

fn is_published(network: &ProjectNetwork) -> bool {
    network.key.is_some() || network.name == HOST_NETWORK
}

fn describe(network: &ProjectNetwork) -> String {
    let Some(key) = &network.key else {
        return "not on weft".to_owned();
    };
    let subnets: Vec<String> = network.subnets.iter().map(Cidr::to_string).collect();
    let internal = if network.internal { ", internal" } else { "" };
    format!("{} ({key}{internal})", subnets.join(" and "))
}
