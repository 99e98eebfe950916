//! The latest flows for the status page: what `weft debug watch` shows, watched only while a page asks.

use std::collections::VecDeque;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use serde_json::value::RawValue;
use tokio::time::sleep;
use weft_api::Client;
use weft_linux::system::executor;

use crate::http::frontend::Frontend;

/// The number of flows that are kept: `ROWS` in the page.
const MAX_FLOWS: usize = 200;
/// The watch ends this long after the last request.
const WATCH_IDLE_TIMEOUT: Duration = Duration::from_secs(15);

/// The flows of this host's containers.
#[derive(Clone)]
pub(crate) struct RecentFlows {
    router: Client,
    frontend: &'static dyn Frontend,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
enum State {
    #[default]
    Idle,
    Watching {
        last_request: Instant,
        newest_first: VecDeque<Box<RawValue>>,
    },
    /// The watch has failed. The next request gets the error, and the one after that starts a new watch.
    Failed(String),
}

impl RecentFlows {
    /// Creates the list of flows for the router with this control socket. Nothing is watched yet.
    pub(crate) fn new(socket: &Path, frontend: &'static dyn Frontend) -> Self {
        Self { router: Client::new(socket), frontend, state: Arc::default() }
    }

    /// Returns the latest flows, newest first. The first request starts the watch, and gets none.
    ///
    /// # Errors
    /// The reason why frames cannot be watched.
    pub(crate) fn get(&self) -> Result<VecDeque<Box<RawValue>>, String> {
        let mut state = self.state();
        let newest_first = match std::mem::take(&mut *state) {
            State::Failed(why) => return Err(why),
            State::Watching { newest_first, .. } => newest_first,
            State::Idle => {
                self.start()?;
                VecDeque::new()
            }
        };
        *state = State::Watching { last_request: Instant::now(), newest_first: newest_first.clone() };
        Ok(newest_first)
    }

    /// Watches on a thread of its own, since containers decide how much there is to see.
    fn start(&self) -> Result<(), String> {
        let flows = self.clone();
        let thread = thread::Builder::new().name("flows".to_owned());
        let started = thread.spawn(move || {
            *flows.state() = match flows.watch_until_idle() {
                Ok(()) => State::Idle,
                Err(error) => State::Failed(error),
            };
        });
        started.map(drop).map_err(|error| format!("cannot start a thread: {error}"))
    }

    fn watch_until_idle(&self) -> Result<(), String> {
        let show = |flow| self.record(flow);
        let idle = async {
            while self.is_wanted() {
                sleep(WATCH_IDLE_TIMEOUT / 5).await;
            }
        };
        executor::new().map_err(|error| error.to_string())?.block_on(async {
            tokio::select! {
                ended = self.frontend.watch_flows(&self.router, &show) => ended,
                () = idle => Ok(()),
            }
        })
    }

    fn record(&self, flow: Box<RawValue>) {
        if let State::Watching { newest_first, .. } = &mut *self.state() {
            newest_first.truncate(MAX_FLOWS - 1);
            newest_first.push_front(flow);
        }
    }

    fn is_wanted(&self) -> bool {
        matches!(*self.state(), State::Watching { last_request, .. } if last_request.elapsed() < WATCH_IDLE_TIMEOUT)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
