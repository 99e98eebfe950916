//! Hosts with several addresses, some behind NATs, on wires whose delay, loss and size limits change, and that block
//! UDP or die. Frames of full size travel between all of them throughout.
//!
//! After each change, every link must come to use a path within one cost step of its best, and every route must do the
//! same, without a loop. Then nothing may change any more.

pub(crate) mod saturated;
#[cfg(test)]
mod tests;
mod truth;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use weft_api::Cidr;
use weft_peer::Input;
use weft_router::{PathStatus, Usage};
use weft_rules::{InterfaceAddresses, Report};
use weft_wire::PeerName;

use crate::broken::Broken;
use crate::wires::{Flaw, Nic, Wire};
use crate::world::World;

/// The time within which paths must converge. It covers the longest wait between two dials, the recovery of a distant
/// lossy path, and hold-downs that have doubled.
const PATH_CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(400);
/// The time for which all paths and routes must be optimal and unchanged to count as settled.
const SETTLED_SECS: u64 = 40;
/// The time for which settled paths and routes must then stay unchanged.
const STEADY_SECS: u64 = 60;
/// The replacement for [`SETTLED_SECS`] where the routers' estimates converge slowly: that of loss where a wire loses a
/// little, and that of delay where both transports are lossy.
const SETTLED_WITH_LOSS_SECS: u64 = 180;
/// A loss rate that routers tolerate, per mille.
const LITTLE_LOSS: u64 = 30;
/// The longest frame of a network with the default MTU.
const FULL_FRAME: usize = 1390;

/// Runs the story `paths`.
pub(crate) fn paths(seed: u64, broken: Broken) -> World {
    let mut world = World::with_peers(seed, 3 + usize::try_from(seed % 3).unwrap());
    world.broken = broken;
    world.net.impairments.delay_ms = 1;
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

/// A frame that was sent, with its source and destination hosts.
struct SentFrame {
    frame: usize,
    from: usize,
    to: usize,
}

/// A snapshot of each host's routes, and of the path that each link uses.
#[derive(Debug, PartialEq)]
struct RoutingSnapshot {
    routes: Vec<BTreeMap<PeerName, PeerName>>,
    paths: BTreeMap<(usize, usize), (SocketAddr, bool)>,
}

impl Traffic {
    /// Joins all hosts to host 0, and gives each a container.
    fn begin(mut world: World) -> Self {
        let hosts = 0..world.peers.len();
        for n in hosts.clone() {
            world.report_addresses(n);
        }
        for n in hosts.clone().skip(1) {
            world.connect(n, 0);
        }
        world.run_secs(5);
        let containers: Vec<usize> = hosts.map(|n| world.container_with_address(n)).collect();
        for container in &containers {
            world.send_frame(*container, None);
        }
        world.run_secs(1);
        Self { world, containers }
    }

    /// Sends a frame between each two hosts, and lets two seconds pass.
    fn round(&mut self) -> Vec<SentFrame> {
        let mut sent = Vec::new();
        for (from, to) in self.world.ordered_pairs() {
            let frame = self.world.send_padded_frame(self.containers[from], Some(self.containers[to]), FULL_FRAME);
            sent.push(SentFrame { frame: frame.unwrap(), from, to });
        }
        for n in 0..self.world.peers.len() {
            self.world.report_traffic(n);
        }
        self.world.run_secs(2);
        sent
    }

    /// Runs until all paths and routes are optimal and have been stable for a while. Returns the time until the last of
    /// them changed; published costs may change later.
    fn wait_until_best(&mut self) -> Duration {
        let began = self.world.now;
        let mut right_since = began;
        let mut moved_at = began;
        let mut routing = self.world.routing();
        let is_slow = self.world.net.wires.flaws.values().any(|flaw| flaw.udp_loss == LITTLE_LOSS || flaw.tcp_loss > 0);
        let settled = Duration::from_secs(if is_slow { SETTLED_WITH_LOSS_SECS } else { SETTLED_SECS });
        while self.world.now < right_since + settled {
            self.round();
            let changed = self.world.change_since(&routing);
            routing = self.world.routing();
            if changed.is_some() {
                moved_at = self.world.now;
            }
            if let Some(why) = self.world.first_suboptimal_choice().or(changed) {
                assert!(self.world.now - began < PATH_CONVERGENCE_TIMEOUT, "{why} {}", self.world.replay_hint());
                right_since = self.world.now;
            }
        }
        moved_at - began
    }

    /// Checks that no path or route changes, and that each frame arrives unless a wire on its route is lossy.
    fn check_steady(&mut self) {
        let routing = self.world.routing();
        for _ in 0..STEADY_SECS / 2 {
            let sent = self.round();
            let world = &self.world;
            if let Some(change) = world.change_since(&routing) {
                panic!("the wires are steady, but {change} {}", world.replay_hint());
            }
            for SentFrame { frame, from, to } in sent.into_iter().filter(|sent| world.is_lossless(sent.from, sent.to)) {
                let times = world.model.deliveries(frame, to, world.peers[to].run);
                assert_eq!(times, 1, "a frame from n{from} to n{to} {}", world.replay_hint());
                world.model.count_checks(1);
            }
        }
    }
}

impl World {
    fn ordered_pairs(&self) -> Vec<(usize, usize)> {
        let count = self.peers.len();
        (0..count).flat_map(|a| (0..count).map(move |b| (a, b))).filter(|(a, b)| a != b).collect()
    }

    /// Reports a host's addresses to its peer, as its kernel would.
    fn report_addresses(&mut self, n: usize) {
        let mut addresses = vec![Cidr::new(self.net.wires.address(n, Nic::Uplink).ip(), 32).unwrap()];
        if self.net.wires.lans.contains_key(&n) {
            addresses.push(Cidr::new(self.net.wires.address(n, Nic::Lan).ip(), 16).unwrap());
        }
        let interfaces = InterfaceAddresses {
            underlay: addresses.iter().map(|cidr| cidr.addr()).collect(),
            ..InterfaceAddresses::default()
        };
        self.dispatch(n, Input::Kernel(Report::Addresses(addresses)));
        self.dispatch(n, Input::Kernel(Report::InterfaceAddresses(interfaces)));
    }

    /// Reports to a peer that its routes have carried frames, as its data plane would.
    fn report_traffic(&mut self, n: usize) {
        let up = self.peers[n].up();
        let routes = &up.router().routes().unicast;
        let used: Vec<_> = up
            .sessions
            .iter()
            .filter(|(_, session)| routes.values().any(|via| *via == session.peer))
            .map(|(conn, session)| (*conn, session.peer))
            .collect();
        for (conn, name) in used {
            let neighbour = self.peers.iter().position(|peer| peer.name == name).unwrap();
            let usage = Usage { is_lossy: self.loses_datagrams(neighbour, n), ..Usage::default() };
            self.dispatch(n, Input::Traffic(conn, usage));
        }
    }

    fn change_wires(&mut self) {
        for (from, to) in self.ordered_pairs().into_iter().filter(|(a, b)| a < b) {
            for nic in [Nic::Uplink, Nic::Lan] {
                if self.chance(700) {
                    self.change_wire(Wire { from, to, nic });
                }
            }
        }
    }

    /// Gives a wire a new delay, and one direction of it a flaw.
    fn change_wire(&mut self, wire: Wire) {
        let max_micros = if self.chance(500) { 60_000 } else { 10_000 };
        let sound = Flaw { delay: Duration::from_micros(self.random(max_micros)), ..Flaw::default() };
        // The uplinks of host 0 keep the cluster together.
        let may_die = wire.from != 0 || wire.nic == Nic::Lan;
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
        self.count_fault(fault);
        let flawed = if self.chance(500) { wire } else { wire.back() };
        self.net.wires.flaws.insert(flawed, flaw);
        if flaw.is_dead || flaw.limit.is_some() {
            self.net.wires.flaws.insert(flawed.back(), flaw);
        }
    }

    /// Returns the paths from one host to another, the one in use first.
    fn paths_between(&self, from: usize, to: usize) -> Vec<PathStatus> {
        self.peers[from].up().router().paths_to(self.peers[to].name, self.clock(from))
    }

    /// Describes a path or a route that differs from the snapshot `before`, if one does.
    fn change_since(&self, before: &RoutingSnapshot) -> Option<String> {
        let current = self.routing();
        for (from, to) in self.ordered_pairs() {
            let left = before.paths.get(&(from, to));
            if current.paths.get(&(from, to)) != left {
                let flaws: Vec<_> = self.net.wires.flaws.iter().filter(|(wire, _)| wire.joins(from, to)).collect();
                let paths = self.paths_between(from, to);
                return Some(format!("n{from} has left {left:?} for n{to}, and has {paths:?} on {flaws:?}"));
            }
        }
        (current != *before).then(|| format!("the routes {:?} have become {:?}", before.routes, current.routes))
    }

    fn routing(&self) -> RoutingSnapshot {
        let routes = self.peers.iter().map(|peer| BTreeMap::clone(&peer.up().router().routes().unicast));
        let paths = self.ordered_pairs().into_iter().filter_map(|(from, to)| {
            let in_use = *self.paths_between(from, to).first()?;
            Some(((from, to), (in_use.address, in_use.is_tcp)))
        });
        RoutingSnapshot { routes: routes.collect(), paths: paths.collect() }
    }
}
