//! The entries and frames that the thief forges. It has its host's keys, and keeps none of the router's rules.

use std::net::IpAddr;

use weft_api::policy::NAMESPACE_LABEL;
use weft_api::service::{NAME_LABEL, PORTS_LABEL};
use weft_gossip::{Binding, ContainerEntry, Entry, GatewayEntry, PeerInfo};
use weft_wire::message::{FloodHeader, HOP_LIMIT, UnicastHeader};
use weft_wire::{MacAddr, Network, Nickname};

use super::checks::{FORGED, arp, packet};
use super::{GATEWAYS, HONEST, SERVICE};
use crate::world::World;

impl World {
    /// Publishes one forged gossip entry of the thief: labels, a name, a MAC, a nickname or a claim to a gateway.
    pub(super) fn publish_lies(&mut self) {
        let thief = self.theft().thief;
        let (fault, entry) = match self.random(8) {
            0..=2 => ("labels made up", self.made_up_container()),
            3 => {
                let victim = self.pick(self.model.containers.len() + 2);
                let name = if self.chance(200) { SERVICE.to_owned() } else { format!("c{victim}") };
                let fqdn = format!("{name}.weft.local.");
                let addr = self.own_address();
                ("name taken", Entry::Name { fqdn, container: "stolen".to_owned(), addr, primary: false })
            }
            4 | 5 => {
                let network = if self.chance(200) { Network::from_bytes([0, 0, 7]) } else { Network::DEFAULT };
                let binding = Binding { registered: self.chance(800), addresses: vec![self.any_address()] };
                ("MAC or address taken", Entry::Mac(network, self.any_mac(), binding))
            }
            6 => {
                let nickname = if self.chance(800) { "n0".to_owned() } else { self.peers[0].name.to_string() };
                let info = self.peers[thief].up().mesh().info().clone();
                ("nickname taken", Entry::Peer(PeerInfo { nickname: Nickname::new(&nickname), ..info }))
            }
            _ => {
                let (gateway, _) = GATEWAYS[self.pick(GATEWAYS.len())];
                let claim = GatewayEntry { ready: true, is_active: true, since: 1, error: None };
                ("gateway taken", Entry::Gateway(gateway.to_owned(), claim))
            }
        };
        self.count_fault(fault);
        let now = self.clock(thief);
        self.up(thief).mesh_mut().publish(entry, now);
        self.run_effects(thief);
    }

    /// Returns the entry of a made-up container in any namespace, which may declare a service at any address.
    fn made_up_container(&mut self) -> Entry {
        let namespace = [HONEST[0], HONEST[1], "test", ""][self.pick(4)];
        let mut labels = vec![(NAMESPACE_LABEL, namespace.to_owned())];
        if self.chance(600) {
            let victim = format!("c{}", self.pick(self.theft().older));
            let name = [SERVICE, "bait", "bait", &victim][self.pick(4)].to_owned();
            let addresses = format!("{}/24", self.any_address());
            labels.extend([(NAME_LABEL, name), (PORTS_LABEL, "80".to_owned()), ("weft.service.addresses", addresses)]);
        }
        let address = if self.chance(700) { self.own_address() } else { self.any_address() };
        self.model.theft.as_mut().unwrap().labelled.push(address);
        let labels = labels.into_iter().map(|(key, value)| (key.to_owned(), value)).collect();
        Entry::Container(format!("stolen{}", self.random(6)), ContainerEntry { labels, addresses: vec![address] })
    }

    /// Sends a packet or an ARP claim to an honest container, in any host's name, as a unicast or a flood.
    pub(super) fn send_forgery(&mut self) {
        let thief = self.theft().thief;
        let Some(victim) = self.one_of(&self.victims()) else {
            return;
        };
        let source = match self.one_of(&self.theft().labelled.clone()) {
            Some(labelled) if self.chance(400) => labelled,
            _ => self.any_address(),
        };
        let macs = (if self.chance(700) { victim.mac } else { MacAddr::BROADCAST }, self.any_mac());
        let frame = if self.chance(700) {
            packet(macs, (source, victim.address), [64, 63][self.pick(2)], FORGED)
        } else {
            arp(macs, (source, self.thief_mac()), victim.address)
        };

        let named = if self.chance(500) { thief } else { self.pick(thief) };
        let origin = self.peers[named].name;
        let destination = self.peers[victim.host].name;
        let network = Network::DEFAULT;
        let unicast = UnicastHeader { hops: HOP_LIMIT, unfinished: false, network, source: origin, destination };
        let flood =
            FloodHeader { hops: HOP_LIMIT, network, origin, number: u32::try_from(self.random(1 << 32)).unwrap() };
        self.count_fault("frame forged");
        // The thief may have no route to that host.
        let _ = match self.random(3) {
            0 => self.originate(thief, unicast, &frame),
            1 => self.forward(thief, destination, &unicast.emit(), &frame),
            _ => self.forward(thief, destination, &flood.emit(), &frame),
        };
        self.run_effects(thief);
    }

    /// Returns one of the addresses that lead to the thief, outside the pool.
    fn own_address(&mut self) -> IpAddr {
        [10, 66, 0, u8::try_from(1 + self.random(4)).unwrap()].into()
    }

    /// Returns a random address: that of an honest container, of a future one, of a gateway or of the service.
    fn any_address(&mut self) -> IpAddr {
        let victim = self.one_of(&self.victims()).map(|victim| victim.address);
        let service = self.peers[self.theft().thief].up().status().service(SERVICE);
        let chosen = match (self.random(8), victim) {
            (0, _) => Some(GATEWAYS[self.pick(GATEWAYS.len())].1.into()),
            (1, _) => service.map(|service| service.spec().addresses[0].addr()),
            (2, Some(IpAddr::V4(taken))) => Some(std::net::Ipv4Addr::from_bits(taken.to_bits() + 1).into()),
            _ => victim,
        };
        chosen.unwrap_or_else(|| self.own_address())
    }

    /// Returns a random MAC: that of an honest container or host, or the thief's own.
    fn any_mac(&mut self) -> MacAddr {
        let host = self.pick(self.theft().thief);
        match (self.random(5), self.one_of(&self.victims())) {
            (0 | 1, Some(victim)) => victim.mac,
            (2, _) => self.peers[host].name.to_mac(),
            _ => self.thief_mac(),
        }
    }
}
