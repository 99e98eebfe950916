//! What runs where. Local containers are known by their interfaces, and those of other hosts by their names.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::Arc;

use weft_api::ContainerId;
use weft_api::directory::Container;
use weft_api::endpoint::Owner;
use weft_api::project::CLAIM_ADDRESS;
use weft_api::report::Reach;
use weft_dns::{Name, NameTable, Record};
use weft_router::frames::macs::bindings::BindingView;
use weft_wire::{Network, NetworkKey, PeerName};

use super::Status;
use crate::Site;
use crate::endpoints::Interface;

/// The ids of what holds addresses or names and is no container, such as the host itself.
const NOT_A_CONTAINER: &str = "weft:";
/// Roughly how many bytes of labels and names a host tells another, so that its answer fits one message.
const MAX_TOLD: usize = 256 << 10;

/// A snapshot from which the containers can be listed on another thread.
#[derive(Debug)]
pub struct Directory {
    local: Vec<Container>,
    names: NameTable,
    /// Those of hosts that are down.
    last_names: Vec<Arc<[Record]>>,
    /// What ends a name.
    suffix: String,
    bindings: BindingView,
    networks: BTreeMap<Network, NetworkKey>,
    /// The other hosts, each with its nickname and whether it is down.
    hosts: BTreeMap<PeerName, (String, bool)>,
    /// The hosts that are nodes of a Kubernetes cluster.
    nodes: BTreeSet<PeerName>,
}

impl Status<'_> {
    /// A snapshot of what runs where.
    pub fn directory(&self) -> Directory {
        let (mesh, numbers) = (self.mesh, self.networks.numbers());
        let nicknames = mesh.nicknames();
        let host = |peer: PeerName| {
            let nickname = nicknames.get(&peer).cloned();
            let is_down = mesh.reach(peer) == Reach::Unreachable;
            (peer, (nickname.unwrap_or_else(|| peer.to_string()), is_down))
        };
        let down = mesh.down().into_iter();
        Directory {
            local: self.local_containers().collect(),
            names: self.resolvable_names(),
            last_names: down.filter_map(|peer| mesh.last_names(peer)).collect(),
            suffix: self.name_suffix(),
            bindings: mesh.macs().bindings().view(),
            networks: numbers.keys().filter_map(|key| Some((numbers.number(key)?, key.clone()))).collect(),
            hosts: mesh.other_hosts().into_iter().map(host).collect(),
            nodes: self.cluster.peers().collect(),
        }
    }

    /// Where the local container with this address is plugged in.
    pub fn site(&self, address: IpAddr) -> Option<Site> {
        let mut interfaces = self.containers.endpoints.interfaces();
        let interface = interfaces.find(|one| one.addresses.contains(&address))?;
        Some(Site {
            bridge: self.networks.bridge(&interface.network)?.to_owned(),
            port: interface.port.clone(),
            mac: interface.mac,
        })
    }

    /// The local containers, as another host is told them: beyond [`MAX_TOLD`], without labels and further names.
    pub(crate) fn containers_for_peers(&self) -> Vec<Container> {
        let mut told = 0;
        let shorten = |mut container: Container| {
            let labels = container.labels.iter().flatten();
            let texts = labels.flat_map(|(key, value)| [key, value]);
            let size: usize = texts.chain(&container.names).map(|text| text.len() + 3).sum();
            if told + size > MAX_TOLD {
                container.labels = None;
                container.names.truncate(1);
            } else {
                told += size;
            }
            container.port = None;
            container
        };
        self.local_containers().map(shorten).collect()
    }

    fn local_containers(&self) -> impl Iterator<Item = Container> {
        let suffix = self.name_suffix();
        let container = move |interface: &Interface| {
            let id = interface.container.clone();
            let addresses = interface.addresses.iter();
            let mut names = Vec::new();
            for name in addresses.flat_map(|addr| self.mesh.names().reverse(*addr)) {
                add_once(&mut names, short(&name, &suffix));
            }
            Container {
                name: names.first().map_or(id.short(), String::as_str).to_owned(),
                pod: names.first().and_then(|name| pod(self.cluster.is_node(), &id, name)),
                names,
                addresses: interface.addresses.clone(),
                network: interface.network.clone(),
                peer: self.mesh.name(),
                host: self.mesh.info().nickname.to_string(),
                down: false,
                labels: self.containers.labels(&id).or_else(|| self.containers.endpoints.given_labels(id.as_str())),
                port: Some(interface.port.clone()),
                id,
            }
        };
        let interfaces = self.containers.endpoints.interfaces();
        let interfaces = interfaces.filter(|one| !one.container.as_str().starts_with(NOT_A_CONTAINER));
        interfaces.map(container)
    }

    fn name_suffix(&self) -> String {
        let dns = self.config.dns.as_ref();
        dns.map(|dns| format!(".{}", dns.domain)).unwrap_or_default()
    }
}

impl Directory {
    /// All containers, by name. What a host has `told` of its own takes the place of what its names say.
    pub fn containers(&self, told: BTreeMap<PeerName, Vec<Container>>) -> Vec<Container> {
        let mut all = self.named();
        all.retain(|container| !told.contains_key(&container.peer));
        for (peer, containers) in told {
            let Some((host, _)) = self.hosts.get(&peer) else {
                continue;
            };
            all.extend(containers.into_iter().map(|container| Container {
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

    /// The containers of other hosts that have names.
    fn named(&self) -> Vec<Container> {
        let networks: HashMap<IpAddr, Network> = self.bindings.networks().collect();
        let mut records: Vec<&Record> = self.names.records().collect();
        records.sort_by_key(|record| !self.names.is_primary(record));
        records.extend(self.last_names.iter().flat_map(|names| names.iter()));
        let mut found = BTreeMap::new();
        for record in records {
            let is_container = record.addr != CLAIM_ADDRESS && !record.container.starts_with(NOT_A_CONTAINER);
            let host = self.hosts.get(&record.origin).filter(|_| is_container);
            let id = ContainerId::new(record.container.as_str());
            let (Some((host, down)), Ok(id)) = (host, id) else {
                continue;
            };
            let network = networks.get(&record.addr).copied().unwrap_or_default();
            let name = short(&record.name, &self.suffix);
            let entry = found.entry((record.origin, &record.container, network));
            let container = entry.or_insert_with(|| Container {
                name: name.clone(),
                pod: pod(self.nodes.contains(&record.origin), &id, &name),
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

/// `NAMESPACE/NAME` of a container whose first name is `NAME.NAMESPACE`, if the CNI plugin has attached it on a node.
fn pod(is_on_node: bool, id: &ContainerId, first_name: &str) -> Option<String> {
    if !is_on_node || Owner::of(id.as_str()) != Owner::Cni {
        return None;
    }
    let (name, namespace) = first_name.rsplit_once('.')?;
    Some(format!("{namespace}/{name}"))
}

fn short(name: &Name, suffix: &str) -> String {
    let name = name.to_string();
    name.strip_suffix(suffix).unwrap_or(&name).to_owned()
}

fn add_once<T: PartialEq>(list: &mut Vec<T>, item: T) {
    if !list.contains(&item) {
        list.push(item);
    }
}
