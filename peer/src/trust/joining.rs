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
//! A host that has a certificate first *inquires*: it sends that too, and learns whether it is still valid. An inquiry
//! does not use up the invitation. Its signature is one that an admin without a roster refuses.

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

/// The joining host's end of a connection to an admin.
#[derive(Debug)]
pub struct Joining {
    applicant: Applicant,
    subject: Subject,
    network: Fingerprint,
    is_inquiry: bool,
}

/// An admin's decision on an application or an inquiry.
#[derive(Debug)]
pub enum Verdict {
    /// The host belongs to the network.
    Admitted(Box<Joined>),
    /// The certificate of an inquiry is revoked.
    Revoked,
    /// The certificate of an inquiry is not valid in this network.
    Unknown,
}

/// The first byte of the reply to an inquiry if the certificate is valid. A signed [`Welcome`] follows it.
pub(super) const ADMITTED: u8 = 0;
/// The reply to an inquiry about a revoked certificate.
pub(super) const REVOKED: u8 = 1;
/// The reply to an inquiry about a certificate that is invalid for any other reason.
pub(super) const UNKNOWN: u8 = 2;

/// The certificate, keys and settings that a host receives when it is admitted.
#[derive(Debug)]
pub struct Joined {
    /// The host's certificate and the network's keys, which the caller must save.
    pub trust: TrustState,
    /// The network's settings, by the names of their flags.
    pub settings: BTreeMap<String, String>,
    /// The network's address pools, each with the id of its ring if it has one.
    pub rings: BTreeMap<String, Option<RingId>>,
}

/// An admin's reply to a host that it admits, sent as signed JSON.
#[derive(Serialize, Deserialize)]
pub(super) struct Welcome {
    pub(super) network_keys: BTreeSet<PublicKey>,
    pub(super) certificate: Certificate,
    pub(super) psks: Vec<String>,
    pub(super) settings: BTreeMap<String, String>,
    pub(super) rings: BTreeMap<String, Option<RingId>>,
}

impl Joining {
    /// Starts a connection that redeems the token, or that inquires about a `certificate`. `seed` is random, and must
    /// not be reused.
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

    /// Takes the bytes that have to be written to the stream.
    pub fn take_output(&mut self) -> Vec<u8> {
        self.applicant.take_output()
    }

    /// Handles bytes from the stream. Returns the admin's verdict once it is complete.
    ///
    /// # Errors
    /// The other side has refused, or is not an admin of the token's network.
    pub fn handle_bytes(&mut self, bytes: &[u8]) -> Result<Option<Verdict>, Refusal> {
        match self.applicant.handle_bytes(bytes) {
            Ok(Some(answer)) => self.read_verdict(&answer).map(Some).ok_or_else(other_network),
            Ok(None) => Ok(None),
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
        let signature = AdminSignature::read(&mut reader).ok()?;
        let text = reader.rest();
        let Welcome { network_keys, certificate, psks, settings, rings } = serde_json::from_slice(text).ok()?;
        let authority = Authority { network_keys, ..Authority::default() };
        authority.check_signature(&signature, &welcome_digest(text), verify).ok()?;
        let is_ours = authority.fingerprint() == self.network && certificate.subject == self.subject;
        if !is_ours {
            return None;
        }
        Some(Joined { trust: TrustState::new(authority.network_keys, certificate, psks), settings, rings })
    }
}

impl Welcome {
    pub(super) fn sign(&self, admin: &Admin) -> Result<Vec<u8>, String> {
        let text = serde_json::to_vec(self).map_err(|error| format!("the answer cannot be encoded: {error}"))?;
        let mut writer = Writer::new();
        admin.sign(&welcome_digest(&text)).write(&mut writer);
        writer.raw(&text);
        Ok(writer.into_bytes())
    }
}

/// Returns the applicant's subject, and its certificate if it inquires. Returns `None` unless the application is signed
/// with the invitation's `key` and names the host at the other end of the connection.
pub(super) fn read_application(application: &Application, key: &PublicKey) -> Option<(Subject, Option<Certificate>)> {
    let mut reader = Reader::new(&application.body);
    let subject = Subject::read(&mut reader).ok()?;
    let signature = Signature::read(&mut reader).ok()?;
    let certificate = Certificate::parse(reader.rest()).ok();
    let has_its_name = match &certificate {
        Some(certificate) => certificate.subject == subject,
        None => subject.name == weft_router::name_of_key(&subject.static_key),
    };
    let is_signed = verify(key, &application_digest(&subject, certificate.as_ref()), &signature);
    if !has_its_name || subject.static_key != application.static_key || !is_signed {
        return None;
    }
    Some((subject, certificate))
}

fn other_network() -> Refusal {
    Refusal::new(RefusalReason::OtherCluster, "the invitation is for another network")
}

fn application_digest(subject: &Subject, certificate: Option<&Certificate>) -> Digest {
    let mut hasher = Hasher::new(Purpose::Application).bytes(subject.emit());
    if let Some(certificate) = certificate {
        hasher = hasher.bytes(certificate.emit());
    }
    hasher.finish()
}

fn welcome_digest(text: &[u8]) -> Digest {
    Hasher::new(Purpose::Welcome).bytes(text).finish()
}
