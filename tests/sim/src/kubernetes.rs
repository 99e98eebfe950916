//! A Kubernetes cluster whose nodes are deleted and made again, among partitions and power cuts.
//!
//! Each router hears of a change of the nodes a moment later, unless it is cut off from the API server. The pods of a
//! deleted node end with it.
//!
//! Invariant, checked twice a second: no two listed nodes may give out the same address, whatever each of them knows,
//! and no two pods have one. A node that owns addresses may give them out, however many other nodes are off.

use std::collections::BTreeMap;
use std::time::Duration;

use weft_ipam::{Addr, Init, Times};
use weft_peer::{ClusterView, Input};

use crate::broken::Broken;
use crate::chaos::partition;
use crate::peer::Settings;
use crate::scale::until;
use crate::wires::{Card, address};
use crate::world::World;

/// Short enough for the electors to take over a node that is off, if they did.
const TIMES: Times = Times {
    ack: Duration::from_secs(2),
    lease: Duration::from_secs(30),
    takeover: Duration::from_secs(60),
    quarantine: Duration::from_secs(600),
    probation: Duration::from_secs(10),
};
const EVENTS: usize = 12;
const MAX_PODS: usize = 4;

/// The simulated world, and the API server beside it.
struct Cluster {
    world: World,
    /// The UID of each Node object, by the number of its host.
    nodes: BTreeMap<usize, usize>,
    next_uid: usize,
    /// The objects that each router knows, and in which of its runs it has listed them.
    views: BTreeMap<usize, (u64, BTreeMap<usize, usize>)>,
    /// The host whose router does not reach the API server.
    cut_off: Option<usize>,
}

/// Tells the story of a seed.
pub(crate) fn kubernetes(seed: u64, broken: Broken) -> World {
    let mut cluster = Cluster::new(seed, broken);
    for _ in 0..EVENTS {
        cluster.disturb();
        let seconds = 1 + cluster.world.random(90);
        cluster.run(seconds);
    }
    cluster.recover();
    cluster.last_node_starts_pods();
    cluster.deleted_nodes_are_taken_over();
    cluster.world
}

impl Cluster {
    fn new(seed: u64, broken: Broken) -> Self {
        let mut world = World::new(seed);
        world.is_story = true;
        world.story = Some("kubernetes");
        world.broken = broken;
        // The world's own check of ranges does not know that a deleted node starts no pods.
        world.model.has_removals = true;
        world.net.weather.delay_ms = 1 + world.random(60);
        let count = 3 + world.pick(3);
        for n in 0..count {
            let pools = vec!["10.32.0.0/20".parse().unwrap()];
            world.add(Settings { pools, init: Init::Consensus(Some(count)), times: TIMES, ..Settings::new(n) });
        }
        let nodes = (0..count).zip(0..count).collect();
        let mut cluster = Self { world, nodes, next_uid: count, views: BTreeMap::new(), cut_off: None };
        cluster.run(30);
        cluster
    }

    fn hosts(&self) -> std::ops::Range<usize> {
        0..self.world.peers.len()
    }

    fn disturb(&mut self) {
        let n = self.world.pick(self.world.peers.len());
        match self.world.random(10) {
            0 | 1 => partition(&mut self.world),
            2 => self.world.net.heal(),
            3..6 if self.nodes.len() > 1 => self.delete_node(n),
            3..8 => self.hosts().for_each(|n| self.register(n)),
            8 if self.world.peers[n].up.is_some() => {
                self.world.fault("power lost");
                self.world.kill(n, true);
            }
            8 => self.world.start(n),
            _ => {
                self.world.fault("API server cut off");
                self.cut_off = self.cut_off.xor(Some(n));
                if let Some(n) = self.cut_off {
                    self.send_view(n);
                }
            }
        }
    }

    fn delete_node(&mut self, n: usize) {
        self.world.fault("node deleted");
        self.nodes.remove(&n);
    }

    /// A host's kubelet makes its Node object, unless that exists.
    fn register(&mut self, n: usize) {
        if !self.nodes.contains_key(&n) {
            self.world.fault("node made again");
            self.nodes.insert(n, self.next_uid);
            self.next_uid += 1;
            self.world.start(n);
            // The kubelet ends the pods of the earlier object.
            self.world.model.on(n).into_iter().for_each(|pod| self.world.remove(pod));
        }
    }

    /// Runs so many seconds, while pods come and go.
    fn run(&mut self, seconds: u64) {
        for _ in 0..seconds * 2 {
            for n in self.hosts() {
                if !self.is_informed(n) && self.cut_off != Some(n) && self.world.chance(500) {
                    self.send_view(n);
                }
            }
            self.world.run_ms(500);
            self.check_ranges();
            self.check_pods();
            let n = self.world.pick(self.world.peers.len());
            if self.starts_pods(n) && self.world.chance(250) {
                match self.world.model.on(n).as_slice() {
                    pods @ [oldest, ..] if pods.len() >= MAX_PODS => self.world.remove(*oldest),
                    _ => _ = self.world.launch(n),
                }
            }
        }
    }

    /// Whether the present run of a host's router has the present list.
    fn is_informed(&self, n: usize) -> bool {
        self.views.get(&n).is_some_and(|(run, nodes)| *run == self.world.peers[n].run && *nodes == self.nodes)
    }

    /// A pod gets its address only after the router has heard of it from the API server, and so of its node.
    fn starts_pods(&self, n: usize) -> bool {
        let Some((run, known)) = self.views.get(&n) else {
            return false;
        };
        let peer = &self.world.peers[n];
        peer.up.is_some() && *run == peer.run && self.nodes.get(&n).is_some_and(|uid| known.get(&n) == Some(uid))
    }

    fn send_view(&mut self, n: usize) {
        if self.world.peers[n].up.is_none() {
            return;
        }
        let are_nodes_current = self.cut_off != Some(n);
        let known = if are_nodes_current {
            self.views.insert(n, (self.world.peers[n].run, self.nodes.clone()));
            self.nodes.clone()
        } else {
            self.views.remove(&n).map(|(_, known)| known).unwrap_or_default()
        };
        let view = ClusterView {
            node: format!("n{n}"),
            id: Some("cluster".to_owned()),
            uid: known.get(&n).map(ToString::to_string),
            nodes: known.keys().map(|n| (format!("n{n}"), Some(address(*n, Card::Uplink).ip()))).collect(),
            are_nodes_current,
            ..ClusterView::default()
        };
        self.world.tell(n, Input::Cluster(Box::new(view)));
    }

    fn usable_ranges(&self, n: usize) -> Vec<(Addr, Addr)> {
        let pools = self.world.peers[n].up().ipam().iter();
        pools.flat_map(|pool| pool.usable_ranges(self.world.clock(n))).collect()
    }

    fn check_ranges(&self) {
        let mut seen: Vec<(usize, (Addr, Addr))> = Vec::new();
        for n in self.hosts().filter(|n| self.starts_pods(*n)) {
            for ours in self.usable_ranges(n) {
                self.world.model.checked(1);
                if let Some((other, theirs)) = seen.iter().find(|(_, theirs)| ours.0 <= theirs.1 && theirs.0 <= ours.1)
                {
                    panic!("n{n} and n{other} may both use {ours:?} {theirs:?} {}", self.world.replay());
                }
                seen.push((n, ours));
            }
        }
    }

    fn check_pods(&self) {
        let mut users = BTreeMap::new();
        for (pod, address) in self.world.model.holding.iter().filter(|((n, _), _)| self.nodes.contains_key(n)) {
            self.world.model.checked(1);
            if let Some(other) = users.insert(address, pod) {
                panic!("{address} is used by {pod:?} and {other:?} {}", self.world.replay());
            }
        }
    }

    /// All faults end, and every node starts a pod.
    fn recover(&mut self) {
        self.world.net.heal();
        self.cut_off = None;
        for n in self.hosts() {
            self.world.start(n);
            self.register(n);
        }
        self.run(180);
        self.hosts().for_each(|n| self.start_pod(n));
    }

    /// All other nodes go off for longer than any lease, and the last one restarts.
    fn last_node_starts_pods(&mut self) {
        self.hosts().for_each(|n| self.world.kill(n, true));
        self.world.start(0);
        self.run(2 * TIMES.takeover.as_secs());
        self.start_pod(0);
    }

    /// The other nodes are deleted, and the last one gets all addresses.
    fn deleted_nodes_are_taken_over(&mut self) {
        self.hosts().skip(1).for_each(|n| self.delete_node(n));
        self.run(60);
        let status = self.world.peers[0].up().ipam().iter().next().unwrap().status();
        let owners = status.owners.iter().filter(|owner| owner.addresses > 0);
        assert_eq!(owners.count(), 1, "deleted nodes still own addresses {}", self.world.replay());
    }

    fn start_pod(&mut self, n: usize) {
        let pod = self.world.launch(n);
        until(&mut self.world, &format!("a pod of n{n} gets an address"), |world| world.model.address(pod).is_some());
    }
}
