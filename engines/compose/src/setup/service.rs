//! A service as `docker compose config` prints it.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::Path;

use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;
use weft_api::service::{NAME_LABEL, SUBNET_LABEL};

/// The settings of a service that matter across hosts.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Service {
    pub(super) networks: BTreeMap<String, Option<Endpoint>>,
    pub(super) volumes: Vec<Mount>,
    pub(super) depends_on: BTreeMap<String, Dependency>,
    pub(super) profiles: Vec<String>,
    pub(super) scale: Option<u32>,
    pub(super) container_name: String,
    network_mode: String,
    pid: String,
    ipc: String,
    volumes_from: Vec<String>,
    pub(super) links: Vec<String>,
    hostname: String,
    labels: BTreeMap<String, IgnoredAny>,
    deploy: Value,
}

/// The settings of a service on one of its networks.
#[derive(Debug, Deserialize)]
pub(super) struct Endpoint {
    pub(super) ipv4_address: Option<IpAddr>,
    pub(super) ipv6_address: Option<IpAddr>,
    #[serde(default)]
    aliases: Vec<String>,
}

/// An item of a service's `volumes`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Mount {
    #[serde(rename = "type")]
    pub(super) kind: String,
    /// The name of the volume or the path on the host; empty for an anonymous volume.
    pub(super) source: String,
    pub(super) target: String,
    pub(super) read_only: bool,
}

impl Mount {
    /// Returns whether this is a single file, which is mostly a configuration whose mount lacks `:ro`.
    pub(super) fn is_file(&self) -> bool {
        self.kind == "bind" && Path::new(&self.source).is_file()
    }
}

/// An item of a service's `depends_on`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Dependency {
    pub(super) condition: String,
    pub(super) required: Option<bool>,
    pub(super) restart: bool,
}

impl Service {
    /// Returns the services or containers of which this service uses a part, each with the key that says so.
    pub(super) fn borrowings(&self) -> Vec<(&'static str, &str)> {
        let modes = [("network_mode", &self.network_mode), ("pid", &self.pid), ("ipc", &self.ipc)];
        let namespaces = modes.into_iter().filter_map(|(key, mode)| Some((key, mode.split_once(':')?.1)));
        let lenders =
            self.volumes_from.iter().filter_map(|from| from.trim_start_matches("container:").split(':').next());
        namespaces.chain(lenders.map(|lender| ("volumes_from", lender))).collect()
    }

    /// Returns the mounts of sockets that answer as Docker does.
    pub(super) fn docker_sockets(&self) -> impl Iterator<Item = &Mount> {
        self.volumes.iter().filter(|mount| mount.source.ends_with("/docker.sock"))
    }

    /// Returns whether the service's settings give its containers this name.
    pub(super) fn is_called(&self, name: &str) -> bool {
        let aliases = self.networks.values().flatten().flat_map(|endpoint| &endpoint.aliases);
        aliases.chain([&self.container_name, &self.hostname]).any(|own| own == name)
    }

    /// Returns the host of the service's constraint `node.hostname == HOST`.
    pub(super) fn constrained_host(&self) -> Option<&str> {
        self.constraints().find_map(host_in)
    }

    /// Returns a sentence for each of the service's settings that works only within one host.
    pub(super) fn limitations(&self, name: &str) -> Vec<String> {
        let mut notes = Vec::new();
        if self.network_mode == "bridge" {
            notes.push(format!("{name} has `network_mode: bridge`, so it is not on weft"));
        }
        for constraint in self.constraints().filter(|constraint| host_in(constraint).is_none()) {
            notes.push(format!("the constraint `{constraint}` has no effect: use `--place {name}=HOSTS`"));
        }
        if self.networks.len() > 1 && self.labels.contains_key(NAME_LABEL) && !self.labels.contains_key(SUBNET_LABEL) {
            notes.push(format!(
                "{name} declares a service on one of its networks: choose it with the label {SUBNET_LABEL}"
            ));
        }
        notes
    }

    fn constraints(&self) -> impl Iterator<Item = &str> {
        self.deploy["placement"]["constraints"].as_array().into_iter().flatten().filter_map(Value::as_str)
    }
}

fn host_in(constraint: &str) -> Option<&str> {
    let (key, host) = constraint.split_once("==")?;
    key.trim().eq_ignore_ascii_case("node.hostname").then(|| host.trim())
}
