//! The names of all containers: this host's, which it publishes, and those that other peers publish.

use std::collections::BTreeMap;
use std::net::IpAddr;

use tracing::debug;
use weft_dns::{AddError, Domain, Filter, Name, NameRecord, NameTable, SetError};
use weft_gossip::{Entry, Topic};
use weft_wire::PeerName;

/// The table of names, and the counts of its changes.
#[derive(Debug)]
pub(crate) struct Names {
    table: NameTable,
    /// The domain of containers' names; none without DNS.
    domain: Option<Domain>,
    changes: u64,
    own_changes: u64,
    /// One name of each peer whose names are in another domain.
    pub(super) foreign: BTreeMap<PeerName, String>,
}

impl Names {
    pub(crate) fn new(table: NameTable, domain: Option<Domain>) -> Self {
        Self { table, domain, changes: 0, own_changes: 0, foreign: BTreeMap::new() }
    }

    pub(super) fn table(&self) -> &NameTable {
        &self.table
    }

    /// Counts the changes of all names.
    pub(super) fn changes(&self) -> u64 {
        self.changes + self.own_changes
    }

    /// Counts the changes of this host's names.
    pub(super) fn own_changes(&self) -> u64 {
        self.own_changes
    }

    /// Returns the gossip entries for all names of this host.
    pub(super) fn entries(&self) -> impl Iterator<Item = Entry> {
        self.table.own().map(|record| self.entry(record))
    }

    /// Gives a local container a name. Returns the entry to publish, unless the container has the name already.
    pub(super) fn add_own(&mut self, name: Name, container: &str, addr: IpAddr) -> Result<Option<Entry>, AddError> {
        let added = self.table.add_own(name, container, addr)?;
        self.own_changes += u64::from(added.is_some());
        Ok(added.map(|record| self.entry(&record)))
    }

    /// Removes the matching names of local containers. Returns the topics to withdraw.
    pub(super) fn remove_own(&mut self, filter: &Filter) -> Vec<Topic> {
        let removed = self.table.remove_own(filter);
        self.own_changes += u64::from(!removed.is_empty());
        removed.iter().map(|record| self.entry(record).topic()).collect()
    }

    /// Stores a name that another peer publishes.
    pub(super) fn set(
        &mut self,
        origin: PeerName,
        fqdn: &str,
        container: String,
        addr: IpAddr,
        primary: bool,
    ) -> Result<(), SetError> {
        let Some(name) = self.name_in_domain(origin, fqdn) else {
            if self.domain.as_ref().is_some_and(|domain| !fqdn.ends_with(domain.as_str())) {
                self.foreign.insert(origin, fqdn.to_owned());
            }
            return Ok(());
        };
        let record = NameRecord { name, container, origin, addr };
        let is_new = self.table.set(record.clone())?;
        let has_primary_changed = self.table.set_primary(&record, primary);
        self.changes += u64::from(is_new || has_primary_changed);
        Ok(())
    }

    /// Removes a name that another peer has withdrawn.
    pub(super) fn unset(&mut self, origin: PeerName, fqdn: &str, container: &str, addr: IpAddr) {
        if self.foreign.get(&origin).is_some_and(|name| name == fqdn) {
            self.foreign.remove(&origin);
        }
        if let Some(name) = self.name_in_domain(origin, fqdn) {
            self.changes += u64::from(self.table.unset(origin, &name, container, addr));
        }
    }

    /// Removes all names of a peer that is gone.
    pub(super) fn forget(&mut self, origin: PeerName) {
        self.foreign.remove(&origin);
        self.changes += u64::from(self.table.drop_origin(origin) > 0);
    }

    fn entry(&self, record: &NameRecord) -> Entry {
        Entry::Name {
            fqdn: record.name.to_string(),
            container: record.container.clone(),
            addr: record.addr,
            primary: self.table.is_primary(record),
        }
    }

    /// Parses a name that a peer publishes; `None` if it is outside this host's domain, or if DNS is off.
    fn name_in_domain(&self, origin: PeerName, fqdn: &str) -> Option<Name> {
        let name = Name::new(fqdn, self.domain.as_ref()?);
        if name.is_err() {
            debug!(peer = %origin, fqdn, "a published name is ignored, since it is outside this host's domain");
        }
        name.ok()
    }
}
