//! Containers of every engine come and go, while clients, engines and routers are killed at every step.
//!
//! * While a container runs on the network, its router has its address, interface, name and labels, and a stopped one
//!   gets its address back.
//! * An attach that made no interface leaves nothing.
//! * Once all is quiet, no address, name or label outlives its container, in memory or on the disk.
//!
//! `client` is the process that attaches a container, `engine` what starts, stops and reports containers, and `checks`
//! compares the routers with them.

mod checks;
mod client;
mod engine;

use std::collections::BTreeSet;
use std::time::Instant;

use weft_api::endpoint::{Owner, Sync};
use weft_api::{Cidr, ContainerId};

use self::client::Client;
use crate::broken::Broken;
use crate::handover::Outcome;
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
    /// The report that it has made and not sent yet.
    report: Option<Sync>,
}

#[derive(Debug)]
struct Container {
    host: usize,
    owner: Owner,
    life: Life,
    /// How often it was started. Docker's plugin has new ids each time.
    run: usize,
    /// The address on its interface, while it has one.
    interface: Option<Cidr>,
    /// The address of the last attach that succeeded.
    address: Option<Cidr>,
    /// Whether that attach has made its present interface.
    is_attached: bool,
    client: Option<Client>,
    /// Whether any attach has made an interface, or may have outlived its router, or its engine has reported a stop.
    /// Only the end frees what that left.
    may_have_record: bool,
    /// When its last attach was cut short.
    cut: Option<Instant>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Life {
    Running,
    Stopped,
    Removed,
}

impl Engines {
    /// The id of a container's record.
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

    /// The id under which a container's address is held.
    fn holder(&self, c: usize) -> ContainerId {
        match self.containers[c] {
            Container { owner: Owner::DockerEndpoint, run, .. } => {
                Owner::DockerAddress.id(&format!("{c}-{run}")).unwrap()
            }
            _ => self.id(c),
        }
    }

    fn on(&self, host: usize) -> Vec<usize> {
        (0..self.containers.len()).filter(|c| self.containers[*c].host == host).collect()
    }

    /// The host's ends of the interfaces, each with the id that it is noted for.
    pub(crate) fn ports(&self, host: usize) -> Vec<(String, String)> {
        let plugged = self.on(host).into_iter().filter(|c| self.containers[*c].interface.is_some());
        plugged.map(|c| (port(c), self.id(c).to_string())).collect()
    }

    /// Which of these processes and namespaces are gone.
    pub(crate) fn ended(&self, asked: &[ContainerId]) -> BTreeSet<ContainerId> {
        let ended = (0..self.containers.len()).filter(|c| self.containers[*c].life != Life::Running);
        ended.map(|c| self.id(c)).filter(|id| asked.contains(id)).collect()
    }

    /// A host has a new router, which does not know what the attaches of the last one would have to take back.
    pub(crate) fn note_start(&mut self, host: usize) {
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

/// Tells the story of a seed.
pub(crate) fn endpoints(seed: u64, broken: Broken) -> World {
    let mut world = World::new(seed);
    (world.is_story, world.story, world.broken) = (true, Some("endpoints"), broken);
    world.net.weather.delay_ms = 20;
    for n in 0..HOSTS {
        world.add(Settings::new(n).to((n + 1) % HOSTS));
    }
    world.run_secs(5);
    if world.chance(500) {
        let policy = world.some_policy(80).to_policy("default/isolating");
        world.command(0, crate::commands::Request::Other, |peer, now| peer.apply_policies(&[policy], now));
    }
    for _ in 0..3 {
        world.wear_hosts();
        let kills_routers = world.chance(700);
        world.crashes = if kills_routers { world.random(2) * 50 } else { 0 };
        for _ in 0..150 {
            something_happens(&mut world, kills_routers);
            let pause = if world.chance(10) { 40_000 } else { world.random(300) };
            world.pass(pause);
        }
        world.mend_hosts();
        world.calm_engines();
        world.check_nothing_is_left();
    }
    world
}

fn something_happens(world: &mut World, kills_routers: bool) {
    let n = world.pick(HOSTS);
    let count = world.model.engines.containers.len();
    let some = (count > 0).then(|| count - 1 - world.pick(count.min(8)));
    match (world.random(100), some) {
        (0..10, _) => {
            let owner = OWNERS[world.pick(OWNERS.len())];
            world.create(n, owner);
        }
        (10..16, Some(c)) => world.stop_container(c),
        (16..22, Some(c)) => world.start_container(c),
        (22..26, Some(c)) => world.remove_container(c),
        (26..38, Some(c)) => world.kill_client(c),
        (38..40, _) => world.kill_docker(n),
        (40, _) => world.trouble_disk(n),
        (41..44, _) if kills_routers => {
            world.fault("restarted");
            world.restart(n);
        }
        (44, _) if kills_routers => world.reboot(n),
        (45, _) if kills_routers => drop(world.hand_over(n, Outcome::Done)),
        _ => {}
    }
    for c in 0..world.model.engines.containers.len() {
        if world.chance(500) {
            world.step_client(c);
        }
    }
}

#[test]
fn no_record_outlives_its_container_and_none_is_lost() {
    let mut cut_short = 0;
    for seed in 0..12 {
        cut_short += endpoints(seed, Broken::Nothing).faults.get("client killed").copied().unwrap_or(0);
    }
    assert!(cut_short > 20, "only {cut_short} attaches were cut short");
}
