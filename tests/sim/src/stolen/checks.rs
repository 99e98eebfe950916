//! What honest hosts must make of all that the thief does.

use std::net::IpAddr;
use std::time::Duration;

use weft_api::service::NAME_LABEL;
use weft_desired::policy::{Container, Packet, PolicyProtocol, Verdict, compile};
use weft_router::frames::macs::table::Location;
use weft_wire::ends::{Content, Ends};
use weft_wire::{Frame, MacAddr, Network};

use super::{GATEWAYS, SERVICE, Victim};
use crate::world::World;

/// The last byte of a frame of the thief. That of an honest one is the number of its host.
pub(super) const FORGED: u8 = 0xff;

impl World {
    /// A frame has come out of a host's router.
    pub(crate) fn check_delivery(&mut self, n: usize, bytes: &[u8]) {
        let ends = Ends::parse(&Frame::new_checked(bytes).unwrap()).unwrap();
        let (thief, sender) = (self.theft().thief, *bytes.last().unwrap());
        let victims = self.victims();
        let addressee = victims.iter().find(|victim| victim.address == ends.destination).unwrap();
        self.model.checked(1);
        match ends.content {
            _ if n == thief => assert!(sender == FORGED, "the thief draws {ends:?} from n{sender} {}", self.replay()),
            Content::Resolution { address, .. } => {
                let is_known = victims.iter().any(|victim| victim.address == address && self.knows(n, victim));
                let is_taken = is_known || GATEWAYS.iter().any(|(_, inner)| *inner == address);
                assert!(!is_taken, "the thief draws the traffic for {address} on n{n} by ARP {}", self.replay());
            }
            Content::Data { .. } if addressee.host != n => {}
            Content::Data { .. } if sender == FORGED => {
                self.sight("forged packets judged");
                assert!(
                    !self.admits(n, &ends),
                    "the thief reaches c{} from {} {}",
                    addressee.number,
                    ends.source,
                    self.replay()
                );
            }
            Content::Data { .. } if self.admits(n, &ends) => {
                self.model.theft.as_mut().unwrap().reached.insert((addressee.number, usize::from(sender)));
            }
            Content::Data { .. } => {}
        }
    }

    /// Whether a host's policies let a packet pass.
    fn admits(&self, n: usize, ends: &Ends) -> bool {
        let rules = &self.peers[n].up().desired().policies;
        let containers: Vec<_> = rules.containers.iter().map(|one| Container::clone(one)).collect();
        let verdicts = compile(rules.policies.iter().map(AsRef::as_ref), &containers, &rules.namespaces);
        let packet = Packet { from: ends.source, to: ends.destination, port: Some((PolicyProtocol::Udp, 53)) };
        verdicts.judge(&packet) == Verdict::Allowed
    }

    /// Whether a host has heard of a container, and of the ring in which its host has its address.
    fn knows(&self, n: usize, victim: &Victim) -> bool {
        let (mesh, host) = (self.peers[n].up().mesh(), self.peers[victim.host].name);
        mesh.names().records().any(|record| record.origin == host && record.addr == victim.address)
            && mesh.ipam().iter().any(|pool| pool.owner_of(victim.address.into()) == Some(host))
    }

    /// One honest container sends to another, at a MAC that a lie may have given it.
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
            // One that is dropped goes to no thief either.
            let _ = self.capture(from.host, &frame);
            self.work(from.host);
        }
    }

    /// What must be true of an honest host at any moment.
    pub(super) fn check_nothing_leads_to_the_thief(&self, n: usize) {
        let Some(up) = &self.peers[n].up else {
            return;
        };
        let (theft, status) = (self.theft(), up.status());
        let thief = self.peers[theft.thief].name;
        // Between two scoped hosts, the one that was seen first keeps a name.
        let comes_first = |victim: &Victim| {
            !theft.scoped.contains(&victim.host) || victim.number < theft.older && self.peers[n].run == theft.runs[n]
        };
        let services = status.service_view();
        for victim in self.victims().iter().filter(|victim| self.knows(n, victim)) {
            self.model.checked(3);
            let (name, address) = (format!("c{}", victim.number), victim.address);
            let found = status.find_name(&name).map(|found| found.addresses).unwrap_or_default();
            let is_own = found.iter().all(|addr| *addr == address);
            assert!(is_own || !comes_first(victim), "on n{n}, {name} leads to the thief: {found:?} {}", self.replay());
            let holder = up.mesh().macs().bindings().view().holder(Network::DEFAULT, address);
            let is_drawn = holder.is_some_and(|(at, _)| at == Location::Peer(thief));
            assert!(!is_drawn, "on n{n} the thief draws the traffic for {address} {}", self.replay());
            self.check_no_service_has(n, address);
        }
        for (_, inner) in GATEWAYS {
            self.check_no_service_has(n, inner.into());
        }

        let declares = |one: &&std::sync::Arc<Container>| {
            one.labels.as_ref().is_some_and(|labels| labels.get(NAME_LABEL).is_some_and(|name| name == SERVICE))
        };
        let backends: Vec<_> = services.rules.reached.iter().filter(declares).collect();
        let honest =
            self.victims().into_iter().find(|victim| backends.iter().any(|one| one.addresses == [victim.address]));
        if honest.is_some_and(|victim| self.knows(n, &victim) && comes_first(&victim)) {
            self.model.checked(1);
            assert!(backends.len() == 1, "on n{n}, {SERVICE} leads to the thief: {backends:?} {}", self.replay());
        }
        for state in status.gateway_view().gateways {
            self.model.checked(1);
            let is_taken = state.carrier.is_some_and(|carrier| carrier.peer == thief);
            assert!(
                !is_taken,
                "for n{n} the thief carries the gateway {} {}",
                state.gateway.spec().name,
                self.replay()
            );
        }
    }

    fn check_no_service_has(&self, n: usize, address: IpAddr) {
        let services = self.peers[n].up().status().service_view().services;
        let taker = services.iter().find(|one| one.service.spec().addresses.iter().any(|cidr| cidr.addr() == address));
        assert!(taker.is_none(), "on n{n} a service takes the address {address}: {taker:?} {}", self.replay());
    }

    /// The guards leave honest hosts working: each reaches the containers of those without a scope, by their names.
    pub(super) fn check_honest_hosts_go_on(&mut self) {
        let (deadline, older) = (self.now + Duration::from_secs(300), self.theft().older);
        let mut victims = self.victims();
        victims.retain(|victim| victim.number < older && !self.theft().scoped.contains(&victim.host));
        self.model.theft.as_mut().unwrap().reached.clear();
        for (from, to) in victims.iter().flat_map(|from| victims.iter().map(move |to| (from, to))) {
            while from.host != to.host && !self.theft().reached.contains(&(to.number, from.host)) {
                assert!(self.now < deadline, "c{} does not reach c{} {}", from.number, to.number, self.replay());
                self.send_packet(from, to, to.mac);
                self.run_secs(1);
            }
            self.model.checked(1);
            let found = self.peers[from.host].up().status().find_name(&format!("c{}", to.number));
            assert!(
                found.is_ok_and(|found| found.addresses == [to.address]),
                "c{} has no name {}",
                to.number,
                self.replay()
            );
        }
    }
}

/// An IPv4 packet with one byte.
pub(super) fn packet(
    (to, from): (MacAddr, MacAddr),
    (source, destination): (IpAddr, IpAddr),
    ttl: u8,
    byte: u8,
) -> Vec<u8> {
    let header = [8, 0, 0x45, 0, 0, 21, 0, 0, 0, 0, ttl, 17, 0, 0];
    [&to.to_bytes()[..], &from.to_bytes(), &header, &octets(source), &octets(destination), &[byte]].concat()
}

/// An ARP reply of the thief, which says that an address is at a MAC.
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
