//! The interfaces of local containers: the MACs and addresses that are registered when they are attached.
//!
//! An interface is registered before its first frame, so that other peers already know where the container is when it
//! starts sending. It is saved, because it is not registered again after a restart. A container's removal may go
//! unreported, so an interface ends when its port disappears.
//!
//! Invariant: each interface is registered in the MAC table under its network's present number, and no other is.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use tracing::{debug, warn};
use weft_api::types as api;
use weft_desired::Ports;
use weft_router::networks::Networks;
use weft_wire::{MacAddr, NetworkKey};

use crate::Failure;
use crate::mesh::{Key, Mesh};
use crate::state::BindingState;

/// How long after its registration an interface may still be missing: it is registered before it is made.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(30);
/// The longest link name (`IFNAMSIZ` includes the terminator).
const MAX_IFNAME: usize = 15;

/// An interface of a local container.
#[derive(Debug)]
pub(crate) struct Interface {
    pub(crate) container: String,
    pub(crate) network: NetworkKey,
    pub(crate) mac: MacAddr,
    /// The host's end of it.
    pub(crate) port: String,
    pub(crate) addresses: Vec<IpAddr>,
    /// What it is registered as in the MAC table.
    pub(crate) key: Option<Key>,
    /// Until its port is seen: when it was registered, and the first version of the desired containers that has it.
    expected: Option<(Instant, u64)>,
}

/// All interfaces, in the order in which they came.
#[derive(Debug, Default)]
pub(crate) struct Interfaces {
    all: Vec<Interface>,
    /// The kernel's last list of ports.
    ports: Option<Ports>,
    /// The containers whose interfaces have changed.
    changed: BTreeSet<String>,
}

impl Interface {
    /// Whether it exists already, and so may have open flows.
    pub(crate) fn is_up(&self) -> bool {
        self.key.is_some() && self.expected.is_none()
    }

    /// Whether it is on the network that has gateways.
    pub(crate) fn is_on_default_network(&self) -> bool {
        self.network == NetworkKey::Default
    }

    /// Policies apply to an interface even if there is no room for its MAC.
    fn register(&mut self, networks: &Networks, mesh: &mut Mesh, now: Instant) -> Result<(), Failure> {
        let key = networks.number(&self.network).map(|number| (number, self.mac));
        if let Some(old) = std::mem::replace(&mut self.key, key).filter(|old| Some(*old) != key) {
            mesh.unregister_mac(old, now);
        }
        let registered = key.map_or(Ok(()), |key| mesh.register_mac(key, self.addresses.clone(), now));
        registered.map_err(|full| {
            Failure::unavailable(full).hint(
                "it can be reached all the same, once it has sent something; detach containers that are not needed",
            )
        })
    }
}

impl Interfaces {
    /// Restores those of the last run whose ports still exist. They are registered by [`Self::renumber`].
    pub(super) fn new(saved: &[BindingState], ports: Option<&BTreeSet<String>>) -> Self {
        let restore = |saved: &BindingState| {
            Some(Interface {
                container: saved.container.clone(),
                network: saved.network.parse().ok()?,
                mac: saved.mac.parse().ok()?,
                port: saved.port.clone(),
                addresses: saved.addresses.clone(),
                key: None,
                expected: None,
            })
        };
        let existing = saved.iter().filter(|saved| ports.is_none_or(|ports| ports.contains(&saved.port)));
        let all: Vec<Interface> = existing.filter_map(restore).collect();
        let changed = all.iter().map(|interface| interface.container.clone()).collect();
        Self { all, ports: None, changed }
    }

    /// The ports that are registered and have not been seen yet.
    pub(crate) fn expected_ports(&self) -> BTreeSet<String> {
        let expected = self.iter().filter(|interface| interface.expected.is_some());
        expected.map(|interface| interface.port.clone()).collect()
    }

    /// Waits for the ports that a predecessor expected.
    pub(crate) fn expect(&mut self, ports: &BTreeSet<String>, now: Instant) {
        for interface in self.all.iter_mut().filter(|one| ports.contains(&one.port)) {
            interface.expected = Some((now, 0));
        }
    }

    pub(super) fn saved(&self) -> Vec<BindingState> {
        let saved = |interface: &Interface| BindingState {
            container: interface.container.clone(),
            network: interface.network.to_string(),
            mac: interface.mac.to_string(),
            port: interface.port.clone(),
            addresses: interface.addresses.clone(),
        };
        self.iter().map(saved).collect()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Interface> {
        self.all.iter()
    }

    /// The kernel's last list of ports; none until it has sent one.
    pub(super) fn ports(&self) -> Option<&Ports> {
        self.ports.as_ref()
    }

    /// The interfaces of one container.
    pub(crate) fn of(&self, container: &str) -> impl Iterator<Item = &Interface> {
        self.iter().filter(move |interface| interface.container == container)
    }

    /// The interface that this one is under another container id, if any.
    pub(super) fn renamed(&self, new: &api::Bind) -> Option<&Interface> {
        self.iter().find(|old| {
            old.container != new.container.as_str()
                && old.mac == new.mac
                && !old.addresses.is_empty()
                && old.addresses.iter().all(|addr| new.addresses.contains(addr))
        })
    }

    /// Registers an interface in place of those with its MAC or port. `version` is that of the desired containers now.
    pub(super) fn add(
        &mut self,
        new: api::Bind,
        version: u64,
        networks: &Networks,
        mesh: &mut Mesh,
        now: Instant,
    ) -> Result<(), Failure> {
        // The MAC stays registered meanwhile.
        let key = self.all.iter_mut().find(|old| old.mac == new.mac).and_then(|old| old.key.take());
        self.retain(mesh, now, |old| old.mac != new.mac && old.port != new.port);
        let mut interface = Interface {
            container: new.container.to_string(),
            network: new.network,
            mac: new.mac,
            port: new.port,
            addresses: new.addresses,
            key,
            expected: Some((now, version)),
        };
        let registered = interface.register(networks, mesh, now);
        self.changed.insert(interface.container.clone());
        self.all.push(interface);
        registered
    }

    /// Removes an address from a container's interface, and the interface with its last address.
    pub(crate) fn remove_address(&mut self, container: &str, addr: IpAddr, mesh: &mut Mesh, now: Instant) {
        let has_it = |interface: &Interface| interface.container == container && interface.addresses.contains(&addr);
        self.retain(mesh, now, |interface| {
            !has_it(interface) || interface.addresses.iter().any(|other| *other != addr)
        });
        for interface in self.all.iter_mut().filter(|interface| has_it(interface)) {
            interface.addresses.retain(|other| *other != addr);
            self.changed.insert(container.to_owned());
            if let Some(key) = interface.key {
                // If there is no room for the MAC, there was none before.
                let _ = mesh.register_mac(key, interface.addresses.clone(), now);
            }
        }
    }

    /// Removes the interfaces that `stays` rejects.
    pub(crate) fn retain(&mut self, mesh: &mut Mesh, now: Instant, stays: impl Fn(&Interface) -> bool) {
        self.all.retain(|interface| {
            if stays(interface) {
                return true;
            }
            debug!(container = interface.container, mac = %interface.mac, "the container has lost its interface");
            if let Some(key) = interface.key {
                mesh.unregister_mac(key, now);
            }
            self.changed.insert(interface.container.clone());
            false
        });
    }

    /// Registers the interfaces whose networks have a new number.
    pub(crate) fn renumber(&mut self, networks: &Networks, mesh: &mut Mesh, now: Instant) {
        for interface in &mut self.all {
            if interface.key.map(|(number, _)| number) != networks.number(&interface.network) {
                if let Err(failure) = interface.register(networks, mesh, now) {
                    warn!(why = failure.error, "other peers do not know a container's MAC");
                }
            }
        }
    }

    /// Takes the kernel's list of ports; returns whether others pass BIG TCP than before.
    pub(crate) fn handle_ports(&mut self, ports: Ports, mesh: &mut Mesh, now: Instant) -> bool {
        let is_new = self.ports.as_ref().is_none_or(|before| before.big_tcp != ports.big_tcp);
        self.ports = Some(ports);
        self.expire(mesh, now);
        is_new
    }

    /// Removes the interfaces whose ports are missing, unless they are about to be made.
    pub(crate) fn expire(&mut self, mesh: &mut Mesh, now: Instant) {
        let Some(ports) = self.ports.take() else {
            return;
        };
        for Interface { container, port, expected, .. } in &mut self.all {
            // An older list may show an earlier link of the same name.
            let ended = expected.take_if(|(since, version)| {
                ports.version >= *version
                    && (ports.present.contains(port) || now.saturating_duration_since(*since) >= ATTACH_TIMEOUT)
            });
            // The policies depend on whether an interface is up.
            if ended.is_some() {
                self.changed.insert(container.clone());
            }
        }
        self.retain(mesh, now, |Interface { port, expected, .. }| {
            expected.is_some() || ports.present.contains(port) || ports.restorable.contains(port)
        });
        self.ports = Some(ports);
    }

    /// The interfaces whose ports pass BIG TCP packets whole.
    pub(crate) fn with_big_tcp(&self) -> impl Iterator<Item = &Interface> {
        self.iter().filter(|interface| self.ports.as_ref().is_some_and(|ports| ports.big_tcp.contains(&interface.port)))
    }

    pub(super) fn take_changed(&mut self) -> BTreeSet<String> {
        std::mem::take(&mut self.changed)
    }
}

/// Refuses an interface that cannot exist.
pub(super) fn check(new: &api::Bind) -> Result<(), Failure> {
    if new.port.is_empty() || new.port.len() > MAX_IFNAME {
        return Err(Failure::bad(format!("no link is called {:?}", new.port)));
    }
    if new.mac.is_multicast() || new.mac == MacAddr::from_bytes([0; 6]) {
        return Err(Failure::bad(format!("no interface has the MAC {}", new.mac)));
    }
    let (count, most) = (new.addresses.len(), api::Bind::MAX_ADDRESSES);
    if count > most {
        return Err(Failure::bad(format!(
            "{count} addresses are more than the {most} per interface that are announced to peers"
        )));
    }
    Ok(())
}
