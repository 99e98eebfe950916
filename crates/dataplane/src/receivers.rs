//! The receive sessions by receiver index, shared by all threads that receive.
//!
//! The datagrams of a neighbour's lane arrive on one socket, so one thread uses its session. But after a change of path, or
//! in a replay, they may arrive on another. So each session has a lock and a single replay window.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use arc_swap::{ArcSwap, Cache};
use foldhash::fast::RandomState;
use weft_router::ConnId;
use weft_router::frames::drop_reason::DropReason;
use weft_wire::packet::ReceiverIndex;

use super::incoming::{Incoming, Receiver};

/// The sessions at one moment.
#[derive(Default, Clone)]
pub(super) struct Table(HashMap<ReceiverIndex, (ConnId, Arc<Mutex<Incoming>>), RandomState>);

/// The current [`Table`]. Updates never block on a thread.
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
        self.change(|table| drop(table.0.insert(index, entry.clone())));
    }

    pub(super) fn remove(&self, is_over: impl Fn(ReceiverIndex, ConnId) -> bool) {
        self.change(|table| table.0.retain(|index, (conn, _)| !is_over(*index, *conn)));
    }

    /// Maps the sessions that no thread is using.
    pub(super) fn map<T>(&self, map: impl Fn(ReceiverIndex, &Receiver) -> T) -> Vec<T> {
        let table = self.0.load();
        let idle =
            table.0.iter().filter_map(|(index, (_, incoming))| Some(map(*index, &incoming.try_lock().ok()?.receiver)));
        idle.collect()
    }

    fn change(&self, change: impl Fn(&mut Table)) {
        self.0.rcu(|table| {
            let mut table = Table::clone(table);
            change(&mut table);
            table
        });
    }

    /// A thread's view, which follows changes at next to no cost.
    pub(super) fn follow(&self) -> Follower<'_> {
        Cache::new(&self.0)
    }
}

/// A thread's handle to the table.
pub(super) type Follower<'a> = Cache<&'a ArcSwap<Table>, Arc<Table>>;

impl Table {
    pub(super) fn lookup(&self) -> Lookup<'_> {
        Lookup { table: self, last: None }
    }

    /// The sessions that no other thread is using.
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
            none => {
                let found = self.table.0.get(&index);
                let (_, incoming) = found.ok_or(DropReason::UnknownReceiver)?;
                let locked = incoming.lock().unwrap_or_else(PoisonError::into_inner);
                none.insert((index, locked))
            }
        };
        Ok(incoming)
    }
}
