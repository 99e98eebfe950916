//! Hosts with several addresses, some behind NATs, on wires whose delay, loss and size limits change, and that block UDP
//! or die. Frames of full size travel between all of them throughout.
//!
//! After each change, every link must come to use a path within one cost step of its best, and every route must do the
//! same, without a loop. Then nothing may change any more.

#[cfg(test)]
mod tests;
mod truth;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use weft_api::Cidr;
use weft_desired::{Cards, Report};
use weft_peer::Input;
use weft_router::{PathStatus, Usage};
use weft_wire::PeerName;

use crate::broken::Broken;
use crate::wires::{Card, Flaw, Wire, address};
use crate::world::World;

/// Covers the longest wait between two dials, the recovery of a lossy path that is far away, and hold-downs that have
/// doubled.
const BOUND: Duration = Duration::from_secs(400);
/// For how long all must have been right and unchanged before the links count as settled, and for how long it must stay so.
const SETTLED_SECS: u64 = 40;
const STEADY_SECS: u64 = 60;
/// The first of these where verdicts change slowly: that on loss where a wire loses a little, and those on delay where
/// both transports are lossy.
const SETTLED_WITH_LOSS_SECS: u64 = 180;
/// A loss that is tolerated, per mille.
const LITTLE_LOSS: u64 = 30;
/// The longest frame of a network with the default MTU.
const FULL_FRAME: usize = 1390;

pub(crate) fn paths(seed: u64, broken: Broken) -> World {
    let mut world = World::of(seed, 3 + usize::try_from(seed % 3).unwrap());
    world.is_story = true;
    world.story = Some("paths");
    world.broken = broken;
    world.net.weather.delay_ms = 1;
    // Host 0 is the public one that all others join.
    for n in 0..world.peers.len() {
        if world.chance(650) {
            let lan = world.random(4) / 3;
            world.net.wires.lans.insert(n, lan);
        }
        if n > 0 && world.chance(450) {
            world.net.wires.behind_nat.insert(n);
        }
    }
    let mut traffic = Traffic::begin(world);
    for _ in 0..2 {
        traffic.world.change_wires();
        traffic.wait_until_best();
        traffic.check_steady();
    }
    traffic.world
}

/// A cluster in which each host's container sends to all others.
struct Traffic {
    world: World,
    containers: Vec<usize>,
}

/// A frame on its way.
struct Sent {
    frame: usize,
    from: usize,
    to: usize,
}

/// All that decides which way frames take: each host's routes, and the path of each link.
#[derive(Debug, PartialEq)]
struct Ways {
    routes: Vec<BTreeMap<PeerName, PeerName>>,
    paths: BTreeMap<(usize, usize), (SocketAddr, bool)>,
}

impl Traffic {
    /// Joins all hosts to host 0, and gives each a container.
    fn begin(mut world: World) -> Self {
        let hosts = 0..world.peers.len();
        hosts.clone().for_each(|n| world.report_cards(n));
        hosts.clone().skip(1).for_each(|n| world.connect(n, 0));
        world.run_secs(5);
        let containers: Vec<usize> = hosts.map(|n| world.speaker(n)).collect();
        for container in &containers {
            world.send_frame(*container, None);
        }
        world.run_secs(1);
        Self { world, containers }
    }

    /// Sends a frame between each two hosts, and lets two seconds pass.
    fn round(&mut self) -> Vec<Sent> {
        let mut sent = Vec::new();
        for (from, to) in self.world.ordered_pairs() {
            let frame = self.world.send_padded_frame(self.containers[from], Some(self.containers[to]), FULL_FRAME);
            sent.push(Sent { frame: frame.unwrap(), from, to });
        }
        (0..self.world.peers.len()).for_each(|n| self.world.report_traffic(n));
        self.world.run_secs(2);
        sent
    }

    /// Runs until all paths and routes are the best, and have stood still for a while. Returns how long it took until the last
    /// one moved; published costs may follow later.
    fn wait_until_best(&mut self) -> Duration {
        let began = self.world.now;
        let mut right_since = began;
        let mut moved_at = began;
        let mut ways = self.world.ways();
        let is_slow = self.world.net.wires.flaws.values().any(|flaw| flaw.udp_loss == LITTLE_LOSS || flaw.tcp_loss > 0);
        let settled = Duration::from_secs(if is_slow { SETTLED_WITH_LOSS_SECS } else { SETTLED_SECS });
        while self.world.now < right_since + settled {
            self.round();
            let changed = self.world.change_since(&ways);
            ways = self.world.ways();
            if changed.is_some() {
                moved_at = self.world.now;
            }
            if let Some(why) = self.world.first_wrong_way().or(changed) {
                assert!(self.world.now - began < BOUND, "{why} {}", self.world.replay());
                right_since = self.world.now;
            }
        }
        moved_at - began
    }

    /// Checks that no way changes, and that each frame arrives unless a wire on its way loses some.
    fn check_steady(&mut self) {
        let ways = self.world.ways();
        for _ in 0..STEADY_SECS / 2 {
            let sent = self.round();
            let world = &self.world;
            if let Some(change) = world.change_since(&ways) {
                panic!("the wires are steady, but {change} {}", world.replay());
            }
            for Sent { frame, from, to } in sent.into_iter().filter(|sent| world.is_lossless(sent.from, sent.to)) {
                let times = world.model.deliveries(frame, to, world.peers[to].run);
                assert_eq!(times, 1, "a frame from n{from} to n{to} {}", world.replay());
                world.model.checked(1);
            }
        }
    }
}

impl World {
    fn ordered_pairs(&self) -> Vec<(usize, usize)> {
        let count = self.peers.len();
        (0..count).flat_map(|a| (0..count).map(move |b| (a, b))).filter(|(a, b)| a != b).collect()
    }

    /// Tells a host its addresses, as its kernel would.
    fn report_cards(&mut self, n: usize) {
        let mut addresses = vec![Cidr::new(address(n, Card::Uplink).ip(), 32).unwrap()];
        if self.net.wires.lans.contains_key(&n) {
            addresses.push(Cidr::new(address(n, Card::Lan).ip(), 16).unwrap());
        }
        let cards = Cards { underlay: addresses.iter().map(|cidr| cidr.addr()).collect(), overlay: Vec::new() };
        self.tell(n, Input::Kernel(Report::Addresses(addresses)));
        self.tell(n, Input::Kernel(Report::Cards(cards)));
    }

    /// Tells a host that its routes have carried frames, as its data plane would.
    fn report_traffic(&mut self, n: usize) {
        let up = self.peers[n].up();
        let routes = &up.router().routes().unicast;
        let used = up.sessions.iter().filter(|(_, session)| routes.values().any(|via| *via == session.peer));
        let used: Vec<_> = used.map(|(conn, session)| (*conn, session.peer)).collect();
        for (conn, name) in used {
            let neighbour = self.peers.iter().position(|peer| peer.name == name).unwrap();
            let usage = Usage { is_lossy: self.loses_datagrams(neighbour, n), ..Usage::default() };
            self.tell(n, Input::Traffic(conn, usage));
        }
    }

    fn change_wires(&mut self) {
        for (from, to) in self.ordered_pairs().into_iter().filter(|(a, b)| a < b) {
            for card in [Card::Uplink, Card::Lan] {
                if self.chance(700) {
                    self.change_wire(Wire { from, to, card });
                }
            }
        }
    }

    /// Gives a wire a new delay, and one direction of it a flaw.
    fn change_wire(&mut self, wire: Wire) {
        let most = if self.chance(500) { 60_000 } else { 10_000 };
        let sound = Flaw { delay: Duration::from_micros(self.random(most)), ..Flaw::default() };
        // The uplinks of host 0 keep the cluster together.
        let may_die = wire.from != 0 || wire.card == Card::Lan;
        self.net.wires.flaws.extend([(wire, sound), (wire.back(), sound)]);
        let has_tcp = self.net.wires.can_dial(wire) || self.net.wires.can_dial(wire.back());
        let loss = 120 + self.random(20);
        let (fault, flaw) = match self.random(14) {
            0 => ("little loss", Flaw { udp_loss: LITTLE_LOSS, ..sound }),
            1 => ("UDP lossy", Flaw { udp_loss: loss, ..sound }),
            2 => ("all lossy", Flaw { udp_loss: loss, tcp_loss: loss, ..sound }),
            3 => ("UDP very lossy", Flaw { udp_loss: 3 * loss, ..sound }),
            4 | 5 => ("UDP blocked", Flaw { blocks_udp: true, ..sound }),
            6 | 7 => ("size limited", Flaw { limit: Some(548 + self.pick(900)), ..sound }),
            8 if has_tcp => ("long datagrams dropped", Flaw { limit: Some(300), ..sound }),
            9 | 10 if may_die => ("wire dead", Flaw { is_dead: true, ..sound }),
            _ => ("delay changed", sound),
        };
        self.fault(fault);
        let flawed = if self.chance(500) { wire } else { wire.back() };
        self.net.wires.flaws.insert(flawed, flaw);
        if flaw.is_dead || flaw.limit.is_some() {
            self.net.wires.flaws.insert(flawed.back(), flaw);
        }
    }

    /// The paths from one host to another, the one in use first.
    fn paths_between(&self, from: usize, to: usize) -> Vec<PathStatus> {
        self.peers[from].up().router().paths_to(self.peers[to].name, self.clock(from))
    }

    /// Describes a link or a route that differs from what it was, if one does.
    fn change_since(&self, before: &Ways) -> Option<String> {
        let ways = self.ways();
        let has_moved = |pair: &(usize, usize)| ways.paths.get(pair) != before.paths.get(pair);
        let Some((from, to)) = self.ordered_pairs().into_iter().find(has_moved) else {
            return (ways != *before).then(|| format!("the routes {:?} have become {:?}", before.routes, ways.routes));
        };
        let flaws: Vec<_> = self.net.wires.flaws.iter().filter(|(wire, _)| wire.joins(from, to)).collect();
        let (left, paths) = (before.paths.get(&(from, to)), self.paths_between(from, to));
        Some(format!("n{from} has left {left:?} for n{to}, and has {paths:?} on {flaws:?}"))
    }

    fn ways(&self) -> Ways {
        let routes = self.peers.iter().map(|peer| BTreeMap::clone(&peer.up().router().routes().unicast));
        let paths = self.ordered_pairs().into_iter().filter_map(|(from, to)| {
            let in_use = *self.paths_between(from, to).first()?;
            Some(((from, to), (in_use.address, in_use.is_tcp)))
        });
        Ways { routes: routes.collect(), paths: paths.collect() }
    }
}
