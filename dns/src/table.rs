//! The name table: the container names that every peer publishes.
//!
//! A peer can change or remove only its own records, and their number is capped, so no peer can alter or crowd out
//! another's names. The table is designed to be cloned after every change: a clone shares nearly all data with the
//! original (see [`Shards`]).

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use thiserror::Error;
use weft_wire::PeerName;

use crate::fixed::FixedNames;
use crate::name::Name;
use crate::shards::Shards;

/// A DNS record, which maps one name of one container to one address.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct NameRecord {
    /// The DNS name of the container.
    pub name: Name,
    /// The container that owns the name; the record is removed with it.
    pub container: String,
    /// The peer that published the record.
    pub origin: PeerName,
    /// The address that the name resolves to.
    pub addr: IpAddr,
}

/// Selects this peer's records that match every given field; the default matches all of them.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Filter {
    /// The container whose records match; `None` for any.
    pub container: Option<String>,
    /// The name whose records match; `None` for any.
    pub name: Option<Name>,
    /// The address whose records match; `None` for any.
    pub addr: Option<IpAddr>,
}

impl Filter {
    fn matches(&self, record: &NameRecord) -> bool {
        self.container.as_ref().is_none_or(|container| *container == record.container)
            && self.name.as_ref().is_none_or(|name| *name == record.name)
            && self.addr.is_none_or(|addr| addr == record.addr)
    }
}

/// The reason why a local DNS record cannot be added.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum AddError {
    /// The peer's names and the network's objects together fill what a peer may publish.
    #[error("{name} is not added: this host publishes as many names, policies and services as it can; remove some")]
    NoRoom {
        /// The name that was to be added.
        name: Name,
    },
    /// The per-peer limit is reached, so other peers would reject the record too.
    #[error(
        "{name} is not added: this peer has {limit} names already, and no peer may have more; remove some with `weft dns remove`"
    )]
    TooMany {
        /// The name that was to be added.
        name: Name,
        /// Maximum number of records per peer.
        limit: usize,
    },
}

/// The reason why a DNS record that another peer has published is rejected.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum SetError {
    /// The origin has reached the limit that keeps one peer from exhausting the others' memory.
    #[error("{name} of {origin} is ignored: that peer has {limit} names already")]
    TooMany {
        /// The name that was published.
        name: Name,
        /// The peer that published the name.
        origin: PeerName,
        /// Maximum number of records per peer.
        limit: usize,
    },
    /// The record names this peer as its origin, but only this peer may name its containers.
    #[error("{name} is ignored: it names this peer as its origin, but this peer did not publish it")]
    Ours {
        /// The name that was published.
        name: Name,
    },
}

/// The container names of all peers.
///
/// Invariant: `names` and `addresses` hold the same records; `counts` has the number of records per origin, and omits
/// origins that have none.
#[derive(Debug, Clone)]
pub struct NameTable {
    us: PeerName,
    names: Shards<Name, Entry>,
    addresses: Shards<IpAddr, Records>,
    /// The records of `addresses` whose names come first in a reverse lookup.
    primary: Shards<IpAddr, Records>,
    counts: BTreeMap<PeerName, usize>,
    fixed: Arc<FixedNames>,
    hidden: Arc<BTreeSet<NameRecord>>,
}

/// Records in ascending order, each once.
type Records = Vec<Arc<NameRecord>>;

/// The records of one name, and the number of records below it.
///
/// Invariant: an entry in the table has a record or names under it, so that it exists in the sense of
/// DNS (RFC 8020).
#[derive(Debug, Clone, Default)]
struct Entry {
    records: Records,
    /// The number of records of names under this one.
    under: usize,
}

impl NameTable {
    /// Maximum number of records per origin: far more than a host has containers, but only a few megabytes.
    pub const MAX_PER_ORIGIN: usize = 16_384;

    /// Creates an empty name table for the local peer `us`.
    pub fn new(us: PeerName) -> Self {
        Self {
            us,
            names: Shards::new(),
            addresses: Shards::new(),
            primary: Shards::new(),
            counts: BTreeMap::new(),
            fixed: Arc::default(),
            hidden: Arc::default(),
        }
    }

    /// Replaces the fixed names, such as those of services.
    pub fn set_fixed_names(&mut self, names: Arc<FixedNames>) {
        self.fixed = names;
    }

    /// Leaves these records out of lookups and of [`Self::records`].
    pub fn hide(&mut self, records: Arc<BTreeSet<NameRecord>>) {
        self.hidden = records;
    }

    /// Adds a local record. Returns it if it is new, so that it can be published. It is primary unless
    /// its address has a primary local record.
    pub fn add_own(&mut self, name: Name, container: &str, addr: IpAddr) -> Result<Option<NameRecord>, AddError> {
        let record = NameRecord { name, container: container.to_owned(), origin: self.us, addr };
        let has_primary = self.primary.find(&addr).into_iter().flatten().any(|other| other.origin == self.us);
        match self.insert(record.clone()) {
            Ok(false) => Ok(None),
            Ok(true) => {
                self.set_primary(&record, !has_primary);
                Ok(Some(record))
            }
            Err(Full) => Err(AddError::TooMany { name: record.name, limit: Self::MAX_PER_ORIGIN }),
        }
    }

    /// Sets whether a record is the primary one of its address at its origin. Returns whether that changed anything.
    pub fn set_primary(&mut self, record: &NameRecord, is_primary: bool) -> bool {
        if self.is_primary(record) == is_primary || !self.contains(record) {
            return false;
        }
        self.primary.change(&record.addr, |records| {
            if is_primary {
                insert_sorted(records, &Arc::new(record.clone()));
            } else {
                remove_sorted(records, record);
            }
            !records.is_empty()
        });
        true
    }

    /// Returns whether a record's name comes first in a reverse lookup.
    pub fn is_primary(&self, record: &NameRecord) -> bool {
        let primary = self.primary.find(&record.addr);
        primary.is_some_and(|records| search(records, record).is_ok())
    }

    /// Returns the local records, the primary ones first. Adding them in this order makes the same ones primary again.
    pub fn own_primary_first(&self) -> impl Iterator<Item = &NameRecord> {
        let (primary, others): (Vec<_>, Vec<_>) = self.own().partition(|record| self.is_primary(record));
        primary.into_iter().chain(others)
    }

    /// Removes the matching local records, and returns them so that they can be withdrawn.
    pub fn remove_own(&mut self, filter: &Filter) -> Vec<NameRecord> {
        let is_unwanted = |record: &NameRecord| record.origin == self.us && filter.matches(record);
        let found = match filter.addr {
            // Each detach names an address, and must not search the whole table.
            Some(addr) => {
                let records = self.addresses.find(&addr).into_iter().flatten();
                records.map(Arc::as_ref).filter(|record| is_unwanted(record)).collect()
            }
            None => self.records_where(is_unwanted),
        };
        self.remove_all(found.into_iter().cloned().collect())
    }

    /// Stores a record that another peer published. Returns `false` if it was already known.
    pub fn set(&mut self, record: NameRecord) -> Result<bool, SetError> {
        let name = record.name.clone();
        let origin = record.origin;
        if origin == self.us {
            return Err(SetError::Ours { name });
        }
        self.insert(record).map_err(|Full| SetError::TooMany { name, origin, limit: Self::MAX_PER_ORIGIN })
    }

    /// Removes a record that another peer withdrew. Returns `false` if it was not known. Local records are never
    /// removed.
    pub fn unset(&mut self, origin: PeerName, name: &Name, container: &str, addr: IpAddr) -> bool {
        let record = NameRecord { name: name.clone(), container: container.to_owned(), origin, addr };
        origin != self.us && self.remove(&record)
    }

    /// Removes all records of a peer that is gone, and returns how many there were. Local records are never removed.
    pub fn drop_origin(&mut self, origin: PeerName) -> usize {
        if origin == self.us || !self.counts.contains_key(&origin) {
            return 0;
        }
        let found = self.records_where(|record| record.origin == origin);
        self.remove_all(found.into_iter().cloned().collect()).len()
    }

    /// Returns the records that these peers have published, the primary ones first.
    pub fn of_origins(&self, origins: &BTreeSet<PeerName>) -> Vec<&NameRecord> {
        let mut records = self.records_where(|record| origins.contains(&record.origin) && !record.name.is_unlisted());
        records.sort_by_key(|record| !self.is_primary(record));
        records
    }

    /// Returns every record that is neither hidden nor unlisted, sorted by name.
    pub fn records(&self) -> impl Iterator<Item = &NameRecord> {
        self.records_where(|record| !self.hidden.contains(record) && !record.name.is_unlisted()).into_iter()
    }

    /// Returns the records of one name that are not hidden.
    pub fn records_of(&self, name: &Name) -> impl Iterator<Item = &NameRecord> + use<'_> {
        let records = self.names.find(name).into_iter().flat_map(|entry| &entry.records);
        records.map(Arc::as_ref).filter(|record| !self.hidden.contains(record))
    }

    /// Returns the records of the names under a name, in no particular order.
    pub fn records_under(&self, parent: &Name) -> impl Iterator<Item = &NameRecord> {
        let suffix = format!(".{parent}");
        // Searching the whole table is worthwhile only if the parent exists.
        let candidates = if self.exists(parent) { Some(self.unordered()) } else { None };
        candidates.into_iter().flatten().filter(move |record| record.name.as_str().ends_with(&suffix))
    }

    /// Returns the sum of the records' FNV-1a hashes, which is equal on all peers that have the same records.
    pub fn checksum(&self) -> u64 {
        self.unordered().map(hash).fold(0, u64::wrapping_add)
    }

    /// Returns the local peer's records, sorted by name.
    pub fn own(&self) -> impl Iterator<Item = &NameRecord> {
        self.records_where(|record| record.origin == self.us).into_iter()
    }

    /// Returns all addresses of a name, each once, in ascending order. The list is empty for an unknown name.
    pub fn lookup(&self, name: &Name) -> Vec<IpAddr> {
        self.fixed.addresses_of(name).map_or_else(|| self.containers_called(name), in_order)
    }

    /// Returns the addresses of a name like [`Self::lookup`], but as if it were no fixed name.
    pub(crate) fn containers_called(&self, name: &Name) -> Vec<IpAddr> {
        in_order(self.records_of(name).map(|record| record.addr).collect())
    }

    /// Returns the names of services and of things outside.
    pub(crate) fn fixed_names(&self) -> &FixedNames {
        &self.fixed
    }

    /// Returns whether the meaning of a name depends on the client's project, because a project declares such a service.
    pub(crate) fn is_declared(&self, name: &Name) -> bool {
        !self.fixed.declared(name).is_empty()
    }

    /// Returns all names of an address, each once: its fixed name, then the primary names, then the others in order.
    pub fn reverse(&self, addr: IpAddr) -> Vec<Name> {
        let records = [&self.primary, &self.addresses].map(|by_address| by_address.find(&addr));
        let shown = records.into_iter().flatten().flatten().filter(|record| !self.hidden.contains(&***record));
        let names = self.fixed.reverse(addr).into_iter().chain(shown.map(|record| &record.name));
        let mut seen = BTreeSet::new();
        names.filter(|name| !name.is_unlisted() && seen.insert(*name)).cloned().collect()
    }

    /// Returns the names of an address that are not hidden, the unlisted ones included.
    pub(crate) fn names_at(&self, addr: IpAddr) -> impl Iterator<Item = &Name> {
        let records = self.addresses.find(&addr).into_iter().flatten();
        records.filter(|record| !self.hidden.contains(&***record)).map(|record| &record.name)
    }

    /// Returns whether a name is a fixed name, or has records, or has names under it.
    pub(crate) fn exists(&self, name: &Name) -> bool {
        self.fixed.lookup(name).is_some()
            || self.is_declared(name)
            || self.names.find(name).is_some_and(|entry| entry.under > 0)
            || self.records_of(name).next().is_some()
    }

    fn records_where(&self, wanted: impl Fn(&NameRecord) -> bool) -> Vec<&NameRecord> {
        let mut found: Vec<&NameRecord> = self.unordered().filter(|record| wanted(record)).collect();
        found.sort_unstable();
        found
    }

    /// Returns every record, hidden or not, in no particular order.
    pub fn unordered(&self) -> impl Iterator<Item = &NameRecord> {
        let records = self.names.values().flat_map(|entry| &entry.records);
        records.map(Arc::as_ref)
    }

    fn remove_all(&mut self, records: Vec<NameRecord>) -> Vec<NameRecord> {
        for record in &records {
            self.remove(record);
        }
        records
    }

    fn contains(&self, record: &NameRecord) -> bool {
        let entry = self.names.find(&record.name);
        entry.is_some_and(|entry| search(&entry.records, record).is_ok())
    }

    fn insert(&mut self, record: NameRecord) -> Result<bool, Full> {
        if self.contains(&record) {
            return Ok(false);
        }
        let count = self.counts.get(&record.origin).copied().unwrap_or(0);
        if count >= Self::MAX_PER_ORIGIN {
            return Err(Full);
        }
        self.counts.insert(record.origin, count + 1);

        let record = Arc::new(record);
        self.names.change(&record.name, |entry| {
            insert_sorted(&mut entry.records, &record);
            entry.is_used()
        });
        for parent in record.name.parents() {
            self.names.change(&parent, |entry| {
                entry.under += 1;
                entry.is_used()
            });
        }
        self.addresses.change(&record.addr, |records| {
            insert_sorted(records, &record);
            true
        });
        Ok(true)
    }

    fn remove(&mut self, record: &NameRecord) -> bool {
        if !self.contains(record) {
            return false;
        }
        self.set_primary(record, false);
        self.names.change(&record.name, |entry| {
            remove_sorted(&mut entry.records, record);
            entry.is_used()
        });
        for parent in record.name.parents() {
            self.names.change(&parent, |entry| {
                entry.under = entry.under.saturating_sub(1);
                entry.is_used()
            });
        }
        self.addresses.change(&record.addr, |records| {
            remove_sorted(records, record);
            !records.is_empty()
        });

        let count = self.counts.remove(&record.origin).unwrap_or(0);
        if count > 1 {
            self.counts.insert(record.origin, count - 1);
        }
        true
    }

    /// Asserts the invariants of the name table.
    #[cfg(test)]
    fn check(&self) {
        let mut counts = BTreeMap::new();
        let mut under: BTreeMap<Name, usize> = BTreeMap::new();
        for record in self.records() {
            *counts.entry(record.origin).or_default() += 1;
            record.name.parents().for_each(|parent| *under.entry(parent).or_default() += 1);
        }
        assert_eq!(counts, self.counts);
        assert!(self.names.values().all(Entry::is_used));
        assert!(self.names.values().all(|entry| entry.records.is_sorted_by(|a, b| a < b)));
        let all_under: usize = self.names.values().map(|entry| entry.under).sum();
        assert_eq!(all_under, under.values().sum());
        for (parent, count) in under {
            assert_eq!(self.names.find(&parent).map(|entry| entry.under), Some(count));
        }
        assert!(self.addresses.values().all(|records| !records.is_empty()));
        let mut by_address: Vec<&NameRecord> = self.addresses.values().flatten().map(|record| &**record).collect();
        by_address.sort_unstable();
        assert!(by_address.into_iter().eq(self.records()));
    }
}

impl Entry {
    fn is_used(&self) -> bool {
        !self.records.is_empty() || self.under > 0
    }
}

/// The origin has reached its record limit.
struct Full;

fn search(records: &Records, record: &NameRecord) -> Result<usize, usize> {
    records.binary_search_by(|other| (**other).cmp(record))
}

fn insert_sorted(records: &mut Records, record: &Arc<NameRecord>) {
    if let Err(at) = search(records, record) {
        records.insert(at, record.clone());
    }
}

fn remove_sorted(records: &mut Records, record: &NameRecord) {
    if let Ok(at) = search(records, record) {
        records.remove(at);
    }
}

/// Sorts addresses, and keeps each once.
fn in_order(mut addresses: Vec<IpAddr>) -> Vec<IpAddr> {
    addresses.sort_unstable();
    addresses.dedup();
    addresses
}

/// Hashes a record's name, address and origin with FNV-1a, which all peers compute alike.
fn hash(record: &NameRecord) -> u64 {
    let text = format!("{} {} {}", record.name, record.addr, record.origin);
    text.bytes().fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::Domain;

    #[test]
    fn the_first_name_of_an_address_comes_first_in_a_reverse_lookup() {
        let mut table = NameTable::new(PeerName::from_bytes([2; 6]));
        for text in ["db", "app", "store"] {
            table.add_own(name(text), "c1", addr(1)).unwrap();
        }
        let expected = ["db", "app", "store"].map(name);
        assert_eq!(table.reverse(addr(1)), expected);
        let mut restored = NameTable::new(table.us);
        for record in table.own_primary_first() {
            restored.add_own(record.name.clone(), "c1", record.addr).unwrap();
        }
        assert_eq!(restored.reverse(addr(1)), expected);
        table.remove_own(&Filter { name: Some(name("db")), ..Filter::default() });
        assert_eq!(table.reverse(addr(1)), ["app", "store"].map(name));
    }

    #[test]
    fn a_name_resolves_to_its_addresses_on_all_peers() {
        let mut table = NameTable::new(peer(1));
        assert!(table.add_own(name("web"), "c1", addr(3)).unwrap().is_some());
        assert_eq!(table.set(record("web", "c2", 2, 1)), Ok(true));
        assert_eq!(table.set(record("web", "c3", 3, 2)), Ok(true));
        assert_eq!(table.set(record("web", "c4", 3, 2)), Ok(true));
        assert_eq!(table.lookup(&name("WEB")), [addr(1), addr(2), addr(3)]);
        assert!(table.lookup(&name("db")).is_empty());
        assert_eq!(table.reverse(addr(2)), [name("web")]);
        assert_eq!(table.own().count(), 1);
        assert_eq!(table.records().count(), 4);
    }

    #[test]
    fn adding_a_record_twice_reports_it_as_new_once() {
        let mut table = NameTable::new(peer(1));
        let first = table.add_own(name("web"), "c1", addr(1)).unwrap();
        assert_eq!(first, Some(record("web", "c1", 1, 1)));
        assert_eq!(table.add_own(name("web"), "c1", addr(1)), Ok(None));
        assert_eq!(table.set(record("db", "c2", 2, 2)), Ok(true));
        assert_eq!(table.set(record("db", "c2", 2, 2)), Ok(false));
    }

    #[test]
    fn own_records_are_removed_by_any_mix_of_container_name_and_address() {
        let mut table = NameTable::new(peer(1));
        for (text, container, last) in [("web", "c1", 1), ("web", "c2", 2), ("db", "c1", 1), ("db", "c1", 3)] {
            table.add_own(name(text), container, addr(last)).unwrap();
        }
        table.set(record("web", "c1", 2, 1)).unwrap();
        let both = Filter { container: Some("c1".into()), addr: Some(addr(1)), name: None };
        let removed = table.remove_own(&both);
        assert_eq!(removed, [record("db", "c1", 1, 1), record("web", "c1", 1, 1)]);
        assert_eq!(table.lookup(&name("web")), [addr(1), addr(2)], "the other peer's record stays");
        let named = Filter { name: Some(name("DB.weft.local")), ..Filter::default() };
        assert_eq!(table.remove_own(&named), [record("db", "c1", 1, 3)]);
        assert_eq!(table.remove_own(&Filter::default()).len(), 1);
        assert_eq!(table.own().count(), 0);
        table.check();
    }

    #[test]
    fn an_address_keeps_its_name_while_one_container_still_has_both() {
        let mut table = NameTable::new(peer(1));
        table.set(record("web", "c1", 2, 1)).unwrap();
        table.set(record("web", "c2", 2, 1)).unwrap();
        assert!(table.unset(peer(2), &name("web"), "c1", addr(1)));
        assert_eq!(table.reverse(addr(1)), [name("web")]);
        assert!(table.unset(peer(2), &name("web"), "c2", addr(1)));
        assert!(!table.unset(peer(2), &name("web"), "c2", addr(1)));
        assert!(table.reverse(addr(1)).is_empty());
    }

    #[test]
    fn dropping_a_peer_removes_its_records_and_no_peer_can_change_local_ones() {
        let mut table = NameTable::new(peer(1));
        table.add_own(name("web"), "c1", addr(1)).unwrap();
        table.set(record("web", "c2", 2, 2)).unwrap();
        table.set(record("db", "c2", 2, 3)).unwrap();
        assert_eq!(table.drop_origin(peer(2)), 2);
        assert_eq!(table.drop_origin(peer(2)), 0);
        assert_eq!(table.drop_origin(peer(1)), 0);
        assert!(!table.unset(peer(1), &name("web"), "c1", addr(1)));
        assert_eq!(table.set(record("x", "c1", 1, 9)), Err(SetError::Ours { name: name("x") }));
        assert_eq!(table.records().cloned().collect::<Vec<_>>(), [record("web", "c1", 1, 1)]);
    }

    #[test]
    fn the_record_limit_applies_to_each_peer_separately() {
        let mut table = NameTable::new(peer(1));
        for n in 0..NameTable::MAX_PER_ORIGIN {
            table.set(record(&format!("n{n}"), "c", 2, 1)).unwrap();
        }
        let over = table.set(record("over", "c", 2, 1)).unwrap_err();
        assert!(matches!(over, SetError::TooMany { limit: 16_384, .. }), "{over}");
        assert_eq!(table.set(record("n7", "c", 2, 1)), Ok(false), "a known record is no error at the limit");
        assert_eq!(table.set(record("over", "c", 3, 1)), Ok(true));
        assert!(table.add_own(name("mine"), "c", addr(1)).unwrap().is_some());
    }

    #[test]
    fn a_clone_of_the_name_table_is_unaffected_by_later_changes() {
        let mut table = NameTable::new(peer(1));
        table.set(record("web", "c", 2, 1)).unwrap();
        let copy = table.clone();
        table.set(record("web", "c", 2, 2)).unwrap();
        table.add_own(name("db"), "c", addr(3)).unwrap();
        assert_eq!(copy.lookup(&name("web")), [addr(1)]);
        assert_eq!(copy.records().count(), 1);
    }

    #[test]
    fn a_parent_of_names_exists_without_an_address() {
        let mut table = NameTable::new(peer(1));
        table.set(record("a.sub.weft.local", "c", 2, 1)).unwrap();
        table.set(record("b", "c", 3, 1)).unwrap();
        assert!(table.exists(&name("sub")) && table.lookup(&name("sub")).is_empty());
        assert!(!table.exists(&name("su")) && !table.exists(&name("x.b.weft.local")));
        table.set(record("sub", "c", 2, 2)).unwrap();
        assert!(table.unset(peer(2), &name("a.sub.weft.local"), "c", addr(1)));
        assert!(table.exists(&name("sub")));
        assert!(table.unset(peer(2), &name("sub"), "c", addr(2)));
        assert!(!table.exists(&name("sub")));
    }

    #[derive(Debug, Clone)]
    enum Step {
        Set(NameRecord),
        Unset(NameRecord),
        Drop(PeerName),
        RemoveOwn(Filter),
    }

    proptest! {
        #[test]
        fn the_name_table_agrees_with_a_plain_set_of_records(steps in prop::collection::vec(step(), 0..60)) {
            let mut table = NameTable::new(peer(0));
            let mut model: BTreeSet<NameRecord> = BTreeSet::new();
            for step in steps {
                match step {
                    Step::Set(r) if r.origin == peer(0) => {
                        let added = table.add_own(r.name.clone(), &r.container, r.addr).unwrap();
                        prop_assert_eq!(added.is_some(), model.insert(r));
                    }
                    Step::Set(r) => prop_assert_eq!(table.set(r.clone()).unwrap(), model.insert(r)),
                    Step::Unset(r) => {
                        let known = r.origin != peer(0) && model.remove(&r);
                        prop_assert_eq!(table.unset(r.origin, &r.name, &r.container, r.addr), known);
                    }
                    Step::Drop(origin) => {
                        table.drop_origin(origin);
                        model.retain(|r| r.origin != origin || origin == peer(0));
                    }
                    Step::RemoveOwn(filter) => {
                        let removed = table.remove_own(&filter);
                        prop_assert!(removed.iter().all(|r| model.remove(r)));
                        prop_assert!(!model.iter().any(|r| r.origin == peer(0) && filter.matches(r)));
                    }
                }
                table.check();
                prop_assert!(table.records().eq(model.iter()));
            }
        }
    }

    fn step() -> impl Strategy<Value = Step> {
        let text = prop::sample::select(vec!["a", "b", "x.a.weft.local"]);
        let records = (text, "[cd]", 0_u8..3, 0_u8..3)
            .prop_map(|(text, container, origin, last)| record(text, &container, origin, last));
        (records, 0..4, any::<[bool; 3]>()).prop_map(|(record, kind, [by_container, by_name, by_addr])| match kind {
            0 => Step::Set(record),
            1 => Step::Unset(record),
            2 => Step::Drop(record.origin),
            _ => Step::RemoveOwn(Filter {
                container: by_container.then_some(record.container),
                name: by_name.then_some(record.name),
                addr: by_addr.then_some(record.addr),
            }),
        })
    }

    fn record(text: &str, container: &str, origin: u8, last: u8) -> NameRecord {
        NameRecord { name: name(text), container: container.into(), origin: peer(origin), addr: addr(last) }
    }

    fn name(text: &str) -> Name {
        Name::new(text, &"weft.local".parse::<Domain>().unwrap()).unwrap()
    }

    fn peer(last: u8) -> PeerName {
        PeerName::from_bytes([2, 0, 0, 0, 0, last])
    }

    fn addr(last: u8) -> IpAddr {
        [10, 32, 0, last].into()
    }
}
