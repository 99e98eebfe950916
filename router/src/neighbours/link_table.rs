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

use crate::ConnId;
use crate::neighbours::link::{Link, Up};

/// Connections by number.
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
    /// Its key in `due`; `None` while it is touched.
    due: Option<Instant>,
}

/// The most touched connections that are polled individually before they are sorted again.
const MAX_TOUCHED: usize = 4;

impl LinkTable {
    pub(crate) fn get(&self, conn: &ConnId) -> Option<&Link> {
        self.all.get(conn).map(|held| &held.link)
    }

    pub(crate) fn get_mut(&mut self, conn: &ConnId) -> Option<&mut Link> {
        self.make_room();
        let held = self.all.get_mut(conn)?;
        if let Some(at) = held.due.take() {
            self.due.remove(&(at, *conn));
            self.touched.push(*conn);
        }
        Some(&mut held.link)
    }

    /// The state of a link that is up.
    pub(crate) fn up(&self, conn: ConnId) -> Option<&Up> {
        self.get(&conn)?.up()
    }

    pub(crate) fn up_mut(&mut self, conn: ConnId) -> Option<&mut Up> {
        self.get_mut(&conn)?.up_mut()
    }

    /// Like [`Self::up_mut`], with the name of the peer.
    pub(crate) fn peer_and_up(&mut self, conn: ConnId) -> Option<(PeerName, &mut Up)> {
        let link = self.get_mut(&conn)?;
        link.name().zip(link.up_mut())
    }

    pub(crate) fn insert(&mut self, conn: ConnId, link: Link) {
        self.remove(&conn);
        self.make_room();
        self.touched.push(conn);
        self.all.insert(conn, Entry { link, due: None });
    }

    pub(crate) fn remove(&mut self, conn: &ConnId) -> Option<Link> {
        let held = self.all.remove(conn)?;
        match held.due {
            Some(at) => {
                self.due.remove(&(at, *conn));
            }
            None => self.touched.retain(|touched| touched != conn),
        }
        Some(held.link)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&ConnId, &Link)> {
        self.all.iter().map(|(conn, held)| (conn, &held.link))
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &ConnId> {
        self.all.keys()
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &Link> {
        self.all.values().map(|held| &held.link)
    }

    /// The earliest deadline of any connection, and the reason.
    pub(crate) fn poll_timeout(&self) -> Option<(Instant, &'static str)> {
        let first = self.due.first().map(|(_, conn)| conn);
        let all = first.into_iter().chain(&self.touched);
        all.filter_map(|conn| Some(self.get(conn)?.poll_timeout())).min_by_key(|(at, _)| *at)
    }

    /// The connections that are due.
    pub(crate) fn due(&mut self, now: Instant) -> BTreeSet<ConnId> {
        self.sort();
        self.due.iter().take_while(|(at, _)| *at <= now).map(|(_, conn)| *conn).collect()
    }

    /// Makes room for one more touched connection.
    fn make_room(&mut self) {
        if self.touched.len() >= MAX_TOUCHED {
            self.sort();
        }
    }

    fn sort(&mut self) {
        for conn in self.touched.drain(..) {
            if let Some(held) = self.all.get_mut(&conn) {
                let (at, _) = held.link.poll_timeout();
                held.due = Some(at);
                self.due.insert((at, conn));
            }
        }
    }
}
