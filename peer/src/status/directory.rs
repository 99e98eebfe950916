//! The directory of containers on all hosts. Local containers are known by their interfaces, and those of other hosts
//! by their names.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::Arc;

use weft_api::ContainerId;
use weft_api::directory::DirectoryContainer;
use weft_api::policy::NAMESPACE_LABEL;
use weft_api::project::CLAIM_ADDRESS;
use weft_api::report::Reach;
use weft_api::service::PAUSED_LABEL;
use weft_dns::{Name, NameRecord, NameTable};
use weft_router::frames::macs::bindings::BindingView;
use weft_wire::{Network, NetworkKey, PeerName};

use super::Status;
use crate::AttachPoint;
use crate::discovery::may_read;

/// The prefix of ids that hold addresses or names but are no containers, such as the host itself.
const INTERNAL_ID_PREFIX: &str = "weft:";
/// The approximate limit on the bytes of labels and names that a host sends to another, so that its answer fits one
/// message.
const MAX_CONTAINER_LIST_BYTES: usize = 256 << 10;

/// A snapshot from which the containers can be listed on another thread.
#[derive(Debug)]
pub struct Directory {
    local: Vec<DirectoryContainer>,
    names: NameTable,
    /// The last known names of the hosts that are down.
    last_names: Vec<Arc<[NameRecord]>>,
    /// The domain suffix of container names, with its leading dot.
    suffix: String,
    bindings: BindingView,
    networks: BTreeMap<Network, NetworkKey>,
    /// The other hosts, each with its nickname and whether it is down.
    hosts: BTreeMap<PeerName, (String, bool)>,
    /// The hosts that are nodes of a Kubernetes cluster.
    nodes: BTreeSet<PeerName>,
}

impl Status<'_> {
    /// Takes a snapshot from which the containers of all hosts can be listed.
    pub fn directory(&self) -> Directory {
        let mesh = self.mesh;
        let numbers = self.networks.numbers();
        let nicknames = mesh.nicknames();
        let mut hosts = BTreeMap::new();
        for peer in mesh.other_hosts() {
            let nickname = nicknames.get(&peer).cloned().unwrap_or_else(|| peer.to_string());
            let is_down = mesh.reach(peer) == Reach::Unreachable;
            hosts.insert(peer, (nickname, is_down));
        }
        let mut nodes: BTreeSet<PeerName> = self.cluster.peers().collect();
        let infos = self.mesh.links().info().iter();
        nodes.extend(infos.filter(|(_, info)| info.node.is_some()).map(|(peer, _)| *peer));
        if self.cluster.is_node() {
            nodes.insert(self.mesh.name());
        }
        Directory {
            local: self.local_containers(),
            names: self.resolvable_names(),
            last_names: mesh.down().into_iter().filter_map(|peer| mesh.last_names(peer)).collect(),
            suffix: self.name_suffix(),
            bindings: mesh.macs().bindings().view(),
            networks: numbers.keys().filter_map(|key| Some((numbers.number(key)?, key.clone()))).collect(),
            hosts,
            nodes,
        }
    }

    /// Returns the bridge, port and MAC of the local container with this address.
    pub fn attach_point(&self, address: IpAddr) -> Option<AttachPoint> {
        let interface =
            self.containers.endpoints.interfaces().find(|interface| interface.addresses.contains(&address))?;
        Some(AttachPoint {
            bridge: self.networks.bridge(&interface.network)?.to_owned(),
            port: interface.port.clone(),
            mac: interface.mac,
        })
    }

    /// Returns the local containers for a survey's answer. Beyond [`MAX_CONTAINER_LIST_BYTES`], they have no labels and
    /// only their first name. A host with a scope gets no labels from outside it.
    pub(crate) fn containers_for(&self, asker: PeerName) -> Vec<DirectoryContainer> {
        let mut containers = self.local_containers();
        let mut total_size = 0;
        for container in &mut containers {
            if let Some(labels) = container.labels.as_mut().filter(|labels| !may_read(asker, labels, self.mesh)) {
                labels.retain(|key, _| key == NAMESPACE_LABEL);
            }
            let label_texts = container.labels.iter().flatten().flat_map(|(key, value)| [key, value]);
            // In JSON, each text has two quotes and a separator.
            let size: usize = label_texts.chain(&container.names).map(|text| text.len() + 3).sum();
            if total_size + size > MAX_CONTAINER_LIST_BYTES {
                container.labels = None;
                container.names.truncate(1);
            } else {
                total_size += size;
            }
            container.port = None;
        }
        containers
    }

    /// Returns one entry for each interface of a local container.
    pub fn local_containers(&self) -> Vec<DirectoryContainer> {
        let suffix = self.name_suffix();
        let mut containers = Vec::new();
        for interface in self.containers.endpoints.interfaces() {
            if interface.container.as_str().starts_with(INTERNAL_ID_PREFIX) {
                continue;
            }
            let id = interface.container.clone();
            let mut names = Vec::new();
            for name in interface.addresses.iter().flat_map(|addr| self.mesh.names().reverse(*addr)) {
                add_once(&mut names, without_suffix(&name, &suffix));
            }
            containers.push(DirectoryContainer {
                name: names.first().map_or(id.short(), String::as_str).to_owned(),
                names,
                addresses: interface.addresses.clone(),
                network: interface.network.clone(),
                peer: self.mesh.name(),
                host: self.mesh.info().nickname.to_string(),
                down: false,
                labels: self.containers.labels(&id).or_else(|| self.containers.endpoints.given_labels(id.as_str())),
                port: Some(interface.port.clone()),
                id,
            });
        }
        containers
    }

    /// Returns the name by which users know the container at an address, if it has one.
    pub(crate) fn name_at(&self, addr: IpAddr) -> Option<String> {
        Some(without_suffix(&self.mesh.names().reverse(addr).into_iter().next()?, &self.name_suffix()))
    }

    /// Returns the name of the container at an address, or else the address.
    pub(crate) fn name_or_address(&self, addr: IpAddr) -> String {
        self.name_at(addr).unwrap_or_else(|| addr.to_string())
    }

    /// Returns the ports of the local containers that are paused.
    pub fn paused_ports(&self) -> BTreeSet<String> {
        let paused = self.containers.endpoints.interfaces().filter(|interface| {
            self.containers.labels(&interface.container).is_some_and(|labels| labels.contains_key(PAUSED_LABEL))
        });
        paused.map(|interface| interface.port.clone()).collect()
    }

    /// Returns the name by which users know a local container, or else its id.
    pub(crate) fn name_of(&self, container: &ContainerId) -> String {
        let names = self.mesh.names();
        let own = names.own().find(|record| record.container == container.as_str() && names.is_primary(record));
        own.map_or_else(|| container.to_string(), |record| without_suffix(&record.name, &self.name_suffix()))
    }

    fn name_suffix(&self) -> String {
        let dns = self.config.dns.as_ref();
        dns.map(|dns| format!(".{}", dns.domain)).unwrap_or_default()
    }
}

impl Directory {
    /// Returns the hosts that are nodes of a Kubernetes cluster.
    pub fn nodes(&self) -> &BTreeSet<PeerName> {
        &self.nodes
    }

    /// Returns all containers, sorted by name. For a host that has `reported` its containers, that list replaces the
    /// one derived from its DNS names.
    pub fn containers(&self, reported: BTreeMap<PeerName, Vec<DirectoryContainer>>) -> Vec<DirectoryContainer> {
        let mut all = self.remote_from_names();
        all.retain(|container| !reported.contains_key(&container.peer));
        for (peer, containers) in reported {
            let Some((host, _)) = self.hosts.get(&peer) else {
                continue;
            };
            all.extend(containers.into_iter().map(|container| DirectoryContainer {
                peer,
                host: host.clone(),
                port: None,
                ..container
            }));
        }
        all.extend_from_slice(&self.local);
        all.sort_by(|a, b| (&a.name, &a.host, &a.addresses).cmp(&(&b.name, &b.host, &b.addresses)));
        all
    }

    /// Returns the containers of other hosts, as far as their DNS names reveal them.
    fn remote_from_names(&self) -> Vec<DirectoryContainer> {
        let networks: HashMap<IpAddr, Network> = self.bindings.networks().collect();
        let mut records: Vec<&NameRecord> = self.names.records().collect();
        records.sort_by_key(|record| !self.names.is_primary(record));
        records.extend(self.last_names.iter().flat_map(|names| names.iter()));

        let mut found = BTreeMap::new();
        for record in records {
            if record.addr == CLAIM_ADDRESS || record.container.starts_with(INTERNAL_ID_PREFIX) {
                continue;
            }
            let Some((host, down)) = self.hosts.get(&record.origin) else {
                continue;
            };
            let Ok(id) = ContainerId::new(record.container.as_str()) else {
                continue;
            };
            let network = networks.get(&record.addr).copied().unwrap_or_default();
            let name = without_suffix(&record.name, &self.suffix);
            let entry = found.entry((record.origin, &record.container, network));
            let container = entry.or_insert_with(|| DirectoryContainer {
                name: name.clone(),
                names: Vec::new(),
                id,
                addresses: Vec::new(),
                network: self.networks.get(&network).cloned().unwrap_or(NetworkKey::Default),
                peer: record.origin,
                host: host.clone(),
                down: *down,
                labels: None,
                port: None,
            });
            add_once(&mut container.names, name);
            add_once(&mut container.addresses, record.addr);
        }
        found.into_values().collect()
    }
}

fn without_suffix(name: &Name, suffix: &str) -> String {
    let name = name.to_string();
    name.strip_suffix(suffix).unwrap_or(&name).to_owned()
}

fn add_once<T: PartialEq>(list: &mut Vec<T>, item: T) {
    if !list.contains(&item) {
        list.push(item);
    }
}
