//! The table of this host's addresses: the state of each, and the container that has had it last.
//!
//! ```text
//!   Free ──▶ Requested ──▶ InUse ──▶ Requested ──▶ Free
//!               ▲                        │
//!               └───────── Kept ◀────────┘  Docker is away, or no other address could be had
//! ```
//!
//! The table has three saved forms. The router has a record for each address that is not free. A *lease* is a file for
//! each address in use. The *address book* has the last holders, and reserves nothing: Docker forgets a container's
//! address when the container stops, while clients on other hosts may keep it for weeks.
//!
//! A predecessor of this process may still be answering calls, so records and leases are loaded before each choice.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use weft_api::endpoint::{Endpoints, Owner};
use weft_api::{Cidr, ContainerId};

/// The number of one call.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket(pub(crate) u64);

/// The addresses that have a lease, each with its age.
pub type Leases = BTreeMap<IpAddr, Duration>;

/// A line of the address book: an address, and the container that has had it last.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The address.
    pub addr: IpAddr,
    /// The container's name. A container that replaces it under this name inherits the address.
    pub name: String,
    /// The container's id, once Docker has listed it.
    pub id: Option<String>,
    /// True if the container has asked for the address by number.
    pub is_fixed: bool,
}

/// The addresses that are not free, or whose past is remembered.
#[derive(Debug, Default)]
pub(crate) struct Table {
    slots: BTreeMap<IpAddr, Slot>,
    /// The number of events so far that made an address the most recently used one.
    clock: u64,
}

#[derive(Debug, Default)]
struct Slot {
    state: State,
    holder: Option<Entry>,
    release: Option<Release>,
    /// True if this process has given the address to the running dockerd, and so cannot have missed its release.
    is_granted: bool,
    /// The table's clock at the last use of the address.
    used_at: u64,
}

/// The state of an address.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) enum State {
    /// This host has no record for the address. Another host may.
    #[default]
    Free,
    /// A call is obtaining or releasing the address, and no other touches it.
    Requested(Ticket),
    /// dockerd has got the address, and has not released it.
    InUse {
        /// The time by which Docker lists the address, unless the plugin has missed its release.
        listed_by: Instant,
    },
    /// The router holds the address under this record, for a container that may come back.
    Kept(ContainerId, Cidr),
}

/// The release of an address under the running dockerd, by a container that had not asked for it by number.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Release {
    /// The tag of the network's pool; `None` once that network is removed, as by `docker compose down`.
    pub(crate) pool: Option<u32>,
    pub(crate) at: Instant,
}

impl Table {
    pub(crate) fn new(book: Vec<Entry>) -> Self {
        let mut table = Self::default();
        for entry in book {
            table.set_holder(entry);
        }
        table
    }

    pub(crate) fn state(&self, addr: IpAddr) -> &State {
        self.slots.get(&addr).map_or(&State::Free, |slot| &slot.state)
    }

    /// Returns whether an address is requested or in use.
    pub(crate) fn is_taken(&self, addr: IpAddr) -> bool {
        matches!(self.state(addr), State::Requested(_) | State::InUse { .. })
    }

    /// Returns the kept addresses with their records, the lowest first.
    pub(crate) fn kept(&self) -> impl Iterator<Item = (IpAddr, &ContainerId)> {
        self.slots.iter().filter_map(|(addr, slot)| match &slot.state {
            State::Kept(record, _) => Some((*addr, record)),
            State::Free | State::Requested(_) | State::InUse { .. } => None,
        })
    }

    /// Returns the addresses in use that Docker should be listing by now.
    pub(crate) fn overdue(&self, now: Instant) -> BTreeSet<IpAddr> {
        let is_overdue = |slot: &Slot| matches!(slot.state, State::InUse { listed_by } if listed_by <= now);
        self.slots.iter().filter(|(_, slot)| is_overdue(slot)).map(|(addr, _)| *addr).collect()
    }

    /// Sets an address aside for a call.
    pub(crate) fn request(&mut self, addr: IpAddr, ticket: Ticket) {
        let slot = self.slots.entry(addr).or_default();
        slot.state = State::Requested(ticket);
        slot.release = None;
        slot.is_granted = false;
    }

    /// Records that dockerd has got an address.
    pub(crate) fn assign(&mut self, addr: IpAddr, now: Instant) {
        let slot = self.slots.entry(addr).or_default();
        slot.state = State::InUse { listed_by: now + LISTING_DELAY };
        slot.is_granted = true;
    }

    /// Returns whether the running dockerd is known to have an address, or to be getting it. Any other lease may be
    /// one whose release the plugin has missed.
    pub(crate) fn is_granted(&self, addr: IpAddr) -> bool {
        self.slots.get(&addr).is_some_and(|slot| match slot.state {
            State::Requested(_) => true,
            State::InUse { .. } => slot.is_granted,
            State::Free | State::Kept(..) => false,
        })
    }

    /// Forgets what holds only for the dockerd that has gone.
    pub(crate) fn handle_docker_away(&mut self) {
        for slot in self.slots.values_mut() {
            slot.release = None;
            slot.is_granted = false;
        }
    }

    /// Ends a call's request for an address that it has not got.
    pub(crate) fn withdraw(&mut self, addr: IpAddr, ticket: Ticket) {
        if let Some(slot) = self.slots.get_mut(&addr).filter(|slot| slot.state == State::Requested(ticket)) {
            slot.state = State::Free;
        }
    }

    /// Ends what a call has set aside. The next load shows which of those addresses are kept.
    pub(crate) fn give_up(&mut self, ticket: Ticket) {
        for slot in self.slots.values_mut().filter(|slot| slot.state == State::Requested(ticket)) {
            slot.state = State::Free;
        }
    }

    /// Takes over which addresses are in use. Without files, an address stays so until its interface must exist.
    pub(crate) fn load_leases(&mut self, leases: Option<&Leases>, now: Instant) {
        for slot in self.slots.values_mut() {
            if matches!(slot.state, State::InUse { listed_by } if leases.is_some() || listed_by <= now) {
                slot.state = State::Free;
            }
        }
        for (addr, age) in leases.into_iter().flatten() {
            if !self.is_taken(*addr) {
                let listed_by = now + LISTING_DELAY.saturating_sub(*age);
                self.slots.entry(*addr).or_default().state = State::InUse { listed_by };
            }
        }
    }

    /// Takes over which addresses are kept. `in_flight` has the records that calls are waiting for.
    pub(crate) fn load_records(&mut self, records: &Endpoints, in_flight: &BTreeMap<&ContainerId, Ticket>) {
        for slot in self.slots.values_mut().filter(|slot| matches!(slot.state, State::Kept(..))) {
            slot.state = State::Free;
        }
        for record in records.of(Owner::DockerAddress) {
            for cidr in &record.addresses {
                if !self.is_taken(cidr.addr()) {
                    self.slots.entry(cidr.addr()).or_default().state = match in_flight.get(&record.id) {
                        Some(ticket) => State::Requested(*ticket),
                        None => State::Kept(record.id.clone(), *cidr),
                    };
                }
            }
        }
        self.prune();
    }

    /// Returns the last holder of an address.
    pub(crate) fn holder(&self, addr: IpAddr) -> Option<&Entry> {
        self.slots.get(&addr)?.holder.as_ref()
    }

    /// Returns the address book: the last holders, in the order in which they have used their addresses.
    pub(crate) fn book(&self) -> Vec<&Entry> {
        let mut slots: Vec<&Slot> = self.slots.values().collect();
        slots.sort_by_key(|slot| slot.used_at);
        slots.into_iter().filter_map(|slot| slot.holder.as_ref()).collect()
    }

    /// Returns the address in a range that a container has had last, or else its predecessor with that name.
    pub(crate) fn last_address(&self, range: Cidr, id: Option<&str>, name: &str) -> Option<IpAddr> {
        let ranked = self.slots.values().filter_map(|slot| {
            let holder = slot.holder.as_ref()?;
            let is_same = id.is_some() && holder.id.as_deref() == id;
            let fits = range.contains(holder.addr) && (is_same || holder.name == name);
            fits.then_some((is_same, slot.used_at, holder.addr))
        });
        ranked.max().map(|(.., addr)| addr)
    }

    /// Records the containers that have addresses now. Their order in the book stays, which spares the disk.
    pub(crate) fn set_holders(&mut self, mut current: Vec<Entry>) {
        current.sort_by_key(|entry| {
            let known = self.slots.get(&entry.addr).filter(|slot| slot.holder.as_ref() == Some(entry));
            known.map_or(u64::MAX, |slot| slot.used_at)
        });
        for entry in current {
            self.set_holder(entry);
        }
        self.prune();
    }

    /// Follows containers that were renamed or replaced. `names` has the names of all that exist, by their ids.
    pub(crate) fn follow(&mut self, names: &BTreeMap<&str, &str>) {
        let ids: BTreeMap<&str, &str> = names.iter().map(|(id, name)| (*name, *id)).collect();
        for holder in self.slots.values_mut().filter_map(|slot| slot.holder.as_mut()) {
            if let Some(name) = holder.id.as_deref().and_then(|id| names.get(id)) {
                holder.name = (*name).to_owned();
            } else if let Some(id) = ids.get(holder.name.as_str()) {
                holder.id = Some((*id).to_owned());
            }
        }
    }

    /// Returns the addresses that have been released, and not requested since.
    pub(crate) fn releases(&self) -> impl Iterator<Item = (IpAddr, Release)> {
        self.slots.iter().filter_map(|(addr, slot)| Some((*addr, slot.release?)))
    }

    pub(crate) fn set_release(&mut self, addr: IpAddr, release: Option<Release>) {
        self.slots.entry(addr).or_default().release = release;
    }

    fn set_holder(&mut self, entry: Entry) {
        self.clock += 1;
        let slot = self.slots.entry(entry.addr).or_default();
        slot.holder = Some(entry);
        slot.used_at = self.clock;
    }

    /// Forgets the addresses of which nothing is known, and the oldest ones beyond [`MAX_REMEMBERED`].
    fn prune(&mut self) {
        let remembered = self.slots.values_mut().filter(|slot| slot.holder.is_some() || slot.release.is_some());
        let mut remembered: Vec<&mut Slot> = remembered.collect();
        if let Some(excess) = remembered.len().checked_sub(MAX_REMEMBERED) {
            remembered.sort_by_key(|slot| slot.used_at);
            for slot in remembered.into_iter().take(excess) {
                slot.holder = None;
                slot.release = None;
            }
        }
        self.slots.retain(|_, slot| slot.state != State::Free || slot.holder.is_some() || slot.release.is_some());
    }
}

/// The time that Docker may take to create and list an endpoint after it has its address.
const LISTING_DELAY: Duration = Duration::from_secs(30);
/// The most addresses whose past is remembered: more than a host has containers.
const MAX_REMEMBERED: usize = 2048;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_belongs_to_its_last_holder_and_the_current_ones_are_the_newest() {
        let mut table = Table::default();
        table.set_holders(vec![entry(1, "api"), entry(2, "db")]);
        table.set_holders(vec![entry(3, "api"), entry(2, "cache")]);
        assert_eq!(table.book(), [&entry(1, "api"), &entry(3, "api"), &entry(2, "cache")]);
        table.set_holders(vec![entry(2, "cache"), entry(3, "api")]);
        assert_eq!(table.book(), [&entry(1, "api"), &entry(3, "api"), &entry(2, "cache")]);
        table.set_holders(vec![entry(1, "api")]);
        assert_eq!(table.book()[2], &entry(1, "api"));
        for (id, name) in [(Some("api-id"), "cache"), (Some("new-id"), "api"), (None, "api")] {
            assert_eq!(table.last_address("10.32.0.0/16".parse().unwrap(), id, name), Some(entry(1, "api").addr));
        }
    }

    #[test]
    fn an_entry_follows_a_new_name_and_passes_to_a_successor_with_the_old_one() {
        let mut table = Table::new(vec![entry(1, "api"), entry(2, "db"), entry(3, "gone")]);
        table.follow(&[("api-id", "renamed"), ("new-id", "db"), ("other-id", "api")].into());
        let book = table.book();
        let holders = Vec::from_iter(book.iter().map(|entry| (entry.id.as_deref().unwrap(), entry.name.as_str())));
        assert_eq!(holders, [("api-id", "renamed"), ("new-id", "db"), ("gone-id", "gone")]);
    }

    #[test]
    fn the_oldest_entries_make_room() {
        let last = u16::try_from(MAX_REMEMBERED).unwrap();
        let mut table = Table::new((0..last).map(|number| entry(number, "job")).collect());
        table.set_holders(vec![entry(last, "job")]);
        assert_eq!(table.slots.len(), MAX_REMEMBERED);
        assert_eq!(table.book()[0], &entry(1, "job"));
    }

    #[test]
    fn the_files_decide_what_is_in_use_and_without_them_the_time_does() {
        let now = Instant::now();
        let addr = entry(1, "api").addr;
        let no_leases = Leases::new();
        for (leases, later, is_in_use) in [(None, 29, true), (None, 30, false), (Some(&no_leases), 0, false)] {
            let mut table = Table::default();
            table.assign(addr, now);
            table.load_leases(leases, now + Duration::from_secs(later));
            assert_eq!(table.is_taken(addr), is_in_use, "{leases:?} after {later} s");
        }
    }

    fn entry(number: u16, name: &str) -> Entry {
        let [high, low] = number.to_be_bytes();
        let id = Some(format!("{name}-id"));
        Entry { addr: [10, 32, high, low].into(), name: name.to_owned(), id, is_fixed: false }
    }
}
