//! Invitations, as admins make and redeem them.
//!
//! An invitation is an object, so every host knows why one is not valid. Redeeming it lists the host in the roster, and the
//! applicant is answered when that is on the disk. The same applicant may come again, in case the answer was lost.

use std::collections::BTreeMap;
use std::sync::Arc;

use tracing::info;
use weft_api::roster::InviteHosts;
use weft_api::trust as api;
use weft_gossip::Kind;
use weft_router::{Application, Psk, Target};
use weft_trust::{Admin, Certificate, Distrust, InvitationId, Role, Subject, Token};
use weft_wire::hex::hex;

use super::joining::{ADMITTED, REVOKED, UNKNOWN, Welcome, read_application};
use super::{Applicant, Trust};
use crate::mesh::Mesh;
use crate::objects::signing::no_admin;
use crate::objects::trust::{Cancellation, Invitation};
use crate::objects::{Edit, Object, Objects};
use crate::outbox::Outbox;
use crate::scope::Scope;
use crate::state::{TrustState, key_from_hex};
use crate::{Config, Failure, MeshConfig, Now, Rule, Ticket};

/// The most addresses in a token.
const MAX_ADDRESSES: usize = 8;
/// How far a clock may be behind that of another admin and still be believed, in seconds.
const MAX_SKEW: u64 = 600;

/// The invitations whose signatures count, each with the time of its last change.
pub(super) fn all(objects: &Objects) -> impl Iterator<Item = (Arc<Invitation>, u64)> {
    objects.dated().filter(|(_, since)| *since > 0)
}

/// The keys of their handshakes.
pub(super) fn keys(objects: &Objects) -> BTreeMap<InvitationId, Psk> {
    all(objects).filter_map(|(it, _)| Some((it.id, key_from_hex(&it.psk)?))).collect()
}

/// The invitations that can still be redeemed.
pub(super) fn open(objects: &Objects, now: Now) -> impl Iterator<Item = Arc<Invitation>> {
    all(objects).map(|(invitation, _)| invitation).filter(move |invitation| is_open(invitation, now))
}

/// Whether an operator has revoked the hosts of this invitation.
pub(super) fn has_leaked(id: Option<InvitationId>, objects: &Objects) -> bool {
    all(objects).any(|(it, _)| Some(it.id) == id && it.cancelled == Some(Cancellation::RevokeHosts))
}

/// Whether the clock is clearly before a time that has passed.
pub(super) fn is_before(now: Now, unix_seconds: u64) -> bool {
    now.unix_seconds().saturating_add(MAX_SKEW) < unix_seconds
}

fn is_open(invitation: &Invitation, now: Now) -> bool {
    invitation.used_by.is_none() && now.unix_seconds() < invitation.expires
}

pub(super) fn describe(invitation: &Invitation) -> api::Invitation {
    api::Invitation { id: invitation.id(), expires: invitation.expires, reusable: invitation.sole_redeemer().is_none() }
}

impl Trust {
    /// Makes an invitation with this random `secret`, and returns it with the edits that store it.
    pub(crate) fn invite(
        &self,
        hosts: &InviteHosts,
        secret: [u8; 32],
        objects: &Objects,
        mesh: &Mesh,
        config: &MeshConfig,
        now: Now,
    ) -> Result<(Vec<Edit>, api::Invited), Failure> {
        let request = &hosts.invite;
        let scope = Scope::parse(&hosts.namespaces)?;
        if hosts.ephemeral {
            self.ensure_upgraded("admit ephemeral hosts", mesh)?;
        }
        let token = Token {
            network: weft_trust::Fingerprint::of(&self.state(objects)?.network_keys),
            secret: secret.into(),
            expires: now.unix_seconds().saturating_add(request.seconds),
            addresses: self.redeemers(request, mesh, config)?,
        };
        let invitation = Invitation {
            id: token.id(),
            key: token.key().public(),
            psk: hex(&*token.psk()),
            expires: token.expires,
            issuer: if request.reusable { scope.as_ref().map(|_| Invitation::NO_ISSUER) } else { Some(mesh.name()) },
            used_by: None,
            is_ephemeral: hosts.ephemeral,
            cancelled: None,
            scope,
        };
        let mut edits = vec![objects.apply(std::slice::from_ref(&invitation), now)?];
        if invitation.scope.is_some() {
            edits.push(objects.amend(&self.hosts_to_list(mesh))?);
        }
        // Invitations that have ended are kept for their reasons, as long as half of the room is free.
        let mut spent: Vec<_> = all(objects).filter(|(it, _)| !is_open(it, now)).collect();
        spent.sort_by_key(|(_, since)| *since);
        let excess = all(objects).count().saturating_sub(Invitation::MAX / 2);
        for (old, _) in spent.into_iter().take(excess) {
            edits.extend(objects.remove(Kind::Invitation, &old.id(), now));
        }
        let invited = api::Invited { invitation: describe(&invitation), token: token.reveal() };
        Ok((edits, invited))
    }

    /// The edits that end an invitation, and the hosts that are revoked with it.
    pub(crate) fn cancel(
        &self,
        id: &str,
        how: Cancellation,
        objects: &Objects,
        mesh: &Mesh,
        now: Now,
    ) -> Result<(Vec<Edit>, Vec<api::Host>), Failure> {
        self.admin(self.state(objects)?).ok_or_else(no_admin)?;
        let known = all(objects).map(|(invitation, _)| invitation).find(|invitation| invitation.id() == id);
        // Hosts outlast the invitations that they came by.
        let mut used = self.roster.records.values().filter_map(|record| record.invitation);
        let id = known.as_ref().map(|known| known.id).or_else(|| used.find(|used| used.to_string() == id)).ok_or_else(
            || {
                Failure::missing(format!("there is no invitation {id}"))
                    .hint("`weft admin show` lists the open ones, and `weft host list` those that hosts came by")
            },
        )?;
        let mut hosts = self.members_invited_by(id);
        hosts.retain(|host| how == Cancellation::RevokeHosts && *host != mesh.name());
        let (_, mut edits) = self.revoke(&hosts, false, objects, mesh, now)?;
        if let Some(known) = known {
            let cancelled = known.cancelled.max(Some(how));
            edits.push(objects.apply(&[Invitation { expires: 0, cancelled, ..Invitation::clone(&known) }], now)?);
        }
        Ok((edits, hosts.into_iter().map(|host| self.describe_host(host, mesh)).collect()))
    }

    /// Where a new host is to ask: here, and for a reusable invitation at the other admins too.
    fn redeemers(&self, request: &api::Invite, mesh: &Mesh, config: &MeshConfig) -> Result<Vec<String>, Failure> {
        let mut addresses: Vec<String> = config.advertised.iter().map(ToString::to_string).collect();
        addresses.extend(config.advertised_names.iter().map(|named| format!("{}:{}", named.name, named.port)));
        for text in &request.addresses {
            let target: Target = text.parse().map_err(Failure::bad)?;
            addresses.push(Target { port: target.port.or(Some(config.port)), ..target }.to_string());
        }
        addresses.truncate(MAX_ADDRESSES / 2);
        let admins: Vec<_> = self.authority()?.admins().collect();
        let links = mesh.links().published();
        let of_admins = links.filter(|(peer, link)| request.reusable && !link.relayed && admins.contains(peer));
        addresses.extend(of_admins.map(|(_, link)| link.address.to_string()));
        addresses.truncate(MAX_ADDRESSES);
        if addresses.is_empty() {
            return Err(Failure::bad("no address of this host is known").hint("name one: `weft invite --address HOST`"));
        }
        Ok(addresses)
    }

    /// A new host has sent its application.
    pub(crate) fn handle_application(
        &mut self,
        application: &Application,
        objects: &mut Objects,
        mesh: &mut Mesh,
        outbox: &mut Outbox,
        config: &Config,
        now: Now,
    ) {
        let (conn, invitation) = (application.conn, application.invitation);
        match self.redeem(application, objects, mesh, config, now) {
            Ok((welcome, edits)) => {
                let ticket = outbox.ticket();
                if objects.stage(Some(ticket), edits, now) {
                    self.applicants.insert(ticket, Applicant { conn, invitation, welcome });
                } else {
                    mesh.router.answer_applicant(conn, Ok(welcome), now.instant);
                }
            }
            Err(why) => mesh.router.answer_applicant(conn, Err(why), now.instant),
        }
    }

    /// Answers the applicant that waits for this write, if it is one's; returns whether it is.
    pub(crate) fn answer_applicant<T>(
        &mut self,
        ticket: Ticket,
        written: &Result<T, Failure>,
        mesh: &mut Mesh,
        now: Now,
    ) -> bool {
        let Some(Applicant { conn, welcome, .. }) = self.applicants.remove(&ticket) else {
            return false;
        };
        let answer = written.as_ref().map(|_| welcome).map_err(|failure| failure.error.clone());
        mesh.router.answer_applicant(conn, answer, now.instant);
        true
    }

    /// The answer, and what must be saved before it is given; or why there is none.
    fn redeem(
        &self,
        application: &Application,
        objects: &Objects,
        mesh: &Mesh,
        config: &Config,
        now: Now,
    ) -> Result<(Vec<u8>, Vec<Edit>), String> {
        let state = self.state(objects).map_err(|failure| failure.error)?;
        let (invitation, since) =
            all(objects).find(|(it, _)| it.id == application.invitation).ok_or("the invitation was cancelled")?;
        let (subject, shown) = read_application(application, &invitation.key).ok_or("the invitation was altered")?;
        let us = mesh.nickname(mesh.name());
        let admin = self.admin(state).ok_or_else(|| format!("{us} cannot redeem the invitation: {}", no_admin().error));
        if let Some(shown) = shown {
            return Ok((self.answer_inquiry(shown, &admin?, state, mesh, config), Vec::new()));
        }
        self.check_invitation(&invitation, &subject, mesh, now)?;
        if is_before(now, since) && config.keeps(Rule::Expiry) {
            return Err(format!(
                "the clock of {us} is before the time when the invitation was made, so it may have expired: set that clock"
            ));
        }
        let admin = admin?;
        self.check_name(&subject, mesh)?;

        let is_listed = self.roster.records.contains_key(&subject.name);
        let is_ephemeral =
            if is_listed { self.roster.ephemeral.contains(&subject.name) } else { invitation.is_ephemeral };
        let used =
            Invitation { used_by: invitation.sole_redeemer().map(|_| subject), ..Invitation::clone(&invitation) };
        let edits = [objects.apply(&[used], now), self.roster.enrol(subject, &invitation, mesh.name(), objects, now)];
        let edits = edits.into_iter().collect::<Result<_, _>>().map_err(|failure| failure.error)?;
        let certificate = admin.certify(subject, if is_ephemeral { Role::Ephemeral } else { Role::Member });
        info!(host = %subject.name, invitation = %invitation.id, "a host has redeemed an invitation");
        Ok((welcome(certificate, state, mesh, &config.mesh).sign(&admin), edits))
    }

    /// Tells a host whether its certificate counts. If so, it gets the present keys and settings too.
    fn answer_inquiry(
        &self,
        shown: Certificate,
        admin: &Admin,
        state: &TrustState,
        mesh: &Mesh,
        config: &Config,
    ) -> Vec<u8> {
        match self.authority().map(|authority| authority.check(&shown, config.verify)) {
            Ok(Ok(())) => [vec![ADMITTED], welcome(shown, state, mesh, &config.mesh).sign(admin)].concat(),
            Ok(Err(Distrust::Revoked)) => vec![REVOKED],
            Ok(Err(_)) | Err(_) => vec![UNKNOWN],
        }
    }

    fn check_invitation(
        &self,
        invitation: &Invitation,
        subject: &Subject,
        mesh: &Mesh,
        now: Now,
    ) -> Result<(), String> {
        let is_underway = self.applicants.values().any(|other| other.invitation == invitation.id);
        if let Some(other) = invitation.used_by.filter(|other| other != subject) {
            let other = self.roster.display_name(other.name, mesh);
            return Err(format!("the invitation was used already, by {other}"));
        }
        if invitation.cancelled.is_some() {
            return Err("the invitation was cancelled".to_owned());
        }
        if now.unix_seconds() >= invitation.expires {
            return Err("the invitation has expired".to_owned());
        }
        match invitation.sole_redeemer() {
            Some(issuer) if issuer != mesh.name() => {
                let issuer = mesh.display_names([issuer].into_iter()).concat();
                Err(format!("only {issuer} redeems this invitation, so that it serves once"))
            }
            Some(_) if is_underway => Err("the invitation is being used by another host".to_owned()),
            Some(_) | None => Ok(()),
        }
    }

    /// A name is 46 bits of a key's hash, so another key with the same name can be found.
    fn check_name(&self, subject: &Subject, mesh: &Mesh) -> Result<(), String> {
        let recorded = self.roster.records.get(&subject.name).map(|record| record.subject);
        let mut known = self.certificates(mesh).map(|certificate| certificate.subject).chain(recorded);
        let is_taken = known.any(|other| other.name == subject.name && other != *subject);
        match (self.is_revoked(subject.name), is_taken) {
            (false, false) => Ok(()),
            (true, _) => {
                Err("this host was revoked: `weft reset` gives it a new identity, with which it can join".to_owned())
            }
            (_, true) => Err("another host has this one's name: `weft reset` gives it a new one".to_owned()),
        }
    }
}

/// All that a host with this certificate needs.
fn welcome(certificate: Certificate, state: &TrustState, mesh: &Mesh, config: &MeshConfig) -> Welcome {
    let rings = mesh.ipam.iter().map(|pool| (pool.pool().to_string(), pool.status().ring));
    Welcome {
        network_keys: state.network_keys.clone(),
        certificate,
        psks: state.psks.clone(),
        settings: mesh.network_settings(config),
        rings: Some(rings.collect()),
    }
}
