//! A network with certificates: who this host is in it, and what it makes of others.
//!
//! ```text
//!   the saved place in the network ───┐                ┌─▶ router: neighbours, messages, tunnels
//!   roster, decrees and revocations ──┴─▶ Authority ───┼─▶ gossip: seals
//!                                                      └─▶ objects: signatures
//! ```
//!
//! `roster` reads the list of hosts, and `registrar` keeps it true. `admin` has the commands about hosts, `scopes` what
//! they are granted, and `keys` the commands about the network key. `conversion` is the way here from a password, `invitations` the admin's side of joining, and
//! `joining` the new host's. `report` tells the operator.

mod admin;
mod conversion;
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
use weft_trust::{Admin, Authority, Certificate, Member, Role, SigningKey, Subject};
use weft_wire::PeerName;

pub(crate) use self::conversion::{Founding, is_alone_and_open};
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

/// How long an object whose signature no longer counts stays in force, while its replacement may be on its way.
const REPLACEMENT_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a host that is being reset keeps its connections, to hear that its certificate has ended and say farewell.
const DEPARTURE_GRACE: Duration = Duration::from_secs(8);

/// What a peer has for certificates, beside what it saves.
#[derive(Debug)]
pub(crate) struct Trust {
    subject: Subject,
    key: SigningKey,
    /// A network key that an operator has unlocked, and until when.
    unlocked: Option<(SigningKey, Instant)>,
    member: Option<Arc<Member>>,
    roster: Roster,
    /// What other peers publish of their trust.
    peers: Counted<BTreeMap<PeerName, TrustEntry>>,
    /// The hosts that are being reset, this one included, each with the end of its grace.
    departures: Counted<BTreeMap<PeerName, Instant>>,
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
            unlocked: None,
            member: None,
            roster: Roster::default(),
            peers: Counted::default(),
            departures: Counted::default(),
            grant: None,
            applicants: BTreeMap::new(),
            awaits_replacements: None,
        }
    }

    /// When an unlocked key is to be forgotten, or the grace of a departure ends.
    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        self.departures.values().copied().chain(self.unlocked.as_ref().map(|(_, until)| *until)).min()
    }

    /// Ends what [`Self::poll_timeout`] is about, if that is due; returns whether it was.
    pub(crate) fn expire(&mut self, now: Instant) -> bool {
        let is_due = self.poll_timeout().is_some_and(|at| at <= now);
        if is_due {
            self.unlocked.take_if(|(_, until)| *until <= now);
            self.departures.retain(|_, until| now < *until);
        }
        is_due
    }

    /// Counts the changes of what other peers publish, and of who is leaving.
    pub(crate) fn changes(&self) -> u64 {
        self.peers.changes() + self.departures.changes()
    }

    /// A peer publishes this about its trust, or nothing any more.
    pub(crate) fn set_peer(&mut self, peer: PeerName, entry: Option<TrustEntry>, now: Instant) {
        let is_leaving = entry.as_ref().is_some_and(|entry| entry.is_leaving);
        match (self.is_leaving(peer), is_leaving) {
            (false, true) => self.begin_departure(peer, now),
            // It has said farewell, and no backup of it may use the rest of the grace.
            (true, false) => drop(self.departures.entry(peer).and_modify(|until| *until = now)),
            (true, true) | (false, false) => {}
        }
        match entry {
            Some(entry) => drop(self.peers.insert(peer, entry)),
            None if self.peers.contains_key(&peer) => drop(self.peers.remove(&peer)),
            None => {}
        }
    }

    /// Notes that a host is being reset: another one, or this one, which then tells the admins.
    pub(crate) fn begin_departure(&mut self, host: PeerName, now: Instant) {
        if self.is_enforced() && !self.is_revoked(host) {
            self.departures.entry(host).or_insert(now + DEPARTURE_GRACE);
        }
    }

    /// Whether another host knows that this one's certificate has ended.
    pub(crate) fn has_departed(&self, objects: &Objects) -> bool {
        let us = self.subject.name;
        objects.is_published_elsewhere(Kind::Revocation, &us.to_string())
            || objects.is_published_elsewhere(Kind::Decree, &Decree::revocation_id(us))
    }

    /// Whether hosts need a certificate to be admitted.
    pub(crate) fn is_enforced(&self) -> bool {
        self.member.as_ref().is_some_and(|member| member.is_enforced)
    }

    /// Whether this host is an admin, or has the network key for a while.
    pub(crate) fn is_admin(&self) -> bool {
        self.unlocked.is_some() || self.authority().is_ok_and(|authority| authority.is_admin(self.subject.name))
    }

    /// Whether another admin host is within reach.
    pub(crate) fn reaches_admin(&self, mesh: &Mesh) -> bool {
        let routes = &mesh.router.routes().control;
        self.authority().is_ok_and(|authority| authority.admins().any(|admin| routes.contains_key(&admin)))
    }

    /// Tells router, gossip and objects whom to trust.
    pub(crate) fn apply(&mut self, objects: &mut Objects, mesh: &mut Mesh, config: &Config, now: Instant) {
        let Some(state) = objects.trust.clone() else {
            return;
        };
        self.roster = Roster::read(objects);
        let authority = self.derive_authority(&state, objects, config);
        // The first certificate is the one that hosts with an earlier key or roster can check.
        let has_first = authority.check_chain(&state.certificate, weft_trust::assume).is_ok();
        let member = Arc::new(Member {
            key: self.key.clone(),
            certificate: if has_first { &state.certificate } else { authority.current(&state.certificate) }.clone(),
            authority,
            is_enforced: objects.get::<Decree>(Decree::CHARTER).is_some() || state.converting.is_none(),
            verify: config.verify,
        });
        let before = self.member.replace(member.clone());
        let has_void =
            objects.set_signing(Signing { member: member.clone(), admin: self.admin(&state), broken: config.broken });
        let has_new_signers = before.as_ref().is_none_or(|before| {
            before.authority.network_keys != member.authority.network_keys
                || !before.authority.admins().eq(member.authority.admins())
        });
        if has_void || has_new_signers {
            mesh.repeat_objects();
        }
        if before.is_none() {
            mesh.leave_passwords(psks(&state), now);
        }
        let nicknames = self.roster.records.iter().map(|(host, record)| (*host, record.nickname.as_str()));
        mesh.set_roster(nicknames, self.roster.ephemeral.clone());
        let scopes = self.roster.scopes(self.subject.name, &member.authority, objects);
        let reserved = scopes::reserved_addresses(&scopes, objects);
        let checks_sources = member.is_enforced && config.mesh.mac_gossip && config.keeps(Rule::Sources);
        let rights = Rights { is_enforced: checks_sources, unscoped: scopes.unscoped.clone(), reserved };
        mesh.set_scopes(scopes, rights, config.broken, now);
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

    /// Publishes this host's keys, and stages a rotation that it has heard of if the disk `can_save` it.
    pub(crate) fn follow_keys(
        &self,
        can_save: bool,
        objects: &mut Objects,
        mesh: &mut Mesh,
        config: &Config,
        now: Now,
    ) {
        let Some(state) = objects.trust.as_ref().filter(|_| self.is_enforced()) else {
            return;
        };
        let is_ahead = self.peers.values().any(|peer| peer.keys != state.network_keys);
        let entry = TrustEntry {
            keys: state.network_keys.iter().copied().take(TrustEntry::MAX_KEYS).collect(),
            successions: if is_ahead { state.successions.clone() } else { Vec::new() },
            is_leaving: self.departures.contains_key(&self.subject.name),
        };
        mesh.publish(Entry::Trust(entry), now.instant);
        if can_save {
            objects.stage(None, Vec::from_iter(self.follow_rotations(objects, config)), now);
        }
    }

    /// Drops the objects whose signatures no longer count, unless they were signed anew. Call every few seconds.
    pub(crate) fn drop_void_objects(&mut self, objects: &mut Objects, mesh: &Mesh, now: Instant) {
        // Until a new key's charter has come, so may its replacements.
        let can_wait = objects.is_confirmed(Kind::Decree, Decree::CHARTER)
            && objects.has_provisional()
            && !mesh.router.neighbours().is_empty();
        let since = self.awaits_replacements.take().unwrap_or(now);
        if can_wait && now < since + REPLACEMENT_TIMEOUT {
            self.awaits_replacements = Some(since);
        } else if can_wait {
            let dropped = objects.drop_provisional().join(", ");
            warn!(dropped, "objects without the signature of a present admin were dropped");
        }
    }

    /// Builds the trusted keys, the listed hosts and the revocations from the store.
    fn derive_authority(&self, state: &TrustState, objects: &Objects, config: &Config) -> Authority {
        let mut authority = Authority { network_keys: state.network_keys.clone(), ..Authority::default() };
        if config.keeps(Rule::Roster) {
            authority.listed = self.roster.subjects();
        }
        let counts = |revocation: &Revocation| {
            let is_departing = revocation.has_left && self.departures.contains_key(&revocation.host);
            config.keeps(Rule::Revocations) && !is_departing
        };
        for decree in objects.all::<Decree>() {
            match &*decree {
                Decree::Certificate(it) => drop(authority.reissued.insert(it.subject.name, it.clone())),
                Decree::Revocation(it) if counts(it) => drop(authority.revoked.insert(it.host)),
                Decree::Charter | Decree::Revocation(_) => {}
            }
        }
        authority.revoked_members = objects.all::<Revocation>().filter(|it| counts(it)).map(|it| it.host).collect();
        authority
    }

    /// This host's place in the network, for a command that needs certificates to be in force.
    fn state<'a>(&self, objects: &'a Objects) -> Result<&'a TrustState, Failure> {
        match objects.staged_trust() {
            Some(state) if self.is_enforced() => Ok(state),
            Some(_) => Err(Failure::unavailable("the network is still being converted to certificates")
                .hint("`weft admin show` on the host that has begun it names the hosts that it waits for")),
            None => Err(no_certificates()),
        }
    }

    fn authority(&self) -> Result<&Authority, Failure> {
        self.member.as_ref().map(|member| &member.authority).ok_or_else(no_certificates)
    }

    fn is_revoked(&self, host: PeerName) -> bool {
        self.authority().is_ok_and(|authority| authority.is_revoked(host))
    }

    /// Whether a host's certificate has ended because it was reset.
    fn has_left(&self, host: PeerName) -> bool {
        self.roster.revocations.get(&host).is_some_and(|revocation| revocation.has_left)
    }

    /// Whether another host says that it is being reset.
    fn is_leaving(&self, host: PeerName) -> bool {
        self.peers.get(&host).is_some_and(|entry| entry.is_leaving)
    }

    /// The hosts that are being reset.
    fn leaving(&self) -> BTreeSet<PeerName> {
        self.departures.keys().copied().collect()
    }

    /// The certificates that count for this host and for those that it hears of.
    fn certificates<'a>(&'a self, mesh: &'a Mesh) -> impl Iterator<Item = &'a Certificate> {
        self.member.iter().flat_map(move |member| {
            let shown = mesh.router.certificates().values().chain([&member.certificate]);
            shown.map(move |shown| member.authority.current(shown))
        })
    }

    /// Whether an admin has signed a certificate. A listed host may show any.
    fn is_signed(&self, certificate: &Certificate) -> bool {
        self.member.as_ref().is_some_and(|member| member.authority.check_chain(certificate, member.verify).is_ok())
    }

    /// Records for the hosts that are admitted by their certificates alone.
    fn unlisted_hosts(&self, mesh: &Mesh) -> Vec<HostRecord> {
        let unlisted = self.certificates(mesh).filter(|it| !self.roster.records.contains_key(&it.subject.name));
        unlisted.filter(|it| self.is_signed(it)).map(|it| HostRecord::unlisted(it.subject, mesh)).collect()
    }

    /// The hosts within reach whose release has no roster.
    pub(crate) fn hosts_without_roster(&self, mesh: &Mesh) -> Vec<PeerName> {
        let mut hosts = mesh.reachable();
        hosts.retain(|host| mesh.links().knows(*host) && !self.peers.contains_key(host));
        hosts.into_iter().collect()
    }

    /// Refuses a command whose result the hosts without a roster could not follow.
    fn ensure_upgraded(&self, purpose: &str, mesh: &Mesh) -> Result<(), Failure> {
        let hosts = mesh.display_names(self.hosts_without_roster(mesh).into_iter());
        if hosts.is_empty() {
            return Ok(());
        }
        Err(Failure::taken(format!("the weft of these hosts is too old to {purpose}: {}", hosts.join(", ")))
            .hint("upgrade them first"))
    }

    fn describe_host(&self, host: PeerName, mesh: &Mesh) -> api::Host {
        api::Host { name: host, nickname: self.roster.display_name(host, mesh) }
    }

    /// The secret of a network key that counts, if this host has one now.
    fn signing_key(&self, state: &TrustState) -> Option<SigningKey> {
        let unlocked = self.unlocked.as_ref().map(|(key, _)| key.clone());
        unlocked.filter(|key| state.network_keys.contains(&key.public())).or_else(|| state.saved_key())
    }

    fn network_key(&self, state: &TrustState) -> Option<Admin> {
        self.signing_key(state).map(Admin::network_key)
    }

    /// The most that this host can sign as.
    fn admin(&self, state: &TrustState) -> Option<Admin> {
        let as_host = || {
            let authority = self.authority().ok()?;
            let certificate = authority.current(&state.certificate);
            let counts = certificate.role == Role::Admin
                && !authority.revoked.contains(&self.subject.name)
                && authority.check_chain(certificate, weft_trust::assume).is_ok();
            counts.then(|| Admin::host(self.key.clone(), certificate.clone()))
        };
        self.network_key(state).or_else(as_host)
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

fn no_certificates() -> Failure {
    Failure::missing("this network has no certificates").hint("`weft admin init` converts it")
}
