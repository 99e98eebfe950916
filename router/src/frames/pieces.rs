//! Cuts a sealed packet into datagrams and joins them again, in the buffer that it is in.
//!
//! ```text
//!  sealed   | H | ......... | a | ......... | b | ... |
//!  cut      | 0 | ......... | 1 | ......... | 2 | ... | a | b |
//!           └── datagram ───┴── datagram ───┴─── datagram ────┘
//! ```
//!
//! Each datagram begins with a header. Making room for these would copy the whole packet at both ends, so they
//! overwrite it instead, and the bytes that they displace move to its end.
//!
//! Invariant: [`join`] undoes [`Cut::apply`]. Nothing here is authenticated; opening the packet checks all of it.

use weft_wire::packet::{HEADER_LEN, Header, ParityHeader, PieceHeader};

use super::fragment::{Split, write_parity};

/// The most bytes by which cutting lengthens a packet.
pub const MAX_GROWTH: usize = (u8::MAX as usize - 1) * HEADER_LEN;
/// The shortest datagram: a header, and room for the bytes that it displaces.
const MIN_PIECE: usize = 2 * HEADER_LEN;

/// The division of one sealed packet into datagrams.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Cut {
    /// The length of the packet, with its header and tag.
    len: usize,
    /// The division of the bytes of all datagrams together, including their headers.
    split: Split,
}

impl Cut {
    /// Cuts a packet of `len` bytes into datagrams of at most `limit` bytes. `None` if it fits one, or would take more
    /// than 255.
    pub fn new(len: usize, limit: usize) -> Option<Self> {
        let capacity = limit.checked_sub(HEADER_LEN).filter(|capacity| *capacity > 0)?;
        let count = len.checked_sub(HEADER_LEN)?.div_ceil(capacity);
        let split = Split::new(len + count.checked_sub(1)? * HEADER_LEN, limit)?;
        let fits = usize::from(split.last_len()) >= MIN_PIECE;
        fits.then_some(Self { len, split })
    }

    /// Returns the length of the packet, with its header and tag.
    pub fn packet_len(self) -> usize {
        self.len
    }

    /// Returns the number of datagrams.
    pub fn count(self) -> usize {
        self.split.pieces(0).count()
    }

    /// Cuts the sealed packet at the start of `buffer`. `None` if there is none, or no room after it for
    /// [`MAX_GROWTH`].
    pub fn apply(self, buffer: &mut [u8]) -> Option<Pieces<'_>> {
        let Header { receiver, counter } = Header::parse(buffer).ok()?;
        let number = counter.0.try_into().ok()?;
        let (piece, _) = self.split.pieces(number).next()?;
        let first = PieceHeader { receiver, piece };
        let mut end = self.len;
        for (piece, range) in self.split.pieces(number) {
            let header = PieceHeader { receiver, piece };
            let header_bytes = buffer.get_mut(range.start..)?.first_chunk_mut()?;
            let displaced = std::mem::replace(header_bytes, header.emit());
            // The packet's own header follows from any piece's.
            if piece.index > 0 {
                *buffer.get_mut(end..)?.first_chunk_mut()? = displaced;
                end += HEADER_LEN;
            }
        }
        let header = ParityHeader { first, last_len: self.split.last_len() };
        let datagrams = buffer.get(..end)?;
        Some(Pieces { datagrams, header })
    }
}

/// The datagrams of one packet.
#[derive(Debug)]
pub struct Pieces<'a> {
    datagrams: &'a [u8],
    header: ParityHeader,
}

impl Pieces<'_> {
    /// Returns all datagrams, one after another.
    pub fn datagrams(&self) -> &[u8] {
        self.datagrams
    }

    /// Returns the length of each datagram but the last.
    pub fn size(&self) -> usize {
        self.header.first.piece.size.into()
    }

    /// Writes the parity datagram, from which any one lost datagram can be rebuilt. It has [`Pieces::size`] bytes.
    pub fn write_parity(&self, datagram: &mut [u8]) {
        write_parity(self.datagrams, datagram);
        if let Some(head) = datagram.first_chunk_mut() {
            *head = self.header.emit();
        }
    }
}

/// If these datagrams of `size` bytes are all pieces of one packet, in order, returns the header of the first.
pub fn complete(datagrams: &[u8], size: usize) -> Option<PieceHeader> {
    let mut header = PieceHeader::parse(datagrams.get(..size)?)?;
    let first = header;
    let datagrams = datagrams.chunks(size);
    let mut is_whole = datagrams.len() == usize::from(first.piece.count);
    for (datagram, index) in datagrams.zip(0..u8::MAX) {
        header.piece.index = index;
        is_whole &= datagram.first_chunk() == Some(&header.emit());
    }
    is_whole.then_some(first)
}

/// Joins all datagrams of a packet, which have `size` bytes but for the last, and returns its sealed message and tag.
/// `None` if no packet is cut that way.
pub fn join(datagrams: &mut [u8], size: usize) -> Option<&mut [u8]> {
    let last = datagrams.len().checked_sub(1)?.checked_div(size)?;
    if datagrams.len() - last * size < MIN_PIECE {
        return None;
    }
    let mut end = datagrams.len();
    // Backwards, since the last headers may have displaced bytes that others had displaced before.
    for index in (1..=last).rev() {
        end -= HEADER_LEN;
        datagrams.copy_within(end..end + HEADER_LEN, index * size);
    }
    datagrams.get_mut(HEADER_LEN..end)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::sample::Index;
    use weft_wire::packet::{Counter, ReceiverIndex};

    use super::super::fragment::Reassembly;
    use super::*;

    /// Builds a packet of this length, with room to grow.
    fn packet(len: usize, counter: u64) -> Vec<u8> {
        let header = Header { receiver: ReceiverIndex(7), counter: Counter(counter) };
        let sealed = (HEADER_LEN..len + MAX_GROWTH).map(|n| (n % 251) as u8);
        header.emit().into_iter().chain(sealed).collect()
    }

    /// Cuts a test packet, and returns its datagrams, their size and their parity.
    fn cut(len: usize, limit: usize, counter: u64) -> (Vec<u8>, usize, Vec<u8>) {
        let mut buffer = packet(len, counter);
        let pieces = Cut::new(len, limit).unwrap().apply(&mut buffer).unwrap();
        let mut parity = vec![1; pieces.size()];
        pieces.write_parity(&mut parity);
        (pieces.datagrams().to_vec(), pieces.size(), parity)
    }

    #[test]
    fn the_displaced_bytes_follow_the_packet_in_order() {
        let sealed = packet(2500, 9);
        let (datagrams, size, _) = cut(2500, 1000, 9);
        assert_eq!(size, 844);
        let header = |index| [1, 4, index, 3, 0, 0, 0, 7, 3, 76, 0, 0, 0, 0, 0, 9];
        let expected = [
            &header(0),
            &sealed[16..844],
            &header(1),
            &sealed[860..1688],
            &header(2),
            &sealed[1704..2500],
            &sealed[844..860],
            &sealed[1688..1704],
        ];
        assert_eq!(datagrams, expected.concat());
    }

    #[test]
    fn a_packet_that_fits_or_needs_too_many_datagrams_is_not_cut() {
        for (len, limit) in [(1000, 1000), (0, 1000), (16, 1000), (99, 16), (65_000, 200)] {
            assert_eq!(Cut::new(len, limit), None, "{len} bytes in {limit}");
        }
    }

    #[test]
    fn only_all_pieces_of_one_packet_in_order_are_complete() {
        let (datagrams, size, parity) = cut(3952, 1000, 1);
        let (other, ..) = cut(3952, 1000, 2);
        let ours: Vec<_> = datagrams.chunks(size).collect();
        let other: Vec<_> = other.chunks(size).collect();
        assert!(complete(&ours.concat(), size).is_some());
        for wrong in [
            &ours[..3],
            &ours[1..],
            &[ours[0], ours[2], ours[1], ours[3]],
            &[ours[0], ours[1], other[2], other[3]],
            &[ours[0], ours[1], ours[2], &parity],
            &[ours[0], ours[1], ours[2], ours[3], other[0]],
        ] {
            assert_eq!(complete(&wrong.concat(), size), None);
        }
    }

    proptest! {
        #[test]
        fn joining_gives_the_packet_back(len in 9001_usize..65_700, limit in prop_oneof![520_usize..1500, 1500_usize..9000]) {
            let (mut datagrams, size, _) = cut(len, limit, 1);
            prop_assert!(size <= limit);
            prop_assert!(datagrams.chunks(size).all(|datagram| PieceHeader::parse(datagram).is_some()));
            prop_assert_eq!(complete(&datagrams, size).map(|first| first.packet().counter), Some(Counter(1)));
            prop_assert!(join(&mut datagrams, size).is_some_and(|sealed| *sealed == packet(len, 1)[HEADER_LEN..len]));
        }

        #[test]
        fn any_one_datagram_is_rebuilt_from_the_parity(len in 1501_usize..65_600, limit in 520_usize..1500, lost: Index) {
            let (datagrams, size, parity) = cut(len, limit, 1);
            let mut received: Vec<_> = datagrams.chunks(size).collect();
            received.remove(lost.index(received.len()));
            let now = crate::clock::start();
            let mut reassembly = Reassembly::new(now);
            for datagram in received {
                let header = PieceHeader::parse(datagram).unwrap();
                prop_assert_eq!(reassembly.push(header.piece, datagram, now), Ok(None));
            }
            let ParityHeader { first, last_len } = ParityHeader::parse(&parity).unwrap();
            let all = reassembly.repair(first.piece, last_len, &parity).unwrap();
            prop_assert!(join(all, size).is_some_and(|sealed| *sealed == packet(len, 1)[HEADER_LEN..len]));
        }

        #[test]
        fn cutting_and_joining_arbitrary_bytes_does_not_panic(mut bytes in prop::collection::vec(any::<u8>(), 0..500), size in 0_usize..100, len in 0_usize..500) {
            let _ = (complete(&bytes, size), join(&mut bytes, size));
            let _ = Cut::new(len, size).map(|cut| cut.apply(&mut packet(len, 1)).is_some());
        }
    }
}
