//! Invitations, as admins make and redeem them.
//!
//! An invitation is an object, so every host knows why one does not serve. Redeeming one that serves once changes it,
//! and the applicant is answered when that is on the disk. The same applicant may come again, in case the answer was lost.

use std::collections::BTreeMap;
use std::sync::Arc;

use tracing::info;
use weft_api::trust as api;
use weft_gossip::Kind;
use weft_router::{Application, Psk, Target};
use weft_trust::{InvitationId, Role, Subject, Token};
use weft_wire::hex::hex;

use super::joining::{Welcome, read_application};
use super::{Applicant, Trust};
use crate::mesh::Mesh;
use crate::objects::signing::no_admin;
use crate::objects::trust::Invitation;
use crate::objects::{Edit, Object, Objects};
use crate::outbox::Outbox;
use crate::state::key_from_hex;
use crate::{Failure, MeshConfig, Now, Ticket};

/// The most addresses in a token.
const MAX_ADDRESSES: usize = 8;

/// The invitations whose signatures count, each with the time of its last change.
fn all(objects: &Objects) -> impl Iterator<Item = (Arc<Invitation>, u64)> {
    objects.dated().filter(|(_, since)| *since > 0)
}

/// The keys of their handshakes.
pub(super) fn keys(objects: &Objects) -> BTreeMap<InvitationId, Psk> {
    all(objects).filter_map(|(it, _)| Some((it.id, key_from_hex(&it.psk)?))).collect()
}

/// Those that can still be redeemed.
pub(super) fn list(objects: &Objects, now: Now) -> Vec<api::Invitation> {
    all(objects).filter(|(it, _)| is_open(it, now)).map(|(it, _)| describe(&it)).collect()
}

fn is_open(invitation: &Invitation, now: Now) -> bool {
    invitation.used_by.is_none() && now.unix_seconds() < invitation.expires
}

fn describe(invitation: &Invitation) -> api::Invitation {
    api::Invitation { id: invitation.id(), expires: invitation.expires, reusable: invitation.issuer.is_none() }
}

impl Trust {
    /// Makes an invitation with this random `secret`, and returns it with the edit that stores it.
    pub(crate) fn invite(
        &self,
        request: &api::Invite,
        secret: [u8; 32],
        objects: &mut Objects,
        mesh: &Mesh,
        config: &MeshConfig,
        now: Now,
    ) -> Result<(Edit, api::Invited), Failure> {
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
            issuer: (!request.reusable).then(|| mesh.name()),
            used_by: None,
        };
        let edit = objects.apply(std::slice::from_ref(&invitation), now)?;
        // Those that serve no more are kept for their reasons, as long as half of the room is free.
        let mut spent: Vec<_> = all(objects).filter(|(it, _)| !is_open(it, now)).collect();
        spent.sort_by_key(|(_, since)| *since);
        let excess = all(objects).count().saturating_sub(Invitation::MAX / 2);
        for (old, _) in spent.into_iter().take(excess) {
            if let Ok(removal) = objects.remove(Kind::Invitation, &old.id(), now) {
                objects.stage(None, removal, now);
            }
        }
        let invited = api::Invited { invitation: describe(&invitation), token: token.reveal() };
        Ok((edit, invited))
    }

    /// Where a new host is to ask: here, and for a reusable invitation at the other admins too.
    fn redeemers(&self, request: &api::Invite, mesh: &Mesh, config: &MeshConfig) -> Result<Vec<String>, Failure> {
        let mut addresses: Vec<String> = config.advertised.iter().map(ToString::to_string).collect();
        for text in &request.addresses {
            let target: Target = text.parse().map_err(Failure::bad)?;
            addresses.push(Target { port: target.port.or(Some(config.port)), ..target }.to_string());
        }
        addresses.truncate(MAX_ADDRESSES / 2);
        let admins: Vec<_> = self.member.iter().flat_map(|member| member.authority.admins()).collect();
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
        config: &MeshConfig,
        now: Now,
    ) {
        let (conn, invitation) = (application.conn, application.invitation);
        let answer = match self.redeem(application, objects, mesh, config, now) {
            Ok((welcome, Some(edit))) => {
                let ticket = outbox.ticket();
                objects.stage(ticket, edit, now);
                self.applicants.insert(ticket, Applicant { conn, invitation, welcome });
                return;
            }
            Ok((welcome, None)) => Ok(welcome),
            Err(why) => Err(why),
        };
        mesh.router.answer_applicant(conn, answer, now.instant);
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
        config: &MeshConfig,
        now: Now,
    ) -> Result<(Vec<u8>, Option<Edit>), String> {
        let state = self.state(objects).map_err(|failure| failure.error)?;
        let mut known = all(objects).map(|(it, _)| it);
        let invitation = known.find(|it| it.id == application.invitation).ok_or("the invitation was cancelled")?;
        let subject = read_application(application, &invitation.key).ok_or("the invitation was altered")?;
        self.check_invitation(&invitation, &subject, mesh, now)?;
        let us = mesh.nickname(mesh.name());
        let admin =
            self.admin(state).ok_or_else(|| format!("{us} cannot redeem the invitation: {}", no_admin().error))?;
        self.check_name(&subject, mesh)?;
        let used = Invitation { used_by: invitation.issuer.map(|_| subject), ..(*invitation).clone() };
        let edit = objects.apply(&[used], now).map_err(|failure| failure.error)?;
        let mut settings = mesh.router.settings().values.clone();
        settings.insert("cluster".to_owned(), config.cluster.clone());
        settings.insert("port".to_owned(), config.port.to_string());
        let welcome = Welcome {
            network_keys: state.network_keys.clone(),
            certificate: admin.certify(subject, Role::Member),
            psks: state.psks.clone(),
            settings,
        };
        info!(host = %subject.name, invitation = %invitation.id, "a host has redeemed an invitation");
        Ok((welcome.sign(&admin), Some(edit).filter(|edit| !edit.is_empty())))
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
            let other = mesh.display_names([other.name].into_iter()).concat();
            return Err(format!("the invitation was used already, by {other}"));
        }
        if now.unix_seconds() >= invitation.expires {
            return Err("the invitation has expired".to_owned());
        }
        match invitation.issuer {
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
        let is_revoked = self.member.iter().any(|member| member.authority.all_revoked().contains(&subject.name));
        let is_taken = self.certificates(mesh).any(|it| it.subject.name == subject.name && it.subject != *subject);
        match (is_revoked, is_taken) {
            (false, false) => Ok(()),
            (true, _) => {
                Err("this host was revoked: `weft reset` gives it a new identity, with which it can join".to_owned())
            }
            (_, true) => Err("another host has this one's name: `weft reset` gives it a new one".to_owned()),
        }
    }
}
