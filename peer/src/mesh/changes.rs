//! Drives gossip: passes on the changes from other peers and the messages for them, and restarts it as a new run.

use std::time::Instant;

use tracing::{debug, error, info};
use weft_gossip::{Change, Entry, Event as GossipEvent, RelayKeys};
use weft_router::frames::macs::table::Location;
use weft_router::frames::tunnels::PeerKeys;
use weft_wire::PeerName;

use super::macs::ClaimContext;
use super::runs::ClashResponse;
use super::{Event, Mesh, MeshError, start_gossip};

impl Mesh {
    pub(crate) fn on_gossip(&mut self, event: GossipEvent, now: Instant) {
        match event {
            GossipEvent::Send { to, bytes } => {
                if let Err(error) = self.router.send_gossip(to, bytes, now) {
                    debug!(peer = %to, %error, "gossip not sent; the next anti-entropy round will repair this");
                }
            }
            GossipEvent::Change(change) => self.on_change(change, now),
            GossipEvent::CaughtUp { peer } => self.barriers.handle_caught_up(peer, &mut self.events),
        }
    }

    fn on_change(&mut self, change: Change, now: Instant) {
        match change {
            Change::Published { peer, entry } => self.on_published(peer, entry, now),
            Change::Withdrawn { peer, entry } => self.on_withdrawn(peer, entry, now),
            Change::Live { peer } => self.on_live(peer, now),
            Change::Dead { peer } => self.on_dead(peer, now),
            Change::Duplicate { generation, info } => {
                match self.runs.handle_duplicate(self.settings.name, &self.settings.info, &info, generation, now) {
                    ClashResponse::Renew => self.restart_gossip(generation, now),
                    ClashResponse::HoldOff(why) => self.router.hold_off(&why, now),
                }
            }
            Change::Superseded { generation } => {
                info!(generation, "other peers know a later run of this peer: starting a newer one");
                self.restart_gossip(generation, now);
            }
        }
    }

    fn on_published(&mut self, peer: PeerName, entry: Entry, now: Instant) {
        match entry {
            Entry::Peer(info) => {
                self.links.set_info(peer, info);
                self.changes.forwarding += 1;
                self.events.push_back(Event::PeersChanged);
                self.links.assign_nickname(peer, self.assigned_nickname(peer));
            }
            Entry::Link(to, link) => self.links.set(peer, to, link),
            Entry::Ring(pool, digest) => {
                if let (Ok(pool), Ok(digest)) = (pool.parse(), digest.parse()) {
                    self.ipam.handle_digest(peer, pool, digest, now);
                }
            }
            Entry::Name { fqdn, container, addr, primary } => {
                if let Err(error) = self.names.set(peer, &fqdn, container, addr, primary) {
                    self.events.push_back(MeshError::from(error).into());
                }
            }
            Entry::Mac(network, mac, binding) => {
                if self.settings.mac_gossip {
                    let context = ClaimContext { router: &self.router, ipam: &self.ipam, us: self.settings.name };
                    self.macs.handle_binding(peer, (network, mac), &binding, &context, &mut self.events, now);
                }
            }
            Entry::Groups(groups) => {
                self.groups.insert(peer, groups.0);
                self.changes.forwarding += 1;
            }
            Entry::RelayKeys(keys) => self.on_relay_keys(peer, Some(keys)),
            Entry::Certificate(certificate) => {
                self.changes.certificates += 1;
                self.router.handle_certificate(peer, Some(*certificate));
            }
            Entry::Grant(_) => {
                self.changes.certificates += 1;
                self.events.push_back(Event::Published(peer, entry));
            }
            Entry::Network(_)
            | Entry::FastNetwork(_)
            | Entry::Password(..)
            | Entry::Shared(..)
            | Entry::Container(..)
            | Entry::WantedLabels(_)
            | Entry::Trust(_)
            | Entry::Record(..)
            | Entry::Ingress(_)
            | Entry::Reused(..)
            | Entry::Gateway(..) => {
                self.events.push_back(Event::Published(peer, entry));
            }
        }
    }

    fn on_withdrawn(&mut self, peer: PeerName, entry: Entry, now: Instant) {
        match entry {
            Entry::Peer(_) => {
                self.absent.handle_withdrawal(peer, self.router.routes(), now);
                self.links.remove_info(peer);
            }
            Entry::Link(to, _) => self.links.remove(peer, to),
            Entry::Ring(pool, _) => {
                if let Ok(pool) = pool.parse() {
                    self.ipam.handle_digest_gone(peer, pool);
                }
            }
            Entry::Name { fqdn, container, addr, .. } => self.names.unset(peer, &fqdn, &container, addr),
            Entry::Mac(network, mac, _) => {
                let context = ClaimContext { router: &self.router, ipam: &self.ipam, us: self.settings.name };
                self.macs.withdraw((network, mac), Location::Peer(peer), &context, &mut self.events, now);
            }
            Entry::Groups(_) => {
                self.groups.remove(&peer);
                self.changes.forwarding += 1;
            }
            Entry::RelayKeys(_) => self.on_relay_keys(peer, None),
            Entry::Certificate(_) => self.router.handle_certificate(peer, None),
            Entry::Network(_)
            | Entry::FastNetwork(_)
            | Entry::Grant(_)
            | Entry::Password(..)
            | Entry::Shared(..)
            | Entry::Container(..)
            | Entry::WantedLabels(_)
            | Entry::Trust(_)
            | Entry::Record(..)
            | Entry::Ingress(_)
            | Entry::Reused(..)
            | Entry::Gateway(..) => {
                self.events.push_back(Event::Withdrawn(peer, entry));
            }
        }
    }

    /// Handles a peer that has appeared in gossip; its entries follow.
    fn on_live(&mut self, peer: PeerName, now: Instant) {
        if self.runs.confirm(peer) {
            self.forget(peer, now);
        } else {
            info!(%peer, "a peer appeared");
        }
    }

    /// Forgets a peer that is gone, and all that it published.
    pub(crate) fn on_dead(&mut self, peer: PeerName, now: Instant) {
        info!(%peer, "a peer is gone");
        self.links.remove_info(peer);
        self.forget(peer, now);
        self.router.handle_peer_gone(peer, now);
    }

    /// Forgets the connections and containers that a peer published.
    fn forget(&mut self, peer: PeerName, now: Instant) {
        self.links.forget(peer);
        self.groups.remove(&peer);
        self.router.handle_certificate(peer, None);
        self.on_relay_keys(peer, None);
        self.names.forget(peer);
        let context = ClaimContext { router: &self.router, ipam: &self.ipam, us: self.settings.name };
        self.macs.forget_peer(peer, &context, &mut self.events, now);
        self.events.push_back(Event::Forget(peer));
    }

    fn on_relay_keys(&mut self, peer: PeerName, keys: Option<RelayKeys>) {
        self.changes.forwarding += 1;
        self.router.handle_relay_keys(peer, keys.map(|RelayKeys { keys }| PeerKeys { keys }));
    }

    /// Turns all that gossip has received into events now, so that nothing older follows them.
    pub(crate) fn flush_gossip(&mut self, now: Instant) {
        self.gossip.flush(now);
        while let Some(event) = self.gossip.poll_event() {
            self.on_gossip(event, now);
        }
    }

    /// Listens to a muted neighbour again, and asks for the gossip that was dropped meanwhile.
    pub(crate) fn unmute(&mut self, peer: PeerName, now: Instant) {
        if self.router.unmute(peer) {
            self.gossip.handle_connected(peer);
            self.set_neighbours(now);
        }
    }

    /// Forgets the address rings and what other peers have published, and fetches both from the neighbours again.
    /// Frames keep flowing where they do.
    pub(crate) fn start_over(&mut self, now: Instant) {
        for neighbour in self.router.connected() {
            self.raise_barrier(neighbour);
        }
        self.ipam.forget_rings(now);
        self.restart_gossip(self.settings.generation, now);
    }

    /// Restarts gossip, as a router restart would, with a run newer than `above`.
    pub(crate) fn restart_gossip(&mut self, above: u64, now: Instant) {
        let generation = above.max(self.settings.generation).saturating_add(1);
        self.settings.generation = generation;
        match start_gossip(&self.settings, &self.published, &self.names, &self.macs, now) {
            Ok(gossip) => self.gossip = gossip,
            Err(error) => {
                error!(%error, "gossip cannot be restarted");
                return;
            }
        }
        self.gossip.set_max_generation(self.runs.latest);
        if let Some(member) = &self.member {
            self.gossip.set_member(member.clone(), now);
        }
        self.runs.handle_renewed(self.links.info().keys().copied().collect(), now);
        self.links.unpublish();
        self.set_neighbours(now);
        self.publish_links(now);
        let rings: Vec<_> = self.ipam.iter().map(|allocator| (allocator.pool(), allocator.digest())).collect();
        for (pool, digest) in rings {
            self.announce_ring(pool, digest, now);
        }
    }
}
