//! Compares the Docker networks of this host's Compose projects with those that other hosts have on weft.
//!
//! Each host creates a project's networks from its own copy of the files. If the copies differ, all containers start,
//! and do not reach each other.

use std::collections::BTreeSet;
use std::time::Instant;

use weft_api::Cidr;
use weft_api::codes::Code;
use weft_api::monitoring::{Problem, SubjectKind};
use weft_api::project::{HOST_NETWORK, ProjectNetwork};
use weft_gossip::RecordKind;
use weft_wire::NetworkKey;

use crate::mesh::Mesh;
use crate::published::{Publishable, Published};

/// The most networks that get a warning, so that the status stays short.
const MAX_WARNINGS: usize = 8;

impl Publishable for ProjectNetwork {
    const KIND: RecordKind = RecordKind::ProjectNetwork;
}

/// The networks of Compose projects on all hosts.
#[derive(Debug, Default)]
pub(crate) struct ProjectNetworks {
    local: Vec<ProjectNetwork>,
    /// The networks that each host has on weft, by name.
    pub(crate) published: Published<ProjectNetwork>,
}

impl ProjectNetworks {
    /// Replaces this host's networks, and publishes those on weft.
    pub(crate) fn set_local(&mut self, networks: Vec<ProjectNetwork>, mesh: &mut Mesh, now: Instant) {
        let on_weft = networks.iter().filter(|network| is_published(network));
        self.published.set_local(on_weft.map(|network| (network.name.clone(), network.clone())).collect(), mesh, now);
        self.local = networks;
    }

    /// Returns what all hosts publish: this host's networks, and then those of one host after another.
    pub(crate) fn published(&self) -> impl Iterator<Item = &ProjectNetwork> {
        let mut remote: Vec<_> = self.published.remote().collect();
        remote.sort_by_key(|(_, host, _)| *host);
        let remote = remote.into_iter().map(|(_, _, network)| network);
        self.local.iter().filter(|network| is_published(network)).chain(remote)
    }

    /// Returns a warning for each local network that differs from another host's, or keeps nobody out, and for each
    /// project on weft's network driver.
    pub(crate) fn warnings(&self, mesh: &Mesh) -> Vec<Problem> {
        let on_driver: BTreeSet<_> =
            self.local.iter().filter(|own| own.is_on_driver).map(|own| own.project.clone()).collect();
        let advice = on_driver.into_iter().map(|project| {
            let text = format!(
                "the Compose project {project} is on weft's network driver, where a server that listens only on its own address loses its published ports at its next start: run `COMPOSE_PROJECT_NAME={project} weft setup compose --move` in its folder, and recreate its containers as that command says"
            );
            Problem::new(Code::ProjectUnrecorded, SubjectKind::Project.named(project), text)
        });
        self.local.iter().filter_map(|own| self.warning(own, mesh)).chain(advice).take(MAX_WARNINGS).collect()
    }

    fn warning(&self, own: &ProjectNetwork, mesh: &Mesh) -> Option<Problem> {
        let why = if own.key == Some(NetworkKey::Default) {
            "is weft's default network, which all containers on `--net weft` share".to_owned()
        } else {
            let (host, other) = self.published.named(&own.name).find(|(_, other)| describe(other) != describe(own))?;
            format!("is {} here, but {} on {}", describe(own), describe(other), mesh.nickname(host))
        };
        let ProjectNetwork { project, name: network, .. } = own;
        let text = if project.is_empty() {
            format!("the Docker network {network} {why}: create it with the same options on all hosts")
        } else {
            format!(
                "the network {network} of the Compose project {project} {why}: give all hosts the files that `weft setup compose` has written on one of them, and run `docker compose up -d` for that host's services, without -f"
            )
        };
        Some(Problem::new(Code::ProjectDiffers, SubjectKind::Network.named(network), text))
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
