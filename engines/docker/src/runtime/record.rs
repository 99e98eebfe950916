//! Reads dockerd's files about a container: its names, and the options that it was created with.
//!
//! A hook runs while dockerd holds the container's lock, so calling its API would deadlock; and during startup dockerd
//! does not respond at all. But `config.v2.json` and `hostconfig.json` are written before a container starts, in the
//! directory its `resolv.conf` is mounted from. Their format is internal to dockerd, though unchanged since Docker
//! 1.10, so nothing here is an error: missing data is unknown, and the container is then named after its host name.
//!
//! The container's networks are read here too: until Docker 27 its interfaces exist when the hook runs, but since 28
//! they are added later.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde::Deserialize;
use weft_attach::DockerNames;
use weft_attach::docker_client::model::{Config, EndpointSettings, HostConfig, State};
use weft_attach::docker_client::{NameSources, RESTARTING_POLICIES, aliases_at};

use super::bundle::Bundle;
use super::files::{HOSTS, RESOLV_CONF};
use super::hosts::own_names;
use crate::files::read_json;

/// A container's settings, read from dockerd's files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DockerdRecord {
    /// dockerd's directory for the container.
    pub(super) folder: PathBuf,
    pub(crate) names: DockerNames,
    /// The container's own names for `/etc/hosts`; empty if the user mapped one of them with `--add-host`.
    pub(super) own_names: Vec<String>,
    /// The container's networks, except Docker's built-in ones.
    pub(crate) networks: Vec<DockerNetwork>,
    /// True if the container runs, rather than being stopped or about to start.
    pub(crate) is_running: bool,
    /// True if the container has a policy by which Docker starts it again.
    pub(crate) restarts: bool,
    /// True if Docker removes the container when it exits (`--rm`).
    pub(super) auto_remove: bool,
    /// True if the user chose name servers (`--dns`).
    pub(super) has_custom_dns: bool,
    /// True if the user chose search domains (`--dns-search`).
    pub(super) has_custom_search: bool,
}

/// A network of Docker's that a container is on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DockerNetwork {
    /// The network's name, or whatever the user passed to `--network`.
    pub(crate) name: String,
    /// Docker's id for the network; empty before the container's first start.
    pub(crate) id: String,
}

impl DockerdRecord {
    /// Reads dockerd's files about a container. The bundle's mounts show their directory; otherwise the default is
    /// used.
    pub(super) fn of(bundle: Option<&Bundle>, id: &str) -> Option<Self> {
        // Any of these mounts may be a file of the user's instead.
        let mut mounted =
            [RESOLV_CONF, HOSTS, HOSTNAME].into_iter().filter_map(|file| bundle?.mounted_from(file)?.parent());
        match mounted.find(|dir| dir.ends_with(id) && !dir.is_symlink()) {
            Some(dir) => Self::read(dir, id),
            None => Self::read(&Path::new(DOCKER_CONTAINERS).join(id), id),
        }
    }

    /// Reads the files in a container's directory.
    pub(crate) fn read(dir: &Path, id: &str) -> Option<Self> {
        let stored: StoredContainer = read_json(&dir.join("config.v2.json"))?;
        let host: HostConfig = read_json(&dir.join("hostconfig.json"))?;
        let config = stored.config;
        let endpoints = stored.network_settings.and_then(|settings| settings.networks).unwrap_or_default();
        let networks = networks(&endpoints, &host.network_mode);
        let aliases =
            endpoints.into_values().flatten().flat_map(|endpoint| aliases_at(endpoint.endpoint_id, endpoint.aliases));

        let mut own_names = own_names(&config.hostname, &config.domain);
        let is_mapped_by_user = own_names
            .iter()
            .any(|name| host.extra_hosts.iter().any(|entry| entry.split([':', '=']).next() == Some(name)));
        if is_mapped_by_user {
            own_names.clear();
        }

        let sources = NameSources {
            id,
            name: &stored.name,
            hostname: config.hostname,
            domain: config.domain,
            aliases: aliases.collect(),
            labels: config.labels,
        };
        Some(Self {
            folder: dir.to_owned(),
            own_names,
            networks,
            names: sources.names(),
            is_running: stored.state.running && !stored.state.restarting,
            restarts: RESTARTING_POLICIES.contains(&host.restart_policy.name.as_str()),
            auto_remove: host.auto_remove,
            has_custom_dns: !host.dns.is_empty(),
            has_custom_search: !host.dns_search.is_empty(),
        })
    }
}

/// Returns a container's networks, except Docker's built-in ones. Without endpoints, the network mode may name one.
fn networks(endpoints: &BTreeMap<String, Option<EndpointSettings>>, mode: &str) -> Vec<DockerNetwork> {
    let mut networks = Vec::new();
    for (name, endpoint) in endpoints {
        let id = endpoint.as_ref().map(|endpoint| endpoint.network_id.clone()).unwrap_or_default();
        networks.push(DockerNetwork { name: name.clone(), id });
    }
    if networks.is_empty() && !mode.starts_with("container:") {
        networks.push(DockerNetwork { name: mode.to_owned(), id: String::new() });
    }
    networks.retain(|network| !BUILT_IN_NETWORKS.contains(&network.name.as_str()));
    networks
}

/// The content of dockerd's `config.v2.json`. Its parts have the same form as in Docker's API.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct StoredContainer {
    name: String,
    config: Config,
    #[serde(default)]
    state: State,
    network_settings: Option<NetworkSettings>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct NetworkSettings {
    networks: Option<BTreeMap<String, Option<EndpointSettings>>>,
}

const HOSTNAME: &str = "/etc/hostname";
/// Docker's built-in network modes: the default bridge, by any of its names, and no network at all.
const BUILT_IN_NETWORKS: [&str; 4] = ["", "default", "bridge", "none"];
/// dockerd's default directory for containers.
const DOCKER_CONTAINERS: &str = "/var/lib/docker/containers";

#[cfg(test)]
mod tests {
    use std::fs;

    use serde_json::{Value, json};

    use super::*;

    const SERVICE: &str = "com.docker.compose.service";
    const ID: &str = "1f0e9c2b7a5d4e3f1f0e9c2b7a5d4e3f1f0e9c2b7a5d4e3f1f0e9c2b7a5d4e3f";

    fn read(config: &Value, host: &Value) -> Option<DockerdRecord> {
        let dir = tempfile::TempDir::new().unwrap();
        let container = dir.path().join(ID);
        fs::create_dir(&container).unwrap();
        fs::write(container.join("config.v2.json"), config.to_string()).unwrap();
        fs::write(container.join("hostconfig.json"), host.to_string()).unwrap();
        let mount = json!({ "destination": RESOLV_CONF, "source": container.join("resolv.conf") });
        let bundle = json!({ "mounts": [mount] });
        fs::write(dir.path().join("config.json"), bundle.to_string()).unwrap();
        let mut record = DockerdRecord::of(Some(&Bundle::open(dir.path()).unwrap()), ID)?;
        assert_eq!(record.folder, container);
        record.folder = PathBuf::new();
        Some(record)
    }

    fn network(name: &str, id: &str) -> DockerNetwork {
        DockerNetwork { name: name.to_owned(), id: id.to_owned() }
    }

    #[test]
    fn names_networks_and_options_are_read_from_dockerds_files() {
        let config = json!({
            "ID": ID, "Name": "/app01", "State": {},
            "Config": {
                "Hostname": &ID[..12], "Domainname": "", "Labels": { SERVICE: "app" },
            },
            "NetworkSettings": { "Networks": {
                "bridge": { "Aliases": null }, "shop": { "Aliases": ["a", &ID[..12]], "EndpointID": "e1", "NetworkID": "e4cd" }, "gone": null,
            } },
        });
        let host = json!({ "AutoRemove": true, "Dns": [], "DnsSearch": ["example.org"] });
        let expected = DockerdRecord {
            folder: PathBuf::new(),
            own_names: vec![ID[..12].to_owned()],
            networks: vec![network("gone", ""), network("shop", "e4cd")],
            names: DockerNames {
                name: "app01".to_owned(),
                hostname: None,
                aliases: vec![("e1".to_owned(), "a".to_owned())],
                service: None,
                labels: BTreeMap::from([(SERVICE.to_owned(), "app".to_owned())]),
            },
            is_running: false,
            restarts: false,
            auto_remove: true,
            has_custom_dns: false,
            has_custom_search: true,
        };
        assert_eq!(read(&config, &host), Some(expected));
    }

    #[test]
    fn missing_fields_get_defaults_and_malformed_files_give_no_record() {
        let config = json!({ "Name": "/app01", "Config": { "Hostname": "www" } });
        let record = read(&config, &json!({ "Dns": null })).unwrap();
        assert_eq!(record.names.hostname.as_deref(), Some("www"));
        assert!(!record.auto_remove && !record.has_custom_dns);
        assert_eq!(record.own_names, ["www"]);
        assert_eq!(record.networks, []);
        let host = json!({ "NetworkMode": "shop", "ExtraHosts": ["www:10.0.0.1"] });
        let record = read(&config, &host).unwrap();
        assert_eq!(record.networks, [network("shop", "")]);
        assert!(record.own_names.is_empty());
        assert_eq!(read(&json!({ "Name": 7 }), &json!({})), None);
        assert_eq!(DockerdRecord::of(None, "no-such-container"), None);
    }
}
