//! Shutting out peers that know the password.
//!
//! A peer can generate any number of keys, so refusing one key or name keeps nobody out. Only a new password does, sent
//! to the remaining peers alone. That requires knowing for certain who is at the other end of each connection: its name
//! must be derived from its handshake key.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use weft_wire::PeerName;

use super::Conns;
use crate::ConnId;
use crate::identity::name_of_key;
use crate::neighbours::link::Link;

/// How long a neighbour may stay muted: longer than a silent connection lasts.
const MUTE_TIMEOUT: Duration = Duration::from_secs(30);

/// The neighbours that may still listen to a revoked peer, and since when.
#[derive(Debug, Default)]
pub(super) struct Muted(BTreeMap<PeerName, Instant>);

impl Muted {
    pub(super) fn insert(&mut self, peer: PeerName, now: Instant) {
        self.0.entry(peer).or_insert(now);
    }

    /// Returns whether the peer was muted.
    pub(super) fn remove(&mut self, peer: PeerName) -> bool {
        self.0.remove(&peer).is_some()
    }

    pub(super) fn contains(&self, peer: PeerName) -> bool {
        self.0.contains_key(&peer)
    }

    /// The peers that have been muted for too long.
    pub(super) fn overdue(&self, now: Instant) -> Vec<PeerName> {
        let overdue = self.0.iter().filter(|(_, since)| now.saturating_duration_since(**since) >= MUTE_TIMEOUT);
        overdue.map(|(peer, _)| *peer).collect()
    }
}

impl Conns {
    /// The connections that are not certain to be with one of these peers, in the order in which to end them.
    pub(super) fn not_with(&self, peers: &BTreeSet<PeerName>) -> Vec<ConnId> {
        let others = self.links.iter().filter(|(_, link)| !proven(link).is_some_and(|peer| peers.contains(&peer)));
        let mut ended: Vec<(bool, ConnId)> = others.map(|(conn, link)| (link.up().is_some(), *conn)).collect();
        // Connections waiting to replace another one are ended first.
        ended.sort_unstable();
        ended.into_iter().map(|(_, conn)| conn).collect()
    }

    /// The neighbours whose names are not derived from their keys.
    pub(super) fn unproven(&self) -> impl Iterator<Item = PeerName> {
        self.peers
            .iter()
            .filter(|(_, conn)| self.links.get(conn).is_some_and(|link| proven(link).is_none()))
            .map(|(peer, _)| *peer)
    }
}

/// Who is at the other end of a connection, if that is certain.
fn proven(link: &Link) -> Option<PeerName> {
    link.up()?;
    let peer = link.name()?;
    (name_of_key(&link.key?) == peer).then_some(peer)
}
