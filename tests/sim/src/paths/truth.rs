//! Computes the true costs of paths and routes from the wires, and compares the routers' choices with the best ones.

use std::time::Duration;

use weft_router::routing::costs::HOP_COST;
use weft_router::{Loss, Rank, path_cost};

use crate::wires::{Nic, Wire};
use crate::world::World;

/// The mean round trip of a wire without a flaw.
const BASE_RTT: Duration = Duration::from_millis(3);
/// The allowed error of a router's estimate of a round trip: the router's tolerance plus the jitter.
const RTT_TOLERANCE: Duration = Duration::from_millis(8);
/// The size of the datagrams that every usable UDP path has to carry.
const BASE_SIZE: usize = 548;

/// A wire with one transport, between two neighbours.
#[derive(Debug, Clone, Copy)]
struct Path {
    wire: Wire,
    is_tcp: bool,
}

impl World {
    /// Describes the first link or route that is not as good as it can be, if any.
    pub(super) fn first_suboptimal_choice(&self) -> Option<String> {
        let pairs = self.ordered_pairs();
        self.model.count_checks(2 * pairs.len());
        let of_links = pairs.iter().find_map(|(from, to)| self.wrong_path(*from, *to));
        of_links.or_else(|| self.wrong_route())
    }

    /// Returns whether no wire on the route between two hosts loses a frame, or delays it by a retransmission.
    pub(super) fn is_lossless(&self, from: usize, to: usize) -> bool {
        let hosts = self.route(from, to).unwrap();
        hosts.windows(2).all(|hop| {
            let path = self.path_in_use(hop[0], hop[1]).unwrap();
            self.loss_per_mille(path) == 0
        })
    }

    /// Returns whether frames from a host to its neighbour take UDP on a lossy wire.
    pub(super) fn loses_datagrams(&self, from: usize, to: usize) -> bool {
        self.path_in_use(from, to).is_some_and(|path| !path.is_tcp && self.net.wires.flaw(path.wire).udp_loss > 0)
    }

    fn wrong_path(&self, from: usize, to: usize) -> Option<String> {
        let statuses = self.paths_between(from, to);
        let link = self.peers[from].up().router().own_links().remove(&self.peers[to].name);
        let Some(best) = self.best_cost(from, to) else {
            return link.map(|link| format!("n{from} has {link:?} to n{to}, without a wire"));
        };
        let published = link.filter(|link| link.established).map(|link| link.cost);
        let is_right = self.path_in_use(from, to).zip(published).is_some_and(|(path, published)| {
            let rtt = self.rtt(path);
            let least = self.cost_at(path, rtt.saturating_sub(RTT_TOLERANCE));
            let most = self.cost_at(path, rtt + RTT_TOLERANCE);
            let is_near_best = self.least_cost(path).is_some_and(|cost| cost <= best + HOP_COST);
            is_near_best && (least..=most).contains(&published.into())
        });
        let is_waiting = statuses.iter().any(|status| matches!(status.rank, Rank::HeldDown(_)));
        if is_right && !is_waiting {
            return None;
        }
        let costs: Vec<_> = self.paths(from, to).map(|path| (path, self.cost(path))).collect();
        Some(format!("n{from} to n{to} could cost {best}, and has {link:?} by {statuses:#?} of {costs:?}"))
    }

    /// Compares the route between each two hosts with the best one (Floyd and Warshall).
    fn wrong_route(&self) -> Option<String> {
        let hosts = 0..self.peers.len();
        let mut best = vec![Vec::new(); self.peers.len()];
        for (a, row) in best.iter_mut().enumerate() {
            row.extend(hosts.clone().map(|b| self.best_cost(a, b).map_or(u32::MAX, |cost| cost + HOP_COST)));
        }
        for via in hosts {
            for (a, b) in self.ordered_pairs() {
                best[a][b] = best[a][b].min(best[a][via].saturating_add(best[via][b]));
            }
        }

        for (from, to) in self.ordered_pairs() {
            let route = match self.route(from, to) {
                Ok(route) => route,
                Err(why) => return Some(why),
            };
            let hops = route.windows(2).map(|hop| Some(HOP_COST + self.least_cost(self.path_in_use(hop[0], hop[1])?)?));
            let cost: Option<u32> = hops.sum();
            let best = best[from][to];
            if cost.is_none_or(|cost| cost > best + HOP_COST) {
                let links: Vec<_> = self.peers.iter().map(|peer| (peer.name, peer.up().router().own_links())).collect();
                return Some(format!("{route:?} costs {cost:?}, the best {best}, with the links {links:?}"));
            }
        }
        None
    }

    /// Returns the hosts that a frame passes by the routes of each, or describes a dead end or a loop.
    pub(super) fn route(&self, from: usize, to: usize) -> Result<Vec<usize>, String> {
        let mut route = vec![from];
        let mut at = from;
        while at != to {
            let via = self.peers[at].up().router().routes().unicast.get(&self.peers[to].name);
            at = self
                .peers
                .iter()
                .position(|peer| Some(&peer.name) == via)
                .ok_or(format!("{route:?} ends before n{to}"))?;
            if route.contains(&at) {
                return Err(format!("{route:?} loops on its way to n{to}"));
            }
            route.push(at);
        }
        Ok(route)
    }

    fn path_in_use(&self, from: usize, to: usize) -> Option<Path> {
        let status = *self.paths_between(from, to).first()?;
        Some(Path { wire: self.net.wires.wire_to(from, status.address)?, is_tcp: status.is_tcp })
    }

    fn paths(&self, from: usize, to: usize) -> impl Iterator<Item = Path> {
        [Nic::Uplink, Nic::Lan]
            .map(|nic| Wire { from, to, nic })
            .into_iter()
            .filter(|wire| wire.from != wire.to && self.net.wires.is_up(*wire))
            .flat_map(|wire| [false, true].map(|is_tcp| Path { wire, is_tcp }))
    }

    fn best_cost(&self, from: usize, to: usize) -> Option<u32> {
        self.paths(from, to).filter_map(|path| Some(self.cost(path)? + self.uncertainty(path))).min()
    }

    fn least_cost(&self, path: Path) -> Option<u32> {
        Some(self.cost(path)?.saturating_sub(self.uncertainty(path)))
    }

    /// Returns the amount by which a router may misjudge a path's surcharge for loss, which is a multiple of a delay
    /// that it knows only within its tolerance. Zero for a path that is not lossy.
    fn uncertainty(&self, path: Path) -> u32 {
        self.loss_surcharge(path, RTT_TOLERANCE) - self.loss_surcharge(path, Duration::ZERO)
    }

    fn loss_surcharge(&self, path: Path, rtt: Duration) -> u32 {
        self.cost_at(path, rtt) - u32::from(path_cost(rtt, Loss::Tolerable, path.is_tcp))
    }

    /// Returns the true cost of a path; `None` unless it carries frames of every size.
    fn cost(&self, path: Path) -> Option<u32> {
        let wires = &self.net.wires;
        let both = [path.wire, path.wire.back()];
        let works = if path.is_tcp {
            both.iter().any(|wire| wires.can_dial(*wire))
        } else {
            both.iter().all(|wire| {
                let flaw = wires.flaw(*wire);
                wires.is_up(*wire) && !flaw.blocks_udp && flaw.limit.is_none_or(|limit| limit >= BASE_SIZE)
            })
        };
        works.then(|| self.cost_at(path, self.rtt(path)))
    }

    fn cost_at(&self, path: Path, rtt: Duration) -> u32 {
        let loss = match self.loss_per_mille(path) {
            0..50 => Loss::Tolerable,
            50..200 => Loss::Lossy,
            _ => Loss::Heavy,
        };
        path_cost(rtt, loss, path.is_tcp).into()
    }

    fn rtt(&self, path: Path) -> Duration {
        BASE_RTT + self.net.wires.flaw(path.wire).delay + self.net.wires.flaw(path.wire.back()).delay
    }

    fn loss_per_mille(&self, path: Path) -> u64 {
        let flaws = [path.wire, path.wire.back()].map(|wire| self.net.wires.flaw(wire));
        flaws.iter().map(|flaw| if path.is_tcp { flaw.tcp_loss } else { flaw.udp_loss }).sum()
    }
}
