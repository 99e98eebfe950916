//! The invariants that hold some time after the last fault: all peers that the underlay joins know each other, all
//! agree on the ring and the names, every frame arrives once, and no connection or key is left over.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use weft_ipam::{Allocator, Subnet};
use weft_router::ConnectionState;
use weft_router::routing::routes::Routes;

use crate::clock::Clock;
use crate::world::World;

/// A frame that was sent, with its sender and the hosts that must deliver it.
struct SentFrame {
    frame: usize,
    from: usize,
    to: BTreeSet<usize>,
}

/// The state that has to converge: connections, objects and passwords only, or also addresses and names.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SettleScope {
    Objects,
    All,
}

/// A check of one peer within its group, which describes the first problem that it finds.
type Check = fn(&World, usize, &BTreeSet<usize>) -> Option<String>;

/// The time within which a cluster must converge. The longest wait between two dials is 90 s, and gossip takes a peer
/// for dead after 15 s.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(150);
/// The interval at which the simulated operator removes peers that are gone for good.
const REMOVE_LOST_INTERVAL: Duration = Duration::from_secs(20);

impl World {
    /// Runs until the cluster has converged, and checks that it stays so and that frames pass. Returns the time to
    /// converge.
    pub(crate) fn settle(&mut self) -> Duration {
        let took = self.wait_for(SettleScope::All);
        self.exchange_frames();
        took
    }

    /// Runs until connections, objects and passwords have converged, which they do on each side of a partition.
    pub(crate) fn wait_for_quiet(&mut self) {
        self.wait_for(SettleScope::Objects);
        let groups = self.joined();
        if groups.len() > 1 && self.peers.iter().any(|peer| !peer.kernel.gateways.is_empty()) {
            self.count_event("gateways active in a partition");
        }
    }

    fn wait_for(&mut self, scope: SettleScope) -> Duration {
        let began = self.now;
        let mut next_removal = began + REMOVE_LOST_INTERVAL;
        let slowest = self.peers.iter().map(|peer| peer.clock.rate).min();
        let bound = SETTLE_TIMEOUT * Clock::EXACT.rate / slowest.unwrap_or(Clock::EXACT.rate);
        while let Some(reason) = self.first_problem(scope, true) {
            if self.now >= next_removal && scope == SettleScope::All {
                next_removal += REMOVE_LOST_INTERVAL;
                self.remove_lost(0);
            }
            assert!(self.now - began < bound, "not settled: {reason} {}", self.replay_hint());
            self.run_ms(250);
        }
        let took = self.now - began;

        self.run_secs(3);
        // A change at this very moment needs some time to reach all peers.
        if self.first_problem(scope, false).is_some() {
            self.run_ms(500);
        }
        let after = self.first_problem(scope, false);
        assert_eq!(after, None, "it does not stay settled {}", self.replay_hint());
        took
    }

    /// Returns the groups of peers that the underlay joins, and that should therefore know each other.
    pub(crate) fn joined(&self) -> Vec<BTreeSet<usize>> {
        self.groups(|world, a, b| {
            let up = world.peers[a].up.is_some() && world.peers[b].up.is_some();
            up && world.may_connect(a, b)
        })
    }

    fn may_connect(&self, a: usize, b: usize) -> bool {
        let same = self.peers[a].settings.network == self.peers[b].settings.network;
        same && self.net.joins(a, b)
    }

    /// Describes the first way in which the cluster has not converged, if any.
    ///
    /// Without `leftovers`, extra streams and writes are tolerated: a target whose peer is already connected is still
    /// dialled to find that out.
    fn first_problem(&self, scope: SettleScope, leftovers: bool) -> Option<String> {
        let mut checks: Vec<Check> = vec![Self::connection_problem];
        if scope == SettleScope::All {
            checks.extend([Self::ring_problem as Check, Self::ownership_problem, Self::name_problem]);
            if leftovers {
                checks.push(|world, a, _| world.leftover_problem(a));
            }
        }
        if leftovers {
            checks.push(|world, a, _| {
                if world.is_idle(a) {
                    return None;
                }
                Some(format!("writes, or owes replies: {:?}", world.peers[a].up().requests))
            });
        }
        if self.has_objects {
            checks.extend([
                Self::password_problem as Check,
                Self::revision_problem,
                Self::gateway_problem,
                Self::policy_problem,
            ]);
        }

        let groups = self.joined();
        for check in checks {
            for group in &groups {
                for a in group.iter().filter(|n| self.peers[**n].up.is_some()) {
                    self.model.count_checks(1);
                    if let Some(why) = check(self, *a, group) {
                        return Some(format!("n{a}: {why}"));
                    }
                }
            }
        }
        None
    }

    /// Returns whether peer `a` actively keeps a connection with peer `b`.
    fn wants(&self, a: usize, b: usize) -> bool {
        let dials = !self.net.dial_cut.contains(&(a, b)) || self.peers[b].settings.discovery;
        self.is_meshed(a) && dials && self.may_connect(a, b)
    }

    /// Returns whether a peer connects to every peer that it learns of.
    fn is_meshed(&self, n: usize) -> bool {
        let settings = &self.peers[n].settings;
        settings.conn_limit == 0 && settings.discovery
    }

    fn connection_problem(&self, a: usize, group: &BTreeSet<usize>) -> Option<String> {
        let router = self.peers[a].up().router();
        let neighbours = router.neighbours();
        for b in group.iter().filter(|b| **b != a) {
            let name = &self.peers[*b].name;
            if !router.routes().unicast.contains_key(name) {
                return Some(format!("no route to n{b}"));
            }
            let mut links = router.own_links().into_iter();
            let direct = self.is_meshed(a) && self.may_connect(a, *b);
            if direct && links.any(|(to, link)| to == *name && link.relayed) {
                return Some(format!("the connection to n{b} is still relayed"));
            }
            // A connection that only the other end keeps is expected too, though that end may need seconds to miss its
            // stream.
            let wanted = self.wants(a, *b) || self.wants(*b, a);
            if wanted && !neighbours.contains(name) {
                return Some(format!("no connection to n{b}: {:?}", router.connections()));
            }
        }
        let extra = router.routes().unicast.len() + 1 - group.len();
        (extra > 0).then(|| format!("routes to {extra} peers that are not there"))
    }

    fn ring_problem(&self, a: usize, group: &BTreeSet<usize>) -> Option<String> {
        for status in self.peers[a].up().ipam().iter().map(Allocator::status) {
            if !status.pending.is_empty() || !status.unsettled.is_empty() {
                return Some(format!("{:?} {:?}", status.pending, status.unsettled));
            }
        }
        let rings = |n: usize| -> BTreeMap<_, _> {
            let pools = self.peers[n].up().ipam().iter();
            pools.map(|pool| (pool.pool(), pool.digest())).collect()
        };
        let other = group.iter().find(|b| rings(**b) != rings(a));
        other.map(|b| format!("another ring than n{b}"))
    }

    /// Checks that the addresses that each peer owns by its own ring, and those of absent peers, add up to the whole
    /// pool.
    fn ownership_problem(&self, a: usize, group: &BTreeSet<usize>) -> Option<String> {
        if group.first() != Some(&a) {
            // One check covers the whole group.
            return None;
        }
        let here: BTreeSet<_> = group.iter().map(|n| self.peers[*n].name).collect();
        let mut owned: BTreeMap<Subnet, u128> = BTreeMap::new();
        for n in group {
            for status in self.peers[*n].up().ipam().iter().map(Allocator::status) {
                let counted: u128 = status
                    .owners
                    .iter()
                    .filter(|owner| owner.peer == self.peers[*n].name || (*n == a && !here.contains(&owner.peer)))
                    .map(|owner| owner.addresses)
                    .sum();
                *owned.entry(status.pool).or_default() += counted;
            }
        }
        let status = self.peers[a]
            .up()
            .ipam()
            .iter()
            .map(Allocator::status)
            .find(|status| status.ring.is_some() && owned.get(&status.pool) != Some(&status.pool.size()))?;
        Some(format!("{:?} addresses of {} have owners", owned.get(&status.pool), status.pool))
    }

    /// Checks that a peer's name table has exactly the own names of the group's peers, and a name for each address in
    /// use.
    fn name_problem(&self, a: usize, group: &BTreeSet<usize>) -> Option<String> {
        let mut expected: Vec<_> = group.iter().flat_map(|b| self.peers[*b].up().names.own().cloned()).collect();
        expected.sort();
        let actual: Vec<_> = self.peers[a].up().names.records().cloned().collect();
        if actual != expected {
            return Some(format!("has names {actual:?} instead of {expected:?}"));
        }
        let (container_key, addr) = self.model.held_addresses.iter().find(|((host, container), addr)| {
            group.contains(host) && !actual.iter().any(|record| is_record(record, container.as_str(), (**addr).into()))
        })?;
        Some(format!("no name for {container_key:?} {addr}"))
    }

    /// Checks that a peer has one connection for each neighbour, and no key or stream without a connection.
    fn leftover_problem(&self, a: usize) -> Option<String> {
        let up = self.peers[a].up();
        let connected: BTreeSet<_> = up.router().connected().into_iter().collect();
        let live =
            up.router().connections().into_iter().filter(|c| {
                matches!(c.state, ConnectionState::Established | ConnectionState::Pending) && c.peer.is_some()
            });
        // Attempts at relayed links come and go, and have keys of their own.
        let (relayed, direct): (Vec<_>, Vec<_>) = live.partition(|connection| connection.relayed);
        let relayed = relayed.len();
        let live = direct.len();
        if live != connected.len() {
            return Some(format!("{live} connections with {} peers", connected.len()));
        }
        if !(connected.len()..=connected.len() + relayed).contains(&up.sessions.len()) {
            return Some(format!("{} keys for {} peers", up.sessions.len(), connected.len()));
        }
        if up.receivers.len() > 2 * (connected.len() + relayed) {
            return Some(format!("{} receiving keys for {} peers", up.receivers.len(), connected.len()));
        }

        let run = self.peers[a].run;
        let pipes = self.net.pipes.keys().filter(|end| end.0 == a && end.1 == run).count();
        let udp_cut = &self.net.udp_cut;
        let without_udp = (0..self.peers.len()).filter(|&b| udp_cut.contains(&(a, b)) || udp_cut.contains(&(b, a)));
        // Loss and jitter make TCP worth using, or worth a trial.
        let paths = connected.iter().flat_map(|peer| up.router().paths_to(*peer, self.clock(a)));
        let measured = paths.filter(|path| path.is_tcp && path.measured.is_some());
        let spare = self.refused_stream_allowance(a) + without_udp.count().max(measured.count());
        (pipes > connected.len() + spare).then(|| format!("{pipes} streams for {} peers", connected.len()))
    }

    /// Returns the number of extra streams that a peer may have with peers whose dials may be refused at any time.
    fn refused_stream_allowance(&self, a: usize) -> usize {
        let network = self.peers[a].settings.network;
        let others = self.peers.iter().filter(|p| p.settings.network != network || p.settings.conn_limit > 0);
        16 * others.count()
    }

    /// Lets every peer flood a frame and then send one to every other peer, and checks that each addressee gets it
    /// once. A frame may be lost while routes change, so the exchange is repeated until they are stable.
    pub(crate) fn exchange_frames(&mut self) {
        let impairments = self.net.impairments;
        self.net.impairments.loss = 0;
        self.net.impairments.delay_ms = impairments.delay_ms.min(50);
        for group in self.joined() {
            if group.len() > 1 {
                let members: Vec<_> = group.iter().map(|n| (*n, self.container_with_address(*n))).collect();
                self.exchange_on_stable_routes(&members, Self::flood_all);
                self.exchange_on_stable_routes(&members, Self::send_all);
            }
        }
        self.net.impairments = impairments;
    }

    fn exchange_on_stable_routes(
        &mut self,
        members: &[(usize, usize)],
        send: impl Fn(&mut Self, &[(usize, usize)]) -> Vec<SentFrame>,
    ) {
        // A link's first cost takes seconds to measure.
        for _ in 0..20 {
            self.run_ms(500);
            let before = self.routes_of(members);
            let sent = send(self, members);
            self.run_ms(500);
            if self.routes_of(members) == before {
                for frame in &sent {
                    self.check_arrived(frame);
                }
                return;
            }
        }
        panic!("routes keep changing {}", self.replay_hint());
    }

    fn routes_of(&self, members: &[(usize, usize)]) -> Vec<Routes> {
        let routers = members.iter().map(|(n, _)| self.peers[*n].up().router());
        routers.map(|router| router.routes().clone()).collect()
    }

    fn flood_all(&mut self, members: &[(usize, usize)]) -> Vec<SentFrame> {
        let all: BTreeSet<_> = members.iter().map(|(n, _)| *n).collect();
        let mut sent = Vec::new();
        for (from, c) in members {
            sent.push(SentFrame { frame: self.send_frame(*c, None).unwrap(), from: *from, to: all.clone() });
        }
        sent
    }

    fn send_all(&mut self, members: &[(usize, usize)]) -> Vec<SentFrame> {
        let mut sent = Vec::new();
        for (from, c) in members {
            for (to, d) in members.iter().filter(|(to, _)| to != from) {
                sent.push(SentFrame {
                    frame: self.send_frame(*c, Some(*d)).unwrap(),
                    from: *from,
                    to: BTreeSet::from([*to]),
                });
            }
        }
        sent
    }

    fn check_arrived(&self, sent: &SentFrame) {
        self.model.count_checks(self.peers.len() - 1);
        for n in (0..self.peers.len()).filter(|n| *n != sent.from) {
            let times = self.model.deliveries(sent.frame, n, self.peers[n].run);
            let should = u64::from(sent.to.contains(&n));
            assert!(
                times == should,
                "n{n} delivered a frame from n{} {times} times instead of {should} {}",
                sent.from,
                self.replay_hint()
            );
        }
    }

    /// Returns a container of this host that has an address, and starts one if there is none.
    pub(crate) fn container_with_address(&mut self, n: usize) -> usize {
        if let Some(c) = self.model.containers_on(n).into_iter().find(|c| self.model.address(*c).is_some()) {
            return c;
        }

        // A peer without a pool of its own uses one that it has joined.
        let joined = self.peers[n].up().ipam().iter().next().map(Allocator::pool);
        let c = match joined {
            Some(pool) if self.peers[n].settings.pools.is_empty() => self.launch_in(n, pool),
            _ => self.launch(n),
        };
        let began = self.now;
        for _ in 0..200 {
            if self.model.address(c).is_some() {
                return c;
            }
            self.run_ms(200);
            if self.now > began + REMOVE_LOST_INTERVAL {
                self.remove_lost(0);
            }
        }
        let pools = self.peers[n].up().ipam().iter();
        let status: Vec<_> = pools.map(Allocator::status).collect();
        panic!("no address for n{n}: {status:?} {}", self.replay_hint());
    }
}

fn is_record(record: &weft_dns::NameRecord, container: &str, addr: std::net::IpAddr) -> bool {
    record.container == container && record.addr == addr
}
