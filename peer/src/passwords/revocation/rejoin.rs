//! Brings back a host that missed a revocation, without the data that the revoked host has sent it since.
//!
//! ```text
//!   host that stayed                        host that was away, launched with the new password
//!         ◀─────── password summaries, before any other message ────────▶
//!   mutes it                                forgets its rings and what gossip brought; objects that were not
//!                                           made there stay in force, but are *provisional* and not published
//!         ◀──────────── its new summary, to all its neighbours ───────────▶ those that were away do the same
//!   listens again ────── ring, objects ─────▶ once all have arrived, drops the provisional ones
//! ```
//!
//! Invariant: nothing that a host learned outside the network is sent over a connection whose other end listens.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::time::Instant;

use serde::{Deserialize, Serialize};
use tracing::{debug, info};
use weft_api::codes::Code;
use weft_api::monitoring::Problem;
use weft_wire::PeerName;

use super::RevocationContext;
use super::summary::PasswordSummary;
use crate::Now;
use crate::host_message::{self, PASSWORD_SUMMARY};
use crate::passwords::publish;
use crate::passwords::table::MAX_PASSWORDS;
use crate::state::key_from_hex;
use crate::time::max_peer_timestamp;

/// The progress of this host's rejoin, and the neighbours that can take part in one.
#[derive(Debug, Default)]
pub(crate) struct Rejoining {
    /// The neighbours that have sent a password summary.
    pub(crate) neighbours: BTreeSet<PeerName>,
    /// True while this host waits for the network's objects.
    is_waiting: bool,
    /// The number of revisions that the network has, if a neighbour has reported it.
    expected_revisions: Option<usize>,
    /// True if gossip has caught up with a neighbour since this host started to wait.
    is_caught_up: bool,
    /// The last time that an object arrived from a peer or an address pool changed.
    pub(crate) last_change: Option<Instant>,
    /// The number of times that a neighbour has sent its summary or gossip has caught up with one.
    progress: u64,
}

/// The first message on a connection.
#[derive(Serialize, Deserialize)]
struct SummaryMessage {
    #[serde(flatten)]
    summary: PasswordSummary,
    /// The number of revisions of objects that the sender has; `None` if it is waiting for them itself.
    revisions: Option<usize>,
    /// True if the sender has muted the receiver until it gets a summary in return.
    wants_reply: bool,
}

impl Rejoining {
    /// Forgets a neighbour whose connection has ended or is new.
    pub(crate) fn forget(&mut self, peer: PeerName) {
        self.neighbours.remove(&peer);
    }

    /// Records that gossip has caught up with a neighbour.
    pub(crate) fn handle_caught_up(&mut self) {
        self.is_caught_up = true;
        self.progress += 1;
    }

    /// Counts the events, other than changes of objects, that may complete a rejoin.
    pub(crate) fn progress(&self) -> u64 {
        self.progress
    }
}

impl RevocationContext<'_> {
    /// Sends this host's password summary to a new neighbour.
    pub(crate) fn handle_new_neighbour(&mut self, peer: PeerName) {
        self.rejoining.forget(peer);
        self.passwords.record_peer();
        self.send_summary(&[peer].into(), false);
    }

    fn send_summary(&mut self, to: &BTreeSet<PeerName>, wants_reply: bool) {
        let message = SummaryMessage {
            summary: PasswordSummary::of(self.passwords),
            revisions: if self.is_rejoining() { None } else { Some(self.objects.count_confirmed()) },
            wants_reply,
        };
        let Ok(body) = host_message::encode(PASSWORD_SUMMARY, 0, &message) else {
            return;
        };
        // The message holds keys, so it must not be routed to a peer whose connection a revocation has just ended.
        for &peer in to {
            if let Err(error) = self.mesh.router.send_to_neighbour(peer, body.clone(), self.now.instant) {
                debug!(%peer, %error, "the password summary was not sent");
            }
        }
    }

    /// Compares a neighbour's password summary with this host's. Rejoins if this host has missed a revocation, and
    /// mutes a neighbour that has missed one.
    pub(crate) fn handle_password_summary(&mut self, from: PeerName, text: &[u8]) {
        let Some(message) = parse(text, self.now) else {
            debug!(peer = %from, "malformed password summary");
            return;
        };
        if !self.mesh.router.connected().contains(&from) {
            return;
        }
        let now = self.now.instant;
        self.rejoining.neighbours.insert(from);
        self.rejoining.progress += 1;

        match PasswordSummary::of(self.passwords).compare(&message.summary) {
            Some(Ordering::Less) => {
                info!(peer = %from, "this host has missed a revocation, and adopts the network's state");
                self.passwords.adopt(from, &message.summary.passwords);
                publish(self.passwords, self.mesh, now);
                self.rejoin(message.revisions);
                let neighbours = self.rejoining.neighbours.clone();
                for other in &neighbours {
                    self.mesh.router.mute(*other, now);
                }
                self.mesh.unmute(from, now);
                self.send_summary(&neighbours, true);
                return;
            }
            Some(Ordering::Greater) => self.mesh.router.mute(from, now),
            Some(Ordering::Equal) => {
                self.rejoining.expected_revisions = self.rejoining.expected_revisions.max(message.revisions);
                self.mesh.unmute(from, now);
            }
            None => {}
        }
        if message.wants_reply {
            self.send_summary(&[from].into(), false);
        }
    }

    /// Stops publishing all that this host has learned from others, and learns it again. `expected_revisions` is the
    /// number of revisions of objects that the network has.
    pub(super) fn rejoin(&mut self, expected_revisions: Option<usize>) {
        self.rejoining.is_waiting = true;
        self.rejoining.expected_revisions = expected_revisions;
        self.rejoining.is_caught_up = false;
        self.objects.distrust();
        self.objects.publish(self.mesh, self.now.instant);
        self.outbox.drop_messages(|_| true);
        self.mesh.start_over(self.now.instant);
    }

    /// Returns whether this host has yet to receive the network's objects, in this run or since an earlier one.
    pub(super) fn is_rejoining(&self) -> bool {
        self.rejoining.is_waiting || self.objects.has_provisional()
    }

    /// Drops the provisional objects once the network's have arrived, and returns a warning if there were any. Catching
    /// up may not bring them all: their publishers may have just left.
    pub(crate) fn finish_rejoining(&mut self) -> Option<Problem> {
        if !self.rejoining.is_caught_up || !self.is_rejoining() {
            return None;
        }
        if self.objects.count_confirmed() < self.rejoining.expected_revisions? {
            return None;
        }
        self.rejoining.is_waiting = false;
        let dropped = self.objects.drop_provisional();
        self.send_summary(&self.rejoining.neighbours.clone(), false);
        if dropped.is_empty() {
            return None;
        }
        let text = format!(
            "this host has missed a revocation, and has dropped what only it and others outside the network had: {}. Apply again what is yours",
            dropped.join(", ")
        );
        Some(Problem::of_router(Code::MissedRevocation, text))
    }
}

/// Parses a summary message. Returns `None` unless gossip would accept its passwords too.
fn parse(text: &[u8], now: Now) -> Option<SummaryMessage> {
    let message: SummaryMessage = serde_json::from_slice(text).ok()?;
    let passwords = &message.summary.passwords;
    let is_valid = passwords.iter().all(|(id, password)| {
        let key = password.key.as_deref();
        weft_router::PasswordId::parse(id).is_some_and(|read| read.to_string() == *id)
            && key.is_none_or(|key| key_from_hex(key).is_some())
            && password.since <= max_peer_timestamp(now.unix_seconds())
    });
    if !is_valid || passwords.len() > MAX_PASSWORDS {
        return None;
    }
    Some(message)
}
