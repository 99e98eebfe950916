//! Hosts on thin lines with deep queues, which a backup or an unresponsive stream fills.
//!
//! No path or route may change for that. A path that then turns really bad must be left although the traffic goes on.

use std::collections::BTreeMap;
use std::time::Duration;

use weft_peer::Input;
use weft_router::Usage;

use super::Traffic;
use crate::broken::Broken;
use crate::lines::{Direction, Line};
use crate::wires::{Flaw, Nic, Wire};
use crate::world::World;

/// The number of half seconds for which the lines are full, and within which a bad path must be left.
const TICKS: usize = 180;

/// The bulk traffic from one host to another.
struct Load {
    from: usize,
    to: usize,
    /// The offered rate, as a multiple of what the route carries.
    share: f64,
    /// The multiple to which the rate climbs, by a twentieth each half second.
    peak: f64,
    /// True if the sender slows down after a loss, as TCP does.
    is_responsive: bool,
}

/// Runs the story `saturated`.
pub(crate) fn saturated(seed: u64, broken: Broken) -> World {
    let hosts = 3 + usize::from(seed % 2 == 1);
    let mut world = World::with_peers(seed, hosts);
    world.broken = broken;
    world.net.impairments.delay_ms = 1;
    world.lay_lines();
    let from = world.pick(hosts);
    let to = (from + 1 + world.pick(hosts - 1)) % hosts;
    let mut load =
        Load { from, to, share: 1.0, peak: 1.1 + world.random(20) as f64 / 10.0, is_responsive: world.chance(500) };
    let mut traffic = Traffic::begin(world);
    traffic.wait_until_best();

    let mut world = traffic.world;
    let routing = world.routing();
    for _ in 0..TICKS {
        world.carry(&mut load);
        if let Some(change) = world.change_since(&routing) {
            panic!("a line is only full, but {change} {}", world.replay_hint());
        }
        world.model.count_checks(1);
    }
    world.check_bad_path_is_left(load);
    world
}

impl World {
    fn lay_lines(&mut self) {
        for n in 0..self.peers.len() {
            for direction in [Direction::Up, Direction::Down] {
                let line =
                    Line::new(5.0 + self.random(200) as f64, Duration::from_millis(20 + self.random(600)), self.now);
                self.net.wires.lines.insert((n, direction), line);
            }
        }
        for (from, to) in self.ordered_pairs() {
            let delay = Duration::from_millis(self.random(10));
            self.net.wires.flaws.insert(Wire { from, to, nic: Nic::Uplink }, Flaw { delay, ..Flaw::default() });
        }
    }

    /// Offers the load to the lines of its route for half a second, and reports it as the data planes would.
    fn carry(&mut self, load: &mut Load) {
        let route = self.route(load.from, load.to).unwrap_or_default();
        let ends: Vec<_> =
            route.windows(2).flat_map(|hop| [(hop[0], Direction::Up), (hop[1], Direction::Down)]).collect();
        let lines = &mut self.net.wires.lines;
        let mut rate = load.share * ends.iter().map(|end| lines[end].rate).fold(f64::INFINITY, f64::min);
        let mut offered = BTreeMap::new();
        for end in &ends {
            offered.insert(end, rate);
            rate = rate.min(lines[end].rate);
        }
        for (end, line) in lines {
            line.offer(offered.get(end).copied().unwrap_or(0.0), self.now);
        }
        self.run_ms(500);

        let overflows = self.net.wires.lines.values().any(|line| line.loss(self.now) > 0);
        load.share = if overflows && load.is_responsive { 0.9 } else { load.peak.min(load.share + 0.05) };
        let is_busy = self.broken != Broken::UnknownLoad;
        for hop in route.windows(2) {
            self.report_usage(hop[0], hop[1], Usage { is_busy, ..Usage::default() });
            let is_lossy = overflows || self.loses_datagrams(hop[0], hop[1]);
            self.report_usage(hop[1], hop[0], Usage { is_busy, is_lossy, ..Usage::default() });
        }
    }

    fn report_usage(&mut self, n: usize, neighbour: usize, usage: Usage) {
        let name = self.peers[neighbour].name;
        if let Some((&conn, _)) = self.peers[n].up().sessions.iter().find(|(_, session)| session.peer == name) {
            self.dispatch(n, Input::Traffic(conn, usage));
        }
    }

    fn check_bad_path_is_left(&mut self, mut load: Load) {
        let Load { from, to, .. } = load;
        let is_blocked = self.chance(500);
        let flaw = self.net.wires.flaws.get_mut(&Wire { from, to, nic: Nic::Uplink }).unwrap();
        if is_blocked {
            flaw.blocks_udp = true;
        } else {
            flaw.udp_loss = 300;
            // TCP cannot fill a line through so much loss.
            load.peak = 0.5;
        }
        self.count_fault(if is_blocked { "UDP blocked" } else { "UDP very lossy" });
        let is_left = (0..TICKS).any(|_| {
            self.carry(&mut load);
            self.paths_between(from, to).first().is_some_and(|path| path.is_tcp)
                || self.route(from, to).is_ok_and(|route| route.len() > 2)
        });
        assert!(is_left, "n{from} stays on a bad path to n{to} {}", self.replay_hint());
    }
}
