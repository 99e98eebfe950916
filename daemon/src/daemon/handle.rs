//! The handle through which other tasks reach the event loop.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot};
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use weft_peer::{Failure, Input, Now, Peer, Pending, ReplyData};
use weft_router::{ConnId, Reason};

use super::{Daemon, Ending};

/// A message in the event loop's mailbox.
pub(crate) enum Event {
    /// A connection to the control port was accepted.
    Accepted { stream: TcpStream, remote: SocketAddr },
    /// A dial ended.
    Dialed { conn: ConnId, outcome: Result<(TcpStream, SocketAddr), Reason> },
    /// Bytes came over a control connection.
    Bytes { conn: ConnId, bytes: Vec<u8> },
    /// A control connection ended.
    Closed { conn: ConnId, why: String },
    /// A function to run in the loop.
    Call(Call),
    /// A request to stop the loop.
    End(Ending),
}

type Call = Box<dyn FnOnce(&mut Daemon, Now) + Send>;

/// The result of a command, and whether it has changed anything.
#[derive(Debug)]
pub(crate) struct Completed<T> {
    pub(crate) value: T,
    pub(crate) is_changed: bool,
}

impl<T> Completed<T> {
    /// Moves a command's fact of a change beside its value.
    pub(crate) fn of(pending: Pending<T>) -> Pending<Self> {
        let Pending { ticket, value, is_changed } = pending;
        Pending { ticket, value: Self { value, is_changed }, is_changed }
    }

    /// Replaces the value.
    pub(crate) fn with<U>(self, value: U) -> Completed<U> {
        Completed { value, is_changed: self.is_changed }
    }
}

/// A handle that runs functions in the event loop.
#[derive(Debug, Clone)]
pub(crate) struct Handle(pub(crate) mpsc::Sender<Event>);

impl Handle {
    /// Runs a function in the loop, which waits for it.
    pub(crate) async fn call<T: Send + 'static>(
        &self,
        call: impl FnOnce(&mut Daemon, Now) -> T + Send + 'static,
    ) -> Result<T, Failure> {
        let (sender, result) = oneshot::channel();

        let event = Event::Call(Box::new(move |daemon, now| drop(sender.send(call(daemon, now)))));
        self.0.send(event).await.map_err(stopping)?;
        result.await.map_err(stopping)
    }

    /// Runs a read-only function on the peer, in the event loop.
    pub(crate) async fn query<T: Send + 'static>(
        &self,
        query: impl FnOnce(&Peer) -> T + Send + 'static,
    ) -> Result<T, Failure> {
        self.call(|daemon, _| query(&daemon.peer)).await
    }

    /// Takes a snapshot and examines it outside the loop, since it may have thousands of objects and containers.
    pub(crate) async fn examine<V: Send + 'static, T: Send + 'static>(
        &self,
        snapshot: fn(&Peer) -> V,
        examine: impl FnOnce(&V) -> T + Send + 'static,
    ) -> Result<T, Failure> {
        let view = self.query(snapshot).await?;
        spawn_blocking(move || examine(&view)).await.map_err(Failure::unavailable)
    }

    /// Runs a command and waits for its reply.
    pub(crate) async fn command<T: Send + 'static>(
        &self,
        command: impl FnOnce(&mut Peer, Now) -> Result<Pending<T>, Failure> + Send + 'static,
    ) -> Result<T, Failure> {
        Ok(self.request(|daemon, now| command(&mut daemon.peer, now)).await?.0)
    }

    /// Runs a command whose caller is told whether it has changed anything, and waits for its reply.
    pub(crate) async fn complete<T: Send + 'static>(
        &self,
        command: impl FnOnce(&mut Peer, Now) -> Result<Pending<T>, Failure> + Send + 'static,
    ) -> Result<Completed<T>, Failure> {
        self.command(|peer, now| command(peer, now).map(Completed::of)).await
    }

    /// Runs a command, and returns its value and the data of its reply. The command is cancelled if this future is
    /// dropped first.
    pub(crate) async fn request<T: Send + 'static>(
        &self,
        command: impl FnOnce(&mut Daemon, Now) -> Result<Pending<T>, Failure> + Send + 'static,
    ) -> Result<(T, ReplyData), Failure> {
        let mut guard = CancelOnDrop(Some(self.clone()));
        let (reply, answer) = oneshot::channel();
        let started = self.call(|daemon, now| -> Result<T, Failure> {
            let Pending { ticket, value, .. } = command(daemon, now)?;
            daemon.io.waiting.replies.insert(ticket, reply);
            Ok(value)
        });
        let done = async { Ok((started.await??, answer.await.map_err(stopping)??)) }.await;
        guard.0 = None;
        done
    }

    /// Waits until a condition holds, but no longer than `time_limit`. The condition is tested in every turn of the
    /// loop, so it must be cheap.
    pub(crate) async fn until(
        &self,
        time_limit: Duration,
        condition: impl Fn(&Peer) -> bool + Send + 'static,
    ) -> Result<(), Failure> {
        let (waker, woken) = oneshot::channel();
        self.call(|daemon, _| daemon.io.waiting.conditions.push((Box::new(condition), waker))).await?;
        timeout(time_limit, woken).await.unwrap_or(Ok(())).map_err(stopping)
    }

    /// Asks the event loop to stop or to hand over.
    pub(crate) async fn end(&self, how: Ending) {
        // The loop may be stopping already.
        let _ = self.0.send(Event::End(how)).await;
    }
}

/// A guard that, when dropped, makes the loop cancel the commands whose callers have gone away.
struct CancelOnDrop(Option<Handle>);

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        if let Some((handle, runtime)) = self.0.take().zip(tokio::runtime::Handle::try_current().ok()) {
            runtime.spawn(async move { handle.call(cancel_abandoned_commands).await });
        }
    }
}

fn cancel_abandoned_commands(daemon: &mut Daemon, now: Now) {
    daemon.io.waiting.replies.retain(|ticket, reply| {
        let is_abandoned = reply.is_closed();
        if is_abandoned {
            daemon.peer.handle(Input::Cancel(*ticket), now);
        }
        !is_abandoned
    });
}

fn stopping<E>(_: E) -> Failure {
    Failure::unavailable("the router is stopping")
}
