//! The story `year`: a year in the life of a network with certificates.
//!
//! The story has *chapters*, weeks apart, each with one action of the operator: `hosts` has those about hosts, `keys`
//! those about the network key and the clocks, `ranges` those about projects, and `outages` the incidents that need no
//! operator. Meanwhile a host may be down or cut off. After each chapter, `checks` waits until the network is in the
//! state that the operator expects.

mod checks;
mod hosts;
mod keys;
mod outages;
mod ranges;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use weft_api::roster::HostRole;
use weft_ipam::Subnet;
use weft_router::Identity;
use weft_trust::Token;

use crate::broken::Broken;
use crate::chaos::{cut_off, partition};
use crate::disk::Disk;
use crate::peer::Settings;
use crate::world::World;

/// The number of machines.
const MACHINES: usize = 10;
/// The number of machines for permanent hosts. They are the first ones, and all hosts dial them.
const PERMANENT: usize = 6;
/// The number of chapters in a year.
const CHAPTERS_PER_YEAR: u64 = 8;
/// The time between two chapters, in seconds.
const CHAPTER_INTERVAL_SECS: u64 = 45 * 86_400;

/// One action of the operator, or one incident in the network.
type Chapter = fn(&mut Year);

const CHAPTERS: [(&str, Chapter); 17] = [
    ("invite", Year::invite),
    ("clone", Year::clone_a_host),
    ("restore", Year::restore_a_backup),
    ("retire", Year::retire),
    ("revoke", Year::revoke),
    ("leak", Year::leak_a_token),
    ("scale", Year::scale),
    ("admins", Year::change_admins),
    ("rotate", Year::rotate),
    ("lose the key", Year::lose_the_key),
    ("steal the key", Year::steal_the_key),
    ("wrong clock", Year::boot_with_a_wrong_clock),
    ("split", Year::split_the_sites),
    ("move", Year::move_hosts),
    ("boot alone", Year::boot_alone),
    ("project", Year::start_a_project),
    ("restore alone", Year::restore_alone),
];

/// The simulated network, with the state that its operator expects.
struct Year {
    world: World,
    /// The hosts that may connect, by their machines.
    roles: BTreeMap<usize, HostRole>,
    /// The host on which the operator uses the network key.
    holder: usize,
    /// The ids of all policies that an admin has applied.
    policies: BTreeSet<String>,
    /// The ranges of the projects that have been started.
    ranges: Vec<Subnet>,
    backups: BTreeMap<usize, Disk>,
    /// The keys and disks of the hosts whose certificates have ended.
    ended: Vec<(Identity, Disk)>,
    /// The host that is down or cut off during this chapter.
    absent: Option<usize>,
    /// The seconds from the current date to the year's end.
    remaining: u64,
    /// The names of the chapters so far.
    chapters: Vec<&'static str>,
}

/// Runs the story `year`.
pub(crate) fn year(seed: u64, broken: Broken) -> World {
    let mut year = Year::begin(seed, broken);
    for _ in 0..CHAPTERS_PER_YEAR {
        year.advance_calendar();
        while year.roles.len() < 4 {
            year.invite();
            year.check();
        }
        let (name, chapter) = CHAPTERS[year.world.pick(CHAPTERS.len())];
        year.chapters.push(name);
        chapter(&mut year);
        year.end_absence();
        year.apply_policy(year.holder);
        year.check();
        year.check_that_an_ended_host_stays_out();
        year.check_that_addresses_come();
    }
    year.world
}

impl Year {
    fn begin(seed: u64, broken: Broken) -> Self {
        let mut world = World::new(seed);
        world.broken = broken;
        world.model.has_removals = true;
        world.net.impairments.delay_ms = 1 + world.random(50);
        world.host_faults.disk_ms = world.random(50);
        world.wrong_clocks = true;
        world.clock_rates = 950..1051;
        for n in 0..MACHINES {
            world.install(settings(n));
        }
        world.peers[0].settings.targets.clear();

        let mut year = Self {
            world,
            roles: [(0, HostRole::Admin)].into(),
            holder: 0,
            policies: BTreeSet::new(),
            ranges: Vec::new(),
            backups: BTreeMap::new(),
            ended: Vec::new(),
            absent: None,
            chapters: Vec::new(),
            remaining: (CHAPTERS_PER_YEAR + 1) * CHAPTER_INTERVAL_SECS,
        };
        year.advance_calendar();
        year.world.boot(0);
        let secrets = [year.world.seed_bytes(), year.world.seed_bytes()];
        year.world.run_command(0, |peer, now| peer.convert(false, &secrets, now));
        year.world.launch(0);
        year.check();
        if year.world.chance(500) {
            year.start_a_project();
        }
        year.world.peers[0].settings = settings(0);
        year
    }

    /// Advances all wall clocks by some weeks, to within a minute of each other, and backs up a random host.
    fn advance_calendar(&mut self) {
        self.remaining -= CHAPTER_INTERVAL_SECS;
        for n in 0..MACHINES {
            self.world.peers[n].clock.late = self.remaining + self.world.random(60);
        }
        let n = self.any_host(|_, _| true);
        if self.world.peers[n].up.is_some() {
            self.backups.entry(n).or_insert_with(|| self.world.peers[n].disk.backup());
        }
    }

    /// Returns a random host that is present and for which `is_chosen` holds, if there is any.
    fn find_host(&mut self, is_chosen: impl Fn(usize, HostRole) -> bool) -> Option<usize> {
        let present = self.roles.iter().filter(|(n, role)| Some(**n) != self.absent && is_chosen(**n, **role));
        let hosts: Vec<usize> = present.map(|(n, _)| *n).collect();
        self.world.one_of(&hosts)
    }

    fn any_host(&mut self, is_chosen: impl Fn(usize, HostRole) -> bool) -> usize {
        self.find_host(is_chosen).unwrap()
    }

    fn any_admin(&mut self) -> usize {
        self.any_host(|_, role| role == HostRole::Admin)
    }

    /// Powers off or cuts off a random host that is not `needed`, two times out of three.
    fn begin_absence(&mut self, needed: &[usize]) {
        let Some(n) = self.find_host(|n, _| !needed.contains(&n)) else {
            return;
        };
        match self.world.random(3) {
            0 => return,
            1 => {
                self.world.count_fault("power lost");
                self.world.kill(n, true);
            }
            _ => {
                self.world.count_fault("cut both ways");
                cut_off(&mut self.world, n);
            }
        }
        self.absent = Some(n);
    }

    /// Brings the absent host back, sometimes after a random partition of all hosts.
    fn end_absence(&mut self) {
        if self.world.chance(200) {
            partition(&mut self.world);
            let seconds = self.world.random(30);
            self.world.run_secs(seconds);
        }
        self.world.net.heal();
        if let Some(n) = self.absent.take() {
            self.world.start(n);
        }
    }

    /// Installs a new system on a free machine; returns the machine, if there is one.
    fn install(&mut self, is_ephemeral: bool) -> Option<usize> {
        let mut machines = if is_ephemeral { PERMANENT..MACHINES } else { 0..PERMANENT };
        let n = machines.find(|n| !self.roles.contains_key(n))?;
        self.world.kill(n, false);
        self.world.peers[n].replace(settings(n), &mut self.world.rng);
        Some(n)
    }

    /// Joins a new host at the admin `at`, and starts a container on it; returns the host, if a machine is free.
    fn join(&mut self, at: usize, token: &Token, role: HostRole) -> Option<usize> {
        let n = self.install(role == HostRole::Ephemeral)?;
        let joined = self.world.join(n, at, token);
        assert_eq!(joined, Ok(()), "n{n} cannot join at n{at} {}", self.world.replay_hint());
        self.roles.insert(n, role);
        self.world.launch(n);
        Some(n)
    }

    /// Frees the machine of a host whose certificate has ended, and keeps its disk to boot it later.
    fn end(&mut self, n: usize) {
        self.world.kill(n, false);
        self.world.model.forget_peer(n);
        self.roles.remove(&n);
        self.backups.remove(&n);
        let peer = &self.world.peers[n];
        self.ended.push((peer.identity.clone(), peer.disk.clone()));
    }

    fn apply_policy(&mut self, n: usize) {
        let id = format!("default/p{}", self.policies.len());
        let policy = self.world.random_policy(80).to_policy(&id);
        self.world.run_command(n, |peer, now| peer.apply_policies(&[policy], now));
        self.policies.insert(id);
    }

    fn id(&self, n: usize) -> String {
        self.world.peers[n].name.to_string()
    }
}

/// Returns the settings of a machine. Hosts become electors soon, so that it matters which ones do.
fn settings(n: usize) -> Settings {
    let mut settings = Settings::new(n);
    settings.pools = vec!["10.32.0.0/16".parse().unwrap()];
    settings.targets = (0..PERMANENT).filter(|to| *to != n).collect();
    settings.times.probation = Duration::from_secs(15);
    settings
}
