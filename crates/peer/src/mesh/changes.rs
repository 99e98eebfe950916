//! Handles gossip events: changes from other peers, and messages to send to them.

use std::time::Instant;

use tracing::{debug, info};
use weft_gossip::{Change, Entry, Event as GossipEvent};
use weft_router::frames::macs::table::Location;
use weft_wire::PeerName;

use super::{Event, Mesh};

impl Mesh {
    pub(crate) fn on_gossip(&mut self, event: GossipEvent, now: Instant) {
        match event {
            GossipEvent::Send { to, bytes } => {
                if let Err(error) = self.router.send_gossip(to, bytes, now) {
                    debug!(peer = %to, %error, "gossip not sent; the next anti-entropy round will repair this");
                }
            }
            GossipEvent::Change(change) => self.on_change(change, now),
            GossipEvent::CaughtUp { peer } => self.on_caught_up(peer),
        }
    }

    fn on_change(&mut self, change: Change, now: Instant) {
        match change {
            Change::Published { peer, entry } => self.on_published(peer, entry, now),
            Change::Withdrawn { peer, entry } => self.on_withdrawn(peer, entry, now),
            Change::Live { peer } => self.on_live(peer, now),
            Change::Dead { peer } => self.on_dead(peer, now),
            Change::Duplicate { generation, info } => self.on_duplicate(generation, &info, now),
            Change::Outrun { generation } => self.on_outrun(generation, now),
        }
    }

    fn on_published(&mut self, peer: PeerName, entry: Entry, now: Instant) {
        match entry {
            Entry::Peer(info) => self.links.set_info(peer, info),
            Entry::Link(to, link) => self.links.set(peer, to, link),
            Entry::Ring(pool, digest) => {
                if let (Ok(pool), Ok(digest)) = (pool.parse(), digest.parse()) {
                    self.ipam.handle_digest(peer, pool, digest, now);
                }
            }
            Entry::Name { fqdn, container, addr, primary } => self.on_name(peer, &fqdn, container, addr, primary),
            Entry::Mac(network, mac, binding) => {
                self.on_binding(peer, (network, mac), &binding, now);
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
            | Entry::Password(..)
            | Entry::Shared(..)
            | Entry::Container(..)
            | Entry::WantedLabels(_)
            | Entry::Carrier(..) => {
                self.events.push_back(Event::Published(peer, entry));
            }
        }
    }

    fn on_withdrawn(&mut self, peer: PeerName, entry: Entry, now: Instant) {
        match entry {
            Entry::Peer(_) => {
                self.note_withdrawal(peer, now);
                self.links.remove_info(peer);
            }
            Entry::Link(to, _) => self.links.remove(peer, to),
            Entry::Ring(pool, _) => {
                if let Ok(pool) = pool.parse() {
                    self.ipam.handle_digest_gone(peer, pool);
                }
            }
            Entry::Name { fqdn, container, addr, .. } => self.on_name_gone(peer, &fqdn, &container, addr),
            Entry::Mac(network, mac, _) => self.withdraw_mac((network, mac), Location::Peer(peer), now),
            Entry::RelayKeys(_) => self.on_relay_keys(peer, None),
            Entry::Certificate(_) => self.router.handle_certificate(peer, None),
            Entry::Network(_)
            | Entry::Grant(_)
            | Entry::Password(..)
            | Entry::Shared(..)
            | Entry::Container(..)
            | Entry::WantedLabels(_)
            | Entry::Carrier(..) => {
                self.events.push_back(Event::Withdrawn(peer, entry));
            }
        }
    }

    /// A peer has appeared; its entries follow.
    fn on_live(&mut self, peer: PeerName, now: Instant) {
        if self.runs.confirm(peer) {
            self.forget(peer, now);
        } else {
            info!(%peer, "a peer appeared");
        }
    }

    /// A peer is gone.
    pub(crate) fn on_dead(&mut self, peer: PeerName, now: Instant) {
        info!(%peer, "a peer is gone");
        self.links.remove_info(peer);
        self.forget(peer, now);
        self.router.handle_peer_gone(peer, now);
    }

    /// Forgets the connections and containers that a peer published.
    fn forget(&mut self, peer: PeerName, now: Instant) {
        self.links.forget(peer);
        self.router.handle_certificate(peer, None);
        self.on_relay_keys(peer, None);
        self.changes.names += u64::from(self.names.drop_origin(peer) > 0);
        self.forget_macs_of(peer, now);
        self.events.push_back(Event::Forget(peer));
    }
}
