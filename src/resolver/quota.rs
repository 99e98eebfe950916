//! Limits clients' outstanding work: in total, and more tightly per client, so that the greediest leaves room for the
//! others.
//!
//! When the quota is full, a new request evicts the oldest entry if that is old enough. So a client whose queries wait
//! for a silent server still gets others answered. With Docker's NAT, many containers may also share one address.
//!
//! Invariant: the entries are exactly the existing [`Slot`]s that have not been evicted.

use std::collections::VecDeque;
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

/// The slots that are taken, oldest first.
#[derive(Debug, Default)]
struct Entries {
    taken: VecDeque<Entry>,
    next: u64,
}

#[derive(Debug)]
struct Entry {
    number: u64,
    client: IpAddr,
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
        let own = entries.taken.iter().filter(|taken| taken.client == client).count();
        let to_evict = if own >= self.max_per_client {
            entries.taken.iter().position(|taken| taken.client == client)
        } else if entries.taken.len() >= self.max_total {
            Some(0)
        } else {
            None
        };
        if let Some(index) = to_evict {
            let since = entries.taken.get(index)?.since;
            if now.saturating_duration_since(since) < MIN_AGE_FOR_EVICTION {
                return None;
            }
            entries.taken.remove(index);
        }
        let number = entries.next;
        entries.next += 1;
        let (hold, held) = oneshot::channel();
        entries.taken.push_back(Entry { number, client, since: now, _hold: hold });
        Some(Slot { number, client, held, entries: self.entries.clone() })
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
        let mut entries = lock(&self.entries);
        entries.taken.retain(|taken| taken.number != self.number);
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
        assert!(quota.enter(third, now).is_none(), "it is full");
        drop(first);
        assert!(quota.enter(greedy, now).is_some());
        drop((second, of_other));
        assert!(lock(&quota.entries).taken.is_empty());
    }

    #[tokio::test]
    async fn a_full_quota_evicts_the_oldest_slot_once_it_is_old_enough() {
        let quota = Quota::new(3, 2);
        let now = Instant::now();
        let [greedy, other, third] = CLIENTS;
        let mut of_other = quota.enter(other, now).unwrap();
        let mut first = quota.enter(greedy, now).unwrap();
        let second = quota.enter(greedy, now + MIN_AGE_FOR_EVICTION).unwrap();
        let later = now + MIN_AGE_FOR_EVICTION;
        let _more = quota.enter(greedy, later).unwrap();
        first.evicted().await;
        assert!(quota.enter(greedy, later).is_none(), "the second is young");
        let _of_third = quota.enter(third, later).unwrap();
        of_other.evicted().await;
        drop((first, second, of_other));
        assert_eq!(lock(&quota.entries).taken.len(), 2);
    }
}
