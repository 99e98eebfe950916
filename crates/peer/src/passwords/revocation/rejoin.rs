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

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::time::Instant;

use serde::{Deserialize, Serialize};
use tracing::{debug, info};
use weft_wire::PeerName;

use super::Membership;
use super::standing::Standing;
use crate::Now;
use crate::host_message::{STANDING, header, is_understood_by};
use crate::passwords::publish;
use crate::passwords::table::MAX_PASSWORDS;
use crate::state::key_from_hex;
use crate::time::horizon;
use crate::warning::Warning;

/// Who takes part, and how far this host has come.
#[derive(Debug, Default)]
pub(crate) struct Rejoining {
    /// The neighbours that have sent a standing; those of release 0.2.0 never do.
    pub(crate) neighbours: BTreeSet<PeerName>,
    /// Whether this host waits for the network's objects.
    is_waiting: bool,
    /// How many revisions the network has, if a neighbour has said so.
    expected: Option<usize>,
    /// Whether gossip has caught up with a neighbour since this host began to wait.
    is_caught_up: bool,
    /// When an object last came from a peer, or an address pool changed.
    pub(crate) last_change: Option<Instant>,
    /// How often a neighbour has sent its standing, or gossip has caught up with one.
    progress: u64,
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

impl Rejoining {
    /// A neighbour is gone.
    pub(crate) fn forget(&mut self, peer: PeerName) {
        self.neighbours.remove(&peer);
    }

    /// Gossip has caught up with a neighbour.
    pub(crate) fn handle_caught_up(&mut self) {
        self.is_caught_up = true;
        self.progress += 1;
    }

    /// Counts the events, other than changes of objects, that may complete a rejoin.
    pub(crate) fn progress(&self) -> u64 {
        self.progress
    }
}

impl Membership<'_> {
    /// Sends a new neighbour this host's standing.
    pub(crate) fn greet(&mut self, peer: PeerName, version: &str) {
        self.rejoining.forget(peer);
        self.passwords.note_peer();
        if is_understood_by(version) {
            self.send_standing(&[peer].into(), false);
        }
    }

    fn send_standing(&mut self, to: &BTreeSet<PeerName>, wants_reply: bool) {
        let message = Message {
            standing: Standing::of(self.passwords),
            revisions: (!self.is_rejoining()).then(|| self.objects.count_confirmed()),
            wants_reply,
        };
        let Ok(text) = serde_json::to_vec(&message) else {
            return;
        };
        let body = [header(STANDING, 0), text].concat();
        // It holds keys, so it must not be routed to a peer whose connection a revocation has just ended.
        for peer in self.mesh.router.connected().into_iter().filter(|peer| to.contains(peer)) {
            if let Err(error) = self.mesh.router.send_urgent(peer, body.clone(), self.now.instant) {
                debug!(%peer, %error, "standing not sent");
            }
        }
    }

    /// Handles a neighbour's standing.
    pub(crate) fn handle_standing(&mut self, from: PeerName, text: &[u8]) {
        let Some(message) = parse(text, self.now) else {
            return debug!(peer = %from, "malformed standing");
        };
        if !self.mesh.router.connected().contains(&from) {
            return;
        }
        let now = self.now.instant;
        self.rejoining.neighbours.insert(from);
        self.rejoining.progress += 1;
        match Standing::of(self.passwords).compare(&message.standing) {
            Some(Ordering::Less) => {
                info!(peer = %from, "the network has revoked hosts without this one: its state is taken over");
                self.passwords.adopt(from, &message.standing.passwords);
                publish(self.passwords, self.mesh, now);
                self.rejoin(message.revisions);
                let neighbours = self.rejoining.neighbours.clone();
                for other in &neighbours {
                    self.mesh.router.mute(*other, now);
                }
                self.mesh.unmute(from, now);
                return self.send_standing(&neighbours, true);
            }
            Some(Ordering::Greater) => self.mesh.router.mute(from, now),
            Some(Ordering::Equal) => {
                self.rejoining.expected = self.rejoining.expected.max(message.revisions);
                self.mesh.unmute(from, now);
            }
            None => {}
        }
        if message.wants_reply {
            self.send_standing(&[from].into(), false);
        }
    }

    /// Stops spreading all that this host has learned from others, and learns it anew. The network has `expected`
    /// revisions of objects.
    pub(super) fn rejoin(&mut self, expected: Option<usize>) {
        self.rejoining.is_waiting = true;
        self.rejoining.expected = expected;
        self.rejoining.is_caught_up = false;
        self.objects.distrust();
        self.objects.publish(self.mesh, self.now.instant);
        self.outbox.drop_messages(|_| true);
        self.mesh.start_over(self.now.instant);
    }

    /// Whether this host has yet to get the network's objects, in this run or since an earlier one.
    pub(super) fn is_rejoining(&self) -> bool {
        self.rejoining.is_waiting || self.objects.has_provisional()
    }

    /// Drops the provisional objects once the network's have arrived, and returns a warning if there were any. Catching
    /// up may not bring them all: their publishers may have just left.
    pub(crate) fn finish_rejoining(&mut self) -> Option<Warning> {
        let is_complete = || self.rejoining.expected.is_some_and(|all| self.objects.count_confirmed() >= all);
        if !self.rejoining.is_caught_up || !self.is_rejoining() || !is_complete() {
            return None;
        }
        self.rejoining.is_waiting = false;
        let dropped = self.objects.drop_provisional();
        self.send_standing(&self.rejoining.neighbours.clone(), false);
        (!dropped.is_empty()).then_some(Warning::MissedRevocation { dropped })
    }
}

/// Reads a message whose passwords gossip would accept too.
fn parse(text: &[u8], now: Now) -> Option<Message> {
    let message: Message = serde_json::from_slice(text).ok()?;
    let passwords = &message.standing.passwords;
    let is_valid = passwords.iter().all(|(id, password)| {
        let key = password.key.as_deref();
        weft_router::PasswordId::parse(id).is_some_and(|read| read.to_string() == *id)
            && key.is_none_or(|key| key_from_hex(key).is_some())
            && password.since <= horizon(now.unix_seconds())
    });
    (is_valid && passwords.len() <= MAX_PASSWORDS).then_some(message)
}
