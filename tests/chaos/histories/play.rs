//! Plays the steps of one history on new hosts, up to the first complaint.

use std::fmt::Write;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::time::{Duration, Instant};
use std::{fs, thread};

use support::{Outcome, run_within};

use super::Options;
use super::addresses::KeptAddresses;
use super::container::Container;
use super::model::{Complaint, Facts, Model};
use super::site::{STEP_TIMEOUT, Site};
use super::verdict::Verdict;

/// The steps after which a host refuses other steps for good reasons, until the next judgement.
const OUTAGES: [&str; 3] = ["stop_router", "kill_router", "partition"];
/// Parts of the refusals of a step that makes no sense at that point, as happens while a history shrinks.
const NONSENSE: [&str; 10] = [
    "No such container",
    "is not connected",
    "is not running",
    "already exists",
    "already in use by container",
    "has active endpoints",
    // Docker cannot rename a container after a connection to a network has failed.
    "no endpoint attached",
    "no container to start",
    "no policy",
    "no service",
];
/// A part of the refusal of a restart that overlaps another one.
const OVERLAP: &str = "being stopped or replaced already";
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The result of a history.
#[derive(Debug, Default)]
pub(super) struct Played {
    pub(super) steps: Vec<String>,
    pub(super) complaints: Vec<Complaint>,
    /// The steps with their times and errors, and after a failure the logs of the hosts.
    pub(super) log: String,
    pub(super) took: Duration,
}

struct Player<'a> {
    options: &'a Options,
    site: Site,
    facts: Facts,
    kept: KeptAddresses,
    /// The containers as they were after the last step.
    containers: Vec<Container>,
    has_outage: bool,
    background: Vec<thread::JoinHandle<Outcome>>,
}

/// Plays the steps that `next_step` draws, which it may choose by the containers that exist.
pub(super) fn play(options: &Options, mut next_step: impl FnMut(&[Container]) -> Option<String>) -> Played {
    let started = Instant::now();
    let mut player = Player {
        options,
        site: Site::new(options.reference),
        facts: Facts { is_reference: options.reference, ..Facts::default() },
        kept: KeptAddresses::default(),
        containers: Vec::new(),
        has_outage: false,
        background: Vec::new(),
    };
    let mut played = Played::default();
    while let Some(step) = next_step(&player.containers) {
        let expected = step.strip_prefix("expect ");
        if !played.complaints.is_empty() && expected.is_none() {
            break;
        }
        let _ = writeln!(played.log, "{:.1} {step}", started.elapsed().as_secs_f64());
        let earlier = std::mem::take(&mut played.complaints);
        let done = catch_unwind(AssertUnwindSafe(|| match expected {
            Some(kind) => player.expect(kind, &earlier),
            None => player.take(&step, &mut played.log),
        }));
        played.complaints = done.unwrap_or_else(|_| vec![Complaint::new("broken", "the step has panicked".to_owned())]);
        played.steps.push(step);
    }
    if !played.complaints.is_empty() {
        for host in player.facts.hosts.keys() {
            let shown =
                player.site.run(*host, "date -u; docker ps -a; weft check; cat /var/lib/weft/docker-addresses.json");
            let _ = writeln!(played.log, "--- host {host}\n{}{}", shown.stdout, shown.stderr);
        }
        played.log.push_str(&player.site.logs());
    }
    played.took = started.elapsed();
    played
}

impl Played {
    /// Returns the number of the steps that are no judgements.
    pub(super) fn operations(&self) -> usize {
        self.steps.iter().filter(|step| step.starts_with(char::is_numeric)).count()
    }

    /// Saves the steps as this file, with the log beside it, and prints the result.
    pub(super) fn report(&self, file: &Path) {
        fs::write(file, self.steps.join("\n") + "\n").unwrap();
        fs::write(file.with_extension("log"), &self.log).unwrap();
        let verdict = if self.complaints.is_empty() { "ok" } else { "FAILED" };
        let mut text = format!("{verdict} {} steps in {:.0?}: {}", self.operations(), self.took, file.display());
        for complaint in self.complaints.iter().take(5) {
            let _ = write!(text, "\n  after `{}`, {complaint}", self.steps.last().unwrap());
        }
        println!("{text}");
    }
}

impl Player<'_> {
    fn take(&mut self, step: &str, log: &mut String) -> Vec<Complaint> {
        let Some((host, line)) = step.split_once(' ') else {
            return self.judge();
        };
        match host {
            "plant" | "deploy" if self.facts.is_reference || self.options.no_verdict => return Vec::new(),
            "plant" => return Vec::from_iter(Verdict::new(&self.site).plant(line).err()),
            "deploy" => return Vec::from_iter(Verdict::new(&self.site).deploy(line.parse().unwrap()).err()),
            _ => {}
        }
        let host = host.parse().unwrap();
        let words: Vec<&str> = line.split(' ').collect();
        if self.facts.hosts.contains_key(&host) == matches!(words[0], "launch" | "join") {
            return Vec::new();
        }
        if let Some(line) = line.strip_suffix('&') {
            let mut command = self.site.command(host, line);
            self.background.push(thread::spawn(move || run_within(STEP_TIMEOUT, &mut command)));
            return Vec::new();
        }

        self.note_joint_starts(host, &words);
        self.has_outage |= OUTAGES.contains(&line);
        let outcome = self.carry_out(host, &words);
        self.note_effects(host, &words, outcome.code == Some(0));
        let mut complaints = self.look();
        if matches!(words[0], "reboot" | "power_cut" | "restart_docker") && !self.has_outage {
            complaints.extend(self.wait_for_containers());
        }
        if outcome.code != Some(0) {
            let _ = writeln!(log, "    {}", outcome.stderr.trim());
            if !self.has_outage && !NONSENSE.iter().any(|part| outcome.stderr.contains(part)) {
                complaints.push(Complaint::new("refused", outcome.stderr));
            }
        }
        complaints
    }

    fn carry_out(&mut self, host: usize, words: &[&str]) -> Outcome {
        let line = words.join(" ");
        match words {
            ["launch" | "join", options @ ..] => {
                self.site.install(host);
                let has_scope = options.contains(&"scoped") && !self.facts.is_reference;
                self.facts.hosts.insert(host, has_scope);
                let scope = if has_scope { "--namespace edge" } else { "" };
                let invitation =
                    if host == 1 { String::new() } else { self.site.run(1, &format!("weft invite {scope}")).stdout };
                self.site
                    .run(host, &format!("TOKEN={}; {line}", invitation.split_whitespace().last().unwrap_or_default()))
            }
            ["reboot" | "power_cut"] => {
                self.finish_background();
                self.kept.handle_docker_restart(self.containers.iter().filter(|found| found.host == host));
                if words == ["reboot"] {
                    self.site.run(host, "stop_docker; weft stop");
                }
                self.site.power_off(host);
                self.site.power_on(host)
            }
            ["restart_docker", signal @ ..] => {
                self.kept.handle_docker_restart(self.containers.iter().filter(|found| found.host == host));
                let stopped = self.site.run(host, &format!("stop_docker {}", signal.concat()));
                self.site.start_docker(host);
                stopped
            }
            _ => self.site.run(host, &line),
        }
    }

    /// Notes the containers that a step starts at the same time, or beside those that weft has yet to start.
    fn note_joint_starts(&mut self, host: usize, words: &[&str]) {
        let on_host = self.containers.iter().filter(|found| found.host == host);
        if words == ["restart_all"]
            || on_host.clone().any(|found| self.facts.due.contains(&found.id) && !found.is_running())
        {
            self.kept.handle_joint_start(on_host);
        } else if let ["compose", "up" | "start" | "restart", ..] = words {
            self.kept.handle_joint_start(on_host.filter(|found| found.is_of_compose()));
        }
        if let ["connect", name, network] = words {
            let named = self.containers.iter().filter(|found| found.name == *name);
            named.for_each(|container| self.kept.handle_connect(container, network));
        }
    }

    fn note_effects(&mut self, host: usize, words: &[&str], has_succeeded: bool) {
        for container in self.containers.iter().filter(|found| found.host == host) {
            // A container whose start has failed is not started again for everybody, so that counts as a stop.
            let is_stopped = match words {
                ["docker", "stop" | "kill" | "restart", name] => container.name == *name,
                ["compose", "stop" | "restart" | "down" | "up", ..] => container.is_of_compose(),
                _ => words == ["restart_all"],
            };
            if is_stopped {
                self.facts.due.remove(&container.id);
            }
        }
        match words {
            ["policy" | "no_policy"] if has_succeeded => self.facts.has_policy = words == ["policy"],
            ["publish" | "no_publish"] if has_succeeded => self.facts.is_published = words == ["publish"],
            _ => {}
        }
    }

    /// Reads the containers, and compares their addresses with those that clients know.
    fn look(&mut self) -> Vec<Complaint> {
        self.containers = self.facts.hosts.keys().flat_map(|host| self.site.containers(*host)).collect();
        for container in self.containers.iter().filter(|found| found.is_running()) {
            self.facts.names.extend(container.endpoints.values().flat_map(|end| &end.names).cloned());
            if container.restart_policy == "always" {
                self.facts.due.insert(container.id.clone());
            }
        }
        if self.facts.is_reference {
            return Vec::new();
        }
        self.kept.update(&Vec::from_iter(&self.containers))
    }

    fn wait_for_containers(&mut self) -> Vec<Complaint> {
        let deadline = Instant::now() + self.options.patience();
        let mut complaints = Vec::new();
        // A container with the policy `always` comes back though it was stopped.
        while complaints.is_empty()
            && Instant::now() < deadline
            && self.containers.iter().any(|found| {
                !found.is_running() && (self.facts.due.contains(&found.id) || found.error.contains("one by one"))
            })
        {
            thread::sleep(POLL_INTERVAL);
            complaints = self.look();
        }
        complaints
    }

    fn finish_background(&mut self) -> Vec<Outcome> {
        self.background.drain(..).map(|step| step.join().unwrap()).collect()
    }

    fn judge(&mut self) -> Vec<Complaint> {
        let mut outcomes = self.finish_background();
        // Of restarts that overlap, one must replace the router, which may refuse the others.
        if outcomes.iter().any(|outcome| outcome.code == Some(0)) {
            outcomes.retain(|outcome| !outcome.stderr.contains(OVERLAP));
        }
        if std::mem::take(&mut self.has_outage) {
            outcomes = self.facts.hosts.keys().map(|host| self.site.run(*host, "heal")).collect();
        }
        match outcomes.into_iter().find(|outcome| outcome.code != Some(0)) {
            Some(failed) => vec![Complaint::new("refused", failed.stderr)],
            None => {
                let mut complaints = self.settle(<[Complaint]>::is_empty);
                self.kept.handle_resolved();
                let running = self.containers.iter().filter(|found| found.is_running());
                self.facts.judged.extend(running.map(|found| found.id.clone()));
                complaints.extend(self.look());
                complaints
            }
        }
    }

    /// Waits for a complaint of this kind, unless the last step has had one. Returns its absence as a complaint.
    fn expect(&mut self, kind: &str, earlier: &[Complaint]) -> Vec<Complaint> {
        let has_kind = |complaints: &[Complaint]| complaints.iter().any(|complaint| complaint.kind == kind);
        if has_kind(earlier) || has_kind(&self.settle(has_kind)) {
            return Vec::new();
        }
        vec![Complaint::new("blind", format!("the model has no complaint `{kind}`"))]
    }

    /// Tries the model until its complaints are as wanted. Returns the last, which are from after the deadline otherwise.
    fn settle(&mut self, is_wanted: impl Fn(&[Complaint]) -> bool) -> Vec<Complaint> {
        let started = Instant::now();
        loop {
            thread::sleep(POLL_INTERVAL.max(started.elapsed() / 4));
            let is_last = started.elapsed() > self.options.patience();
            let of_addresses = self.look();
            if !of_addresses.is_empty() {
                return of_addresses;
            }
            let complaints = Model { site: &self.site, facts: &self.facts, all: &self.containers }.complaints();
            if is_last || is_wanted(&complaints) {
                return complaints;
            }
        }
    }
}
