//! The servers to which one query is in flight.
//!
//! After the client has its answer, we keep listening for a while to servers that have not replied, for one query each.
//! That shows when a server is merely slow or has come back.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::task::{AbortHandle, JoinSet};

use super::silence::SilentServers;

/// The pending replies to one query, indexed by each server's position in the list.
pub(super) struct PendingReplies {
    replies: JoinSet<(usize, Option<Vec<u8>>)>,
    waiting: BTreeMap<usize, (SocketAddr, AbortHandle)>,
    silence: Arc<Mutex<SilentServers>>,
}

impl PendingReplies {
    pub(super) fn new(silence: Arc<Mutex<SilentServers>>) -> Self {
        Self { replies: JoinSet::new(), waiting: BTreeMap::new(), silence }
    }

    /// Asks one more server.
    pub(super) fn add(
        &mut self,
        index: usize,
        server: SocketAddr,
        reply: impl Future<Output = Option<Vec<u8>>> + Send + 'static,
    ) {
        let silence = self.silence.clone();
        let task = self.replies.spawn(async move {
            let reply = reply.await;
            let mut silence = lock(&silence);
            match reply {
                Some(_) => silence.record_reply(server),
                None => silence.give_up(server, std::time::Instant::now()),
            }
            (index, reply)
        });
        self.waiting.insert(index, (server, task));
    }

    /// Waits for the next server to finish, and returns its index and its reply, if any. Returns `None` once all are
    /// done.
    pub(super) async fn next(&mut self) -> Option<(usize, Option<Vec<u8>>)> {
        // Only we abort tasks, and only once nobody is waiting.
        let done = self.replies.join_next().await?.ok()?;
        self.waiting.remove(&done.0);
        Some(done)
    }

    /// Returns whether an earlier server may still reply. A server that timed out on a whole query is not waited for.
    pub(super) fn is_waiting_before(&self, index: usize) -> bool {
        let silence = lock(&self.silence);
        let mut before = self.waiting.range(..index);
        before.any(|(_, (server, _))| !silence.is_given_up(*server))
    }
}

impl Drop for PendingReplies {
    fn drop(&mut self) {
        let mut silence = lock(&self.silence);
        for (server, task) in std::mem::take(&mut self.waiting).into_values() {
            if let Some(task) = silence.keep_late_query(server, task) {
                task.abort();
            }
        }
        self.replies.detach_all();
    }
}

fn lock(silence: &Mutex<SilentServers>) -> MutexGuard<'_, SilentServers> {
    silence.lock().unwrap_or_else(PoisonError::into_inner)
}
