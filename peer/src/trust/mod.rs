//! A network with certificates: this host's identity in it, and which other hosts it trusts.
//!
//! ```text
//!   the saved `TrustState` ───────────┐                ┌─▶ router: neighbours, messages, tunnels
//!   roster, decrees and revocations ──┴─▶ Authority ───┼─▶ gossip: seals
//!                                                      └─▶ objects: signatures
//! ```
//!
//! `roster` reads the list of hosts, and `registrar` keeps it up to date. `admin` has the commands about hosts,
//! `scopes` the namespaces that they are granted, and `keys` the commands about the network key. `conversion` moves a
//! network from a password to certificates. `invitations` is the admin's side of joining, `invitation_lifetime` says
//! when an invitation expires, and `joining` is the new host's side. `report` builds the status and the warnings.

mod admin;
mod conversion;
mod invitation_lifetime;
mod invitations;
pub(crate) mod joining;
mod keys;
mod registrar;
mod report;
mod roster;
mod scopes;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use tracing::warn;
use weft_api::trust as api;
use weft_gossip::{Entry, Kind, TrustEntry};
use weft_router::frames::macs::owners::Rights;
use weft_router::{ConnId, Identity, Psk};
use weft_trust::{Admin, Authority, Certificate, Member, Role, Signer, SigningKey, Subject};
use weft_wire::PeerName;

pub(crate) use self::conversion::ConversionContext;
pub use self::registrar::EPHEMERAL_TIMEOUT;
pub(crate) use self::registrar::Registrar;
pub(crate) use self::report::TrustReport;
use self::roster::Roster;
use crate::counted::Counted;
use crate::mesh::Mesh;
use crate::objects::Objects;
use crate::objects::signing::Signing;
use crate::objects::trust::{Decree, HostRecord, Revocation};
use crate::state::{TrustState, key_from_hex};
use crate::{Config, Failure, Now, Rule, Ticket};

/// How long an object whose signature has become invalid stays in force. That leaves gossip ample time to bring the
/// same object with a new signature.
const REPLACEMENT_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a host that is being reset keeps its connections: long enough to learn that an admin has revoked its
/// certificate, and to announce that it leaves.
const DEPARTURE_GRACE: Duration = Duration::from_secs(8);

/// A peer's keys, its view of the roster, and the other certificate state that is not saved.
#[derive(Debug)]
pub(crate) struct Trust {
    subject: Subject,
    key: SigningKey,
    /// A network key that an operator has unlocked, and the time at which it is locked again.
    unlocked: Option<(SigningKey, Instant)>,
    member: Option<Arc<Member>>,
    roster: Roster,
    /// The trusted keys, successions and departure that each other peer publishes.
    peers: Counted<BTreeMap<PeerName, TrustEntry>>,
    /// The hosts that are being reset, this one included, each with the end of its [`DEPARTURE_GRACE`].
    departures: Counted<BTreeMap<PeerName, Instant>>,
    /// The certificates that conversions offer this host, by the peer that publishes each.
    grants: BTreeMap<PeerName, Certificate>,
    /// The joining hosts that get their reply once their admission is saved, by the ticket of that write.
    applicants: BTreeMap<Ticket, Applicant>,
    /// The time since which there have been provisional objects, and a neighbour that could bring their replacements.
    awaits_replacements: Option<Instant>,
}

/// A host that has redeemed an invitation, and the reply that it is about to get.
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
            unlocked: None,
            member: None,
            roster: Roster::default(),
            peers: Counted::default(),
            departures: Counted::default(),
            grants: BTreeMap::new(),
            applicants: BTreeMap::new(),
            awaits_replacements: None,
        }
    }

    /// Returns the next time at which an unlocked key is locked or the grace period of a departure ends.
    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        self.departures.values().copied().chain(self.unlocked.as_ref().map(|(_, until)| *until)).min()
    }

    /// Locks an unlocked key and ends the grace periods of departures, if they are due. Returns whether any was due.
    pub(crate) fn expire(&mut self, now: Instant) -> bool {
        let is_due = self.poll_timeout().is_some_and(|at| at <= now);
        if is_due {
            self.unlocked.take_if(|(_, until)| *until <= now);
            self.departures.retain(|_, until| now < *until);
        }
        is_due
    }

    /// Counts the changes of other peers' trust entries and of the set of departing hosts.
    pub(crate) fn changes(&self) -> u64 {
        self.peers.changes() + self.departures.changes()
    }

    /// Sets or removes the trust entry that another peer publishes.
    pub(crate) fn set_peer(&mut self, peer: PeerName, entry: Option<TrustEntry>, now: Instant) {
        let is_leaving = entry.as_ref().is_some_and(|entry| entry.is_leaving);
        match (self.is_leaving(peer), is_leaving) {
            (false, true) => self.begin_departure(peer, now),
            // The host has left, and no backup of it may use the rest of the grace period.
            (true, false) => {
                if let Some(until) = self.departures.get_mut(&peer) {
                    *until = now;
                }
            }
            (true, true) | (false, false) => {}
        }
        if let Some(entry) = entry {
            self.peers.insert(peer, entry);
        } else if self.peers.contains_key(&peer) {
            self.peers.remove(&peer);
        }
    }

    /// Records that a host is being reset. If that is this host, its next trust entry announces it to the admins.
    pub(crate) fn begin_departure(&mut self, host: PeerName, now: Instant) {
        if self.is_enforced() && !self.is_revoked(host) {
            self.departures.entry(host).or_insert(now + DEPARTURE_GRACE);
        }
    }

    /// Returns whether another host publishes the revocation of this one.
    pub(crate) fn has_departed(&self, objects: &Objects) -> bool {
        let us = self.subject.name;
        objects.is_published_elsewhere(Kind::Revocation, &us.to_string())
            || objects.is_published_elsewhere(Kind::Decree, &Decree::revocation_id(us))
    }

    /// Returns whether hosts need a certificate to be admitted.
    pub(crate) fn is_enforced(&self) -> bool {
        self.member.as_ref().is_some_and(|member| member.is_enforced)
    }

    /// Returns the hosts that may connect and are not ephemeral; `None` in a network without a roster.
    pub(crate) fn permanent_hosts(&self) -> Option<BTreeSet<PeerName>> {
        let member = self.member.as_ref().filter(|member| member.is_enforced)?;
        let admitted = self.roster.admitted(&member.authority).map(|record| record.subject.name);
        Some(admitted.filter(|host| !self.roster.ephemeral.contains(host)).collect())
    }

    /// Returns whether this host is an admin or has an unlocked network key.
    pub(crate) fn is_admin(&self) -> bool {
        self.unlocked.is_some() || self.authority().is_ok_and(|authority| authority.is_admin(self.subject.name))
    }

    /// Returns whether another admin host is reachable.
    pub(crate) fn reaches_admin(&self, mesh: &Mesh) -> bool {
        let routes = &mesh.router.routes().control;
        self.authority().is_ok_and(|authority| authority.admins().any(|admin| routes.contains_key(&admin)))
    }

    /// Rereads the roster, and passes the trusted keys, hosts and scopes to the router, gossip and the object store.
    pub(crate) fn apply(&mut self, objects: &mut Objects, mesh: &mut Mesh, config: &Config, now: Instant) {
        let Some(state) = objects.trust.clone() else {
            return;
        };
        self.roster = Roster::read(objects);
        let authority = self.derive_authority(&state, objects, config);
        // Prefer the original certificate, which hosts with an earlier key or roster can check too.
        let is_original_valid = authority.check_chain(&state.certificate, weft_trust::assume_verified).is_ok();
        let certificate = if is_original_valid { &state.certificate } else { authority.current(&state.certificate) };
        let member = Arc::new(Member {
            key: self.key.clone(),
            certificate: certificate.clone(),
            authority,
            is_enforced: objects.get::<Decree>(Decree::CHARTER).is_some() || state.converting.is_none(),
            verify: config.verify,
        });
        let before = self.member.replace(member.clone());

        let has_invalid_signatures = objects.set_signing(Signing {
            member: member.clone(),
            admin: self.admin(&state),
            broken: config.disabled_rule,
        });
        let has_new_signers = before.as_ref().is_none_or(|before| {
            before.authority.network_keys != member.authority.network_keys
                || !before.authority.admins().eq(member.authority.admins())
        });
        if has_invalid_signatures || has_new_signers {
            mesh.repeat_objects();
        }
        if before.is_none() {
            mesh.switch_to_certificates(psks(&state), now);
        }

        let nicknames = self.roster.records.iter().map(|(host, record)| (*host, record.nickname.as_str()));
        mesh.set_roster(nicknames, self.roster.ephemeral.clone());
        let scopes = self.roster.scopes(self.subject.name, &member.authority, objects);
        let reserved = scopes::reserved_addresses(&scopes, objects);
        let checks_sources = member.is_enforced && config.mesh.mac_gossip && config.is_rule_enabled(Rule::Sources);
        let rights = Rights { is_enforced: checks_sources, unscoped: scopes.unscoped.clone(), reserved };
        mesh.set_scopes(scopes, rights, config.disabled_rule, now);

        let is_unchanged = before.is_some_and(|before| {
            before.authority == member.authority
                && before.certificate == member.certificate
                && before.is_enforced == member.is_enforced
        });
        if !is_unchanged {
            let for_router = member_for_rule(&member, Rule::Certificates, config);
            let for_gossip = member_for_rule(&member, Rule::Seals, config);
            mesh.set_member(for_router, for_gossip, now);
        }
        mesh.router.set_invitations(invitations::keys(objects));
    }

    /// Publishes the network keys that this host trusts. If `can_save` is true, also stages the key rotations that
    /// other hosts announce.
    pub(crate) fn reconcile_keys(
        &self,
        can_save: bool,
        objects: &mut Objects,
        mesh: &mut Mesh,
        config: &Config,
        now: Now,
    ) {
        if !self.is_enforced() {
            return;
        }
        let Some(state) = &objects.trust else {
            return;
        };
        let keys_differ = self.peers.values().any(|peer| peer.keys != state.network_keys);
        let entry = TrustEntry {
            keys: state.network_keys.iter().copied().take(TrustEntry::MAX_KEYS).collect(),
            successions: if keys_differ { state.successions.clone() } else { Vec::new() },
            is_leaving: self.departures.contains_key(&self.subject.name),
        };
        mesh.publish(Entry::Trust(entry), now.instant);
        if can_save {
            objects.stage(None, Vec::from_iter(self.apply_rotations(objects, config)), now);
        }
    }

    /// Drops the objects whose signatures are invalid, unless they are signed again within [`REPLACEMENT_TIMEOUT`].
    /// Call every few seconds.
    pub(crate) fn drop_void_objects(&mut self, objects: &mut Objects, mesh: &Mesh, now: Instant) {
        // The wait starts once the new key's charter has arrived, since the replacements are published with it.
        let can_wait = objects.is_confirmed(Kind::Decree, Decree::CHARTER)
            && objects.has_provisional()
            && !mesh.router.neighbours().is_empty();
        let since = self.awaits_replacements.take().unwrap_or(now);
        if !can_wait {
            return;
        }
        if now < since + REPLACEMENT_TIMEOUT {
            self.awaits_replacements = Some(since);
        } else {
            let dropped = objects.drop_void().join(", ");
            warn!(dropped, "objects without the signature of a current admin were dropped");
        }
    }

    /// Builds the trusted keys, the listed hosts and the revocations from the store.
    fn derive_authority(&self, state: &TrustState, objects: &Objects, config: &Config) -> Authority {
        let mut authority = Authority { network_keys: state.network_keys.clone(), ..Authority::default() };
        if config.is_rule_enabled(Rule::Roster) {
            authority.listed = self.roster.subjects();
        }
        for decree in objects.all::<Decree>() {
            match &*decree {
                Decree::Certificate(certificate) => {
                    authority.reissued.insert(certificate.subject.name, certificate.clone());
                }
                Decree::Revocation(revocation) if self.is_in_force(revocation, config) => {
                    authority.revoked.insert(revocation.host);
                }
                Decree::Charter | Decree::Revocation(_) => {}
            }
        }
        authority.revoked_members = objects
            .all::<Revocation>()
            .filter(|revocation| self.is_in_force(revocation, config))
            .map(|revocation| revocation.host)
            .collect();
        authority
    }

    /// Returns whether a revocation applies yet. That of a departing host waits for the end of its grace period.
    fn is_in_force(&self, revocation: &Revocation, config: &Config) -> bool {
        let is_departing = revocation.has_left && self.departures.contains_key(&revocation.host);
        config.is_rule_enabled(Rule::Revocations) && !is_departing
    }

    /// Returns this host's trust state, staged changes included. Fails unless certificates are enforced.
    fn state<'a>(&self, objects: &'a Objects) -> Result<&'a TrustState, Failure> {
        match objects.staged_trust() {
            Some(state) if self.is_enforced() => Ok(state),
            Some(_) => Err(Failure::unavailable("the network is still being converted to certificates")
                .hint("`weft admin show` on the host that started the conversion names the hosts that it waits for")),
            None => Err(no_certificates()),
        }
    }

    pub(crate) fn authority(&self) -> Result<&Authority, Failure> {
        self.member.as_ref().map(|member| &member.authority).ok_or_else(no_certificates)
    }

    pub(crate) fn is_revoked(&self, host: PeerName) -> bool {
        self.authority().is_ok_and(|authority| authority.is_revoked(host))
    }

    /// Returns whether a host's certificate was revoked because the host was reset.
    pub(crate) fn has_left(&self, host: PeerName) -> bool {
        self.roster.revocations.get(&host).is_some_and(|revocation| revocation.has_left)
    }

    /// Returns whether another host announces that it is being reset.
    fn is_leaving(&self, host: PeerName) -> bool {
        self.peers.get(&host).is_some_and(|entry| entry.is_leaving)
    }

    /// Returns the hosts that are being reset.
    fn leaving(&self) -> BTreeSet<PeerName> {
        self.departures.keys().copied().collect()
    }

    /// Returns the current certificates of this host and of the peers that publish one.
    fn certificates<'a>(&'a self, mesh: &'a Mesh) -> impl Iterator<Item = &'a Certificate> {
        self.member.iter().flat_map(move |member| {
            let shown = mesh.router.certificates().values().chain([&member.certificate]);
            shown.map(move |shown| member.authority.current(shown))
        })
    }

    /// Returns whether an admin has signed a certificate. A host on the roster may present one that fails this check.
    fn is_signed(&self, certificate: &Certificate) -> bool {
        self.member.as_ref().is_some_and(|member| member.authority.check_chain(certificate, member.verify).is_ok())
    }

    /// Returns new roster records for the hosts that are admitted by their certificates alone.
    fn unlisted_hosts(&self, mesh: &Mesh) -> Vec<HostRecord> {
        self.certificates(mesh)
            .filter(|certificate| !self.roster.records.contains_key(&certificate.subject.name))
            .filter(|certificate| self.is_signed(certificate))
            .map(|certificate| HostRecord::unlisted(certificate.subject, mesh))
            .collect()
    }

    fn describe_host(&self, host: PeerName, mesh: &Mesh) -> api::Host {
        api::Host { name: host, nickname: self.roster.display_name(host, mesh) }
    }

    /// Names the admin that has made a signature. A network key does not tell on which host it was used.
    pub(crate) fn describe_signer(&self, signer: &Signer, mesh: &Mesh) -> String {
        match signer {
            Signer::Host(certificate) => self.roster.display_name(certificate.subject.name, mesh),
            Signer::NetworkKey(key) => {
                let holders = self.roster.records.values().filter(|record| record.network_key == Some(*key));
                let holders: Vec<&str> = holders.map(|record| record.nickname.as_str()).collect();
                if holders.is_empty() {
                    "the network key".to_owned()
                } else {
                    format!("the network key of {}", holders.join(" and "))
                }
            }
        }
    }

    /// Returns the secret of a trusted network key, if this host has one unlocked or saved.
    fn signing_key(&self, state: &TrustState) -> Option<SigningKey> {
        let unlocked = self.unlocked.as_ref().map(|(key, _)| key.clone());
        unlocked.filter(|key| state.network_keys.contains(&key.public())).or_else(|| state.saved_key())
    }

    fn network_key(&self, state: &TrustState) -> Option<Admin> {
        self.signing_key(state).map(Admin::network_key)
    }

    /// Returns the highest authority that this host can sign with: the network key, or else its admin certificate.
    fn admin(&self, state: &TrustState) -> Option<Admin> {
        if let Some(key) = self.network_key(state) {
            return Some(key);
        }
        let authority = self.authority().ok()?;
        let certificate = authority.current(&state.certificate);
        let is_valid_admin = certificate.role == Role::Admin
            && !authority.revoked.contains(&self.subject.name)
            && authority.check_chain(certificate, weft_trust::assume_verified).is_ok();
        if !is_valid_admin {
            return None;
        }
        Some(Admin::host(self.key.clone(), certificate.clone()))
    }
}

/// Returns a copy of `member` that enforces nothing if the simulation has switched `rule` off.
fn member_for_rule(member: &Member, rule: Rule, config: &Config) -> Arc<Member> {
    Arc::new(Member { is_enforced: member.is_enforced && config.is_rule_enabled(rule), ..member.clone() })
}

/// Returns the name and public keys that the certificate of a host with this identity is issued for.
pub(crate) fn subject(identity: &Identity, name: PeerName) -> Subject {
    Subject { name, static_key: *identity.public(), signing_key: SigningKey::derive(identity.secret()).public() }
}

/// Returns the pre-shared keys of the network's handshakes.
pub(crate) fn psks(state: &TrustState) -> Vec<Psk> {
    state.psks.iter().filter_map(|key| key_from_hex(key)).collect()
}

fn no_certificates() -> Failure {
    Failure::missing("this network has no certificates").hint("`weft admin init` converts it")
}
