//! Lets a control connection go on without TCP: its bytes then travel in sealed datagrams, on the path that frames take.
//!
//! ```text
//!   Attached ── TCP is reset or silent, its address has failed, or a relayed connection has a path ──▶ Detached
//! ```
//!
//! Both ends number their bytes and keep them until they are acknowledged, also while TCP carries them. So the change
//! loses none, and nothing above the byte stream notices it. There is no way back, since none is needed: the paths include
//! data streams. Control traffic is light, so a fixed window and a retransmission timer stand in for congestion control.
//!
//! Invariant: what is delivered is what was sent, in order and once; memory is bounded by [`MAX_UNACKNOWLEDGED`] and
//! [`WINDOW`].

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use weft_wire::Backoff;
use weft_wire::control::MAX_CONTROL;
use weft_wire::handover::Bytes;
use weft_wire::message::{SEGMENT_LEN, SegmentHeader};
use weft_wire::packet::OVERHEAD;

use crate::probes::path_mtu::BASE_SIZE;

/// The numbered bytes of one control connection.
#[derive(Debug, Default)]
pub(crate) struct Segments {
    /// The number of our bytes that the neighbour has acknowledged; `None` until they are numbered.
    acknowledged: Option<u64>,
    unacknowledged: VecDeque<u8>,
    /// The number of unacknowledged bytes that were sent in segments since the last timeout.
    in_flight: usize,
    resend_at: Option<Instant>,
    /// The number of retransmission timeouts since the last progress.
    timeouts: u32,
    /// The number of the neighbour's bytes that have arrived in order; `None` until they are numbered.
    received: Option<u64>,
    /// The value of `received` in our last acknowledgement.
    reported: u64,
    owes_acknowledgement: bool,
    /// Segments that have overtaken others, by offset.
    out_of_order: BTreeMap<u64, Vec<u8>>,
    is_detached: bool,
}

/// [`Segments`] in a handover.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct HandedSegments {
    acknowledged: Option<u64>,
    unacknowledged: Bytes,
    received: Option<u64>,
    pub(crate) is_detached: bool,
}

/// The error that too many bytes are unacknowledged by the neighbour.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Overflow;

impl Segments {
    /// Starts to number our bytes, unless they are numbered already. Returns whether this call started it.
    pub(crate) fn begin_sending(&mut self) -> bool {
        let is_new = self.acknowledged.is_none();
        self.acknowledged.get_or_insert(0);
        is_new
    }

    /// Starts to number the neighbour's bytes, unless they are numbered already. `received` is the number that have
    /// arrived so far.
    pub(crate) fn begin_receiving(&mut self, received: usize) {
        self.received.get_or_insert(received as u64);
    }

    /// Returns whether our bytes are numbered.
    fn is_sending(&self) -> bool {
        self.acknowledged.is_some()
    }

    /// Returns whether both ends number their bytes, and TCP still carries them.
    pub(crate) fn can_detach(&self) -> bool {
        self.is_sending() && self.received.is_some() && !self.is_detached
    }

    pub(crate) fn is_detached(&self) -> bool {
        self.is_detached
    }

    /// Sends all bytes in segments from now on, beginning with those that may not have arrived.
    pub(crate) fn detach(&mut self) {
        self.is_detached = true;
    }

    /// Takes bytes to send. Unless the connection is detached, the caller also writes them to TCP.
    pub(crate) fn send(&mut self, bytes: &[u8]) -> Result<(), Overflow> {
        if self.is_sending() {
            self.unacknowledged.extend(bytes);
        }
        if self.unacknowledged.len() > MAX_UNACKNOWLEDGED { Err(Overflow) } else { Ok(()) }
    }

    /// Counts bytes that have arrived over TCP.
    pub(crate) fn count_received(&mut self, len: usize) {
        if let Some(received) = &mut self.received {
            *received += len as u64;
            self.owes_acknowledgement |= *received - self.reported >= ACKNOWLEDGE_EVERY;
        }
    }

    /// Returns whether an acknowledgement covers bytes that were never sent, as when a third party has written into the
    /// TCP connection.
    pub(crate) fn is_unsent(&self, received: u64) -> bool {
        self.acknowledged.is_some_and(|acknowledged| received > acknowledged + self.unacknowledged.len() as u64)
    }

    /// Handles a segment, and returns the bytes that follow those received so far.
    pub(crate) fn handle(&mut self, header: SegmentHeader, payload: &[u8]) -> Vec<u8> {
        self.handle_acknowledgement(header.received);
        if !self.is_detached || payload.is_empty() {
            return Vec::new();
        }
        let Some(received) = &mut self.received else {
            return Vec::new();
        };

        self.owes_acknowledgement = true;
        // The neighbour's window begins at the last byte that it knows to have arrived.
        let fits = header.offset < *received + WINDOW as u64 && payload.len() <= MAX_PAYLOAD;
        if fits && (self.out_of_order.len() < MAX_OUT_OF_ORDER || header.offset <= *received) {
            self.out_of_order.insert(header.offset, payload.to_vec());
        }

        let mut bytes = Vec::new();
        while let Some(next) = self.out_of_order.first_entry().filter(|entry| *entry.key() <= *received) {
            let (offset, payload) = next.remove_entry();
            let duplicate_len = usize::try_from(*received - offset).unwrap_or(usize::MAX);
            let new = payload.get(duplicate_len..).unwrap_or_default();
            bytes.extend_from_slice(new);
            *received += new.len() as u64;
        }
        bytes
    }

    /// Returns the next segment to send, if any. `rtt` is the round-trip time of the path.
    pub(crate) fn poll_segment(&mut self, rtt: Duration, now: Instant) -> Option<(SegmentHeader, Vec<u8>)> {
        let (acknowledged, received) = self.acknowledged.zip(self.received)?;
        if self.resend_at.take_if(|at| *at <= now).is_some() {
            self.in_flight = 0;
            self.timeouts = self.timeouts.saturating_add(1);
        }

        let sendable = if self.is_detached { self.unacknowledged.len().min(WINDOW) } else { 0 };
        let end = sendable.min(self.in_flight + MAX_PAYLOAD).max(self.in_flight);
        let payload: Vec<u8> = self.unacknowledged.range(self.in_flight..end).copied().collect();
        let offset = acknowledged + self.in_flight as u64;
        self.in_flight = end;
        if self.in_flight > 0 && self.resend_at.is_none() {
            let timeout = Backoff::doubling(MIN_RETRANSMISSION_TIMEOUT.max(rtt * 2), MAX_RETRANSMISSION_TIMEOUT)
                .pause_after(self.timeouts);
            self.resend_at = Some(now + timeout);
        }

        if !std::mem::take(&mut self.owes_acknowledgement) && payload.is_empty() {
            return None;
        }
        self.reported = received;
        Some((SegmentHeader { is_detached: self.is_detached, is_last: false, received, offset }, payload))
    }

    /// Returns the header that announces our exit to the neighbour; `None` unless the neighbour reads segments.
    pub(crate) fn last_header(&self) -> Option<SegmentHeader> {
        let (offset, received) = self.acknowledged.zip(self.received)?;
        Some(SegmentHeader { is_detached: self.is_detached, is_last: true, received, offset })
    }

    /// Returns the time of the next retransmission.
    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        self.resend_at
    }

    pub(crate) fn hand_over(&self) -> HandedSegments {
        HandedSegments {
            acknowledged: self.acknowledged,
            unacknowledged: Vec::from(self.unacknowledged.clone()).into(),
            received: self.received,
            is_detached: self.is_detached,
        }
    }

    pub(crate) fn resume(handed: HandedSegments) -> Self {
        Self {
            acknowledged: handed.acknowledged,
            unacknowledged: handed.unacknowledged.0.iter().copied().collect(),
            received: handed.received,
            is_detached: handed.is_detached,
            ..Self::default()
        }
    }

    fn handle_acknowledgement(&mut self, received: u64) {
        let Some(acknowledged) = &mut self.acknowledged else {
            return;
        };
        let new = usize::try_from(received.saturating_sub(*acknowledged)).unwrap_or(usize::MAX);
        if new == 0 || new > self.unacknowledged.len() {
            return;
        }
        *acknowledged = received;
        self.unacknowledged.drain(..new);
        self.unacknowledged.shrink_to(WINDOW.max(2 * self.unacknowledged.len()));
        self.in_flight = self.in_flight.saturating_sub(new);
        self.resend_at = None;
        self.timeouts = 0;
    }
}

/// The longest payload: its datagram has the size that every path carries.
const MAX_PAYLOAD: usize = BASE_SIZE as usize - OVERHEAD - SEGMENT_LEN;
/// The maximum number of bytes in flight.
const WINDOW: usize = 32 * MAX_PAYLOAD;
/// The maximum number of segments that wait for an earlier one: two windows of full segments.
const MAX_OUT_OF_ORDER: usize = 64;
/// The number of bytes per acknowledgement while TCP carries them. These acknowledgements only let the sender forget
/// the bytes.
const ACKNOWLEDGE_EVERY: u64 = 4096;
/// The maximum number of unacknowledged bytes: twice what may wait to be written to a TCP connection.
const MAX_UNACKNOWLEDGED: usize = 16 * MAX_CONTROL;
/// The lower bound of the retransmission timeout, which is otherwise twice the round-trip time.
const MIN_RETRANSMISSION_TIMEOUT: Duration = Duration::from_millis(100);
/// The upper bound of the retransmission timeout, which doubles with each loss.
const MAX_RETRANSMISSION_TIMEOUT: Duration = Duration::from_secs(2);

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use rand_chacha::ChaCha8Rng;
    use rand_core::{Rng, SeedableRng};

    use super::*;

    fn numbered() -> Segments {
        let mut segments = Segments::default();
        segments.begin_sending();
        segments.begin_receiving(0);
        segments
    }

    /// Returns the segments that are due, shuffled, with some lost and some repeated.
    fn transmit(from: &mut Segments, rng: &mut ChaCha8Rng, now: Instant) -> Vec<(SegmentHeader, Vec<u8>)> {
        let mut arriving = Vec::new();
        while let Some(segment) = from.poll_segment(Duration::ZERO, now) {
            for _ in 0..[0, 1, 1, 2][rng.next_u32() as usize % 4] {
                arriving.insert(rng.next_u32() as usize % (arriving.len() + 1), segment.clone());
            }
        }
        arriving
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn all_bytes_arrive_once_and_in_order_wherever_tcp_breaks(seed: u64, len in 1..40_000_usize, cut in 0..=100_usize) {
            let mut rng = ChaCha8Rng::seed_from_u64(seed);
            let mut sent = vec![0; len];
            rng.fill_bytes(&mut sent);
            let mut sender = numbered();
            let mut receiver = numbered();
            sender.send(&sent).unwrap();
            let mut arrived = sent[..len * cut / 100].to_vec();
            receiver.count_received(arrived.len());
            sender.detach();
            receiver.detach();
            let mut now = crate::clock::start();
            for _ in 0..200 {
                for (header, payload) in transmit(&mut sender, &mut rng, now) {
                    arrived.extend(receiver.handle(header, &payload));
                }
                for (header, payload) in transmit(&mut receiver, &mut rng, now) {
                    prop_assert!(sender.handle(header, &payload).is_empty());
                }
                sender = Segments::resume(sender.hand_over());
                now += MAX_RETRANSMISSION_TIMEOUT;
            }
            prop_assert!(arrived == sent);
            prop_assert!(sender.unacknowledged.is_empty());
        }

        #[test]
        fn arbitrary_segments_cause_no_panic_and_no_unbounded_buffering(headers: Vec<(u64, u16, u16)>) {
            let mut segments = numbered();
            segments.detach();
            segments.send(&[0; 1000]).unwrap();
            for (received, offset, len) in headers {
                let header = SegmentHeader { is_detached: true, is_last: false, received, offset: offset.into() };
                segments.handle(header, &vec![0; usize::from(len % 600)]);
                segments.poll_segment(Duration::ZERO, crate::clock::start());
                prop_assert!(segments.out_of_order.len() <= MAX_OUT_OF_ORDER);
            }
        }
    }

    #[test]
    fn while_tcp_works_only_rare_acknowledgements_are_sent() {
        let now = crate::clock::start();
        let mut sender = numbered();
        let mut receiver = numbered();
        let mut acknowledgements = 0;
        for _ in 0..1000 {
            sender.send(&[0; 100]).unwrap();
            receiver.count_received(100);
            assert_eq!(sender.poll_segment(Duration::ZERO, now), None);
            if let Some((header, payload)) = receiver.poll_segment(Duration::ZERO, now) {
                sender.handle(header, &payload);
                acknowledgements += 1;
            }
            assert!(sender.unacknowledged.len() <= 4096);
        }
        assert_eq!(acknowledgements, 24);
    }
}
