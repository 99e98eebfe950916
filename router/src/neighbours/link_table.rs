//! All control connections, in the order in which they are due.
//!
//! The router asks for its next deadline after every message. With a hundred connections, asking each of them would
//! cost more than the message, so their deadlines are kept in order, and only a connection that was accessed mutably is
//! asked again.
//!
//! Invariant: a connection is either in `touched`, or in `due` at its own deadline.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use weft_wire::PeerName;
use weft_wire::packet::ReceiverIndex;

use crate::ConnId;
use crate::neighbours::link::{Link, Up};

/// The control connections by ID, with an index by deadline.
#[derive(Debug, Default)]
pub(crate) struct LinkTable {
    all: BTreeMap<ConnId, Entry>,
    due: BTreeSet<(Instant, ConnId)>,
    /// Connections whose deadline may have changed.
    touched: Vec<ConnId>,
}

#[derive(Debug)]
struct Entry {
    link: Link,
    /// The connection's deadline in `LinkTable::due`; `None` while it is touched.
    due: Option<Instant>,
}

/// The most touched connections that are polled individually before they are sorted again.
const MAX_TOUCHED: usize = 4;

impl LinkTable {
    pub(crate) fn get(&self, conn: &ConnId) -> Option<&Link> {
        self.all.get(conn).map(|entry| &entry.link)
    }

    pub(crate) fn get_mut(&mut self, conn: &ConnId) -> Option<&mut Link> {
        self.limit_touched();
        let entry = self.all.get_mut(conn)?;
        if let Some(at) = entry.due.take() {
            self.due.remove(&(at, *conn));
            self.touched.push(*conn);
        }
        Some(&mut entry.link)
    }

    /// Returns the state of a link if it is up.
    pub(crate) fn up(&self, conn: ConnId) -> Option<&Up> {
        self.get(&conn)?.up()
    }

    pub(crate) fn up_mut(&mut self, conn: ConnId) -> Option<&mut Up> {
        self.get_mut(&conn)?.up_mut()
    }

    /// Returns the peer's name and the mutable state of a link if it is up.
    pub(crate) fn peer_and_up(&mut self, conn: ConnId) -> Option<(PeerName, &mut Up)> {
        let link = self.get_mut(&conn)?;
        link.name().zip(link.up_mut())
    }

    /// Returns whether a receiving key of any connection has this receiver index.
    pub(crate) fn uses_receiver(&self, receiver: ReceiverIndex) -> bool {
        self.values().filter_map(Link::up).any(|up| up.keys.holds(receiver))
    }

    pub(crate) fn insert(&mut self, conn: ConnId, link: Link) {
        self.remove(&conn);
        self.limit_touched();
        self.touched.push(conn);
        self.all.insert(conn, Entry { link, due: None });
    }

    pub(crate) fn remove(&mut self, conn: &ConnId) -> Option<Link> {
        let entry = self.all.remove(conn)?;
        match entry.due {
            Some(at) => {
                self.due.remove(&(at, *conn));
            }
            None => self.touched.retain(|touched| touched != conn),
        }
        Some(entry.link)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&ConnId, &Link)> {
        self.all.iter().map(|(conn, entry)| (conn, &entry.link))
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &ConnId> {
        self.all.keys()
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &Link> {
        self.all.values().map(|entry| &entry.link)
    }

    /// Returns the earliest deadline of any connection, and the name of that timer.
    pub(crate) fn poll_timeout(&self) -> Option<(Instant, &'static str)> {
        let first = self.due.first().map(|(_, conn)| conn);
        let all = first.into_iter().chain(&self.touched);
        all.filter_map(|conn| Some(self.get(conn)?.poll_timeout())).min_by_key(|(at, _)| *at)
    }

    /// Returns the connections whose deadline has passed.
    pub(crate) fn due(&mut self, now: Instant) -> BTreeSet<ConnId> {
        self.sort();
        self.due.iter().take_while(|(at, _)| *at <= now).map(|(_, conn)| *conn).collect()
    }

    /// Moves the touched connections into the deadline index if there are [`MAX_TOUCHED`] of them.
    fn limit_touched(&mut self) {
        if self.touched.len() >= MAX_TOUCHED {
            self.sort();
        }
    }

    fn sort(&mut self) {
        for conn in self.touched.drain(..) {
            if let Some(entry) = self.all.get_mut(&conn) {
                let (at, _) = entry.link.poll_timeout();
                entry.due = Some(at);
                self.due.insert((at, conn));
            }
        }
    }
}
