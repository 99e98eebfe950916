//! Measures the traffic, processor time and memory of a cluster, as a function of its number of peers.
//!
//! A hundred peers start in a second, each with two that started before it as targets, as many connections
//! as the program allows by itself ([`conn_limit`]). The measurements, in virtual time, are: the time until each peer
//! has a route to all; the traffic at rest; the time until all know a new name, and a new peer; and the traffic while
//! one peer in a hundred restarts per minute.
//!
//! Bytes are those on an Ethernet, IPv4: 66 of headers for each TCP segment (of at most 536
//! bytes), as much again for its acknowledgement, 42 for each datagram. Processor time and memory are of the whole
//! simulation, shared out among the peers, so they are upper bounds of what the machines take.
//!
//! Invariant: a row has only measured figures; [`Row::violations`] names the bounds that did not hold.

use std::time::{Duration, Instant};

use weft_dns::Name;

use crate::model::domain;
use crate::peer::Settings;
use crate::world::World;

/// The bound on the traffic to each neighbour at rest, in bytes a second.
const MAX_IDLE_BYTES_PER_NEIGHBOUR: f64 = 200.0;
/// The bound on the time until all peers know a new name or peer.
const MAX_PROPAGATION_TIME: Duration = Duration::from_secs(5);
/// The bound on the memory of one peer's state, in MB. A router may take 60 MB, and the program needs the rest.
const MAX_MEMORY_MB: f64 = 45.0;

/// The time between the starts of two peers.
const LAUNCH_INTERVAL: Duration = Duration::from_millis(10);
/// The wait before measuring, in which peers close the surplus connections of the first seconds, and publish the
/// first cost of each link. With a hundred neighbours, that takes 32 heartbeats at five seconds each.
const WARM_UP_TIME: Duration = Duration::from_secs(180);
const REST_MEASUREMENT_TIME: Duration = Duration::from_secs(20);
const CHURN_MEASUREMENT_TIME: Duration = Duration::from_secs(30);
/// The time for which a peer is down when it restarts under churn.
const CHURN_DOWNTIME: Duration = Duration::from_secs(5);

/// Returns the connection limit for a cluster: the default of `--conn-limit`, or less in the largest rows. There the
/// first hundred peers would all connect and then close most connections again, which doubles the time to start two
/// hundred. At rest, such a mesh has the same connections with either limit.
fn conn_limit(peers: usize) -> usize {
    if peers > 500 { 40 } else { 100 }
}

const BOUNDS: usize = 4;
const COUNTS: usize = 4;
/// The number of checks of each row.
pub(crate) const CHECKS: usize = BOUNDS + COUNTS;

/// The measurements of one cluster size, which are one row of the table.
pub(crate) struct Row {
    peers: usize,
    neighbours: f64,
    converged: Duration,
    rest: PerPeer,
    name: Duration,
    newcomer: Duration,
    churn: PerPeer,
    restarts: usize,
    memory: f64,
    /// The time that one peer needs to compute its routes from scratch: without the flood trees, and with them.
    routes: [Duration; 2],
    took: Duration,
}

/// The costs of one peer per second.
struct PerPeer {
    messages: f64,
    bytes: f64,
    gossip: f64,
    /// The share of one processor.
    cpu: f64,
}

pub(crate) const TABLE_HEADER: &str = "\
| peers | neighbours | all reach all | name known to all | peer known to all | at rest: messages/s | bytes/s | per neighbour | gossip bytes/s | CPU | under churn: messages/s | bytes/s | gossip bytes/s | CPU | memory | routes | with all trees |
| ---: | ---: | ---: | ---: | ---: | ---: | ---: | ---: | ---: | ---: | ---: | ---: | ---: | ---: | ---: | ---: | ---: |";

/// Simulates a cluster of this many peers, and returns its measurements.
pub(crate) fn measure(peers: usize) -> Row {
    let began = Instant::now();
    let before = memory();
    let mut world = World::new(peers as u64);
    world.skips_checks = true;
    world.net.impairments.delay_ms = 10;
    for _ in 0..peers {
        add_peer(&mut world, peers);
        world.run(LAUNCH_INTERVAL);
    }
    let launched = world.now;
    print_progress(peers, "launched", began);
    world.run_until("all reach all", |world| all_reach(world, peers));
    let converged = world.now - launched;

    world.run(WARM_UP_TIME);
    print_progress(peers, "settled", began);
    let rest = measure_costs(&mut world, REST_MEASUREMENT_TIME, |_, _| ());
    let links: usize = world.peers.iter().map(|p| p.up().router().connected().len()).sum();
    let name = new_name(&mut world);
    print_progress(peers, &format!("a name known in {name:.2?}"), began);
    let memory = (memory() - before) / peers as f64;
    let routes = routes(&world);
    let newcomer = new_peer(&mut world);
    print_progress(peers, &format!("a peer known in {newcomer:.2?}"), began);

    let restart_interval = Duration::from_secs(60) * 100 / u32::try_from(peers).unwrap();
    let mut restarts = 0;
    let mut due = Duration::ZERO;
    let churn = measure_costs(&mut world, CHURN_MEASUREMENT_TIME, |world, passed| {
        while due <= passed {
            due += restart_interval;
            restarts += 1;
            go_and_come_back(world, peers);
        }
    });
    Row {
        peers,
        neighbours: links as f64 / peers as f64,
        converged,
        rest,
        name,
        newcomer,
        churn,
        restarts,
        memory,
        routes,
        took: began.elapsed(),
    }
}

impl Row {
    /// Describes each bound that did not hold, and each count that is zero.
    pub(crate) fn violations(&self) -> Vec<String> {
        let per_neighbour = self.rest.bytes / self.neighbours;
        let bounds: [_; BOUNDS] = [
            ("bytes/s per neighbour at rest", per_neighbour, MAX_IDLE_BYTES_PER_NEIGHBOUR),
            ("s until a name is known", self.name.as_secs_f64(), MAX_PROPAGATION_TIME.as_secs_f64()),
            ("s until a peer is known", self.newcomer.as_secs_f64(), MAX_PROPAGATION_TIME.as_secs_f64()),
            ("MB per peer", self.memory, MAX_MEMORY_MB),
        ];
        let counts: [_; COUNTS] = [
            ("messages at rest", self.rest.messages),
            ("gossip at rest", self.rest.gossip),
            ("gossip under churn", self.churn.gossip),
            ("peers that restarted", self.restarts as f64),
        ];

        let peers = self.peers;
        let mut violations = Vec::new();
        for (what, value, bound) in bounds {
            if value >= bound {
                violations.push(format!("{peers} peers: {value:.1} {what}, not below {bound:.0}"));
            }
        }
        for (what, count) in counts {
            if count <= 0.0 {
                violations.push(format!("{peers} peers: no {what}"));
            }
        }
        violations
    }

    pub(crate) fn print(&self) {
        let Self { rest, churn, .. } = self;
        println!(
            "| {} | {:.1} | {:.1} s | {:.2} s | {:.2} s | {:.1} | {:.0} | {:.0} | {:.1} | {:.2} % | {:.1} | {:.0} | {:.0} | {:.2} % | {:.1} MB | {:.1} ms | {:.1} ms |",
            self.peers,
            self.neighbours,
            self.converged.as_secs_f64(),
            self.name.as_secs_f64(),
            self.newcomer.as_secs_f64(),
            rest.messages,
            rest.bytes,
            rest.bytes / self.neighbours,
            rest.gossip,
            rest.cpu * 100.0,
            churn.messages,
            churn.bytes,
            churn.gossip,
            churn.cpu * 100.0,
            self.memory,
            self.routes[0].as_secs_f64() * 1000.0,
            self.routes[1].as_secs_f64() * 1000.0,
        );
        eprintln!("{} peers took {:.0} s", self.peers, self.took.as_secs_f64());
    }
}

/// Prints a line of progress, since a large cluster takes minutes.
pub(crate) fn print_progress(peers: usize, what: &str, began: Instant) {
    eprintln!("{peers} peers: {what} after {:.0} s", began.elapsed().as_secs_f64());
}

/// Starts one more peer of a cluster of the size `peers`, with a certificate.
fn add_peer(world: &mut World, peers: usize) {
    let n = world.peers.len();
    let mut settings = Settings::new(n);
    settings.pools = vec!["10.32.0.0/12".parse().unwrap()];
    settings.conn_limit = conn_limit(peers);
    for _ in 0..2.min(n) {
        let target = world.pick(n);
        settings = settings.to(target);
    }
    world.install(settings);
    world.certify(n);
    world.boot(n);
}

pub(crate) fn all_reach(world: &World, peers: usize) -> bool {
    world.peers.iter().filter_map(|peer| peer.up.as_ref()).all(|up| up.router().routes().unicast.len() + 1 >= peers)
}

/// Measures the time that one peer needs to compute its routes: the best of ten, since the machine may be busy.
fn routes(world: &World) -> [Duration; 2] {
    let topology = world.peers[0].up().router().topology();
    let times = (0..10).map(|_| {
        let began = Instant::now();
        let routes = weft_router::routing::routes::compute(topology);
        let unicast_time = began.elapsed();
        assert_eq!(routes.flood().len(), topology.count());
        [unicast_time, began.elapsed()]
    });
    times.min_by_key(|[_, all]| *all).unwrap()
}

/// Adds a name, and returns the time until all peers know it.
fn new_name(world: &mut World) -> Duration {
    let began = world.now;
    let name = Name::new("fresh", &domain()).unwrap();
    let container = world.model.add_container(0, None);
    world.add_name(container, "fresh", [10, 32, 0, 1].into());
    world.run_until("a name is known", |world| {
        world.peers.iter().all(|peer| peer.up().names.records().any(|record| record.name == name))
    });
    world.now - began
}

/// Starts a peer, and returns the time until it and all others know each other.
fn new_peer(world: &mut World) -> Duration {
    let began = world.now;
    let n = world.peers.len();
    add_peer(world, n);
    let name = world.peers[n].name;
    world.run_until("a peer is known", |world| {
        let mut others = world.peers.iter().filter(|peer| peer.name != name);
        let all_know = others.all(|peer| peer.up().mesh().links().info().contains_key(&name));
        all_know && world.peers[n].up().mesh().links().info().len() + 1 >= world.peers.len()
    });
    world.now - began
}

/// Kills a random peer, and starts it again after [`CHURN_DOWNTIME`].
fn go_and_come_back(world: &mut World, peers: usize) {
    let n = world.pick(peers);
    if world.peers[n].up.is_some() {
        world.kill(n, false);
        world.schedule_in(CHURN_DOWNTIME, crate::world::Delivery::Start(n));
    }
}

/// Runs for `time` and returns the costs per peer. Calls `meanwhile` with the elapsed time every 100 ms.
fn measure_costs(world: &mut World, time: Duration, mut meanwhile: impl FnMut(&mut World, Duration)) -> PerPeer {
    let began = processor_time();
    let from = world.now;
    let before = world.net.traffic;
    while world.now - from < time {
        meanwhile(world, world.now - from);
        world.run_ms(100);
    }
    let after = world.net.traffic;
    let peer_seconds = time.as_secs_f64() * world.peers.len() as f64;
    PerPeer {
        messages: (after.messages - before.messages) as f64 / peer_seconds,
        bytes: (after.bytes - before.bytes) as f64 / peer_seconds,
        gossip: (after.gossip - before.gossip) as f64 / peer_seconds,
        cpu: (processor_time() - began) / peer_seconds,
    }
}

/// Returns the seconds of processor time that the main thread has used, which is this process's only one.
pub(crate) fn processor_time() -> f64 {
    let spent = std::fs::read_to_string("/proc/self/schedstat").unwrap();
    let nanoseconds: f64 = spent.split_whitespace().next().unwrap().parse().unwrap();
    nanoseconds / 1e9
}

/// Returns the resident memory of this process, in MB.
pub(crate) fn memory() -> f64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find(|line| line.starts_with("VmRSS:")).unwrap();
    let kib: f64 = line.split_whitespace().nth(1).unwrap().parse().unwrap();
    kib / 1024.0
}
