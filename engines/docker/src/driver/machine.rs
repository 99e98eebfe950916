//! The plugin's pure machine with the calls that wait for it, which is all the state that the plugin's tasks share.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use tokio::sync::{Notify, oneshot};
use tokio::task::AbortHandle;
use tokio::time::timeout_at;
use weft_plugin::{Call, Chore, Effect, Failure, Plugin, Refusal, Reply, Ticket};

/// The plugin's machine. Its lock is never held while anything waits.
#[derive(Debug)]
pub(crate) struct Machine {
    state: Mutex<State>,
    /// The signal that the machine has had an input, and so may have effects or an earlier timeout.
    has_input: Notify,
}

#[derive(Debug)]
struct State {
    plugin: Plugin,
    callers: BTreeMap<Ticket, Caller>,
}

#[derive(Debug)]
struct Caller {
    reply: oneshot::Sender<Result<Reply, Refusal>>,
    /// The task of the call's latest step.
    step: Option<AbortHandle>,
}

impl Machine {
    pub(super) fn new(plugin: Plugin) -> Self {
        Self { state: Mutex::new(State { plugin, callers: BTreeMap::new() }), has_input: Notify::new() }
    }

    /// Gives the machine an input, with the present time.
    pub(crate) fn with<T>(&self, input: impl FnOnce(&mut Plugin, Instant) -> T) -> T {
        self.has_input.notify_one();
        input(&mut self.lock().plugin, now())
    }

    /// Has a chore run soon.
    pub(crate) fn request(&self, chore: Chore) {
        self.with(|plugin, _| plugin.request(chore));
    }

    /// Makes a call, and waits for its reply. Dropping the future cancels the call and its step.
    pub(super) async fn call(&self, call: Call) -> Result<Reply, Refusal> {
        let (reply, replied) = oneshot::channel();
        let ticket = self.with(|plugin, now| plugin.handle_call(call, now));
        self.lock().callers.insert(ticket, Caller { reply, step: None });
        let _pending = Pending(self, ticket);
        replied.await.map_err(|_| Failure::Broken("weft: the plugin is exiting".to_owned()))?
    }

    /// Waits for the next effect, and lets the machine handle its timeouts meanwhile.
    pub(super) async fn next_effect(&self) -> Effect {
        loop {
            let due = {
                let plugin = &mut self.lock().plugin;
                plugin.handle_timeout(now());
                if let Some(effect) = plugin.poll_effect() {
                    return effect;
                }
                plugin.poll_timeout()
            };
            match due {
                Some(due) => drop(timeout_at(due.into(), self.has_input.notified()).await),
                None => self.has_input.notified().await,
            }
        }
    }

    /// Notes the task of a call's step, which ends if the call is cancelled.
    pub(super) fn set_step(&self, ticket: Ticket, task: AbortHandle) {
        if let Some(caller) = self.lock().callers.get_mut(&ticket) {
            caller.step = Some(task);
        }
    }

    /// Passes a reply on. The machine's own calls have no caller.
    pub(super) fn reply(&self, ticket: Ticket, result: Result<Reply, Refusal>) {
        if let Some(caller) = self.lock().callers.remove(&ticket) {
            let _ = caller.reply.send(result);
        }
    }

    /// Locks the state. A call that has panicked must not fail all later ones, so poisoning is ignored.
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A call that is cancelled if it has no reply by the time that this is dropped.
struct Pending<'a>(&'a Machine, Ticket);

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        let Self(machine, ticket) = *self;
        let caller = machine.lock().callers.remove(&ticket);
        if let Some(caller) = caller {
            caller.step.inspect(AbortHandle::abort);
            machine.with(|plugin, now| plugin.handle_cancel(ticket, now));
        }
    }
}

/// Returns the time of the runtime's clock, which tests may pause.
fn now() -> Instant {
    tokio::time::Instant::now().into_std()
}
