//! The records that hosts publish by gossip as JSON, in one table for each [`RecordKind`].
//!
//! A new kind needs a variant there, a type that is [`Publishable`], and an arm in `Peer::remote_records`. Gossip
//! carries the records to all hosts, so none may contain a container's labels.

use std::collections::BTreeMap;
use std::time::Instant;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tracing::error;
use weft_gossip::{Entry, MAX_ENTRIES, RecordKind, Topic};
use weft_wire::PeerName;

use crate::counted::Counted;
use crate::mesh::Mesh;

/// The content of one kind of record.
pub(crate) trait Publishable: Serialize + DeserializeOwned {
    /// The kind, which is the prefix of the records' keys.
    const KIND: RecordKind;
    /// The most records that are kept of one other host.
    const LIMIT: usize = MAX_ENTRIES;

    /// Returns whether another host may publish the record under this name.
    fn fits_name(&self, _name: &str) -> bool {
        true
    }
}

/// The records of one kind that this host and the others publish.
#[derive(Debug)]
pub(crate) struct Published<T> {
    local: BTreeMap<String, T>,
    /// The records of other hosts, by name and host. Each name has at least one.
    remote: Counted<BTreeMap<String, BTreeMap<PeerName, T>>>,
    /// The number of records that each host has in `remote`.
    counts: BTreeMap<PeerName, usize>,
}

impl<T: Publishable> Published<T> {
    /// Publishes exactly these records, by their names.
    pub(crate) fn set_local(&mut self, records: BTreeMap<String, T>, mesh: &mut Mesh, now: Instant) {
        for name in self.local.keys().filter(|name| !records.contains_key(*name)) {
            mesh.withdraw(&Topic::Record(T::KIND, name.clone()), now);
        }
        for (name, record) in &records {
            match serde_json::to_string(record) {
                Ok(json) => mesh.publish(Entry::Record(T::KIND, name.clone(), json), now),
                Err(error) => error!(%error, "the record {}/{name} cannot be published", T::KIND),
            }
        }
        self.local = records;
    }

    /// Returns the records that this host publishes.
    pub(crate) fn local(&self) -> &BTreeMap<String, T> {
        &self.local
    }

    /// Returns the records of the other hosts, sorted by name and host.
    pub(crate) fn remote(&self) -> impl Iterator<Item = (&String, PeerName, &T)> {
        self.remote.iter().flat_map(|(name, hosts)| hosts.iter().map(move |(host, record)| (name, *host, record)))
    }

    /// Returns the records that other hosts publish under a name, sorted by host.
    pub(crate) fn named(&self, name: &str) -> impl Iterator<Item = (PeerName, &T)> {
        self.remote.get(name).into_iter().flatten().map(|(host, record)| (*host, record))
    }

    /// Returns the record that another host publishes under a name.
    pub(crate) fn of_host(&self, host: PeerName, name: &str) -> Option<&T> {
        self.remote.get(name)?.get(&host)
    }

    /// Counts the changes of the other hosts' records.
    pub(crate) fn remote_changes(&self) -> u64 {
        self.remote.changes()
    }
}

impl<T> Default for Published<T> {
    fn default() -> Self {
        Self { local: BTreeMap::new(), remote: Counted::default(), counts: BTreeMap::new() }
    }
}

/// A table of any kind, into which gossip writes the records of other hosts.
pub(crate) trait RemoteRecords {
    /// Sets or removes a record of another host. A malformed record counts as none.
    fn set(&mut self, host: PeerName, name: String, json: Option<&str>);

    /// Forgets the records of a host that is gone.
    fn forget(&mut self, host: PeerName);
}

impl<T: Publishable> RemoteRecords for Published<T> {
    fn set(&mut self, host: PeerName, name: String, json: Option<&str>) {
        let count = self.counts.entry(host).or_default();
        let mut hosts = self.remote.remove(&name).unwrap_or_default();
        if hosts.remove(&host).is_some() {
            *count -= 1;
        }
        if *count < T::LIMIT
            && let Some(Ok(record)) = json.map(serde_json::from_str::<T>)
            && record.fits_name(&name)
        {
            hosts.insert(host, record);
            *count += 1;
        }
        if !hosts.is_empty() {
            self.remote.insert(name, hosts);
        }
    }

    fn forget(&mut self, host: PeerName) {
        self.counts.remove(&host);
        self.remote.retain(|_, hosts| {
            hosts.remove(&host);
            !hosts.is_empty()
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: PeerName = PeerName::from_bytes([2; 6]);
    const OTHER: PeerName = PeerName::from_bytes([4; 6]);

    impl Publishable for u8 {
        const KIND: RecordKind = RecordKind::Claim;
        const LIMIT: usize = 2;

        fn fits_name(&self, name: &str) -> bool {
            name != "unfit"
        }
    }

    #[test]
    fn each_host_has_a_limit_of_its_own_within_which_it_can_replace_records() {
        let mut table = Published::<u8>::default();
        for (host, name, json) in
            [(ONE, "a", "1"), (ONE, "b", "2"), (ONE, "c", "3"), (OTHER, "c", "4"), (ONE, "a", "5")]
        {
            table.set(host, name.to_owned(), Some(json));
        }
        assert_eq!(values(&table), [5, 2, 4]);
        table.set(ONE, "b".to_owned(), None);
        table.set(ONE, "c".to_owned(), Some("6"));
        assert_eq!(values(&table), [5, 6, 4]);
        table.forget(ONE);
        table.set(ONE, "d".to_owned(), Some("7"));
        assert_eq!(values(&table), [4, 7]);
    }

    #[test]
    fn a_malformed_or_misnamed_record_counts_as_none() {
        let mut table = Published::<u8>::default();
        for (name, json) in [("a", "1"), ("a", "{"), ("unfit", "2")] {
            table.set(ONE, name.to_owned(), Some(json));
        }
        assert!(table.remote.is_empty());
    }

    fn values(table: &Published<u8>) -> Vec<u8> {
        table.remote().map(|(_, _, value)| *value).collect()
    }
}
