//! Shutting out peers that know the password.
//!
//! A peer can generate any number of keys, so refusing one key or name keeps nobody out. Only a new password does, sent
//! to the remaining peers alone. That requires knowing for certain who is at the other end of each connection: its name
//! must be derived from its handshake key.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use weft_wire::PeerName;
use weft_wire::control::RefusalReason;

use crate::identity::name_of_key;
use crate::neighbours::link::Link;
use crate::{ConnId, Target};

use super::Router;

/// How long a neighbour may stay muted: longer than a silent connection lasts.
const MUTE_TIMEOUT: Duration = Duration::from_secs(30);
const NEW_PASSWORD: &str = "the network has a new password, which this host did not receive";

impl Router {
    /// Ends all connections but those with these peers, and those whose peer is not known yet. To be called before
    /// anything is sent that nobody else may know.
    pub fn keep_only(&mut self, peers: &BTreeSet<PeerName>, now: Instant) {
        let stays = |link: &Link| proven(link).is_some_and(|peer| peers.contains(&peer));
        let links = self.conns.links.iter();
        let mut ended: Vec<(bool, ConnId)> =
            links.filter(|(_, link)| !stays(link)).map(|(conn, link)| (link.up().is_some(), *conn)).collect();
        // Connections waiting to replace another one are ended first.
        ended.sort_unstable();
        for (_, conn) in ended {
            self.refuse(conn, RefusalReason::WrongPassword, NEW_PASSWORD, now);
        }
        self.finish(now);
    }

    /// Ends the connection with a neighbour that does not have the network's password.
    pub fn dismiss(&mut self, peer: PeerName, now: Instant) {
        if let Some(conn) = self.conns.direct(peer) {
            self.refuse(conn, RefusalReason::WrongPassword, NEW_PASSWORD, now);
            self.finish(now);
        }
    }

    /// Drops the messages that a neighbour relays, or wants relayed, since it may still listen to a revoked peer. Its
    /// own messages for us become events as before; see [`Self::is_muted`].
    pub fn mute(&mut self, peer: PeerName, now: Instant) {
        self.muted.entry(peer).or_insert(now);
    }

    /// Ends [`Self::mute`]; returns whether the peer was muted.
    pub fn unmute(&mut self, peer: PeerName) -> bool {
        self.muted.remove(&peer).is_some()
    }

    /// Whether this peer's gossip and address messages must be ignored.
    pub fn is_muted(&self, peer: PeerName) -> bool {
        self.muted.contains_key(&peer)
    }

    /// Ends the connections that have been muted for too long. Call every few seconds.
    pub fn dismiss_muted(&mut self, now: Instant) {
        for (peer, since) in self.muted.clone() {
            if now.saturating_duration_since(since) >= MUTE_TIMEOUT {
                self.dismiss(peer, now);
            }
        }
    }

    /// Stops dialling these peers as targets.
    pub fn forget_peers(&mut self, peers: &BTreeSet<PeerName>, now: Instant) {
        let targets = self.targets().into_iter();
        let theirs: Vec<Target> = targets
            .filter(|status| status.peer.is_some_and(|peer| peers.contains(&peer)))
            .map(|status| status.target)
            .collect();
        self.forget(&theirs, now);
    }

    /// Those among this peer and its neighbours whose names are not derived from their keys: [`Self::keep_only`]
    /// ends connections with them.
    pub fn unproven(&self) -> BTreeSet<PeerName> {
        let us = self.config.name;
        let ours = (self.config.identity.peer_name() != us).then_some(us);
        let peers = self.conns.peers.iter();
        peers
            .filter(|(_, conn)| self.conns.links.get(conn).is_some_and(|link| proven(link).is_none()))
            .map(|(peer, _)| *peer)
            .chain(ours)
            .collect()
    }
}

/// Who is at the other end of a connection, if that is certain.
fn proven(link: &Link) -> Option<PeerName> {
    link.up()?;
    let peer = link.name()?;
    (name_of_key(&link.key?) == peer).then_some(peer)
}
