//! Draws a history from a seed: rounds of an event, some operations during it, and a judgement.
//!
//! Two hosts begin, each perhaps with the last release. They upgrade in the second round, and the third joins later.

use std::collections::VecDeque;

use rand_chacha::ChaCha20Rng;
use rand_core::{Rng, SeedableRng};

use super::container::Container;
use super::model::{LOCAL_NETWORK, service_of};
use super::verdict::BREAKAGES;

/// The first network of each of the containers `c1`, `c2` and so on.
const FIRST_NETWORKS: [&str; 8] = ["weft", "weft", "weft", "mesh", "mesh", "mesh", "blog_default", "blog_default"];
/// The networks to which a container may be connected later.
const NETWORKS: [&str; 4] = ["weft", "mesh", "blog_default", LOCAL_NETWORK];
const EVENTS: [&str; 10] = [
    "stop_router",
    "kill_router",
    "partition",
    "weft restart &",
    "restart_docker",
    "restart_docker -9",
    "reboot",
    "power_cut",
    "restart_all",
    "reload_firewall",
];
const COMPOSE_COMMANDS: [&str; 8] =
    ["up -d", "up -d web", "up -d db job", "up -d --force-recreate web", "restart", "stop", "start db", "down"];
const LATE_HOST: usize = 3;

/// The source of one history.
pub(super) struct Generator {
    rng: ChaCha20Rng,
    plan: VecDeque<Planned>,
    /// True if the late host has a scope.
    has_scope: bool,
}

enum Planned {
    Step(String),
    /// An operation on this host, or on one of its containers if there are some. It depends on what exists by then.
    Operation(usize),
}

impl Generator {
    pub(super) fn new(seed: u64, rounds: usize) -> Self {
        let mut this = Self { rng: ChaCha20Rng::seed_from_u64(seed), plan: VecDeque::new(), has_scope: false };
        this.has_scope = this.chance(50);
        let old_hosts: Vec<usize> = (1..=2).filter(|_| this.chance(40)).collect();
        for (host, word) in [(1, "launch"), (2, "join")] {
            this.add(format!("{host} {word}{}", if old_hosts.contains(&host) { " old" } else { "" }));
        }
        this.plan.extend([1, 2, 1, 2, 1, 2, 1, 2].map(Planned::Operation));
        this.add("judge".to_owned());
        for host in old_hosts {
            this.add(format!("{host} upgrade"));
        }

        // A few kinds of event in each history meet more often than all kinds in all.
        let events = [(); 4].map(|()| this.pick(&EVENTS));
        let late_round = 1 + this.below(rounds / 2 + 1);
        let mut is_set = [false; 2];
        for round in 1..rounds {
            if round == late_round {
                this.add(format!("{LATE_HOST} join{}", if this.has_scope { " scoped" } else { "" }));
            }
            for (word, is_set) in ["policy", "publish"].into_iter().zip(&mut is_set) {
                if this.chance(if *is_set { 10 } else { 40 }) {
                    *is_set = !*is_set;
                    this.add(format!("1 {}{word}", if *is_set { "" } else { "no_" }));
                }
            }
            let hosts = if round < late_round { 2 } else { LATE_HOST };
            this.plan_round(hosts, &events);
            if this.chance(35) {
                let (breakage, _) = this.pick(&BREAKAGES);
                this.add(format!("plant {breakage}"));
            }
            if this.chance(25) {
                let host = 1 + this.below(2);
                this.add(format!("deploy {host}"));
            }
        }
        this
    }

    /// Draws the next step for the containers that exist now.
    pub(super) fn next_step(&mut self, containers: &[Container]) -> Option<String> {
        Some(match self.plan.pop_front()? {
            Planned::Step(step) => step,
            Planned::Operation(host) => self.operation(host, containers),
        })
    }

    fn plan_round(&mut self, hosts: usize, events: &[&str]) {
        let host = 1 + self.below(hosts);
        for _ in 0..4 + self.below(6) {
            let anywhere = 1 + self.below(hosts);
            self.plan.push_back(Planned::Operation(anywhere));
        }
        for _ in 0..self.pick(&[1, 1, 2]) {
            let event = self.pick(events);
            self.add(format!("{host} {event}"));
        }
        for _ in 0..1 + self.below(4) {
            self.plan.push_back(Planned::Operation(host));
        }
        self.add("judge".to_owned());
    }

    fn operation(&mut self, host: usize, containers: &[Container]) -> String {
        // A host with a scope loses each name that it shares with another, so it gets only names of its own.
        let shares_names = host != LATE_HOST || !self.has_scope;
        if shares_names && self.chance(12) {
            return format!("{host} compose {}", self.pick(&COMPOSE_COMMANDS));
        }
        let is_free = |number: &usize| containers.iter().all(|found| !found.name.starts_with(&format!("c{number}")));
        let free: Vec<usize> = (1..=FIRST_NETWORKS.len()).filter(is_free).collect();
        let mut near: Vec<&Container> = containers.iter().filter(|found| found.host == host).collect();
        if !free.is_empty() && (near.is_empty() || self.chance(10 * free.len())) {
            let number = self.pick(&free);
            return self.run(host, number, shares_names);
        }
        if near.is_empty() {
            near.extend(containers);
        }
        let container = self.pick(&near);
        let lines = changes_of(container);
        format!("{} {}", container.host, lines[self.below(lines.len())])
    }

    fn run(&mut self, host: usize, number: usize, shares_names: bool) -> String {
        let network = FIRST_NETWORKS[number - 1];
        let backend = format!("$(backend {network})");
        let role = self.pick(&["-l role=db", "-l role=web", if shares_names { &backend } else { "-l role=web" }]);
        let mut step = format!("{host} run c{number} {network} {role}");
        for (option, percent) in [
            ("--network-alias cache".to_owned(), if shares_names { 30 } else { 0 }),
            (format!("$(fixed {network} {number})"), 20),
            (format!("-p 800{number}:80"), 40),
            ("--restart always".to_owned(), 75),
        ] {
            if self.chance(percent) {
                step = format!("{step} {option}");
            }
        }
        step
    }

    fn add(&mut self, step: String) {
        self.plan.push_back(Planned::Step(step));
    }

    fn below(&mut self, limit: usize) -> usize {
        self.rng.next_u32() as usize % limit
    }

    fn chance(&mut self, percent: usize) -> bool {
        self.below(100) < percent
    }

    fn pick<T: Copy>(&mut self, among: &[T]) -> T {
        among[self.below(among.len())]
    }
}

/// Lists the lines that change a container. The likelier ones are listed several times.
fn changes_of(container: &Container) -> Vec<String> {
    let name = &container.name;
    let verbs: &[&str] = if container.is_running() { &["stop", "kill", "restart", "restart"] } else { &["start"; 8] };
    let mut lines: Vec<_> = verbs.iter().map(|verb| format!("docker {verb} {name}")).collect();
    lines.extend([format!("docker rm -f {name}"), format!("crash {name}")]);
    if container.is_of_compose() {
        return lines;
    }
    let other_name = name.strip_suffix('x').map_or_else(|| format!("{name}x"), str::to_owned);
    lines.push(format!("docker rename {name} {other_name}"));
    for network in NETWORKS {
        if !container.is_on(network) {
            lines.push(format!("connect {name} {network}"));
        } else if container.endpoints.len() > 1 && container.label("weft.service") != Some(&service_of(network)) {
            lines.extend(std::iter::repeat_n(format!("docker network disconnect {network} {name}"), 3));
        }
    }
    lines
}
