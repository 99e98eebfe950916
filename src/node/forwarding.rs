//! Builds the data plane's forwarding snapshot from the state machines.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use crate::resolver::AddressNetworks;
use weft_ipam::Allocator;
use weft_router::frames::macs::bindings::BindingView;
use weft_wire::PeerName;

use super::{Node, bindings};
use weft_dataplane::{ByPeer, Destinations, Forwarding, PeerRoute};

impl Node {
    /// Replaces the data plane's snapshot. Only established neighbours take or get frames.
    pub(super) fn replace_forwarding(&mut self) {
        self.watch_demand();
        let links = self.peer.router.own_links();
        let (mut sessions, mut neighbours) = (HashMap::new(), ByPeer::default());
        for (&conn, egress) in &self.mesh.sessions {
            let egress = Arc::new(egress.clone());
            if links.get(&egress.peer).is_some_and(|link| link.established) {
                neighbours.insert(egress.peer, egress.clone());
            }
            sessions.insert(conn, egress);
        }
        let routes = self.peer.router.routes();
        let way = |(peer, via): (&PeerName, &PeerName)| {
            let way = PeerRoute {
                egress: neighbours.get(via)?.clone(),
                demand: self.mesh.demand.get(peer).cloned(),
            };
            Some((*peer, way))
        };
        let peer_routes = routes.unicast.iter().filter_map(way).collect();
        let flood = routes.flood().iter().map(|(origin, via)| {
            let via = via.iter().filter_map(|peer| neighbours.get(peer).cloned());
            (*origin, via.collect())
        });
        let flood = flood.collect();
        if let Some(resolver) = &self.names.resolver {
            let bindings = self.peer.macs().bindings().view();
            resolver.set_address_networks(AddressNetworks::new(bindings, &self.networks));
        }
        self.data.set_forwarding(Forwarding {
            us: self.config.name,
            dns: self.config.dns_address(),
            conflicts: self.conflicts(),
            macs: self.peer.macs().table().view(),
            bindings: self.answerable(),
            peer_routes,
            flood,
            neighbours,
            sessions,
            taps: self.host.taps(),
            big_tcp: self.big_tcp_destinations(),
        });
    }

    /// The IPv4 addresses of local containers whose ports allow BIG TCP.
    fn big_tcp_destinations(&self) -> Destinations {
        let mut destinations = Destinations::default();
        let bindings = self.persisted.state.bindings.iter();
        for binding in bindings.filter(|binding| self.mesh.big_tcp_ports.contains(&binding.port)) {
            let Some((network, mac)) = bindings::key(&self.networks, binding) else {
                continue;
            };
            destinations.extend(binding.addresses.iter().filter_map(|addr| match addr {
                IpAddr::V4(addr) => Some((network, mac, *addr)),
                IpAddr::V6(_) => None,
            }));
        }
        destinations
    }

    /// In a sparse mesh, tracks which peers frames are sent to.
    fn watch_demand(&mut self) {
        let watched = &mut self.mesh.demand;
        if !self.peer.router.is_sparse() {
            return watched.clear();
        }
        let routes = &self.peer.router.routes().unicast;
        watched.retain(|peer, _| routes.contains_key(peer));
        for peer in routes.keys() {
            watched.entry(*peer).or_default();
        }
    }

    /// The bindings for which we send proxy replies.
    fn answerable(&self) -> BindingView {
        if self.config.mesh.arp_answers {
            self.peer.macs().bindings().view()
        } else {
            BindingView::default()
        }
    }

    /// Addresses that our containers must not send from, because others hold them after two rings met.
    pub(super) fn conflicts(&self) -> Vec<IpAddr> {
        let conflicts = self.peer.ipam.iter().flat_map(Allocator::conflicts);
        let mut addresses: Vec<_> = conflicts.map(|conflict| conflict.addr.into()).collect();
        addresses.sort_unstable();
        addresses
    }
}
