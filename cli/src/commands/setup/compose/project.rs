//! A Compose project as `docker compose config` prints it, and the parts of it that cannot cross hosts.

use std::collections::{BTreeMap, BTreeSet};
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};
use serde::Deserialize;
use serde::de::IgnoredAny;
use weft_api::Cidr;
use weft_api::service::{NAME_LABEL, SUBNET_LABEL};
use weft_engines::docker::driver::{DRIVER, NETWORK_OPTION, PROJECT_OPTION};

/// A project with the services of all its profiles.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Project {
    pub(super) name: String,
    pub(super) networks: BTreeMap<String, Network>,
    services: BTreeMap<String, Service>,
}

/// A network that a service of the project uses.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Network {
    pub(super) name: String,
    pub(super) external: bool,
    pub(super) driver_opts: BTreeMap<String, String>,
    pub(super) enable_ipv4: Option<bool>,
    pub(super) enable_ipv6: bool,
    driver: String,
    ipam: Ipam,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Ipam {
    config: Vec<Pool>,
}

#[derive(Debug, Deserialize)]
struct Pool {
    subnet: Option<Cidr>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Service {
    networks: BTreeMap<String, IgnoredAny>,
    network_mode: String,
    pid: String,
    ipc: String,
    volumes: Vec<Volume>,
    volumes_from: Vec<String>,
    links: Vec<String>,
    labels: BTreeMap<String, IgnoredAny>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Volume {
    source: String,
    read_only: bool,
}

impl Project {
    /// Lets Compose read the project in the working directory.
    pub(super) fn read() -> anyhow::Result<Self> {
        let has_plugin =
            Command::new("docker").args(["compose", "version"]).output().is_ok_and(|run| run.status.success());
        let mut command = Command::new(if has_plugin { "docker" } else { "docker-compose" });
        command.args(has_plugin.then_some("compose")).args(["--profile", "*", "config", "--format", "json"]);
        let output = command.stdin(Stdio::null()).output().context("cannot run `docker compose`: install Compose")?;
        let complaint = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "`docker compose config` fails, or is of version 1: {}", complaint.trim());
        serde_json::from_slice(&output.stdout).context("the output of `docker compose config` cannot be read")
    }

    /// Returns a sentence for each thing that works only within one host.
    pub(super) fn limitations(&self) -> Vec<String> {
        let networks = self.networks.iter().filter_map(|(name, network)| network.limitation(name));
        let services = self.services.iter().flat_map(|(name, service)| service.limitations(name));
        networks.chain(services).chain(self.shared_volumes()).collect()
    }

    fn shared_volumes(&self) -> Vec<String> {
        let mut users: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
        let mut written = BTreeSet::new();
        for (name, service) in &self.services {
            for volume in service.volumes.iter().filter(|volume| !volume.source.is_empty()) {
                users.entry(&volume.source).or_default().insert(name);
                written.extend((!volume.read_only).then_some(volume.source.as_str()));
            }
        }
        users.retain(|source, services| services.len() > 1 && written.contains(source));
        let notes = users.into_iter().map(|(source, services)| {
            format!("{} share the volume {source}: run them on one host", Vec::from_iter(services).join(" and "))
        });
        notes.collect()
    }
}

impl Network {
    pub(super) fn subnets(&self) -> impl Iterator<Item = Cidr> {
        self.ipam.config.iter().filter_map(|pool| pool.subnet)
    }

    pub(super) fn is_project_network(&self) -> bool {
        self.driver == DRIVER && self.driver_opts.contains_key(PROJECT_OPTION)
    }

    /// Returns whether the network is the project's own, and neither a LAN nor a weft network of the user's choice.
    pub(super) fn can_move(&self) -> bool {
        let is_chosen = self.driver_opts.contains_key(NETWORK_OPTION) && !self.is_project_network();
        !self.external && !is_chosen && ["", "bridge", "overlay", DRIVER].contains(&self.driver.as_str())
    }

    fn limitation(&self, name: &str) -> Option<String> {
        if self.external {
            return Some(format!("the network {name} is external: it crosses hosts only if each has it on weft"));
        }
        if !self.can_move() {
            return Some(format!("the network {name} keeps its settings, with the driver {}", self.driver));
        }
        let ignored: Vec<&str> =
            self.driver_opts.keys().map(String::as_str).filter(|key| !key.starts_with("weft.")).collect();
        (!ignored.is_empty())
            .then(|| format!("these options of the network {name} have no effect on weft: {}", ignored.join(", ")))
    }
}

impl Service {
    fn limitations(&self, name: &str) -> Vec<String> {
        let mut notes = Vec::new();
        for (key, mode) in [("network_mode", &self.network_mode), ("pid", &self.pid), ("ipc", &self.ipc)] {
            if let Some((_, other)) = mode.split_once(':') {
                notes.push(format!("{name} has `{key}: {mode}`: run it on the host of {other}"));
            }
        }
        if matches!(self.network_mode.as_str(), "host" | "bridge") {
            notes.push(format!("{name} has `network_mode: {}`, so it is not on weft", self.network_mode));
        }
        notes.extend(
            self.volumes_from.iter().map(|other| format!("{name} has `volumes_from: {other}`: run both on one host")),
        );
        for (other, alias) in
            self.links.iter().filter_map(|link| link.split_once(':')).filter(|(other, alias)| other != alias)
        {
            notes.push(format!(
                "{name} knows {other} as {alias} only on one host: add {alias} to the `aliases` of {other}"
            ));
        }
        if self.networks.len() > 1 && self.labels.contains_key(NAME_LABEL) && !self.labels.contains_key(SUBNET_LABEL) {
            notes.push(format!(
                "{name} declares a service on one of its networks: choose it with the label {SUBNET_LABEL}"
            ));
        }
        notes
    }
}
