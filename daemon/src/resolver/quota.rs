//! Limits clients' outstanding work: in total, and more tightly per client, so that the greediest leaves room for the
//! others.
//!
//! When the whole quota is full, a request evicts the oldest entry of the client that has the most. A client that is at
//! its own limit, or has the most itself, evicts its own oldest entry if that is old enough. So a client whose queries
//! wait for a silent server still gets others answered. With Docker's NAT, many containers may also share one address.
//!
//! Invariant: the entries are exactly the existing [`Slot`]s that have not been evicted.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::oneshot;

/// The limit and its current entries.
#[derive(Debug)]
pub(super) struct Quota {
    max_total: usize,
    max_per_client: usize,
    entries: Arc<Mutex<Entries>>,
}

/// The slots that are taken.
#[derive(Debug, Default)]
struct Entries {
    /// The entries of each client that has any, by their rising numbers.
    taken: BTreeMap<IpAddr, BTreeMap<u64, Entry>>,
    total: usize,
    next: u64,
}

#[derive(Debug)]
struct Entry {
    since: Instant,
    /// The sender whose drop signals that the slot was evicted.
    _hold: oneshot::Sender<()>,
}

impl Quota {
    /// Creates a quota of `max_total` slots, of which no client gets more than `max_per_client`.
    pub(super) fn new(max_total: usize, max_per_client: usize) -> Self {
        Self { max_total, max_per_client, entries: Arc::default() }
    }

    /// Reserves a slot for this client, released on drop; `None` if there is no room and no entry is old enough to
    /// evict.
    pub(super) fn enter(&self, client: IpAddr, now: Instant) -> Option<Slot> {
        let mut entries = lock(&self.entries);
        let own = entries.taken.get(&client).map_or(0, BTreeMap::len);
        if own >= self.max_per_client || entries.total >= self.max_total {
            let (&greediest, slots) =
                entries.taken.iter().max_by_key(|(other, slots)| (slots.len(), **other == client))?;
            let (&number, oldest) = slots.first_key_value()?;
            if slots.len() <= own + 1 && now.saturating_duration_since(oldest.since) < MIN_AGE_FOR_EVICTION {
                return None;
            }
            entries.remove(greediest, number);
        }
        let number = entries.next;
        entries.next += 1;
        let (hold, held) = oneshot::channel();
        entries.taken.entry(client).or_default().insert(number, Entry { since: now, _hold: hold });
        entries.total += 1;
        Some(Slot { number, client, held, entries: self.entries.clone() })
    }
}

impl Entries {
    fn remove(&mut self, client: IpAddr, number: u64) {
        let Some(slots) = self.taken.get_mut(&client) else {
            return;
        };
        self.total -= usize::from(slots.remove(&number).is_some());
        if slots.is_empty() {
            self.taken.remove(&client);
        }
    }
}

/// One slot held by a client.
#[derive(Debug)]
pub(super) struct Slot {
    number: u64,
    client: IpAddr,
    held: oneshot::Receiver<()>,
    entries: Arc<Mutex<Entries>>,
}

impl Slot {
    /// Returns the client that holds this slot.
    pub(super) fn client(&self) -> IpAddr {
        self.client
    }

    /// Waits until this slot is evicted. Call only once.
    pub(super) async fn evicted(&mut self) {
        // Nothing is ever sent: the other half is dropped.
        let _ = (&mut self.held).await;
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        lock(&self.entries).remove(self.client, self.number);
    }
}

/// Locks the entries. They are consistent wherever a panic could occur, so poisoning is ignored.
fn lock(entries: &Mutex<Entries>) -> MutexGuard<'_, Entries> {
    entries.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The time for which a slot cannot be evicted. Most servers have answered by then.
const MIN_AGE_FOR_EVICTION: Duration = Duration::from_millis(250);

#[cfg(test)]
mod tests {
    use super::*;

    const CLIENTS: [IpAddr; 3] = [
        IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 1)),
        IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 2)),
        IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 3)),
    ];

    #[test]
    fn one_client_cannot_take_all_slots() {
        let quota = Quota::new(3, 2);
        let now = Instant::now();
        let [greedy, other, third] = CLIENTS;
        let first = quota.enter(greedy, now).unwrap();
        let second = quota.enter(greedy, now).unwrap();
        assert!(quota.enter(greedy, now).is_none());
        let of_other = quota.enter(other, now).unwrap();
        assert!(quota.enter(other, now).is_none(), "it is full");
        assert!(quota.enter(third, now).is_some(), "the greedy client makes room");
        drop(first);
        assert!(quota.enter(greedy, now).is_some());
        drop((second, of_other));
        assert!(lock(&quota.entries).taken.is_empty());
    }

    #[tokio::test]
    async fn a_full_quota_evicts_the_oldest_slot_of_the_greediest_client() {
        let quota = Quota::new(3, 2);
        let now = Instant::now();
        let [greedy, other, third] = CLIENTS;
        let of_other = quota.enter(other, now).unwrap();
        let mut first = quota.enter(greedy, now).unwrap();
        let mut second = quota.enter(greedy, now + MIN_AGE_FOR_EVICTION).unwrap();
        let later = now + MIN_AGE_FOR_EVICTION;
        let _more = quota.enter(greedy, later).unwrap();
        first.evicted().await;
        assert!(quota.enter(greedy, later).is_none(), "the second is young");
        let _of_third = quota.enter(third, later).unwrap();
        second.evicted().await;
        drop((first, second, of_other));
        assert_eq!(lock(&quota.entries).total, 2);
    }
}
