//! The probes of one connection through the VXLAN: what both ends offered, and which probes were acknowledged.

use std::fmt;
use std::time::{Duration, Instant};

use ring::hmac::{self, HMAC_SHA256};
use weft_wire::PeerName;
use weft_wire::fast_datapath::{TAG_LEN, VxlanProbe};
use zeroize::Zeroizing;

use crate::ConnId;

/// The offers and probe counters of the fast datapath on one connection.
#[derive(Debug)]
pub(super) struct ProbeState {
    pub(super) conn: ConnId,
    pub(super) established: bool,
    /// The offer that we last sent to the peer.
    pub(super) our_offer: Option<Offer>,
    /// The number of the peer's newest probe.
    pub(super) newest: u64,
    /// The port of the peer's VXLAN and the key for probes to it, if it is open.
    pub(super) their_offer: Option<(u16, ProbeKey)>,
    /// The peer's reason for not being open.
    pub(super) refused: Option<String>,
    /// The number of the last probe sent.
    pub(super) sent: u64,
    /// The number of the last probe acknowledged.
    pub(super) acked: u64,
    /// The count of consecutively acknowledged probes.
    pub(super) acks: u32,
    /// The time of the first of the consecutive acknowledgements.
    pub(super) acks_since: Instant,
    /// The time of the next probe.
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

    /// Discards earlier acknowledgements and makes a probe due now, because the path may have changed.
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

    /// Handles the peer's acknowledgement of a probe.
    pub(super) fn handle_ack(&mut self, number: u64, in_use: bool, now: Instant) {
        if number <= self.acked || number > self.sent {
            return;
        }
        if number > self.acked + 1 || self.acks == 0 {
            self.acks = 0;
            self.acks_since = now;
        }
        self.acks = self.acks.saturating_add(1);
        self.acked = number;
        if !in_use {
            // The next probe may have been scheduled at the long interval of an unreachable peer.
            self.due = self.due.min(now + PROBE_RETRY_INTERVAL);
        }
    }

    /// Returns the next probe, and schedules the one after it.
    pub(super) fn next_probe(&mut self, us: PeerName, mtu: u16, in_use: bool, now: Instant) -> VxlanProbe {
        let unacked = self.unacked();
        let pause = match (in_use, unacked) {
            (true, 0) => PROBE_INTERVAL,
            (true, _) => PROBE_RETRY_INTERVAL,
            (false, 0..INITIAL_PROBES) if self.acks < MIN_ACKS => INITIAL_PROBE_INTERVAL,
            (false, 0..UNREACHABLE_AFTER_PROBES) => PROBE_RETRY_INTERVAL * 2,
            (false, UNREACHABLE_AFTER_PROBES..) => UNREACHABLE_PROBE_INTERVAL,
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

/// The interval between VXLAN probes while the kernel is used and no acknowledgement is missing.
pub(super) const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// The interval between VXLAN probes while an acknowledgement is missing.
const PROBE_RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// The interval between the first probes, short so that the fast datapath starts quickly.
const INITIAL_PROBE_INTERVAL: Duration = Duration::from_millis(100);
/// The number of unacknowledged probes that are sent at the initial interval.
const INITIAL_PROBES: u64 = 5;
/// The number of unacknowledged probes after which the peer counts as unreachable, and is probed rarely.
const UNREACHABLE_AFTER_PROBES: u64 = 40;
/// The interval between VXLAN probes to an unreachable peer.
const UNREACHABLE_PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// The number of consecutive unacknowledged probes after which the kernel is no longer used. On a path that loses one
/// datagram in five, that happens by chance once in days.
pub(super) const MAX_UNACKED: u64 = 8;
/// The number of consecutive acknowledgements after which the kernel is used.
pub(super) const MIN_ACKS: u32 = 3;
