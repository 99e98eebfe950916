//! The invariants that hold at any moment, checked by a model that knows only the replies that containers got.
//!
//! * An address is used by one container among those that frames can pass between, and by one
//!   within a ring, unless a peer was taken over while it was cut off; no two peers of a ring may give
//!   it out (`reclaim.rs`); a container keeps its address over restarts of its peer.
//! * A frame is delivered at most once by each peer, and unchanged; no container receives a frame that another
//!   container sent from the receiver's own address.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv6Addr};
use std::time::{Duration, Instant};

use weft_dns::Domain;
use weft_ipam::{Addr, Allocator, ContainerId, RingId, Subnet};
use weft_peer::{Failure, ReplyData};
use weft_rules::Ports;
use weft_wire::{Frame, MacAddr};

use crate::endpoints::Engines;
use crate::objects::Change;
use crate::passwords::Keyring;
use crate::policies::Interface;
use crate::rogue::Rogue;
use crate::stolen::Theft;
use crate::world::World;

/// The time within which connected peers must find that they have created two rings for one pool.
const RIVAL_RINGS_TIMEOUT: Duration = Duration::from_secs(3);

/// The expected state of the cluster, with which the peers are compared.
#[derive(Default)]
pub(crate) struct Model {
    /// The address that was last reserved for a service or gateway.
    pub(crate) last_reserved: Option<weft_api::Cidr>,
    /// The answer to the latest survey.
    #[cfg(test)]
    pub(crate) last_survey: Option<weft_api::survey::Survey>,
    /// The number of comparisons with the model so far.
    pub(crate) checks: Cell<u64>,
    pub(crate) containers: Vec<Container>,
    /// The commands that apply or remove objects, in order.
    pub(crate) changes: Vec<Change>,
    /// The containers of the story `endpoints`, which send no frames.
    pub(crate) engines: Engines,
    /// The replies to the commands of Docker's plugin, by their numbers.
    pub(crate) plugin_replies: BTreeMap<u64, Result<ReplyData, Failure>>,
    pub(crate) keyring: Keyring,
    pub(crate) rogue: Option<Rogue>,
    pub(crate) theft: Option<Theft>,
    /// The containers that have been removed.
    pub(crate) removed: BTreeSet<usize>,
    /// The addresses in use, by host and container: assigned, not freed, and not lost to another peer.
    pub(crate) held_addresses: BTreeMap<(usize, ContainerId), Addr>,
    /// The time at which each ring gave out its first address.
    first_allocations: BTreeMap<(Subnet, RingId), Instant>,
    /// The containers that lost their address and still try to send from it.
    pub(crate) silenced: BTreeMap<(usize, ContainerId), Addr>,
    /// The containers that wait for an address.
    pub(crate) awaiting_address: BTreeSet<usize>,
    pub(crate) errors: Vec<(usize, Failure)>,
    /// The number of dropped datagrams, by the index of their `DropReason`.
    pub(crate) drops: BTreeMap<usize, u64>,
    pub(crate) relayed: u64,
    /// The last nonce counter that each peer has used to seal a datagram, by session.
    pub(crate) counters: BTreeMap<(usize, weft_wire::packet::ReceiverIndex), u64>,
    pub(crate) conflicts: u64,
    pub(crate) taken_over: u64,
    /// The number of addresses that electors took from a dead peer.
    pub(crate) reclaimed: u64,
    /// True if a peer that is cut off may be taken over, so that its latest addresses may be allocated again.
    pub(crate) takeovers: bool,
    /// True if hosts are removed while they run, or get old disks back, so that only the barrier keeps addresses apart.
    pub(crate) has_removals: bool,
    /// All frames that containers have sent.
    frames: Vec<Vec<u8>>,
    /// The number of deliveries, by frame, host and run.
    delivered: BTreeMap<(usize, usize, u64), u64>,
    /// True if addresses that are being claimed again must be unique like all others.
    pub(crate) strict: bool,
    /// True if links or address holders may have changed since the last check of uniqueness.
    pub(crate) recheck: bool,
    recheck_rings: bool,
}

/// A container as the model knows it.
#[derive(Debug, Clone)]
pub(crate) struct Container {
    pub(crate) host: usize,
    pub(crate) id: ContainerId,
    pub(crate) mac: MacAddr,
    /// The subnet of the container's address; `None` for the default pool.
    pub(crate) subnet: Option<Subnet>,
    /// The container's interface, once it is attached in a run with objects.
    pub(crate) interface: Option<Interface>,
}

/// Returns the name of the host's end of a container's interface.
pub(crate) fn port(c: usize) -> String {
    format!("veth{c}")
}

pub(crate) fn domain() -> Domain {
    "weft.local".parse().unwrap()
}

impl Model {
    pub(crate) fn count_checks(&self, times: usize) {
        self.checks.set(self.checks.get() + times as u64);
    }

    pub(crate) fn add_container(&mut self, host: usize, subnet: Option<Subnet>) -> usize {
        let c = self.containers.len();
        let [high, low] = u16::try_from(c).unwrap().to_be_bytes();
        self.containers.push(Container {
            host,
            id: ContainerId::new(format!("c{c}")).unwrap(),
            mac: MacAddr::from_bytes([0x02, 0xc0, 0, 0, high, low]),
            subnet,
            interface: None,
        });
        c
    }

    /// Returns a container's host and id, which are its key in the maps of addresses.
    pub(crate) fn container_key(&self, c: usize) -> (usize, ContainerId) {
        let container = &self.containers[c];
        (container.host, container.id.clone())
    }

    pub(crate) fn address(&self, c: usize) -> Option<Addr> {
        self.held_addresses.get(&self.container_key(c)).copied()
    }

    /// Returns the containers that run on a host.
    pub(crate) fn containers_on(&self, host: usize) -> Vec<usize> {
        (0..self.containers.len()).filter(|c| self.containers[*c].host == host && !self.removed.contains(c)).collect()
    }

    pub(crate) fn forget_peer(&mut self, n: usize) {
        self.removed.extend(self.containers_on(n));
        self.held_addresses.retain(|(at, _), _| *at != n);
        self.silenced.retain(|(at, _), _| *at != n);
    }

    /// Records that a container's request for an address was answered or refused.
    pub(crate) fn record_answer(&mut self, c: usize) {
        self.awaiting_address.remove(&c);
        self.recheck = true;
        self.recheck_rings = true;
    }

    /// Returns the host's ends of its containers' interfaces, as the reconciler lists them after applying `version`.
    pub(crate) fn port_list(&self, host: usize, version: u64) -> Ports {
        let (mut present, containers): (BTreeSet<_>, _) = self.engines.ports(host).into_iter().unzip();
        present.extend(self.containers_on(host).into_iter().map(port));
        Ports { version, present, containers, ..Ports::default() }
    }

    pub(crate) fn deliveries(&self, frame: usize, n: usize, run: u64) -> u64 {
        self.delivered.get(&(frame, n, run)).copied().unwrap_or(0)
    }
}

impl World {
    /// Records the address that a reply has assigned to a container.
    pub(crate) fn record_address(&mut self, c: usize, addr: Addr) {
        self.model.record_answer(c);
        let (n, container) = self.model.container_key(c);
        let held = self.peers[n].up().ipam().lookup(&container);
        // The container may already have lost the address again.
        if held.iter().any(|(a, _)| *a == addr) && !self.model.removed.contains(&c) {
            self.model.held_addresses.insert((n, container), addr);
        }
        if !self.skips_checks {
            let allocator = self.peers[n].up().ipam().iter().find(|allocator| allocator.pool().contains(addr));
            if let Some(ring) = allocator.and_then(|allocator| Some((allocator.pool(), allocator.status().ring?))) {
                self.model.first_allocations.entry(ring).or_insert(self.now);
            }
        }
    }

    /// Records the containers that a peer reports as having lost their addresses.
    pub(crate) fn record_conflicts(&mut self, n: usize) {
        for conflict in self.peers[n].up().ipam().iter().flat_map(Allocator::conflicts) {
            let container_key = (n, conflict.container.clone());
            if self.model.held_addresses.get(&container_key) == Some(&conflict.addr) {
                self.model.held_addresses.remove(&container_key);
                self.model.silenced.insert(container_key, conflict.addr);
                self.model.conflicts += 1;
                self.model.recheck = true;
            }
        }
    }

    /// Returns the reasons that a peer's status gives for its connections, failed ones included.
    #[cfg(test)]
    pub(crate) fn connection_errors(&self, n: usize) -> Vec<String> {
        let connections = self.peers[n].up().router().connections();
        connections.into_iter().filter_map(|connection| Some(connection.reason?.to_string())).collect()
    }

    /// Checks that a restarted peer still holds the addresses of its containers, which kept running.
    pub(crate) fn check_addresses_kept(&self, n: usize) {
        let ipam = self.peers[n].up().ipam();
        let held: BTreeSet<_> = ipam.holders().map(|(c, addr, _)| (c.clone(), addr)).collect();
        self.model.count_checks(self.model.held_addresses.len());
        for ((at, container), addr) in &self.model.held_addresses {
            assert!(
                *at != n || held.contains(&(container.clone(), *addr)),
                "{container} of n{n} has lost {addr} in a restart {}",
                self.replay_hint()
            );
        }
    }

    /// Checks that no address is used twice, if anything has changed that could cause that.
    pub(crate) fn check_addresses(&mut self) {
        if std::mem::take(&mut self.model.recheck) {
            self.check_connected_peers();
        }
        if std::mem::take(&mut self.model.recheck_rings) && !self.model.has_removals {
            self.check_ranges();
            if !self.model.takeovers {
                self.check_rings();
            }
        }
    }

    /// Returns whether an address is being claimed again because its owner was unreachable when the ring changed. When
    /// the owner becomes reachable through other peers, both holders send from it for a moment.
    fn is_unsettled(&self, n: usize, addr: Addr) -> bool {
        !self.model.strict && self.peers[n].up.as_ref().is_some_and(|up| up.forwarding.unsettled.contains(&addr))
    }

    /// Checks that no address is used twice among peers that frames pass between. A connection that is older than two
    /// rival rings does not count for their addresses: it has no barrier, which the protocol lists as not covered.
    fn check_connected_peers(&self) {
        let rivalries: BTreeSet<_> = self.model.held_addresses.values().map(|addr| self.rivals_since(*addr)).collect();
        for since in rivalries {
            let is_older = |a, b| since.is_some_and(|since| self.was_connected_before(a, b, since));
            for group in self.groups(|world, a, b| world.frames_pass(a, b) && !is_older(a, b)) {
                self.check_unique("among peers that frames pass between", |n, addr| {
                    group.contains(&n) && !self.is_unsettled(n, addr) && self.rivals_since(addr) == since
                });
            }
        }
    }

    /// Returns when the first of several rings for an address came into use, if they all just have.
    fn rivals_since(&self, addr: Addr) -> Option<Instant> {
        let rings = self.model.first_allocations.iter().filter(|((pool, _), _)| pool.contains(addr));
        let young: Vec<_> = rings.map(|(_, first)| *first).filter(|at| self.now - *at < RIVAL_RINGS_TIMEOUT).collect();
        if young.len() > 1 && !self.model.strict { young.into_iter().min() } else { None }
    }

    fn was_connected_before(&self, a: usize, b: usize, time: Instant) -> bool {
        self.net.pipes.iter().any(|(from, pipe)| (from.0, pipe.to.0) == (a, b) && pipe.opened < time)
    }

    fn check_rings(&self) {
        let statuses: BTreeMap<_, Vec<_>> = (0..self.peers.len())
            .filter(|n| self.peers[*n].up.is_some())
            .map(|n| (n, self.peers[n].up().ipam().iter().map(Allocator::status).collect()))
            .collect();
        let rings: BTreeSet<_> =
            statuses.values().flatten().filter_map(|status| Some((status.pool, status.ring?))).collect();
        for (pool, ring) in rings {
            self.check_unique("within a ring", |n, addr| {
                let mut pools = statuses.get(&n).into_iter().flatten();
                pools.any(|status| {
                    let unsettled = status.unsettled.iter().any(|u| u.addr == addr);
                    let ours = status.pool == pool && pool.contains(addr);
                    ours && status.ring == Some(ring) && !unsettled
                })
            });
        }
    }

    fn check_unique(&self, scope: &str, is_in_scope: impl Fn(usize, Addr) -> bool) {
        let mut users = BTreeMap::new();
        self.model.count_checks(self.model.held_addresses.len());
        for (container_key, addr) in &self.model.held_addresses {
            if !is_in_scope(container_key.0, *addr) {
                continue;
            }
            if let Some(other) = users.insert(*addr, container_key) {
                panic!("{addr} is used by {container_key:?} and {other:?} {scope} {}", self.replay_hint());
            }
        }
    }

    /// Returns whether each of two peers has the other as a neighbour in its forwarding tables.
    pub(crate) fn frames_pass(&self, a: usize, b: usize) -> bool {
        self.forwards_to(a, b) && self.forwards_to(b, a)
    }

    fn forwards_to(&self, from: usize, to: usize) -> bool {
        self.peers[from].up.as_ref().is_some_and(|up| up.forwarding.neighbours.contains_key(&self.peers[to].name))
    }

    /// Returns the connected components of the hosts under the relation `joined`, ordered by their first hosts.
    pub(crate) fn groups(&self, joined: impl Fn(&Self, usize, usize) -> bool) -> Vec<BTreeSet<usize>> {
        let mut groups = Vec::new();
        let mut left: BTreeSet<usize> = (0..self.peers.len()).collect();
        while let Some(first) = left.pop_first() {
            let mut group = BTreeSet::from([first]);
            let mut open = vec![first];
            while let Some(a) = open.pop() {
                let next: Vec<_> = left.iter().copied().filter(|b| joined(self, a, *b)).collect();
                for b in next {
                    left.remove(&b);
                    group.insert(b);
                    open.push(b);
                }
            }
            groups.push(group);
        }
        groups
    }

    /// Sends a frame from a container to another one's MAC, or to all. Returns the frame's index, or `None` if the
    /// container has no address or its peer is down.
    ///
    /// The frame is an ARP request, or for IPv6 a neighbour advertisement, from the address that the container has or
    /// has lost.
    pub(crate) fn send_frame(&mut self, c: usize, to: Option<usize>) -> Option<usize> {
        self.send_padded_frame(c, to, 0)
    }

    /// Sends a frame like [`Self::send_frame`], padded to at least `len` bytes.
    pub(crate) fn send_padded_frame(&mut self, c: usize, to: Option<usize>, len: usize) -> Option<usize> {
        let container_key = self.model.container_key(c);
        let addr =
            *self.model.held_addresses.get(&container_key).or_else(|| self.model.silenced.get(&container_key))?;
        self.peers[container_key.0].up.as_ref()?;

        let id = self.model.frames.len();
        let dst = to.map_or(MacAddr::BROADCAST, |to| self.model.containers[to].mac);
        let src = self.model.containers[c].mac;
        let mut frame = [dst.to_bytes(), src.to_bytes()].concat();
        match IpAddr::from(addr) {
            IpAddr::V4(ip) => {
                frame.extend([8, 6, 0, 1, 8, 0, 6, 4, 0, 1]);
                frame.extend(src.to_bytes());
                frame.extend(ip.octets());
                frame.extend([0; 6]);
                frame.extend(ip.octets());
            }
            IpAddr::V6(ip) => {
                frame.extend([0x86, 0xdd, 0x60, 0, 0, 0, 0, 32, 58, 255]);
                frame.extend(ip.octets());
                frame.extend(Ipv6Addr::LOCALHOST.octets());
                frame.extend([136, 0, 0, 0, 0, 0, 0, 0]);
                frame.extend(ip.octets());
            }
        }
        frame.resize(frame.len().max(len.saturating_sub(8)), 0);
        frame.extend((id as u64).to_be_bytes());

        self.model.frames.push(frame.clone());
        // The checks of deliveries notice a dropped frame.
        let _ = self.capture(container_key.0, &frame);
        self.run_effects(container_key.0);
        Some(id)
    }

    /// Records a delivered frame. Checks that it is unchanged, no duplicate, and not from a local container's address.
    pub(crate) fn record_delivery(&mut self, n: usize, bytes: &[u8]) {
        let id = usize::try_from(u64::from_be_bytes(*bytes.last_chunk().unwrap())).unwrap();
        self.model.count_checks(3);
        assert_eq!(self.model.frames.get(id).map(Vec::as_slice), Some(bytes), "a frame was changed");
        let run = self.peers[n].run;
        let times = self.model.delivered.entry((id, n, run)).or_default();
        *times += 1;
        assert!(*times == 1, "n{n} delivered a frame twice {}", self.replay_hint());

        let frame = Frame::new_checked(bytes).unwrap();
        let source: Addr = frame.sender().unwrap().into();
        let source_host = self.model.containers.iter().find(|container| container.mac == frame.src()).unwrap().host;
        if self.is_unsettled(n, source) || self.is_unsettled(source_host, source) {
            return;
        }
        let twin = self.model.held_addresses.iter().find(|((host, _), addr)| *host == n && **addr == source);
        if let Some(((_, container), addr)) = twin {
            panic!("{container} of n{n} receives a frame from its own address {addr} {}", self.replay_hint());
        }
    }
}
