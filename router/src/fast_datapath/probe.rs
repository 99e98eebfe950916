//! The probes of one connection through the VXLAN: what both ends offered, and which probes were acknowledged.

use std::fmt;
use std::time::{Duration, Instant};

use ring::hmac::{self, HMAC_SHA256};
use weft_wire::PeerName;
use weft_wire::fast_datapath::{TAG_LEN, VxlanProbe};
use zeroize::Zeroizing;

use crate::ConnId;

/// What is known since the connection began.
#[derive(Debug)]
pub(super) struct ProbeState {
    pub(super) conn: ConnId,
    pub(super) established: bool,
    /// What the peer knows of our end.
    pub(super) our_offer: Option<Offer>,
    /// The number of the peer's newest probe.
    pub(super) newest: u64,
    /// The port of the peer's VXLAN and the key for probes to it, if it is open.
    pub(super) their_offer: Option<(u16, ProbeKey)>,
    /// The peer's reason for not being open.
    pub(super) refused: Option<String>,
    /// The numbers of the last probe sent and of the last one acknowledged.
    pub(super) sent: u64,
    pub(super) acked: u64,
    /// How many were acknowledged in a row, and since when.
    pub(super) acks: u32,
    pub(super) acks_since: Instant,
    pub(super) due: Instant,
}

#[derive(Debug)]
pub(super) enum Offer {
    /// Probes to us are authenticated with this key.
    Open(ProbeKey),
    Closed(String),
}

/// The key that authenticates probes in one direction.
#[derive(Clone)]
pub(super) struct ProbeKey(Zeroizing<[u8; 32]>);

impl ProbeState {
    pub(super) fn new(conn: ConnId, now: Instant) -> Self {
        Self {
            conn,
            established: false,
            our_offer: None,
            newest: 0,
            their_offer: None,
            refused: None,
            sent: 0,
            acked: 0,
            acks: 0,
            acks_since: now,
            due: now,
        }
    }

    /// The path may have changed: earlier acknowledgements no longer count.
    pub(super) fn restart(&mut self, now: Instant) {
        self.acked = self.sent;
        self.acks = 0;
        self.due = now;
    }

    pub(super) fn is_due(&self, now: Instant) -> bool {
        now >= self.due
    }

    pub(super) fn unacked(&self) -> u64 {
        self.sent - self.acked
    }

    /// A probe arrived at the peer.
    pub(super) fn handle_ack(&mut self, number: u64, in_use: bool, now: Instant) {
        if number <= self.acked || number > self.sent {
            return;
        }
        if number > self.acked + 1 || self.acks == 0 {
            (self.acks, self.acks_since) = (0, now);
        }
        self.acks = self.acks.saturating_add(1);
        self.acked = number;
        if !in_use {
            // Probes had become rare.
            self.due = self.due.min(now + RETRY_INTERVAL);
        }
    }

    /// The probe that is due.
    pub(super) fn next_probe(&mut self, us: PeerName, mtu: u16, in_use: bool, now: Instant) -> VxlanProbe {
        let unacked = self.unacked();
        let pause = match (in_use, unacked) {
            (true, 0) => PROBE_INTERVAL,
            (true, _) => RETRY_INTERVAL,
            (false, 0..FIRST_PROBES) if self.acks < MIN_ACKS => FIRST_INTERVAL,
            (false, 0..UNREACHABLE) => RETRY_INTERVAL * 2,
            (false, UNREACHABLE..) => UNREACHABLE_INTERVAL,
        };
        self.sent += 1;
        self.due = now + pause;
        VxlanProbe { sender: us, number: self.sent, len: VxlanProbe::len_for(mtu) }
    }
}

impl ProbeKey {
    pub(super) fn new(key: [u8; 32]) -> Self {
        Self(Zeroizing::new(key))
    }

    pub(super) fn bytes(&self) -> &[u8] {
        self.0.as_slice()
    }

    pub(super) fn sign(&self, probe: &VxlanProbe) -> [u8; TAG_LEN] {
        let tag = hmac::sign(&self.key(), &probe.signed());
        tag.as_ref().first_chunk().copied().unwrap_or_default()
    }

    pub(super) fn verify(&self, probe: &VxlanProbe, tag: &[u8; TAG_LEN]) -> bool {
        hmac::verify(&self.key(), &probe.signed(), tag).is_ok()
    }

    fn key(&self) -> hmac::Key {
        hmac::Key::new(HMAC_SHA256, self.0.as_slice())
    }
}

impl fmt::Debug for ProbeKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ProbeKey(..)")
    }
}

/// While the kernel carries frames and no acknowledgement is missing.
pub(super) const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// While an acknowledgement is missing.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// The first probes follow each other fast.
const FIRST_INTERVAL: Duration = Duration::from_millis(100);
const FIRST_PROBES: u64 = 5;
/// After so many without an acknowledgement probes become rare.
const UNREACHABLE: u64 = 40;
const UNREACHABLE_INTERVAL: Duration = Duration::from_secs(5);
/// After so many without an acknowledgement the kernel is not used. On a path that loses one datagram in five
/// that happens by chance once in days.
pub(super) const MAX_UNACKED: u64 = 8;
/// After this many consecutive acknowledgements the kernel is used.
pub(super) const MIN_ACKS: u32 = 3;
