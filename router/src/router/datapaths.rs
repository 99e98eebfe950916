//! The fast datapaths of all peers: feeds connection state to each state machine and carries out its
//! effects.

use std::time::Instant;

use weft_wire::control::Control;
use weft_wire::fast_datapath::{FastDatapathMessage, VxlanProbe};
use weft_wire::{Cidr, PeerName};

use crate::fast_datapath::{Conditions, DatapathStatus, Effect, FastDatapath};
use crate::{ConnId, Event, FastDatapathEvent, Reason};

use super::Router;

impl Router {
    /// Sets our kernel's VXLAN port, or the reason why there is none. Until this is called there is
    /// none.
    pub fn set_fast_datapath(&mut self, support: Result<u16, String>, now: Instant) {
        if self.fast_datapath_support != support {
            self.fast_datapath_support = support;
            for conn in self.conns.peers.values().copied().collect::<Vec<_>>() {
                self.update_datapath(conn, now);
            }
            self.finish(now);
        }
    }

    /// Sets the subnets over which frames may go in clear. Trust is announced at the start of a connection, so any
    /// connection whose trust changes is re-established.
    pub fn set_trusted(&mut self, trusted: Vec<Cidr>, now: Instant) {
        let before = std::mem::replace(&mut self.config.trusted, trusted);
        let is_in = |subnets: &[Cidr], ip| subnets.iter().any(|subnet| subnet.contains(ip));
        let links = self.conns.links.iter().filter(|(_, link)| {
            let ip = link.remote.ip().into();
            link.up().is_some() && is_in(&before, ip) != is_in(&self.config.trusted, ip)
        });
        for conn in links.map(|(conn, _)| *conn).collect::<Vec<_>>() {
            self.hang_up(conn, Reason::TrustedSubnetsChanged, now);
        }
        self.finish(now);
    }

    /// Our bridge received a frame with the probe ethertype; only the frame itself identifies the sender.
    pub fn handle_vxlan_probe(&mut self, frame: &[u8], now: Instant) {
        let Ok((probe, tag)) = VxlanProbe::parse(frame) else {
            return;
        };
        if let Some(datapath) = self.datapaths.get_mut(&probe.sender) {
            datapath.handle_vxlan_probe(probe, &tag, self.config.mtu);
            self.carry_out_datapath(probe.sender, now);
        }
        self.finish(now);
    }

    /// Who carries frames to this peer.
    pub fn datapath_status(&self, peer: PeerName) -> DatapathStatus {
        self.datapaths.get(&peer).map(FastDatapath::status).unwrap_or(DatapathStatus::Sealed(None))
    }

    /// The conditions of a peer's connection may have changed.
    pub(super) fn update_datapath(&mut self, conn: ConnId, now: Instant) {
        let link = self.conns.links.get(&conn);
        // A relayed connection carries no fast datapath messages.
        let Some(link) = link.filter(|_| !self.conns.relays.contains(conn)) else {
            return;
        };
        let (Some(hello), Some(up)) = (&link.hello, link.up()) else {
            return;
        };
        let remote = up.liveness.remote().ip().to_canonical();
        let via = self.mesh.routes().unicast.get(&hello.name);
        let conditions = Conditions {
            conn,
            addr: up.liveness.rtt().map(|_| remote),
            we_trust: self.config.trusts(remote),
            they_trust: hello.trusts,
            our_mtu: self.config.mtu,
            their_mtu: hello.mtu,
            established: link.is_established(),
            // The route over a link that has just come up follows in a moment.
            is_avoided: up.cost.published() > 0 && via.is_some_and(|via| *via != hello.name),
        };
        let peer = hello.name;
        let datapath = self.datapaths.entry(peer).or_insert_with(|| FastDatapath::new(peer));
        datapath.update(&conditions, &self.fast_datapath_support, &mut self.rng, now);
        self.carry_out_datapath(peer, now);
    }

    pub(super) fn take_fast_datapath(&mut self, peer: PeerName, message: FastDatapathMessage, now: Instant) {
        if let Some(datapath) = self.datapaths.get_mut(&peer) {
            datapath.handle_message(message, now);
            self.carry_out_datapath(peer, now);
        }
    }

    /// The peer has disconnected; `broke` if that was unintended.
    pub(super) fn datapath_gone(&mut self, peer: PeerName, broke: bool, now: Instant) {
        if let Some(datapath) = self.datapaths.get_mut(&peer) {
            datapath.handle_disconnected(broke, now);
            self.carry_out_datapath(peer, now);
            self.datapaths.retain(|_, datapath| !datapath.is_over(now));
        }
    }

    pub(super) fn datapath_timeout(&mut self, now: Instant) {
        let datapaths = self.datapaths.iter();
        let due = datapaths.filter(|(_, datapath)| datapath.poll_timeout().is_some_and(|at| at <= now));
        for peer in due.map(|(peer, _)| *peer).collect::<Vec<_>>() {
            let has_route = self.mesh.routes().unicast.contains_key(&peer);
            if let Some(datapath) = self.datapaths.get_mut(&peer) {
                datapath.handle_timeout(self.config.name, self.config.mtu, has_route, now);
            }
            self.carry_out_datapath(peer, now);
            self.datapaths.retain(|_, datapath| !datapath.is_over(now));
        }
    }

    fn carry_out_datapath(&mut self, peer: PeerName, now: Instant) {
        while let Some(effect) = self.datapaths.get_mut(&peer).and_then(FastDatapath::poll_effect) {
            match effect {
                Effect::Send(conn, message) => self.send_control(conn, &Control::FastDatapath(message), now),
                Effect::Admit(addr) => self.report_datapath(peer, FastDatapathEvent::Admit(addr)),
                Effect::Revoke(_) => self.report_datapath(peer, FastDatapathEvent::Revoke),
                Effect::Probe { addr, port, frame } => {
                    self.report_datapath(peer, FastDatapathEvent::Probe { addr, port, frame });
                }
                Effect::Use(datapath) => {
                    let why = self.datapath_status(peer).why();
                    self.report_datapath(peer, FastDatapathEvent::Use { datapath, why });
                }
            }
        }
    }

    fn report_datapath(&mut self, peer: PeerName, event: FastDatapathEvent) {
        self.events.push_back(Event::FastDatapath { peer, event });
    }
}
