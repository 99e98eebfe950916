//! Remembers which container has had each address, also across a reboot.
//!
//! Docker forgets a container's address when the container stops, while clients on other hosts may keep it for weeks.
//! The book is a file in the router's state directory. It follows Docker's list of containers, so a lost update is
//! made up for, and it reserves nothing: `choice` consults it, and the router gives its addresses out last.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use serde::{Deserialize, Serialize};
use weft_api::Cidr;
use weft_linux::system::files::{self, Durability};

use super::lock;
use crate::files::read_json;

/// The name of the book's file in the state directory. Its temporary files start with this name too.
pub const ADDRESS_BOOK_FILE: &str = "docker-addresses.json";
/// The most addresses that are remembered: more than a host has containers.
const MAX_ENTRIES: usize = 2048;

/// The last holders of this host's addresses, in the order in which they got them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct AddressBook(Vec<Entry>);

/// An address, and the container that has had it last.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Entry {
    pub(super) addr: IpAddr,
    /// The container's name. A container that replaces it under this name inherits the address.
    pub(super) name: String,
    /// The container's id, once Docker has listed it.
    pub(super) id: Option<String>,
    /// True if the container has asked for the address by number.
    pub(super) is_fixed: bool,
}

/// The file of an [`AddressBook`]. A plugin and its successor may both use it, so it is read for each use.
#[derive(Debug)]
pub(super) struct BookFile {
    path: PathBuf,
    writing: Mutex<()>,
}

impl AddressBook {
    /// Returns the last holder of an address.
    pub(super) fn get(&self, addr: IpAddr) -> Option<&Entry> {
        self.0.iter().find(|entry| entry.addr == addr)
    }

    /// Returns the ids of all holders.
    pub(super) fn containers(&self) -> BTreeSet<&str> {
        self.0.iter().filter_map(|entry| entry.id.as_deref()).collect()
    }

    /// Returns the entries of a range, the newest first.
    pub(super) fn within(&self, range: Cidr) -> impl Iterator<Item = &Entry> {
        self.0.iter().rev().filter(move |entry| range.contains(entry.addr))
    }

    /// Returns the address in a range that a container has had last, or else its predecessor with that name.
    pub(super) fn last_address(&self, range: Cidr, id: Option<&str>, name: &str) -> Option<IpAddr> {
        let own = self.within(range).find(|entry| id.is_some() && entry.id.as_deref() == id);
        Some(own.or_else(|| self.within(range).find(|entry| entry.name == name))?.addr)
    }

    /// Records the addresses that containers have now.
    pub(super) fn record(&mut self, current: Vec<Entry>) {
        let is_known = self.0.iter().rev().take(current.len()).all(|entry| current.contains(entry));
        if is_known && self.0.len() >= current.len() {
            return;
        }
        self.0.retain(|old| current.iter().all(|entry| entry.addr != old.addr));
        self.0.extend(current);
        self.0.drain(..self.0.len().saturating_sub(MAX_ENTRIES));
    }

    /// Follows containers that were renamed or replaced. `names` has the names of all that exist, by their ids.
    pub(super) fn follow(&mut self, names: &BTreeMap<&str, &str>) {
        let ids: BTreeMap<&str, &str> = names.iter().map(|(id, name)| (*name, *id)).collect();
        for entry in &mut self.0 {
            if let Some(name) = entry.id.as_deref().and_then(|id| names.get(id)) {
                entry.name = (*name).to_owned();
            } else if let Some(id) = ids.get(entry.name.as_str()) {
                entry.id = Some((*id).to_owned());
            }
        }
    }
}

impl BookFile {
    pub(super) fn new(state_dir: &Path) -> Self {
        Self { path: state_dir.join(ADDRESS_BOOK_FILE), writing: Mutex::default() }
    }

    /// Reads the book. A file that is missing or damaged is an empty one.
    pub(super) fn read(&self) -> AddressBook {
        read_json(&self.path).unwrap_or_default()
    }

    /// Changes the book, and waits for the disk if it is new or differs then.
    pub(super) fn update(&self, change: impl FnOnce(&mut AddressBook)) -> io::Result<()> {
        let _writing = lock(&self.writing);
        let before = self.read();
        let mut book = before.clone();
        change(&mut book);
        if book == before && self.path.exists() {
            return Ok(());
        }
        let temporary = self.path.with_extension(format!("json.{}", std::process::id()));
        let text = serde_json::to_vec(&book)?;
        files::replace(&self.path, &temporary, 0o600, Durability::Synced, |file| file.write_all(&text))
    }
}

/// Returns the addresses that Docker's containers have had on the host with this state directory, the oldest first.
pub fn former_addresses(state_dir: &Path) -> Vec<IpAddr> {
    BookFile::new(state_dir).read().0.iter().map(|entry| entry.addr).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_book_of_release_0_5_0_is_read_whole_and_written_the_same() {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/released/0.5.0/certificates");
        let book = BookFile::new(&dir).read();
        assert_eq!(book.get("172.16.166.216".parse().unwrap()).unwrap().name, "shop-db-1");
        let recorded = std::fs::read_to_string(dir.join(ADDRESS_BOOK_FILE)).unwrap();
        assert_eq!(serde_json::to_string(&book).unwrap(), recorded);
    }

    #[test]
    fn an_address_belongs_to_its_last_holder_and_the_current_ones_are_the_newest() {
        let mut book = AddressBook::default();
        book.record(vec![entry(1, "api"), entry(2, "db")]);
        book.record(vec![entry(3, "api"), entry(2, "cache")]);
        assert_eq!(listed(&book), [entry(2, "cache"), entry(3, "api"), entry(1, "api")]);
        book.record(vec![entry(1, "api")]);
        assert_eq!(listed(&book)[0], entry(1, "api"));
        for (id, name) in [(Some("api-id"), "cache"), (Some("new-id"), "api"), (None, "api")] {
            assert_eq!(book.last_address("10.32.0.0/16".parse().unwrap(), id, name), Some(entry(1, "api").addr));
        }
    }

    #[test]
    fn an_entry_follows_a_new_name_and_passes_to_a_successor_with_the_old_one() {
        let mut book = AddressBook::default();
        book.record(vec![entry(1, "api"), entry(2, "db"), entry(3, "gone")]);
        book.follow(&[("api-id", "renamed"), ("new-id", "db"), ("other-id", "api")].into());
        let holders = Vec::from_iter(book.0.iter().map(|entry| (entry.id.as_deref().unwrap(), entry.name.as_str())));
        assert_eq!(holders, [("api-id", "renamed"), ("new-id", "db"), ("gone-id", "gone")]);
    }

    #[test]
    fn the_oldest_entries_make_room() {
        let mut book = AddressBook::default();
        for number in 0..=u16::try_from(MAX_ENTRIES).unwrap() {
            book.record(vec![entry(number, "job")]);
        }
        assert_eq!((book.0.len(), &book.0[0]), (MAX_ENTRIES, &entry(1, "job")));
    }

    fn entry(number: u16, name: &str) -> Entry {
        let [high, low] = number.to_be_bytes();
        Entry {
            addr: [10, 32, high, low].into(),
            name: name.to_owned(),
            id: Some(format!("{name}-id")),
            is_fixed: false,
        }
    }

    fn listed(book: &AddressBook) -> Vec<Entry> {
        book.within("10.32.0.0/16".parse().unwrap()).cloned().collect()
    }
}
