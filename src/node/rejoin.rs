//! Brings back a host that missed a revocation, without what the revoked host has told it since.
//!
//! ```text
//!   host that stayed                        host that was away, launched with the new password
//!         ◀──────────── standings, before any other message ────────────▶
//!   mutes it                                forgets its rings and what gossip told it; objects that were not
//!                                           made there stay in force, but are *provisional* and not published
//!         ◀──────────── its new standing, to all its neighbours ───────── ▶ those that were away do the same
//!   listens again ────── ring, objects ─────▶ once all have arrived, drops the provisional ones
//! ```
//!
//! Invariant: nothing that a host learned outside the network is sent over a connection whose other end listens.

mod objects;
mod standing;

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::time::Instant;

use serde::{Deserialize, Serialize};
use tracing::{debug, info};
use weft_wire::PeerName;

use super::Node;
use super::passwords::table::{MAX_PASSWORDS, key_from_hex};
use super::survey::{STANDING, answers, header};
use crate::run::{horizon, unix_seconds};
use standing::Standing;

/// Who takes part, and how far this host has come.
#[derive(Debug, Default)]
pub(crate) struct Rejoining {
    /// The neighbours that have sent a standing; those of release 0.2.0 never do.
    neighbours: BTreeSet<PeerName>,
    /// Whether this host waits for the network's objects.
    is_waiting: bool,
    /// How many revisions the network has, if a neighbour has said so.
    expected: Option<usize>,
    /// Whether gossip has caught up with a neighbour since this host began to wait.
    is_caught_up: bool,
    /// When an object last came from a peer, or an address pool changed.
    pub(super) last_change: Option<Instant>,
}

/// The first message on a connection.
#[derive(Serialize, Deserialize)]
struct Message {
    #[serde(flatten)]
    standing: Standing,
    /// How many revisions of objects the sender has, unless it is waiting for them itself.
    revisions: Option<usize>,
    /// The sender does not listen until it gets a standing in return.
    wants_reply: bool,
}

impl Node {
    /// Sends a new neighbour this host's standing.
    pub(super) fn greet(&mut self, peer: PeerName, version: &str) {
        self.rejoining.neighbours.remove(&peer);
        self.passwords.note_peer();
        self.save_password_history();
        if self.config.mesh.password && answers(version) {
            self.send_standing(&[peer].into(), false);
        }
    }

    /// A neighbour is gone.
    pub(super) fn forget_standing_of(&mut self, peer: PeerName) {
        self.rejoining.neighbours.remove(&peer);
    }

    fn send_standing(&mut self, to: &BTreeSet<PeerName>, wants_reply: bool) {
        let message = Message {
            standing: Standing::of(&self.passwords),
            revisions: (!self.is_rejoining()).then(|| self.count_revisions()),
            wants_reply,
        };
        let Ok(text) = serde_json::to_vec(&message) else {
            return;
        };
        let body = [header(STANDING, 0), text].concat();
        // It holds keys, so it must not be routed to a peer whose connection a revocation has just ended.
        let connected = self.peer.router.connected().into_iter();
        for peer in connected.filter(|peer| to.contains(peer)) {
            let router = &mut self.peer.router;
            if let Err(error) = router.send_urgent(peer, body.clone(), Instant::now()) {
                debug!(%peer, %error, "standing not sent");
            }
        }
    }

    /// Handles a neighbour's standing.
    pub(super) fn on_standing(&mut self, from: PeerName, text: &[u8]) {
        let Some(message) = parse(text) else {
            return debug!(peer = %from, "malformed standing");
        };
        if !self.config.mesh.password || !self.peer.router.connected().contains(&from) {
            return;
        }
        let now = Instant::now();
        self.rejoining.neighbours.insert(from);
        match Standing::of(&self.passwords).compare(&message.standing) {
            Some(Ordering::Less) => {
                info!(peer = %from, "the network has revoked hosts without this one: its state is taken over");
                self.passwords.adopt(from, &message.standing.passwords);
                self.passwords_changed();
                self.rejoin(message.revisions, now);
                let neighbours = self.rejoining.neighbours.clone();
                for other in &neighbours {
                    self.peer.router.mute(*other, now);
                }
                self.peer.unmute(from, now);
                return self.send_standing(&neighbours, true);
            }
            Some(Ordering::Greater) => self.peer.router.mute(from, now),
            Some(Ordering::Equal) => {
                self.rejoining.expected = self.rejoining.expected.max(message.revisions);
                self.peer.unmute(from, now);
            }
            None => {}
        }
        if message.wants_reply {
            self.send_standing(&[from].into(), false);
        }
    }

    /// Stops spreading all that this host has learned from others, and learns it anew. The network has `expected`
    /// revisions of objects.
    pub(super) fn rejoin(&mut self, expected: Option<usize>, now: Instant) {
        self.rejoining.is_waiting = true;
        self.rejoining.expected = expected;
        self.rejoining.is_caught_up = false;
        self.distrust_objects();
        self.persisted.held.forget_messages();
        self.peer.start_over(now);
    }

    /// Whether this host has yet to get the network's objects, in this run or since an earlier one.
    pub(super) fn is_rejoining(&self) -> bool {
        self.rejoining.is_waiting || self.has_provisional_objects()
    }

    /// Gossip has caught up with a neighbour.
    pub(super) fn on_caught_up(&mut self) {
        self.rejoining.is_caught_up = true;
        self.review_rejoining();
    }

    /// Drops the provisional objects once the network's have arrived. Catching up may not bring them all: their
    /// publishers may have just left. Call periodically.
    pub(super) fn review_rejoining(&mut self) {
        let expected = self.rejoining.expected;
        let is_complete = || expected.is_some_and(|all| self.count_revisions() >= all);
        if !self.rejoining.is_caught_up || !self.is_rejoining() || !is_complete() {
            return;
        }
        self.rejoining.is_waiting = false;
        let dropped = self.drop_provisional_objects();
        if !dropped.is_empty() {
            self.host.warn(format!(
                "this host has missed a revocation, and has dropped what only it and others outside the network had: {}. Apply again what is yours",
                dropped.join(", ")
            ));
        }
        self.send_standing(&self.rejoining.neighbours.clone(), false);
    }
}

/// Reads a message whose passwords gossip would accept too.
fn parse(text: &[u8]) -> Option<Message> {
    let message: Message = serde_json::from_slice(text).ok()?;
    let passwords = &message.standing.passwords;
    let is_valid = passwords.iter().all(|(id, password)| {
        let key = password.key.as_deref();
        weft_router::PasswordId::parse(id).is_some_and(|read| read.to_string() == *id)
            && key.is_none_or(|key| key_from_hex(key).is_some())
            && password.since <= horizon(unix_seconds())
    });
    (is_valid && passwords.len() <= MAX_PASSWORDS).then_some(message)
}
