//! The containers that one client sees, in the words of Docker's API.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use serde_json::{Value, json};
use weft_api::discovery::{DiscoveryContainer, Listing};
use weft_api::policy::NAMESPACE_LABEL;

/// All containers of the client's host, and those of other hosts that share a network with the client.
#[derive(Debug, Default)]
pub(super) struct View {
    /// The version of the listing that the view was made from.
    pub(super) version: u64,
    pub(super) containers: BTreeMap<String, DiscoveryContainer>,
    /// The ids that the networks have on this host, by name.
    network_ids: BTreeMap<String, String>,
}

/// Finds the local container with this network namespace.
pub(super) fn client(listing: &Listing, namespace: u64) -> Option<&DiscoveryContainer> {
    let mut all = listing.containers.iter().map(|(container, _)| container);
    all.find(|container| container.local.as_ref().is_some_and(|local| local.namespace == Some(namespace)))
}

impl View {
    pub(super) fn new(listing: &Listing, client: Option<&DiscoveryContainer>) -> Self {
        let mut view = Self { version: listing.version, ..Self::default() };
        for (container, _) in &listing.containers {
            if let Some(local) = &container.local {
                view.network_ids.extend(local.network_ids.clone());
                view.containers.insert(container.id.clone(), container.clone());
            }
        }
        let Some(client) = client else {
            return view;
        };
        let namespace = client.labels.get(NAMESPACE_LABEL).unwrap_or(&listing.default_namespace);
        let connected = client.owner().and_then(|owner| view.find(owner)).unwrap_or(client);
        let mut networks = connected.networks.clone();
        networks.retain(|name, _| connected.local.as_ref().is_some_and(|local| local.on_weft.contains(name)));

        let mut remote = Vec::from_iter(listing.containers.iter().filter(|(container, audience)| {
            container.local.is_none() && audience.as_ref().is_none_or(|namespaces| namespaces.contains(namespace))
        }));
        // A container follows the owner of its network namespace, and a host with a scope takes no other host's id.
        remote.sort_by_key(|(container, audience)| (audience.is_some(), container.owner().is_some()));
        for mut container in remote.into_iter().map(|(container, _)| container.clone()) {
            container.networks.retain(|name, theirs| {
                networks.get(name).into_iter().flatten().any(|own| theirs.iter().any(|cidr| own.contains(cidr.addr())))
            });
            if let Some(first) = container.networks.keys().min_by_key(|name| **name != container.network_mode) {
                container.network_mode.clone_from(first);
            }
            if !container.networks.is_empty() || container.owner().is_some_and(|id| view.containers.contains_key(id)) {
                view.containers.entry(container.id.clone()).or_insert(container);
            }
        }
        view
    }

    /// Finds a container by its id, its name or the start of its id. Of several with one name, the local one counts.
    pub(super) fn find(&self, text: &str) -> Option<&DiscoveryContainer> {
        let named = self.containers.values().filter(|container| short_name(container) == text);
        let found = self.containers.get(text).or_else(|| named.min_by_key(|container| container.local.is_none()));
        found.or_else(|| self.containers.values().find(|container| container.id.starts_with(text)))
    }

    /// Returns a container as `GET /containers/json` lists it.
    pub(super) fn summary(&self, container: &DiscoveryContainer) -> Value {
        let mut ports = Vec::new();
        for port @ (number, protocol) in &container.ports {
            let bindings = bindings(container, port);
            ports.extend(bindings.is_empty().then(|| json!({ "PrivatePort": number, "Type": protocol })));
            for at in bindings {
                ports.push(json!({ "PrivatePort": number, "Type": protocol, "IP": at.ip(), "PublicPort": at.port() }));
            }
        }
        json!({
            "Id": container.id,
            "Names": [container.name],
            "Image": container.image,
            "Created": container.created,
            "State": container.state,
            "Status": container.health.as_ref().map_or_else(|| "Up".to_owned(), |health| format!("Up ({health})")),
            "Labels": container.labels,
            "Ports": ports,
            "HostConfig": { "NetworkMode": container.network_mode },
            "NetworkSettings": { "Networks": self.networks(container) },
        })
    }

    /// Returns a container as `GET /containers/ID/json` describes it.
    pub(super) fn details(&self, container: &DiscoveryContainer) -> Value {
        let mut ports = BTreeMap::new();
        for port @ (number, protocol) in &container.ports {
            let bindings = bindings(container, port).into_iter();
            let bindings =
                Vec::from_iter(bindings.map(|at| json!({ "HostIp": at.ip(), "HostPort": at.port().to_string() })));
            ports.insert(format!("{number}/{protocol}"), Some(bindings).filter(|all| !all.is_empty()));
        }
        let exposed: BTreeMap<_, _> = ports.keys().map(|port| (port, json!({}))).collect();
        let health = container.health.as_ref().map(|health| json!({ "Status": health }));
        json!({
            "Id": container.id,
            "Name": container.name,
            "State": { "Status": container.state, "Running": true, "Paused": container.state == "paused", "Health": health },
            "Config": { "Image": container.image, "Labels": container.labels, "ExposedPorts": exposed },
            "HostConfig": { "NetworkMode": container.network_mode },
            "NetworkSettings": { "Ports": ports, "Networks": self.networks(container) },
        })
    }

    /// Returns what has happened to containers since an earlier view. Any other change than that of its health counts
    /// as a start, since that makes clients read the container again.
    pub(super) fn changes_since<'a>(&'a self, earlier: &'a Self) -> Vec<(String, &'a DiscoveryContainer)> {
        let mut changes = Vec::new();
        for id in BTreeSet::from_iter(earlier.containers.keys().chain(self.containers.keys())) {
            changes.push(match (earlier.containers.get(id), self.containers.get(id)) {
                (Some(old), Some(new @ DiscoveryContainer { health: Some(health), .. }))
                    if old.health != new.health =>
                {
                    (format!("health_status: {health}"), new)
                }
                (old, Some(new)) if old != Some(new) => ("start".to_owned(), new),
                (Some(old), None) => ("die".to_owned(), old),
                _ => continue,
            });
        }
        changes
    }

    fn networks(&self, container: &DiscoveryContainer) -> Value {
        let mut networks = json!({});
        for (name, addresses) in &container.networks {
            let network = &mut networks[name];
            *network = json!({ "NetworkID": self.network_ids.get(name), "IPAddress": "", "GlobalIPv6Address": "" });
            for cidr in addresses {
                let family = if cidr.addr().is_ipv4() { "IP" } else { "GlobalIPv6" };
                network[format!("{family}Address")] = json!(cidr.addr());
                network[format!("{family}PrefixLen")] = json!(cidr.prefix());
            }
        }
        networks
    }
}

/// Returns a line of `GET /events`.
pub(super) fn event(action: &str, container: &DiscoveryContainer, time: Duration) -> String {
    let mut attributes = json!(container.labels);
    attributes["name"] = short_name(container).into();
    attributes["image"] = container.image.as_str().into();
    let event = json!({
        "Type": "container", "Action": action, "Actor": { "ID": container.id, "Attributes": attributes },
        "status": action, "id": container.id, "from": container.image,
        "scope": "local", "time": time.as_secs(), "timeNano": time.as_nanos() as u64,
    });
    format!("{event}\n")
}

pub(super) fn short_name(container: &DiscoveryContainer) -> &str {
    container.name.trim_start_matches('/')
}

fn bindings(container: &DiscoveryContainer, port: &(u16, String)) -> Vec<SocketAddr> {
    let published = container.local.iter().flat_map(|local| &local.published);
    published.filter(|(exposed, _)| exposed == port).map(|(_, at)| *at).collect()
}
