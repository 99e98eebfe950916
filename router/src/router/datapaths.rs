//! The fast datapath of every peer: tells each machine what its connection is like, and does what it
//! wants done.

use std::time::Instant;

use weft_wire::control::Control;
use weft_wire::fast_datapath::{FastDatapathMessage, VxlanProbe};
use weft_wire::{Cidr, PeerName};

use crate::fast_datapath::{Conditions, DatapathStatus, Effect, FastDatapath};
use crate::{ConnId, Event, FastDatapathEvent};

use super::Router;

impl Router {
    /// Our kernel takes frames by VXLAN at this port, or why it cannot; as long as nothing was said
    /// it does not.
    pub fn set_fast_datapath(&mut self, support: Result<u16, String>, now: Instant) {
        if self.fast_datapath_support != support {
            self.fast_datapath_support = support;
            for conn in self.conns.peers.values().copied().collect::<Vec<_>>() {
                self.update_datapath(conn, now);
            }
            self.finish(now);
        }
    }

    /// Frames may go in clear over these subnets from here on. A connection says at its start whether its end trusts the
    /// network between them, so one for which that has changed is made anew.
    pub fn set_trusted(&mut self, trusted: Vec<Cidr>, now: Instant) {
        let before = std::mem::replace(&mut self.config.trusted, trusted);
        let is_in = |subnets: &[Cidr], ip| subnets.iter().any(|subnet| subnet.contains(ip));
        let links = self.conns.links.iter().filter(|(_, link)| {
            let ip = link.remote.ip().into();
            link.up().is_some() && is_in(&before, ip) != is_in(&self.config.trusted, ip)
        });
        for conn in links.map(|(conn, _)| *conn).collect::<Vec<_>>() {
            self.hang_up(conn, "made anew: another network is trusted", now);
        }
        self.finish(now);
    }

    /// A frame of the ethertype of probes has come to our bridge; from whom, it shows only by itself.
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
        let datapath = self.datapaths.get(&peer).map(FastDatapath::status);
        datapath.unwrap_or(DatapathStatus::Sealed(None))
    }

    /// What a peer's connection is like may have changed.
    pub(super) fn update_datapath(&mut self, conn: ConnId, now: Instant) {
        let link = self.conns.links.get(&conn);
        // A relayed one has no words for it.
        let Some(link) = link.filter(|_| !self.conns.relays.contains(conn)) else {
            return;
        };
        let (Some(hello), Some(up)) = (&link.hello, link.up()) else {
            return;
        };
        let remote = up.liveness.remote().ip().to_canonical();
        let conditions = Conditions {
            conn,
            addr: up.liveness.rtt().map(|_| remote),
            we_trust: self.config.trusts(remote),
            they_trust: hello.trusts,
            our_mtu: self.config.mtu,
            their_mtu: hello.mtu,
            established: link.is_established(),
        };
        let peer = hello.name;
        let datapath = self
            .datapaths
            .entry(peer)
            .or_insert_with(|| FastDatapath::new(peer));
        datapath.update(&conditions, &self.fast_datapath_support, &mut self.rng, now);
        self.carry_out_datapath(peer, now);
    }

    pub(super) fn take_fast_datapath(
        &mut self,
        peer: PeerName,
        message: FastDatapathMessage,
        now: Instant,
    ) {
        if let Some(datapath) = self.datapaths.get_mut(&peer) {
            datapath.handle_message(message, now);
            self.carry_out_datapath(peer, now);
        }
    }

    /// The peer has no connection any more; `broke` if nobody meant that.
    pub(super) fn datapath_gone(&mut self, peer: PeerName, broke: bool, now: Instant) {
        if let Some(datapath) = self.datapaths.get_mut(&peer) {
            datapath.handle_disconnected(broke, now);
            self.carry_out_datapath(peer, now);
            self.datapaths.retain(|_, datapath| !datapath.is_over(now));
        }
    }

    pub(super) fn datapath_timeout(&mut self, now: Instant) {
        let datapaths = self.datapaths.iter();
        let due =
            datapaths.filter(|(_, datapath)| datapath.poll_timeout().is_some_and(|at| at <= now));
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
        while let Some(effect) = self
            .datapaths
            .get_mut(&peer)
            .and_then(FastDatapath::poll_effect)
        {
            match effect {
                Effect::Send(conn, message) => {
                    self.send_control(conn, &Control::FastDatapath(message), now)
                }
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
