//! The event loop, which runs one peer on this host. It decides nothing.
//!
//! One task carries out all of the peer's effects, waits for the next input or the peer's deadline, and passes that on. It
//! never waits for anything else: the disk, the kernel and the data plane have threads of their own.

mod advertised;
mod forwarding;
mod handle;
mod io;
mod outgoing;
pub(crate) mod review;
pub(crate) mod settings;
pub(crate) mod streams;
mod succession;
mod watchdog;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::{Mutex, mpsc};
use tokio::time::{Interval, MissedTickBehavior, interval, sleep, sleep_until, timeout};
use tracing::{debug, info, warn};
use weft_api::Report;
use weft_api::codes::Code;
use weft_api::monitoring::Problem;
use weft_peer::{Input, Now, Peer};
use weft_rules::Part;
use weft_rules::Tracker;
use weft_settings::Settings;
use weft_wire::Nickname;

use self::advertised::AdvertisedNames;
pub(crate) use self::forwarding::{Forwarder, dns_address};
pub(crate) use self::handle::{Completed, Event, Handle};
pub(crate) use self::io::{Io, Waiters};
pub(crate) use self::succession::{Succession, inherited_taps};
use self::watchdog::TurnTimer;
use crate::config::adoption::Adopted;
use crate::config::host_name;
use crate::handover::Successor;
use crate::host::clock::now;
use crate::host::machine_identity::AnotherMachine;
use crate::kubernetes::Kubernetes;
use crate::metrics::{self, Counts, Denials, Deployed};
use crate::state::Outcome;

/// The interval at which the host is sampled for data that it does not report by itself, such as traffic.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);
/// Inputs of one kind that are handled before the peer's effects are carried out, so that a flood of them cannot keep the
/// deadlines from being met.
const MAX_INPUTS_PER_TURN: usize = 64;
/// The longest wait at startup for the kernel to have the host's links.
const LINK_SETUP_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest wait at shutdown for one write of the state.
const FINAL_SAVE_TIMEOUT: Duration = Duration::from_secs(5);

/// The longest wait at the startup of a new host for a target to send the network's settings.
const NETWORK_SETTINGS_TIMEOUT: Duration = Duration::from_secs(2);

/// The event loop's state: the peer, and the host resources that it acts on.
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
    turns: TurnTimer,
    ending: Option<Ending>,
}

/// The reason why the event loop stops.
#[derive(Debug)]
pub(crate) enum Ending {
    /// The command `weft stop`, or the end of the terminal.
    Stop,
    /// A termination signal.
    Signal,
    /// Another router is to take over.
    Handover(Successor),
}

/// The channels that deliver inputs to the event loop. The disk and Kubernetes have their own.
pub(crate) struct Sources {
    pub(crate) mailbox: mpsc::Receiver<Event>,
    pub(crate) data_plane: mpsc::Receiver<weft_dataplane::Report>,
    pub(crate) kernel: mpsc::Receiver<weft_rules::Report>,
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
            turns: TurnTimer::new(Instant::now()),
            ending: None,
        };
        daemon.apply_cluster_view(now());
        daemon
    }

    /// Runs until the host has its links, containers are on their bridges, and the resolver listens there.
    pub(crate) async fn prepare(&mut self) -> anyhow::Result<()> {
        let started = Instant::now();
        while !self.peer.status().is_applied(Part::Links) && started.elapsed() < LINK_SETUP_TIMEOUT {
            self.turn().await?;
        }
        // No client may be given a range or an MTU that is about to change.
        while self.peer.awaits_settings() && started.elapsed() < NETWORK_SETTINGS_TIMEOUT {
            self.turn().await?;
        }
        self.execute();
        self.check_settings()?;

        let mut bridges = BTreeMap::new();
        for (name, port) in &self.peer.desired().containers.ports {
            let network = self.peer.status().local_networks().find(|(_, number, _)| Some(*number) == port.network);
            if let Some((.., bridge)) = network {
                bridges.insert(name.as_str(), bridge);
            }
        }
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

    /// Runs one turn: carries out effects, waits for input, and handles it. Cancelling the future loses nothing.
    async fn turn(&mut self) -> anyhow::Result<()> {
        self.execute();
        self.check_settings()?;
        let (deadline, _) = self.peer.poll_timeout(now());
        self.turns.end(Instant::now());
        // The tasks that write to neighbours share this thread, and would not run while inputs keep coming.
        if !self.sources.mailbox.is_empty() || !self.sources.data_plane.is_empty() {
            tokio::task::yield_now().await;
        }

        let mut events = Vec::new();
        let mut traffic = Vec::new();
        let mut reports = Vec::new();
        let mut outcome = None;
        let mut has_cluster_changed = false;
        let mut is_sample_due = false;
        tokio::select! {
            1.. = self.sources.mailbox.recv_many(&mut events, MAX_INPUTS_PER_TURN) => {}
            1.. = self.sources.data_plane.recv_many(&mut traffic, MAX_INPUTS_PER_TURN) => {}
            1.. = self.sources.kernel.recv_many(&mut reports, MAX_INPUTS_PER_TURN) => {}
            Some(written) = self.io.writer.outcome() => outcome = Some(written),
            () = Kubernetes::changed(&mut self.io.kubernetes) => has_cluster_changed = true,
            _ = self.sampling.tick() => is_sample_due = true,
            () = sleep_until(deadline.into()) => {}
        }
        // A reply to a heartbeat that stayed in the queue would count as late or lost.
        let waiting = std::iter::from_fn(|| self.sources.data_plane.try_recv().ok());
        traffic.extend(waiting.take(MAX_INPUTS_PER_TURN - traffic.len()));

        let now = now();
        self.turns.begin(now.instant);
        for event in events {
            self.handle_event(event, now);
        }
        for report in traffic {
            self.io.forwarder.handle_report(report, &mut self.peer, &self.io.kernel, now);
        }
        for report in reports {
            self.peer.handle(Input::Kernel(report), now);
        }
        if let Some(outcome) = outcome {
            self.handle_outcome(outcome, now)?;
        }
        if has_cluster_changed {
            self.apply_cluster_view(now);
        }
        if is_sample_due {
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
            Outcome::Covered => {
                let text = "the state directory was replaced, perhaps by a mount over it. It is not written to, and this peer's state is in the one below: stop weft, bring the two together, and launch it";
                Input::Problems("state", vec![Problem::of_router(Code::StateDirReplaced, text)])
            }
            Outcome::AnotherMachine => return Err(AnotherMachine),
        };
        self.peer.handle(input, now);
        Ok(())
    }

    /// Gives the peer the current view of the Kubernetes cluster.
    pub(crate) fn apply_cluster_view(&mut self, now: Now) {
        if let Some(kubernetes) = &mut self.io.kubernetes {
            kubernetes.update(&mut self.peer, now);
        }
    }

    fn sample(&mut self, now: Now) {
        // A loop that hangs stops feeding the service manager's watchdog.
        let _ = sd_notify::notify(&[sd_notify::NotifyState::Watchdog]);
        self.io.forwarder.apply_load(&self.peer, &self.io.kernel, now);
        self.io.journal.write(self.peer.take_unsaved_journal());
        let mut inputs = self.io.forwarder.traffic();
        for (conn, why) in self.io.streams.unusable(|ip| self.peer.mesh().links().barred_addresses().contains(&ip)) {
            inputs.push(self.io.close(conn, why));
        }
        inputs.extend(self.advertised.poll(&self.peer.config().mesh.advertised_names, now.instant));
        inputs.push(Input::Problems("resolver", self.io.resolver_problems()));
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

    /// Shuts down cleanly, and records that in the state. Only a host that is being reset withdraws from gossip.
    pub(crate) async fn stop(mut self) {
        info!("stopping");
        let _ = sd_notify::notify(&[sd_notify::NotifyState::Stopping]);
        // Pending address messages are sent first.
        self.peer.begin_stop(now());
        self.wait_for_disk().await;
        if self.peer.is_leaving() {
            self.peer.withdraw_from_gossip(now());
            self.execute();
            while self.peer.mesh().has_events() {
                self.execute();
            }
            // The withdrawal is sent over the connections, so they are closed only afterwards.
            sleep(Duration::from_millis(100)).await;
            self.peer.shut_down(now());
            self.wait_for_disk().await;
        }
        self.peer.announce_exit();
        self.execute();
        self.io.journal.write(self.peer.take_unsaved_journal());
        self.io.journal.finish().await;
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
            let Ok(Some(outcome)) = timeout(FINAL_SAVE_TIMEOUT, self.io.writer.outcome()).await else {
                return;
            };
            // It is too late to start again.
            let _ = self.handle_outcome(outcome, now());
            self.execute();
        }
    }

    /// Returns the status report of the peer and its host.
    pub(crate) fn report(&mut self, now: Now) -> Report {
        let mut report = self.peer.report(now);
        let drops = self.io.forwarder.counters().drops().filter(|(_, count)| *count > 0);
        report.router.drops = drops.map(|(reason, count)| (reason.label().to_owned(), count)).collect();
        if let Some((dns, resolver)) = report.dns.as_mut().zip(self.io.resolver.as_ref()) {
            dns.upstream = resolver.upstream();
        }
        report
    }

    /// Returns all metrics as OpenMetrics text.
    pub(crate) fn metrics(&mut self, deployed: &Deployed, now: Now) -> String {
        let report = self.report(now);
        let mesh = self.peer.mesh();
        let counters = self.peer.status().counters();
        let counts = Counts {
            data: self.io.forwarder.counters(),
            traffic: self.io.forwarder.totals().collect(),
            terminations: counters.terminations,
            relayed_dropped: mesh.router().relayed_dropped(),
            rejected_handshakes: mesh.router().rejected_handshakes(),
            longest_turn: self.turns.longest(),
            gossip: mesh.gossip_counters(),
            left_out: mesh.left_out(),
            datapath_changes: counters.datapath_changes,
            tracking: Tracker::ALL.map(|tracker| (tracker, self.peer.status().tracking_percent(tracker))),
            is_ready: self.peer.status().not_ready_reason(now).is_none(),
            trust: self.peer.status().trust(now),
            roster: self.peer.status().roster(now),
            queries: self.io.resolver.iter().flat_map(|resolver| resolver.counters()).collect(),
        };
        metrics::render(&report, &counts, deployed)
    }
}
