//! The interfaces of local containers: the MACs and addresses registered when they are attached.
//!
//! A binding exists before the first frame, so that other peers already know where the container is when it starts
//! sending. It is in the state file, because it is not registered again after a restart. A container's removal may go
//! unreported, so we watch for its port to disappear.
//!
//! Invariant: each binding in the state, and the host's own interface while it is exposed, is registered in the
//! MAC table, the table of addresses and what we publish, and nothing else is.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use tracing::{debug, warn};
use weft_api::Cidr;
use weft_api::types::{self as api, ContainerId};
use weft_linux::forward::RuleChange;
use weft_linux::ports::Ports;
use weft_peer::Key;
use weft_router::networks::Networks;
use weft_wire::{MacAddr, Network, NetworkKey};

use super::Node;
use crate::config::Config;
use crate::event::Failure;
use crate::state::{BindingState, ExposedState, State};

/// How long after its registration an interface may still be missing: containers are registered
/// before their interface is made.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(30);
/// The longest link name (`IFNAMSIZ` includes the terminator).
const MAX_IFNAME: usize = 15;

/// The bindings from before a restart that still exist; the rest are dropped from the state.
pub(crate) fn registered(
    config: &Config,
    networks: &Networks,
    state: &mut State,
    ports: Option<&BTreeSet<String>>,
) -> Vec<(Key, Vec<IpAddr>)> {
    let is_there = |binding: &BindingState| ports.is_none_or(|ports| ports.contains(&binding.port));
    state.bindings.retain(is_there);
    let bindings = state.bindings.iter();
    let bindings = bindings.filter_map(|b| Some((key(networks, b)?, b.addresses.clone())));
    let host = (Network::DEFAULT, config.name.to_mac());
    let host = Some((host, exposed(state))).filter(|(_, a)| !a.is_empty());
    bindings.chain(host).collect()
}

/// Whether two bindings are those of one interface, under different container ids.
fn is_renamed(old: &BindingState, new: &BindingState) -> bool {
    old.container != new.container
        && old.mac == new.mac
        && !old.addresses.is_empty()
        && old
            .addresses
            .iter()
            .all(|addr| new.addresses.contains(addr))
}

impl Node {
    /// Registers an interface that a container has or is about to get.
    pub(super) fn bind(&mut self, body: api::Bind) -> Result<(), Failure> {
        check(&body)?;
        let mut binding = BindingState {
            container: body.container.to_string(),
            network: body.network.to_string(),
            mac: body.mac.to_string(),
            port: body.port,
            addresses: body.addresses,
        };
        let mut bindings = self.persisted.state.bindings.clone();
        // Attached again under another id, a container keeps its port and its labels, and so its policies.
        if let Some(former) = bindings.iter().find(|old| is_renamed(old, &binding)) {
            binding.port.clone_from(&former.port);
            let labels = &mut self.containers.labels;
            labels.inherit(&former.container, &binding.container, Instant::now());
        }
        let port = binding.port.clone();
        bindings.retain(|other| other.mac != binding.mac && other.port != binding.port);
        bindings.push(binding);
        let number = self.networks.number(&body.network).ok_or_else(|| {
            Failure::missing(format!("this host is not in the network {}", body.network))
        })?;
        let key = (number, body.mac);
        self.ports.expect(&port);
        self.making.insert(key, Instant::now());
        self.resume_names(&body.container);
        self.set_bindings(bindings)
    }

    /// Removes a container's bindings.
    pub(super) fn unbind(&mut self, container: &ContainerId) {
        self.keep_bindings(|binding| binding.container != container.as_str());
    }

    /// Removes an address from a container's binding, and the binding with its last address.
    pub(super) fn unbind_address(&mut self, container: &ContainerId, addr: IpAddr) {
        self.keep_bindings(|binding| {
            let has = binding.container == container.as_str() && binding.addresses.contains(&addr);
            binding.addresses.retain(|other| !has || *other != addr);
            !has || !binding.addresses.is_empty()
        });
    }

    /// This host leaves a network, and so do its containers.
    pub(super) fn unbind_network(&mut self, network: &NetworkKey) {
        let network = network.to_string();
        self.keep_bindings(|binding| binding.network != network);
    }

    /// The keys of all bindings as they are at present.
    pub(super) fn binding_keys(&self) -> Vec<Option<Key>> {
        let bindings = self.persisted.state.bindings.iter();
        bindings
            .map(|binding| key(&self.networks, binding))
            .collect()
    }

    /// Re-registers the bindings whose networks were renumbered since they had these keys.
    pub(super) fn renumber_bindings(&mut self, before: Vec<Option<Key>>) {
        let bindings = self.persisted.state.bindings.clone();
        for (binding, before) in bindings.iter().zip(before) {
            let after = key(&self.networks, binding);
            if before == after {
                continue;
            }
            if let Some(before) = before {
                self.unregister(before);
            }
            if let Some(after) = after {
                if let Err(failure) = self.register(after, &binding.addresses) {
                    warn!(
                        why = failure.error,
                        "other peers do not know a container's MAC"
                    );
                }
            }
        }
    }

    /// Processes ports added or removed since the last call, so that a container's exit is noticed within a second.
    pub(super) fn follow_ports(&mut self, now: Instant) {
        self.follow_other_links();
        if let Some(ports) = self.ports.news() {
            self.keep_bindings_at(&ports, now);
            if self.config.mesh.big_tcp && ports.big_tcp != self.mesh.big_tcp_ports {
                (self.mesh.big_tcp_ports, self.mesh.stale) = (ports.big_tcp, true);
            }
        }
    }

    /// A binding whose port is missing belongs to a container that is gone or not yet created.
    fn keep_bindings_at(&mut self, ports: &Ports, now: Instant) {
        let bindings = self.persisted.state.bindings.iter();
        let made = bindings.filter(|binding| ports.seen.contains(&binding.port));
        let made: BTreeSet<&str> = made.map(|binding| binding.mac.as_str()).collect();
        self.making.retain(|(_, mac), since| {
            let is_new = now.saturating_duration_since(*since) < ATTACH_TIMEOUT;
            is_new && !made.contains(mac.to_string().as_str())
        });
        let making: BTreeSet<Key> = self.making.keys().copied().collect();
        self.keep_bindings(|binding| {
            let is_new = making.iter().any(|(_, mac)| binding.mac == mac.to_string());
            ports.there.contains(&binding.port) || is_new
        });
    }

    /// Gives the host an address in the network.
    pub(super) async fn expose(&mut self, body: api::Expose) -> Result<RuleChange, Failure> {
        let cidr = body.cidr;
        let mut exposed = self.persisted.state.exposed.clone();
        let before = exposed.iter().find(|e| e.cidr == cidr.to_string());
        let wanted = ExposedState {
            cidr: cidr.to_string(),
            masquerade: body.masquerade,
            // Those containers are still there.
            gateway: body.gateway || before.is_some_and(|before| before.gateway),
        };
        if before != Some(&wanted) {
            exposed.retain(|e| e.cidr != wanted.cidr);
            exposed.push(wanted);
        }
        let rules = self.host.expose(cidr, &exposed).await;
        let rules = rules.map_err(Failure::unavailable)?;
        // Each new pod asks for what is there already.
        if exposed != self.persisted.state.exposed {
            self.persisted.state.exposed = exposed;
            self.persisted.save();
            self.bind_host();
        }
        Ok(rules)
    }

    /// Takes an address of the host out of the network.
    pub(super) async fn hide(&mut self, cidr: Cidr) -> Result<RuleChange, Failure> {
        let mut exposed = self.persisted.state.exposed.clone();
        exposed.retain(|e| e.cidr != cidr.to_string());
        let rules = self.host.hide(cidr, &exposed).await;
        let rules = rules.map_err(Failure::unavailable)?;
        self.persisted.state.exposed = exposed;
        self.persisted.save();
        self.bind_host();
        Ok(rules)
    }

    /// Registers the bridge as the host's own interface while the host is exposed or may carry a gateway. Requests for
    /// a gateway's address are answered by the host that has it, since a registration would lag when it moves.
    pub(super) fn bind_host(&mut self) {
        self.containers.note_change();
        let key = (Network::DEFAULT, self.config.name.to_mac());
        let addresses = exposed(&self.persisted.state);
        if addresses.is_empty() && !self.gateways.is_host() {
            self.unregister(key);
        } else if let Err(failure) = self.register(key, &addresses) {
            warn!(
                why = failure.error,
                "other peers do not know the host's MAC"
            );
        }
    }

    /// Drops the bindings that `keep` rejects; it may modify the others.
    fn keep_bindings(&mut self, keep: impl FnMut(&mut BindingState) -> bool) {
        let mut bindings = self.persisted.state.bindings.clone();
        bindings.retain_mut(keep);
        // There is room for what is registered already.
        if let Err(failure) = self.set_bindings(bindings) {
            warn!(why = failure.error, "bindings are not changed");
        }
    }

    /// Updates all container registrations to match this list. Policies apply to an interface even if there is no room
    /// for its MAC.
    fn set_bindings(&mut self, bindings: Vec<BindingState>) -> Result<(), Failure> {
        let old = self.persisted.state.bindings.clone();
        if bindings == old {
            return Ok(());
        }
        let mut registered = Ok(());
        for binding in bindings.iter().filter(|binding| !old.contains(binding)) {
            if let Some(key) = key(&self.networks, binding) {
                registered = registered.and(self.register(key, &binding.addresses));
            }
        }
        let stays = |gone: &BindingState| bindings.iter().any(|binding| binding.mac == gone.mac);
        for binding in old.iter().filter(|binding| !stays(binding)) {
            debug!(
                container = binding.container,
                mac = binding.mac,
                "the container has lost its interface"
            );
            if let Some(key) = key(&self.networks, binding) {
                self.unregister(key);
            }
        }
        self.host.count_on(bindings.iter());
        self.persisted.state.bindings = bindings;
        self.mesh.stale = true;
        self.containers.note_change();
        self.persisted.save();
        registered
    }

    fn register(&mut self, key: Key, addresses: &[IpAddr]) -> Result<(), Failure> {
        let registered = self
            .peer
            .register_mac(key, addresses.to_vec(), Instant::now());
        registered.map_err(|full| {
            Failure::unavailable(full).hint(
                "it can be reached all the same, once it has sent something; detach containers that are not needed",
            )
        })
    }

    fn unregister(&mut self, key: Key) {
        self.peer.unregister_mac(key, Instant::now());
    }
}

/// None if nobody is in its network any more.
pub(super) fn key(networks: &Networks, binding: &BindingState) -> Option<Key> {
    let network = networks.number(&binding.network.parse().ok()?)?;
    Some((network, binding.mac.parse().ok()?))
}

fn check(body: &api::Bind) -> Result<(), Failure> {
    if body.port.is_empty() || body.port.len() > MAX_IFNAME {
        return Err(Failure::bad(format!("no link is called {:?}", body.port)));
    }
    if body.mac.is_multicast() || body.mac == MacAddr::from_bytes([0; 6]) {
        return Err(Failure::bad(format!(
            "no interface has the MAC {}",
            body.mac
        )));
    }
    let most = api::Bind::MAX_ADDRESSES;
    if body.addresses.len() > most {
        return Err(Failure::bad(format!(
            "{} addresses are more than the {most} per interface that are announced to peers",
            body.addresses.len()
        )));
    }
    Ok(())
}

/// The host's addresses, up to the number that can be published.
fn exposed(state: &State) -> Vec<IpAddr> {
    let addresses = state.exposed_addresses();
    addresses.take(api::Bind::MAX_ADDRESSES).collect()
}
