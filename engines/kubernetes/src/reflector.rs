//! Tracks all objects of a kind indefinitely: lists, watches, and starts over after any error.
//!
//! A watch that ends is restarted at once and not reported, since servers close connections when they are replaced.
//! Only a second failure is a fault. To detect hangs, the server is asked to end each watch after a time limit, and
//! a watch that overruns is abandoned.

use std::pin::pin;
use std::time::Duration;

use futures_util::TryStreamExt;
use kube::core::params::{ListParams, WatchParams};
use kube::core::{ObjectList, Request};
use serde::de::IgnoredAny;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};
use weft_wire::Backoff;

use crate::connection::Client;
use crate::cursor::{Cursor, NextRequest};
use crate::error::ApiError;
use crate::objects::Object;
use crate::update::Update;

/// The pauses between retries after consecutive failures of requests to the API server.
const RETRY_BACKOFF: Backoff = Backoff::doubling(Duration::from_millis(250), Duration::from_secs(10));

/// The timeouts of a watch on the API server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WatchTimeouts {
    /// The maximum duration of a watch, in whole seconds. Each watch is up to a third shorter, at random.
    pub watch: Duration,
    /// The extra time that the server has to end a watch, before the watch is abandoned.
    pub slack: Duration,
}

impl WatchTimeouts {
    /// The default timeouts. A server that hangs is noticed within two minutes; the kernel notices one that is gone
    /// within 20 s.
    pub const DEFAULT: Self = Self { watch: Duration::from_secs(100), slack: Duration::from_secs(15) };
}

/// The time after which a watch without events or errors is considered established. A server that rejects the watch's
/// version reports that at once.
const WATCH_ESTABLISHED_AFTER: Duration = Duration::from_secs(1);

/// Sends an update for every change to objects of a kind, until the receiver is dropped. `fields` is a field
/// selector, such as `spec.nodeName=n1`.
pub async fn reflect<T: Object>(
    client: Client,
    fields: Option<String>,
    times: WatchTimeouts,
    updates: mpsc::Sender<Update<T>>,
) {
    let mut reflector =
        Reflector { client, path: String::new(), cursor: Cursor::new(fields), times, updates, is_live: false };
    let mut backoff = RETRY_BACKOFF;
    while !reflector.updates.is_closed() {
        let Err(error) = reflector.request().await else {
            continue;
        };
        reflector.cursor.handle_error(&error);
        let was_live = std::mem::take(&mut reflector.is_live);
        if was_live {
            backoff.reset();
        }

        // The first failure is retried silently, except that a timeout is reported at once, because the server has
        // already been silent for a long time, and that a requested pause is kept.
        if !was_live || matches!(error, ApiError::Silent(_) | ApiError::Busy(_)) {
            let requested_pause = if let ApiError::Busy(pause) = error { pause } else { Duration::ZERO };
            reflector.send(Update::Fault(error)).await;
            sleep(requested_pause + jitter(backoff.next_pause(), random())).await;
        }
    }
}

struct Reflector<T> {
    client: Client,
    /// The API path of the last list, which the watches continue.
    path: String,
    cursor: Cursor,
    times: WatchTimeouts,
    updates: mpsc::Sender<Update<T>>,
    /// True if the receiver has been notified that updates are live.
    is_live: bool,
}

impl<T: Object> Reflector<T> {
    /// Makes one request and sends the resulting updates.
    async fn request(&mut self) -> Result<(), ApiError> {
        let watch = self.times.watch;
        let time_limit = watch - (watch / 3).mul_f64(f64::from(random()) / f64::from(u32::MAX));
        let seconds = u32::try_from(time_limit.as_secs()).unwrap_or(u32::MAX).max(1);
        match self.cursor.next_request(seconds) {
            NextRequest::List(params) => {
                let Some(path) = served_path::<T>(&self.client).await? else {
                    self.send(Update::All(Vec::new())).await;
                    self.report_live().await;
                    sleep(MISSING_KIND_POLL_INTERVAL).await;
                    return Ok(());
                };
                self.path = path;
                self.list(params).await
            }
            NextRequest::Watch(params, version) => {
                self.watch(&params, &version, Duration::from_secs(seconds.into())).await
            }
        }
    }

    async fn list(&mut self, mut params: ListParams) -> Result<(), ApiError> {
        let mut all = Vec::new();
        for _ in 0..MAX_PAGES {
            let request = Request::new(&self.path).list(&params).map_err(ApiError::unreadable)?;
            let page: ObjectList<T> = self.client.fetch(request).await?;
            all.extend(page.items);
            params.continue_token = page.metadata.continue_.filter(|token| !token.is_empty());
            if params.continue_token.is_none() {
                self.cursor.handle_list(page.metadata.resource_version.unwrap_or_default());
                self.send(Update::All(all)).await;
                return Ok(());
            }
        }
        Err(ApiError::unreadable(format!("the list has more than {MAX_PAGES} pages")))
    }

    async fn watch(&mut self, params: &WatchParams, version: &str, time_limit: Duration) -> Result<(), ApiError> {
        let request = Request::new(&self.path).watch(params, version).map_err(ApiError::unreadable)?;
        let client = self.client.clone();
        let started = Instant::now();
        let mut events = pin!(client.watch(request).await?);
        let max_duration = time_limit + self.times.slack;
        let mut is_established = false;
        loop {
            let wait =
                if is_established { max_duration.saturating_sub(started.elapsed()) } else { WATCH_ESTABLISHED_AFTER };
            match timeout(wait, events.try_next()).await {
                Ok(Ok(Some(event))) => {
                    if let Some(update) = self.cursor.handle_event(event)? {
                        self.send(update).await;
                    }
                }
                Ok(Ok(None)) if started.elapsed() >= time_limit => return Ok(()),
                Ok(Ok(None)) => return Err(ApiError::Broken("the watch ended early".to_owned())),
                Ok(Err(error)) => return Err(error),
                Err(_) if is_established => return Err(ApiError::Silent(max_duration)),
                Err(_) => {}
            }
            is_established = true;
            self.report_live().await;
        }
    }

    /// Sends [`Update::Live`], unless it has been sent since the last failure.
    async fn report_live(&mut self) {
        if !std::mem::replace(&mut self.is_live, true) {
            self.send(Update::Live).await;
        }
    }

    async fn send(&self, update: Update<T>) {
        // The loop ends once the receiver is gone.
        let _ = self.updates.send(update).await;
    }
}

/// The most pages of a list, which have half a million objects.
const MAX_PAGES: u32 = 1000;
/// The interval at which a cluster is polled for a kind whose definition is not installed.
const MISSING_KIND_POLL_INTERVAL: Duration = Duration::from_secs(15);

/// Returns the path of a kind in the first version that the cluster serves; `None` if the kind is not defined. The
/// requests are for the kind's API group, since a list may be refused for lack of rights whether the kind exists or not.
async fn served_path<T: Object>(client: &Client) -> Result<Option<String>, ApiError> {
    if T::VERSIONS.is_empty() {
        return Ok(Some(T::PATH.to_owned()));
    }
    for version in T::VERSIONS {
        match client.get(version).await {
            Ok(IgnoredAny) => return Ok(Some(format!("{version}{}", T::PATH))),
            Err(ApiError::Refused { status: 404, .. }) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(None)
}

/// Subtracts up to half of a pause, so that a thousand nodes do not retry at once.
fn jitter(pause: Duration, random: u32) -> Duration {
    pause - (pause / 2).mul_f64(f64::from(random) / f64::from(u32::MAX))
}

/// Returns a random number, or zero if the kernel provides none.
fn random() -> u32 {
    getrandom::u32().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jitter_shortens_a_pause_by_up_to_half() {
        let longest = RETRY_BACKOFF.pause_after(u32::MAX);
        assert_eq!(jitter(longest, 0), Duration::from_secs(10));
        assert_eq!(jitter(longest, u32::MAX), Duration::from_secs(5));
    }
}
