//! What dockerd keeps of a container on disk: its names, and what was asked for when it was created.
//!
//! A hook runs while dockerd holds the container's lock, so calling its API would deadlock; and during startup dockerd
//! does not respond at all. But `config.v2.json` and `hostconfig.json` are written before a container starts, in the
//! directory its `resolv.conf` is mounted from. Their format is internal to dockerd, though unchanged since Docker
//! 1.10, so nothing here is an error: missing data is unknown, and the container is then named after its host name.
//!
//! Which networks a container is on is read here too: until Docker 27 its interfaces are there when the hook
//! runs, and since 28 they come later.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde::Deserialize;

use super::bundle::Bundle;
use super::files::{HOSTS, RESOLV_CONF};
use super::hosts::own_names;
use crate::docker_client::model::{Config, EndpointSettings, HostConfig};
use crate::docker_client::{NameSources, aliases_at};
use crate::{DockerNames, read_json};

/// A container, as dockerd knows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Record {
    /// Where dockerd keeps it.
    pub(super) folder: PathBuf,
    pub(super) names: DockerNames,
    /// What it calls itself, unless the user said where that leads to: `--add-host`.
    pub(super) own_names: Vec<String>,
    /// The networks that users or plugins made, of those it is on.
    pub(super) networks: Vec<DockerNetwork>,
    /// Whether it is removed when it ends: `--rm`.
    pub(super) auto_remove: bool,
    /// Whether the user chose resolvers: `--dns`.
    pub(super) chose_dns: bool,
    /// Whether the user chose search domains: `--dns-search`.
    pub(super) chose_search: bool,
}

/// A network of Docker's that a container is on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct DockerNetwork {
    /// Its name, or what the user called it by.
    pub(super) name: String,
    /// Docker's id for it; empty before the container's first start.
    pub(super) id: String,
}

impl Record {
    /// What is known of the container of this bundle.
    pub(super) fn of(bundle: Option<&Bundle>, id: &str) -> Option<Self> {
        // Any of them may be a file of the user's instead.
        let mut mounted =
            [RESOLV_CONF, HOSTS, HOSTNAME].into_iter().filter_map(|file| bundle?.mounted_from(file)?.parent());
        let dir = mounted.find(|dir| dir.ends_with(id) && !dir.is_symlink());
        let usual = || Path::new(DOCKER_CONTAINERS).join(id);
        Self::read(&dir.map_or_else(usual, Path::to_owned), id)
    }

    fn read(dir: &Path, id: &str) -> Option<Self> {
        let stored: StoredContainer = read_json(&dir.join("config.v2.json"))?;
        let host: HostConfig = read_json(&dir.join("hostconfig.json"))?;
        let config = stored.config;
        let ends = stored.network_settings.and_then(|n| n.networks).unwrap_or_default();
        let networks = networks(&ends, &host.network_mode);
        let aliases = ends.into_values().flatten().flat_map(|end| aliases_at(end.endpoint_id, end.aliases));
        let mut own_names = own_names(&config.hostname, &config.domain);
        let is_added = |name: &String| host.extra_hosts.iter().any(|host| host.split([':', '=']).next() == Some(name));
        if own_names.iter().any(is_added) {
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
            auto_remove: host.auto_remove,
            chose_dns: !host.dns.is_empty(),
            chose_search: !host.dns_search.is_empty(),
        })
    }
}

/// Those of a container's networks that are not Docker's own three.
fn networks(ends: &BTreeMap<String, Option<EndpointSettings>>, mode: &str) -> Vec<DockerNetwork> {
    let id = |end: &Option<EndpointSettings>| end.as_ref().map(|end| end.network_id.clone());
    let mut networks: Vec<_> =
        ends.iter().map(|(name, end)| DockerNetwork { name: name.clone(), id: id(end).unwrap_or_default() }).collect();
    if networks.is_empty() {
        networks.push(DockerNetwork { name: mode.to_owned(), id: String::new() });
    }
    networks.retain(|network| !DOCKERS_OWN.contains(&network.name.as_str()));
    networks
}

/// `config.v2.json`. Its parts have the same form as in Docker's API.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct StoredContainer {
    name: String,
    config: Config,
    network_settings: Option<NetworkSettings>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct NetworkSettings {
    networks: Option<BTreeMap<String, Option<EndpointSettings>>>,
}

const HOSTNAME: &str = "/etc/hostname";
/// What needs no network of anybody's: the default bridge, by either name, and no network at all.
const DOCKERS_OWN: [&str; 4] = ["", "default", "bridge", "none"];
/// Where dockerd keeps its containers unless told otherwise.
const DOCKER_CONTAINERS: &str = "/var/lib/docker/containers";

#[cfg(test)]
mod tests {
    use std::fs;

    use serde_json::{Value, json};

    use super::*;

    const SERVICE: &str = "com.docker.compose.service";
    const ID: &str = "1f0e9c2b7a5d4e3f1f0e9c2b7a5d4e3f1f0e9c2b7a5d4e3f1f0e9c2b7a5d4e3f";

    fn read(config: &Value, host: &Value) -> Option<Record> {
        let dir = tempfile::TempDir::new().unwrap();
        let container = dir.path().join(ID);
        fs::create_dir(&container).unwrap();
        fs::write(container.join("config.v2.json"), config.to_string()).unwrap();
        fs::write(container.join("hostconfig.json"), host.to_string()).unwrap();
        let mount = json!({ "destination": RESOLV_CONF, "source": container.join("resolv.conf") });
        let bundle = json!({ "mounts": [mount] });
        fs::write(dir.path().join("config.json"), bundle.to_string()).unwrap();
        let mut record = Record::of(Some(&Bundle::open(dir.path()).unwrap()), ID)?;
        assert_eq!(record.folder, container);
        record.folder = PathBuf::new();
        Some(record)
    }

    fn network(name: &str, id: &str) -> DockerNetwork {
        let (name, id) = (name.to_owned(), id.to_owned());
        DockerNetwork { name, id }
    }

    #[test]
    fn what_dockerd_wrote_is_read() {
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
        let expected = Record {
            folder: PathBuf::new(),
            own_names: vec![ID[..12].to_owned()],
            networks: vec![network("gone", ""), network("shop", "e4cd")],
            names: DockerNames {
                name: "app01".to_owned(),
                hostname: None,
                aliases: [("e1", "a"), ("", "app")].map(|(end, alias)| (end.to_owned(), alias.to_owned())).into(),
                labels: BTreeMap::from([(SERVICE.to_owned(), "app".to_owned())]),
            },
            auto_remove: true,
            chose_dns: false,
            chose_search: true,
        };
        assert_eq!(read(&config, &host), Some(expected));
    }

    #[test]
    fn what_is_missing_or_other_than_known_is_not_known() {
        let config = json!({ "Name": "/app01", "Config": { "Hostname": "www" } });
        let record = read(&config, &json!({ "Dns": null })).unwrap();
        assert_eq!(record.names.hostname.as_deref(), Some("www"));
        assert!(!record.auto_remove && !record.chose_dns);
        assert_eq!(record.own_names, ["www"]);
        assert_eq!(record.networks, []);
        let host = json!({ "NetworkMode": "shop", "ExtraHosts": ["www:10.0.0.1"] });
        let record = read(&config, &host).unwrap();
        assert_eq!(record.networks, [network("shop", "")]);
        assert!(record.own_names.is_empty());
        assert_eq!(read(&json!({ "Name": 7 }), &json!({})), None);
        assert_eq!(Record::of(None, "no-such-container"), None);
    }
}
