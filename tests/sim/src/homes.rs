//! Copies of a database start on all hosts, which are cut apart, restored from backups and revoked, and take it over.
//!
//! * Connected clients never reach two copies that nobody has placed together.
//! * A host that has heard of the last take serves no other copy, and no name leads to one.
//! * The copy that was taken last gets clients.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use weft_api::compose::Hosts;
use weft_api::endpoint::{AddressSpec, Attach, Detach, Interface, Names};
use weft_api::home::{CopiesReport, LocalCopy, Storage, Take};
use weft_wire::NetworkKey;

use crate::broken::Broken;
use crate::chaos::partition;
use crate::commands::Request;
use crate::disk::Disk;
use crate::handover::HandoverOutcome;
use crate::model::port;
use crate::peer::Settings;
use crate::world::World;

const HOSTS: usize = 4;
/// The host with the network key.
const ADMIN: usize = 0;
/// The hosts that some versions of the project's files place the database on together.
const FELLOWS: [usize; 2] = [1, 2];
/// The time after which two hosts that frames pass between have heard all that the other knows. A connection that has
/// outlasted a partition carries frames at once, and gossip only when TCP tries again.
const NEWS_TIME: Duration = Duration::from_secs(5);

/// The state of the story `homes`.
struct Story {
    world: World,
    dockers: [Docker; HOSTS],
    /// True if the files place the database on the [`FELLOWS`].
    has_fellows: bool,
    /// The host of the last take.
    taker: Option<usize>,
    taken_at: Instant,
    /// The hosts that have heard of the last take.
    informed: BTreeSet<usize>,
    /// The pairs of hosts between which frames pass, each with the time since when.
    connected: BTreeMap<(usize, usize), Instant>,
    backups: BTreeMap<usize, Disk>,
    revoked: Option<usize>,
}

/// What one host's Docker has of the database.
#[derive(Debug, Default, Clone, Copy)]
struct Docker {
    has_volume: bool,
    has_container: bool,
    /// The container, while it runs.
    running: Option<usize>,
}

/// Runs the story `homes`.
pub(crate) fn homes(seed: u64, broken: Broken) -> World {
    let mut story = Story::new(seed, broken);
    // Compose is run on several hosts at almost the same time.
    for _ in 0..3 {
        let n = story.world.pick(HOSTS);
        story.start(n);
        let pause = story.world.random(400);
        story.pass(pause);
    }
    story.pass(2000);
    assert!((0..HOSTS).any(|n| story.is_open(n)), "no copy gets clients {}", story.world.replay_hint());

    for _ in 0..40 {
        story.step();
        let pause = if story.world.chance(150) { 45_000 } else { story.world.random(3000) };
        story.pass(pause);
    }

    story.world.net.heal();
    for n in 0..HOSTS {
        story.boot(n);
    }
    story.pass(90_000);
    story.take(ADMIN);
    story.start(ADMIN);
    story.pass(10_000);
    assert_eq!(story.informed.len(), HOSTS - usize::from(story.revoked.is_some()), "{}", story.world.replay_hint());
    story.world
}

impl Story {
    fn new(seed: u64, broken: Broken) -> Self {
        let mut world = World::new(seed);
        world.broken = broken;
        world.net.impairments.delay_ms = 1 + world.random(40);
        world.found_network(Settings::new(ADMIN));
        for n in 1..HOSTS {
            world.install(Settings { targets: (0..HOSTS).filter(|to| *to != n).collect(), ..Settings::new(n) });
            let token = world.invite(ADMIN, false);
            world.join(n, ADMIN, &token).unwrap();
        }
        let mut story = Self {
            dockers: Default::default(),
            has_fellows: world.chance(300),
            taker: None,
            taken_at: world.now,
            informed: BTreeSet::new(),
            connected: BTreeMap::new(),
            backups: BTreeMap::new(),
            revoked: None,
            world,
        };
        (0..HOSTS).for_each(|n| story.report(n));
        story.pass(20_000);
        story
    }

    fn step(&mut self) {
        let n = self.world.pick(HOSTS);
        let is_up = self.world.peers[n].up.is_some();
        match self.world.random(24) {
            0..2 => partition(&mut self.world),
            2..5 => self.world.net.heal(),
            _ if !is_up => self.boot(n),
            5..11 => self.start(n),
            11..13 => self.stop(n, false),
            13 => self.stop(n, true),
            14 if self.taker != Some(n) => {
                self.stop(n, true);
                self.dockers[n].has_volume = false;
                self.report(n);
            }
            15..18 if self.revoked != Some(n) => self.take(n),
            18 => self.cut_power(n),
            19 => drop(self.world.hand_over(n, HandoverOutcome::Done)),
            20 => drop(self.backups.insert(n, self.world.peers[n].disk.clone())),
            21..23 => self.restore(n),
            _ => self.revoke(n),
        }
    }

    /// Creates and starts the container. The plugin reports it in between.
    fn start(&mut self, n: usize) {
        if self.dockers[n].running.is_some() {
            return;
        }
        self.world.count_event("copies started");
        self.dockers[n] = Docker { has_volume: true, has_container: true, running: None };
        self.report(n);
        self.pass(100);

        let c = self.world.model.add_container(n, None);
        let new = self.world.model.containers[c].clone();
        let mut request = Attach::new(NetworkKey::Default, vec![AddressSpec::DefaultSubnet]);
        request.interface = Some(Interface::new(new.mac, port(c), Vec::new()));
        request.names = Names::Chosen("db".to_owned());
        self.dockers[n].running = Some(c);
        self.report(n);
        self.world.command(n, Request::Other, |peer, now| peer.endpoints(now).attach(new.id, request));
    }

    fn stop(&mut self, n: usize, removes: bool) {
        if let Some(c) = self.dockers[n].running.take() {
            let (_, id) = self.world.model.container_key(c);
            self.world.model.removed.insert(c);
            self.world.command(n, Request::Other, |peer, now| peer.endpoints(now).detach(&id, &Detach::All));
        }
        self.dockers[n].has_container &= !removes;
        self.report(n);
    }

    fn take(&mut self, n: usize) {
        let take = Take { project: "shop".to_owned(), service: "db".to_owned(), placed_on: self.placed_on(n) };
        if self.world.command(n, Request::Other, |peer, now| peer.take_home(&take, now)).is_some() {
            self.world.count_event("homes taken");
            self.taker = None;
            self.pass(1000);
            self.taker = Some(n);
            self.taken_at = self.world.now;
            self.informed = [n].into();
        }
    }

    fn cut_power(&mut self, n: usize) {
        self.world.count_fault("power cut");
        self.stop(n, false);
        self.pass(500);
        self.world.kill(n, true);
    }

    fn boot(&mut self, n: usize) {
        self.world.start(n);
        self.report(n);
    }

    /// Puts an old image of the host's disk back, or the state file alone, unless nobody else has heard of the take.
    fn restore(&mut self, n: usize) {
        let is_known_elsewhere = self.informed.iter().any(|other| *other != n && self.revoked != Some(*other));
        let backup = if is_known_elsewhere && n != ADMIN { self.backups.get(&n).cloned() } else { None };
        let Some(backup) = backup else {
            return;
        };
        self.world.count_fault("old disk put back");
        self.cut_power(n);
        self.informed.remove(&n);
        self.world.model.forget_peer(n);
        self.world.peers[n].disk = if self.world.chance(500) { backup.backup() } else { backup };
        self.boot(n);
    }

    fn revoke(&mut self, n: usize) {
        if n == ADMIN || self.revoked.is_some() || self.world.peers[ADMIN].up.is_none() {
            return;
        }
        let hosts = [self.world.peers[n].name.to_string()];
        if self.world.command(ADMIN, Request::Other, |peer, now| peer.revoke_hosts(&hosts, now)).is_some() {
            self.world.count_event("hosts revoked");
            self.revoked = Some(n);
            self.informed.remove(&n);
        }
    }

    fn report(&mut self, n: usize) {
        let Docker { has_volume, has_container, running } = self.dockers[n];
        let volume = BTreeSet::from([Storage::Volume("shop_data".to_owned())]);
        let macs = BTreeSet::from_iter(running.map(|c| self.world.model.containers[c].mac));
        let copy = LocalCopy {
            project: "shop".to_owned(),
            service: "db".to_owned(),
            placed_on: self.placed_on(n),
            storage: volume.clone(),
            is_running: running.is_some(),
            subnets: ["10.32.0.0/24".parse().unwrap()].into(),
            macs: macs.clone(),
            ..LocalCopy::default()
        };
        let copies = Vec::from_iter(has_container.then_some(copy));
        let report = CopiesReport { copies, macs, removed: if has_volume { BTreeSet::new() } else { volume } };
        self.world.command(n, Request::Other, |peer, _| peer.report_copies(report));
    }

    /// Returns the placement in a host's files, which name that host in any case.
    fn placed_on(&self, n: usize) -> Hosts {
        (0..HOSTS).filter(|other| self.are_placed_together(n, *other)).map(|host| format!("n{host}")).collect()
    }

    fn are_placed_together(&self, a: usize, b: usize) -> bool {
        a == b || self.has_fellows && FELLOWS.contains(&a) && FELLOWS.contains(&b)
    }

    /// Returns whether a host's kernel lets clients connect to its copy.
    fn is_open(&self, n: usize) -> bool {
        let fence = &self.world.peers[n].kernel.fence;
        self.dockers[n]
            .running
            .map(|c| self.world.model.containers[c].mac)
            .is_some_and(|mac| !fence.closed.contains(&mac) && (fence.subnets.is_empty() || fence.open.contains(&mac)))
    }

    /// Lets some milliseconds pass, with checks all along.
    fn pass(&mut self, ms: u64) {
        let slice = if ms > 5000 { 500 } else { 20 };
        for _ in 0..ms / slice {
            self.world.run_ms(slice);
            self.check();
        }
    }

    fn check(&mut self) {
        let now = self.world.now;
        let before = std::mem::take(&mut self.connected);
        let members = Vec::from_iter((0..HOSTS).filter(|n| self.revoked != Some(*n)));
        for pair @ (a, b) in members.iter().flat_map(|a| members.iter().map(move |b| (*a, *b))) {
            let is_cut = self.world.net.cut.contains(&(a, b)) || self.world.net.cut.contains(&(b, a));
            if a == b || is_cut || !self.world.frames_pass(a, b) {
                continue;
            }
            let since = *self.connected.entry(pair).or_insert(before.get(&pair).copied().unwrap_or(now));
            if now < since + NEWS_TIME {
                continue;
            }
            self.world.model.count_checks(1);
            let is_split = self.is_open(a) && self.is_open(b) && !self.are_placed_together(a, b);
            assert!(!is_split, "clients reach two copies, on n{a} and n{b} {}", self.world.replay_hint());
            if self.informed.contains(&a) && now >= self.taken_at + NEWS_TIME {
                self.informed.insert(b);
            }
        }
        if let Some(taker) = self.taker {
            self.informed.iter().for_each(|n| self.check_informed(*n, taker));
        }
    }

    fn check_informed(&self, n: usize, taker: usize) {
        let Some(up) = &self.world.peers[n].up else {
            return;
        };
        let hint = self.world.replay_hint();
        let id = self.dockers[n].running.map(|c| self.world.model.containers[c].id.to_string());
        let has_name = up.mesh().names().own().any(|record| Some(&record.container) == id.as_ref());
        let is_served = self.is_open(n) || has_name;
        assert!(
            !is_served || self.are_placed_together(n, taker),
            "n{n} serves another copy than that of n{taker}: {:?}, {:?} {hint}",
            up.desired().fence,
            up.status().copies()
        );
        assert!(n != taker || up.desired().fence.closed.is_empty(), "the copy that n{n} has taken is closed {hint}");
    }
}

#[cfg(test)]
mod tests {
    use weft_api::home::Role;
    use weft_gossip::{Entry, RecordKind};

    use super::*;

    #[test]
    fn a_returning_host_closes_its_copy_before_any_frame_passes() {
        let mut story = Story::new(0, Broken::Nothing);
        story.start(3);
        story.pass(5000);
        story.world.net.cut.extend((0..3).flat_map(|n| [(n, 3), (3, n)]));
        story.pass(120_000);
        story.take(ADMIN);
        story.start(ADMIN);
        story.pass(5000);
        story.cut_power(ADMIN);
        story.pass(5000);

        story.world.host_faults.kernel_ms = 2000;
        story.world.net.heal();
        while !story.world.frames_pass(1, 3) {
            story.world.run_ms(5);
        }
        assert!(!story.is_open(3), "the host of the take is down, and the others speak for it");
    }

    #[test]
    fn no_connection_outlasts_a_short_partition_to_carry_frames_to_a_former_home() {
        for (far_side, seconds) in [(3..4, 2), (3..4, 9), (2..4, 2), (2..4, 9)] {
            let mut story = Story::new(0, Broken::Nothing);
            story.world.net.tcp_backs_off = true;
            story.start(3);
            story.pass(5000);
            let pairs = (0..far_side.start).flat_map(|near| far_side.clone().map(move |far| (near, far)));
            story.world.net.cut.extend(pairs.flat_map(|(a, b)| [(a, b), (b, a)]));
            story.pass(5000);
            story.take(ADMIN);
            story.pass(seconds * 1000);
            assert!(!story.world.frames_pass(1, 3));

            story.world.net.heal();
            while !story.world.frames_pass(1, 3) {
                story.world.run_ms(5);
            }
            assert!(!story.is_open(3), "{far_side:?} were cut off for {seconds} s after the take");
        }
    }

    #[test]
    fn a_home_ends_with_its_volume_and_no_closed_copy_takes_over_by_itself() {
        let mut story = Story::new(0, Broken::Nothing);
        for n in [0, 3] {
            story.start(n);
            story.pass(2000);
        }
        story.stop(0, true);
        story.pass(2000);
        assert_eq!(roles(&story, 1), [("n0".to_owned(), Role::Home), ("n3".to_owned(), Role::Second)]);
        story.dockers[0].has_volume = false;
        story.report(0);
        story.pass(2000);
        story.start(1);
        story.pass(2000);
        assert_eq!([0, 1, 3].map(|n| story.is_open(n)), [false, true, false]);
    }

    #[test]
    fn a_host_with_a_scope_takes_no_home_outside_it() {
        let mut story = Story::new(0, Broken::Nothing);
        story.start(1);
        let thief = story.world.peers[3].name;
        story.world.run_command(ADMIN, |peer, now| peer.set_scope(&thief.to_string(), &["test".to_owned()], now));
        story.pass(5000);
        let take = Take { project: "shop".to_owned(), service: "db".to_owned(), ..Take::default() };
        assert!(story.world.command(3, Request::Other, |peer, now| peer.take_home(&take, now)).is_none());

        let time = story.world.now_at(3).unix.as_millis() + 1;
        for host in [thief, story.world.peers[2].name] {
            let claim = format!(r#"{{"since":{time},"take":{{"time":{time},"kept":["{host}"]}}}}"#);
            let record =
                format!(r#"{{"project":"shop","service":"db","namespace":"default","host":"{host}","claim":{claim}}}"#);
            for publisher in [3, 2] {
                // The forgery counts once a host without a scope publishes it, which shows that it is well formed.
                if publisher == 2 && host == thief {
                    continue;
                }
                let now = story.world.clock(publisher);
                let entry = Entry::Record(RecordKind::Claim, format!("default/shop/db/{host}"), record.clone());
                story.world.up(publisher).mesh_mut().publish(entry, now);
                story.world.run_effects(publisher);
                story.pass(1000);
                assert_eq!(story.is_open(1), publisher == 3);
            }
        }
    }

    fn roles(story: &Story, n: usize) -> Vec<(String, Role)> {
        story.world.peers[n].up().status().copies().into_iter().map(|copy| (copy.host, copy.role)).collect()
    }
}
