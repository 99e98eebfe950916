//! An interface of a local container: the MAC and addresses that are registered when it is attached.
//!
//! An interface is registered before its first frame, so that other peers already know where the container is when it
//! starts sending. It is saved, because it is not registered again after a restart. A container's removal may go
//! unreported, so an interface is removed when its port disappears.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use weft_api::ContainerId;
use weft_api::types::Bind;
use weft_router::networks::Networks;
use weft_rules::Ports;
use weft_wire::{MacAddr, NetworkKey};

use crate::mesh::{Key, Mesh};
use crate::state::BindingState;
use crate::{Config, Failure};

/// How long an interface may be missing after it is registered. The caller of an attach creates it afterwards, for
/// which this is ample even on a busy host.
pub(super) const INTERFACE_CREATION_TIMEOUT: Duration = Duration::from_secs(30);
/// The longest link name (`IFNAMSIZ` includes the terminator).
pub(super) const MAX_IFNAME: usize = 15;

/// An interface of a local container.
#[derive(Debug)]
pub(crate) struct Interface {
    pub(crate) container: ContainerId,
    pub(crate) network: NetworkKey,
    pub(crate) mac: MacAddr,
    /// The name of the interface's end on the host.
    pub(crate) port: String,
    pub(crate) addresses: Vec<IpAddr>,
    /// The network number and MAC under which the interface is registered in the MAC table.
    pub(crate) key: Option<Key>,
    /// The time of the registration and the first version of the desired containers that includes the interface; `None`
    /// once its port has been seen or the wait has timed out.
    expected: Option<(Instant, u64)>,
}

impl Interface {
    /// Creates an interface that is not in the MAC table yet.
    pub(super) fn new(binding: Bind) -> Self {
        let Bind { container, network, mac, port, addresses } = binding;
        Self { container, network, mac, port, addresses, key: None, expected: None }
    }

    pub(super) fn restore(saved: &BindingState) -> Option<Self> {
        Some(Self::new(Bind {
            container: saved.container.parse().ok()?,
            network: saved.network.parse().ok()?,
            mac: saved.mac.parse().ok()?,
            port: saved.port.clone(),
            addresses: saved.addresses.clone(),
        }))
    }

    pub(super) fn saved(&self) -> BindingState {
        BindingState {
            container: self.container.to_string(),
            network: self.network.to_string(),
            mac: self.mac.to_string(),
            port: self.port.clone(),
            addresses: self.addresses.clone(),
        }
    }

    /// Returns whether the interface has the network, MAC, port and addresses of a binding.
    pub(super) fn matches(&self, binding: &Bind) -> bool {
        self.network == binding.network
            && self.mac == binding.mac
            && self.port == binding.port
            && self.addresses == binding.addresses
    }

    /// Returns whether the interface is not registered under the number that its network has now.
    pub(super) fn has_outdated_number(&self, networks: &Networks) -> bool {
        self.key.map(|(number, _)| number) != networks.number(&self.network)
    }

    /// Returns whether the interface exists already, and so may have open flows.
    pub(crate) fn is_up(&self) -> bool {
        self.key.is_some() && !self.is_expected()
    }

    /// Returns whether the interface is on the default network, the only one with gateways.
    pub(crate) fn is_on_default_network(&self) -> bool {
        self.network == NetworkKey::Default
    }

    /// Returns whether gateways and published ports may serve the interface.
    pub(crate) fn is_routed(&self, config: &Config) -> bool {
        self.is_on_default_network() || !self.addresses.iter().any(|addr| config.is_in_default_subnet(*addr))
    }

    /// Returns whether the interface's port is about to be created.
    pub(super) fn is_expected(&self) -> bool {
        self.expected.is_some()
    }

    /// Starts waiting for the interface's port, in lists of this version of the desired containers or later. An older
    /// list may show an earlier link of the same name.
    pub(super) fn expect(&mut self, version: u64, now: Instant) {
        self.expected = Some((now, version));
    }

    /// Returns whether the expected port has appeared, or [`INTERFACE_CREATION_TIMEOUT`] has passed.
    pub(super) fn is_wait_over(&self, ports: &Ports, now: Instant) -> bool {
        self.expected.is_some_and(|(since, version)| {
            ports.version >= version
                && (ports.present.contains(&self.port) || since + INTERFACE_CREATION_TIMEOUT <= now)
        })
    }

    pub(super) fn end_wait(&mut self) {
        self.expected = None;
    }

    /// Enters the interface with its current addresses in the MAC table. Policies apply to it even if that fails
    /// because the table is full.
    pub(super) fn register(&mut self, networks: &Networks, mesh: &mut Mesh, now: Instant) -> Result<(), Failure> {
        let key = networks.number(&self.network).map(|number| (number, self.mac));
        if let Some(old) = std::mem::replace(&mut self.key, key).filter(|old| Some(*old) != key) {
            mesh.unregister_mac(old, now);
        }
        let Some(key) = key else {
            return Ok(());
        };
        mesh.register_mac(key, self.addresses.clone(), now).map_err(|full| {
            Failure::unavailable(full).hint(
                "it can be reached all the same, once it has sent something; detach containers that are not needed",
            )
        })
    }
}

/// Refuses an interface that cannot exist.
pub(super) fn check(new: &Bind, networks: &Networks) -> Result<(), Failure> {
    if new.port.is_empty() || new.port.len() > MAX_IFNAME {
        return Err(Failure::bad(format!("no link is called {:?}", new.port)));
    }
    if new.mac.is_multicast() || new.mac == MacAddr::from_bytes([0; 6]) {
        return Err(Failure::bad(format!("no interface has the MAC {}", new.mac)));
    }
    let count = new.addresses.len();
    if count > Bind::MAX_ADDRESSES {
        let max = Bind::MAX_ADDRESSES;
        return Err(Failure::bad(format!(
            "{count} addresses are more than the {max} per interface that are announced to peers"
        )));
    }
    if networks.number(&new.network).is_none() {
        return Err(Failure::missing(format!("this host is not in the network {}", new.network)));
    }
    Ok(())
}
