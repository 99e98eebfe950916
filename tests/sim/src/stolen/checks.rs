//! Checks that nothing that the thief publishes or sends harms the honest hosts.

use std::net::IpAddr;
use std::time::Duration;

use weft_api::service::NAME_LABEL;
use weft_router::frames::macs::table::Location;
use weft_rules::policy::{Packet, PolicyContainer, PolicyProtocol, Verdict, compile};
use weft_wire::ends::{PacketAddresses, PacketKind};
use weft_wire::{Frame, MacAddr, Network};

use super::{GATEWAYS, SERVICE, Victim};
use crate::world::World;

/// The last byte of the thief's frames. An honest frame ends with the index of its host.
pub(super) const FORGED: u8 = 0xff;

impl World {
    /// Checks a frame that a host's router delivers: the thief must neither attract traffic nor pass the policies.
    pub(crate) fn check_delivery(&mut self, n: usize, bytes: &[u8]) {
        let ends = PacketAddresses::parse(&Frame::new_checked(bytes).unwrap()).unwrap();
        let thief = self.theft().thief;
        let sender = *bytes.last().unwrap();
        let victims = self.victims();
        let addressee = victims.iter().find(|victim| victim.address == ends.destination).unwrap();
        self.model.count_checks(1);
        match ends.content {
            _ if n == thief => {
                assert!(sender == FORGED, "the thief draws {ends:?} from n{sender} {}", self.replay_hint())
            }
            PacketKind::Resolution { address, .. } => {
                let is_known = victims.iter().any(|victim| victim.address == address && self.knows(n, victim));
                let is_taken = is_known || GATEWAYS.iter().any(|(_, inner)| *inner == address);
                assert!(!is_taken, "the thief draws the traffic for {address} on n{n} by ARP {}", self.replay_hint());
            }
            PacketKind::Data { .. } if addressee.host != n => {}
            PacketKind::Data { .. } if sender == FORGED => {
                self.count_event("forged packets judged");
                assert!(
                    !self.admits(n, &ends),
                    "the thief reaches c{} from {} {}",
                    addressee.number,
                    ends.source,
                    self.replay_hint()
                );
            }
            PacketKind::Data { .. } if self.admits(n, &ends) => {
                self.model.theft.as_mut().unwrap().reached.insert((addressee.number, usize::from(sender)));
            }
            PacketKind::Data { .. } => {}
        }
    }

    /// Returns whether a host's policies let a packet pass.
    fn admits(&self, n: usize, ends: &PacketAddresses) -> bool {
        let rules = &self.peers[n].up().desired().policies;
        let containers: Vec<_> = rules.containers.iter().map(|container| PolicyContainer::clone(container)).collect();
        let verdicts = compile(rules.policies.iter().map(AsRef::as_ref), &containers, &rules.namespaces);
        let packet = Packet { from: ends.source, to: ends.destination, port: Some((PolicyProtocol::Udp, 53)) };
        verdicts.judge(&packet) == Verdict::Allowed
    }

    /// Returns whether a host knows a container's name, and that the container's host owns its address.
    fn knows(&self, n: usize, victim: &Victim) -> bool {
        let mesh = self.peers[n].up().mesh();
        let host = self.peers[victim.host].name;
        mesh.names().records().any(|record| record.origin == host && record.addr == victim.address)
            && mesh.ipam().iter().any(|pool| pool.owner_of(victim.address.into()) == Some(host))
    }

    /// Sends a packet between two random honest containers, sometimes to the thief's MAC, as after a forged ARP reply.
    pub(super) fn send_honest_packet(&mut self) {
        let victims = self.victims();
        if let Some((from, to)) = self.one_of(&victims).zip(self.one_of(&victims)) {
            let mac = if self.chance(700) { to.mac } else { self.thief_mac() };
            self.send_packet(&from, &to, mac);
        }
    }

    /// Sends a packet unless it would be flooded, since every member can read floods.
    fn send_packet(&mut self, from: &Victim, to: &Victim, mac: MacAddr) {
        let Some(up) = &self.peers[from.host].up else {
            return;
        };
        if up.mesh().macs().table().lookup(Network::DEFAULT, mac).is_some() && self.knows(from.host, to) {
            let frame = packet((mac, from.mac), (from.address, to.address), 64, u8::try_from(from.host).unwrap());
            // A dropped packet does not reach the thief either.
            let _ = self.capture(from.host, &frame);
            self.run_effects(from.host);
        }
    }

    /// Checks that on an honest host no name, address, service or gateway of another host leads to the thief.
    pub(super) fn check_nothing_leads_to_the_thief(&self, n: usize) {
        let Some(up) = &self.peers[n].up else {
            return;
        };
        let theft = self.theft();
        let status = up.status();
        let thief = self.peers[theft.thief].name;
        // Between two scoped hosts, the one that was seen first keeps a name.
        let comes_first = |victim: &Victim| {
            !theft.scoped.contains(&victim.host) || victim.number < theft.older && self.peers[n].run == theft.runs[n]
        };
        let services = status.service_view();
        for victim in self.victims().iter().filter(|victim| self.knows(n, victim)) {
            self.model.count_checks(3);
            let name = format!("c{}", victim.number);
            let address = victim.address;
            let found = status.find_name(&name).map(|found| found.addresses).unwrap_or_default();
            let is_own = found.iter().all(|addr| *addr == address);
            assert!(
                is_own || !comes_first(victim),
                "on n{n}, {name} leads to the thief: {found:?} {}",
                self.replay_hint()
            );
            let holder = up.mesh().macs().bindings().view().holder(Network::DEFAULT, address);
            let is_drawn = holder.is_some_and(|(at, _)| at == Location::Peer(thief));
            assert!(!is_drawn, "on n{n} the thief draws the traffic for {address} {}", self.replay_hint());
            self.check_no_service_has(n, address);
        }
        for (_, inner) in GATEWAYS {
            self.check_no_service_has(n, inner.into());
        }

        let backends: Vec<_> = services
            .rules
            .reachable
            .iter()
            .filter(|container| {
                container
                    .labels
                    .as_ref()
                    .is_some_and(|labels| labels.get(NAME_LABEL).is_some_and(|name| name == SERVICE))
            })
            .collect();
        let honest = self
            .victims()
            .into_iter()
            .find(|victim| backends.iter().any(|backend| backend.addresses == [victim.address]));
        if honest.is_some_and(|victim| self.knows(n, &victim) && comes_first(&victim)) {
            self.model.count_checks(1);
            assert!(backends.len() == 1, "on n{n}, {SERVICE} leads to the thief: {backends:?} {}", self.replay_hint());
        }

        for state in status.gateway_view().gateways {
            self.model.count_checks(1);
            let is_taken = state.active_host.is_some_and(|active_host| active_host.peer == thief);
            assert!(
                !is_taken,
                "for n{n} the thief is active for the gateway {} {}",
                state.gateway.spec().name,
                self.replay_hint()
            );
        }
    }

    fn check_no_service_has(&self, n: usize, address: IpAddr) {
        let services = self.peers[n].up().status().service_view().services;
        let taker =
            services.iter().find(|state| state.service.spec().addresses.iter().any(|cidr| cidr.addr() == address));
        assert!(taker.is_none(), "on n{n} a service takes the address {address}: {taker:?} {}", self.replay_hint());
    }

    /// Checks that honest hosts still work: the containers of those without a scope reach each other, and have their
    /// names.
    pub(super) fn check_honest_hosts_go_on(&mut self) {
        let deadline = self.now + Duration::from_secs(300);
        let older = self.theft().older;
        let mut victims = self.victims();
        victims.retain(|victim| victim.number < older && !self.theft().scoped.contains(&victim.host));
        self.model.theft.as_mut().unwrap().reached.clear();
        for (from, to) in victims.iter().flat_map(|from| victims.iter().map(move |to| (from, to))) {
            while from.host != to.host && !self.theft().reached.contains(&(to.number, from.host)) {
                assert!(self.now < deadline, "c{} does not reach c{} {}", from.number, to.number, self.replay_hint());
                self.send_packet(from, to, to.mac);
                self.run_secs(1);
            }
            self.model.count_checks(1);
            let found = self.peers[from.host].up().status().find_name(&format!("c{}", to.number));
            assert!(
                found.is_ok_and(|found| found.addresses == [to.address]),
                "c{} has no name {}",
                to.number,
                self.replay_hint()
            );
        }
    }
}

/// Builds a frame with an IPv4 packet whose payload is one byte.
pub(super) fn packet(
    (to, from): (MacAddr, MacAddr),
    (source, destination): (IpAddr, IpAddr),
    ttl: u8,
    byte: u8,
) -> Vec<u8> {
    let header = [8, 0, 0x45, 0, 0, 21, 0, 0, 0, 0, ttl, 17, 0, 0];
    [&to.to_bytes()[..], &from.to_bytes(), &header, &octets(source), &octets(destination), &[byte]].concat()
}

/// Builds the thief's ARP reply, which says that an address is at a MAC.
pub(super) fn arp((to, from): (MacAddr, MacAddr), (address, mac): (IpAddr, MacAddr), target: IpAddr) -> Vec<u8> {
    let header = [&to.to_bytes()[..], &from.to_bytes(), &[8, 6, 0, 1, 8, 0, 6, 4, 0, 2]].concat();
    [&header[..], &mac.to_bytes(), &octets(address), &[0; 6], &octets(target), &[FORGED]].concat()
}

fn octets(address: IpAddr) -> [u8; 4] {
    match address {
        IpAddr::V4(address) => address.octets(),
        IpAddr::V6(_) => panic!("this story has IPv4 only"),
    }
}
