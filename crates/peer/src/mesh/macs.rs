//! The MAC table, and the publishing of this host's MACs.
//!
//! ```text
//!   frames seen ────┐                       ┌──▶ Event::Place: the host's bridge
//!   peers' entries ─┼─▶ table ─▶ Peer::place┤
//!   registrations ──┘                       └──▶ local MACs ─▶ gossip
//! ```
//!
//! Invariant: every move of a MAC in the table goes through [`Mesh::place`], so that the host, the data plane and other
//! peers stay in sync.

use std::net::IpAddr;
use std::time::Instant;

use tracing::{debug, info};
use weft_gossip::{Binding, Entry, Topic};
use weft_router::frames::macs::bindings::Bindings;
use weft_router::frames::macs::local::{self, Full, LocalMacs, Port};
use weft_router::frames::macs::table::{Kind, Learned, Location, MacTable};
use weft_wire::PeerName;

use super::{Event, Mesh, Trouble};

pub use weft_router::frames::macs::local::Key;

/// All MAC state.
#[derive(Debug, Default)]
pub struct Macs {
    table: MacTable,
    bindings: Bindings,
    pub(crate) local: LocalMacs,
}

impl Macs {
    /// Where each MAC is.
    pub fn table(&self) -> &MacTable {
        &self.table
    }

    /// Which addresses each MAC has.
    pub fn bindings(&self) -> &Bindings {
        &self.bindings
    }

    /// All gossip entries for this host's MACs.
    pub(crate) fn entries(&self) -> Vec<Entry> {
        let published = self.local.published();
        let entry = |(key, kind, addresses): (Key, Kind, &[_])| entry(key, kind, addresses);
        published.map(entry).collect()
    }
}

impl Mesh {
    /// A frame came from where the MAC table does not expect its sender.
    ///
    /// MACs from unknown peers are not learned: the frame may be the last from a peer that just left, and nothing would
    /// remove its MACs from the table.
    pub(crate) fn handle_sighting(&mut self, (network, mac): Key, at: Location, now: Instant) {
        if at.peer().is_none_or(|peer| self.links.knows(peer)) {
            let learned = self.macs.table.learn(network, mac, at, now);
            self.follow((network, mac), learned, now);
        }
    }

    /// Registers the MAC and addresses of a local container.
    ///
    /// # Errors
    /// There are too many; the container is still reachable once it has sent a frame.
    pub(crate) fn register_mac(&mut self, key: Key, addresses: Vec<IpAddr>, now: Instant) -> Result<(), Full> {
        let ((network, mac), at) = (key, Location::Local);
        self.macs.local.register(key, addresses.clone())?;
        let table = &mut self.macs.table;
        let claimed = table.claim(network, mac, at, Kind::Registered, now);
        self.macs.bindings.bind(network, mac, at, &addresses);
        self.changes.forwarding += 1;
        self.follow(key, claimed, now);
        Ok(())
    }

    /// Unregisters the MAC of a local container.
    pub(crate) fn unregister_mac(&mut self, key: Key, now: Instant) {
        self.macs.local.forget(key);
        self.withdraw_mac(key, Location::Local, now);
    }

    /// Answers [`Event::FindPorts`] for one MAC: its port, or none if it is behind no port of a bridge.
    pub(crate) fn handle_port(&mut self, key: Key, port: Option<Port>, now: Instant) {
        self.macs.local.handle_port(key, port, now);
    }

    pub(crate) fn find_ports(&mut self, now: Instant) {
        if self.macs.local.is_due(now) {
            let keys = self.macs.local.next_lookups(now);
            self.events.push_back(Event::FindPorts(keys));
        }
    }

    /// Handles an event about this host's MACs.
    pub(crate) fn on_local_macs(&mut self, event: local::Event, now: Instant) {
        if !self.settings.mac_gossip {
            return;
        }
        match event {
            local::Event::Publish { key, kind, addresses } => self.gossip_entry(&entry(key, kind, &addresses), now),
            local::Event::Withdraw { key: (network, mac) } => self.gossip.withdraw(&Topic::Mac(network, mac), now),
        }
    }

    /// A peer says that a MAC is on its host.
    pub(crate) fn on_binding(&mut self, peer: PeerName, key: Key, binding: &Binding, now: Instant) {
        if !self.settings.mac_gossip {
            return;
        }
        let ((network, mac), at) = (key, Location::Peer(peer));
        let (kind, addresses) = if binding.registered {
            (Kind::Registered, binding.addresses.as_slice())
        } else {
            (Kind::Learned, [].as_slice())
        };
        let was_registered = self.macs.table.is_registered(network, mac);
        let claimed = self.macs.table.claim(network, mac, at, kind, now);
        self.follow(key, claimed, now);
        if claimed == Learned::Known && kind == Kind::Registered && !was_registered {
            // The MAC has not moved, but from now on learning cannot move it.
            self.place(key, now);
        }
        let left_out = self.macs.bindings.bind(network, mac, at, addresses);
        if left_out > 0 {
            debug!(%peer, %mac, left_out, "addresses of a MAC are ignored: ARP requests for them are forwarded");
        }
        self.changes.forwarding += 1;
    }

    /// A peer is gone, and with it the MACs behind it.
    pub(crate) fn forget_macs_of(&mut self, peer: PeerName, now: Instant) {
        self.changes.forwarding += u64::from(self.macs.bindings.remove_peer(peer));
        for (network, mac, _) in self.macs.table.remove_peer(peer) {
            self.place((network, mac), now);
        }
    }

    /// Expires MACs that have not been seen for a long time.
    pub(crate) fn age_macs(&mut self, now: Instant) {
        for (network, mac, _) in self.macs.table.age_out(now) {
            self.place((network, mac), now);
        }
    }

    pub(crate) fn withdraw_mac(&mut self, key: Key, at: Location, now: Instant) {
        let (network, mac) = key;
        self.macs.bindings.unbind(network, mac, at);
        self.changes.forwarding += 1;
        if self.macs.table.withdraw(network, mac, at).is_some() {
            self.place(key, now);
        }
    }

    /// Propagates the table's response to a sighting or a claim.
    fn follow(&mut self, key: Key, learned: Learned, now: Instant) {
        let at = self.macs.table.lookup(key.0, key.1);
        match learned {
            Learned::Known | Learned::Kept { .. } | Learned::Group => return,
            Learned::Full => return self.events.push_back(Trouble::MacTableFull.into()),
            Learned::New => debug!(mac = %key.1, ?at, "learned"),
            Learned::Moved { from } => info!(mac = %key.1, ?at, ?from, "moved"),
        }
        self.place(key, now);
    }

    /// Propagates the move or removal of a MAC.
    fn place(&mut self, key: Key, now: Instant) {
        self.changes.forwarding += 1;
        let at = self.macs.table.lookup(key.0, key.1);
        self.macs.local.handle_placed(key, at, now);
        self.events.push_back(Event::Place(key));
    }
}

fn entry((network, mac): Key, kind: Kind, addresses: &[IpAddr]) -> Entry {
    let binding = Binding { registered: kind == Kind::Registered, addresses: addresses.to_vec() };
    Entry::Mac(network, mac, binding)
}
