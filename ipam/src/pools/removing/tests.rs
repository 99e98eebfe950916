//! Tests of pool removal among several fully connected peers.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::time::Duration;

use super::*;
use crate::{Addr, BootstrapMode, ContainerId, LeaseTimes, PoolsConfig, SafetyRules};

const HOUR: Duration = Duration::from_hours(1);

struct Net {
    peers: Vec<Pools>,
    now: Instant,
    requests: u64,
    answers: BTreeMap<RequestId, Result<RequestOutcome, RequestError>>,
}

fn name(n: usize) -> PeerName {
    PeerName::from_bytes([2, 0, 0, 0, 0, u8::try_from(n).unwrap() + 1])
}

fn cidr(text: &str) -> Subnet {
    text.parse().unwrap()
}

impl Net {
    #[expect(clippy::disallowed_methods, reason = "a test may look at the clock")]
    fn new(count: usize) -> Self {
        let now = Instant::now();
        let mut peers = Vec::new();
        for n in 0..count {
            let config = PoolsConfig {
                us: name(n),
                pools: vec![cidr("10.32.0.0/12")],
                default_subnets: Vec::new(),
                init: BootstrapMode::Consensus(None),
                targets: count - 1,
                shared: false,
                // Days pass here, and renewing leases would be nearly all the work.
                times: LeaseTimes { ack: Duration::from_secs(120), ..LeaseTimes::DEFAULT },
                rules: SafetyRules::ALL,
                uptime: Duration::ZERO,
            };
            peers.push(Pools::new(config, Vec::new(), [n as u8; 32], now).unwrap());
        }
        for (n, peer) in peers.iter_mut().enumerate() {
            for other in (0..count).filter(|other| *other != n) {
                peer.handle_connected(name(other), now);
            }
        }

        let mut net = Self { peers, now, requests: 0, answers: BTreeMap::new() };
        net.run(Duration::from_secs(5));
        net
    }

    /// Advances the clock, running all timers and delivering all events on the way.
    fn run(&mut self, time: Duration) {
        let end = self.now + time;
        loop {
            self.deliver();
            let deadlines = self.peers.iter().filter_map(|peer| Some(peer.poll_timeout()?.0));
            let Some(next) = deadlines.min().filter(|next| *next <= end) else {
                break;
            };
            self.now = self.now.max(next);
            for peer in &mut self.peers {
                peer.handle_timeout(self.now);
            }
        }
        self.now = end;
    }

    fn deliver(&mut self) {
        while let Some((from, event)) = (0..self.peers.len()).find_map(|n| Some((n, self.peers[n].poll_event()?))) {
            let others = (0..self.peers.len()).filter(|n| *n != from);
            match event {
                Event::Send { to, bytes } => {
                    let to = others.into_iter().find(|n| name(*n) == to).unwrap();
                    self.peers[to].handle_message(name(from), &bytes, self.now).unwrap();
                }
                Event::Announce { pool, digest } => {
                    for n in others {
                        self.peers[n].handle_digest(name(from), pool, digest, self.now);
                    }
                }
                Event::Answer { id, result } => {
                    self.answers.insert(id, result);
                }
                Event::Persist(_)
                | Event::Joined(_)
                | Event::Forget(_)
                | Event::Synced { .. }
                | Event::Conflict { .. } => {}
            }
        }
    }

    fn start_container(&mut self, n: usize, container: &str, pool: Subnet) -> Addr {
        self.requests += 1;
        self.peers[n].add(pool, self.now).unwrap();
        let id = RequestId(self.requests);
        let container = ContainerId::new(container).unwrap();
        self.peers[n].allocate(id, container, Some(pool), self.now);
        self.run(Duration::from_secs(10));
        match self.answers.remove(&id) {
            Some(Ok(RequestOutcome::Address { addr, .. })) => addr,
            other => panic!("{other:?}"),
        }
    }

    /// Removes a range and waits for the answer.
    fn remove(&mut self, n: usize, pool: Subnet) -> Result<RequestOutcome, RequestError> {
        self.requests += 1;
        let id = RequestId(self.requests);
        self.peers[n].remove(id, pool, self.now);
        self.run(Duration::from_secs(30));
        self.answers.remove(&id).unwrap()
    }

    fn stop_container(&mut self, n: usize, container: &str) {
        self.peers[n].free_all(&ContainerId::new(container).unwrap(), self.now);
        self.deliver();
    }

    /// Returns the number of peers that have a pool.
    fn peers_with(&self, pool: Subnet) -> usize {
        self.peers.iter().filter(|peer| peer.iter().any(|allocator| allocator.pool() == pool)).count()
    }
}

#[test]
fn a_pool_is_removed_from_all_peers_a_day_after_its_last_use() {
    let mut net = Net::new(3);
    let range = cidr("172.30.0.0/24");
    net.start_container(1, "web", range);
    net.run(HOUR * 50);
    assert_eq!(net.peers_with(range), 3, "a pool in use stays");
    net.stop_container(1, "web");
    net.run(HOUR * 20);
    assert_eq!(net.peers_with(range), 3, "the pool has been unused for less than a day");
    net.run(HOUR * 10);
    assert_eq!(net.peers_with(range), 0);
    assert_eq!(net.peers_with(cidr("10.32.0.0/12")), 3, "a configured pool stays");
    net.start_container(2, "db", range);
    assert_eq!(net.peers_with(range), 3, "a removed pool can be added again");
}

#[test]
fn a_range_that_nobody_needs_is_removed_at_once_on_request() {
    let mut net = Net::new(3);
    let pool = cidr("172.30.0.0/24");
    let addr = net.start_container(1, "web", pool);
    let by = ContainerId::new("web").unwrap();
    assert_eq!(net.remove(1, pool), Err(RemovePoolError::InUse { pool, addr, by }.into()));
    let peer = name(1);
    assert_eq!(net.remove(0, pool), Err(RemovePoolError::NeededByPeer { pool, peer }.into()));
    assert_eq!(net.peers_with(pool), 3);
    net.stop_container(1, "web");
    assert_eq!(net.remove(0, pool), Ok(RequestOutcome::Removed));
    assert_eq!(net.peers_with(pool), 0);
    assert_eq!(net.remove(0, pool), Err(RemovePoolError::Unknown { pool }.into()));
    let pool = cidr("10.32.0.0/12");
    assert_eq!(net.remove(0, pool), Err(RemovePoolError::Configured { pool }.into()));
}

#[test]
fn a_range_that_a_container_waits_for_is_not_removed() {
    let mut net = Net::new(2);
    let pool = cidr("172.30.0.0/29");
    for container in ["a", "b", "c", "d", "e", "f"] {
        net.start_container(0, container, pool);
    }
    let late = ContainerId::new("late").unwrap();
    net.peers[1].allocate(RequestId(99), late, Some(pool), net.now);
    assert_eq!(net.remove(1, pool), Err(RemovePoolError::Awaited { pool }.into()));
}

#[test]
fn pools_of_short_lived_networks_never_reach_the_pool_limit() {
    let mut net = Net::new(2);
    for n in 0..=140 {
        let range = Subnet::new(Addr::from(Ipv4Addr::new(172, 30, n, 0)), 24).unwrap();
        net.start_container(0, "job", range);
        net.stop_container(0, "job");
        net.run(HOUR / 6);
    }
    assert!(net.peers[1].iter().count() < MAX_POOLS);
}
