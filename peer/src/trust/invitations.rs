//! Invitations, as admins create, cancel and redeem them. `invitation_lifetime` says when they expire.
//!
//! An invitation is an object, so every host can say why one is invalid. Redeeming it lists the host in the roster, and
//! the applicant gets its reply when that is on the disk. The same applicant may apply again, in case the reply was
//! lost.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tracing::info;
use weft_api::trust as api;
use weft_gossip::Kind;
use weft_router::{Application, Psk, Target};
use weft_trust::{Admin, Certificate, InvitationId, Role, Subject, Token, TrustError};
use weft_wire::hex::hex;

use super::joining::{ADMITTED, REVOKED, UNKNOWN, Welcome, read_application};
use super::{Applicant, Trust, invitation_lifetime};
use crate::mesh::Mesh;
use crate::objects::signing::no_admin;
use crate::objects::trust::{Cancellation, Invitation};
use crate::objects::{Edit, Object, Objects};
use crate::outbox::Outbox;
use crate::scope::Scope;
use crate::state::{TrustState, key_from_hex};
use crate::{Config, Failure, MeshConfig, Now, Rule, Ticket};

/// The most addresses in a token, which has to stay short enough to paste. Half of them may be this host's.
const MAX_TOKEN_ADDRESSES: usize = 8;

/// Returns the invitations with valid signatures, each with the time of its last change in Unix seconds.
pub(super) fn all(objects: &Objects) -> impl Iterator<Item = (Arc<Invitation>, u64)> {
    objects.all_with_timestamps().filter(|(_, since)| *since > 0)
}

/// Returns the pre-shared key for the handshake of each invitation.
pub(super) fn keys(objects: &Objects) -> BTreeMap<InvitationId, Psk> {
    all(objects).filter_map(|(invitation, _)| Some((invitation.id, key_from_hex(&invitation.psk)?))).collect()
}

/// Returns the invitations that can still be redeemed.
pub(super) fn open(objects: &Objects, now: Now) -> impl Iterator<Item = Arc<Invitation>> {
    all(objects).map(|(invitation, _)| invitation).filter(move |invitation| is_open(invitation, now))
}

/// Returns whether an operator has cancelled this invitation and revoked the hosts that joined by it.
pub(super) fn has_leaked(id: Option<InvitationId>, objects: &Objects) -> bool {
    all(objects)
        .any(|(invitation, _)| Some(invitation.id) == id && invitation.cancelled == Some(Cancellation::RevokeHosts))
}

fn is_open(invitation: &Invitation, now: Now) -> bool {
    invitation.used_by.is_none() && !invitation_lifetime::has_expired(invitation, now)
}

pub(super) fn describe(invitation: &Invitation) -> api::Invitation {
    api::Invitation { id: invitation.id(), expires: invitation.expires, reusable: invitation.sole_redeemer().is_none() }
}

impl Trust {
    /// Creates an invitation with this random `secret`. Returns the edits that store it, and its token.
    pub(crate) fn invite(
        &self,
        request: &api::Invite,
        secret: [u8; 32],
        objects: &Objects,
        mesh: &Mesh,
        config: &MeshConfig,
        now: Now,
    ) -> Result<(Vec<Edit>, api::Invited), Failure> {
        let scope = Scope::parse(&request.namespaces)?;

        let token = Token {
            network: weft_trust::Fingerprint::of(&self.state(objects)?.network_keys),
            secret: secret.into(),
            expires: invitation_lifetime::expiry(request.seconds, now),
            addresses: self.redeemers(request, mesh, config)?,
        };
        let issuer = if !request.reusable {
            Some(mesh.name())
        } else if scope.is_some() {
            Some(Invitation::NO_ISSUER)
        } else {
            None
        };
        let invitation = Invitation {
            id: token.id(),
            key: token.key().public(),
            psk: hex(&*token.psk()),
            expires: token.expires,
            issuer,
            used_by: None,
            is_ephemeral: request.ephemeral,
            cancelled: None,
            scope,
        };
        let mut edits = vec![objects.apply(std::slice::from_ref(&invitation), now)?];
        if invitation.scope.is_some() {
            edits.push(objects.amend(&self.hosts_to_list(mesh))?);
        }

        // Used and expired invitations are kept, so that applicants learn why they are refused, while the set is half empty.
        let mut spent: Vec<_> = all(objects).filter(|(other, _)| !is_open(other, now)).collect();
        spent.sort_by_key(|(_, since)| *since);
        let excess = all(objects).count().saturating_sub(Invitation::MAX / 2);
        for (old, _) in spent.into_iter().take(excess) {
            edits.extend(objects.remove(Kind::Invitation, &old.id(), now));
        }
        let invited = api::Invited { invitation: describe(&invitation), token: token.reveal() };
        Ok((edits, invited))
    }

    /// Cancels an invitation. Returns the edits, and the hosts that are revoked with it.
    pub(crate) fn cancel(
        &self,
        id: &str,
        how: Cancellation,
        objects: &Objects,
        mesh: &Mesh,
        now: Now,
    ) -> Result<(Vec<Edit>, Vec<api::Host>), Failure> {
        self.admin(self.state(objects)?).ok_or_else(no_admin)?;
        let stored = all(objects).map(|(invitation, _)| invitation).find(|invitation| invitation.id() == id);
        let found = match &stored {
            Some(invitation) => Some(invitation.id),
            // The records of hosts outlast the invitations that they joined by.
            None => {
                self.roster.records.values().filter_map(|record| record.invitation).find(|used| used.to_string() == id)
            }
        };
        let Some(id) = found else {
            return Err(Failure::missing(format!("there is no invitation {id}"))
                .hint("`weft admin show` lists the open ones, and `weft host list` those that hosts came by"));
        };

        let mut hosts = match how {
            Cancellation::RevokeHosts => self.members_invited_by(id),
            Cancellation::KeepHosts => BTreeSet::new(),
        };
        hosts.remove(&mesh.name());
        let (_, mut edits) = self.revoke(&hosts, false, objects, mesh, now)?;
        if let Some(stored) = stored {
            let cancelled = stored.cancelled.max(Some(how));
            edits.push(objects.apply(&[Invitation { expires: 0, cancelled, ..Invitation::clone(&stored) }], now)?);
        }
        Ok((edits, hosts.into_iter().map(|host| self.describe_host(host, mesh)).collect()))
    }

    /// Returns the addresses at which a new host can redeem an invitation: this host's, and for a reusable invitation
    /// those of the other admins too.
    fn redeemers(&self, request: &api::Invite, mesh: &Mesh, config: &MeshConfig) -> Result<Vec<String>, Failure> {
        let mut addresses: Vec<String> = config.advertised.iter().map(ToString::to_string).collect();
        addresses.extend(config.advertised_names.iter().map(|named| format!("{}:{}", named.name, named.port)));
        for text in &request.addresses {
            let target: Target = text.parse().map_err(Failure::bad)?;
            addresses.push(Target { port: target.port.or(Some(config.port)), ..target }.to_string());
        }
        addresses.truncate(MAX_TOKEN_ADDRESSES / 2);

        let admins: Vec<_> = self.authority()?.admins().collect();
        if request.reusable {
            for (peer, link) in mesh.links().published() {
                if !link.relayed && admins.contains(&peer) {
                    addresses.push(link.address.to_string());
                }
            }
        }
        addresses.truncate(MAX_TOKEN_ADDRESSES);
        if addresses.is_empty() {
            return Err(Failure::bad("no address of this host is known").hint("name one: `weft invite --address HOST`"));
        }
        Ok(addresses)
    }

    /// Handles the application of a joining host. Replies at once, or once the admission is saved.
    pub(crate) fn handle_application(
        &mut self,
        application: &Application,
        objects: &mut Objects,
        mesh: &mut Mesh,
        outbox: &mut Outbox,
        config: &Config,
        now: Now,
    ) {
        let conn = application.conn;
        match self.redeem(application, objects, mesh, config, now) {
            Ok((welcome, edits)) => {
                let ticket = outbox.ticket();
                if objects.stage(Some(ticket), edits, now) {
                    self.applicants.insert(ticket, Applicant { conn, invitation: application.invitation, welcome });
                } else {
                    mesh.router.answer_applicant(conn, Ok(welcome), now.instant);
                }
            }
            Err(why) => mesh.router.answer_applicant(conn, Err(why), now.instant),
        }
    }

    /// Replies to the applicant that waits for the write with this ticket. Returns whether there is such an applicant.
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
        let answer = match written {
            Ok(_) => Ok(welcome),
            Err(failure) => Err(failure.error.clone()),
        };
        mesh.router.answer_applicant(conn, answer, now.instant);
        true
    }

    /// Checks an application. Returns the reply and the edits to save before sending it, or the reason for a refusal.
    fn redeem(
        &self,
        application: &Application,
        objects: &Objects,
        mesh: &Mesh,
        config: &Config,
        now: Now,
    ) -> Result<(Vec<u8>, Vec<Edit>), String> {
        let state = self.state(objects).map_err(|failure| failure.error)?;
        let (invitation, since) = all(objects)
            .find(|(invitation, _)| invitation.id == application.invitation)
            .ok_or("the invitation was cancelled")?;
        let (subject, shown) = read_application(application, &invitation.key).ok_or("the invitation was altered")?;
        let us = mesh.nickname(mesh.name());
        let admin = self.admin(state).ok_or_else(|| format!("{us} cannot redeem the invitation: {}", no_admin().error));
        if let Some(shown) = shown {
            return Ok((self.answer_inquiry(shown, &admin?, state, mesh, config)?, Vec::new()));
        }

        self.check_invitation(&invitation, &subject, mesh, now)?;
        if invitation_lifetime::is_clock_behind(now, since) && config.is_rule_enabled(Rule::Expiry) {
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
        let edits = vec![
            objects.apply(&[used], now).map_err(|failure| failure.error)?,
            self.roster.enrol(subject, &invitation, mesh.name(), objects, now).map_err(|failure| failure.error)?,
        ];
        let certificate = admin.certify(subject, if is_ephemeral { Role::Ephemeral } else { Role::Member });
        info!(host = %subject.name, invitation = %invitation.id, "a host has redeemed an invitation");
        Ok((welcome(certificate, state, mesh, &config.mesh).sign(&admin)?, edits))
    }

    /// Returns the reply to a host that asks whether its certificate is valid. If it is, the reply includes the current
    /// keys and settings.
    fn answer_inquiry(
        &self,
        shown: Certificate,
        admin: &Admin,
        state: &TrustState,
        mesh: &Mesh,
        config: &Config,
    ) -> Result<Vec<u8>, String> {
        match self.authority().map(|authority| authority.check(&shown, config.verify)) {
            Ok(Ok(())) => Ok([vec![ADMITTED], welcome(shown, state, mesh, &config.mesh).sign(admin)?].concat()),
            Ok(Err(TrustError::Revoked)) => Ok(vec![REVOKED]),
            Ok(Err(_)) | Err(_) => Ok(vec![UNKNOWN]),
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
        if invitation_lifetime::has_expired(invitation, now) {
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

    /// Refuses an applicant whose name is revoked or taken. A name is only 46 bits of a key's hash, so another key with
    /// the same name can be found.
    fn check_name(&self, subject: &Subject, mesh: &Mesh) -> Result<(), String> {
        let recorded = self.roster.records.get(&subject.name).map(|record| record.subject);
        let mut known = self.certificates(mesh).map(|certificate| certificate.subject).chain(recorded);
        let is_taken = known.any(|other| other.name == subject.name && other != *subject);
        if self.is_revoked(subject.name) {
            return Err(
                "this host was revoked: `weft reset` gives it a new identity, with which it can join".to_owned()
            );
        }
        if is_taken {
            return Err("another host has this one's name: `weft reset` gives it a new one".to_owned());
        }
        Ok(())
    }
}

/// Builds the reply to an admitted host: its certificate, and the network's keys, settings and rings.
fn welcome(certificate: Certificate, state: &TrustState, mesh: &Mesh, config: &MeshConfig) -> Welcome {
    let rings = mesh.ipam.iter().map(|pool| (pool.pool().to_string(), pool.status().ring));
    Welcome {
        network_keys: state.network_keys.clone(),
        certificate,
        psks: state.psks.clone(),
        settings: mesh.network_settings(config),
        rings: rings.collect(),
    }
}
