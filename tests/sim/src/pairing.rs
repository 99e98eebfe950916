//! Hosts without a password join by naming each other, among strangers that name them all.
//!
//! Two lists of hosts boot days apart and later merge. One host comes and goes while one is away and another has
//! never booted, and a stranger gets its address. A host behind a NAT waits until it is invited. No stranger ever learns a password.

use weft_api::types::Connect;
use weft_router::Reason;

use crate::broken::Broken;
use crate::chaos::partition;
use crate::commands::Request;
use crate::handover::HandoverOutcome;
use crate::peer::Settings;
use crate::world::World;

const DAY_SECS: u64 = 24 * 3600;

/// The world, and the hosts in it that no member has named.
struct Town {
    world: World,
    strangers: Vec<usize>,
}

/// Runs the story `pairing`.
pub(crate) fn pairing(seed: u64, broken: Broken) -> World {
    let mut world = World::new(seed);
    world.broken = broken;
    world.net.impairments.delay_ms = [20, 200][world.pick(2)];
    world.host_faults.disk_ms = [0, 20, 300][world.pick(3)];
    let sizes = [3 + world.pick(2), 2 + world.pick(2)];
    let first = Vec::from_iter(0..sizes[0]);
    let second = Vec::from_iter(first.len()..first.len() + sizes[1]);
    let members = [first.clone(), second.clone()].concat();
    let [visitor, hidden, stranger, container] = [0, 1, 2, 3].map(|n| members.len() + n);

    for n in 0..=container {
        let mut targets = if first.contains(&n) || n == visitor {
            [first.as_slice(), &[visitor]].concat()
        } else if second.contains(&n) {
            second.clone()
        } else {
            members.clone()
        };
        targets.extend((n == first[0]).then_some(hidden));
        let n = world.install(Settings { psk: None, targets, ..Settings::new(n) });
        world.peers[n].is_powered_off = true;
    }
    world.net.wires.behind_nat.extend([hidden, container]);
    // This stranger's dials come from a member's address, as those of a container on that host would.
    world.net.wires.masqueraded.insert(container, first[1]);
    let mut town = Town { world, strangers: vec![hidden, stranger, container] };

    let early = &first[..first.len() - 1];
    town.boot_days_apart(&[early, &second].concat());
    town.settle(&[early, &second]);
    town.pass_address_on(visitor, early);
    town.settle(&[&first]);
    town.power_off_for_days();
    town.disturb(&members);
    town.settle(&[&first, &second]);
    town.merge(&first, &second);
    town.disturb(&members);
    town.settle(&[&members]);
    town.invite(hidden, &members);
    town.world
}

impl Town {
    /// Boots the hosts in a random order. In between, all may be off for days.
    fn boot_days_apart(&mut self, hosts: &[usize]) {
        let mut waiting = hosts.to_vec();
        let mut booted = Vec::new();
        while !waiting.is_empty() {
            let next = waiting.swap_remove(self.world.pick(waiting.len()));
            booted.push(next);
            self.world.start(next);
            match self.world.random(3) {
                0 => {}
                1 => self.disturb(&booted),
                _ => self.power_off_for_days(),
            }
            self.start_strangers();
        }
    }

    fn power_off_for_days(&mut self) {
        self.world.count_event("hosts booted days apart");
        for n in 0..self.world.peers.len() {
            self.world.kill(n, true);
        }
        let days = 1 + self.world.random(30);
        self.world.run_secs(days * DAY_SECS);
        self.start_strangers();
    }

    fn start_strangers(&mut self) {
        for n in self.strangers.clone() {
            self.world.start(n);
        }
    }

    /// Lets a host of the list join and retire while another is away, and gives its address to a stranger.
    fn pass_address_on(&mut self, visitor: usize, list: &[usize]) {
        self.world.count_event("addresses of hosts reused");
        let away = list[self.world.pick(list.len())];
        self.world.kill(away, true);
        let present: Vec<usize> = list.iter().copied().filter(|n| *n != away).chain([visitor]).collect();
        self.settle(&[&present]);

        self.world.lose_disk(visitor);
        self.strangers.push(visitor);
        self.world.start(visitor);
        self.run_secs(90);
        self.settle(&[list]);
    }

    /// Lets one host of each network name the other, while a third host is away.
    fn merge(&mut self, first: &[usize], second: &[usize]) {
        self.world.count_event("paired networks merged");
        let ends = [first, second].map(|hosts| hosts[self.world.pick(hosts.len())]);
        let others: Vec<usize> = first.iter().chain(second).copied().filter(|n| !ends.contains(n)).collect();
        let away = others[self.world.pick(others.len())];
        self.world.kill(away, true);

        self.connect(ends[0], &format!("n{}", ends[1]));
        self.run_secs(70);
        assert!(!self.are_connected(&ends), "one name has sufficed {}", self.world.replay_hint());
        self.connect(ends[1], &format!("n{}", ends[0]));
        let present: Vec<usize> = first.iter().chain(second).copied().filter(|n| *n != away).collect();
        self.settle(&[&present]);
    }

    /// Gives the network certificates, and invites a host.
    fn invite(&mut self, guest: usize, members: &[usize]) {
        let secrets = [self.world.seed_bytes(), self.world.seed_bytes()];
        self.world.run_command(members[0], |peer, now| peer.found_if_paired(&secrets, now));
        self.disturb(members);
        self.settle(&[members]);
        self.world.run_until("the conversion ends", |world| {
            members.iter().all(|n| world.peers[*n].up().requires_certificates())
        });

        self.strangers.retain(|n| *n != guest);
        self.world.stop(guest);
        let token = self.world.invite(members[0], false);
        self.world.join(guest, members[0], &token).unwrap();
        self.settle(&[&[members[0], guest]]);
        self.settle(&[members]);
    }

    /// Restarts, replaces and separates hosts for a few minutes.
    fn disturb(&mut self, hosts: &[usize]) {
        for _ in 0..6 {
            let n = hosts[self.world.pick(hosts.len())];
            self.world.start(n);
            match self.world.random(6) {
                0 => partition(&mut self.world),
                1 => self.world.net.heal(),
                2 => self.world.break_a_pipe(),
                3 => drop(self.world.hand_over(n, HandoverOutcome::Done)),
                4 => self.world.kill(n, true),
                _ => self.world.restart(n),
            }
            let secs = self.world.random(40);
            self.run_secs(secs);
        }
    }

    /// Starts the hosts of these networks, and waits until each has a link with all others of its network.
    fn settle(&mut self, networks: &[&[usize]]) {
        self.world.net.heal();
        for &n in networks.iter().copied().flatten() {
            self.world.start(n);
        }
        for _ in 0..300 {
            self.run_secs(1);
            if networks.iter().all(|hosts| self.are_connected(hosts)) {
                self.run_secs(5);
                return;
            }
        }
        panic!("the hosts of {networks:?} do not meet {}", self.world.replay_hint());
    }

    fn are_connected(&self, hosts: &[usize]) -> bool {
        let peers = &self.world.peers;
        hosts.iter().all(|a| {
            let neighbours = peers[*a].up().router().neighbours();
            hosts.iter().all(|b| a == b || neighbours.contains(&peers[*b].name))
        })
    }

    fn connect(&mut self, n: usize, target: &str) {
        let request = Connect { targets: vec![target.to_owned()], replace: false };
        self.world.command(n, Request::Other, |peer, now| peer.connect(&request, now));
    }

    /// Lets time pass, and checks each second that the strangers are outside.
    fn run_secs(&mut self, secs: u64) {
        for _ in 0..secs {
            self.world.run_secs(1);
            if self.world.broken == Broken::NoNaming {
                self.name_whoever_waits();
            }
            for &n in &self.strangers {
                self.world.model.count_checks(1);
                let stranger = &self.world.peers[n];
                let has_password = stranger.disk.sections.pairing.iter().any(|saved| !saved.passwords.is_empty());
                assert!(!has_password, "the stranger n{n} has learned the password {}", self.world.replay_hint());
                let peers = stranger.up.iter().flat_map(|up| up.mesh().links().info().keys()).count();
                assert!(peers == 0, "the stranger n{n} has learned of hosts {}", self.world.replay_hint());
            }
        }
    }

    fn name_whoever_waits(&mut self) {
        for n in 0..self.world.peers.len() {
            let connections = self.world.peers[n].up.iter().flat_map(|up| up.router().connections());
            for reason in connections.filter_map(|connection| connection.reason).collect::<Vec<_>>() {
                if let Reason::Waiting { address, .. } = reason {
                    self.connect(n, &address.to_string());
                }
            }
        }
    }
}
