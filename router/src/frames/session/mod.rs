//! A data session: one key that seals the packets towards one peer, or opens those from it.
//!
//! A pair of neighbours has a key in each direction. The receiver chooses it and sends it over the
//! control connection ([`weft_wire::control::SessionKey`]); each key has two independent halves:
//!
//! * [`SendSession`] counts and seals. Threads share it; the only thing they contend for is one
//!   atomic addition per packet.
//! * [`RecvSession`] checks, opens and marks. One thread uses it at a time.
//!
//! Invariants: a counter is used once per key, and no key seals more than [`REJECT_AFTER_PACKETS`] packets;
//! the replay window is checked before a packet is opened and marked only after it was found
//! authentic. Nothing here allocates per packet.

mod cipher;
mod replay;

use std::sync::atomic::{AtomicU64, Ordering};

use serde::{Deserialize, Serialize};
use weft_wire::control::Suite;
use weft_wire::handover::Bytes;
use weft_wire::packet::{Counter, HEADER_LEN, Header, OVERHEAD, ReceiverIndex};

use crate::frames::drop_reason::DropReason;

pub use replay::ReplayWindow;

/// After this many packets a key is to be replaced.
///
/// At 560,000 packets a second this takes two minutes, after which the key is replaced anyway.
pub const REKEY_AFTER_PACKETS: u64 = 1 << 26;
/// After this many packets a key refuses to seal.
///
/// With AES-GCM the odds of telling sealed messages apart from noise grow with the square of the blocks
/// sealed by one key. Were each of these packets 64 KiB long, it would be 2⁴⁴ blocks and odds of
/// 2⁻⁴¹. It leaves 64 chances for a new key, over an hour at a million packets a second.
pub const REJECT_AFTER_PACKETS: u64 = 1 << 32;

/// The state of a sending or receiving session, as it is handed to a successor.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct HandedSession {
    suite: Suite,
    key: Bytes,
    /// The first counter that is unused.
    next: u64,
}

/// Seals packets towards one peer.
#[derive(Debug)]
pub struct SendSession {
    key: cipher::Key,
    receiver: ReceiverIndex,
    /// The counter of the next packet.
    next: AtomicU64,
}

impl SendSession {
    /// Creates a session that its receiver knows by the index `receiver`. The key must never have been used before.
    pub fn new(suite: Suite, key: &[u8; 32], receiver: ReceiverIndex) -> Self {
        Self { key: cipher::Key::new(suite, key), receiver, next: AtomicU64::new(0) }
    }

    /// Seals `datagram` in place. It holds a message between `HEADER_LEN` spare bytes for the header and `TAG_LEN`
    /// spare bytes for the tag.
    ///
    /// # Errors
    /// The buffer is too short for header and tag, or the key has sealed [`REJECT_AFTER_PACKETS`] packets. The buffer
    /// is then unchanged.
    pub fn seal(&self, datagram: &mut [u8]) -> Result<(), DropReason> {
        if datagram.len() < OVERHEAD {
            return Err(DropReason::MalformedFrame);
        }
        // It would take 500 years of refused packets at one a nanosecond to wrap.
        let counter = self.next.fetch_add(1, Ordering::Relaxed);
        if counter >= REJECT_AFTER_PACKETS {
            return Err(DropReason::SessionExpired);
        }
        let header = Header { receiver: self.receiver, counter: Counter(counter) };
        self.key.seal(header, datagram).map_err(|_| DropReason::MalformedFrame)
    }

    /// Returns the session's state for a successor, with its receiver index. Afterwards this session seals nothing, in
    /// any thread, and a second call returns a state that seals nothing either.
    pub fn hand_over(&self) -> (ReceiverIndex, HandedSession) {
        let next = self.next.swap(REJECT_AFTER_PACKETS, Ordering::Relaxed);
        (self.receiver, self.key.hand_over(next))
    }

    /// Restores a sending session that was handed over. Returns `None` if its key has the wrong length.
    pub fn resume(receiver: ReceiverIndex, handed: &HandedSession) -> Option<Self> {
        Some(Self {
            next: AtomicU64::new(handed.next.min(REJECT_AFTER_PACKETS)),
            ..Self::new(handed.suite, &handed.key.key()?, receiver)
        })
    }

    /// Returns whether the key has sealed so many packets that it is to be replaced.
    pub fn needs_rekey(&self) -> bool {
        self.next.load(Ordering::Relaxed) >= REKEY_AFTER_PACKETS
    }
}

/// Opens packets from one peer, each once.
#[derive(Debug)]
pub struct RecvSession {
    key: cipher::Key,
    window: ReplayWindow,
}

impl RecvSession {
    /// Creates a session that has received nothing.
    pub fn new(suite: Suite, key: &[u8; 32]) -> Self {
        Self { key: cipher::Key::new(suite, key), window: ReplayWindow::new() }
    }

    /// Returns the session's state for a successor, which then refuses late packets as well as those already received.
    pub fn hand_over(&self) -> HandedSession {
        self.key.hand_over(self.window.next())
    }

    /// Restores a receiving session that was handed over. Returns `None` if its key has the wrong length.
    pub fn resume(handed: &HandedSession) -> Option<Self> {
        Some(Self { window: ReplayWindow::starting_at(handed.next), ..Self::new(handed.suite, &handed.key.key()?) })
    }

    /// Returns the number of packets that the peer has sent, judging by the newest one that arrived.
    pub fn expected(&self) -> u64 {
        self.window.next()
    }

    /// Opens a packet in place and returns its message. The caller has found this session by the
    /// receiver index in the packet's header.
    ///
    /// # Errors
    /// The datagram is not an authentic packet of this session, or was received before. If it was
    /// modified in transit, its contents are unspecified afterwards.
    pub fn open<'a>(&mut self, datagram: &'a mut [u8]) -> Result<&'a [u8], DropReason> {
        let header = Header::parse(datagram).map_err(|_| DropReason::MalformedPacket)?;
        let sealed = datagram.get_mut(HEADER_LEN..).unwrap_or_default();
        self.open_sealed(header, sealed)
    }

    /// Checks against the replay window that a packet with this header may be new.
    ///
    /// # Errors
    /// The packet was received before, or is too old for the replay window.
    pub fn check(&self, header: Header) -> Result<(), DropReason> {
        self.window.check(header.counter)
    }

    /// Opens the sealed bytes that followed this header, as [`RecvSession::open`] does.
    ///
    /// # Errors
    /// The bytes are not an authentic packet of this session, or were received before.
    pub fn open_sealed<'a>(&mut self, header: Header, sealed: &'a mut [u8]) -> Result<&'a [u8], DropReason> {
        let counter = header.counter;
        if counter.0 >= REJECT_AFTER_PACKETS {
            return Err(DropReason::SessionExpired);
        }
        self.window.check(counter)?;
        let message = self.key.open(header, sealed).map_err(|_| DropReason::Forged)?;
        self.window.mark(counter)?;
        Ok(message)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_key_stops_sealing_at_its_packet_limit() {
        let (send, mut receive) = pair();
        send.next.store(REJECT_AFTER_PACKETS - 1, Ordering::Relaxed);
        let mut last = packet(&send, b"last");
        assert_eq!(receive.open(&mut last), Ok(&b"last"[..]));
        let before = vec![0xaa; OVERHEAD + 4];
        for _ in 0..3 {
            let mut datagram = before.clone();
            assert_eq!(send.seal(&mut datagram), Err(DropReason::SessionExpired));
            assert_eq!(datagram, before);
        }
    }

    #[test]
    fn a_session_asks_for_a_new_key_at_the_rekey_limit() {
        let (send, _) = pair();
        send.next.store(REKEY_AFTER_PACKETS - 1, Ordering::Relaxed);
        assert!(!send.needs_rekey());
        packet(&send, b"");
        assert!(send.needs_rekey());
    }

    #[test]
    fn a_packet_is_opened_once() {
        let (send, mut receive) = pair();
        let sealed = packet(&send, b"hello");
        assert_eq!(receive.open(&mut sealed.clone()), Ok(&b"hello"[..]));
        assert_eq!(receive.open(&mut sealed.clone()), Err(DropReason::Replayed));
    }

    proptest! {
        #[test]
        fn after_a_handover_only_one_session_seals_and_replays_are_refused(before in 0..200_usize) {
            let (send, mut receive) = pair();
            let earlier: Vec<_> = (0..before).map(|_| packet(&send, b"earlier")).collect();
            for sealed in &earlier {
                prop_assert!(receive.open(&mut sealed.clone()).is_ok());
            }
            let [first, second] = [send.hand_over(), send.hand_over()]
                .map(|(receiver, handed)| SendSession::resume(receiver, &handed).unwrap());
            for spent in [send, second] {
                prop_assert_eq!(spent.seal(&mut [0; OVERHEAD]), Err(DropReason::SessionExpired));
            }
            let mut receive = RecvSession::resume(&receive.hand_over()).unwrap();
            let mut later: Vec<_> = (0..100).map(|_| packet(&first, b"later")).collect();
            for sealed in later.iter_mut().rev() {
                prop_assert_eq!(receive.open(sealed), Ok(&b"later"[..]));
            }
            for mut sealed in earlier {
                prop_assert_eq!(receive.open(&mut sealed), Err(DropReason::Replayed));
            }
        }
    }

    #[test]
    fn a_forged_packet_does_not_move_the_window() {
        let (send, mut receive) = pair();
        let honest = packet(&send, b"first");
        let mut forged = honest.clone();
        let far = Header { receiver: RECEIVER, counter: Counter(REJECT_AFTER_PACKETS - 1) };
        forged[..HEADER_LEN].copy_from_slice(&far.emit());
        assert_eq!(receive.open(&mut forged), Err(DropReason::Forged));
        let mut changed = honest.clone();
        changed[HEADER_LEN] ^= 1;
        assert_eq!(receive.open(&mut changed), Err(DropReason::Forged));
        assert_eq!(receive.open(&mut honest.clone()), Ok(&b"first"[..]));
    }

    #[test]
    fn a_packet_that_comes_too_late_is_not_opened() {
        let (send, mut receive) = pair();
        let mut late = packet(&send, b"late");
        send.next.store(ReplayWindow::SIZE, Ordering::Relaxed);
        assert!(receive.open(&mut packet(&send, b"new")).is_ok());
        assert_eq!(receive.open(&mut late), Err(DropReason::TooOld));
    }

    #[test]
    fn a_counter_beyond_the_packet_limit_is_refused() {
        let (_, mut receive) = pair();
        let header = Header { receiver: RECEIVER, counter: Counter(REJECT_AFTER_PACKETS) };
        let mut datagram = header.emit().to_vec();
        datagram.extend([0; 20]);
        assert_eq!(receive.open(&mut datagram), Err(DropReason::SessionExpired));
    }

    #[test]
    fn a_buffer_that_is_too_short_uses_no_counter() {
        let (send, mut receive) = pair();
        let mut short = [0; OVERHEAD - 1];
        assert_eq!(send.seal(&mut short), Err(DropReason::MalformedFrame));
        let mut sealed = packet(&send, b"");
        assert_eq!(Header::parse(&sealed).unwrap().counter, Counter(0));
        assert_eq!(receive.open(&mut sealed), Ok(&b""[..]));
    }

    #[test]
    fn threads_sharing_a_session_never_use_a_counter_twice() {
        fn seal_many(send: &SendSession) -> Vec<Counter> {
            (0..500).map(|_| Header::parse(&packet(send, b"x")).unwrap().counter).collect()
        }

        let (send, _) = pair();
        let counters: Vec<_> = std::thread::scope(|scope| {
            let workers: Vec<_> = (0..4).map(|_| scope.spawn(|| seal_many(&send))).collect();
            workers.into_iter().flat_map(|worker| worker.join().unwrap()).collect()
        });
        let different: BTreeSet<_> = counters.into_iter().collect();
        assert_eq!(different.len(), 2000);
    }

    #[test]
    fn keys_do_not_show_in_debug_output() {
        let (send, receive) = pair();
        let text = format!("{send:?}{receive:?}");
        assert!(!text.contains("77, 77") && !text.contains("4d4d"), "{text}");
    }

    proptest! {
        #[test]
        fn in_any_order_each_packet_is_opened_exactly_once(order in prop::collection::vec(0..64_usize, 0..300)) {
            let (send, mut receive) = pair();
            let sealed: Vec<_> = (0..64_u8).map(|n| packet(&send, &[n])).collect();
            let mut opened = BTreeSet::new();
            for n in order {
                let result = receive.open(&mut sealed[n].clone()).map(<[u8]>::to_vec);
                let expected = if opened.insert(n) { Ok(vec![n as u8]) } else { Err(DropReason::Replayed) };
                prop_assert_eq!(result, expected);
            }
        }

        #[test]
        fn any_bytes_are_refused_without_panic(mut datagram: Vec<u8>) {
            let (_, mut receive) = pair();
            prop_assert!(receive.open(&mut datagram).is_err());
        }
    }

    const RECEIVER: ReceiverIndex = ReceiverIndex(9);
    const KEY: [u8; 32] = [77; 32];

    fn pair() -> (SendSession, RecvSession) {
        let suite = Suite::Aes256Gcm;
        (SendSession::new(suite, &KEY, RECEIVER), RecvSession::new(suite, &KEY))
    }

    fn packet(send: &SendSession, message: &[u8]) -> Vec<u8> {
        let mut datagram = vec![0; message.len() + OVERHEAD];
        datagram[HEADER_LEN..HEADER_LEN + message.len()].copy_from_slice(message);
        send.seal(&mut datagram).unwrap();
        datagram
    }
}
