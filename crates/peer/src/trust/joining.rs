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

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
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
}

/// What a host has once it is admitted.
#[derive(Debug)]
pub struct Joined {
    /// To be saved.
    pub trust: TrustState,
    /// The network's settings, by the names of their flags.
    pub settings: BTreeMap<String, String>,
}

/// An admin's answer.
#[derive(Serialize, Deserialize)]
pub(super) struct Welcome {
    pub(super) network_keys: BTreeSet<PublicKey>,
    pub(super) certificate: Certificate,
    pub(super) psks: Vec<String>,
    pub(super) settings: BTreeMap<String, String>,
}

impl Joining {
    /// Begins a connection. `seed` is random, and must not be reused.
    pub fn new(identity: &Identity, token: &Token, seed: [u8; 32]) -> Self {
        let subject = super::subject(identity, identity.peer_name());
        let signature = token.key().sign(&application_digest(&subject));
        let application = [subject.emit(), signature.emit()].concat();
        Self { applicant: Applicant::new(identity.clone(), token, application, seed), subject, network: token.network }
    }

    /// Bytes to be written to the stream.
    pub fn take_output(&mut self) -> Vec<u8> {
        self.applicant.take_output()
    }

    /// Takes bytes from the stream; returns the result once it is there.
    ///
    /// # Errors
    /// The other side has refused, or is no admin of the token's network.
    pub fn handle_bytes(&mut self, bytes: &[u8]) -> Result<Option<Joined>, Refusal> {
        let other_network = || Refusal::new(RefusalReason::OtherCluster, "the invitation is for another network");
        match self.applicant.handle_bytes(bytes) {
            Ok(Some(answer)) => self.read_welcome(&answer).map(Some).ok_or_else(other_network),
            Ok(None) => Ok(None),
            // So says release 0.2.0 too, in other words.
            Err(refusal) if refusal.reason == RefusalReason::OtherCluster => Err(other_network()),
            Err(refusal) => Err(refusal),
        }
    }

    fn read_welcome(&self, answer: &[u8]) -> Option<Joined> {
        let mut reader = Reader::new(answer);
        let (signature, text) = (AdminSignature::read(&mut reader).ok()?, reader.rest());
        let Welcome { network_keys, certificate, psks, settings } = serde_json::from_slice(text).ok()?;
        let authority = Authority { network_keys, ..Authority::default() };
        authority.check_signature(&signature, &welcome_digest(text), verify).ok()?;
        let is_ours = authority.fingerprint() == self.network && certificate.subject == self.subject;
        let trust =
            TrustState { network_keys: authority.network_keys, certificate, psks, network_key: None, converting: None };
        is_ours.then_some(Joined { trust, settings })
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

/// The host that applies, if it has the invitation with this key and is at the other end of the connection.
pub(super) fn read_application(application: &Application, key: &PublicKey) -> Option<Subject> {
    let mut reader = Reader::new(&application.body);
    let (subject, signature) = (Subject::read(&mut reader).ok()?, Signature::read(&mut reader).ok()?);
    let is_its =
        subject.static_key == application.static_key && subject.name == weft_router::name_of_key(&subject.static_key);
    (is_its && verify(key, &application_digest(&subject), &signature)).then_some(subject)
}

fn application_digest(subject: &Subject) -> Digest {
    Hasher::new(Purpose::Application).bytes(subject.emit()).finish()
}

fn welcome_digest(text: &[u8]) -> Digest {
    Hasher::new(Purpose::Welcome).bytes(text).finish()
}
