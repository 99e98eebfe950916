//! A receive session and its reassembly state.

use std::sync::Arc;
use std::time::Instant;

use weft_router::ConnId;
use weft_router::frames::drop_reason::DropReason;
use weft_router::frames::fragment::Reassembly;
use weft_router::frames::pieces;
use weft_router::frames::session::RecvSession;
use weft_wire::PeerName;
use weft_wire::ecn::Ecn;
use weft_wire::message::FragmentHeader;
use weft_wire::packet::{ParityHeader, PieceHeader};

use super::activity::Activity;
use super::loss::LossReports;

/// A receive session, with the connection and the peer that it belongs to.
pub struct Receiver {
    /// The connection that the session belongs to.
    pub conn: ConnId,
    /// The sending peer.
    pub peer: PeerName,
    /// The session that opens the datagrams.
    pub session: RecvSession,
    /// The record of the connection's traffic, which shows whether it is in use and alive.
    pub activity: Arc<Activity>,
}

impl Receiver {
    /// Joins all datagrams of a packet and opens the packet. `header` is the header of any of its pieces.
    fn open<'m>(&mut self, header: PieceHeader, datagrams: &'m mut [u8]) -> Result<&'m [u8], DropReason> {
        let sealed = pieces::join(datagrams, header.piece.size.into()).ok_or(DropReason::MalformedPacket)?;
        let len = sealed.len();
        let expected_before = self.session.expected();
        let message = self.session.open_sealed(header.packet(), sealed)?;
        self.activity.record_received(len, self.session.expected() - expected_before);
        Ok(message)
    }
}

/// A receive session with its reassembly buffers, allocated when the first piece arrives.
pub(super) struct Incoming {
    pub(super) receiver: Receiver,
    /// Pieces of packets that were sealed whole.
    packets: Option<Box<Reassembly>>,
    /// Fragments of messages, which were sealed one by one.
    messages: Option<Box<Reassembly>>,
    /// Reassembled packets that failed authentication.
    forged: usize,
    reports: LossReports,
    /// The number of the last packet or message of which a part was marked as having met congestion.
    marked: Option<u32>,
}

/// A datagram that is part of a packet.
#[derive(Debug, Clone, Copy)]
pub(super) enum Piece {
    Data(PieceHeader),
    Parity(ParityHeader),
}

impl Piece {
    /// Parses the header of a data or parity piece. Returns `None` for any other datagram.
    pub(super) fn parse(datagram: &[u8]) -> Option<Self> {
        PieceHeader::parse(datagram).map(Self::Data).or_else(|| ParityHeader::parse(datagram).map(Self::Parity))
    }

    /// Returns the header of one of the packet's pieces.
    pub(super) fn header(self) -> PieceHeader {
        match self {
            Self::Data(header) => header,
            Self::Parity(parity) => parity.first,
        }
    }
}

/// A count of the packets and messages that could not be reassembled.
pub(super) struct Losses {
    pub(super) count: usize,
    /// True if the loss should be reported to the neighbour.
    pub(super) report_loss: bool,
}

impl Incoming {
    pub(super) fn new(receiver: Receiver) -> Self {
        Self { receiver, packets: None, messages: None, forged: 0, reports: LossReports::default(), marked: None }
    }

    /// Records the ECN field of one part, and returns that of the whole: a mark on any part counts (RFC 3168 §5.3).
    pub(super) fn ecn_of_whole(&mut self, part: FragmentHeader, ecn: Ecn) -> Ecn {
        if ecn == Ecn::Ce {
            self.marked = Some(part.number);
        }
        if self.marked == Some(part.number) { Ecn::Ce } else { ecn }
    }

    /// Opens a packet in place whose pieces all arrived in order in one train, which is the usual case. `first` is the
    /// header of the first piece.
    pub(super) fn open<'m>(&mut self, first: PieceHeader, datagrams: &'m mut [u8]) -> Result<&'m [u8], DropReason> {
        self.receiver.session.check(first.packet())?;
        if let Some(packets) = &mut self.packets {
            packets.discard_overtaken();
            packets.count_later_message();
        }
        self.reports.record_packet();
        self.receiver.open(first, datagrams).inspect_err(|_| self.forged += 1)
    }

    /// Adds one piece of a packet, and returns the packet's message once all pieces have arrived.
    pub(super) fn push(&mut self, piece: Piece, bytes: &[u8], now: Instant) -> Result<Option<&[u8]>, DropReason> {
        let packets = self.packets.get_or_insert_with(|| Reassembly::new(now).into());
        packets.discard_overtaken();
        let whole = match piece {
            Piece::Data(header) => {
                self.receiver.session.check(header.packet())?;
                packets.push(header.piece, bytes, now).map_err(|_| DropReason::MalformedPacket)?
            }
            // No replay check here: most parity pieces arrive after their packet was already opened.
            Piece::Parity(ParityHeader { first, last_len }) => {
                self.reports.record_parity();
                packets.repair(first.piece, last_len, bytes)
            }
        };
        let Some(datagrams) = whole else {
            return Ok(None);
        };
        self.reports.record_packet();
        self.receiver.open(piece.header(), datagrams).map(Some).inspect_err(|_| self.forged += 1)
    }

    /// Adds an opened fragment, and returns its message once all fragments have arrived.
    pub(super) fn push_fragment(
        &mut self,
        header: FragmentHeader,
        fragment: &[u8],
        now: Instant,
    ) -> Result<Option<&mut [u8]>, DropReason> {
        let messages = self.messages.get_or_insert_with(|| Reassembly::new(now).into());
        messages.push(header, fragment, now).map_err(|_| DropReason::MalformedPacket)
    }

    /// Discards incomplete packets and messages that have timed out, and buffers that are not in use.
    pub(super) fn expire(&mut self, now: Instant) {
        for slot in [&mut self.packets, &mut self.messages] {
            if let Some(reassembly) = slot {
                reassembly.expire(now);
                if reassembly.is_unused(now) {
                    *slot = None;
                }
            }
        }
    }

    /// Returns the losses since the last call, or `None` if there is nothing to count or report.
    pub(super) fn take_lost(&mut self, now: Instant) -> Option<Losses> {
        let packets = self.packets.as_mut().map_or(0, |reassembly| reassembly.take_lost());
        let messages = self.messages.as_mut().map_or(0, |reassembly| reassembly.take_lost());
        let failed = packets + std::mem::take(&mut self.forged);
        let report_loss = self.reports.record_lost(failed, now);
        let count = packets + messages;
        if count > 0 || report_loss { Some(Losses { count, report_loss }) } else { None }
    }
}

#[cfg(test)]
mod tests {
    use weft_router::frames::pieces::{Cut, MAX_GROWTH};
    use weft_router::frames::session::SendSession;
    use weft_wire::control::Suite;
    use weft_wire::packet::{OVERHEAD, ReceiverIndex};

    use super::*;

    const MESSAGE: [u8; 2968] = [7; 2968];

    fn session_pair() -> (SendSession, Incoming) {
        let suite = Suite::Aes256Gcm;
        let key = &[1; 32];
        let incoming = Incoming::new(Receiver {
            conn: ConnId(1),
            peer: PeerName::from_bytes([2, 0, 0, 0, 0, 2]),
            session: RecvSession::new(suite, key),
            activity: Arc::default(),
        });
        (SendSession::new(suite, key, ReceiverIndex(1)), incoming)
    }

    /// Returns the datagrams of the session's next packet, and the header of the first one.
    fn packet(session: &SendSession) -> (Vec<u8>, PieceHeader) {
        let len = MESSAGE.len() + OVERHEAD;
        let mut buffer = vec![7; len + MAX_GROWTH];
        session.seal(&mut buffer[..len]).unwrap();
        let cut = Cut::new(len, 1000).unwrap().apply(&mut buffer).unwrap();
        let first = pieces::complete(cut.datagrams(), cut.size()).unwrap();
        (cut.datagrams().to_vec(), first)
    }

    #[test]
    fn a_packet_opens_once_whether_its_pieces_come_together_or_singly() {
        let (session, mut incoming) = session_pair();
        let now = Instant::now();
        let (mut datagrams, first) = packet(&session);
        let mut opened = Vec::new();
        for datagram in datagrams.clone().chunks_mut(first.piece.size.into()).rev() {
            let piece = Piece::parse(datagram).unwrap();
            opened.extend(incoming.push(piece, datagram, now).unwrap().map(Vec::from));
        }
        assert_eq!(opened, [MESSAGE]);
        let again = incoming.open(first, &mut datagrams);
        assert_eq!(again, Err(DropReason::Replayed));
        let (datagrams, first) = packet(&session);
        for expected in [Ok(&MESSAGE[..]), Err(DropReason::Replayed)] {
            assert_eq!(incoming.open(first, &mut datagrams.clone()), expected);
        }
    }

    #[test]
    fn later_complete_packets_reveal_that_an_earlier_one_lost_pieces() {
        let (session, mut incoming) = session_pair();
        let now = Instant::now();
        let (mut datagrams, first) = packet(&session);
        let first_piece = &mut datagrams[..first.piece.size.into()];
        assert_eq!(incoming.push(Piece::Data(first), first_piece, now), Ok(None));
        for _ in 0..5 {
            assert!(incoming.take_lost(now).is_none());
            let (mut datagrams, first) = packet(&session);
            incoming.open(first, &mut datagrams).unwrap();
        }
        assert!(incoming.take_lost(now).is_some_and(|lost| lost.count == 1 && lost.report_loss));
    }
}
