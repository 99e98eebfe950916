//! The router's checks in a network with certificates: which peers may be neighbours, and who has sent a message.
//!
//! A neighbour's certificate must name the key of its handshake. A message that others pass on takes the tunnel from its
//! source to its destination. Until the tunnel's keys have arrived it is signed instead, and a relay can read and repeat it.
//!
//! ```text
//!  '#' (1) | message, sealed as in `frames::tunnels`
//!  '!' (1) | signature of source, destination and message (64) | message
//! ```
//!
//! Invariant: where certificates are enforced, every connection past its hello has one that is valid now.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rand_chacha::ChaCha20Rng;
use weft_trust::{Binary, Certificate, Digest, Hasher, Member, Purpose, Signature, TrustError};
use weft_wire::PeerName;
use weft_wire::codec::Reader;
use weft_wire::control::{Refusal, RefusalReason, Routed};

use super::event_queue::EventQueue;
use crate::Event;
use crate::frames::tunnels::Tunnels;
use crate::neighbours::link::Link;

/// The first bytes of a sealed and of a signed message; no other message begins with them.
const SEALED: u8 = b'#';
const SIGNED: u8 = b'!';
/// The bytes that a signature adds to a message. A seal adds fewer.
pub(super) const SIGNED_LEN: usize = 65;
/// The time for which a key for relayed frames is used for sending. Each new one is gossiped to all hosts.
const RELAY_KEY_LIFETIME: Duration = Duration::from_hours(1);
/// The time for which frames without a tunnel are still accepted after a conversion has ended, since hosts learn of
/// that one by one.
const CONVERSION_GRACE: Duration = Duration::from_secs(5);

/// The certificates and tunnel keys that the router holds.
#[derive(Debug, Default)]
pub(super) struct Trust {
    member: Option<Arc<Member>>,
    /// The certificates that other peers publish by gossip.
    pub(super) certificates: BTreeMap<PeerName, Certificate>,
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

    pub(super) fn member(&self) -> Option<&Member> {
        self.member.as_deref()
    }

    /// Sets the certificate that this host presents, and the authority that it checks peers against.
    pub(super) fn set_member(
        &mut self,
        member: Arc<Member>,
        rng: &mut ChaCha20Rng,
        events: &mut EventQueue,
        now: Instant,
    ) {
        let is_enforced = member.is_enforced;
        match self.member.replace(member) {
            None => {
                self.rotate_relay_key(rng, events, now);
                self.tunnels.is_required = is_enforced;
            }
            Some(before) if is_enforced && !before.is_enforced => self.grace_until = Some(now + CONVERSION_GRACE),
            Some(_) => {}
        }
        self.tunnels.is_used = is_enforced;
        events.push_back(Event::TunnelsChanged);
    }

    pub(super) fn handle_timeout(&mut self, rng: &mut ChaCha20Rng, events: &mut EventQueue, now: Instant) {
        if self.rotate_at.is_some_and(|at| at <= now || self.tunnels.needs_rotation()) {
            self.rotate_relay_key(rng, events, now);
        }
        if self.grace_until.take_if(|until| *until <= now).is_some() {
            self.tunnels.is_required = true;
            events.push_back(Event::TunnelsChanged);
        }
    }

    fn rotate_relay_key(&mut self, rng: &mut ChaCha20Rng, events: &mut EventQueue, now: Instant) {
        self.tunnels.rotate(rng);
        self.rotate_at = Some(now + RELAY_KEY_LIFETIME);
        events.push_back(Event::TunnelsChanged);
    }

    /// Refuses a connection that is past its hello, unless its peer has a valid certificate. A connection that started
    /// just before a conversion has presented none, so the certificate that its peer publishes is accepted too.
    pub(super) fn check_certificate(&self, link: &Link) -> Result<(), Refusal> {
        let (Some(member), Some(hello)) = (self.enforced(), &link.hello) else {
            return Ok(());
        };

        let presented = link.certificate.as_deref();
        let published = self.certificates.get(&hello.name);
        let mut distrust = None;
        for certificate in presented.into_iter().chain(published) {
            if certificate.subject.name != hello.name || Some(certificate.subject.static_key) != link.key {
                continue;
            }
            match member.authority.check(certificate, member.verify) {
                Ok(()) => return Ok(()),
                Err(why) => distrust = Some(why),
            }
        }

        let host = &hello.nickname;
        let invite = "the line that `weft invite` prints on an admin host";
        let text = match distrust {
            None => format!("{host} has no certificate of this network: on {host}, run {invite}"),
            Some(TrustError::Revoked) => {
                format!(
                    "{host} was revoked: to bring it back, run `weft host revoke --undo` on an admin host; or run `weft reset` there, and then {invite}"
                )
            }
            Some(TrustError::Unlisted) => {
                format!("{host} is an ephemeral host that the roster does not list: run its `weft join` line again")
            }
            Some(why) => {
                format!("the certificate of {host} is not valid, because {why}; to get another, run there {invite}")
            }
        };
        Err(Refusal::new(RefusalReason::Certificate, text))
    }

    /// Seals or signs a message for a peer that is no neighbour, if we have a certificate.
    pub(super) fn protect(&self, us: PeerName, to: PeerName, body: Vec<u8>) -> Vec<u8> {
        let Some(member) = self.member() else {
            return body;
        };
        if self.tunnels.carries_messages(to)
            && let Some(sealed) = self.tunnels.seal_message(us, to, &body)
        {
            return [vec![SEALED], sealed].concat();
        }
        let signature = member.key.sign(&digest(us, to, &body));
        [&[SIGNED], signature.emit().as_slice(), &body].concat()
    }

    /// Returns the body of a message for us; `None` if its source must be proved and is not.
    pub(super) fn authenticate(&self, routed: Routed, is_from_source: bool) -> Option<Vec<u8>> {
        // A message that comes straight from its source is authenticated by the connection.
        let member = if is_from_source { None } else { self.enforced() };
        let signed = match routed.body.split_first() {
            Some((&SEALED, sealed)) => return self.tunnels.open_message(routed.source, routed.destination, sealed),
            // This source seals its messages, so a signed one may be a recording from before its keys arrived.
            Some((&SIGNED, _)) if member.is_some() && self.tunnels.carries_messages(routed.source) => return None,
            Some((&SIGNED, signed)) => signed,
            Some(_) | None if member.is_some() => return None,
            Some(_) | None => return Some(routed.body),
        };

        let mut reader = Reader::new(signed);
        let signature = Signature::read(&mut reader).ok()?;
        let body = reader.rest();
        if let Some(member) = member {
            let certificate = self.certificates.get(&routed.source)?;
            let digest = digest(routed.source, routed.destination, body);
            if !(member.verify)(&certificate.subject.signing_key, &digest, &signature) {
                return None;
            }
        }
        Some(body.to_vec())
    }
}

fn digest(source: PeerName, destination: PeerName, body: &[u8]) -> Digest {
    Hasher::new(Purpose::Message).bytes(source.to_bytes()).bytes(destination.to_bytes()).bytes(body).finish()
}
