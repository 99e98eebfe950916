//! How a new host redeems an invitation, before it has a router.
//!
//! ```text
//!   new host                                                      admin host
//!        handshake with the invitation's key ◀──────────────────▶
//!        its signing key; both keys signed with the invitation's ▶  saves that the invitation is used
//!        ◀ network keys, certificate, key of handshakes, settings; signed as an admin
//! ```
//!
//! The token pins the network keys, so no member can answer in an admin's place.
//!
//! A host that has a certificate first *inquires*: it sends that too, and learns whether it still counts. An inquiry uses
//! no invitation up. Its signature is one that an admin without a roster refuses.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use weft_ipam::RingId;
use weft_router::{Applicant, Application, Identity};
use weft_trust::{
    Admin, AdminSignature, Authority, Binary, Certificate, Digest, Fingerprint, Hasher, PublicKey, Purpose, Signature,
    Subject, Token, verify,
};
use weft_wire::codec::{Reader, Writer};
use weft_wire::control::{Refusal, RefusalReason};

use crate::state::TrustState;

/// A new host's end of one connection.
#[derive(Debug)]
pub struct Joining {
    applicant: Applicant,
    subject: Subject,
    network: Fingerprint,
    is_inquiry: bool,
}

/// An admin's verdict.
#[derive(Debug)]
pub enum Verdict {
    /// The host belongs to the network.
    Admitted(Box<Joined>),
    /// The certificate of an inquiry is revoked.
    Revoked,
    /// The certificate of an inquiry counts for nothing in this network.
    Unknown,
}

/// How the answer to an inquiry begins. A welcome follows the first.
pub(super) const ADMITTED: u8 = 0;
pub(super) const REVOKED: u8 = 1;
pub(super) const UNKNOWN: u8 = 2;

/// What a host has once it is admitted.
#[derive(Debug)]
pub struct Joined {
    /// To be saved.
    pub trust: TrustState,
    /// The network's settings, by the names of their flags.
    pub settings: BTreeMap<String, String>,
    /// The network's address pools, each with the id of its ring if it has one. Release 0.2.0 does not tell.
    pub rings: Option<BTreeMap<String, Option<RingId>>>,
}

/// An admin's answer.
#[derive(Serialize, Deserialize)]
pub(super) struct Welcome {
    pub(super) network_keys: BTreeSet<PublicKey>,
    pub(super) certificate: Certificate,
    pub(super) psks: Vec<String>,
    pub(super) settings: BTreeMap<String, String>,
    #[serde(default)]
    pub(super) rings: Option<BTreeMap<String, Option<RingId>>>,
}

impl Joining {
    /// Begins a connection that redeems the token, or that inquires about a `certificate`. `seed` is random, and must not
    /// be reused.
    pub fn new(identity: &Identity, token: &Token, certificate: Option<&Certificate>, seed: [u8; 32]) -> Self {
        let name = certificate.map_or(identity.peer_name(), |certificate| certificate.subject.name);
        let subject = super::subject(identity, name);
        let signature = token.key().sign(&application_digest(&subject, certificate));
        let application =
            [subject.emit(), signature.emit(), certificate.map(Binary::emit).unwrap_or_default()].concat();
        Self {
            applicant: Applicant::new(identity.clone(), token, application, seed),
            subject,
            network: token.network,
            is_inquiry: certificate.is_some(),
        }
    }

    /// Bytes to be written to the stream.
    pub fn take_output(&mut self) -> Vec<u8> {
        self.applicant.take_output()
    }

    /// Takes bytes from the stream; returns the result once it is there.
    ///
    /// # Errors
    /// The other side has refused, or is no admin of the token's network.
    pub fn handle_bytes(&mut self, bytes: &[u8]) -> Result<Option<Verdict>, Refusal> {
        let other_network = || Refusal::new(RefusalReason::OtherCluster, "the invitation is for another network");
        match self.applicant.handle_bytes(bytes) {
            Ok(Some(answer)) => self.read_verdict(&answer).map(Some).ok_or_else(other_network),
            Ok(None) => Ok(None),
            // So says release 0.2.0 too, in other words.
            Err(refusal) if refusal.reason == RefusalReason::OtherCluster => Err(other_network()),
            Err(refusal) => Err(refusal),
        }
    }

    fn read_verdict(&self, answer: &[u8]) -> Option<Verdict> {
        let welcome = match answer {
            _ if !self.is_inquiry => answer,
            [ADMITTED, welcome @ ..] => welcome,
            [REVOKED] => return Some(Verdict::Revoked),
            _ => return Some(Verdict::Unknown),
        };
        Some(Verdict::Admitted(self.read_welcome(welcome)?.into()))
    }

    fn read_welcome(&self, answer: &[u8]) -> Option<Joined> {
        let mut reader = Reader::new(answer);
        let (signature, text) = (AdminSignature::read(&mut reader).ok()?, reader.rest());
        let Welcome { network_keys, certificate, psks, settings, rings } = serde_json::from_slice(text).ok()?;
        let authority = Authority { network_keys, ..Authority::default() };
        authority.check_signature(&signature, &welcome_digest(text), verify).ok()?;
        let is_ours = authority.fingerprint() == self.network && certificate.subject == self.subject;
        is_ours.then(|| Joined { trust: TrustState::new(authority.network_keys, certificate, psks), settings, rings })
    }
}

impl Welcome {
    pub(super) fn sign(&self, admin: &Admin) -> Vec<u8> {
        // Every field can be represented in JSON.
        let text = serde_json::to_vec(self).unwrap_or_default();
        let mut w = Writer::new();
        admin.sign(&welcome_digest(&text)).write(&mut w);
        w.raw(&text);
        w.into_bytes()
    }
}

/// The host that applies, and its certificate if it inquires. `None` unless it has the invitation with this key, and is at
/// the other end of the connection.
pub(super) fn read_application(application: &Application, key: &PublicKey) -> Option<(Subject, Option<Certificate>)> {
    let mut reader = Reader::new(&application.body);
    let (subject, signature) = (Subject::read(&mut reader).ok()?, Signature::read(&mut reader).ok()?);
    let certificate = Certificate::parse(reader.rest()).ok();
    let has_its_name = match &certificate {
        Some(certificate) => certificate.subject == subject,
        None => subject.name == weft_router::name_of_key(&subject.static_key),
    };
    let is_signed = verify(key, &application_digest(&subject, certificate.as_ref()), &signature);
    (has_its_name && subject.static_key == application.static_key && is_signed).then_some((subject, certificate))
}

fn application_digest(subject: &Subject, certificate: Option<&Certificate>) -> Digest {
    let hasher = Hasher::new(Purpose::Application).bytes(subject.emit());
    certificate.into_iter().fold(hasher, |hasher, certificate| hasher.bytes(certificate.emit())).finish()
}

fn welcome_digest(text: &[u8]) -> Digest {
    Hasher::new(Purpose::Welcome).bytes(text).finish()
}
