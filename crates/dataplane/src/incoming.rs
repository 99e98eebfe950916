//! A receive session and its reassembly state.

use std::sync::Arc;
use std::time::Instant;

use weft_router::ConnId;
use weft_router::frames::drop_reason::DropReason;
use weft_router::frames::fragment::Reassembly;
use weft_router::frames::pieces;
use weft_router::frames::session::RecvSession;
use weft_wire::PeerName;
use weft_wire::message::FragmentHeader;
use weft_wire::packet::{ParityHeader, PieceHeader};

use super::activity::Activity;
use super::loss::LossReports;

/// One session we receive on.
pub struct Receiver {
    /// Its connection.
    pub conn: ConnId,
    /// The sending peer.
    pub peer: PeerName,
    /// The session that opens the datagrams.
    pub session: RecvSession,
    /// Whether the connection is in use and alive.
    pub activity: Arc<Activity>,
}

impl Receiver {
    /// Joins and opens all datagrams of a packet, one of which has this header.
    fn open<'m>(&mut self, header: PieceHeader, datagrams: &'m mut [u8]) -> Result<&'m [u8], DropReason> {
        let sealed = pieces::join(datagrams, header.piece.size.into()).ok_or(DropReason::MalformedPacket)?;
        let (len, before) = (sealed.len(), self.session.expected());
        let message = self.session.open_sealed(header.packet(), sealed)?;
        self.activity.note_received(len, self.session.expected() - before);
        Ok(message)
    }
}

/// A session with its reassembly buffers, allocated when the first piece arrives.
pub(super) struct Incoming {
    pub(super) receiver: Receiver,
    /// Pieces of packets that were sealed whole.
    packets: Option<Box<Reassembly>>,
    /// Fragments of messages, which were sealed one by one.
    messages: Option<Box<Reassembly>>,
    /// Reassembled packets that failed authentication.
    forged: usize,
    reports: LossReports,
}

/// A datagram that is part of a packet.
#[derive(Debug, Clone, Copy)]
pub(super) enum Piece {
    Data(PieceHeader),
    Parity(ParityHeader),
}

impl Piece {
    /// What a datagram is; `None` if it is no piece.
    pub(super) fn parse(datagram: &[u8]) -> Option<Self> {
        PieceHeader::parse(datagram).map(Self::Data).or_else(|| ParityHeader::parse(datagram).map(Self::Parity))
    }

    /// The header of one of the packet's pieces.
    pub(super) fn header(self) -> PieceHeader {
        match self {
            Self::Data(header) => header,
            Self::Parity(parity) => parity.first,
        }
    }
}

/// Packets and messages that arrived incomplete.
pub(super) struct Lost {
    pub(super) count: usize,
    /// Whether to report the loss to the neighbour.
    pub(super) report_loss: bool,
}

impl Incoming {
    pub(super) fn new(receiver: Receiver) -> Self {
        Self { receiver, packets: None, messages: None, forged: 0, reports: LossReports::default() }
    }

    /// Opens a packet in place whose pieces have all come together and in order, as they do unless the path takes them
    /// apart. `first` is the header of the first.
    pub(super) fn open<'m>(&mut self, first: PieceHeader, datagrams: &'m mut [u8]) -> Result<&'m [u8], DropReason> {
        self.receiver.session.check(first.packet())?;
        if let Some(packets) = &mut self.packets {
            packets.give_up_overtaken();
            packets.note_later();
        }
        self.reports.note_packet();
        let opened = self.receiver.open(first, datagrams);
        opened.inspect_err(|_| self.forged += 1)
    }

    /// Takes one datagram of a packet; returns the packet's message once it is whole.
    pub(super) fn push(&mut self, piece: Piece, bytes: &[u8], now: Instant) -> Result<Option<&[u8]>, DropReason> {
        let packets = self.packets.get_or_insert_with(|| Reassembly::new(now).into());
        packets.give_up_overtaken();
        let whole = match piece {
            Piece::Data(header) => {
                self.receiver.session.check(header.packet())?;
                packets.push(header.piece, bytes, now).map_err(|_| DropReason::MalformedPacket)?
            }
            // Most come after their packet was complete, which is no replay.
            Piece::Parity(ParityHeader { first, last_len }) => {
                self.reports.note_parity();
                packets.repair(first.piece, last_len, bytes)
            }
        };
        let Some(datagrams) = whole else {
            return Ok(None);
        };
        self.reports.note_packet();
        self.receiver.open(piece.header(), datagrams).map(Some).inspect_err(|_| self.forged += 1)
    }

    /// Takes an opened fragment; returns its message once it is whole.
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
        for pieces in self.packets.iter_mut().chain(&mut self.messages) {
            pieces.expire(now);
        }
        for pieces in [&mut self.packets, &mut self.messages] {
            pieces.take_if(|pieces| pieces.is_unused(now));
        }
    }

    /// Losses since the last call.
    pub(super) fn take_lost(&mut self, now: Instant) -> Option<Lost> {
        let [packets, messages] = [&mut self.packets, &mut self.messages]
            .map(|pieces| pieces.as_mut().map_or(0, |pieces| pieces.take_lost()));
        let failed = packets + std::mem::take(&mut self.forged);
        let report_loss = self.reports.note_lost(failed, now);
        let count = packets + messages;
        (count > 0 || report_loss).then_some(Lost { count, report_loss })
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

    fn pair() -> (SendSession, Incoming) {
        let (suite, key) = (Suite::Aes256Gcm, &[1; 32]);
        let incoming = Incoming::new(Receiver {
            conn: ConnId(1),
            peer: PeerName::from_bytes([2, 0, 0, 0, 0, 2]),
            session: RecvSession::new(suite, key),
            activity: Arc::default(),
        });
        (SendSession::new(suite, key, ReceiverIndex(1)), incoming)
    }

    /// The datagrams of the next packet, and the header of the first.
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
        let ((session, mut incoming), now) = (pair(), Instant::now());
        let (mut all, first) = packet(&session);
        let mut opened = Vec::new();
        for datagram in all.clone().chunks_mut(first.piece.size.into()).rev() {
            let piece = Piece::parse(datagram).unwrap();
            opened.extend(incoming.push(piece, datagram, now).unwrap().map(Vec::from));
        }
        assert_eq!(opened, [MESSAGE]);
        let again = incoming.open(first, &mut all);
        assert_eq!(again, Err(DropReason::Replayed));
        let (all, first) = packet(&session);
        for expected in [Ok(&MESSAGE[..]), Err(DropReason::Replayed)] {
            assert_eq!(incoming.open(first, &mut all.clone()), expected);
        }
    }

    #[test]
    fn packets_that_come_together_reveal_an_earlier_loss() {
        let ((session, mut incoming), now) = (pair(), Instant::now());
        let (mut all, first) = packet(&session);
        let only = &mut all[..first.piece.size.into()];
        assert_eq!(incoming.push(Piece::Data(first), only, now), Ok(None));
        for _ in 0..5 {
            assert!(incoming.take_lost(now).is_none());
            let (mut all, first) = packet(&session);
            incoming.open(first, &mut all).unwrap();
        }
        assert!(incoming.take_lost(now).is_some_and(|lost| lost.count == 1 && lost.report_loss));
    }
}
