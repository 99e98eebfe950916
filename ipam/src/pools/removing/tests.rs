//! Pools of several peers within reach of each other, and ranges that come and go.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::time::Duration;

use super::*;
use crate::{Addr, ContainerId, Init, PoolsConfig, Rules, Times};

const HOUR: Duration = Duration::from_secs(3600);

struct Net {
    peers: Vec<Pools>,
    now: Instant,
    requests: u64,
    answers: BTreeMap<RequestId, Result<Answer, RequestError>>,
    /// A peer of a release that never removes ranges.
    old: Option<usize>,
}

fn name(n: usize) -> PeerName {
    PeerName::from_bytes([2, 0, 0, 0, 0, u8::try_from(n).unwrap() + 1])
}

fn cidr(text: &str) -> Subnet {
    text.parse().unwrap()
}

impl Net {
    #[expect(clippy::disallowed_methods, reason = "a test may look at the clock")]
    fn of(count: usize) -> Self {
        let now = Instant::now();
        let pools = |n| PoolsConfig {
            us: name(n),
            pools: vec![cidr("10.32.0.0/12")],
            default_subnets: Vec::new(),
            init: Init::Consensus(None),
            targets: count - 1,
            shared: false,
            // Days pass here, and renewing leases would be nearly all the work.
            times: Times { ack: Duration::from_secs(120), ..Times::DEFAULT },
            rules: Rules::KEPT,
            uptime: Duration::ZERO,
        };
        let peers = (0..count).map(|n| Pools::new(pools(n), Vec::new(), [n as u8; 32], now));
        let mut net =
            Self { peers: peers.map(Result::unwrap).collect(), now, requests: 0, answers: BTreeMap::new(), old: None };
        for (a, b) in (0..count).flat_map(|a| (0..count).map(move |b| (a, b))) {
            if a != b {
                net.peers[a].handle_connected(name(b), now);
            }
        }
        net.run(Duration::from_secs(5));
        net
    }

    /// Lets time pass while all peers do their work.
    fn run(&mut self, time: Duration) {
        let end = self.now + time;
        loop {
            self.deliver();
            let next = self.peers.iter().filter_map(|p| Some(p.poll_timeout()?.0));
            let Some(next) = next.min().filter(|next| *next <= end) else {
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
                    let peer = &mut self.peers[to];
                    let was_asked = crate::allocator::retire::is_about_retiring(&bytes);
                    if self.old == Some(to) && was_asked {
                        // It takes the message for a question about a ring that it does not have.
                        peer.allocators.values_mut().for_each(|a| a.retiring.allowed = false);
                    }
                    peer.handle_message(name(from), &bytes, self.now).unwrap();
                }
                Event::Announce { pool, digest } => {
                    for n in others {
                        self.peers[n].handle_digest(name(from), pool, digest, self.now);
                    }
                }
                Event::Answer { id, result } => drop(self.answers.insert(id, result)),
                Event::Persist(_)
                | Event::Joined(_)
                | Event::Forget(_)
                | Event::Synced { .. }
                | Event::Conflict { .. } => {}
            }
        }
    }

    fn start(&mut self, n: usize, who: &str, pool: Subnet) -> Addr {
        self.requests += 1;
        self.peers[n].add(pool, self.now).unwrap();
        let (id, who) = (RequestId(self.requests), ContainerId::new(who).unwrap());
        self.peers[n].allocate(id, who, Some(pool), self.now);
        self.run(Duration::from_secs(10));
        match self.answers.remove(&id) {
            Some(Ok(Answer::Address { addr, .. })) => addr,
            other => panic!("{other:?}"),
        }
    }

    /// Removes a range and waits for the answer.
    fn remove(&mut self, n: usize, pool: Subnet) -> Result<Answer, RequestError> {
        self.requests += 1;
        let id = RequestId(self.requests);
        self.peers[n].remove(id, pool, self.now);
        self.run(Duration::from_secs(30));
        self.answers.remove(&id).unwrap()
    }

    fn stop(&mut self, n: usize, who: &str) {
        self.peers[n].free_all(&ContainerId::new(who).unwrap(), self.now);
        self.deliver();
    }

    /// How many peers have a pool.
    fn with(&self, pool: Subnet) -> usize {
        let has = |peer: &&Pools| peer.iter().any(|a| a.pool() == pool);
        self.peers.iter().filter(has).count()
    }
}

#[test]
fn a_range_goes_from_all_peers_a_day_after_it_was_used_last() {
    let (mut net, range) = (Net::of(3), cidr("172.30.0.0/24"));
    net.start(1, "web", range);
    net.run(HOUR * 50);
    assert_eq!(net.with(range), 3, "it is in use");
    net.stop(1, "web");
    net.run(HOUR * 20);
    assert_eq!(net.with(range), 3, "not so soon");
    net.run(HOUR * 10);
    assert_eq!(net.with(range), 0);
    assert_eq!(net.with(cidr("10.32.0.0/12")), 3, "what was asked for at the start stays");
    net.start(2, "db", range);
    assert_eq!(net.with(range), 3, "and it can be had again");
}

#[test]
fn a_range_that_nobody_needs_is_removed_at_once_on_request() {
    let (mut net, pool) = (Net::of(3), cidr("172.30.0.0/24"));
    let addr = net.start(1, "web", pool);
    let by = ContainerId::new("web").unwrap();
    assert_eq!(net.remove(1, pool), Err(RemovePoolError::InUse { pool, addr, by }.into()));
    let peer = name(1);
    assert_eq!(net.remove(0, pool), Err(RemovePoolError::Kept { pool, peer }.into()));
    assert_eq!(net.with(pool), 3);
    net.stop(1, "web");
    assert_eq!(net.remove(0, pool), Ok(Answer::Removed));
    assert_eq!(net.with(pool), 0);
    assert_eq!(net.remove(0, pool), Err(RemovePoolError::Unknown { pool }.into()));
    let pool = cidr("10.32.0.0/12");
    assert_eq!(net.remove(0, pool), Err(RemovePoolError::Configured { pool }.into()));
}

#[test]
fn a_range_that_a_container_waits_for_is_not_removed() {
    let (mut net, pool) = (Net::of(2), cidr("172.30.0.0/29"));
    for who in ["a", "b", "c", "d", "e", "f"] {
        net.start(0, who, pool);
    }
    let late = ContainerId::new("late").unwrap();
    net.peers[1].allocate(RequestId(99), late, Some(pool), net.now);
    assert_eq!(net.remove(1, pool), Err(RemovePoolError::Awaited { pool }.into()));
}

#[test]
fn a_range_stays_while_there_is_a_router_that_knows_nothing_of_this() {
    let (mut net, range) = (Net::of(3), cidr("172.30.0.0/24"));
    net.old = Some(2);
    net.start(1, "web", range);
    net.stop(1, "web");
    net.run(HOUR * 40);
    assert_eq!(net.with(range), 3);
}

#[test]
fn ranges_of_short_lived_networks_never_use_up_the_room() {
    let mut net = Net::of(2);
    for n in 0..=140 {
        let range = Subnet::new(Addr::from(Ipv4Addr::new(172, 30, n, 0)), 24).unwrap();
        net.start(0, "job", range);
        net.stop(0, "job");
        net.run(HOUR / 6);
    }
    assert!(net.peers[1].iter().count() < MAX_POOLS);
}
