//! `--data`: histories of a Compose project with PostgreSQL, whose clients on all hosts must never get another copy.
//!
//! | step | meaning |
//! | --- | --- |
//! | `HOST begin [placed]` | forms the network, and starts the project on this host, which becomes the database's home |
//! | `HOST LINE` | runs a shell line with the words of both `functions.sh`, which may fail |
//! | `HOST power_off`, `stop_docker`, `stop_router`, `partition` | begins an outage, unless there is one |
//! | `HOST recover`, `HOST reboot` | ends the host's outage, or cuts its power for a moment |
//! | `HOST take` | takes the database with whatever volume is there |
//! | `HOST move` | moves the database from its home to this host, as the manual says |
//! | `judge` | ends the outage, deploys files that name the home, and waits until all clients write |
//!
//! The [`ledger`] judges the clients' reads after each step.

mod generate;
mod ledger;

use std::fmt::Write;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};
use std::{fs, thread};

use serde_json::Value;
use support::{Outcome, programs};

use super::Options;
use super::model::Complaint;
use super::play::Played;
use super::site::{HOSTS, Site};
pub(super) use generate::Generator;
use ledger::Ledger;

const FUNCTIONS: &str = include_str!("functions.sh");
/// The time for which clients meet the state that a round has left, before the right files are deployed.
const EXPOSURE: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// What the steps so far have brought about.
pub(super) struct Situation {
    /// The host that has the data which clients must get.
    home: usize,
    outage: Option<(usize, Outage)>,
}

/// The part of a host that is out of order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outage {
    Power,
    Docker,
    Router,
    Link,
}

struct Player<'a> {
    options: &'a Options,
    site: Site,
    ledger: Ledger,
    situation: Situation,
    log: String,
}

/// Plays the steps that `next_step` draws, up to the first complaint.
pub(super) fn play(options: &Options, mut next_step: impl FnMut(&Situation) -> Option<String>) -> Played {
    let started = Instant::now();
    let site = Site::new(false);
    let ledger = Ledger::listen(&site.shared().join("reports"));
    let mut player =
        Player { options, site, ledger, situation: Situation { home: 1, outage: None }, log: String::new() };
    let mut played = Played::default();
    while played.complaints.is_empty()
        && let Some(step) = next_step(&player.situation)
    {
        let _ = writeln!(player.log, "{:.1} {step}", started.elapsed().as_secs_f64());
        let done = catch_unwind(AssertUnwindSafe(|| player.carry_out(&step)));
        let done = done.unwrap_or_else(|_| Err(Complaint::new("broken", "the step has panicked".to_owned())));
        played.complaints = player.ledger.complaints();
        played.complaints.extend(done.err());
        played.steps.push(step);
    }

    let Ledger { judged_reads, promised_rows, .. } = player.ledger;
    println!("{judged_reads} reads were judged, and {promised_rows} rows acknowledged");
    if played.complaints.is_empty() && promised_rows < played.operations() {
        played.complaints.push(Complaint::new("idle", "there are fewer rows than steps".to_owned()));
    }
    if !played.complaints.is_empty() {
        player.log_hosts();
    }
    played.log = player.log;
    played.took = started.elapsed();
    played
}

impl Situation {
    /// Returns whether a host's Docker and router run.
    fn is_usable(&self, host: usize) -> bool {
        self.outage.is_none_or(|(victim, outage)| victim != host || outage == Outage::Link)
    }

    /// Returns a host and those that its router can reach.
    fn connected_to(&self, host: usize) -> Vec<usize> {
        match self.outage {
            None | Some((_, Outage::Docker)) => (1..=HOSTS).collect(),
            Some((victim, _)) => (1..=HOSTS).filter(|other| (*other == victim) == (host == victim)).collect(),
        }
    }
}

impl Outage {
    /// Each outage with the step that begins it.
    const ALL: [(&str, Self); 4] = [
        ("power_off", Self::Power),
        ("stop_docker", Self::Docker),
        ("stop_router", Self::Router),
        ("partition", Self::Link),
    ];
}

impl Player<'_> {
    fn carry_out(&mut self, step: &str) -> Result<(), Complaint> {
        let Some((host, line)) = step.split_once(' ') else {
            return self.judge();
        };
        let host = host.parse().unwrap();
        if let Some((_, outage)) = Outage::ALL.into_iter().find(|(word, _)| *word == line) {
            return self.begin_outage(host, outage, line);
        }
        let victim = self.situation.outage.map(|(victim, _)| victim);
        match line {
            "begin" | "begin placed" => return self.begin(host, line == "begin placed"),
            "recover" if victim == Some(host) => return self.recover(),
            "weft restart" if self.situation.outage == Some((host, Outage::Docker)) => drop(self.require(host, line)?),
            // The steps that make no sense at this point, as happens while a history shrinks.
            _ if !self.situation.is_usable(host) => {}
            "recover" => {}
            "discard" if host == self.situation.home => {}
            "reboot" if victim.is_some() => {}
            "reboot" => {
                self.begin_outage(host, Outage::Power, line)?;
                self.recover()?;
            }
            "take" => return self.take(host),
            "move" => return self.move_to(host),
            _ => drop(self.run(host, line)),
        }
        Ok(())
    }

    fn begin(&mut self, home: usize, is_placed: bool) -> Result<(), Complaint> {
        let shared = self.site.shared();
        let programs = programs::tool("WEFT_TEST_APPLICATIONS");
        let project = include_str!("compose.yaml")
            .replace("$APPLICATIONS", programs.parent().unwrap().to_str().unwrap())
            .replace("$SHARED", shared.to_str().unwrap());
        fs::write(shared.join("compose.yaml"), project).unwrap();
        fs::write(shared.join("database.sh"), include_str!("database.sh")).unwrap();
        fs::write(shared.join("client.sh"), include_str!("client.sh")).unwrap();

        for host in 1..=HOSTS {
            self.site.install(host);
            let line = if host == 1 { "weft launch".to_owned() } else { self.require(1, "weft invite")?.stdout };
            self.require(host, &format!("echo {host} >/opt/number; {} && has_weft_network", line.trim()))?;
        }
        self.wait_for_peers()?;
        self.situation.home = home;
        self.require(home, "first_commit")?;
        if is_placed {
            self.require(home, &format!("place {home}"))?;
        }
        for host in 1..=HOSTS {
            self.require(host, "pull")?;
        }
        let started = Instant::now();
        self.require(home, "up")?;
        self.wait_for_rows(&[home], started)
    }

    fn begin_outage(&mut self, host: usize, outage: Outage, line: &str) -> Result<(), Complaint> {
        if self.situation.outage.is_some() {
            return Ok(());
        }
        self.situation.outage = Some((host, outage));
        if outage == Outage::Power {
            self.site.power_off(host);
            return Ok(());
        }
        self.require(host, line).map(drop)
    }

    fn recover(&mut self) -> Result<(), Complaint> {
        let Some((host, outage)) = self.situation.outage.take() else {
            return Ok(());
        };
        match outage {
            Outage::Power => drop(self.site.power_on(host)),
            Outage::Docker => self.site.start_docker(host),
            Outage::Router | Outage::Link => drop(self.require(host, "heal")?),
        }
        self.wait_for_peers()?;
        self.ledger.handle_connected(&self.situation.connected_to(host));
        Ok(())
    }

    fn take(&mut self, host: usize) -> Result<(), Complaint> {
        let is_behind = self.ledger.is_behind(host, Instant::now());
        let Some(data) = self.run_take(host)? else {
            return Ok(());
        };
        let is_home = host == self.situation.home;
        let is_true = match data.as_str() {
            "current" => is_home,
            // A former home may not have heard of its successor.
            "uncertain" => is_home || is_behind,
            "empty" | "older" => !is_home,
            _ => false,
        };
        if !is_true {
            return Err(Complaint::new(
                "take",
                format!("it says `{data}`, and the home is host {}", self.situation.home),
            ));
        }
        self.ledger.handle_take(&self.situation.connected_to(host), !is_home);
        self.situation.home = host;
        Ok(())
    }

    fn move_to(&mut self, host: usize) -> Result<(), Complaint> {
        let home = self.situation.home;
        if host == home || !self.situation.is_usable(home) || self.run(home, "has_database").code != Some(0) {
            return Ok(());
        }
        self.require(home, "copy_out")?;
        self.require(host, "copy_in")?;
        if let Some(data) = self.run_take(host)?.filter(|data| data != "copied") {
            return Err(Complaint::new("take", format!("it says `{data}` of a fresh copy")));
        }
        self.ledger.handle_take(&self.situation.connected_to(host), false);
        self.situation.home = host;
        Ok(())
    }

    /// Returns what a take says of the volume, or `None` if the release has no such command.
    fn run_take(&mut self, host: usize) -> Result<Option<String>, Complaint> {
        // The reads so far are judged by what held before the take.
        self.judge_reads()?;
        let said = self.require(host, "take")?.stdout;
        let _ = writeln!(self.log, "    {}", said.trim());
        if said.is_empty() {
            return Ok(None);
        }
        let said: Value = said.parse().unwrap();
        Ok(Some(said["data"].as_str().unwrap().to_owned()))
    }

    fn judge(&mut self) -> Result<(), Complaint> {
        self.recover()?;
        thread::sleep(EXPOSURE);
        self.judge_reads()?;
        let home = self.situation.home;
        self.require(home, &format!("pull && place {home}"))?;
        for host in (1..=HOSTS).filter(|host| *host != home).chain([home]) {
            self.require(host, "pull && deploy_project")?;
        }
        self.wait_for_rows(&Vec::from_iter(1..=HOSTS), Instant::now())
    }

    fn wait_for_rows(&mut self, hosts: &[usize], since: Instant) -> Result<(), Complaint> {
        loop {
            self.judge_reads()?;
            let mut idle = self.ledger.idle_hosts(since);
            idle.retain(|host| hosts.contains(host));
            if idle.is_empty() {
                return Ok(());
            }
            if since.elapsed() > self.options.patience() {
                return Err(Complaint::new("idle", format!("the clients of the hosts {idle:?} write no row")));
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    fn judge_reads(&mut self) -> Result<(), Complaint> {
        self.ledger.complaints().into_iter().next().map_or(Ok(()), Err)
    }

    fn wait_for_peers(&mut self) -> Result<(), Complaint> {
        (1..=HOSTS).try_for_each(|host| self.require(host, "wait_for_peers").map(drop))
    }

    /// Runs a line that must succeed.
    fn require(&mut self, host: usize, line: &str) -> Result<Outcome, Complaint> {
        let outcome = self.run(host, line);
        if outcome.code == Some(0) {
            return Ok(outcome);
        }
        Err(Complaint::new("refused", format!("`{line}` on host {host}: {}", outcome.stderr)))
    }

    fn run(&mut self, host: usize, line: &str) -> Outcome {
        let outcome = self.site.run(host, &format!("{FUNCTIONS}\n{line}"));
        if outcome.code != Some(0) {
            let _ = writeln!(self.log, "    {:?}: {}", outcome.code, outcome.stderr.trim());
        }
        outcome
    }

    fn log_hosts(&mut self) {
        let line = "date -u; docker ps -a; weft check; weft ps --projects; compose logs --tail 5";
        for host in (1..=HOSTS).filter(|host| self.situation.is_usable(*host)) {
            let shown = self.site.run(host, &format!("{FUNCTIONS}\n{line}"));
            let _ = writeln!(self.log, "--- host {host}\n{}{}", shown.stdout, shown.stderr);
        }
        self.log.push_str(&self.site.logs());
    }
}
