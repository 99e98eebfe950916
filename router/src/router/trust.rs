//! The router in a network with certificates: who may be a neighbour, and whose message it is.
//!
//! A neighbour's certificate must name the key of its handshake. A message that others pass on takes the tunnel from its
//! source to its destination. If either runs release 0.2.0 it is signed instead, and a relay can read and repeat it.
//!
//! ```text
//!  '#' (1) | message, sealed as in `frames::tunnels`
//!  '!' (1) | signature of source, destination and message (64) | message
//! ```
//!
//! Invariant: where certificates are enforced, every connection past its hello has one that counts now.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rand_chacha::ChaCha20Rng;
use weft_trust::{Binary, Certificate, Digest, Distrust, Hasher, Member, Purpose, Signature};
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
/// How long a key for relayed frames is sent with. Each new one is gossiped to all hosts.
const RELAY_KEY_LIFETIME: Duration = Duration::from_secs(3600);
/// How long frames may still come without a tunnel once a conversion has ended, since hosts hear of that one by one.
const CONVERSION_GRACE: Duration = Duration::from_secs(5);

/// What the router has of certificates.
#[derive(Debug, Default)]
pub(super) struct Trust {
    member: Option<Arc<Member>>,
    /// As gossip has them.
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

    /// Shows this certificate and judges by this authority from now on.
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
        if self.rotate_at.is_some_and(|at| at <= now || self.tunnels.is_worn()) {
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

    /// Refuses a connection that is past its hello, unless its peer has a certificate that counts. One that was
    /// begun just before a conversion has shown none, but its peer publishes one.
    pub(super) fn check_certificate(&self, link: &Link) -> Result<(), Refusal> {
        let (Some(member), Some(hello)) = (self.enforced(), &link.hello) else {
            return Ok(());
        };
        let shown = link.certificate.as_deref().into_iter();
        let certificates = shown.chain(self.certificates.get(&hello.name));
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
            Some(Distrust::Unlisted) => {
                format!("{host} is an ephemeral host that the roster does not list: run its `weft join` line again")
            }
            Some(why) => {
                format!("the certificate of {host} does not count, for {why}; to get another, run there {invite}")
            }
        };
        // Release 0.2.0 could not read the other reason.
        let reason = if link.reads_introductions { RefusalReason::Certificate } else { RefusalReason::WrongPassword };
        Err(Refusal::new(reason, text))
    }

    /// Seals or signs a message for a peer that is no neighbour, if we have a certificate.
    pub(super) fn protect(&self, us: PeerName, to: PeerName, body: Vec<u8>) -> Vec<u8> {
        let Some(member) = self.member() else {
            return body;
        };
        if self.tunnels.carries_messages(to) {
            if let Some(sealed) = self.tunnels.seal_message(us, to, &body) {
                return [vec![SEALED], sealed].concat();
            }
        }
        let signature = member.key.sign(&digest(us, to, &body));
        [&[SIGNED], signature.emit().as_slice(), &body].concat()
    }

    /// The body of a message for us, unless it may be of another peer than it says.
    pub(super) fn authenticate(&self, routed: Routed, is_from_source: bool) -> Option<Vec<u8>> {
        let member = self.enforced().filter(|_| !is_from_source);
        let signed = match routed.body.split_first() {
            Some((&SEALED, sealed)) => return self.tunnels.open_message(routed.source, routed.destination, sealed),
            // Its source would have sealed it, so it may be a recording from before an upgrade.
            Some((&SIGNED, _)) if member.is_some() && self.tunnels.carries_messages(routed.source) => return None,
            Some((&SIGNED, signed)) => signed,
            Some(_) | None => return member.is_none().then_some(routed.body),
        };
        let mut reader = Reader::new(signed);
        let (signature, body) = (Signature::read(&mut reader).ok()?, reader.rest());
        let is_signed = |member: &Member| {
            let digest = digest(routed.source, routed.destination, body);
            let certificate = self.certificates.get(&routed.source);
            certificate.is_some_and(|it| (member.verify)(&it.subject.signing_key, &digest, &signature))
        };
        member.is_none_or(is_signed).then(|| body.to_vec())
    }
}

fn digest(source: PeerName, destination: PeerName, body: &[u8]) -> Digest {
    let hasher = Hasher::new(Purpose::Message).bytes(source.to_bytes());
    hasher.bytes(destination.to_bytes()).bytes(body).finish()
}
