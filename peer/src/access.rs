//! The host's access to the containers that other hosts have on Docker's bridges.
//!
//! Docker's gateway has the same address on every host, so it cannot be the source of such traffic. Instead a host takes
//! an access address in a subnet once another host has a container there, and keeps it for as long as it has the bridge.
//! The address is registered, so that no container can send from it. It is no ingress address and has no labels, so
//! policies match it only by an `ipBlock`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Instant;

use tracing::warn;
use weft_api::project::DockerBridge;
use weft_api::{Cidr, ContainerId};
use weft_gossip::Kind;
use weft_rules::tables::docker_bridges::HostAccess;
use weft_wire::{Network, NetworkKey};

use crate::convert;
use crate::counted::Counted;
use crate::mesh::Mesh;
use crate::networks::Networks;
use crate::objects::addresses::{Reservations, holder};
use crate::outbox::Outbox;

/// The service name under which a host holds its access addresses. No real service can have this name.
const HOLDER: &str = "_access";

/// This host's access addresses, and the containers that it reaches from them.
#[derive(Debug, Default)]
pub(crate) struct Access {
    by_network: Counted<BTreeMap<NetworkKey, Vec<HostAccess>>>,
    /// The addresses with which the host's MAC is registered in each network.
    registered: BTreeMap<Network, Vec<IpAddr>>,
    /// The address that was tried last in each subnet in which the allocator has offered a reserved one. This host's
    /// share may have no others, so it claims those that follow instead of asking again.
    last_tried: BTreeMap<Cidr, IpAddr>,
}

impl Access {
    /// Counts the changes of the addresses and of the containers.
    pub(crate) fn changes(&self) -> u64 {
        self.by_network.changes()
    }

    /// Returns the host's access to each subnet of a network in which it has an address.
    pub(crate) fn to(&self, network: &NetworkKey) -> Vec<HostAccess> {
        self.by_network.get(network).cloned().unwrap_or_default()
    }

    /// Returns the access addresses, each with the id that holds it in the allocator.
    pub(crate) fn addresses(&self) -> impl Iterator<Item = (ContainerId, Cidr)> {
        let all = self.by_network.values().flatten();
        all.filter_map(|access| Some((holder(Kind::Service, HOLDER).ok()?, access.address)))
    }

    /// Obtains the addresses that Docker's bridges need, and frees all others.
    pub(crate) fn reconcile(
        &mut self,
        networks: &Networks,
        reservations: &mut Reservations,
        mesh: &mut Mesh,
        outbox: &mut Outbox,
        now: Instant,
    ) {
        let Ok(holder) = holder(Kind::Service, HOLDER) else {
            return;
        };
        let bridges = Vec::from_iter(networks.docker_bridges().map(|bridge| bridge.docker));
        let mut held = BTreeMap::new();
        for (addr, prefix) in mesh.ipam.lookup(&holder) {
            let cidr = convert::cidr(addr, prefix);
            let bridge = bridges.iter().find(|bridge| bridge.subnets().any(|subnet| subnet == cidr.subnet()));
            if bridge.is_some_and(|bridge| !is_reserved(bridge, cidr.addr())) {
                held.insert(cidr.subnet(), cidr);
            } else {
                reservations.release(&holder, cidr, &mut mesh.ipam, now);
                self.last_tried.insert(cidr.subnet(), cidr.addr());
            }
        }
        self.last_tried.retain(|subnet, _| bridges.iter().flat_map(DockerBridge::subnets).any(|own| own == *subnet));

        let mut by_network: BTreeMap<NetworkKey, Vec<HostAccess>> = BTreeMap::new();
        let mut registered: BTreeMap<Network, Vec<IpAddr>> = BTreeMap::new();
        for bridge in &bridges {
            let Some(network) = networks.numbers().number(&bridge.key) else {
                continue;
            };
            for subnet in bridge.subnets() {
                let remote = mesh.macs().bindings().of_remote_containers(network);
                let containers: BTreeSet<IpAddr> = remote.filter(|addr| subnet.contains(*addr)).collect();
                if let Some(&address) = held.get(&subnet) {
                    registered.entry(network).or_default().push(address.addr());
                    by_network.entry(bridge.key.clone()).or_default().push(HostAccess { address, containers });
                    continue;
                }
                let has_pool = mesh.ipam.iter().any(|pool| convert::api_cidr(&pool.pool()).overlaps(subnet));
                if containers.is_empty() || !has_pool {
                    continue;
                }
                // The allocator's answer brings the next run, which checks the address.
                let Some(last) = self.last_tried.get_mut(&subnet) else {
                    reservations.obtain(holder.clone(), subnet, &mut mesh.ipam, outbox, now);
                    continue;
                };
                let is_in_use = |addr| mesh.macs().bindings().holders(network, addr).next().is_some();
                let next = following(*last, subnet).find(|addr| !is_reserved(bridge, *addr) && !is_in_use(*addr));
                if let Some(next) = next
                    && reservations.claim(holder.clone(), Cidr::of(next, subnet.prefix()), &mut mesh.ipam, outbox, now)
                {
                    *last = next;
                }
            }
        }
        self.by_network.update(by_network);
        self.register(registered, mesh, now);
    }

    /// Registers the host's MAC with these addresses, and in no other network beside the default one.
    fn register(&mut self, wanted: BTreeMap<Network, Vec<IpAddr>>, mesh: &mut Mesh, now: Instant) {
        let mac = mesh.name().to_mac();
        for network in self.registered.keys().filter(|network| !wanted.contains_key(network)) {
            mesh.unregister_mac((*network, mac), now);
        }
        for (network, addresses) in &wanted {
            if self.registered.get(network) != Some(addresses)
                && let Err(error) = mesh.register_mac((*network, mac), addresses.clone(), now)
            {
                warn!(%network, %error, "other peers do not know the host's MAC");
            }
        }
        self.registered = wanted;
    }
}

/// Returns whether a network keeps an address for Docker, or for a container that asks for it.
fn is_reserved(bridge: &DockerBridge, addr: IpAddr) -> bool {
    bridge.is_gateway(addr) || bridge.reserved.contains(&addr)
}

/// Returns all addresses of a subnet but its first and its last, starting after `addr` and wrapping around.
fn following(addr: IpAddr, subnet: Cidr) -> impl Iterator<Item = IpAddr> {
    let first = bits(subnet.addr());
    let last = first + (subnet.size() - 1);
    (bits(addr)..last).skip(1).chain((first..=bits(addr)).skip(1)).map(move |bits| match addr {
        IpAddr::V4(_) => Ipv4Addr::from_bits(bits as u32).into(),
        IpAddr::V6(_) => Ipv6Addr::from_bits(bits).into(),
    })
}

fn bits(addr: IpAddr) -> u128 {
    match addr {
        IpAddr::V4(addr) => addr.to_bits().into(),
        IpAddr::V6(addr) => addr.to_bits(),
    }
}
