//! The MAC table, and the publishing of this host's MACs.
//!
//! ```text
//!   frames seen ───────────────┐                        ┌──▶ Event::Place: the host's bridge
//!   peers' entries ─┬─▶ claims ┴─▶ table ─▶ Macs::place ┤
//!   registrations ──┘                                   └──▶ local MACs ─▶ gossip
//! ```
//!
//! Invariant: every move of a MAC in the table goes through `Macs::place`, so that the host, the data plane and other
//! peers stay in sync.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::time::Instant;

use tracing::{debug, info};
use weft_gossip::{Binding, Entry};
use weft_ipam::Pools;
use weft_router::Router;
use weft_router::frames::macs::bindings::Bindings;
use weft_router::frames::macs::claims::{self, Claims, Grant};
use weft_router::frames::macs::local::{Full, LocalMacs};
use weft_router::frames::macs::owners::{Owners, Rights};
use weft_router::frames::macs::table::{Kind, Learned, Location, MacTable};
use weft_wire::PeerName;

use super::{Event, Trouble};

pub use weft_router::frames::macs::local::Key;

/// All MAC state.
#[derive(Debug, Default)]
pub struct Macs {
    claims: Claims,
    table: MacTable,
    bindings: Bindings,
    pub(crate) local: LocalMacs,
    changes: u64,
    /// How often the claims may have got other owners.
    rulings: u64,
}

/// The routes and rings by which claims are judged.
pub(super) struct Witness<'a> {
    pub(super) router: &'a Router,
    pub(super) ipam: &'a Pools,
    pub(super) us: PeerName,
}

impl claims::Witness for Witness<'_> {
    fn is_reachable(&self, host: PeerName) -> bool {
        self.router.routes().control.contains_key(&host)
    }

    fn allocator_of(&self, addr: IpAddr) -> Option<Location> {
        let host = self.ipam.iter().find_map(|pool| pool.owner_of(addr.into()))?;
        Some(if host == self.us { Location::Local } else { Location::Peer(host) })
    }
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

    /// Which host may use which address.
    pub fn owners(&self) -> &Owners {
        self.claims.owners()
    }

    /// The registrations of all hosts.
    pub(crate) fn claims(&self) -> &Claims {
        &self.claims
    }

    /// Counts the changes of [`Self::owners`].
    pub(super) fn rulings(&self) -> u64 {
        self.rulings
    }

    /// All gossip entries for this host's MACs.
    pub(crate) fn entries(&self) -> Vec<Entry> {
        let published = self.local.published();
        let entry = |(key, kind, addresses): (Key, Kind, &[_])| entry(key, kind, addresses);
        published.map(entry).collect()
    }

    /// Counts the changes of the table and of the bindings.
    pub(super) fn changes(&self) -> u64 {
        self.changes + self.rulings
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
        witness: &Witness<'_>,
        events: &mut VecDeque<Event>,
        now: Instant,
    ) -> Result<(), Full> {
        self.local.register(key, addresses.clone())?;
        self.claim(key, Location::Local, &addresses, witness, events, now);
        Ok(())
    }

    /// Unregisters the MAC of a local container.
    pub(super) fn unregister(&mut self, key: Key, witness: &Witness<'_>, events: &mut VecDeque<Event>, now: Instant) {
        self.local.forget(key);
        self.withdraw(key, Location::Local, witness, events, now);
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
        witness: &Witness<'_>,
        events: &mut VecDeque<Event>,
        now: Instant,
    ) {
        let at = Location::Peer(peer);
        if binding.registered {
            return self.claim(key, at, &binding.addresses, witness, events, now);
        }
        let grants = self.claims.remove(key, at, witness);
        self.apply(grants, events, now);
        self.enter(key, at, Kind::Learned, &[], events, now);
    }

    /// A peer is gone, and with it the MACs behind it.
    pub(super) fn forget_peer(
        &mut self,
        peer: PeerName,
        witness: &Witness<'_>,
        events: &mut VecDeque<Event>,
        now: Instant,
    ) {
        for key in self.claims.keys_of(Location::Peer(peer)) {
            self.withdraw(key, Location::Peer(peer), witness, events, now);
        }
        for (network, mac, _) in self.table.remove_peer(peer) {
            self.place((network, mac), events, now);
        }
    }

    /// Judges all claims by new `rights`, or else the contested ones by what the witness says now.
    pub(super) fn review_claims(
        &mut self,
        rights: Option<Rights>,
        witness: &Witness<'_>,
        events: &mut VecDeque<Event>,
        now: Instant,
    ) {
        let grants = match rights {
            Some(rights) => self.claims.set_rights(rights, witness),
            None => self.claims.review(witness),
        };
        if let Some(grants) = grants {
            self.rulings += 1;
            self.apply(grants, events, now);
        }
    }

    /// Expires MACs that have not been seen for a long time.
    pub(super) fn expire(&mut self, events: &mut VecDeque<Event>, now: Instant) {
        for (network, mac, _) in self.table.age_out(now) {
            self.place((network, mac), events, now);
        }
    }

    /// A MAC is no longer at this location.
    pub(super) fn withdraw(
        &mut self,
        key: Key,
        at: Location,
        witness: &Witness<'_>,
        events: &mut VecDeque<Event>,
        now: Instant,
    ) {
        let grants = self.claims.remove(key, at, witness);
        if grants.is_empty() {
            self.leave(key, at, events, now);
        }
        self.apply(grants, events, now);
    }

    /// A host registers a MAC with these addresses.
    fn claim(
        &mut self,
        key: Key,
        at: Location,
        addresses: &[IpAddr],
        witness: &Witness<'_>,
        events: &mut VecDeque<Event>,
        now: Instant,
    ) {
        self.rulings += 1;
        match self.claims.set(key, at, addresses, witness) {
            Some(grants) => self.apply(grants, events, now),
            None => events.push_back(Trouble::MacTableFull.into()),
        }
    }

    fn apply(&mut self, grants: Vec<Grant>, events: &mut VecDeque<Event>, now: Instant) {
        self.rulings += u64::from(!grants.is_empty());
        for Grant { key, at, addresses, won } in grants {
            match addresses {
                Some(addresses) => self.enter(key, at, Kind::Registered, &addresses, events, now),
                None => self.leave(key, at, events, now),
            }
            events.extend(won.into_iter().map(|addr| Event::Moved(key, addr)));
        }
    }

    /// Enters a claim that counts in the table and the bindings.
    fn enter(
        &mut self,
        key: Key,
        at: Location,
        kind: Kind,
        addresses: &[IpAddr],
        events: &mut VecDeque<Event>,
        now: Instant,
    ) {
        let (network, mac) = key;
        let was_registered = self.table.is_registered(network, mac);
        let claimed = self.table.claim(network, mac, at, kind, now);
        self.follow(key, claimed, events, now);
        if claimed == Learned::Known && kind == Kind::Registered && !was_registered && at != Location::Local {
            // The MAC has not moved, but from now on learning cannot move it.
            self.place(key, events, now);
        }
        let left_out = self.bindings.bind(network, mac, at, addresses);
        if left_out > 0 {
            debug!(?at, %mac, left_out, "addresses of a MAC are ignored: ARP requests for them are forwarded");
        }
        self.changes += 1;
    }

    /// Takes a claim out of the table and the bindings.
    fn leave(&mut self, key: Key, at: Location, events: &mut VecDeque<Event>, now: Instant) {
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
