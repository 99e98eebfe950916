//! A network with certificates: who this host is in it, and what it makes of others.
//!
//! ```text
//!   the saved place in the network ─┐                ┌─▶ router: neighbours, messages, tunnels
//!   decrees and revocations ────────┴─▶ Authority ───┼─▶ gossip: seals
//!                                                    └─▶ objects: signatures
//! ```
//!
//! `admin` has the commands of admins, `conversion` the way here from a password, `invitations` the admin's side of
//! joining, and `joining` the new host's.

mod admin;
mod conversion;
mod invitations;
pub(crate) mod joining;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tracing::warn;
use weft_router::{ConnId, Identity, Psk};
use weft_trust::{Admin, Authority, Certificate, Member, Role, SigningKey, Subject};
use weft_wire::PeerName;

pub(crate) use self::conversion::{Founding, is_alone_and_open};
use crate::mesh::Mesh;
use crate::objects::Objects;
use crate::objects::signing::Signing;
use crate::objects::trust::{Decree, Revocation};
use crate::state::{TrustState, key_from_hex, unhex_key};
use crate::warning::Warning;
use crate::{Config, Failure, Rule, Ticket};

/// How long an object whose signature no longer counts stays in force, while its replacement may be on its way.
const REPLACEMENT_TIMEOUT: Duration = Duration::from_secs(30);

/// What a peer has for certificates, beside what it saves.
#[derive(Debug)]
pub(crate) struct Trust {
    subject: Subject,
    key: SigningKey,
    /// A network key that an operator has lent, and until when.
    lent: Option<(SigningKey, Instant)>,
    member: Option<Arc<Member>>,
    /// The certificate that a conversion offers this host.
    grant: Option<Certificate>,
    /// Applicants whose answers wait for the disk.
    applicants: BTreeMap<Ticket, Applicant>,
    /// Since when there are provisional objects, and a neighbour that could bring their replacements.
    awaits_replacements: Option<Instant>,
}

#[derive(Debug)]
struct Applicant {
    conn: ConnId,
    invitation: weft_trust::InvitationId,
    welcome: Vec<u8>,
}

impl Trust {
    pub(crate) fn new(identity: &Identity, name: PeerName) -> Self {
        Self {
            subject: subject(identity, name),
            key: SigningKey::derive(identity.secret()),
            lent: None,
            member: None,
            grant: None,
            applicants: BTreeMap::new(),
            awaits_replacements: None,
        }
    }

    /// What is wrong with this host's place in the network.
    pub(crate) fn warning(&self) -> Option<Warning> {
        let member = self.member.as_ref()?;
        if let Err(why) = member.authority.check(&member.certificate, weft_trust::assume) {
            return Some(Warning::InvalidCertificate { why: why.to_string() });
        }
        (!member.is_enforced).then_some(Warning::Converting)
    }

    /// When a lent key is to be forgotten.
    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        self.lent.as_ref().map(|(_, until)| *until)
    }

    /// Forgets a lent key if that is due; returns whether it was.
    pub(crate) fn expire(&mut self, now: Instant) -> bool {
        self.lent.take_if(|(_, until)| *until <= now).is_some()
    }

    /// Whether hosts need a certificate to be admitted.
    pub(crate) fn is_enforced(&self) -> bool {
        self.member.as_ref().is_some_and(|member| member.is_enforced)
    }

    /// This host's place in the network, for a command that needs certificates to be in force.
    fn state<'a>(&self, objects: &'a Objects) -> Result<&'a TrustState, Failure> {
        match objects.staged_trust() {
            Some(state) if self.is_enforced() => Ok(state),
            Some(_) => Err(Failure::unavailable("the network is still being converted to certificates")
                .hint("`weft admin show` on the host that has begun it names the hosts that it waits for")),
            None => Err(Failure::missing("this network has no certificates").hint("`weft admin init` converts it")),
        }
    }

    /// Tells router, gossip and objects whom to trust.
    pub(crate) fn apply(&mut self, objects: &mut Objects, mesh: &mut Mesh, config: &Config, now: Instant) {
        let Some(state) = objects.trust.clone() else {
            return;
        };
        let (mut authority, has_charter) = authority(&state, objects);
        if !config.keeps(Rule::Revocations) {
            (authority.revoked, authority.revoked_members) = Default::default();
        }
        let member = Arc::new(Member {
            key: self.key.clone(),
            certificate: authority.current(&state.certificate).clone(),
            authority,
            is_enforced: has_charter || state.converting.is_none(),
            verify: config.verify,
        });
        let before = self.member.replace(member.clone());
        let has_void =
            objects.set_signing(Signing { member: member.clone(), admin: self.admin(&state), broken: config.broken });
        let has_new_keys = before.as_ref().is_none_or(|it| it.authority.network_keys != state.network_keys);
        if has_void || has_new_keys {
            mesh.repeat_objects();
        }
        if before.is_none() {
            mesh.leave_passwords(psks(&state), now);
        }
        let is_same = |it: Arc<Member>| {
            (&it.authority, &it.certificate, it.is_enforced)
                == (&member.authority, &member.certificate, member.is_enforced)
        };
        if !before.is_some_and(is_same) {
            let but =
                |rule| Arc::new(Member { is_enforced: member.is_enforced && config.keeps(rule), ..(*member).clone() });
            mesh.set_member(but(Rule::Certificates), but(Rule::Seals), now);
        }
        mesh.router.set_invitations(invitations::keys(objects));
    }

    /// Drops the objects that a revoked admin has changed last, unless they were signed anew. Call every few seconds.
    pub(crate) fn drop_void_objects(&mut self, objects: &mut Objects, mesh: &Mesh, now: Instant) {
        let can_wait = self.is_enforced() && objects.has_provisional() && !mesh.router.neighbours().is_empty();
        let since = self.awaits_replacements.take().unwrap_or(now);
        if can_wait && now < since + REPLACEMENT_TIMEOUT {
            self.awaits_replacements = Some(since);
        } else if can_wait {
            let dropped = objects.drop_provisional().join(", ");
            warn!(dropped, "objects without the signature of a present admin were dropped");
        }
    }

    /// The network key, if this host has it now.
    fn network_key(&self, state: &TrustState) -> Option<Admin> {
        let saved = || Some(SigningKey::derive(&*unhex_key(state.network_key.as_ref()?)?));
        let lent = self.lent.as_ref().map(|(key, _)| key.clone());
        lent.or_else(saved).map(Admin::network_key)
    }

    /// The most that this host can sign as.
    fn admin(&self, state: &TrustState) -> Option<Admin> {
        let own = self.member.as_ref().filter(|member| member.certificate.role == Role::Admin);
        let own = own.map(|member| Admin::host(member.key.clone(), member.certificate.clone()));
        self.network_key(state).or(own)
    }
}

/// What the certificate of a host with this identity names.
pub(crate) fn subject(identity: &Identity, name: PeerName) -> Subject {
    Subject { name, static_key: *identity.public(), signing_key: SigningKey::derive(identity.secret()).public() }
}

/// The keys of the network's handshakes.
pub(crate) fn psks(state: &TrustState) -> Vec<Psk> {
    state.psks.iter().filter_map(|key| key_from_hex(key)).collect()
}

/// Builds the trusted keys and revocations from the store, and says whether it has a charter.
fn authority(state: &TrustState, objects: &Objects) -> (Authority, bool) {
    let mut authority = Authority {
        network_keys: state.network_keys.clone(),
        revoked_members: objects.all::<Revocation>().map(|it| it.host).collect(),
        ..Authority::default()
    };
    let mut has_charter = false;
    for decree in objects.all::<Decree>() {
        match &*decree {
            Decree::Charter => has_charter = true,
            Decree::Certificate(it) => drop(authority.reissued.insert(it.subject.name, it.clone())),
            Decree::Revocation(it) => drop(authority.revoked.insert(it.host)),
        }
    }
    (authority, has_charter)
}
