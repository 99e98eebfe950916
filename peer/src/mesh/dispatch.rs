//! Dispatches router and allocator events to the other state machines.

use std::time::Instant;

use weft_gossip::{Entry, RelayKeys, Topic};
use weft_ipam::{Digest, Event as IpamEvent, Subnet};
use weft_router::Event as RouterEvent;
use weft_wire::PeerName;
use weft_wire::control::RefusalReason;

use super::{Event, Mesh, MeshError};
use crate::host_message::{HOST_MESSAGE, REVOCATION};

impl Mesh {
    /// Passes a router event to the parts of the mesh that need it. Arms that return have consumed the event; all
    /// others also go on to the rest of the peer.
    pub(crate) fn on_router(&mut self, event: RouterEvent, now: Instant) {
        match &event {
            RouterEvent::Gossip { from, .. } if self.router.is_muted(*from) => return,
            RouterEvent::Message { body, .. } if body.starts_with(&[HOST_MESSAGE, REVOCATION]) => {
                self.flush_gossip(now);
            }
            RouterEvent::Gossip { from, bytes } => {
                self.gossip.handle_message(*from, bytes, now);
                return;
            }
            RouterEvent::Message { from, body, .. } if body.first() != Some(&HOST_MESSAGE) => {
                self.on_address_message(*from, body, now);
                return;
            }
            RouterEvent::PathChanged { peer, change } => {
                self.events.push_back(Event::PathChanged(*peer, change.to_string()));
                return;
            }
            RouterEvent::LinksChanged => {
                self.publish_links(now);
                return;
            }
            RouterEvent::TunnelsChanged => {
                self.publish_relay_keys(now);
                return;
            }
            RouterEvent::RoutesChanged => {
                let detours = self.links.update_detours(self.settings.name, &self.router);
                self.events.extend(detours.into_iter().map(|(peer, what)| Event::PathChanged(peer, what)));
                self.changes.forwarding += 1;
                self.recheck_claims(None, now);
                self.events.push_back(Event::PeersChanged);
                let reachable = self.reachable();
                self.ipam.set_reachable(reachable, now);
                return;
            }
            RouterEvent::Connected { peer, hello, .. } => {
                self.router.unmute(*peer);
                self.links.set_port(*peer, hello.port);
                self.raise_barrier(*peer);
                self.gossip.handle_connected(*peer);
                self.set_neighbours(now);
                self.ipam.handle_connected(*peer, now);
                self.count_targets(now);
            }
            RouterEvent::Disconnected { peer, .. } => {
                self.router.unmute(*peer);
                self.barriers.remove(*peer, &mut self.events);
                self.set_neighbours(now);
                self.ipam.handle_disconnected(*peer, now);
                self.changes.forwarding += 1;
            }
            RouterEvent::Established { .. } | RouterEvent::Interrupted { .. } => self.changes.forwarding += 1,
            RouterEvent::Remote { .. } => self.publish_links(now),
            RouterEvent::TargetsChanged => {
                self.changes.targets += 1;
                self.count_targets(now);
                return;
            }
            RouterEvent::Refused { reason: RefusalReason::OwnAddress, .. } => self.count_targets(now),
            RouterEvent::Dial { .. }
            | RouterEvent::Application(_)
            | RouterEvent::Adopt(_)
            | RouterEvent::Transmit { .. }
            | RouterEvent::Close { .. }
            | RouterEvent::InstallSend { .. }
            | RouterEvent::InstallReceive { .. }
            | RouterEvent::RetireReceive { .. }
            | RouterEvent::SendHeartbeat { .. }
            | RouterEvent::SendSegment { .. }
            | RouterEvent::SendProbe { .. }
            | RouterEvent::Limit { .. }
            | RouterEvent::Lanes { .. }
            | RouterEvent::InstallStream { .. }
            | RouterEvent::Transport { .. }
            | RouterEvent::Uninstall { .. }
            | RouterEvent::Message { .. }
            | RouterEvent::FastDatapath { .. }
            | RouterEvent::Refused { .. } => {}
        }
        self.events.push_back(Event::Router(event));
    }

    pub(crate) fn on_ipam(&mut self, event: IpamEvent, now: Instant) {
        match &event {
            IpamEvent::Announce { pool, digest } => {
                self.announce_ring(*pool, *digest, now);
                return;
            }
            IpamEvent::Synced { peer } => {
                if self.barriers.handle_equal_rings(*peer) {
                    self.router.set_synced(*peer, now);
                }
                return;
            }
            // A change of the pool may have resolved a conflict.
            IpamEvent::Persist(_) => {
                self.changes.pools += 1;
                self.changes.forwarding += 1;
            }
            IpamEvent::Joined(_) => self.changes.pools += 1,
            IpamEvent::Forget(pool) => {
                self.changes.pools += 1;
                self.gossip.withdraw(&Topic::Ring(pool.to_string()), now);
            }
            // The container is cut off: the data plane drops its traffic.
            IpamEvent::Conflict { .. } => {
                self.changes.pools += 1;
                self.changes.forwarding += 1;
            }
            IpamEvent::Send { .. } | IpamEvent::Answer { .. } => {}
        }
        self.events.push_back(Event::Ipam(Box::new(event)));
    }

    pub(crate) fn announce_ring(&mut self, pool: Subnet, digest: Digest, now: Instant) {
        self.recheck_claims(None, now);
        self.gossip_entry(&Entry::Ring(pool.to_string(), digest.to_string()), now);
    }

    pub(crate) fn set_neighbours(&mut self, now: Instant) {
        let connected = self.router.connected().into_iter().collect();
        self.gossip.set_neighbours(&connected, now);
    }

    fn on_address_message(&mut self, from: PeerName, body: &[u8], now: Instant) {
        if self.router.is_muted(from) {
            return;
        }
        if let Err(error) = self.ipam.handle_message(from, body, now) {
            self.events.push_back(MeshError::Message(from, error).into());
        }
    }

    /// Keeps frames off a connection until both ends agree on rings and policies.
    pub(super) fn raise_barrier(&mut self, peer: PeerName) {
        let is_relayed = !self.router.connected().contains(&peer);
        self.barriers.raise(peer, is_relayed, &mut self.events);
    }

    /// Publishes the changes of this peer's own connections.
    pub(super) fn publish_links(&mut self, now: Instant) {
        let (ended, changed) = self.links.update_own(&self.router);
        for peer in ended {
            self.gossip.withdraw(&Topic::Link(peer), now);
        }
        for (peer, link) in changed {
            self.gossip_entry(&Entry::Link(peer, link), now);
        }
    }

    fn publish_relay_keys(&mut self, now: Instant) {
        self.changes.forwarding += 1;
        if let Some(keys) = self.router.tunnels().public_keys() {
            self.publish(Entry::RelayKeys(RelayKeys { keys }), now);
        }
    }

    /// Passes the number of other target peers to the allocator, if it has changed.
    pub(super) fn count_targets(&mut self, now: Instant) {
        if let Some(others) = self.targets.count(self.settings.name, &self.router.targets()) {
            self.ipam.set_targets(others);
            // A pending bootstrap may be possible now.
            self.ipam.handle_timeout(now);
        }
    }
}
