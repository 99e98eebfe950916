//! A Kubernetes cluster whose nodes are deleted and recreated, among partitions and power cuts.
//!
//! Each router learns of a change of the nodes a moment later, unless it is cut off from the API server. The pods of a
//! deleted node end with it.
//!
//! Invariant, checked twice a second: no two listed nodes may give out the same address, whatever each of them knows,
//! and no two pods have one. A node that owns addresses may give them out, however many other nodes are off.

use std::collections::BTreeMap;
use std::time::Duration;

use weft_ipam::{Addr, BootstrapMode, LeaseTimes};
use weft_peer::{ClusterView, Input};

use crate::broken::Broken;
use crate::chaos::partition;
use crate::peer::Settings;
use crate::wires::Nic;
use crate::world::World;

/// The electors' timers, short enough that a wrongful takeover of a powered-off node would happen within a run.
const TIMES: LeaseTimes = LeaseTimes {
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
    /// The Node objects that each router knows, with the run in which it has listed them.
    views: BTreeMap<usize, (u64, BTreeMap<usize, usize>)>,
    /// The host whose router does not reach the API server.
    cut_off: Option<usize>,
}

/// Runs the story `kubernetes`.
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
        world.broken = broken;
        // The world's own check of ranges does not know that a deleted node starts no pods.
        world.model.has_removals = true;
        world.net.impairments.delay_ms = 1 + world.random(60);
        let count = 3 + world.pick(3);
        for n in 0..count {
            let pools = vec!["10.32.0.0/20".parse().unwrap()];
            world.add(Settings {
                pools,
                init: BootstrapMode::Consensus(Some(count)),
                times: TIMES,
                ..Settings::new(n)
            });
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
            3..8 => {
                for n in self.hosts() {
                    self.register(n);
                }
            }
            8 if self.world.peers[n].up.is_some() => {
                self.world.count_fault("power lost");
                self.world.kill(n, true);
            }
            8 => self.world.start(n),
            _ => {
                self.world.count_fault("API server cut off");
                self.cut_off = self.cut_off.xor(Some(n));
                if let Some(n) = self.cut_off {
                    self.send_view(n);
                }
            }
        }
    }

    fn delete_node(&mut self, n: usize) {
        self.world.count_fault("node deleted");
        self.nodes.remove(&n);
    }

    /// Creates a host's Node object unless it exists, as its kubelet does.
    fn register(&mut self, n: usize) {
        if !self.nodes.contains_key(&n) {
            self.world.count_fault("node recreated");
            self.nodes.insert(n, self.next_uid);
            self.next_uid += 1;
            self.world.start(n);
            // The kubelet ends the pods of the earlier object.
            for pod in self.world.model.containers_on(n) {
                self.world.remove(pod);
            }
        }
    }

    /// Runs for some seconds while pods come and go, and checks the addresses twice a second.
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
                match self.world.model.containers_on(n).as_slice() {
                    pods @ [oldest, ..] if pods.len() >= MAX_PODS => self.world.remove(*oldest),
                    _ => _ = self.world.launch(n),
                }
            }
        }
    }

    /// Returns whether the current run of a host's router has the current list of nodes.
    fn is_informed(&self, n: usize) -> bool {
        self.views.get(&n).is_some_and(|(run, nodes)| *run == self.world.peers[n].run && *nodes == self.nodes)
    }

    /// Returns whether a host can start pods. A pod gets its address only after the router has learned of it from the
    /// API server, and so of its node.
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
            nodes: known
                .keys()
                .map(|n| (format!("n{n}"), Some(self.world.net.wires.address(*n, Nic::Uplink).ip())))
                .collect(),
            are_nodes_current,
            ..ClusterView::default()
        };
        self.world.dispatch(n, Input::Cluster(Box::new(view)));
    }

    fn usable_ranges(&self, n: usize) -> Vec<(Addr, Addr)> {
        let pools = self.world.peers[n].up().ipam().iter();
        pools.flat_map(|pool| pool.usable_ranges(self.world.clock(n))).collect()
    }

    fn check_ranges(&self) {
        let mut seen: Vec<(usize, (Addr, Addr))> = Vec::new();
        for n in self.hosts().filter(|n| self.starts_pods(*n)) {
            for ours in self.usable_ranges(n) {
                self.world.model.count_checks(1);
                if let Some((other, theirs)) = seen.iter().find(|(_, theirs)| ours.0 <= theirs.1 && theirs.0 <= ours.1)
                {
                    panic!("n{n} and n{other} may both use {ours:?} {theirs:?} {}", self.world.replay_hint());
                }
                seen.push((n, ours));
            }
        }
    }

    fn check_pods(&self) {
        let mut users = BTreeMap::new();
        for (pod, address) in self.world.model.held_addresses.iter().filter(|((n, _), _)| self.nodes.contains_key(n)) {
            self.world.model.count_checks(1);
            if let Some(other) = users.insert(address, pod) {
                panic!("{address} is used by {pod:?} and {other:?} {}", self.world.replay_hint());
            }
        }
    }

    /// Ends all faults, and checks that every node can start a pod.
    fn recover(&mut self) {
        self.world.net.heal();
        self.cut_off = None;
        for n in self.hosts() {
            self.world.start(n);
            self.register(n);
        }
        self.run(180);
        for n in self.hosts() {
            self.start_pod(n);
        }
    }

    /// Powers all nodes off and restarts one, and checks that it can start a pod after longer than any lease.
    fn last_node_starts_pods(&mut self) {
        for n in self.hosts() {
            self.world.kill(n, true);
        }
        self.world.start(0);
        self.run(2 * TIMES.takeover.as_secs());
        // Its pods may fill its share, and no other node is there to give it more.
        for pod in self.world.model.containers_on(0) {
            self.world.remove(pod);
        }
        self.start_pod(0);
    }

    /// Deletes all nodes but one, and checks that the remaining one takes over all addresses.
    fn deleted_nodes_are_taken_over(&mut self) {
        for n in self.hosts().skip(1) {
            self.delete_node(n);
        }
        self.run(60);
        let status = self.world.peers[0].up().ipam().iter().next().unwrap().status();
        let owners = status.owners.iter().filter(|owner| owner.addresses > 0);
        assert_eq!(owners.count(), 1, "deleted nodes still own addresses {}", self.world.replay_hint());
    }

    fn start_pod(&mut self, n: usize) {
        let pod = self.world.launch(n);
        self.world.run_until(&format!("a pod of n{n} gets an address"), |world| world.model.address(pod).is_some());
    }
}
