//! Revocation: permanently excludes a host that knows the password, by giving all others a new one at once.
//!
//! ```text
//!   weft revoke host3 ──▶ host1: ends connections with all but those that stay, takes the new password
//!                           └──▶ host2, a neighbour that stays: the same, and tells its neighbours …
//! ```
//!
//! Gossip cannot carry the new password at first: a host that has not heard of the revocation would pass it to the
//! revoked host, or to one that it impersonates. So each host first disconnects from all peers not listed as staying,
//! then notifies its remaining neighbours, and only then publishes the password as any other. A
//! connection delivers in order, so a host learns of the revocation before gossip brings it the password.
//!
//! Until a neighbour has passed the revocation on, it may still listen to the revoked host, so it is muted. If its
//! objects or rings differ from the creator's when the revocation reaches it, it [rejoins](rejoin).
//!
//! Invariant: the new password is sent only to hosts that were reachable from its creator and are not revoked.

mod rejoin;
mod standing;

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
use crate::host_message::{REVOCATION, header, is_understood_by};
use crate::mesh::Mesh;
use crate::objects::Objects;
use crate::outbox::Outbox;
use crate::passwords::publish;
use crate::passwords::table::PasswordTable;
use crate::state::key_from_hex;
use crate::time::horizon;
use crate::{Failure, Now};

/// How long a revocation can be under way: three times as long as a silent connection lasts.
const MAX_DELAY: Duration = Duration::from_secs(60);

/// The revocation message between hosts.
#[derive(Serialize, Deserialize)]
struct Revocation {
    /// The key of the new password, hex.
    key: String,
    /// Unix seconds.
    since: u64,
    /// The ids of the passwords that are no longer valid.
    removed: BTreeSet<String>,
    gone: BTreeSet<PeerName>,
    staying: BTreeSet<PeerName>,
    /// What the creator had; release 0.2.0 neither writes it nor passes it on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    snapshot: Option<Snapshot>,
}

/// A host's objects and address rings, in short.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Snapshot {
    /// How many revisions of objects it has.
    revisions: usize,
    /// A checksum of them and of the rings.
    digest: u64,
}

/// What a revocation from a neighbour means to this host.
#[derive(Debug, PartialEq, Eq)]
enum Meaning {
    /// It ends a password that is valid here.
    News,
    /// The neighbour has followed the one that this host has.
    Echo,
    /// The neighbour has followed an earlier one, and has yet to get the last.
    Stale,
    /// The neighbour has followed another, such as one by the revoked host.
    Rival,
}

impl Revocation {
    /// `id` is that of its password.
    fn meaning(&self, id: &str, passwords: &PasswordTable) -> Meaning {
        if passwords.is_live(id) {
            Meaning::Echo
        } else if passwords.knows(id) {
            Meaning::Stale
        } else if self.removed.iter().any(|id| passwords.is_live(id)) {
            Meaning::News
        } else {
            Meaning::Rival
        }
    }

    fn emit(&self) -> serde_json::Result<Vec<u8>> {
        Ok([header(REVOCATION, 0), serde_json::to_vec(self)?].concat())
    }
}

/// The parts of a peer that a revocation acts on, borrowed for one step.
pub(crate) struct Membership<'a> {
    pub(super) mesh: &'a mut Mesh,
    pub(super) objects: &'a mut Objects,
    pub(super) outbox: &'a mut Outbox,
    pub(super) passwords: &'a mut Counted<PasswordTable>,
    pub(super) rejoining: &'a mut Rejoining,
    /// Whether [`crate::Rule::DisconnectFirst`] holds.
    pub(super) disconnects: bool,
    pub(super) now: Now,
}

impl Membership<'_> {
    /// Revokes hosts by name or nickname, and switches all others to this password.
    pub(crate) fn revoke(&mut self, hosts: &[String], psk: &Psk, force: bool) -> Result<api::Revoked, Failure> {
        let us = self.mesh.name();
        let gone = self.mesh.hosts_to_revoke(hosts)?;
        let id = psk.id().to_string();
        if self.passwords.knows(&id) {
            return Err(Failure::taken("this password is known already")
                .hint("take another one, or none: then a new one is made"));
        }
        let left_out = self.cannot_follow(&gone);
        if !force && !left_out.is_empty() {
            let error = format!(
                "these hosts would be left out, too, for their weft is too old or has a --name of its own: {}",
                self.mesh.display_names(left_out.into_iter()).join(", ")
            );
            return Err(Failure::taken(error).hint(
                "upgrade them, or launch them without --name; with --force they are out until they are launched with the new password",
            ));
        }
        let mut staying = self.mesh.reachable();
        staying.retain(|peer| !gone.contains(peer) && !left_out.contains(peer));
        staying.insert(us);
        let revoked = api::Revoked { id, hosts: staying.len() };
        let revocation = Revocation {
            key: hex(psk.bytes()),
            since: self.now.unix_seconds(),
            removed: self.passwords.live().cloned().collect(),
            gone,
            staying,
            snapshot: self.is_up_to_date().then(|| self.snapshot()),
        };
        self.follow(psk, &revocation);
        Ok(revoked)
    }

    /// Handles a revocation from another host.
    pub(crate) fn handle_revocation(&mut self, from: PeerName, text: &[u8]) {
        let revocation = match serde_json::from_slice::<Revocation>(text) {
            Ok(revocation) => revocation,
            Err(error) => return debug!(peer = %from, %error, "malformed revocation message"),
        };
        let Some(psk) = key_from_hex(&revocation.key) else {
            return debug!(peer = %from, "a revocation has an invalid password key");
        };
        let now = self.now.instant;
        match revocation.meaning(&psk.id().to_string(), self.passwords) {
            Meaning::News => {
                let has_changed = self.rejoining.last_change.is_some_and(|at| self.now.since(at) < MAX_DELAY);
                let differing = revocation.snapshot.filter(|theirs| has_changed && *theirs != self.snapshot());
                self.follow(&psk, &revocation);
                if let Some(theirs) = differing {
                    self.rejoin(Some(theirs.revisions));
                }
                self.mesh.unmute(from, now);
            }
            Meaning::Echo => self.mesh.unmute(from, now),
            Meaning::Stale => {}
            Meaning::Rival => {
                warn!(peer = %from, "a neighbour has followed another revocation: launch it with this host's password");
                self.mesh.router.dismiss(from, now);
            }
        }
    }

    /// Whether others can take this host's objects and rings for the network's. A link is established only with equal rings.
    fn is_up_to_date(&self) -> bool {
        !self.is_rejoining() && self.mesh.router.own_links().values().any(|link| link.established)
    }

    fn snapshot(&self) -> Snapshot {
        let mut checksum = Checksum::new();
        self.objects.add_to(&mut checksum);
        // Hosts differ in which pool is their default one, and so comes first.
        let rings = self.mesh.ipam.iter().map(|pool| format!("{} {}", pool.pool(), pool.digest()));
        let rings: BTreeSet<String> = rings.collect();
        checksum.number(rings.len() as u64);
        for ring in &rings {
            checksum.text(ring);
        }
        Snapshot { revisions: self.objects.count_confirmed(), digest: checksum.finish() }
    }

    /// The order matters: see the module's description.
    fn follow(&mut self, psk: &Psk, revocation: &Revocation) {
        let (router, now) = (&mut self.mesh.router, self.now.instant);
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
        let since = revocation.since.min(horizon(self.now.unix_seconds()));
        self.passwords.replace(removed.collect(), psk, since);
        publish(self.passwords, self.mesh, now);
    }

    /// Reachable hosts that should stay but could not be notified or told apart.
    fn cannot_follow(&self, gone: &BTreeSet<PeerName>) -> BTreeSet<PeerName> {
        let info = self.mesh.links().info();
        let is_old = |peer: &PeerName| info.get(peer).is_some_and(|info| !is_understood_by(&info.version));
        let old = self.mesh.reachable().into_iter().filter(is_old);
        old.chain(self.mesh.router.unproven()).filter(|peer| !gone.contains(peer)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::passwords::table::tests::{id, launched, psk};

    #[test]
    fn only_a_revocation_that_ends_a_valid_password_is_followed() {
        let meaning = |passwords: &PasswordTable, ended: &str, new: &str| {
            let revocation = Revocation {
                key: hex(psk(new).bytes()),
                since: 10,
                removed: [id(ended)].into(),
                gone: BTreeSet::new(),
                staying: BTreeSet::new(),
                snapshot: None,
            };
            revocation.meaning(&id(new), passwords)
        };
        let mut passwords = launched("old");
        assert_eq!(meaning(&passwords, "old", "new"), Meaning::News);
        passwords.replace(BTreeSet::new(), &psk("new"), 10);
        assert_eq!(meaning(&passwords, "old", "new"), Meaning::Echo);
        assert_eq!(meaning(&passwords, "old", "counter"), Meaning::Rival);
        assert_eq!(meaning(&passwords, "new", "newer"), Meaning::News);
        passwords.replace(BTreeSet::new(), &psk("newer"), 20);
        assert_eq!(meaning(&passwords, "old", "new"), Meaning::Stale);
    }

    #[test]
    fn a_revocation_of_release_0_2_0_is_read_whole_and_written_the_same() {
        let recorded = include_bytes!("../../released/revocation-0.2.0.bin");
        let text = recorded.strip_prefix(&*header(REVOCATION, 0)).unwrap();
        let revocation: Revocation = serde_json::from_slice(text).unwrap();
        let id = key_from_hex(&revocation.key).unwrap().id();
        assert_eq!(id.to_string(), "bc9859f9");
        assert_eq!(revocation.emit().unwrap(), recorded);
    }
}
