//! Limits clients' outstanding work: in total, and more tightly per client, so that the greediest leaves room for the
//! others.
//!
//! When full, a newcomer evicts the oldest entry if that has had its time. So a client whose queries wait for a silent
//! server still gets others answered. With Docker's NAT, many containers may also share one address.
//!
//! Invariant: the entries are exactly the existing [`Place`]s that have not been evicted.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::oneshot;

/// The limit and its current entries.
#[derive(Debug)]
pub(super) struct Quota {
    most: usize,
    most_of_one: usize,
    inside: Arc<Mutex<Inside>>,
}

/// The oldest first.
#[derive(Debug, Default)]
struct Inside {
    taken: VecDeque<Taken>,
    next: u64,
}

#[derive(Debug)]
struct Taken {
    number: u64,
    client: IpAddr,
    since: Instant,
    /// Dropped to say that the place is lost.
    _hold: oneshot::Sender<()>,
}

impl Quota {
    /// Room for `most` in total, of which no client gets more than `most_of_one`.
    pub(super) fn new(most: usize, most_of_one: usize) -> Self {
        Self { most, most_of_one, inside: Arc::default() }
    }

    /// Reserves a slot for this client, released on drop; `None` if there is no room and no entry is old enough to
    /// evict.
    pub(super) fn enter(&self, client: IpAddr, now: Instant) -> Option<Place> {
        let mut inside = lock(&self.inside);
        let is_own = |taken: &Taken| taken.client == client;
        let own = inside.taken.iter().filter(|taken| is_own(taken)).count();
        let in_the_way = if own >= self.most_of_one {
            inside.taken.iter().position(is_own)
        } else {
            (inside.taken.len() >= self.most).then_some(0)
        };
        if let Some(at) = in_the_way {
            let since = inside.taken.get(at)?.since;
            if now.saturating_duration_since(since) < FAIR_TIME {
                return None;
            }
            inside.taken.remove(at);
        }
        let number = inside.next;
        inside.next += 1;
        let (hold, held) = oneshot::channel();
        inside.taken.push_back(Taken { number, client, since: now, _hold: hold });
        Some(Place { number, client, held, inside: self.inside.clone() })
    }
}

/// One slot held by a client.
#[derive(Debug)]
pub(super) struct Place {
    number: u64,
    client: IpAddr,
    held: oneshot::Receiver<()>,
    inside: Arc<Mutex<Inside>>,
}

impl Place {
    /// Whose it is.
    pub(super) fn client(&self) -> IpAddr {
        self.client
    }

    /// Waits until this slot is evicted. Call only once.
    pub(super) async fn lost(&mut self) {
        // Nothing is ever sent: the other half is dropped.
        let _ = (&mut self.held).await;
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut inside = lock(&self.inside);
        inside.taken.retain(|taken| taken.number != self.number);
    }
}

/// The data is consistent wherever a panic could occur, so poisoning is ignored.
fn lock(inside: &Mutex<Inside>) -> MutexGuard<'_, Inside> {
    inside.lock().unwrap_or_else(PoisonError::into_inner)
}

/// How long a query keeps its place for certain; most servers have answered by then.
const FAIR_TIME: Duration = Duration::from_millis(250);

#[cfg(test)]
mod tests {
    use super::*;

    const CLIENTS: [IpAddr; 3] = [
        IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 1)),
        IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 2)),
        IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 3)),
    ];

    #[test]
    fn the_greediest_client_leaves_room_for_others() {
        let (quota, now) = (Quota::new(3, 2), Instant::now());
        let [greedy, other, third] = CLIENTS;
        let first = quota.enter(greedy, now).unwrap();
        let second = quota.enter(greedy, now).unwrap();
        assert!(quota.enter(greedy, now).is_none());
        let of_other = quota.enter(other, now).unwrap();
        assert!(quota.enter(third, now).is_none(), "it is full");
        drop(first);
        assert!(quota.enter(greedy, now).is_some());
        drop((second, of_other));
        assert!(lock(&quota.inside).taken.is_empty());
    }

    #[tokio::test]
    async fn one_too_many_takes_the_place_of_the_oldest_that_had_its_time() {
        let (quota, now) = (Quota::new(3, 2), Instant::now());
        let [greedy, other, third] = CLIENTS;
        let mut of_other = quota.enter(other, now).unwrap();
        let mut first = quota.enter(greedy, now).unwrap();
        let second = quota.enter(greedy, now + FAIR_TIME).unwrap();
        let later = now + FAIR_TIME;
        let _more = quota.enter(greedy, later).unwrap();
        first.lost().await;
        assert!(quota.enter(greedy, later).is_none(), "the second is young");
        let _of_third = quota.enter(third, later).unwrap();
        of_other.lost().await;
        drop((first, second, of_other));
        assert_eq!(lock(&quota.inside).taken.len(), 2);
    }
}
