//! Follows all objects of a kind, for ever: list, watch, and again after whatever goes wrong.
//!
//! A watch that ends is started again at once, without a report: servers close connections when they are replaced. Only
//! a second failure is a fault. Silence is not trusted: the server is asked to end each watch after [`Times::watch`],
//! and one that goes on is given up.

use std::time::Duration;

use http_body_util::BodyExt;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

use crate::backoff::Backoff;
use crate::connection::{Client, Connection, MAX_ANSWER, cause, parse, whole};
use crate::cursor::{Cursor, Page, Question};
use crate::error::ApiError;
use crate::lines::Lines;
use crate::objects::Object;
use crate::update::Update;

/// How long things take.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Times {
    /// How long a watch lasts at most, in whole seconds; each is up to a third shorter.
    pub watch: Duration,
    /// How much later than that a server may end it.
    pub slack: Duration,
}

impl Times {
    /// A server that hangs is noticed within two minutes; one that is gone, by the kernel, within 20 s.
    pub const DEFAULT: Self = Self {
        watch: Duration::from_secs(100),
        slack: Duration::from_secs(15),
    };
    /// A watch that has lasted this long has begun successfully.
    const BEGUN: Duration = Duration::from_secs(1);
}

/// Tells all that happens to objects of a kind, until nobody hears it. `filter` is a part of the URL's query that chooses
/// some of them, or empty.
pub async fn reflect<T: Object>(
    client: Client,
    filter: String,
    times: Times,
    updates: mpsc::Sender<Update<T>>,
) {
    let mut reflector = Reflector {
        client,
        cursor: Cursor::new(&filter),
        times,
        updates,
        connection: None,
        is_live: false,
    };
    let mut backoff = Backoff::default();
    while !reflector.updates.is_closed() {
        let Err(error) = reflector.turn().await else {
            continue;
        };
        reflector.cursor.failed(&error);
        reflector.connection = None;
        let is_first = std::mem::take(&mut reflector.is_live);
        if is_first {
            backoff = Backoff::default();
        }
        // Nothing was heard for long where it is only noticed now.
        if !is_first || matches!(error, ApiError::Silent(_)) {
            let _ = reflector.updates.send(Update::Fault(error)).await;
            sleep(backoff.next(random())).await;
        }
    }
}

struct Reflector<T> {
    client: Client,
    cursor: Cursor,
    times: Times,
    updates: mpsc::Sender<Update<T>>,
    /// The connection of the last answer, if that came to its end.
    connection: Option<Connection>,
    /// Whoever hears us was told that news come at once.
    is_live: bool,
}

impl<T: Object> Reflector<T> {
    /// Asks one question, and tells what the answer says.
    async fn turn(&mut self) -> Result<(), ApiError> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => self.client.connect().await?,
        };
        let watch = self.times.watch;
        let time_limit = watch - (watch / 3).mul_f64(f64::from(random()) / f64::from(u32::MAX));
        match self.cursor.question(time_limit) {
            Question::List(query) => self.list(&mut connection, query).await?,
            Question::Watch(query) => self.watch(&mut connection, query, time_limit).await?,
        }
        self.connection = Some(connection);
        Ok(())
    }

    async fn list(
        &mut self,
        connection: &mut Connection,
        mut query: String,
    ) -> Result<(), ApiError> {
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
        // The loop ends when nobody hears it.
        let _ = self.updates.send(update).await;
    }
}

/// Spreads what many hosts do; if the kernel has no number, all do it at once.
fn random() -> u32 {
    getrandom::u32().unwrap_or_default()
}
