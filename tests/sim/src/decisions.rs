//! One story for each rule of the electors: cuts and restarts at the worst moments, so that without the rule
//! two peers may give out the same address. With all rules kept, every story passes.
//!
//! Peers are identified by their *roles*. The electors have the roles 0, 1, ... in the order of their names, in which
//! they propose; the last role is an observer that owns a range.

use std::time::Duration;

use weft_ipam::{Addr, Allocator, BootstrapMode, LeaseTimes};

use crate::broken::Broken;
use crate::disk::Disk;
use crate::peer::Settings;
use crate::world::World;

/// The electors' timers, shorter than the real ones but in the same proportion.
const TIMES: LeaseTimes = LeaseTimes {
    ack: Duration::from_secs(1),
    lease: Duration::from_secs(60),
    takeover: Duration::from_secs(120),
    quarantine: Duration::from_secs(1200),
    probation: Duration::from_secs(3600),
};

/// The number of stories in this module.
const STORIES: u64 = 5;

/// A running story about the electors.
struct Story {
    world: World,
    /// The host of each role: the electors in the order of their names, then the observer.
    cast: Vec<usize>,
}

/// Runs the story about the electors that the seed chooses.
pub(crate) fn decisions(seed: u64, broken: Broken) -> World {
    let story = match seed % STORIES {
        0 => voted(seed, broken, false),
        1 => voted(seed, broken, true),
        2 => granted_at_the_last_moment(seed, broken),
        3 => granted_unseen(seed, broken),
        _ => electors_changed_unseen(seed, broken),
    };
    story.meet()
}

/// Runs the story in which an elector votes for a takeover, misses its outcome, and then meets the peer that was taken
/// over.
fn voted(seed: u64, broken: Broken, restarted: bool) -> Story {
    let mut story = Story::new(seed, broken, &[1000; 4]);
    story.partition(&[&[0, 1, 2], &[3]]);
    story.watch(100);
    story.partition(&[&[0, 1], &[2], &[3]]);
    story.until_decision(0, 1, 60);
    // The third elector meets the peer first, or it would vote as well.
    story.partition(&[&[0], &[1], &[2, 3]]);
    assert_eq!(story.decisions(1), 0, "it voted and knows no more");
    if restarted {
        story.world.restart(story.cast[1]);
    }
    story.watch(5);
    story.partition(&[&[0], &[1, 2, 3]]);
    story.until_leased(3, 15);
    story.partition(&[&[0, 1, 2], &[3]]);
    story.watch(15);
    story
}

/// Runs the story in which a peer that is about to be taken over grants a range to a peer with a fresh lease and a slow
/// clock.
fn granted_at_the_last_moment(seed: u64, broken: Broken) -> Story {
    let mut story = Story::new(seed, broken, &[1500, 1500, 800, 800]);
    story.partition(&[&[0, 1], &[2], &[3]]);
    story.watch(50);
    story.partition(&[&[0, 1, 3], &[2]]);
    story.watch(10);
    story.partition(&[&[0, 1], &[2, 3]]);
    let addr = story.free_address_of(2);
    story.claim(3, 2, addr);
    story.until_decision(0, 1, 60);
    story.watch(10);
    story
}

/// Runs the story in which a peer grants a range, unseen by the electors, before it is taken over. Later the recipient
/// shows the grant to one elector.
fn granted_unseen(seed: u64, broken: Broken) -> Story {
    let mut story = Story::new(seed, broken, &[1000; 4]);
    story.partition(&[&[0, 1, 3], &[2]]);
    story.watch(5);
    story.partition(&[&[0, 1], &[2, 3]]);
    let addr = story.free_address_of(2);
    story.claim(3, 2, addr);
    story.watch(10);
    story.partition(&[&[0, 1], &[2], &[3]]);
    story.until_decision(0, 1, 180);
    story.watch(1);
    story.partition(&[&[0], &[1, 3], &[2]]);
    story.watch(15);
    story
}

/// Runs the story in which three of five electors take the other two over, and one of the three misses the outcome.
/// That elector and the removed two would be enough for a lease, while the other two are the new majority.
fn electors_changed_unseen(seed: u64, broken: Broken) -> Story {
    let mut story = Story::new(seed, broken, &[1000; 6]);
    story.partition(&[&[0, 1, 2, 5], &[3, 4]]);
    story.watch(50);
    story.partition(&[&[0, 1, 2], &[3, 4, 5]]);
    story.until_decision(0, 1, 120);
    story.partition(&[&[0, 1], &[2, 3, 4, 5]]);
    assert_eq!(story.decisions(2), 0, "it voted and knows no more");
    story.until_decision(0, 2, 240);
    story.watch(10);
    story
}

impl Story {
    /// Creates connected electors and one observer, with clocks of these rates. Each of them owns a range.
    fn new(seed: u64, broken: Broken, rates: &[u32]) -> Self {
        let mut world = World::new(seed);
        world.broken = broken;
        world.model.takeovers = true;
        world.net.impairments.delay_ms = 5 + world.random(30);
        let electors = rates.len() - 1;
        for n in 0..=electors {
            let mut settings = Settings::new(n);
            settings.pools = vec!["10.32.0.0/26".parse().unwrap()];
            settings.init =
                if n < electors { BootstrapMode::Consensus(Some(electors)) } else { BootstrapMode::Observer };
            settings.times = TIMES;
            settings.rules = broken.rules();
            world.add(if n == 0 { settings } else { settings.to(0) });
        }

        let mut cast: Vec<_> = (0..electors).collect();
        cast.sort_by_key(|n| world.peers[*n].name);
        cast.push(electors);
        for (n, rate) in cast.iter().zip(rates) {
            world.peers[*n].clock.rate = *rate;
        }
        world.run_secs(10);
        world.launch(cast[0]);
        world.run_secs(5);
        world.launch(electors);
        let mut story = Self { world, cast };
        story.watch(20);
        let status = story.allocator(electors).status();
        assert_eq!(status.electors.len(), electors, "all agreed in time");
        assert!(status.leased && status.owners.len() == electors + 1);
        story
    }

    fn allocator(&self, role: usize) -> &Allocator {
        let up = self.world.peers[self.cast[role]].up();
        up.ipam().iter().next().unwrap()
    }

    /// Partitions the roles into these groups, and connects all within each group.
    fn partition(&mut self, groups: &[&[usize]]) {
        self.world.count_fault("cut at a bad moment");
        self.world.net.heal();
        for a in 0..self.cast.len() {
            for b in (0..self.cast.len()).filter(|b| *b != a) {
                let from = self.cast[a];
                let to = self.cast[b];
                if !groups.iter().any(|group| group.contains(&a) && group.contains(&b)) {
                    self.world.net.cut.insert((from, to));
                } else {
                    self.world.connect(from, to);
                }
            }
        }
    }

    /// Runs for some seconds, and checks four times a second that no two peers may allocate the same address.
    fn watch(&mut self, seconds: u64) {
        for _ in 0..seconds * 4 {
            self.watch_quarter_second();
        }
    }

    /// Returns the number of the electors' decisions that a peer has saved.
    fn decisions(&self, role: usize) -> u32 {
        let disk = &self.world.peers[self.cast[role]].disk;
        disk.saved_pools().filter_map(|pool| pool.ring).map(|ring| ring.decisions).max().unwrap_or(0)
    }

    /// Runs until a peer has saved `number` decisions, and stops within a millisecond. Panics after `seconds`.
    fn until_decision(&mut self, role: usize, number: u32, seconds: u64) {
        let end = self.world.now + Duration::from_secs(seconds);
        let mut disk = Disk::default();
        while self.world.now < end {
            self.world.run_ms(1);
            let now = &self.world.peers[self.cast[role]].disk;
            if disk.pools != now.pools {
                disk = now.clone();
                if self.decisions(role) >= number {
                    return;
                }
            }
        }
        let status = self.allocator(role).status();
        let replay_hint = self.world.replay_hint();
        panic!("no decision {number} after {seconds} s: {:?} {:?} {replay_hint}", status.electors, status.takeovers);
    }

    /// Runs until a peer may allocate from one of its ranges, or for at most `seconds`.
    fn until_leased(&mut self, role: usize, seconds: u64) {
        for _ in 0..seconds * 4 {
            let now = self.world.clock(self.cast[role]);
            if !self.allocator(role).usable_ranges(now).is_empty() {
                return;
            }
            self.watch_quarter_second();
        }
    }

    fn watch_quarter_second(&mut self) {
        self.world.run_ms(250);
        self.world.check_ranges();
    }

    /// Returns an address that a peer may allocate.
    fn free_address_of(&self, role: usize) -> Addr {
        let now = self.world.clock(self.cast[role]);
        let ranges = self.allocator(role).usable_ranges(now);
        let (_, last) = ranges.last().copied().expect("it may use what it owns");
        Addr::from_bits(last.to_bits() - 1)
    }

    /// Claims an address for a container of `role`, and runs until its owner, the role `of`, has granted it.
    fn claim(&mut self, role: usize, of: usize, addr: Addr) {
        let n = self.cast[role];
        let to = self.world.peers[n].name;
        self.world.claim(n, addr);
        for _ in 0..40 {
            // A dial that was under way when they were joined has failed by now.
            self.world.connect(n, self.cast[of]);
            self.watch_quarter_second();
            let disk = &self.world.peers[n].disk;
            let owner = disk.saved_pools().filter_map(|pool| pool.ring).find_map(|ring| {
                let before = ring.entries.iter().rfind(|(token, _)| *token <= addr);
                before.map(|(_, entry)| entry.owner)
            });
            if owner == Some(to) {
                return;
            }
        }
        panic!("{addr} was not granted {}", self.world.replay_hint());
    }

    /// Reconnects all peers, and checks that the cluster converges.
    fn meet(mut self) -> World {
        let all: Vec<_> = (0..self.cast.len()).collect();
        self.partition(&[&all]);
        self.world.settle();
        self.watch(5);
        self.world
    }
}

#[test]
fn every_elector_story_passes_while_the_rules_are_kept() {
    let ends: std::collections::BTreeSet<_> = (0..STORIES).map(|story| decisions(story, Broken::Nothing).now).collect();
    assert_eq!(ends.len() as u64, STORIES, "they are different stories");
}
