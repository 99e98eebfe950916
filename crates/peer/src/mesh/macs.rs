//! The MAC table, and the publishing of this host's MACs.
//!
//! ```text
//!   frames seen ────┐                       ┌──▶ Event::Place: the host's bridge
//!   peers' entries ─┼─▶ table ─▶ Peer::place┤
//!   registrations ──┘                       └──▶ local MACs ─▶ gossip
//! ```
//!
//! Invariant: every move of a MAC in the table goes through `Macs::place`, so that the host, the data plane and other
//! peers stay in sync.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::time::Instant;

use tracing::{debug, info};
use weft_gossip::{Binding, Entry};
use weft_router::frames::macs::bindings::Bindings;
use weft_router::frames::macs::local::{Full, LocalMacs};
use weft_router::frames::macs::table::{Kind, Learned, Location, MacTable};
use weft_wire::PeerName;

use super::{Event, Trouble};

pub use weft_router::frames::macs::local::Key;

/// All MAC state.
#[derive(Debug, Default)]
pub struct Macs {
    table: MacTable,
    bindings: Bindings,
    pub(crate) local: LocalMacs,
    changes: u64,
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

    /// Counts the changes of the table and of the bindings.
    pub(super) fn changes(&self) -> u64 {
        self.changes
    }

    /// A frame came from where the table does not expect its sender.
    pub(super) fn learn(&mut self, key: Key, at: Location, events: &mut VecDeque<Event>, now: Instant) {
        let learned = self.table.learn(key.0, key.1, at, now);
        self.follow(key, learned, events, now);
    }

    /// Registers the MAC and addresses of a local container.
    ///
    /// # Errors
    /// There are too many; the container is still reachable once it has sent a frame.
    pub(super) fn register(
        &mut self,
        key: Key,
        addresses: Vec<IpAddr>,
        events: &mut VecDeque<Event>,
        now: Instant,
    ) -> Result<(), Full> {
        let ((network, mac), at) = (key, Location::Local);
        self.local.register(key, addresses.clone())?;
        let table = &mut self.table;
        let claimed = table.claim(network, mac, at, Kind::Registered, now);
        self.bindings.bind(network, mac, at, &addresses);
        self.changes += 1;
        self.follow(key, claimed, events, now);
        Ok(())
    }

    /// Unregisters the MAC of a local container.
    pub(super) fn unregister(&mut self, key: Key, events: &mut VecDeque<Event>, now: Instant) {
        self.local.forget(key);
        self.withdraw(key, Location::Local, events, now);
    }

    /// Asks for the bridge ports of the local MACs that are due.
    pub(super) fn find_ports(&mut self, events: &mut VecDeque<Event>, now: Instant) {
        if self.local.is_due(now) {
            events.push_back(Event::FindPorts(self.local.next_lookups(now)));
        }
    }

    /// A peer says that a MAC is on its host.
    pub(super) fn handle_binding(
        &mut self,
        peer: PeerName,
        key: Key,
        binding: &Binding,
        events: &mut VecDeque<Event>,
        now: Instant,
    ) {
        let ((network, mac), at) = (key, Location::Peer(peer));
        let (kind, addresses) = if binding.registered {
            (Kind::Registered, binding.addresses.as_slice())
        } else {
            (Kind::Learned, [].as_slice())
        };
        let was_registered = self.table.is_registered(network, mac);
        let claimed = self.table.claim(network, mac, at, kind, now);
        self.follow(key, claimed, events, now);
        if claimed == Learned::Known && kind == Kind::Registered && !was_registered {
            // The MAC has not moved, but from now on learning cannot move it.
            self.place(key, events, now);
        }
        let left_out = self.bindings.bind(network, mac, at, addresses);
        if left_out > 0 {
            debug!(%peer, %mac, left_out, "addresses of a MAC are ignored: ARP requests for them are forwarded");
        }
        self.changes += 1;
    }

    /// A peer is gone, and with it the MACs behind it.
    pub(super) fn forget_peer(&mut self, peer: PeerName, events: &mut VecDeque<Event>, now: Instant) {
        self.changes += u64::from(self.bindings.remove_peer(peer));
        for (network, mac, _) in self.table.remove_peer(peer) {
            self.place((network, mac), events, now);
        }
    }

    /// Expires MACs that have not been seen for a long time.
    pub(super) fn expire(&mut self, events: &mut VecDeque<Event>, now: Instant) {
        for (network, mac, _) in self.table.age_out(now) {
            self.place((network, mac), events, now);
        }
    }

    /// A MAC is no longer at this location.
    pub(super) fn withdraw(&mut self, key: Key, at: Location, events: &mut VecDeque<Event>, now: Instant) {
        let (network, mac) = key;
        self.bindings.unbind(network, mac, at);
        self.changes += 1;
        if self.table.withdraw(network, mac, at).is_some() {
            self.place(key, events, now);
        }
    }

    /// Propagates the table's response to a sighting or a claim.
    fn follow(&mut self, key: Key, learned: Learned, events: &mut VecDeque<Event>, now: Instant) {
        let at = self.table.lookup(key.0, key.1);
        match learned {
            Learned::Known | Learned::Kept { .. } | Learned::Group => return,
            Learned::Full => return events.push_back(Trouble::MacTableFull.into()),
            Learned::New => debug!(mac = %key.1, ?at, "learned"),
            Learned::Moved { from } => info!(mac = %key.1, ?at, ?from, "moved"),
        }
        self.place(key, events, now);
    }

    /// Propagates the move or removal of a MAC.
    fn place(&mut self, key: Key, events: &mut VecDeque<Event>, now: Instant) {
        self.changes += 1;
        let at = self.table.lookup(key.0, key.1);
        self.local.handle_placed(key, at, now);
        events.push_back(Event::Place(key));
    }
}

/// The gossip entry for a MAC of this host.
pub(super) fn entry((network, mac): Key, kind: Kind, addresses: &[IpAddr]) -> Entry {
    let binding = Binding { registered: kind == Kind::Registered, addresses: addresses.to_vec() };
    Entry::Mac(network, mac, binding)
}
