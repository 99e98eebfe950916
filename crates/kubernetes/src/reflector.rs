//! Tracks all objects of a kind indefinitely: lists, watches, and starts over after any error.
//!
//! A watch that ends is restarted at once and not reported, since servers close connections when they are replaced.
//! Only a second failure is a fault. To detect hangs, the server is asked to end each watch after [`Times::watch`], and
//! a watch that overruns is abandoned.

use std::time::Duration;

use http_body_util::BodyExt;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};
use weft_wire::Backoff;

use crate::connection::{Client, Connection, MAX_ANSWER, cause, parse, whole};
use crate::cursor::{Cursor, Page, Question};
use crate::error::ApiError;
use crate::lines::Lines;
use crate::objects::Object;
use crate::update::Update;

/// The pauses after failures in a row.
const RETRY: Backoff = Backoff::doubling(Duration::from_millis(250), Duration::from_secs(10));

/// Watch timeouts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Times {
    /// How long a watch lasts at most, in whole seconds; each is up to a third shorter.
    pub watch: Duration,
    /// How much later than that a server may end it.
    pub slack: Duration,
}

impl Times {
    /// A server that hangs is noticed within two minutes; one that is gone, by the kernel, within 20 s.
    pub const DEFAULT: Self = Self { watch: Duration::from_secs(100), slack: Duration::from_secs(15) };
    /// A watch that has lasted this long has begun successfully.
    const BEGUN: Duration = Duration::from_secs(1);
}

/// Sends an update for every change to objects of a kind, until the receiver is dropped. `filter` is a URL query
/// fragment that selects objects, or empty.
pub async fn reflect<T: Object>(client: Client, filter: String, times: Times, updates: mpsc::Sender<Update<T>>) {
    let mut reflector =
        Reflector { client, cursor: Cursor::new(&filter), times, updates, connection: None, is_live: false };
    let mut backoff = RETRY;
    while !reflector.updates.is_closed() {
        let Err(error) = reflector.turn().await else {
            continue;
        };
        reflector.cursor.failed(&error);
        reflector.connection = None;
        let is_first = std::mem::take(&mut reflector.is_live);
        if is_first {
            backoff.reset();
        }
        let asked = if let ApiError::Busy(pause) = error { pause } else { Duration::ZERO };
        // Report a timeout at once: the server has already been silent for a long time.
        if !is_first || matches!(error, ApiError::Silent(_) | ApiError::Busy(_)) {
            let _ = reflector.updates.send(Update::Fault(error)).await;
            sleep(asked + jitter(backoff.next_pause(), random())).await;
        }
    }
}

struct Reflector<T> {
    client: Client,
    cursor: Cursor,
    times: Times,
    updates: mpsc::Sender<Update<T>>,
    /// The connection of the last response, if that was read to the end.
    connection: Option<Connection>,
    /// Whether the receiver was notified that updates are live.
    is_live: bool,
}

impl<T: Object> Reflector<T> {
    /// Makes one request and sends the resulting updates.
    async fn turn(&mut self) -> Result<(), ApiError> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => self.client.connect().await?,
        };
        let watch = self.times.watch;
        let time_limit = watch - (watch / 3).mul_f64(f64::from(random()) / f64::from(u32::MAX));
        match self.cursor.question(time_limit) {
            Question::List(_) if !is_defined::<T>(&mut connection).await? => {
                self.tell(Update::All(Vec::new())).await;
                self.live().await;
                sleep(UNDEFINED_INTERVAL).await;
                return Ok(());
            }
            Question::List(query) => self.list(&mut connection, query).await?,
            Question::Watch(query) => self.watch(&mut connection, query, time_limit).await?,
        }
        self.connection = Some(connection);
        Ok(())
    }

    async fn list(&mut self, connection: &mut Connection, mut query: String) -> Result<(), ApiError> {
        let (mut all, mut room) = (Vec::new(), MAX_ANSWER);
        loop {
            let answer = connection.ask(&format!("{}?{query}", T::PATH)).await?;
            let answer = whole(answer, room).await?;
            room -= answer.len();
            let page: Page<T> = parse(&answer)?;
            all.extend(page.items.unwrap_or_default());
            if page.metadata.next.is_empty() {
                self.cursor.listed(&page.metadata);
                self.tell(Update::All(all)).await;
                return Ok(());
            }
            query = self.cursor.next_page(&page.metadata.next);
        }
    }

    async fn watch(
        &mut self,
        connection: &mut Connection,
        query: String,
        time_limit: Duration,
    ) -> Result<(), ApiError> {
        let mut answer = connection.ask(&format!("{}?{query}", T::PATH)).await?;
        let (begin, end) = (Instant::now(), time_limit + self.times.slack);
        let (mut lines, mut has_begun) = (Lines::default(), false);
        loop {
            let left = end.saturating_sub(begin.elapsed());
            let until = if has_begun { left } else { Times::BEGUN };
            let piece = match timeout(until, answer.frame()).await {
                Ok(Some(Ok(piece))) => piece,
                Ok(Some(Err(error))) => return Err(ApiError::Broken(cause(&error))),
                Ok(None) if has_begun => return Ok(()),
                Ok(None) => return Err(ApiError::Broken("the watch ended at once".to_owned())),
                Err(_) if has_begun => return Err(ApiError::Silent(end)),
                Err(_) => {
                    has_begun = true;
                    self.live().await;
                    continue;
                }
            };
            lines.add(piece.data_ref().map_or(&[], |data| data));
            while let Some(line) = lines.next()? {
                let update = self.cursor.heard(&line)?;
                if let Some(update) = update {
                    self.tell(update).await;
                }
                has_begun = true;
                self.live().await;
            }
        }
    }

    async fn live(&mut self) {
        if !std::mem::replace(&mut self.is_live, true) {
            self.tell(Update::Live).await;
        }
    }

    async fn tell(&self, update: Update<T>) {
        // The loop ends once the receiver is gone.
        let _ = self.updates.send(update).await;
    }
}

/// How often a cluster that does not know a kind is asked again.
const UNDEFINED_INTERVAL: Duration = Duration::from_secs(15);

/// Whether the cluster knows a kind. Its group is asked for, since a list is refused for lack of rights either way.
async fn is_defined<T: Object>(connection: &mut Connection) -> Result<bool, ApiError> {
    let Some(group) = T::GROUP else {
        return Ok(true);
    };
    match connection.ask(group).await {
        Ok(answer) => whole(answer, MAX_ANSWER).await.map(|_| true),
        Err(ApiError::Refused { status: 404, .. }) => Ok(false),
        Err(error) => Err(error),
    }
}

/// Subtracts up to half of a pause, so that a thousand nodes do not retry at once.
fn jitter(pause: Duration, random: u32) -> Duration {
    pause - (pause / 2).mul_f64(f64::from(random) / f64::from(u32::MAX))
}

/// A random number; zero if the kernel provides none.
fn random() -> u32 {
    getrandom::u32().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jitter_takes_up_to_half_of_a_pause() {
        let longest = RETRY.pause_after(u32::MAX);
        assert_eq!(jitter(longest, 0), Duration::from_secs(10));
        assert_eq!(jitter(longest, u32::MAX), Duration::from_secs(5));
    }
}
