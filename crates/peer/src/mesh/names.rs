//! Container names: publishes ours and imports those of other peers.

use std::net::IpAddr;
use std::time::Instant;

use tracing::debug;
use weft_dns::{AddError, Filter, Name, NameTable, Record};
use weft_gossip::Entry;
use weft_wire::PeerName;

use super::{Mesh, Trouble};

/// The gossip entry for a name.
pub(crate) fn entry(record: &Record, names: &NameTable) -> Entry {
    Entry::Name {
        fqdn: record.name.to_string(),
        container: record.container.clone(),
        addr: record.addr,
        primary: names.is_primary(record),
    }
}

impl Mesh {
    /// Gives a container of this host a name.
    ///
    /// # Errors
    /// There are too many names already.
    pub(crate) fn add_name(&mut self, name: Name, container: &str, addr: IpAddr, now: Instant) -> Result<(), AddError> {
        if let Some(record) = self.names.add_own(name, container, addr)? {
            self.gossip_entry(&entry(&record, &self.names), now);
            self.own_names_changed();
        }
        Ok(())
    }

    /// Removes the matching names of local containers and returns how many there were.
    pub(crate) fn remove_names(&mut self, filter: &Filter, now: Instant) -> usize {
        let removed = self.names.remove_own(filter);
        for record in &removed {
            self.gossip.withdraw(&entry(record, &self.names).topic(), now);
        }
        if !removed.is_empty() {
            self.own_names_changed();
        }
        removed.len()
    }

    /// Removes all names of a local container.
    pub(crate) fn remove_names_of(&mut self, container: &str, now: Instant) {
        let filter = Filter { container: Some(container.to_owned()), ..Filter::default() };
        self.remove_names(&filter, now);
    }

    fn own_names_changed(&mut self) {
        self.changes.names += 1;
        self.changes.own_names += 1;
    }

    pub(crate) fn on_name(&mut self, origin: PeerName, fqdn: &str, container: String, addr: IpAddr, primary: bool) {
        let Some(name) = self.name_in_domain(origin, fqdn) else {
            return;
        };
        let record = Record { name, container, origin, addr };
        match self.names.set(record.clone()) {
            Ok(is_new) => {
                self.changes.names += u64::from(is_new | self.names.set_primary(&record, primary));
            }
            Err(error) => self.events.push_back(Trouble::from(error).into()),
        }
    }

    pub(crate) fn on_name_gone(&mut self, origin: PeerName, fqdn: &str, container: &str, addr: IpAddr) {
        if let Some(name) = self.name_in_domain(origin, fqdn) {
            self.changes.names += u64::from(self.names.unset(origin, &name, container, addr));
        }
    }

    /// A name of our domain; nothing without DNS.
    fn name_in_domain(&self, origin: PeerName, fqdn: &str) -> Option<Name> {
        let name = Name::new(fqdn, self.settings.domain.as_ref()?);
        if name.is_err() {
            debug!(peer = %origin, fqdn, "a name outside our domain");
        }
        name.ok()
    }
}
