//! The MAC table, and the publishing of this host's MACs.
//!
//! ```text
//!   frames seen ───────────────┐                            ┌──▶ an event: the host's bridge
//!   peers' entries ─┬─▶ claims ┴─▶ table ─▶ propagate_move ─┤
//!   registrations ──┘                                       └──▶ local MACs ─▶ gossip
//! ```
//!
//! Invariant: every move of a MAC in the table goes through `Macs::propagate_move`, so that the host, the data plane
//! and other peers stay in sync.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::time::Instant;

use tracing::{debug, info};
use weft_gossip::{Binding, Entry};
use weft_ipam::Pools;
use weft_router::Router;
use weft_router::frames::macs::bindings::Bindings;
use weft_router::frames::macs::claims::{self, Claims, Grant};
use weft_router::frames::macs::local::{LocalMacs, TooManyMacs};
use weft_router::frames::macs::owners::{Owners, Rights};
use weft_router::frames::macs::table::{ClaimKind, LearnOutcome, Location, MacTable};
use weft_wire::PeerName;

use super::{Event, MeshError};

pub use weft_router::frames::macs::local::Key;

/// The MAC table, with the claims of all hosts to MACs and addresses.
#[derive(Debug, Default)]
pub struct Macs {
    claims: Claims,
    table: MacTable,
    bindings: Bindings,
    pub(crate) local: LocalMacs,
    changes: u64,
    /// The number of times that MACs or addresses may have changed owners.
    owner_changes: u64,
}

/// The routes and rings by which claims are judged.
pub(super) struct ClaimContext<'a> {
    pub(super) router: &'a Router,
    pub(super) ipam: &'a Pools,
    pub(super) us: PeerName,
}

impl claims::ClaimContext for ClaimContext<'_> {
    fn is_reachable(&self, host: PeerName) -> bool {
        self.router.routes().control.contains_key(&host)
    }

    fn allocator_of(&self, addr: IpAddr) -> Option<Location> {
        let host = self.ipam.iter().find_map(|pool| pool.owner_of(addr.into()))?;
        Some(if host == self.us { Location::Local } else { Location::Peer(host) })
    }
}

impl Macs {
    /// Returns the table with the location of each MAC.
    pub fn table(&self) -> &MacTable {
        &self.table
    }

    /// Returns the IP addresses of each MAC.
    pub fn bindings(&self) -> &Bindings {
        &self.bindings
    }

    /// Returns the hosts that may use each address.
    pub fn owners(&self) -> &Owners {
        self.claims.owners()
    }

    /// Returns the MAC registrations of all hosts.
    pub(crate) fn claims(&self) -> &Claims {
        &self.claims
    }

    /// Counts the changes of [`Self::owners`].
    pub(super) fn owner_changes(&self) -> u64 {
        self.owner_changes
    }

    /// Returns the gossip entries for all MACs of this host.
    pub(crate) fn entries(&self) -> Vec<Entry> {
        self.local.published().map(|(key, kind, addresses)| entry(key, kind, addresses)).collect()
    }

    /// Returns a counter that grows with each change of the MAC table, or of the owner of a MAC or an address.
    pub(super) fn changes(&self) -> u64 {
        self.changes + self.owner_changes
    }

    /// Learns a MAC from a frame that came from where the table does not expect its sender.
    pub(super) fn learn(&mut self, key: Key, at: Location, events: &mut VecDeque<Event>, now: Instant) {
        let learned = self.table.learn(key.0, key.1, at, now);
        self.handle_learned(key, learned, events, now);
    }

    /// Registers the MAC and addresses of a local container.
    ///
    /// # Errors
    /// This host has too many MACs; the container is still reachable once it has sent a frame.
    pub(super) fn register(
        &mut self,
        key: Key,
        addresses: Vec<IpAddr>,
        context: &ClaimContext<'_>,
        events: &mut VecDeque<Event>,
        now: Instant,
    ) -> Result<(), TooManyMacs> {
        self.local.register(key, addresses.clone())?;
        self.claim(key, Location::Local, &addresses, context, events, now);
        Ok(())
    }

    /// Unregisters the MAC of a local container.
    pub(super) fn unregister(
        &mut self,
        key: Key,
        context: &ClaimContext<'_>,
        events: &mut VecDeque<Event>,
        now: Instant,
    ) {
        self.local.forget(key);
        self.withdraw(key, Location::Local, context, events, now);
    }

    /// Asks for the bridge ports of the local MACs that are due.
    pub(super) fn find_ports(&mut self, events: &mut VecDeque<Event>, now: Instant) {
        if self.local.is_due(now) {
            events.push_back(Event::FindPorts(self.local.next_lookups(now)));
        }
    }

    /// Handles a peer's entry that says that a MAC is on its host.
    pub(super) fn handle_binding(
        &mut self,
        peer: PeerName,
        key: Key,
        binding: &Binding,
        context: &ClaimContext<'_>,
        events: &mut VecDeque<Event>,
        now: Instant,
    ) {
        let at = Location::Peer(peer);
        if binding.registered {
            self.claim(key, at, &binding.addresses, context, events, now);
            return;
        }
        let grants = self.claims.remove(key, at, context);
        self.apply_grants(grants, events, now);
        self.insert_claim(key, at, ClaimKind::Learned, &[], events, now);
    }

    /// Removes all MACs of a departed peer.
    pub(super) fn forget_peer(
        &mut self,
        peer: PeerName,
        context: &ClaimContext<'_>,
        events: &mut VecDeque<Event>,
        now: Instant,
    ) {
        for key in self.claims.keys_of(Location::Peer(peer)) {
            self.withdraw(key, Location::Peer(peer), context, events, now);
        }
        for (network, mac, _) in self.table.remove_peer(peer) {
            self.propagate_move((network, mac), events, now);
        }
    }

    /// Decides all claims again by new `rights`, or without them the contested claims by the current routes and rings.
    pub(super) fn recheck_claims(
        &mut self,
        rights: Option<Rights>,
        context: &ClaimContext<'_>,
        events: &mut VecDeque<Event>,
        now: Instant,
    ) {
        let grants = match rights {
            Some(rights) => self.claims.set_rights(rights, context),
            None => self.claims.recheck_contested(context),
        };
        if let Some(grants) = grants {
            self.owner_changes += 1;
            self.apply_grants(grants, events, now);
        }
    }

    /// Expires MACs that have not been seen for a long time.
    pub(super) fn expire(&mut self, events: &mut VecDeque<Event>, now: Instant) {
        for (network, mac, _) in self.table.age_out(now) {
            self.propagate_move((network, mac), events, now);
        }
    }

    /// Removes a MAC from a location. Another host's claim to it may then win.
    pub(super) fn withdraw(
        &mut self,
        key: Key,
        at: Location,
        context: &ClaimContext<'_>,
        events: &mut VecDeque<Event>,
        now: Instant,
    ) {
        let grants = self.claims.remove(key, at, context);
        if grants.is_empty() {
            self.remove_claim(key, at, events, now);
        }
        self.apply_grants(grants, events, now);
    }

    /// Records a host's registration of a MAC with these addresses.
    fn claim(
        &mut self,
        key: Key,
        at: Location,
        addresses: &[IpAddr],
        context: &ClaimContext<'_>,
        events: &mut VecDeque<Event>,
        now: Instant,
    ) {
        self.owner_changes += 1;
        match self.claims.set(key, at, addresses, context) {
            Some(grants) => self.apply_grants(grants, events, now),
            None => events.push_back(MeshError::MacTableFull.into()),
        }
    }

    fn apply_grants(&mut self, grants: Vec<Grant>, events: &mut VecDeque<Event>, now: Instant) {
        self.owner_changes += u64::from(!grants.is_empty());
        for Grant { key, at, addresses, won } in grants {
            match addresses {
                Some(addresses) => self.insert_claim(key, at, ClaimKind::Registered, &addresses, events, now),
                None => self.remove_claim(key, at, events, now),
            }
            events.extend(won.into_iter().map(|addr| Event::AddressMoved(key, addr)));
        }
    }

    /// Enters a winning claim in the table and the bindings.
    fn insert_claim(
        &mut self,
        key: Key,
        at: Location,
        kind: ClaimKind,
        addresses: &[IpAddr],
        events: &mut VecDeque<Event>,
        now: Instant,
    ) {
        let (network, mac) = key;
        let was_registered = self.table.is_registered(network, mac);
        let claimed = self.table.claim(network, mac, at, kind, now);
        self.handle_learned(key, claimed, events, now);
        if claimed == LearnOutcome::Known && kind == ClaimKind::Registered && !was_registered && at != Location::Local {
            // The MAC has not moved, but from now on learning cannot move it.
            self.propagate_move(key, events, now);
        }
        let left_out = self.bindings.bind(network, mac, at, addresses);
        if left_out > 0 {
            debug!(?at, %mac, left_out, "addresses of a MAC are ignored: ARP requests for them are forwarded");
        }
        self.changes += 1;
    }

    /// Takes a claim out of the table and the bindings.
    fn remove_claim(&mut self, key: Key, at: Location, events: &mut VecDeque<Event>, now: Instant) {
        let (network, mac) = key;
        self.bindings.unbind(network, mac, at);
        self.changes += 1;
        if self.table.withdraw(network, mac, at).is_some() {
            self.propagate_move(key, events, now);
        }
    }

    /// Propagates the table's response to a sighting or a claim.
    fn handle_learned(&mut self, key: Key, learned: LearnOutcome, events: &mut VecDeque<Event>, now: Instant) {
        let at = self.table.lookup(key.0, key.1);
        match learned {
            LearnOutcome::Known | LearnOutcome::Kept { .. } | LearnOutcome::Group => return,
            LearnOutcome::Full => {
                events.push_back(MeshError::MacTableFull.into());
                return;
            }
            LearnOutcome::New => debug!(mac = %key.1, ?at, "learned"),
            LearnOutcome::Moved { from } => info!(mac = %key.1, ?at, ?from, "moved"),
        }
        self.propagate_move(key, events, now);
    }

    /// Propagates the move or removal of a MAC.
    fn propagate_move(&mut self, key: Key, events: &mut VecDeque<Event>, now: Instant) {
        self.changes += 1;
        let at = self.table.lookup(key.0, key.1);
        self.local.handle_location_change(key, at, now);
        events.push_back(Event::MacMoved(key));
    }
}

/// Returns the gossip entry for a MAC of this host.
pub(super) fn entry((network, mac): Key, kind: ClaimKind, addresses: &[IpAddr]) -> Entry {
    let binding = Binding { registered: kind == ClaimKind::Registered, addresses: addresses.to_vec() };
    Entry::Mac(network, mac, binding)
}
