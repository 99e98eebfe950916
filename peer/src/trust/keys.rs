//! The network key: how a host holds it, and how it is replaced.
//!
//! ```text
//!   the host that replaces it                     each other host
//!   saves the new key, and all objects
//!   signed anew with it
//!   rotation: publishes a succession ───────────▶ trusts the new key alone
//!   recovery: prints a line for root ───────────▶ the same
//!                                                 keeps its objects in force until their replacements have come
//! ```
//!
//! No connection ends on the way, since the roster admits its hosts whichever key has signed their certificates.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use weft_api::{roster, trust as api};
use weft_gossip::{Kind, TrustEntry};
use weft_trust::{Admin, PublicKey, Role, SigningKey, Succession};
use weft_wire::PeerName;
use weft_wire::hex::hex;

use super::Trust;
use crate::mesh::Mesh;
use crate::objects::trust::{Decree, HostRecord, Revocation};
use crate::objects::{Edit, Objects};
use crate::state::{TrustState, unhex_key};
use crate::{Config, Failure, Now, Rule};

const KEY_PREFIX: &str = api::NetworkKey::PREFIX;
/// The longest time for which a network key stays unlocked, so that a key that nobody locks is gone after a day.
const MAX_KEY_UNLOCK_DURATION: Duration = Duration::from_secs(24 * 3600);
/// How many revocations are kept when the network key is replaced: a quarter of the set's capacity. Older ones become
/// tombstones, which can be evicted; the latest stay so that they can be lifted.
const REVOCATIONS_KEPT_AT_ROTATION: usize = 1024;

impl Trust {
    /// Returns the network key that this host has saved.
    pub(crate) fn export_key(&self, objects: &Objects) -> Result<api::NetworkKey, Failure> {
        let saved = self.state(objects)?.network_key.as_ref();
        let secret = saved.ok_or_else(|| {
            Failure::missing("this host does not hold the network key").hint("`weft host list` shows which host does")
        })?;
        Ok(api::NetworkKey { key: format!("{KEY_PREFIX}{secret}"), seconds: None })
    }

    /// Unlocks the network key for the requested time. Without a time, returns the edit that saves the key.
    pub(crate) fn unlock(
        &mut self,
        given: &api::NetworkKey,
        objects: &Objects,
        now: Now,
    ) -> Result<Vec<Edit>, Failure> {
        let state = self.state(objects)?.clone();
        let secret = given.key.split_once(KEY_PREFIX).and_then(|(_, rest)| unhex_key(rest.get(..64)?));
        let Some(secret) = secret else {
            return Err(Failure::bad(format!(
                "this is not a network key, which is {KEY_PREFIX} followed by 64 digits"
            ))
            .hint("`weft admin export` prints it"));
        };
        let key = SigningKey::derive(&secret);
        if !state.network_keys.contains(&key.public()) {
            return Err(Failure::bad("this is the key of another network, or one that was replaced"));
        }

        if let Some(seconds) = given.seconds {
            self.unlocked = Some((key, now.instant + MAX_KEY_UNLOCK_DURATION.min(Duration::from_secs(seconds))));
            return Ok(Vec::new());
        }
        ensure_permanent(&state)?;
        if state.saved_key().is_some_and(|saved| saved.public() != key.public()) {
            return Err(Failure::taken("this host holds another key of this network, which would be lost")
                .hint("`weft admin export --remove >FILE` moves that one into a file"));
        }
        Ok(vec![Edit::Trust(TrustState { network_key: Some(hex(&*secret)), ..state }.into())])
    }

    /// Forgets an unlocked network key. If asked to, returns the edit that removes the saved one.
    /// The flag is true if a key was unlocked.
    pub(crate) fn lock(&mut self, how: api::Lock, objects: &Objects) -> Result<(bool, Vec<Edit>), Failure> {
        let mut state = self.state(objects)?.clone();
        let was_unlocked = self.unlocked.take().is_some();
        if how.saved {
            state.network_key = None;
        }
        Ok((was_unlocked, vec![Edit::Trust(state.into())]))
    }

    /// Returns the edit that trusts a further network key: the one in the request, or else a new one with this random
    /// `secret`. Only root on each host can ask for that, so no admin is needed, and no member can do it for others.
    pub(crate) fn recover(
        &self,
        request: &api::Recover,
        secret: &[u8; 32],
        objects: &Objects,
    ) -> Result<(Edit, api::Recover), Failure> {
        let mut state = self.state(objects)?.clone();
        let key = match (&request.public_key, state.saved_key()) {
            (Some(text), _) => parse_public_key(text)?,
            // The command is repeated.
            (None, Some(saved)) if state.network_keys.len() > 1 => saved.public(),
            (None, Some(_)) => {
                return Err(Failure::taken("this host holds a network key")
                    .hint("`weft admin export` prints it; if it was stolen, run `weft admin recover --replace`"));
            }
            (None, None) => {
                ensure_permanent(&state)?;
                state.network_key = Some(hex(secret));
                SigningKey::derive(secret).public()
            }
        };

        let mut keys = state.network_keys.clone();
        keys.insert(key);
        if keys.len() > TrustEntry::MAX_KEYS {
            return Err(Failure::taken("this host trusts as many network keys as it can").hint("add --replace"));
        }
        state.set_keys(keys);
        Ok((Edit::Trust(state.into()), api::Recover { public_key: Some(key.to_string()) }))
    }

    /// Returns the edits that replace all network keys by a single one. A new key is derived from the random `secret`.
    pub(crate) fn replace_keys(
        &self,
        request: &roster::ReplaceKey,
        secret: &[u8; 32],
        objects: &Objects,
        mesh: &Mesh,
        now: Now,
    ) -> Result<(Vec<Edit>, roster::ReplacedKey), Failure> {
        let mut state = self.state(objects)?.clone();
        if objects.trust.as_ref() != Some(&state) {
            return Err(Failure::unavailable("another change of the network key is being saved").hint("try again"));
        }

        let key = SigningKey::derive(secret);
        match request {
            roster::ReplaceKey::Rotate => {
                let old = self.ensure_rotatable(&state, objects, mesh)?;
                record_succession(&mut state, Succession::new(&old, key.public()));
            }
            roster::ReplaceKey::Recover => match state.saved_key() {
                // The command is repeated while other hosts do not trust the new key yet.
                Some(saved) if self.is_recovering(&state, mesh) => {
                    return Ok((Vec::new(), roster::ReplacedKey::new(saved.public().to_string())));
                }
                Some(_) | None => state.successions.clear(),
            },
            roster::ReplaceKey::Trust(text) => {
                let named = parse_public_key(text)?;
                if state.network_keys != [named].into() {
                    state.successions.clear();
                    state.set_keys([named].into());
                }
                return Ok((vec![Edit::Trust(state.into())], roster::ReplacedKey::new(named.to_string())));
            }
        }

        ensure_permanent(&state)?;
        state.set_keys([key.public()].into());
        state.network_key = Some(hex(secret));
        let mut edits = self.sign_all(&key, objects, mesh, now)?;
        let mut replaced = roster::ReplacedKey::new(key.public().to_string());
        replaced.objects = edits.iter().flat_map(Edit::objects).collect();
        edits.push(Edit::Trust(state.into()));
        Ok((edits, replaced))
    }

    /// Returns the edit that applies the key rotations that other hosts announce, if there are any.
    pub(super) fn apply_rotations(&self, objects: &Objects, config: &Config) -> Option<Edit> {
        if !config.is_rule_enabled(Rule::Successions) {
            return None;
        }
        let before = self.state(objects).ok()?;
        let mut state = before.clone();
        for succession in self.peers.values().flat_map(|peer| &peer.successions) {
            if let Some(successor) = succession.successor_of(&state.network_keys, config.verify) {
                record_succession(&mut state, *succession);
                state.set_keys([successor].into());
            }
        }
        if state.network_keys == before.network_keys {
            return None;
        }
        Some(Edit::Trust(state.into()))
    }

    /// Returns the reachable hosts whose trusted network keys differ from `keys`, each with the keys that it trusts.
    pub(super) fn with_other_keys<'a>(
        &'a self,
        keys: &'a BTreeSet<PublicKey>,
        mesh: &'a Mesh,
    ) -> impl Iterator<Item = (PeerName, &'a BTreeSet<PublicKey>)> {
        let routes = &mesh.router.routes().control;
        self.peers
            .iter()
            .map(|(host, entry)| (*host, &entry.keys))
            .filter(move |(host, theirs)| *theirs != keys && routes.contains_key(host))
    }

    /// Returns the current network key. Fails if a rotation would lock any host out.
    fn ensure_rotatable(&self, state: &TrustState, objects: &Objects, mesh: &Mesh) -> Result<SigningKey, Failure> {
        let old = self.signing_key(state).ok_or_else(|| super::admin::no_network_key("a rotation"))?;

        let without_key =
            self.with_other_keys(&state.network_keys, mesh).filter(|(_, keys)| !keys.contains(&old.public()));
        let behind = mesh.display_names(without_key.map(|(host, _)| host));
        if !behind.is_empty() {
            return Err(Failure::taken(format!("these hosts do not trust the current key: {}", behind.join(", ")))
                .hint("`weft check` says what to do there"));
        }

        let mut unlisted = mesh.other_hosts();
        unlisted.retain(|host| !self.roster.records.contains_key(host) && !self.roster.revocations.contains_key(host));
        if !unlisted.is_empty() {
            let hosts = mesh.display_names(unlisted.into_iter()).join(", ");
            return Err(Failure::taken(format!(
                "the roster does not list these hosts yet, so they could no longer connect: {hosts}"
            ))
            .hint("start each of them once, or run `weft host remove` for those that are gone"));
        }

        if !objects.is_confirmed(Kind::Decree, Decree::CHARTER) {
            return Err(Failure::unavailable(
                "this host has not yet received the objects that the current key has signed",
            )
            .hint("connect it to the other hosts, and try again"));
        }
        Ok(old)
    }

    /// Returns whether this host's only network key comes from a recovery that some reachable host has not applied yet.
    fn is_recovering(&self, state: &TrustState, mesh: &Mesh) -> bool {
        let was_recovered = state.network_keys.len() == 1 && state.successions.is_empty();
        was_recovered && !state.former_names.is_empty() && self.with_other_keys(&state.network_keys, mesh).count() > 0
    }

    /// Returns the edits that sign all objects with a new network key, and record this host as an admin that holds it.
    fn sign_all(&self, key: &SigningKey, objects: &Objects, mesh: &Mesh, now: Now) -> Result<Vec<Edit>, Failure> {
        let admin = Admin::network_key(key.clone());
        let us = self.subject;
        let mut decrees = vec![Decree::Charter, Decree::Certificate(admin.certify(us, Role::Admin))];
        for decree in objects.all_staged::<Decree>() {
            match &*decree {
                Decree::Certificate(old) if old.subject.name != us.name => {
                    decrees.push(Decree::Certificate(admin.certify(old.subject, old.role)));
                }
                Decree::Charter | Decree::Certificate(_) | Decree::Revocation(_) => {}
            }
        }

        let mut records = self.unlisted_hosts(mesh);
        records.retain(|record| record.subject != us);
        let own = self.roster.records.get(&us.name).cloned().unwrap_or_else(|| HostRecord::unlisted(us, mesh));
        records.push(HostRecord { network_key: Some(key.public()), ..own });
        let changes = [objects.revise(&decrees, now.unix_seconds())?, objects.revise(&records, now.unix_seconds())?];

        let forgotten = self.forgettable_hosts(objects);
        Ok(objects.sign_all(&admin, &changes, |kind, id| is_removed_with_old_key(kind, id, &forgotten, us.name), now))
    }

    /// Returns the names of the hosts that were revoked long ago, and that nothing admits once their records and the
    /// old key are gone.
    fn forgettable_hosts(&self, objects: &Objects) -> BTreeSet<String> {
        let mut revocations: Vec<_> = objects.all_with_timestamps::<Revocation>().collect();
        revocations.sort_by_key(|(_, since)| Reverse(*since));
        revocations
            .into_iter()
            .skip(REVOCATIONS_KEPT_AT_ROTATION)
            .map(|(revocation, _)| revocation.host)
            .filter(|host| *host != self.subject.name)
            .filter(|host| !self.authority().is_ok_and(|authority| authority.reissued.contains_key(host)))
            .map(|host| host.to_string())
            .collect()
    }
}

/// Returns whether an object is removed when the network key is replaced. That holds for the records and revocations of
/// the `forgotten` hosts, and for a revocation of this host, which a thief of the old key may have signed.
fn is_removed_with_old_key(kind: Kind, id: &str, forgotten: &BTreeSet<String>, us: PeerName) -> bool {
    match kind {
        Kind::Host => forgotten.contains(id),
        Kind::Revocation => forgotten.contains(id) || id == us.to_string(),
        Kind::Decree => id == Decree::revocation_id(us),
        Kind::Policy | Kind::Gateway | Kind::Service | Kind::Invitation | Kind::Ephemeral | Kind::OutsideName => false,
    }
}

fn record_succession(state: &mut TrustState, succession: Succession) {
    if state.successions.len() >= Succession::MAX {
        state.successions.remove(0);
    }
    state.successions.push(succession);
}

fn parse_public_key(text: &str) -> Result<PublicKey, Failure> {
    text.parse().map_err(|_| {
        Failure::bad("this is not a public key").hint("copy the whole line that `weft admin recover` has printed")
    })
}

fn ensure_permanent(state: &TrustState) -> Result<(), Failure> {
    if state.is_ephemeral() {
        return Err(Failure::taken("this host is ephemeral, so the network key would vanish with it")
            .hint("run the command on a permanent host"));
    }
    Ok(())
}
