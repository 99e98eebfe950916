//! Containers of every engine come and go, while clients, engines and routers are killed at every step.
//!
//! * While a container runs on the network, its router has its address, interface, name and labels, and a stopped one
//!   gets its address back.
//! * An attach that made no interface leaves nothing.
//! * Once all is quiet, no address, name or label outlives its container, in memory or on the disk.
//!
//! `client` is the process that attaches a container, `engine` starts, stops and reports containers, and `checks`
//! compares the routers' records with the containers.

mod checks;
mod client;
mod engine;

use std::collections::BTreeSet;
use std::time::Instant;

use weft_api::endpoint::{Owner, Sync};
use weft_api::{Cidr, ContainerId};

use self::client::Client;
use crate::broken::Broken;
use crate::handover::HandoverOutcome;
use crate::peer::Settings;
use crate::world::World;

const HOSTS: usize = 2;
const OWNERS: [Owner; 5] = [Owner::Cni, Owner::Docker, Owner::DockerEndpoint, Owner::Process, Owner::Namespace];

/// The containers of this story, and each host's Docker.
#[derive(Debug, Default)]
pub(crate) struct Engines {
    containers: Vec<Container>,
    dockers: [Docker; HOSTS],
}

#[derive(Debug, Default)]
struct Docker {
    down_until: Option<Instant>,
    /// The report that Docker's watcher has prepared and not sent yet.
    report: Option<Sync>,
}

#[derive(Debug)]
struct Container {
    host: usize,
    owner: Owner,
    state: ContainerState,
    /// The number of the container's starts. Docker's plugin has new ids each time.
    run: usize,
    /// The address on the container's interface, while it has one.
    interface: Option<Cidr>,
    /// The address of the last attach that succeeded.
    address: Option<Cidr>,
    /// True if the attach that created the current interface has succeeded.
    is_attached: bool,
    client: Option<Client>,
    /// True if an attach has created an interface or may have outlived its router, or the engine has reported a stop.
    /// Only the container's end frees the record that this leaves.
    may_have_record: bool,
    /// The time at which the container's last attach was cut short.
    cut: Option<Instant>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ContainerState {
    Running,
    Stopped,
    Removed,
}

impl Engines {
    /// Returns the id of a container's record.
    fn id(&self, c: usize) -> ContainerId {
        let Container { owner, run, .. } = self.containers[c];
        let key = match owner {
            Owner::Cni => format!("net:w{c}:eth0"),
            Owner::Docker => format!("{c:064x}"),
            Owner::DockerEndpoint => format!("{c:06x}{run:06x}{:052x}", 0),
            Owner::Process => format!("{c}-1"),
            _ => format!("/run/netns/w{c}"),
        };
        owner.id(&key).unwrap()
    }

    /// Returns the id under which a container's address is held.
    fn holder(&self, c: usize) -> ContainerId {
        match self.containers[c] {
            Container { owner: Owner::DockerEndpoint, run, .. } => {
                Owner::DockerAddress.id(&format!("{c}-{run}")).unwrap()
            }
            _ => self.id(c),
        }
    }

    fn containers_on(&self, host: usize) -> Vec<usize> {
        (0..self.containers.len()).filter(|c| self.containers[*c].host == host).collect()
    }

    /// Returns the host's ends of the containers' interfaces, each with the container id in its alias.
    pub(crate) fn ports(&self, host: usize) -> Vec<(String, String)> {
        let plugged = self.containers_on(host).into_iter().filter(|c| self.containers[*c].interface.is_some());
        plugged.map(|c| (port(c), self.id(c).to_string())).collect()
    }

    /// Returns those of the given processes and namespaces that have ended.
    pub(crate) fn ended(&self, ids: &[ContainerId]) -> BTreeSet<ContainerId> {
        let ended = (0..self.containers.len()).filter(|c| self.containers[*c].state != ContainerState::Running);
        ended.map(|c| self.id(c)).filter(|id| ids.contains(id)).collect()
    }

    /// Records that a host has a new router, which cannot undo the unfinished attaches of the last one.
    pub(crate) fn record_start(&mut self, host: usize) {
        for container in self.containers.iter_mut().filter(|container| container.host == host) {
            container.may_have_record = true;
        }
    }
}

fn port(c: usize) -> String {
    format!("weftpl{c}")
}

fn name(c: usize) -> String {
    format!("w{c}")
}

/// Runs the story `endpoints`.
pub(crate) fn endpoints(seed: u64, broken: Broken) -> World {
    let mut world = World::new(seed);
    world.broken = broken;
    world.choose_admission();
    world.net.impairments.delay_ms = 20;
    for n in 0..HOSTS {
        world.add(Settings::new(n).to((n + 1) % HOSTS));
    }
    world.run_secs(5);
    if world.chance(500) {
        let policy = world.random_policy(80).to_policy("default/isolating");
        world.command(0, crate::commands::Request::Other, |peer, now| peer.apply_policies(&[policy], now));
    }

    for _ in 0..3 {
        world.degrade_hosts();
        let kills_routers = world.chance(700);
        world.crash_rate = if kills_routers { world.random(2) * 50 } else { 0 };
        for _ in 0..150 {
            random_event(&mut world, kills_routers);
            let pause = if world.chance(10) { 40_000 } else { world.random(300) };
            world.pass_time(pause);
        }
        world.repair_hosts();
        world.quiesce_engines();
        world.check_nothing_is_left();
    }
    world
}

fn random_event(world: &mut World, kills_routers: bool) {
    let n = world.pick(HOSTS);
    let count = world.model.engines.containers.len();
    let recent = if count > 0 { Some(count - 1 - world.pick(count.min(8))) } else { None };
    match (world.random(100), recent) {
        (0..10, _) => {
            let owner = OWNERS[world.pick(OWNERS.len())];
            world.create(n, owner);
        }
        (10..16, Some(c)) => world.stop_container(c),
        (16..22, Some(c)) => world.start_container(c),
        (22..26, Some(c)) => world.remove_container(c),
        (26..38, Some(c)) => world.kill_client(c),
        (38..40, _) => world.kill_docker(n),
        (40, _) => world.impair_disk(n),
        (41..44, _) if kills_routers => {
            world.count_fault("restarted");
            world.restart(n);
        }
        (44, _) if kills_routers => world.reboot(n),
        (45, _) if kills_routers => drop(world.hand_over(n, HandoverOutcome::Done)),
        _ => {}
    }
    for c in 0..world.model.engines.containers.len() {
        if world.chance(500) {
            world.step_client(c);
        }
    }
}

#[test]
#[ignore = "needs time"]
fn no_record_outlives_its_container_and_none_is_lost() {
    let mut cut_short = 0;
    for seed in 0..12 {
        cut_short += endpoints(seed, Broken::Nothing).faults.get("client killed").copied().unwrap_or(0);
    }
    assert!(cut_short > 20, "only {cut_short} attaches were cut short");
}
