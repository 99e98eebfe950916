//! Docker's plugin between a model of dockerd and a real router, while all three restart and crash.
//!
//! * No two containers have one address, and the router holds each that is in use.
//! * A container comes back at the address that its clients know, and no other gets that address meanwhile.
//! * Once all is quiet, each container with a restart policy runs, and no record or lease is left over.
//!
//! `dockerd` starts and stops containers, and makes their calls side by side. `shell` carries out the plugin's effects in
//! any order, for one process or for a plugin and its successor. `checks` has the promises, with the manual's exceptions.

mod checks;
mod dockerd;
mod shell;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use weft_plugin::{Entry, Pool};

use self::dockerd::{Dockerd, Phase};
use self::shell::Process;
use crate::broken::Broken;
use crate::peer::Settings;
use crate::world::World;

/// The index of the host with Docker. The other one only shares the addresses.
const HOST: usize = 0;
/// The time in which each call and each step of the plugin may advance once.
const TICK_MS: u64 = 20;

/// The host with Docker.
struct Host {
    world: World,
    pool: Pool,
    /// True if the network is a bridge of Docker's own, which has a gateway and reserves the fixed addresses.
    is_bridged: bool,
    dockerd: Dockerd,
    /// The running plugin processes, by the order of their starts. The last one has the socket.
    processes: BTreeMap<usize, Process>,
    process_count: usize,
    /// The time at which a plugin is started after a crash.
    plugin_due: Option<Instant>,
    /// The files of the leases, each with the time at which it was written.
    leases: BTreeMap<IpAddr, Instant>,
    /// The file of the address book.
    book: Vec<Entry>,
    /// The addresses of the interfaces in the kernel.
    ports: BTreeSet<IpAddr>,
    /// The addresses that dockerd does not have, and whose release the plugin has missed.
    lost: BTreeSet<IpAddr>,
}

/// Runs the story `plugin`.
pub(crate) fn plugin(seed: u64, broken: Broken) -> World {
    let mut world = World::new(seed);
    world.broken = broken;
    world.net.impairments.delay_ms = 20;
    world.host_faults.disk_ms = [0, 20, 300][world.pick(3)];
    world.add(Settings::new(0).to(1));
    world.add(Settings::new(1));
    world.run_secs(5);
    let is_bridged = world.chance(500);
    // A network of weft's driver keeps its fixed addresses apart by `--ip-range`.
    let range = if is_bridged { "10.32.0.0/24" } else { "10.32.0.0/25" };
    let mut host = Host {
        pool: format!("weftlocal-10.32.0.0/24-{range}-7").parse().unwrap(),
        is_bridged,
        dockerd: Dockerd::new(&mut world),
        world,
        processes: BTreeMap::new(),
        process_count: 0,
        plugin_due: None,
        leases: BTreeMap::new(),
        book: Vec::new(),
        ports: BTreeSet::new(),
        lost: BTreeSet::new(),
    };
    host.come_to_rest();
    for _ in 0..4 {
        host.run_container();
    }
    for _ in 0..12 {
        host.come_to_rest();
        host.resolve_addresses();
        for _ in 0..1 + host.world.random(10) {
            host.random_event();
            let longest_pause = [100, 100, 3000, 3000, 3000, 80_000][host.world.pick(6)];
            let pause = host.world.random(longest_pause);
            host.pass_time(pause);
        }
    }
    host.come_to_rest();
    // This exceeds the longest pause between attempts to start a container, and the time until the router frees a record.
    host.pass_time(330_000);
    host.check_nothing_is_left();
    host.world
}

impl Host {
    fn random_event(&mut self) {
        let existing = self.dockerd.existing();
        match (self.world.random(100), self.world.one_of(&existing)) {
            (0..16, _) if existing.len() < 8 => self.run_container(),
            (16..26, Some(c)) => self.stop_container(c),
            (26..40, Some(c)) => self.start_container(c),
            (40..46, Some(c)) => self.restart_container(c),
            (46..48, _) => existing.into_iter().for_each(|c| self.restart_container(c)),
            (48..51, Some(c)) => self.remove_container(c),
            (51..55, Some(c)) => self.replace_container(c),
            (55..62, _) => self.stop_dockerd(),
            (62..66, _) => self.crash_dockerd(),
            (66..72, _) => self.boot_dockerd(),
            (72..76, _) => self.crash_plugin(),
            (76..83, _) => self.start_plugin(),
            (83..86, _) => self.world.kill(HOST, false),
            (86..92, _) => {
                self.world.count_fault("restarted");
                self.world.kill(HOST, false);
                self.start_router();
            }
            (92..96, _) => self.reboot(),
            (96..98, _) => {
                self.world.count_fault("partition");
                self.world.net.cut.extend([(0, 1), (1, 0)]);
            }
            _ => self.repeat_release(),
        }
    }

    /// Cuts the power, and starts weft and Docker in either order.
    fn reboot(&mut self) {
        self.world.count_fault("power lost");
        self.crash_dockerd();
        self.end_containers();
        self.crash_plugin();
        self.world.kill(HOST, true);
        self.leases.clear();
        self.ports.clear();
        if self.world.chance(200) {
            self.plugin_due = None;
            self.boot_dockerd();
            let head_start = self.world.random(20_000);
            self.pass_time(head_start);
        }
        self.start_router();
        self.boot_dockerd();
    }

    /// Starts the router unless it runs, and a new plugin with it, as `daemon/src/startup` does.
    fn start_router(&mut self) {
        if self.world.peers[HOST].up.is_some() {
            return;
        }
        self.world.start(HOST);
        if self.world.broken != Broken::NoFormerAddresses {
            self.world.up(HOST).set_former_addresses(self.book.iter().map(|entry| entry.addr).collect());
        }
        self.start_plugin();
    }

    /// Ends all outages, and waits until no container is starting or stopping, and the plugin has had time to list all.
    fn come_to_rest(&mut self) {
        self.world.net.heal();
        self.start_router();
        if self.processes.is_empty() {
            self.start_plugin();
        }
        let deadline = self.world.now + Duration::from_secs(300);
        let mut busy_at = self.world.now;
        while self.world.now < busy_at + Duration::from_secs(15) {
            assert!(self.world.now < deadline, "Docker does not come to rest {}", self.world.replay_hint());
            self.boot_dockerd();
            if self.dockerd.phase != Phase::Serving || self.dockerd.is_busy() {
                busy_at = self.world.now;
            }
            self.pass_time(TICK_MS * 5);
        }
    }

    fn pass_time(&mut self, ms: u64) {
        let end = self.world.now + Duration::from_millis(ms);
        while self.world.now < end {
            let is_busy = self.dockerd.is_busy() || self.processes.values().any(Process::is_busy);
            self.world.run(Duration::from_millis(if is_busy { TICK_MS } else { 500 }).min(end - self.world.now));
            if self.plugin_due.is_some_and(|due| due <= self.world.now) {
                self.start_plugin();
            }
            self.advance_dockerd();
            self.advance_plugins();
            self.check_addresses_in_use();
        }
    }
}

#[test]
fn the_faults_that_histories_have_found_in_the_plugin_fail_a_check() {
    for broken in [Broken::NoAddressBook, Broken::UnseenKeptAddresses, Broken::OrphanedPorts, Broken::NoFormerAddresses]
    {
        crate::seeds::find_failing_seed(broken).unwrap_or_else(|why| panic!("{broken:?}: {why}"));
    }
}

#[test]
fn a_missed_release_or_a_passed_over_address_costs_no_other_container_its_address() {
    for seed in [52, 623, 866] {
        plugin(seed, Broken::Nothing);
    }
}
