//! The receive sessions by receiver index, shared by all threads that receive.
//!
//! The datagrams of a neighbour's lane arrive on one socket, so one thread uses its session. But after a change of
//! path, or in a replay, they may arrive on another. So each session has a lock and a single replay window.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use arc_swap::{ArcSwap, Cache};
use foldhash::fast::RandomState;
use weft_router::ConnId;
use weft_router::frames::drop_reason::DropReason;
use weft_wire::packet::ReceiverIndex;

use super::incoming::{Incoming, Receiver};

/// A snapshot of the receive sessions, by receiver index.
#[derive(Default, Clone)]
pub(super) struct Table(HashMap<ReceiverIndex, (ConnId, Arc<Mutex<Incoming>>), RandomState>);

/// The current [`Table`] of receive sessions. An update never waits for a data-plane thread.
#[derive(Default)]
pub(super) struct Receivers(ArcSwap<Table>);

/// Looks up the sessions for a batch of datagrams. They nearly always share one session, which is locked once.
pub(super) struct Lookup<'a> {
    table: &'a Table,
    last: Option<(ReceiverIndex, MutexGuard<'a, Incoming>)>,
}

impl Receivers {
    pub(super) fn insert(&self, index: ReceiverIndex, receiver: Receiver) {
        let entry = (receiver.conn, Arc::new(Mutex::new(Incoming::new(receiver))));
        self.change(|table| {
            table.0.insert(index, entry.clone());
        });
    }

    pub(super) fn remove(&self, should_remove: impl Fn(ReceiverIndex, ConnId) -> bool) {
        self.change(|table| table.0.retain(|index, (conn, _)| !should_remove(*index, *conn)));
    }

    /// Calls `map` for each session that no thread is using, and returns the results.
    pub(super) fn map<T>(&self, map: impl Fn(ReceiverIndex, &Receiver) -> T) -> Vec<T> {
        let table = self.0.load();
        let mut results = Vec::new();
        for (index, (_, incoming)) in &table.0 {
            if let Ok(incoming) = incoming.try_lock() {
                results.push(map(*index, &incoming.receiver));
            }
        }
        results
    }

    fn change(&self, change: impl Fn(&mut Table)) {
        self.0.rcu(|table| {
            let mut table = Table::clone(table);
            change(&mut table);
            table
        });
    }

    /// Returns a handle for one thread, which picks up changes to the table at almost no cost.
    pub(super) fn cache(&self) -> CachedTable<'_> {
        Cache::new(&self.0)
    }
}

/// A thread's handle to the table of receive sessions.
pub(super) type CachedTable<'a> = Cache<&'a ArcSwap<Table>, Arc<Table>>;

impl Table {
    pub(super) fn lookup(&self) -> Lookup<'_> {
        Lookup { table: self, last: None }
    }

    /// Locks and yields each session that no other thread is using.
    pub(super) fn idle(&self) -> impl Iterator<Item = MutexGuard<'_, Incoming>> {
        self.0.values().filter_map(|(_, incoming)| incoming.try_lock().ok())
    }
}

impl Lookup<'_> {
    pub(super) fn get(&mut self, index: ReceiverIndex) -> Result<&mut Incoming, DropReason> {
        // One lock at a time, so that two threads never wait for each other.
        self.last.take_if(|(last, _)| *last != index);
        let (_, incoming) = match &mut self.last {
            Some(last) => last,
            empty => {
                let (_, incoming) = self.table.0.get(&index).ok_or(DropReason::UnknownReceiver)?;
                let locked = incoming.lock().unwrap_or_else(PoisonError::into_inner);
                empty.insert((index, locked))
            }
        };
        Ok(incoming)
    }
}
