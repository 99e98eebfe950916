//! Revokes peers that know the password.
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

/// The time for which a neighbour may stay muted before it is disconnected: longer than a silent connection lasts.
const MUTE_TIMEOUT: Duration = Duration::from_secs(30);

/// The neighbours that may still listen to a revoked peer, each with the time at which it was muted.
#[derive(Debug, Default)]
pub(super) struct Muted(BTreeMap<PeerName, Instant>);

impl Muted {
    pub(super) fn insert(&mut self, peer: PeerName, now: Instant) {
        self.0.entry(peer).or_insert(now);
    }

    /// Unmutes a peer; returns whether it was muted.
    pub(super) fn remove(&mut self, peer: PeerName) -> bool {
        self.0.remove(&peer).is_some()
    }

    pub(super) fn contains(&self, peer: PeerName) -> bool {
        self.0.contains_key(&peer)
    }

    /// Returns the peers that have been muted for [`MUTE_TIMEOUT`] or longer.
    pub(super) fn overdue(&self, now: Instant) -> Vec<PeerName> {
        let overdue = self.0.iter().filter(|(_, since)| now.saturating_duration_since(**since) >= MUTE_TIMEOUT);
        overdue.map(|(peer, _)| *peer).collect()
    }
}

impl Conns {
    /// Returns the connections that are not proved to be with one of these peers, in the order in which to end them.
    pub(super) fn not_with(&self, peers: &BTreeSet<PeerName>) -> Vec<ConnId> {
        let others = self.links.iter().filter(|(_, link)| !proven_name(link).is_some_and(|peer| peers.contains(&peer)));
        let mut ended: Vec<(bool, ConnId)> = others.map(|(conn, link)| (link.up().is_some(), *conn)).collect();
        // Connections waiting to replace another one are ended first.
        ended.sort_unstable();
        ended.into_iter().map(|(_, conn)| conn).collect()
    }

    /// Returns the neighbours whose names are not derived from their keys.
    pub(super) fn unproven(&self) -> impl Iterator<Item = PeerName> {
        self.peers
            .iter()
            .filter(|(_, conn)| self.links.get(conn).is_some_and(|link| proven_name(link).is_none()))
            .map(|(peer, _)| *peer)
    }
}

/// Returns the peer of a connection that is up, if its name is derived from its handshake key.
fn proven_name(link: &Link) -> Option<PeerName> {
    link.up()?;
    let key = link.key?;
    link.name().filter(|name| *name == name_of_key(&key))
}
