//! Links whose delay and loss change, or that pass no UDP: routes must come within the price of one hop of the best, and
//! then stand still.

use std::collections::BTreeMap;
use std::time::Duration;

use weft_router::routing::costs::HOP;
use weft_wire::PeerName;

use crate::broken::Broken;
use crate::underlay::Flaw;
use crate::world::World;

/// The mean round trip of a link without a flaw, in milliseconds.
const BASE_RTT: u32 = 3;
/// How far a published cost may be from the truth: the router's tolerance, and the jitter.
const TOLERANCE: u32 = 8;
/// Covers the recovery of a lossy link, and a hold-down that has doubled.
const BOUND: Duration = Duration::from_secs(200);
const STEADY_SECS: u64 = 30;

pub(crate) fn paths(seed: u64, broken: Broken) -> World {
    let mut world = World::of(seed, 3 + usize::try_from(seed % 4).unwrap());
    (world.is_story, world.story, world.broken) = (true, Some("paths"), broken);
    world.net.weather.delay_ms = 1;
    // Some pairs have no link at all, so that routes have up to five hops.
    for (a, b) in world.pairs() {
        if a + 1 < b && world.chance(300) {
            world.net.cut.extend([(a, b), (b, a)]);
        }
    }
    (1..world.peers.len()).for_each(|n| world.connect(n, n - 1));
    world.settle();
    for _ in 0..2 {
        world.change_links();
        world.wait_for_costs();
        world.check_routes();
        let routes = world.unicast_routes();
        for _ in 0..STEADY_SECS {
            world.run_secs(1);
            assert_eq!(world.unicast_routes(), routes, "steady links {}", world.replay());
        }
    }
    world
}

impl World {
    fn pairs(&self) -> Vec<(usize, usize)> {
        let count = self.peers.len();
        (0..count).flat_map(|a| (a + 1..count).map(move |b| (a, b))).collect()
    }

    fn change_links(&mut self) {
        for (a, b) in self.pairs() {
            if self.chance(300) {
                continue;
            }
            let most = if self.chance(500) { 100_000 } else { 15_000 };
            let delay = Duration::from_micros(self.random(most));
            let (way, back) = if self.chance(500) { ((a, b), (b, a)) } else { ((b, a), (a, b)) };
            self.net.udp_cut.retain(|cut| ![way, back].contains(cut));
            let mut loss = 0;
            match self.random(10) {
                0 | 1 => loss = 120 + self.random(180),
                2 => {
                    self.fault("datagrams cut one way");
                    self.net.udp_cut.insert(way);
                }
                _ => self.fault("delay changed"),
            }
            self.net.flaws.extend([(way, Flaw { delay, loss }), (back, Flaw { delay, loss: 0 })]);
        }
    }

    /// What the link between two peers really costs beside its hop, if there is one.
    fn true_cost(&self, a: usize, b: usize) -> Option<u32> {
        let (there, back) = (self.net.flaw(a, b), self.net.flaw(b, a));
        let is_cut = |way| self.net.udp_cut.contains(&way);
        let penalty = match there.loss + back.loss {
            _ if is_cut((a, b)) || is_cut((b, a)) => 1000,
            0 => 0,
            _ => 500,
        };
        let rtt = u32::try_from((there.delay + back.delay).as_millis()).unwrap() + BASE_RTT;
        (a != b && self.net.joins(a, b)).then_some(rtt + penalty)
    }

    /// Runs until both ends of each link publish its true cost, and all peers have heard of that.
    fn wait_for_costs(&mut self) {
        let began = self.now;
        let wrong = |world: &Self| {
            let ways = world.pairs().into_iter().flat_map(|(a, b)| [(a, b), (b, a)]);
            ways.into_iter().find_map(|(a, b)| {
                let truth = world.true_cost(a, b)?;
                let link = world.peers[a].up().router().own_links().remove(&world.peers[b].name);
                let cost = link.filter(|link| link.established).and_then(|link| link.cost);
                let is_right = cost.is_some_and(|cost| truth.abs_diff(cost.into()) <= TOLERANCE);
                (!is_right).then(|| format!("n{a} to n{b} costs {truth}, not {link:?}"))
            })
        };
        while let Some(why) = wrong(self) {
            assert!(self.now - began < BOUND, "{why} {}", self.replay());
            self.run_secs(1);
        }
        // A cost that is only just wrong may still be under a hold-down.
        self.run_secs(40);
    }

    /// Follows the route between each two peers, and compares it with the best one (Floyd and Warshall).
    fn check_routes(&self) {
        let all = || 0..self.peers.len();
        let link = |a, b| self.true_cost(a, b).map_or(u32::MAX, |cost| cost + HOP);
        let mut best: Vec<Vec<u32>> = all().map(|a| all().map(|b| link(a, b)).collect()).collect();
        for (via, a, b) in all().flat_map(|via| all().flat_map(move |a| all().map(move |b| (via, a, b)))) {
            best[a][b] = best[a][b].min(best[a][via].saturating_add(best[via][b]));
        }
        let routes = self.unicast_routes();
        for (from, to) in self.pairs().into_iter().flat_map(|(a, b)| [(a, b), (b, a)]) {
            let (mut way, mut cost) = (vec![from], 0);
            while let Some(&at) = way.last().filter(|at| **at != to) {
                let via = routes[at][&self.peers[to].name];
                let next = all().find(|n| self.peers[*n].name == via).unwrap();
                assert!(!way.contains(&next), "a loop after {way:?} {}", self.replay());
                cost += link(at, next);
                way.push(next);
            }
            let best = best[from][to];
            assert!(cost <= best + HOP, "{way:?} costs {cost}, the best {best} {}", self.replay());
            self.model.checked(1);
        }
    }

    fn unicast_routes(&self) -> Vec<BTreeMap<PeerName, PeerName>> {
        let of = |peer: &crate::peer::Peer| BTreeMap::clone(&peer.up().router().routes().unicast);
        self.peers.iter().map(of).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::handover::Outcome;

    #[test]
    fn routes_follow_the_links() {
        for seed in 0..4 {
            paths(seed, Broken::Nothing);
        }
    }

    fn is_over_tcp(world: &World) -> [bool; 2] {
        let of = |n: usize| world.peers[n].up().router().connections();
        [0, 1].map(|n| of(n).iter().any(|link| link.is_over_tcp))
    }

    #[test]
    fn two_hosts_fall_back_to_tcp_and_return_without_losing_their_link() {
        for seed in 0..20 {
            let mut world = World::of(seed, 2);
            world.connect(1, 0);
            world.settle();
            let way = if seed % 2 == 0 { (0, 1) } else { (1, 0) };
            for is_cut in [true, false, true] {
                world.net.udp_cut = is_cut.then_some(way).into_iter().collect();
                for _ in 0..600 {
                    world.run_ms(100);
                    assert!(world.frames_pass(0, 1), "{}", world.replay());
                }
                assert_eq!(is_over_tcp(&world), [is_cut; 2]);
                assert_eq!(world.net.pipes.len(), if is_cut { 4 } else { 2 });
                world.exchange_frames();
            }
        }
    }

    #[test]
    fn hosts_that_never_had_udp_keep_their_stream_over_handovers_and_get_another_when_it_breaks() {
        let mut world = World::of(1, 2);
        world.net.udp_cut.extend([(0, 1), (1, 0)]);
        world.connect(1, 0);
        assert!(world.settle() < Duration::from_secs(4));
        let pipes: Vec<_> = world.net.pipes.keys().copied().collect();
        for n in [0, 1, 0, 1] {
            assert!(world.hand_over(n, Outcome::Done));
            world.exchange_frames();
            world.run_secs(40);
            assert!(world.net.pipes.keys().eq(&pipes));
        }
        for _ in 0..10 {
            world.break_a_pipe();
            world.run_secs(1);
            world.settle();
            assert_eq!(is_over_tcp(&world), [true; 2]);
        }
    }

    #[test]
    fn floods_avoid_a_lossy_link_too() {
        let mut world = World::of(2, 3);
        world.net.weather.delay_ms = 1;
        world.connect(1, 0);
        world.connect(2, 0);
        world.settle();
        world.net.flaws.insert((1, 2), Flaw { loss: 300, ..Flaw::default() });
        world.wait_for_costs();
        (0..20).for_each(|_| world.exchange_frames());
    }
}
