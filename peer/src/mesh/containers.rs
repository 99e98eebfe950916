//! Passes the names and MACs of this host's containers to their tables, and on to gossip.

use std::net::IpAddr;
use std::time::Instant;

use weft_dns::{AddError, Filter, Name};
use weft_gossip::{MAX_ENTRIES, Topic};
use weft_router::frames::macs::local::{self, Port, TooManyMacs};
use weft_router::frames::macs::owners::Rights;
use weft_router::frames::macs::table::Location;

use super::macs::ClaimContext;
use super::{Key, Mesh, RESERVED_ENTRIES, macs};

impl Mesh {
    /// Gives a container of this host a name.
    ///
    /// # Errors
    /// There are too many names already.
    pub(crate) fn add_name(&mut self, name: Name, container: &str, addr: IpAddr, now: Instant) -> Result<(), AddError> {
        if self.gossip.own_entries() >= MAX_ENTRIES - RESERVED_ENTRIES {
            return Err(AddError::NoRoom { name });
        }
        if let Some(entry) = self.names.add_own(name, container, addr)? {
            self.gossip_entry(&entry, now);
        }
        Ok(())
    }

    /// Removes the matching names of local containers and returns how many there were.
    pub(crate) fn remove_names(&mut self, filter: &Filter, now: Instant) -> usize {
        let topics = self.names.remove_own(filter);
        for topic in &topics {
            self.gossip.withdraw(topic, now);
        }
        topics.len()
    }

    /// Registers the MAC and addresses of a local container.
    ///
    /// # Errors
    /// This host has too many MACs; the container is still reachable once it has sent a frame.
    pub(crate) fn register_mac(&mut self, key: Key, addresses: Vec<IpAddr>, now: Instant) -> Result<(), TooManyMacs> {
        let context = ClaimContext { router: &self.router, ipam: &self.ipam, us: self.settings.name };
        self.macs.register(key, addresses, &context, &mut self.events, now)
    }

    /// Unregisters the MAC of a local container.
    pub(crate) fn unregister_mac(&mut self, key: Key, now: Instant) {
        let context = ClaimContext { router: &self.router, ipam: &self.ipam, us: self.settings.name };
        self.macs.unregister(key, &context, &mut self.events, now);
    }

    /// Decides again who owns the contested MACs and addresses, after routes or rings have changed. With new `rights`,
    /// decides for all of them.
    pub(super) fn recheck_claims(&mut self, rights: Option<Rights>, now: Instant) {
        let context = ClaimContext { router: &self.router, ipam: &self.ipam, us: self.settings.name };
        self.macs.recheck_claims(rights, &context, &mut self.events, now);
    }

    /// Learns a MAC from a frame that came from where the MAC table does not expect its sender.
    ///
    /// MACs from unknown peers are not learned: the frame may be the last from a peer that just left, and nothing would
    /// remove its MACs from the table.
    pub(crate) fn handle_sighting(&mut self, key: Key, at: Location, now: Instant) {
        if at.peer().is_none_or(|peer| self.links.knows(peer)) {
            self.macs.learn(key, at, &mut self.events, now);
        }
    }

    /// Answers [`super::Event::FindPorts`] for one MAC: its port, or none if it is behind no port of a bridge.
    pub(crate) fn handle_port(&mut self, key: Key, port: Option<Port>, now: Instant) {
        self.macs.local.handle_port(key, port, now);
    }

    /// Publishes or withdraws a MAC of this host.
    pub(super) fn on_local_macs(&mut self, event: local::Event, now: Instant) {
        if !self.settings.mac_gossip {
            return;
        }
        match event {
            local::Event::Publish { key, kind, addresses } => {
                self.gossip_entry(&macs::entry(key, kind, &addresses), now)
            }
            local::Event::Withdraw { key: (network, mac) } => self.gossip.withdraw(&Topic::Mac(network, mac), now),
        }
    }
}
