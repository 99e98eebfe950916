//! The commands of admins: they make and revoke hosts, and hold, lend and replace the network key.

use std::collections::BTreeSet;
use std::time::Duration;

use weft_api::trust as api;
use weft_trust::{Admin, Certificate, PublicKey, Role, Signer, SigningKey};
use weft_wire::PeerName;
use weft_wire::hex::hex;

use super::{Trust, conversion, invitations};
use crate::mesh::Mesh;
use crate::objects::signing::no_admin;
use crate::objects::trust::{Decree, Revocation};
use crate::objects::{Edit, Objects};
use crate::state::{TrustState, unhex_key};
use crate::{Failure, Now};

/// How the secret of a network key begins in a file.
const KEY_PREFIX: &str = "weft-network-key-";
/// The longest time for which a host holds a key that it has not saved.
const MAX_LOAN: Duration = Duration::from_secs(24 * 3600);

impl Trust {
    /// How the network admits hosts.
    pub(crate) fn describe(&self, objects: &Objects, mesh: &Mesh, now: Now) -> api::Trust {
        let Some((state, member)) = objects.trust.as_ref().zip(self.member.as_ref()) else {
            return api::Trust::default();
        };
        let role = match (&state.network_key, &self.lent, member.certificate.role) {
            (Some(_), ..) => api::Role::KeyHolder,
            (None, Some(_), _) => api::Role::Unlocked,
            (None, None, Role::Admin) => api::Role::Admin,
            (None, None, Role::Member) => api::Role::Member,
        };
        let decreed = objects.all::<Decree>().filter_map(|decree| match &*decree {
            Decree::Revocation(it) => Some(it.clone()),
            Decree::Charter | Decree::Certificate(_) => None,
        });
        let mut shut_out = member.authority.all_revoked();
        let revoked = decreed.chain(objects.all().map(|it| Revocation::clone(&it)));
        api::Trust {
            network: Some(member.authority.fingerprint().to_string()),
            role,
            converting: !member.is_enforced,
            awaited: describe_hosts(mesh, conversion::awaited(objects, mesh)),
            admins: describe_hosts(mesh, member.authority.admins().collect()),
            revoked: revoked
                .filter(|it| shut_out.remove(&it.host))
                .map(|it| api::Host { name: it.host, nickname: it.nickname })
                .collect(),
            invitations: invitations::list(objects, now),
        }
    }

    /// The certificates that count for this host and for those that it hears of.
    pub(super) fn certificates<'a>(&'a self, mesh: &'a Mesh) -> impl Iterator<Item = &'a Certificate> {
        self.member.iter().flat_map(move |member| {
            let shown = mesh.router.certificates().values().chain([&member.certificate]);
            shown.map(move |shown| member.authority.current(shown))
        })
    }

    fn require_network_key(&self, purpose: &str, objects: &Objects) -> Result<Admin, Failure> {
        self.network_key(self.state(objects)?).ok_or_else(|| {
            Failure::taken(format!("{purpose} needs the network key, which this host does not have")).hint(
                "run it on the host that has made the network, or lend this one the key: `weft admin unlock FILE`",
            )
        })
    }

    /// The edit that makes a host an admin.
    pub(crate) fn add_admin(&self, host: &str, objects: &Objects, mesh: &Mesh, now: Now) -> Result<Edit, Failure> {
        let (key, name) = (self.require_network_key("making an admin", objects)?, mesh.find_peer(host)?);
        let subject = self.certificates(mesh).map(|it| it.subject).find(|it| it.name == name);
        let subject = subject
            .ok_or_else(|| Failure::missing(format!("{host} is not connected")).hint("start weft there first"))?;
        objects.apply(&[Decree::Certificate(key.certify(subject, Role::Admin))], now)
    }

    /// The edits that revoke hosts. What they have signed as admins stays valid as far as this host knows it now.
    pub(crate) fn revoke_hosts(
        &self,
        hosts: &[String],
        objects: &Objects,
        mesh: &Mesh,
        now: Now,
    ) -> Result<(api::Kept, Vec<Edit>), Failure> {
        let admin = self.admin(self.state(objects)?).ok_or_else(no_admin)?;
        let gone = mesh.hosts_to_revoke(hosts)?;
        let revocations = describe_hosts(mesh, Vec::from_iter(gone.clone())).into_iter();
        let revocations = revocations.map(|host| Revocation { host: host.name, nickname: host.nickname });
        if admin.signer().host().is_none() {
            return self.revoke_by_key(&admin, &gone, revocations, objects, mesh, now);
        }
        let mut admins = self.member.iter().flat_map(|member| member.authority.admins());
        if admins.any(|admin| gone.contains(&admin)) {
            self.require_network_key("revoking an admin", objects)?;
        }
        Ok((api::Kept::default(), vec![objects.apply(&Vec::from_iter(revocations), now)?]))
    }

    fn revoke_by_key(
        &self,
        key: &Admin,
        gone: &BTreeSet<PeerName>,
        revocations: impl Iterator<Item = Revocation>,
        objects: &Objects,
        mesh: &Mesh,
        now: Now,
    ) -> Result<(api::Kept, Vec<Edit>), Failure> {
        let is_gone = |signer: &Signer| signer.host().is_some_and(|host| gone.contains(&host));
        let admitted =
            self.certificates(mesh).filter(|it| is_gone(&it.signature.signer) && !gone.contains(&it.subject.name));
        let admitted: Vec<_> = admitted.map(|it| it.subject).collect();
        let mut edits = objects.reissue(|signer| signer.is_some_and(is_gone))?;
        let kept = api::Kept {
            hosts: describe_hosts(mesh, admitted.iter().map(|it| it.name).collect()),
            objects: edits.iter().flat_map(Edit::objects).collect(),
        };
        let certificates = admitted.into_iter().map(|it| Decree::Certificate(key.certify(it, Role::Member)));
        let decrees: Vec<_> = certificates.chain(revocations.map(Decree::Revocation)).collect();
        edits.push(objects.apply(&decrees, now)?);
        Ok((kept, edits))
    }

    /// The network key that this host has saved.
    pub(crate) fn export_key(&self, objects: &Objects) -> Result<api::NetworkKey, Failure> {
        let saved = self.state(objects)?.network_key.as_ref();
        let secret = saved.ok_or_else(|| {
            Failure::missing("this host does not hold the network key")
                .hint("run it on the host that has made the network")
        })?;
        Ok(api::NetworkKey { key: format!("{KEY_PREFIX}{secret}"), seconds: None })
    }

    /// Takes the network key for a while, or returns the edit that saves it.
    pub(crate) fn unlock(
        &mut self,
        given: &api::NetworkKey,
        objects: &Objects,
        now: Now,
    ) -> Result<Option<Edit>, Failure> {
        let state = self.state(objects)?.clone();
        let secret = given.key.strip_prefix(KEY_PREFIX).and_then(unhex_key);
        let secret =
            secret.ok_or_else(|| Failure::bad("this is no network key").hint("`weft admin export` prints it"))?;
        let key = SigningKey::derive(&secret);
        if !state.network_keys.contains(&key.public()) {
            return Err(Failure::bad("this is the key of another network"));
        }
        let Some(seconds) = given.seconds else {
            return Ok(Some(Edit::Trust(TrustState { network_key: Some(hex(&*secret)), ..state }.into())));
        };
        self.lent = Some((key, now.instant + MAX_LOAN.min(Duration::from_secs(seconds))));
        Ok(None)
    }

    /// Forgets an unlocked network key. If asked to, returns the edit that removes the saved one.
    pub(crate) fn lock(&mut self, how: api::Lock, objects: &Objects) -> Result<Option<Edit>, Failure> {
        let state = self.state(objects)?.clone();
        self.lent = None;
        Ok(how.saved.then(|| Edit::Trust(TrustState { network_key: None, ..state }.into())))
    }

    /// The edit that trusts a further network key: the one that is named, or else a new one with this random `secret`. Only root on
    /// each host can ask for that, so no admin is needed, and no member can do it for others.
    pub(crate) fn recover(
        &self,
        request: &api::Recover,
        secret: &[u8; 32],
        objects: &Objects,
    ) -> Result<(Edit, api::Recover), Failure> {
        let mut state = self.state(objects)?.clone();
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
        Ok((Edit::Trust(state.into()), api::Recover { public_key: Some(key.to_string()) }))
    }
}

fn describe_hosts(mesh: &Mesh, names: Vec<PeerName>) -> Vec<api::Host> {
    let nicknames = mesh.display_names(names.iter().copied());
    names.into_iter().zip(nicknames).map(|(name, nickname)| api::Host { name, nickname }).collect()
}
