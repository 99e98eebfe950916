//! The router in a network with certificates: who may be a neighbour, whose message it is, and applicants.
//!
//! A neighbour's certificate must name the key of its handshake. A message that others pass on is signed by its source:
//!
//! ```text
//!  '!' (1) | signature of source, destination and message (64) | message
//! ```
//!
//! Invariant: where certificates are enforced, every connection past its hello has one that counts now.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use weft_trust::{Binary, Certificate, Digest, Distrust, Hasher, InvitationId, Member, Purpose, Signature};
use weft_wire::PeerName;
use weft_wire::codec::Reader;
use weft_wire::control::{Control, Refusal, RefusalReason, Routed};

use super::Router;
use super::teardown::End;
use crate::control::Joining;
use crate::frames::tunnels::Tunnels;
use crate::neighbours::link::Link;
use crate::{Application, ConnId, Event, Psk};

/// The first byte of a signed message; no other message begins with it.
const SIGNED: u8 = b'!';
/// The bytes that a signature adds to a message.
pub(super) const SIGNED_LEN: usize = 65;
/// How long a key for relayed frames is sent with. Each new one is gossiped to all hosts.
const RELAY_KEY_LIFETIME: Duration = Duration::from_secs(3600);
/// How long frames may still come without a tunnel once a conversion has ended, since hosts hear of that one by one.
const CONVERSION_GRACE: Duration = Duration::from_secs(5);

/// What the router has of certificates.
#[derive(Debug, Default)]
pub(super) struct Trust {
    member: Option<Arc<Member>>,
    /// As gossip has them.
    certificates: BTreeMap<PeerName, Certificate>,
    pub(super) tunnels: Tunnels,
    rotate_at: Option<Instant>,
    grace_until: Option<Instant>,
}

impl Trust {
    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.rotate_at.into_iter().chain(self.grace_until).min()
    }

    fn enforced(&self) -> Option<&Member> {
        self.member.as_deref().filter(|member| member.is_enforced)
    }
}

impl Router {
    /// This host, if it has a certificate.
    pub fn member(&self) -> Option<&Member> {
        self.trust.member.as_deref()
    }

    /// Shows this certificate and judges by this authority from now on, and ends the connections that it does not allow.
    pub fn set_member(&mut self, member: Arc<Member>, now: Instant) {
        let is_enforced = member.is_enforced;
        match self.trust.member.replace(member) {
            None => {
                self.rotate_relay_key(now);
                self.trust.tunnels.is_required = is_enforced;
            }
            Some(before) if is_enforced && !before.is_enforced => {
                self.trust.grace_until = Some(now + CONVERSION_GRACE);
            }
            Some(_) => {}
        }
        self.trust.tunnels.is_used = is_enforced;
        self.events.push_back(Event::TunnelsChanged);
        let links = self.conns.links.iter();
        let mut refused: Vec<_> = links
            .filter_map(|(conn, link)| Some((link.up().is_some(), *conn, self.check_certificate(link).err()?)))
            .collect();
        // Connections waiting to replace another one are ended first.
        refused.sort_by_key(|(is_up, ..)| *is_up);
        for (_, conn, refusal) in refused {
            self.end(conn, End::Refuse(refusal), now);
        }
        self.finish(now);
    }

    /// Sets the invitations whose applicants get as far as [`Event::Application`], each with its key.
    pub fn set_invitations(&mut self, invitations: BTreeMap<InvitationId, Psk>) {
        if let Some(member) = &self.trust.member {
            let network = member.authority.fingerprint();
            Arc::make_mut(&mut self.credentials).joining = Joining::Host(network, invitations);
        }
    }

    /// The certificates that other peers publish.
    pub fn certificates(&self) -> &BTreeMap<PeerName, Certificate> {
        &self.trust.certificates
    }

    /// A peer publishes this certificate, or none any more.
    pub fn handle_certificate(&mut self, peer: PeerName, certificate: Option<Certificate>) {
        // A connection from before a conversion has shown none, and may outlast what gossip knows of its peer.
        let link = self.conns.peers.get(&peer).and_then(|conn| self.conns.links.get_mut(conn));
        if let Some((link, certificate)) = link.zip(certificate.as_ref()) {
            link.certificate = Some(Box::new(certificate.clone()));
        }
        match certificate {
            Some(certificate) => self.trust.certificates.insert(peer, certificate),
            None => self.trust.certificates.remove(&peer),
        };
    }

    /// A peer publishes these keys for relayed frames, or none any more.
    pub fn handle_relay_keys(&mut self, peer: PeerName, keys: Option<[[u8; 32]; 2]>) {
        self.trust.tunnels.set_peer(peer, keys);
    }

    /// What relayed frames are sealed and opened with.
    pub fn tunnels(&self) -> &Tunnels {
        &self.trust.tunnels
    }

    pub(super) fn trust_timeout(&mut self, now: Instant) {
        let is_worn = |at| at <= now || self.trust.tunnels.is_worn();
        if self.trust.rotate_at.is_some_and(is_worn) {
            self.rotate_relay_key(now);
        }
        if self.trust.grace_until.take_if(|until| *until <= now).is_some() {
            self.trust.tunnels.is_required = true;
            self.events.push_back(Event::TunnelsChanged);
        }
    }

    fn rotate_relay_key(&mut self, now: Instant) {
        self.trust.tunnels.rotate(&mut self.rng);
        self.trust.rotate_at = Some(now + RELAY_KEY_LIFETIME);
        self.events.push_back(Event::TunnelsChanged);
    }

    /// Refuses a connection that is past its hello, unless its peer has a certificate that counts. One that was
    /// begun just before a conversion has shown none, but its peer publishes one.
    pub(super) fn check_certificate(&self, link: &Link) -> Result<(), Refusal> {
        let (Some(member), Some(hello)) = (self.trust.enforced(), &link.hello) else {
            return Ok(());
        };
        let shown = link.certificate.as_deref().into_iter();
        let certificates = shown.chain(self.trust.certificates.get(&hello.name));
        let mut distrust = None;
        for certificate in
            certificates.filter(|it| (it.subject.name, Some(it.subject.static_key)) == (hello.name, link.key))
        {
            match member.authority.check(certificate, member.verify) {
                Ok(()) => return Ok(()),
                Err(why) => distrust = Some(why),
            }
        }
        let (host, invite) = (&hello.nickname, "the line that `weft invite` prints on an admin host");
        let text = match distrust {
            None => format!("{host} has no certificate of this network: on {host}, run {invite}"),
            Some(Distrust::Revoked) => {
                format!("{host} was revoked: to bring it back, run `weft reset` there, and then {invite}")
            }
            Some(why) => {
                format!("the certificate of {host} does not count, for {why}; to get another, run there {invite}")
            }
        };
        // Release 0.2.0 could not read the other reason.
        let reason = if link.reads_introductions { RefusalReason::Certificate } else { RefusalReason::WrongPassword };
        Err(Refusal::new(reason, text))
    }

    /// Signs a message for a peer that is no neighbour, if we have a certificate.
    pub(super) fn sign(&self, to: PeerName, body: Vec<u8>) -> Vec<u8> {
        let Some(member) = self.member().filter(|_| self.conns.direct(to).is_none()) else {
            return body;
        };
        let signature = member.key.sign(&digest(self.config.name, to, &body));
        [&[SIGNED], signature.emit().as_slice(), &body].concat()
    }

    /// The body of a message for us, unless it may be of another peer than it says.
    pub(super) fn authenticate(&self, routed: Routed, is_from_source: bool) -> Option<Vec<u8>> {
        let member = self.trust.enforced().filter(|_| !is_from_source);
        let Some((&SIGNED, signed)) = routed.body.split_first() else {
            return member.is_none().then_some(routed.body);
        };
        let mut reader = Reader::new(signed);
        let (signature, body) = (Signature::read(&mut reader).ok()?, reader.rest());
        let is_signed = |member: &Member| {
            let digest = digest(routed.source, routed.destination, body);
            let certificate = self.trust.certificates.get(&routed.source);
            certificate.is_some_and(|it| (member.verify)(&it.subject.signing_key, &digest, &signature))
        };
        member.is_none_or(is_signed).then(|| body.to_vec())
    }

    /// A message from an applicant, which may send just one.
    pub(super) fn take_application(&mut self, conn: ConnId, invitation: InvitationId, message: Control, now: Instant) {
        let link = self.conns.links.get_mut(&conn);
        let key = link.and_then(|link| link.key.filter(|_| !std::mem::replace(&mut link.greeted, true)));
        let (Control::Join(body), Some(static_key)) = (message, key) else {
            return self.not_due(conn, "message of an applicant", now);
        };
        self.events.push_back(Event::Application(Application { conn, invitation, static_key, body }));
    }

    /// Gives an applicant its answer, or the reason why it gets none, and ends its connection.
    pub fn answer_applicant(&mut self, conn: ConnId, answer: Result<Vec<u8>, String>, now: Instant) {
        match answer {
            Ok(answer) => {
                self.send_control(conn, &Control::Join(answer), now);
                self.refuse(conn, RefusalReason::Unneeded, "the applicant has its answer", now);
            }
            Err(why) => self.refuse(conn, RefusalReason::Invitation, &why, now),
        }
        self.finish(now);
    }
}

fn digest(source: PeerName, destination: PeerName, body: &[u8]) -> Digest {
    let hasher = Hasher::new(Purpose::Message).bytes(source.to_bytes());
    hasher.bytes(destination.to_bytes()).bytes(body).finish()
}
