//! The fast datapaths of all peers: feeds the state of connections to each state machine, and turns its effects into
//! events and messages.
//!
//! After each call that names or returns a peer, [`Datapaths::poll_message`] is to be called until it has no more.

use std::collections::BTreeMap;
use std::time::Instant;

use rand_chacha::ChaCha20Rng;
use weft_wire::control::Control;
use weft_wire::fast_datapath::{FastDatapathMessage, VxlanProbe};
use weft_wire::{PeerName, Subnet};

use super::Router;
use super::event_queue::EventQueue;
use crate::fast_datapath::{Conditions, DatapathStatus, Effect, FastDatapath, HandedDatapath, Support};
use crate::neighbours::link::Link;
use crate::routing::routes::Routes;
use crate::{Config, ConnId, Event, FastDatapathEvent, Reason};

impl Router {
    /// Sets our kernel's VXLAN port, or the reason why there is none. Until this is called there is
    /// none.
    pub fn set_fast_datapath(&mut self, support: Result<u16, String>, now: Instant) {
        if self.datapaths.set_support(support) {
            for conn in self.conns.peers.values().copied().collect::<Vec<_>>() {
                self.update_datapath(conn, now);
            }
            self.finish(now);
        }
    }

    /// Sets the subnets over which frames may go in clear. Trust is announced at the start of a connection, so any
    /// connection whose trust changes is re-established.
    pub fn set_trusted(&mut self, trusted: Vec<Subnet>, now: Instant) {
        let before = std::mem::replace(&mut self.config.trusted, trusted);
        let mut changed = Vec::new();
        for (&conn, link) in self.conns.links.iter() {
            let ip = link.remote.ip();
            let was_trusted = before.iter().any(|subnet| subnet.contains(ip.into()));
            if link.up().is_some() && was_trusted != self.config.trusts(ip) {
                changed.push(conn);
            }
        }
        for conn in changed {
            self.disconnect(conn, Reason::TrustedSubnetsChanged, now);
        }
        self.finish(now);
    }

    /// Handles a frame with the probe ethertype that our bridge has received. Only the frame itself identifies the
    /// sender.
    pub fn handle_vxlan_probe(&mut self, frame: &[u8], now: Instant) {
        if let Some(peer) = self.datapaths.handle_vxlan_probe(frame, self.config.mtu) {
            self.carry_out_datapath(peer, now);
        }
        self.finish(now);
    }

    /// Returns the datapath that frames to this peer take.
    pub fn datapath_status(&self, peer: PeerName) -> DatapathStatus {
        self.datapaths.status(peer)
    }

    /// Passes the current conditions of a connection to its peer's fast datapath.
    pub(super) fn update_datapath(&mut self, conn: ConnId, now: Instant) {
        // The ends of a punched connection never announce trust, so it has no fast datapath.
        let Some(link) = self.conns.links.get(&conn).filter(|link| !link.is_punched()) else {
            return;
        };
        if let Some(peer) = self.datapaths.update(conn, link, &self.config, self.mesh.routes(), &mut self.rng, now) {
            self.carry_out_datapath(peer, now);
        }
    }

    /// Sends the messages of a peer's fast datapath, and reports its other effects.
    pub(super) fn carry_out_datapath(&mut self, peer: PeerName, now: Instant) {
        while let Some((conn, message)) = self.datapaths.poll_message(peer, &mut self.events) {
            self.send_control(conn, &Control::FastDatapath(message), now);
        }
    }
}

/// The fast datapath state of all peers.
#[derive(Debug)]
pub(super) struct Datapaths {
    /// The port of our VXLAN interface, or the reason why our kernel cannot forward frames.
    support: Support,
    /// Peers that have a connection, or had one a short while ago.
    by_peer: BTreeMap<PeerName, FastDatapath>,
}

impl Datapaths {
    pub(super) fn new() -> Self {
        Self { support: Err("the fast datapath is not set up".to_owned()), by_peer: BTreeMap::new() }
    }

    /// Sets our VXLAN port, or the reason why there is none. Returns whether that is a change.
    pub(super) fn set_support(&mut self, support: Support) -> bool {
        let has_changed = self.support != support;
        self.support = support;
        has_changed
    }

    pub(super) fn status(&self, peer: PeerName) -> DatapathStatus {
        self.by_peer.get(&peer).map_or(DatapathStatus::Sealed(None), FastDatapath::status)
    }

    /// Passes on the conditions of a connection, and returns its peer if it is up.
    pub(super) fn update(
        &mut self,
        conn: ConnId,
        link: &Link,
        config: &Config,
        routes: &Routes,
        rng: &mut ChaCha20Rng,
        now: Instant,
    ) -> Option<PeerName> {
        let hello = link.hello.as_ref()?;
        let up = link.up()?;
        let peer = hello.name;
        let remote = up.selection.remote.ip().to_canonical();
        let conditions = Conditions {
            conn,
            addr: up.paths.proven_udp_address().map(|_| remote),
            we_trust: config.trusts(remote),
            they_trust: hello.trusts,
            our_mtu: config.mtu,
            their_mtu: hello.mtu,
            established: link.is_established(),
            // The route over a link that has just come up follows in a moment.
            is_avoided: up.cost.value() > 0 && routes.unicast.get(&peer).is_some_and(|via| *via != peer),
        };
        let datapath = self.by_peer.entry(peer).or_insert_with(|| FastDatapath::new(peer));
        datapath.update(&conditions, &self.support, rng, now);
        Some(peer)
    }

    /// Handles a frame with the probe ethertype, and returns its sender if that is known.
    pub(super) fn handle_vxlan_probe(&mut self, frame: &[u8], mtu: u16) -> Option<PeerName> {
        let (probe, tag) = VxlanProbe::parse(frame).ok()?;
        self.by_peer.get_mut(&probe.sender)?.handle_vxlan_probe(probe, &tag, mtu);
        Some(probe.sender)
    }

    pub(super) fn handle_message(&mut self, peer: PeerName, message: FastDatapathMessage, now: Instant) {
        if let Some(datapath) = self.by_peer.get_mut(&peer) {
            datapath.handle_message(message, now);
        }
    }

    /// Handles the end of a peer's connection; `broke` is true if that was unintended. Returns whether the peer has a
    /// datapath.
    pub(super) fn handle_disconnected(&mut self, peer: PeerName, broke: bool, now: Instant) -> bool {
        let Some(datapath) = self.by_peer.get_mut(&peer) else {
            return false;
        };
        datapath.handle_disconnected(broke, now);
        true
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.by_peer.values().filter_map(FastDatapath::poll_timeout).min()
    }

    /// Returns the peers for which [`Self::handle_timeout`] is to be called.
    pub(super) fn due(&self, now: Instant) -> Vec<PeerName> {
        self.by_peer
            .iter()
            .filter(|(_, datapath)| datapath.poll_timeout().is_some_and(|at| at <= now))
            .map(|(peer, _)| *peer)
            .collect()
    }

    pub(super) fn handle_timeout(&mut self, peer: PeerName, config: &Config, routes: &Routes, now: Instant) {
        if let Some(datapath) = self.by_peer.get_mut(&peer) {
            datapath.handle_timeout(config.name, config.mtu, routes.unicast.contains_key(&peer), now);
        }
    }

    /// Forgets the datapaths of peers that have been gone for long enough.
    pub(super) fn expire(&mut self, now: Instant) {
        self.by_peer.retain(|_, datapath| !datapath.is_over(now));
    }

    /// Takes the next message for a peer, with the connection that it goes over. The effects before that message become
    /// events.
    pub(super) fn poll_message(
        &mut self,
        peer: PeerName,
        events: &mut EventQueue,
    ) -> Option<(ConnId, FastDatapathMessage)> {
        let machine = self.by_peer.get_mut(&peer)?;
        loop {
            let event = match machine.poll_effect()? {
                Effect::Send(conn, message) => return Some((conn, message)),
                Effect::Admit(addr) => FastDatapathEvent::Admit(addr),
                Effect::Revoke(_) => FastDatapathEvent::Revoke,
                Effect::Probe { addr, port, frame } => FastDatapathEvent::Probe { addr, port, frame },
                Effect::Use(datapath) => FastDatapathEvent::Use { datapath, why: machine.status().why() },
            };
            events.push_back(Event::FastDatapath { peer, event });
        }
    }

    pub(super) fn hand_over(&self, peer: PeerName) -> Option<HandedDatapath> {
        self.by_peer.get(&peer)?.hand_over()
    }

    pub(super) fn resume(&mut self, peer: PeerName, conn: ConnId, handed: HandedDatapath, now: Instant) {
        self.by_peer.insert(peer, FastDatapath::resume(peer, conn, handed, now));
    }
}
