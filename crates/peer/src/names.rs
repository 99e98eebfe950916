//! Container names: publishes ours and imports those of other peers.

use std::net::IpAddr;
use std::time::Instant;

use tracing::debug;
use weft_dns::{AddError, Filter, Name, Record};
use weft_gossip::Entry;
use weft_wire::PeerName;

use crate::{Effect, Peer, Trouble};

/// The gossip entry for a name.
pub(crate) fn entry(record: &Record) -> Entry {
    Entry::Name {
        fqdn: record.name.to_string(),
        container: record.container.clone(),
        addr: record.addr,
    }
}

impl Peer {
    /// Gives a container of this host a name.
    ///
    /// # Errors
    /// There are too many names already.
    pub fn add_name(
        &mut self,
        name: Name,
        container: &str,
        addr: IpAddr,
        now: Instant,
    ) -> Result<(), AddError> {
        if let Some(record) = self.names.add_own(name, container, addr)? {
            self.tell(&entry(&record), now);
            self.keep_names();
        }
        Ok(())
    }

    /// Removes the matching names of local containers and returns how many there were.
    pub fn remove_names(&mut self, filter: &Filter, now: Instant) -> usize {
        let removed = self.names.remove_own(filter);
        for record in &removed {
            self.gossip.withdraw(&entry(record).topic(), now);
        }
        if !removed.is_empty() {
            self.keep_names();
        }
        removed.len()
    }

    fn keep_names(&mut self) {
        self.are_names_new = true;
        self.effects.push_back(Effect::KeepNames);
    }

    pub(crate) fn on_name(
        &mut self,
        origin: PeerName,
        fqdn: &str,
        container: String,
        addr: IpAddr,
    ) {
        let Some(name) = self.name(origin, fqdn) else {
            return;
        };
        let record = Record {
            name,
            container,
            origin,
            addr,
        };
        match self.names.set(record) {
            Ok(is_new) => self.are_names_new |= is_new,
            Err(error) => self.effects.push_back(Trouble::from(error).into()),
        }
    }

    pub(crate) fn on_name_gone(
        &mut self,
        origin: PeerName,
        fqdn: &str,
        container: &str,
        addr: IpAddr,
    ) {
        if let Some(name) = self.name(origin, fqdn) {
            self.are_names_new |= self.names.unset(origin, &name, container, addr);
        }
    }

    /// A name of our domain; nothing without DNS.
    fn name(&self, origin: PeerName, fqdn: &str) -> Option<Name> {
        let name = Name::new(fqdn, self.settings.domain.as_ref()?);
        if name.is_err() {
            debug!(peer = %origin, fqdn, "a name outside our domain");
        }
        name.ok()
    }
}
