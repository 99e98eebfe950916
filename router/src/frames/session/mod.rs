//! A data session: one key that seals the packets towards one peer, or opens those from it.
//!
//! A pair of neighbours has a key in each direction. The receiver chooses it and sends it over the
//! control connection ([`weft_wire::control::SessionKey`]); each key has two independent halves:
//!
//! * [`SendSession`] counts and seals. Threads share it; the only thing they contend for is one
//!   atomic addition per packet.
//! * [`RecvSession`] checks, opens and marks. One thread uses it at a time.
//!
//! Invariants: a counter is used once per key, and no key seals more than [`REJECT_AFTER`] packets;
//! the replay window is checked before a packet is opened and marked only after it was found
//! authentic. Nothing here allocates per packet.

mod replay;
mod transport;

use std::sync::atomic::{AtomicU64, Ordering};

use serde::{Deserialize, Serialize};
use weft_wire::control::Suite;
use weft_wire::handover::Bytes;
use weft_wire::packet::{Counter, HEADER_LEN, Header, OVERHEAD, ReceiverIndex};

use crate::frames::drop_reason::DropReason;

pub use replay::ReplayWindow;

/// After this many packets a key is to be replaced.
///
/// Two minutes, after which it is replaced anyway, at 560,000 packets a second.
pub const REKEY_AFTER: u64 = 1 << 26;
/// After this many packets a key refuses to seal.
///
/// With AES-GCM the odds of telling sealed messages from noise grow with the square of the blocks
/// sealed by one key. Were each of these packets 64 KiB long, it would be 2⁴⁴ blocks and odds of
/// 2⁻⁴¹. It leaves 64 chances for a new key, over an hour at a million packets a second.
pub const REJECT_AFTER: u64 = 1 << 32;

/// One half of a session in a handover.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct HandedSession {
    suite: Suite,
    key: Bytes,
    /// All counters below it are used.
    next: u64,
}

/// Seals packets towards one peer.
#[derive(Debug)]
pub struct SendSession {
    key: transport::Key,
    receiver: ReceiverIndex,
    /// The counter of the next packet.
    next: AtomicU64,
}

impl SendSession {
    /// A session whose receiver knows it as `receiver`. The key must never have been used before.
    pub fn new(suite: Suite, key: &[u8; 32], receiver: ReceiverIndex) -> Self {
        Self { key: transport::Key::new(suite, key), receiver, next: AtomicU64::new(0) }
    }

    /// Makes a packet of `datagram`, which holds a message between `HEADER_LEN` bytes of room for the
    /// header and `TAG_LEN` bytes of room for the tag.
    ///
    /// # Errors
    /// There is no such room, or the key has sealed [`REJECT_AFTER`] packets; the buffer is
    /// unchanged.
    pub fn seal(&self, datagram: &mut [u8]) -> Result<(), DropReason> {
        if datagram.len() < OVERHEAD {
            return Err(DropReason::MalformedFrame);
        }
        // It would take 500 years of refused packets at one a nanosecond to wrap.
        let counter = self.next.fetch_add(1, Ordering::Relaxed);
        if counter >= REJECT_AFTER {
            return Err(DropReason::SessionExpired);
        }
        let header = Header { receiver: self.receiver, counter: Counter(counter) };
        self.key.seal(header, datagram).map_err(|_| DropReason::MalformedFrame)
    }

    /// Gives the session away, with the number that its receiver knows it by. From here on it seals nothing, in
    /// whatever thread; and if it is given away again, neither does that copy.
    pub fn hand_over(&self) -> (ReceiverIndex, HandedSession) {
        let next = self.next.swap(REJECT_AFTER, Ordering::Relaxed);
        (self.receiver, self.key.handed(next))
    }

    /// Continues a session that was handed over; `None` if its key is none.
    pub fn resume(receiver: ReceiverIndex, handed: &HandedSession) -> Option<Self> {
        Some(Self {
            next: AtomicU64::new(handed.next.min(REJECT_AFTER)),
            ..Self::new(handed.suite, &handed.key.key()?, receiver)
        })
    }

    /// Whether the key has sealed so many packets that it is to be replaced.
    pub fn needs_rekey(&self) -> bool {
        self.next.load(Ordering::Relaxed) >= REKEY_AFTER
    }
}

/// Opens packets from one peer, each once.
#[derive(Debug)]
pub struct RecvSession {
    key: transport::Key,
    window: ReplayWindow,
}

impl RecvSession {
    /// A session that has received nothing.
    pub fn new(suite: Suite, key: &[u8; 32]) -> Self {
        Self { key: transport::Key::new(suite, key), window: ReplayWindow::new() }
    }

    /// The session for a successor, which refuses packets that are late as well as those that were received.
    pub fn hand_over(&self) -> HandedSession {
        self.key.handed(self.window.next())
    }

    /// Continues a session that was handed over; `None` if its key is none.
    pub fn resume(handed: &HandedSession) -> Option<Self> {
        Some(Self { window: ReplayWindow::starting_at(handed.next), ..Self::new(handed.suite, &handed.key.key()?) })
    }

    /// How many packets the peer has sent, judging by the newest one that arrived.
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

    /// Whether a packet with this header may be new.
    ///
    /// # Errors
    /// It was received before, or is too late to tell.
    pub fn check(&self, header: Header) -> Result<(), DropReason> {
        self.window.check(header.counter)
    }

    /// Opens the sealed bytes that followed this header, as [`RecvSession::open`] does.
    ///
    /// # Errors
    /// The same as for that method.
    pub fn open_sealed<'a>(&mut self, header: Header, sealed: &'a mut [u8]) -> Result<&'a [u8], DropReason> {
        let counter = header.counter;
        if counter.0 >= REJECT_AFTER {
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

    use super::*;
    use proptest::prelude::*;

    #[test]
    fn no_key_seals_more_than_it_may() {
        let (send, mut receive) = pair();
        send.next.store(REJECT_AFTER - 1, Ordering::Relaxed);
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
    fn a_new_key_is_wanted_long_before_the_old_one_ends() {
        let (send, _) = pair();
        send.next.store(REKEY_AFTER - 1, Ordering::Relaxed);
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
        fn a_session_that_is_handed_over_goes_on_in_one_place(before in 0..200_usize) {
            let (send, mut receive) = pair();
            let earlier: Vec<_> = (0..before).map(|_| packet(&send, b"earlier")).collect();
            for sealed in &earlier {
                prop_assert!(receive.open(&mut sealed.clone()).is_ok());
            }
            let resume = |(receiver, handed)| SendSession::resume(receiver, &handed).unwrap();
            let (first, second) = (resume(send.hand_over()), resume(send.hand_over()));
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
        let far = Header { receiver: RECEIVER, counter: Counter(REJECT_AFTER - 1) };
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
    fn a_counter_that_no_peer_seals_is_not_opened() {
        let (_, mut receive) = pair();
        let header = Header { receiver: RECEIVER, counter: Counter(REJECT_AFTER) };
        let mut datagram = header.emit().to_vec();
        datagram.extend([0; 20]);
        assert_eq!(receive.open(&mut datagram), Err(DropReason::SessionExpired));
    }

    #[test]
    fn a_buffer_without_room_costs_no_counter() {
        let (send, mut receive) = pair();
        let mut short = [0; OVERHEAD - 1];
        assert_eq!(send.seal(&mut short), Err(DropReason::MalformedFrame));
        let mut sealed = packet(&send, b"");
        assert_eq!(Header::parse(&sealed).unwrap().counter, Counter(0));
        assert_eq!(receive.open(&mut sealed), Ok(&b""[..]));
    }

    #[test]
    fn threads_sharing_a_session_never_use_a_counter_twice() {
        let (send, _) = pair();
        let counters: Vec<_> = std::thread::scope(|scope| {
            let workers: Vec<_> = (0..4)
                .map(|_| {
                    let seal = || Header::parse(&packet(&send, b"x")).unwrap().counter;
                    scope.spawn(move || (0..500).map(|_| seal()).collect::<Vec<_>>())
                })
                .collect();
            workers.into_iter().map(|worker| worker.join().unwrap()).collect::<Vec<_>>().concat()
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
