//! Revocation: permanently excludes a host that knows the password, by giving all others a new one at once.
//!
//! ```text
//!   weft host revoke host3 ──▶ host1: ends connections with all but those that stay, takes the new password
//!                                └──▶ host2, a neighbour that stays: the same, and notifies its neighbours …
//! ```
//!
//! Gossip cannot carry the new password at first: a host that has not learned of the revocation would pass it to the
//! revoked host, or to one that it impersonates. So each host first disconnects from all peers not listed as staying,
//! then notifies its remaining neighbours, and only then publishes the password as any other. A
//! connection delivers in order, so a host learns of the revocation before gossip brings it the password.
//!
//! Until a neighbour has passed the revocation on, it may still listen to the revoked host, so it is muted. If its
//! objects or rings differ from the creator's when the revocation reaches it, it [rejoins](rejoin).
//!
//! Invariant: the new password is sent only to hosts that were reachable from its creator and are not revoked.

mod rejoin;
mod summary;

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tracing::{debug, warn};
use weft_api::types as api;
use weft_router::{PasswordId, Psk};
use weft_wire::PeerName;
use weft_wire::hex::hex;

pub(crate) use self::rejoin::Rejoining;
use crate::checksum::Checksum;
use crate::counted::Counted;
use crate::host_message::{self, REVOCATION};
use crate::mesh::Mesh;
use crate::objects::Objects;
use crate::outbox::Outbox;
use crate::passwords::publish;
use crate::passwords::table::PasswordTable;
use crate::state::key_from_hex;
use crate::time::max_peer_timestamp;
use crate::{Failure, Now};

/// The longest time that a revocation takes to reach a host: three times as long as a silent connection lasts.
const REVOCATION_PROPAGATION_TIMEOUT: Duration = Duration::from_secs(60);

/// The revocation message between hosts.
#[derive(Serialize, Deserialize)]
struct Revocation {
    /// The key of the new password, hex.
    key: String,
    /// The time of the revocation, in Unix seconds.
    since: u64,
    /// The ids of the passwords that are no longer valid.
    removed: BTreeSet<String>,
    /// The revoked hosts.
    gone: BTreeSet<PeerName>,
    /// The hosts that get the new password.
    staying: BTreeSet<PeerName>,
    /// The state of the host that created the revocation, if that host was up to date.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    snapshot: Option<Snapshot>,
}

/// A summary of a host's objects and address rings, by which two hosts compare them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Snapshot {
    /// The number of confirmed revisions of objects.
    revisions: usize,
    /// A checksum of the revisions and the rings.
    digest: u64,
}

/// The relation of a neighbour's revocation to this host's passwords.
#[derive(Debug, PartialEq, Eq)]
enum Relevance {
    /// The revocation removes a password that is still valid on this host.
    New,
    /// This host has applied the same revocation.
    AlreadyApplied,
    /// The neighbour has applied an earlier revocation, and has yet to receive the latest.
    Stale,
    /// The neighbour has applied a different revocation, such as one by the revoked host.
    Conflicting,
}

impl Revocation {
    /// Compares the revocation, whose new password has this `id`, with this host's passwords.
    fn relevance(&self, id: &str, passwords: &PasswordTable) -> Relevance {
        if passwords.is_live(id) {
            Relevance::AlreadyApplied
        } else if passwords.knows(id) {
            Relevance::Stale
        } else if self.removed.iter().any(|id| passwords.is_live(id)) {
            Relevance::New
        } else {
            Relevance::Conflicting
        }
    }

    fn emit(&self) -> serde_json::Result<Vec<u8>> {
        host_message::encode(REVOCATION, 0, self)
    }
}

/// The parts of a peer that a revocation acts on, borrowed for one step.
pub(crate) struct RevocationContext<'a> {
    pub(super) mesh: &'a mut Mesh,
    pub(super) objects: &'a mut Objects,
    pub(super) outbox: &'a mut Outbox,
    pub(super) passwords: &'a mut Counted<PasswordTable>,
    pub(super) rejoining: &'a mut Rejoining,
    /// True unless the simulation has switched off [`crate::Rule::DisconnectFirst`].
    pub(super) disconnects: bool,
    pub(super) now: Now,
}

impl RevocationContext<'_> {
    /// Revokes hosts by name or nickname, and switches all others to this password.
    pub(crate) fn revoke(&mut self, hosts: &[String], psk: &Psk, force: bool) -> Result<api::Revoked, Failure> {
        let us = self.mesh.name();
        let gone = self.mesh.hosts_to_revoke(hosts)?;
        let id = psk.id().to_string();
        if self.passwords.knows(&id) {
            return Err(Failure::taken("this password is known already")
                .hint("give another one, or none to have a new one generated"));
        }

        let left_out = self.unable_to_switch(&gone);
        if !force && !left_out.is_empty() {
            let error = format!(
                "these hosts would be left out, too, because they have a --name of their own: {}",
                self.mesh.display_names(left_out.into_iter()).join(", ")
            );
            return Err(Failure::taken(error).hint(
                "launch them without --name; with --force they are out until they are launched with the new password",
            ));
        }

        let mut staying = self.mesh.reachable();
        staying.retain(|peer| !gone.contains(peer) && !left_out.contains(peer));
        staying.insert(us);
        let revoked = api::Revoked { id, hosts: staying.len(), gone: gone.iter().copied().collect() };
        let revocation = Revocation {
            key: hex(psk.bytes()),
            since: self.now.unix_seconds(),
            removed: self.passwords.live().cloned().collect(),
            gone,
            staying,
            snapshot: if self.is_up_to_date() { Some(self.snapshot()) } else { None },
        };
        self.apply(psk, &revocation);
        Ok(revoked)
    }

    /// Handles a revocation from another host.
    pub(crate) fn handle_revocation(&mut self, from: PeerName, text: &[u8]) {
        let revocation = match serde_json::from_slice::<Revocation>(text) {
            Ok(revocation) => revocation,
            Err(error) => {
                debug!(peer = %from, %error, "malformed revocation message");
                return;
            }
        };
        let Some(psk) = key_from_hex(&revocation.key) else {
            debug!(peer = %from, "a revocation has an invalid password key");
            return;
        };
        let now = self.now.instant;
        match revocation.relevance(&psk.id().to_string(), self.passwords) {
            Relevance::New => {
                let has_changed =
                    self.rejoining.last_change.is_some_and(|at| self.now.since(at) < REVOCATION_PROPAGATION_TIMEOUT);
                let differing = revocation.snapshot.filter(|theirs| has_changed && *theirs != self.snapshot());
                self.apply(&psk, &revocation);
                if let Some(theirs) = differing {
                    self.rejoin(Some(theirs.revisions));
                }
                self.mesh.unmute(from, now);
            }
            Relevance::AlreadyApplied => self.mesh.unmute(from, now),
            Relevance::Stale => {}
            Relevance::Conflicting => {
                warn!(peer = %from, "a neighbour has applied a different revocation: launch it with this host's password");
                self.mesh.router.refuse_outdated_password(from, now);
            }
        }
    }

    /// Returns whether other hosts can take this host's objects and rings for the network's. A link is established only
    /// with equal rings.
    fn is_up_to_date(&self) -> bool {
        !self.is_rejoining() && self.mesh.router.own_links().values().any(|link| link.established)
    }

    fn snapshot(&self) -> Snapshot {
        let mut checksum = Checksum::new();
        self.objects.add_to(&mut checksum);
        // Hosts differ in which pool is their default one, and so comes first.
        let rings: BTreeSet<String> =
            self.mesh.ipam.iter().map(|pool| format!("{} {}", pool.pool(), pool.digest())).collect();
        checksum.number(rings.len() as u64);
        for ring in &rings {
            checksum.text(ring);
        }
        Snapshot { revisions: self.objects.count_confirmed(), digest: checksum.finish() }
    }

    /// Disconnects from the hosts that do not stay, forwards the revocation, and switches to its password. The order
    /// matters: see the module's description.
    fn apply(&mut self, psk: &Psk, revocation: &Revocation) {
        let router = &mut self.mesh.router;
        let now = self.now.instant;
        warn!(id = %psk.id(), gone = ?revocation.gone, "hosts were revoked, and the password of the network has changed");
        for neighbour in router.connected() {
            router.mute(neighbour, now);
        }
        if self.disconnects {
            router.keep_only(&revocation.staying, now);
        }
        router.forget_peers(&revocation.gone, now);

        if let Ok(body) = revocation.emit() {
            for neighbour in router.connected() {
                if let Err(error) = router.send_urgent(neighbour, body.clone(), now) {
                    warn!(peer = %neighbour, %error, "a neighbour was not sent the new password");
                }
            }
        }

        let removed = revocation.removed.iter().filter_map(|id| Some(PasswordId::parse(id)?.to_string()));
        let since = revocation.since.min(max_peer_timestamp(self.now.unix_seconds()));
        self.passwords.replace(removed.collect(), psk, since);
        publish(self.passwords, self.mesh, now);
    }

    /// Returns the hosts that should stay but cannot get the new password, because their key does not prove their name.
    fn unable_to_switch(&self, gone: &BTreeSet<PeerName>) -> BTreeSet<PeerName> {
        self.mesh.router.unproven().difference(gone).copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::passwords::table::tests::{id, launched, psk};

    /// Classifies a revocation that replaces the password `removed` by `new`.
    fn relevance(passwords: &PasswordTable, removed: &str, new: &str) -> Relevance {
        let revocation = Revocation {
            key: hex(psk(new).bytes()),
            since: 10,
            removed: [id(removed)].into(),
            gone: BTreeSet::new(),
            staying: BTreeSet::new(),
            snapshot: None,
        };
        revocation.relevance(&id(new), passwords)
    }

    #[test]
    fn only_a_revocation_that_removes_a_valid_password_is_new() {
        let mut passwords = launched("old");
        assert_eq!(relevance(&passwords, "old", "new"), Relevance::New);
        passwords.replace(BTreeSet::new(), &psk("new"), 10);
        assert_eq!(relevance(&passwords, "old", "new"), Relevance::AlreadyApplied);
        assert_eq!(relevance(&passwords, "old", "counter"), Relevance::Conflicting);
        assert_eq!(relevance(&passwords, "new", "newer"), Relevance::New);
        passwords.replace(BTreeSet::new(), &psk("newer"), 20);
        assert_eq!(relevance(&passwords, "old", "new"), Relevance::Stale);
    }

    #[test]
    fn a_revocation_of_release_0_5_0_is_read_whole_and_written_the_same() {
        let recorded = include_bytes!("../../../../tests/released/0.5.0/revocation.bin");
        let text = recorded.strip_prefix(&*host_message::header(REVOCATION, 0)).unwrap();
        let revocation: Revocation = serde_json::from_slice(text).unwrap();
        let id = key_from_hex(&revocation.key).unwrap().id();
        assert_eq!(id.to_string(), "bc9859f9");
        assert_eq!(revocation.emit().unwrap(), recorded);
    }
}
