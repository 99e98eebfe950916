//! Fragmentation and reassembly of messages that are too long for the path to a neighbour.
//!
//! ```text
//!   message, 1407 bytes ─ Split ─▶ 2 pieces of 704 and 703, each sealed by itself ─▶ Reassembly ─▶ message
//! ```
//!
//! Fragmentation is hop by hop: each receiver reassembles and each relay splits again, since the next
//! path may have a larger MTU. A lost piece loses only its own message, unless it can be rebuilt from
//! the other pieces and their parity.
//!
//! Invariants: a [`Reassembly`] outputs exactly what went into one [`Split`], in any arrival order; each
//! position is written once per message, so no data of another message can leak into it. Memory is bounded
//! to a few slots per neighbour, allocated when the first piece arrives.

use std::ops::Range;
use std::time::{Duration, Instant};

use thiserror::Error;
use weft_wire::message::FragmentHeader;
use weft_wire::packet::HEADER_LEN;

/// The division of one message into pieces of one size, the last of which may be shorter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Split {
    len: usize,
    size: u16,
    count: u8,
}

impl Split {
    /// Splits `len` bytes into pieces of at most `max_size` bytes, as equal as they can be. `None` if there
    /// is nothing to split, or it would take more than 255 pieces.
    pub fn new(len: usize, max_size: usize) -> Option<Self> {
        let count = len.div_ceil(max_size.max(1));
        let size = len.div_ceil(count.max(1));
        // Rounding the size up may leave fewer pieces.
        let count = u8::try_from(len.div_ceil(size.max(1))).ok()?;
        let size = u16::try_from(size).ok()?;
        (count >= 2).then_some(Self { len, size, count })
    }

    /// Returns the header of each piece, and the piece's range in the message.
    pub fn pieces(self, number: u32) -> impl Iterator<Item = (FragmentHeader, Range<usize>)> {
        (0..self.count).map(move |index| {
            let begin = usize::from(index) * usize::from(self.size);
            let end = self.len.min(begin + usize::from(self.size));
            let header = FragmentHeader { index, count: self.count, size: self.size, number };
            (header, begin..end)
        })
    }

    /// Returns the length of the last piece.
    pub fn last_len(self) -> u16 {
        ((self.len - 1) % usize::from(self.size)) as u16 + 1
    }
}

/// Writes the XOR of all pieces of a message into `parity`, which is as long as one piece.
pub fn write_parity(message: &[u8], parity: &mut [u8]) {
    parity.fill(0);
    for piece in message.chunks(parity.len().max(1)) {
        xor(parity, piece);
    }
}

fn xor(into: &mut [u8], other: &[u8]) {
    for (byte, other) in into.iter_mut().zip(other) {
        *byte ^= other;
    }
}

/// The incomplete messages from one neighbour.
#[derive(Debug)]
pub struct Reassembly {
    slots: [Slot; MAX_INCOMPLETE_MESSAGES],
    lost: usize,
}

/// The reason why a piece cannot be added to its message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum PieceError {
    /// The piece was received before.
    #[error("this fragment is a duplicate")]
    Repeated,
    /// The piece disagrees with earlier pieces of its message on their number or size.
    #[error("the pieces of the message do not agree on how it was split")]
    Inconsistent,
    /// The piece would end beyond the longest possible message.
    #[error("the message would be longer than {MAX_MESSAGE_LEN} bytes")]
    TooLong,
}

impl Reassembly {
    /// Allocates the slots for the incomplete messages of one neighbour.
    pub fn new(now: Instant) -> Self {
        Self { slots: std::array::from_fn(|_| Slot::new(now)), lost: 0 }
    }

    /// Adds a piece, and returns its message if that is now complete.
    ///
    /// # Errors
    /// The piece is inconsistent with those already received, which are kept.
    pub fn push(
        &mut self,
        header: FragmentHeader,
        piece: &[u8],
        now: Instant,
    ) -> Result<Option<&mut [u8]>, PieceError> {
        let end = usize::from(header.index) * usize::from(header.size) + piece.len();
        if end > MAX_MESSAGE_LEN {
            return Err(PieceError::TooLong);
        }
        self.expire(now);
        let index = self.find_or_claim_slot(header, now);
        self.slots.get_mut(index).map_or(Ok(None), |slot| slot.put(header, piece))
    }

    /// Rebuilds the missing piece of a message from the parity of all, and returns the message. `None` unless exactly one
    /// is missing. `first` is the header of its first piece, and `last_len` the length of its last one.
    pub fn repair(&mut self, first: FragmentHeader, last_len: u16, parity: &[u8]) -> Option<&mut [u8]> {
        let slot = self
            .slots
            .iter_mut()
            .find(|slot| slot.missing == 1 && FragmentHeader { index: 0, ..slot.header } == first)?;
        slot.repair(last_len, parity)
    }

    /// Counts a later message that has overtaken the incomplete ones, such as one that needed no reassembly.
    pub fn count_later_message(&mut self) {
        for slot in &mut self.slots {
            slot.later += 1;
        }
    }

    /// Discards messages that have been incomplete for too long.
    pub fn expire(&mut self, now: Instant) {
        self.discard_if(|slot| now >= slot.started_at + REASSEMBLY_TIMEOUT);
    }

    /// Discards messages that several later ones have overtaken: paths only reorder nearby packets, as TCP also assumes
    /// (RFC 5681, duplicate acknowledgements).
    pub fn discard_overtaken(&mut self) {
        self.discard_if(|slot| slot.later >= MAX_INCOMPLETE_MESSAGES);
    }

    fn discard_if(&mut self, is_lost: impl Fn(&Slot) -> bool) {
        for slot in &mut self.slots {
            if slot.is_waiting() && is_lost(slot) {
                slot.missing = 0;
                self.lost += 1;
            }
        }
    }

    /// Returns whether no message has begun lately and no loss is left to report, so that the memory can be freed.
    pub fn is_unused(&self, now: Instant) -> bool {
        self.slots.iter().all(|slot| now >= slot.started_at + REASSEMBLY_TIMEOUT) && self.lost == 0
    }

    /// Returns the number of messages that were discarded since the last call.
    pub fn take_lost(&mut self) -> usize {
        std::mem::take(&mut self.lost)
    }

    /// Returns the index of the slot for this piece's message. A new message gets a free slot, or else the slot of the
    /// message that has waited longest, which is discarded.
    fn find_or_claim_slot(&mut self, header: FragmentHeader, now: Instant) -> usize {
        if let Some(index) = self.slots.iter().position(|slot| slot.is_waiting() && slot.header.number == header.number)
        {
            return index;
        }
        self.count_later_message();

        // `None` sorts first, so free slots come before the oldest.
        let best =
            self.slots.iter_mut().enumerate().min_by_key(|(_, slot)| slot.is_waiting().then_some(slot.started_at));
        let Some((index, slot)) = best else {
            return 0;
        };
        if slot.is_waiting() {
            self.lost += 1;
        }
        slot.begin(header, now);
        index
    }
}

/// The buffer for one message that is being reassembled.
#[derive(Debug)]
struct Slot {
    header: FragmentHeader,
    started_at: Instant,
    /// The number of messages that began after this one.
    later: usize,
    /// The number of pieces that are yet to come; zero if the slot is free.
    missing: u8,
    /// A bitmap of the pieces that have arrived.
    received: [u64; 4],
    /// The length of the message, once the last piece has arrived.
    len: usize,
    bytes: Box<[u8]>,
}

impl Slot {
    fn new(now: Instant) -> Self {
        Self {
            header: FragmentHeader { index: 0, count: 0, size: 0, number: 0 },
            started_at: now,
            later: 0,
            missing: 0,
            received: [0; 4],
            len: 0,
            // The kernel backs only the pages that are written to.
            bytes: vec![0; MAX_MESSAGE_LEN].into(),
        }
    }

    fn is_waiting(&self) -> bool {
        self.missing > 0
    }

    fn has_piece(&self, index: usize) -> bool {
        self.received.get(index / 64).is_some_and(|word| (word >> (index % 64)) & 1 == 1)
    }

    fn begin(&mut self, header: FragmentHeader, now: Instant) {
        self.header = header;
        self.started_at = now;
        self.later = 0;
        self.missing = header.count;
        self.received = [0; 4];
    }

    fn put(&mut self, header: FragmentHeader, piece: &[u8]) -> Result<Option<&mut [u8]>, PieceError> {
        if (self.header.count, self.header.size) != (header.count, header.size) {
            return Err(PieceError::Inconsistent);
        }
        let bit = 1 << (header.index % 64);
        let word = self.received.get_mut(usize::from(header.index / 64));
        let Some(word) = word.filter(|word| **word & bit == 0) else {
            return Err(PieceError::Repeated);
        };
        let begin = usize::from(header.index) * usize::from(header.size);
        let end = begin + piece.len();
        // `Reassembly::push` has refused pieces that end beyond the buffer.
        if let Some(target) = self.bytes.get_mut(begin..end) {
            target.copy_from_slice(piece);
        }
        *word |= bit;
        self.missing -= 1;
        if header.index + 1 == header.count {
            self.len = end;
        }
        Ok(match self.missing {
            0 => self.bytes.get_mut(..self.len),
            _ => None,
        })
    }

    fn repair(&mut self, last_len: u16, parity: &[u8]) -> Option<&mut [u8]> {
        let count = usize::from(self.header.count);
        let size = usize::from(self.header.size);
        let len = (count - 1) * size + usize::from(last_len);
        let index = (0..count).find(|index| !self.has_piece(*index))?;
        let fits = parity.len() == size && (1..=size).contains(&last_len.into());
        // The last piece, if it has arrived, says how long the message is.
        if !fits || (index + 1 < count && len != self.len) {
            return None;
        }

        let (before, rest) = self.bytes.get_mut(..len)?.split_at_mut(index * size);
        let (piece, after) = rest.split_at_mut(size.min(rest.len()));
        piece.fill(0);
        for other in before.chunks(size).chain(after.chunks(size)).chain([parity]) {
            xor(piece, other);
        }
        self.missing = 0;
        self.bytes.get_mut(..len)
    }
}

/// The most messages from one neighbour that may be incomplete at once. Pieces are sent in order, so more
/// than one is only needed on a path that reorders them.
const MAX_INCOMPLETE_MESSAGES: usize = 4;
/// The longest message: the largest frame, its tags and its header, and the headers of a packet's pieces.
const MAX_MESSAGE_LEN: usize = 65_536 + 64 + u8::MAX as usize * HEADER_LEN;
/// The time after a message's first piece within which the others must arrive. Even the slowest path reorders by less.
const REASSEMBLY_TIMEOUT: Duration = Duration::from_secs(2);

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::sample::Index;

    use super::*;

    fn message(len: usize, seed: u8) -> Vec<u8> {
        (0..len).map(|n| (n * 7 + usize::from(seed)) as u8).collect()
    }

    fn pieces(message: &[u8], max_size: usize, number: u32) -> Vec<(FragmentHeader, Vec<u8>)> {
        let split = Split::new(message.len(), max_size).unwrap();
        split.pieces(number).map(|(header, range)| (header, message[range].to_vec())).collect()
    }

    fn start() -> (Reassembly, Instant) {
        let now = crate::clock::start();
        (Reassembly::new(now), now)
    }

    #[test]
    fn reassembly_restores_the_message_for_every_length_and_piece_size() {
        let (mut reassembly, now) = start();
        for max_size in [1, 7, 460, 507, 700, 1191] {
            for len in max_size + 1..(max_size * 255).min(3000) {
                let message = message(len, max_size as u8);
                let mut whole = None;
                for (header, piece) in pieces(&message, max_size, len as u32) {
                    assert!(whole.is_none(), "whole before its last piece");
                    assert!(piece.len() <= max_size && !piece.is_empty());
                    let received = reassembly.push(header, &piece, now).unwrap();
                    whole = received.map(|whole| whole.to_vec());
                }
                assert_eq!(whole, Some(message), "{len} bytes in pieces of {max_size}");
            }
        }
        assert_eq!(reassembly.take_lost(), 0);
    }

    #[test]
    fn a_message_that_fits_or_needs_too_many_pieces_is_not_split() {
        assert_eq!(Split::new(500, 500), None);
        assert_eq!(Split::new(0, 500), None);
        assert_eq!(Split::new(10, 0).unwrap().count, 10);
        assert_eq!(Split::new(255 * 500, 500).unwrap().count, 255);
        assert_eq!(Split::new(255 * 500 + 1, 500), None);
        // The longest message over the narrowest path.
        assert!(Split::new(MAX_MESSAGE_LEN, 507).is_some());
    }

    proptest! {
        #[test]
        fn messages_are_reassembled_from_pieces_in_any_order(lens in prop::collection::vec(2_usize..4000, 1..=MAX_INCOMPLETE_MESSAGES), max_size in 20_usize..1500, order: Vec<Index>) {
            let (mut reassembly, now) = start();
            let mut sent = vec![];
            let mut expected = vec![];
            for (number, len) in lens.into_iter().enumerate().filter(|(_, len)| *len > max_size) {
                let message = message(len, number as u8);
                sent.extend(pieces(&message, max_size, number as u32));
                expected.push(message);
            }
            for (at, with) in order.iter().enumerate().take(sent.len()) {
                let with = with.index(sent.len());
                sent.swap(at, with);
            }
            let mut received = vec![];
            for (header, piece) in &sent {
                received.extend(reassembly.push(*header, piece, now).unwrap().map(|whole| whole.to_vec()));
            }
            received.sort();
            expected.sort();
            prop_assert!(received == expected);
            prop_assert_eq!(reassembly.take_lost(), 0);
        }

        #[test]
        fn any_one_piece_is_rebuilt_from_the_parity_and_two_are_not(len in 1500_usize..MAX_MESSAGE_LEN, max_size in 500_usize..1500, lost: [Index; 2]) {
            let (mut reassembly, now) = start();
            // Bytes of an earlier message must not leak into the rebuilt piece.
            for (header, piece) in pieces(&message(MAX_MESSAGE_LEN, 9), max_size, 0) {
                reassembly.push(header, &piece, now).unwrap();
            }
            let message = message(len, 1);
            let sent = pieces(&message, max_size, 1);
            let first = sent[0].0;
            let last_len = Split::new(len, max_size).unwrap().last_len();
            let mut parity = vec![1; first.size.into()];
            write_parity(&message, &mut parity);
            let [lost, late] = lost.map(|lost| lost.index(sent.len()));
            for (at, (header, piece)) in sent.iter().enumerate() {
                if at != lost && at != late {
                    reassembly.push(*header, piece, now).unwrap();
                }
            }
            if lost != late {
                prop_assert!(reassembly.repair(first, last_len, &parity).is_none());
                reassembly.push(sent[late].0, &sent[late].1, now).unwrap();
            }
            let other = FragmentHeader { number: 2, ..first };
            prop_assert!(reassembly.repair(other, last_len, &parity).is_none());
            prop_assert!(reassembly.repair(first, 0, &parity).is_none());
            prop_assert!(reassembly.repair(first, last_len, &parity).is_some_and(|whole| whole == message));
            prop_assert!(reassembly.repair(first, last_len, &parity).is_none());
            reassembly.expire(now + REASSEMBLY_TIMEOUT);
            prop_assert_eq!(reassembly.take_lost(), 0);
        }

        #[test]
        fn arbitrary_pieces_never_mix_two_messages(all in prop::collection::vec((0_u8..6, 2_u8..6, 1_u16..9, 0_u32..6, 0_u64..900), 0..200)) {
            let (mut reassembly, start) = start();
            let mut now = start;
            let mut pushed = 0;
            let mut completed = 0;
            for (index, count, size, number, passed) in all {
                let header = FragmentHeader { index, count, size, number };
                now += Duration::from_millis(passed);
                // Each byte tells which message it belongs to.
                let piece = vec![number as u8; size.into()];
                if index >= count {
                    continue;
                }
                pushed += 1;
                if let Ok(Some(whole)) = reassembly.push(header, &piece, now) {
                    completed += 1;
                    prop_assert!(whole.iter().all(|byte| *byte == number as u8));
                    prop_assert_eq!(whole.len() % usize::from(size), 0);
                }
            }
            prop_assert!(reassembly.take_lost() + completed <= pushed);
            reassembly.expire(now + REASSEMBLY_TIMEOUT);
            prop_assert!(reassembly.slots.iter().all(|slot| !slot.is_waiting()));
        }
    }

    #[test]
    fn a_missing_piece_loses_only_its_own_message() {
        let (mut reassembly, now) = start();
        let incomplete = message(900, 1);
        let complete = message(900, 2);
        let lost = pieces(&incomplete, 500, 1);
        assert_eq!(reassembly.push(lost[0].0, &lost[0].1, now), Ok(None));
        let later = now + REASSEMBLY_TIMEOUT - Duration::from_millis(1);
        for (header, piece) in pieces(&complete, 500, 2) {
            let received = reassembly.push(header, &piece, later).unwrap();
            assert!(received.is_none_or(|whole| whole == complete));
        }
        assert_eq!(reassembly.take_lost(), 0);
        reassembly.expire(now + REASSEMBLY_TIMEOUT);
        assert_eq!((reassembly.take_lost(), reassembly.take_lost()), (1, 0));
        // The late piece begins a new message, which stays incomplete.
        let late = reassembly.push(lost[1].0, &lost[1].1, now + REASSEMBLY_TIMEOUT);
        assert_eq!(late, Ok(None));
    }

    #[test]
    fn an_overtaken_message_can_be_given_up() {
        let (mut reassembly, now) = start();
        let message = message(900, 1);
        let lost = pieces(&message, 500, 0);
        assert_eq!(reassembly.push(lost[0].0, &lost[0].1, now), Ok(None));
        for number in 1..=MAX_INCOMPLETE_MESSAGES as u32 {
            reassembly.discard_overtaken();
            assert_eq!(reassembly.take_lost(), 0);
            for (header, piece) in pieces(&message, 500, number) {
                let _ = reassembly.push(header, &piece, now);
            }
        }
        reassembly.discard_overtaken();
        assert_eq!(reassembly.take_lost(), 1);
    }

    #[test]
    fn when_there_is_no_slot_the_oldest_message_is_given_up() {
        let (mut reassembly, now) = start();
        for number in 0..=MAX_INCOMPLETE_MESSAGES as u32 {
            let at = now + Duration::from_millis(number.into());
            let (header, piece) = &pieces(&message(900, 0), 500, number)[0];
            assert_eq!(reassembly.push(*header, piece, at), Ok(None));
        }
        assert_eq!(reassembly.take_lost(), 1);
        let (header, piece) = &pieces(&message(900, 0), 500, 1)[1];
        assert!(reassembly.push(*header, piece, now).unwrap().is_some());
    }

    #[test]
    fn an_invalid_piece_is_refused_and_leaves_the_message_intact() {
        let (mut reassembly, now) = start();
        let message = message(1400, 1);
        let [first, second, third] = pieces(&message, 500, 1).try_into().unwrap();
        assert_eq!(reassembly.push(first.0, &first.1, now), Ok(None));
        let again = reassembly.push(first.0, &[0; 467], now);
        assert_eq!(again, Err(PieceError::Repeated));
        let wrong_count = FragmentHeader { count: 2, ..second.0 };
        assert_eq!(reassembly.push(wrong_count, &second.1, now), Err(PieceError::Inconsistent));
        let too_far = FragmentHeader { index: 250, count: 255, size: 500, number: 9 };
        assert_eq!(reassembly.push(too_far, &[0; 500], now), Err(PieceError::TooLong));
        assert_eq!(reassembly.push(third.0, &third.1, now), Ok(None));
        let whole = reassembly.push(second.0, &second.1, now).unwrap();
        assert_eq!(whole.as_deref(), Some(&message[..]));
    }
}
