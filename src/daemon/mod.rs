//! The event loop, which runs one peer on this host. It decides nothing.
//!
//! One task carries out all of the peer's effects, waits for the next input or the peer's deadline, and passes that on. It
//! never waits for anything else: the disk, the kernel and the data plane have threads of their own.

mod advertised;
mod forwarding;
mod handle;
mod io;
mod outgoing;
pub(crate) mod settings;
pub(crate) mod streams;
mod succession;
mod watchdog;

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::{Mutex, mpsc};
use tokio::time::{Interval, MissedTickBehavior, interval, sleep, sleep_until, timeout};
use tracing::{debug, info, warn};
use weft_api::Report;
use weft_api::codes::WithCodes;
use weft_desired::Part;
use weft_desired::Tracker;
use weft_peer::{HostWarning, Input, Now, Peer};
use weft_settings::Settings;
use weft_wire::Nickname;

use self::advertised::AdvertisedNames;
pub(crate) use self::forwarding::{Forwarder, dns_address};
pub(crate) use self::handle::{Event, Handle};
pub(crate) use self::io::{Io, Waiting};
pub(crate) use self::succession::{Succession, inherited_taps};
use self::watchdog::Turns;
use crate::config::adoption::Adopted;
use crate::config::host_name;
use crate::handover::Successor;
use crate::host::clock::now;
use crate::host::machine_identity::AnotherMachine;
use crate::kubernetes::Kubernetes;
use crate::metrics::{self, Counts, Denials, Deployed};
use crate::state::Outcome;

/// How often the host is sampled for what it does not report by itself, such as traffic.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);
/// Inputs of one kind that are handled before the peer's effects are carried out, so that a flood of them cannot keep the
/// deadlines from being met.
const BUDGET: usize = 64;
/// How long the start waits for the kernel, and the end for the disk.
const PATIENCE: Duration = Duration::from_secs(5);

/// How long the start of a new host waits for a target to tell the network's settings.
const SETTINGS_PATIENCE: Duration = Duration::from_secs(2);

/// The peer and its host.
pub(crate) struct Daemon {
    pub(crate) peer: Peer,
    pub(crate) io: Io,
    /// The settings in force.
    pub(crate) settings: Settings,
    /// Held while a scrape reads the kernel's counters, so that readings are taken in order.
    pub(crate) denials: Arc<Mutex<Denials>>,
    sources: Sources,
    sampling: Interval,
    advertised: AdvertisedNames,
    turns: Turns,
    ending: Option<Ending>,
}

/// Why the loop is to end.
#[derive(Debug)]
pub(crate) enum Ending {
    /// The command `weft stop`, or the end of the terminal.
    Stop,
    /// A termination signal.
    Signal,
    /// Another router is to take over.
    Handover(Successor),
}

/// Where inputs come from, beside the disk and Kubernetes.
pub(crate) struct Sources {
    pub(crate) mailbox: mpsc::Receiver<Event>,
    pub(crate) data_plane: mpsc::Receiver<weft_dataplane::Report>,
    pub(crate) kernel: mpsc::Receiver<weft_desired::Report>,
}

impl Daemon {
    pub(crate) fn new(peer: Peer, io: Io, sources: Sources, settings: Settings) -> Self {
        let mut sampling = interval(SAMPLE_INTERVAL);
        sampling.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut daemon = Self {
            peer,
            io,
            settings,
            denials: Arc::default(),
            sources,
            sampling,
            advertised: AdvertisedNames::default(),
            turns: Turns::new(Instant::now()),
            ending: None,
        };
        daemon.follow_cluster(now());
        daemon
    }

    /// Runs until the host has its links, containers are on their bridges, and the resolver listens there.
    pub(crate) async fn prepare(&mut self) -> anyhow::Result<()> {
        let begun = Instant::now();
        while !self.peer.status().is_applied(Part::Links) && begun.elapsed() < PATIENCE {
            self.turn().await?;
        }
        // Nobody is to be told a range or an MTU that is about to change.
        while self.peer.awaits_settings() && begun.elapsed() < SETTINGS_PATIENCE {
            self.turn().await?;
        }
        self.execute();
        self.check_settings()?;
        let bridge = |network| {
            self.peer
                .status()
                .local_networks()
                .find(|(_, number, _)| Some(*number) == network)
                .map(|(.., bridge)| bridge)
        };
        let ports = self.peer.desired().containers.ports.iter();
        let bridges = ports.filter_map(|(name, port)| Some((name.as_str(), bridge(port.network)?))).collect();
        // The bridges of the last run may have had other names.
        if let Err(error) = self.io.kernel.netlink().assign_ends(&bridges).await {
            warn!(%error, "containers may be on another bridge than the router's");
        }
        self.io.resolver_listening().await;
        self.sample(now());
        Ok(())
    }

    /// Runs until somebody stops or replaces the router.
    ///
    /// # Errors
    /// The router has to start again: it has [`Adopted`] settings, or its state is [`AnotherMachine`]'s. No farewell is
    /// sent then: peers would attribute it to the host that owns this name.
    pub(crate) async fn run(&mut self) -> anyhow::Result<Ending> {
        loop {
            match self.ending.take() {
                Some(ending) => return Ok(ending),
                None => self.turn().await?,
            }
        }
    }

    /// Nothing is lost if it is cancelled.
    async fn turn(&mut self) -> anyhow::Result<()> {
        self.execute();
        self.check_settings()?;
        let (deadline, _) = self.peer.poll_timeout(now());
        self.turns.end(Instant::now());
        let (mut events, mut traffic, mut reports) = (Vec::new(), Vec::new(), Vec::new());
        let (mut outcome, mut is_cluster_new, mut is_sampled) = (None, false, false);
        tokio::select! {
            1.. = self.sources.mailbox.recv_many(&mut events, BUDGET) => {}
            1.. = self.sources.data_plane.recv_many(&mut traffic, BUDGET) => {}
            1.. = self.sources.kernel.recv_many(&mut reports, BUDGET) => {}
            Some(written) = self.io.writer.outcome() => outcome = Some(written),
            () = Kubernetes::changed(&mut self.io.kubernetes) => is_cluster_new = true,
            _ = self.sampling.tick() => is_sampled = true,
            () = sleep_until(deadline.into()) => {}
        }
        let now = now();
        self.turns.begin(now.instant);
        for event in events {
            self.handle_event(event, now);
        }
        for report in traffic {
            self.io.forwarder.handle_report(report, &mut self.peer, now);
        }
        for report in reports {
            self.peer.handle(Input::Kernel(report), now);
        }
        if let Some(outcome) = outcome {
            self.handle_outcome(outcome, now)?;
        }
        if is_cluster_new {
            self.follow_cluster(now);
        }
        if is_sampled {
            self.sample(now);
        }
        if deadline <= now.instant {
            self.peer.handle(Input::Timeout, now);
        }
        Ok(())
    }

    fn check_settings(&self) -> Result<(), Adopted> {
        self.peer.adopted().map_or(Ok(()), |settings| Err(Adopted(settings.clone())))
    }

    /// Carries out effects until there are none.
    fn execute(&mut self) {
        let now = now();
        while let Some(effect) = self.peer.poll_effect(now) {
            if let Some(input) = self.io.execute(effect, &self.peer) {
                self.peer.handle(input, now);
            }
        }
        self.io.finish_round(&self.peer);
    }

    fn handle_event(&mut self, event: Event, now: Now) {
        match event {
            Event::End(Ending::Handover(successor)) if self.ending.is_some() => {
                successor.refuse("it is being stopped or replaced already");
            }
            Event::End(ending) => self.ending = Some(ending),
            Event::Call(call) => call(self, now),
            Event::Accepted { stream, remote } => {
                if let Some(conn) = self.peer.accept(remote, now) {
                    self.io.streams.open(conn, stream);
                }
            }
            Event::Dialed { conn, outcome } => {
                let remote = outcome.map(|(stream, remote)| {
                    self.io.streams.open(conn, stream);
                    remote
                });
                self.peer.handle(Input::Dialed(conn, remote), now);
            }
            Event::Bytes { conn, bytes } => self.peer.handle(Input::Bytes(conn, bytes), now),
            Event::Closed { conn, why } => self.peer.handle(self.io.close(conn, why), now),
        }
    }

    fn handle_outcome(&mut self, outcome: Outcome, now: Now) -> Result<(), AnotherMachine> {
        let input = match outcome {
            Outcome::Done(result) => Input::Saved(result),
            Outcome::Covered => Input::Warning(HostWarning::StateDirReplaced),
            Outcome::AnotherMachine => return Err(AnotherMachine),
        };
        self.peer.handle(input, now);
        Ok(())
    }

    /// Tells the peer what the API server says now.
    pub(crate) fn follow_cluster(&mut self, now: Now) {
        if let Some(kubernetes) = &mut self.io.kubernetes {
            kubernetes.update(&mut self.peer, now);
        }
    }

    fn sample(&mut self, now: Now) {
        // A loop that hangs stops feeding the service manager's watchdog.
        let _ = sd_notify::notify(&[sd_notify::NotifyState::Watchdog]);
        let mut inputs = self.io.forwarder.traffic();
        for (conn, why) in self.io.streams.stranded(|ip| self.peer.mesh().links().is_on_overlay(ip)) {
            inputs.push(self.io.close(conn, why));
        }
        inputs.extend(self.advertised.poll(&self.peer.config().mesh.advertised_names, now.instant));
        inputs.extend(self.io.resolver_trouble());
        inputs.push(Input::HostName(Nickname::new(&host_name())));
        let mut entropy = [0; 32];
        match getrandom::fill(&mut entropy) {
            Ok(()) => inputs.push(Input::Entropy(entropy)),
            Err(error) => debug!(%error, "the system has no randomness"),
        }
        for input in inputs {
            self.peer.handle(input, now);
        }
    }

    /// Shuts down cleanly, and records that in the state. Only a host that is being reset takes its leave of its peers.
    pub(crate) async fn stop(mut self) {
        info!("stopping");
        let _ = sd_notify::notify(&[sd_notify::NotifyState::Stopping]);
        // Pending address messages are sent first.
        self.peer.begin_stop();
        self.wait_for_disk().await;
        if self.peer.is_leaving() {
            self.peer.say_farewell(now());
            self.execute();
            while self.peer.mesh().has_events() {
                self.execute();
            }
            // The farewell leaves by the connections, so they are closed after it was handed out.
            sleep(Duration::from_millis(100)).await;
            self.peer.shut_down(now());
            self.wait_for_disk().await;
        }
        self.peer.announce_exit();
        self.execute();
        drop(self.sources);
        // The connections send what is queued meanwhile.
        tokio::join!(self.io.kernel.stop(), sleep(Duration::from_millis(50)));
        if let Some(resolver) = self.io.resolver {
            resolver.end().await;
        }
    }

    /// Waits until everything is on the disk or a write fails. Nothing else runs meanwhile.
    async fn wait_for_disk(&mut self) {
        self.execute();
        while !self.peer.is_saved() {
            let Ok(Some(outcome)) = timeout(PATIENCE, self.io.writer.outcome()).await else {
                return;
            };
            // It is too late to start again.
            let _ = self.handle_outcome(outcome, now());
            self.execute();
        }
    }

    /// The status of peer and host.
    pub(crate) fn report(&self, now: Now) -> WithCodes<Report> {
        let mut report = self.peer.status().report(now);
        let drops = self.io.forwarder.counters().drops().filter(|(_, count)| *count > 0);
        report.router.drops = drops.map(|(reason, count)| (reason.label().to_owned(), count)).collect();
        if let Some((dns, resolver)) = report.dns.as_mut().zip(self.io.resolver.as_ref()) {
            dns.upstream = resolver.upstream();
        }
        report
    }

    /// All metrics, as OpenMetrics text.
    pub(crate) fn metrics(&self, deployed: &Deployed, now: Now) -> String {
        let (mesh, counters) = (self.peer.mesh(), self.peer.status().counters());
        let counts = Counts {
            data: self.io.forwarder.counters(),
            traffic: self.io.forwarder.totals().collect(),
            terminations: counters.terminations,
            relayed_dropped: mesh.router().relayed_dropped(),
            turned_away: mesh.router().turned_away(),
            longest_turn: self.turns.longest(),
            gossip: mesh.gossip_counters(),
            left_out: mesh.left_out(),
            datapath_changes: counters.datapath_changes,
            tracking: Tracker::ALL.map(|tracker| (tracker, self.peer.status().tracking_percent(tracker))),
            is_ready: self.peer.status().not_ready(now).is_none(),
            trust: self.peer.status().trust(now),
            roster: self.peer.status().roster(now),
            queries: self.io.resolver.iter().flat_map(|resolver| resolver.counters()).collect(),
        };
        metrics::render(&self.report(now), &counts, deployed)
    }
}
