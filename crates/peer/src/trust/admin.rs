//! The commands of admins: they make and revoke hosts, and hold, lend and replace the network key.

use std::collections::BTreeSet;
use std::time::Duration;

use weft_api::trust as api;
use weft_trust::{Admin, Certificate, PublicKey, Role, Signer, SigningKey};
use weft_wire::PeerName;
use weft_wire::hex::hex;

use super::invitations;
use crate::commands::Outcome;
use crate::objects::Edit;
use crate::objects::signing::no_admin;
use crate::objects::trust::{Decree, Revocation};
use crate::outbox::{Enforce, Save};
use crate::state::{TrustState, unhex_key};
use crate::{Failure, Now, Peer};

/// How the secret of a network key begins in a file.
const KEY_PREFIX: &str = "weft-network-key-";
/// The longest time for which a host holds a key that it has not saved.
const MAX_LOAN: Duration = Duration::from_secs(24 * 3600);

impl Peer {
    /// How the network admits hosts.
    pub fn trust(&self, now: Now) -> api::Trust {
        let Some((state, member)) = self.objects.trust.as_ref().zip(self.trust.member.as_ref()) else {
            return api::Trust::default();
        };
        let role = match (&state.network_key, &self.trust.lent, member.certificate.role) {
            (Some(_), ..) => api::Role::KeyHolder,
            (None, Some(_), _) => api::Role::Unlocked,
            (None, None, Role::Admin) => api::Role::Admin,
            (None, None, Role::Member) => api::Role::Member,
        };
        let decreed = self.objects.all::<Decree>().filter_map(|decree| match &*decree {
            Decree::Revocation(it) => Some(it.clone()),
            Decree::Charter | Decree::Certificate(_) => None,
        });
        let mut shut_out = member.authority.all_revoked();
        let revoked = decreed.chain(self.objects.all().map(|it| Revocation::clone(&it)));
        api::Trust {
            network: Some(member.authority.fingerprint().to_string()),
            role,
            converting: !member.is_enforced,
            awaited: self.hosts(self.awaited()),
            admins: self.hosts(member.authority.admins().collect()),
            revoked: revoked
                .filter(|it| shut_out.remove(&it.host))
                .map(|it| api::Host { name: it.host, nickname: it.nickname })
                .collect(),
            invitations: invitations::list(&self.objects, now),
        }
    }

    fn hosts(&self, names: Vec<PeerName>) -> Vec<api::Host> {
        let nicknames = self.mesh.display_names(names.iter().copied());
        names.into_iter().zip(nicknames).map(|(name, nickname)| api::Host { name, nickname }).collect()
    }

    /// The certificates that count for this host and for those that it hears of.
    pub(super) fn certificates(&self) -> impl Iterator<Item = &Certificate> {
        self.trust.member.iter().flat_map(|member| {
            let shown = self.mesh.router.certificates().values().chain([&member.certificate]);
            shown.map(|shown| member.authority.current(shown))
        })
    }

    fn network_key(&self, purpose: &str) -> Result<Admin, Failure> {
        self.trust.network_key(self.trust_state()?).ok_or_else(|| {
            Failure::taken(format!("{purpose} needs the network key, which this host does not have")).hint(
                "run it on the host that has made the network, or lend this one the key: `weft admin unlock FILE`",
            )
        })
    }

    /// Makes a host an admin.
    pub fn add_admin(&mut self, host: &str, now: Now) -> Outcome<()> {
        let (key, name) = (self.network_key("making an admin")?, self.mesh.find_peer(host)?);
        let subject = self.certificates().map(|it| it.subject).find(|it| it.name == name);
        let subject = subject
            .ok_or_else(|| Failure::missing(format!("{host} is not connected")).hint("start weft there first"))?;
        let edit = self.objects.apply(&[Decree::Certificate(key.certify(subject, Role::Admin))], now)?;
        Ok(self.stage(edit, now).with(()))
    }

    /// Shuts hosts out. What they have signed as admins stays valid as far as this host knows it now.
    pub fn revoke_hosts(&mut self, hosts: &[String], now: Now) -> Outcome<api::Kept> {
        let admin = self.trust.admin(self.trust_state()?).ok_or_else(no_admin)?;
        let gone = self.mesh.hosts_to_revoke(hosts)?;
        let revocations = self.hosts(Vec::from_iter(gone.clone())).into_iter();
        let revocations = revocations.map(|host| Revocation { host: host.name, nickname: host.nickname });
        let (kept, edits) = if admin.signer().host().is_none() {
            self.revoke_by_key(&admin, &gone, revocations, now)?
        } else {
            let mut admins = self.trust.member.iter().flat_map(|member| member.authority.admins());
            if admins.any(|admin| gone.contains(&admin)) {
                self.network_key("revoking an admin")?;
            }
            (api::Kept::default(), vec![self.objects.apply(&Vec::from_iter(revocations), now)?])
        };
        // They go into one write, so they come into force together.
        edits.into_iter().for_each(|edit| self.objects.stage(None, edit, now));
        Ok(self.stage(Edit::Revisions(weft_gossip::Kind::Revocation, Vec::new()), now).with(kept))
    }

    fn revoke_by_key(
        &self,
        key: &Admin,
        gone: &BTreeSet<PeerName>,
        revocations: impl Iterator<Item = Revocation>,
        now: Now,
    ) -> Result<(api::Kept, Vec<Edit>), Failure> {
        let is_gone = |signer: &Signer| signer.host().is_some_and(|host| gone.contains(&host));
        let admitted =
            self.certificates().filter(|it| is_gone(&it.signature.signer) && !gone.contains(&it.subject.name));
        let admitted: Vec<_> = admitted.map(|it| it.subject).collect();
        let mut edits = self.objects.reissue(|signer| signer.is_some_and(is_gone))?;
        let kept = api::Kept {
            hosts: self.hosts(admitted.iter().map(|it| it.name).collect()),
            objects: edits.iter().flat_map(Edit::objects).collect(),
        };
        let certificates = admitted.into_iter().map(|it| Decree::Certificate(key.certify(it, Role::Member)));
        let decrees: Vec<_> = certificates.chain(revocations.map(Decree::Revocation)).collect();
        edits.push(self.objects.apply(&decrees, now)?);
        Ok((kept, edits))
    }

    /// The network key that this host has saved.
    pub fn export_key(&self) -> Result<api::NetworkKey, Failure> {
        let saved = self.trust_state()?.network_key.as_ref();
        let secret = saved.ok_or_else(|| {
            Failure::missing("this host does not hold the network key")
                .hint("run it on the host that has made the network")
        })?;
        Ok(api::NetworkKey { key: format!("{KEY_PREFIX}{secret}"), seconds: None })
    }

    /// Takes the network key, for a while or for good.
    pub fn unlock(&mut self, given: &api::NetworkKey, now: Now) -> Outcome<()> {
        let state = self.trust_state()?.clone();
        let secret = given.key.strip_prefix(KEY_PREFIX).and_then(unhex_key);
        let secret =
            secret.ok_or_else(|| Failure::bad("this is no network key").hint("`weft admin export` prints it"))?;
        let key = SigningKey::derive(&secret);
        if !state.network_keys.contains(&key.public()) {
            return Err(Failure::bad("this is the key of another network"));
        }
        let Some(seconds) = given.seconds else {
            return Ok(self.save_trust(TrustState { network_key: Some(hex(&*secret)), ..state }, (), now));
        };
        self.trust.lent = Some((key, now.instant + MAX_LOAN.min(Duration::from_secs(seconds))));
        self.derive_trust(now);
        Ok(self.reply(Save::No, Enforce::No).with(()))
    }

    /// Forgets a lent network key, and if asked to, the saved one.
    pub fn lock(&mut self, how: api::Lock, now: Now) -> Outcome<()> {
        let state = self.trust_state()?.clone();
        self.trust.lent = None;
        self.derive_trust(now);
        if how.saved {
            return Ok(self.save_trust(TrustState { network_key: None, ..state }, (), now));
        }
        Ok(self.reply(Save::No, Enforce::No).with(()))
    }

    /// Trusts a further network key: the one that is named, or else a new one with this random `secret`. Only root on
    /// each host can ask for that, so no admin is needed, and no member can do it for others.
    pub fn recover(&mut self, request: &api::Recover, secret: &[u8; 32], now: Now) -> Outcome<api::Recover> {
        let mut state = self.trust_state()?.clone();
        let key: PublicKey = match &request.public_key {
            Some(text) => text.parse().map_err(|_| {
                Failure::bad("this is no public key").hint("copy the whole line that `weft admin recover` has printed")
            })?,
            None if state.network_key.is_some() => {
                return Err(Failure::taken("this host holds a network key").hint("`weft admin export` prints it"));
            }
            None => {
                state.network_key = Some(hex(secret));
                SigningKey::derive(secret).public()
            }
        };
        state.network_keys.insert(key);
        Ok(self.save_trust(state, api::Recover { public_key: Some(key.to_string()) }, now))
    }

    fn save_trust<T>(&mut self, state: TrustState, value: T, now: Now) -> crate::Pending<T> {
        self.stage(Edit::Trust(state.into()), now).with(value)
    }
}
