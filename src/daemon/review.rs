//! Has the peer look for problems every few seconds, with the facts that only the host knows.

use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::sleep;
use weft_api::monitoring::Load;
use weft_peer::{Failure, HostWarning, Input};
use weft_settings::Settings;

use super::{Daemon, Handle};

/// The time between two reviews, and so the precision of a problem's beginning.
const REVIEW_INTERVAL: Duration = Duration::from_secs(5);

/// Reviews until the router stops.
pub(crate) async fn run(daemon: Handle) -> Result<(), Failure> {
    let mut totals = Totals::default();
    let mut raised = None;
    loop {
        sleep(REVIEW_INTERVAL).await;
        let (settings, latest) = daemon.call(|daemon, _| (daemon.settings.clone(), Totals::of(daemon))).await?;
        let mut inputs = vec![Input::Load(latest.load_since(std::mem::replace(&mut totals, latest)))];
        let warning = spawn_blocking(move || settings_warning(&settings)).await.unwrap_or_default();
        if warning != raised {
            inputs.extend(std::mem::replace(&mut raised, warning.clone()).map(Input::WarningOver));
            inputs.extend(warning.map(Input::Warning));
        }
        let review = daemon.call(|daemon, now| {
            for input in inputs {
                daemon.peer.handle(input, now);
            }
            daemon.peer.problems(now);
        });
        review.await?;
    }
}

fn settings_warning(settings: &Settings) -> Option<HostWarning> {
    let error = settings.reread().err()?;
    Some(HostWarning::SettingsFile(format!("weft will not start again until its settings are corrected: {error}")))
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
