//! Has the peer look for problems every few seconds, with the facts that only the host knows.

use std::collections::BTreeSet;
use std::mem::replace;
use std::time::{Duration, Instant};

use tokio::task::spawn_blocking;
use tokio::time::sleep;
use weft_api::codes::Code;
use weft_api::monitoring::{Load, Problem};
use weft_peer::{Failure, Input, NetworkSnapshot, Usage, UsageCounter};
use weft_rules::{Part, ServiceRules};
use weft_settings::Settings;

use super::{Daemon, Handle};
use crate::host::backends::Backends;

/// The time between two reviews, and so the precision of a problem's beginning.
const REVIEW_INTERVAL: Duration = Duration::from_secs(5);

/// Reviews until the router stops.
pub(crate) async fn run(daemon: Handle) -> Result<(), Failure> {
    let mut reviewer = Reviewer::default();
    loop {
        sleep(REVIEW_INTERVAL).await;
        let facts = daemon.call(|daemon, _| Facts::of(daemon)).await?;
        let inputs;
        (inputs, reviewer) =
            spawn_blocking(move || (reviewer.review(facts), reviewer)).await.map_err(Failure::unavailable)?;
        let usage = reviewer.new_usage.take();
        let review = daemon.call(|daemon, now| {
            if let Some(usage) = usage {
                daemon.peer.record_usage(usage, now);
            }
            for input in inputs {
                daemon.peer.handle(input, now);
            }
            daemon.peer.problems(now);
        });
        review.await?;
    }
}

/// What a review needs from the event loop.
struct Facts {
    settings: Settings,
    totals: Totals,
    snapshot: NetworkSnapshot,
    services: Option<ServiceRules>,
    paused_ports: BTreeSet<String>,
    /// A number that grows whenever objects or their containers change.
    version: u64,
}

impl Facts {
    fn of(daemon: &Daemon) -> Self {
        let desired = daemon.peer.desired();
        let has_services = desired.containers.services.as_ref().is_some_and(|rules| !rules.services.is_empty());
        Self {
            settings: daemon.settings.clone(),
            totals: Totals::of(daemon),
            snapshot: daemon.peer.network_snapshot(),
            services: desired.containers.services.clone(),
            paused_ports: if has_services { daemon.peer.status().paused_ports() } else { BTreeSet::new() },
            version: Part::ALL.into_iter().map(|part| desired.version(part)).sum(),
        }
    }
}

/// What is kept from one review to the next.
#[derive(Default)]
struct Reviewer {
    totals: Totals,
    version: u64,
    usage: UsageCounter,
    new_usage: Option<Usage>,
    backends: Backends,
}

impl Reviewer {
    fn review(&mut self, facts: Facts) -> Vec<Input> {
        let mut inputs = vec![Input::Load(facts.totals.load_since(replace(&mut self.totals, facts.totals)))];
        if replace(&mut self.version, facts.version) != facts.version {
            self.new_usage = Some(self.usage.count(&facts.snapshot));
            self.backends.set_services(&facts.services.unwrap_or_default());
        }
        let mut problems = self.backends.review(&facts.snapshot, &facts.paused_ports, Instant::now());
        if let Err(error) = facts.settings.reread() {
            let text = format!("weft will not start again until its settings are corrected: {error}");
            problems.push(Problem::of_router(Code::SettingsFile, text));
        }
        inputs.push(Input::Problems("review", problems));
        inputs
    }
}

/// The traffic that the router has carried since its start.
#[derive(Clone, Copy, Default)]
struct Totals {
    bytes: u64,
    frames: u64,
    flooded: u64,
}

impl Totals {
    fn of(daemon: &Daemon) -> Self {
        let counters = daemon.io.forwarder.counters();
        Self {
            bytes: counters.total(|all| &all.bytes_captured) + counters.total(|all| &all.bytes_injected),
            frames: counters.total(|all| &all.frames_captured) + counters.total(|all| &all.frames_injected),
            flooded: counters.total(|all| &all.frames_flooded),
        }
    }

    fn load_since(self, before: Self) -> Load {
        let flooded = self.flooded - before.flooded;
        let mut load = Load::default();
        load.mbits = (self.bytes - before.bytes) * 8 / 1_000_000 / REVIEW_INTERVAL.as_secs();
        load.flooded_percent = flooded * 100 / (self.frames - before.frames).max(flooded).max(1);
        load
    }
}
