//! A receive session and its reassembly state.

use std::sync::Arc;
use std::time::Instant;

use weft_router::ConnId;
use weft_router::frames::drop_reason::DropReason;
use weft_router::frames::fragment::Reassembly;
use weft_router::session::RecvSession;
use weft_wire::PeerName;
use weft_wire::message::FragmentHeader;
use weft_wire::packet::{Header, ParityHeader, PieceHeader};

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

/// The header of a datagram that is part of a packet.
#[derive(Debug, Clone, Copy)]
pub(super) enum Piece {
    Data(PieceHeader),
    Parity(ParityHeader),
}

impl Piece {
    /// Splits a datagram into its header and the rest; `None` if it is no piece.
    pub(super) fn parse(datagram: &[u8]) -> Option<(Self, &[u8])> {
        if let Some((header, bytes)) = PieceHeader::parse(datagram) {
            return Some((Self::Data(header), bytes));
        }
        ParityHeader::parse(datagram).map(|(header, bytes)| (Self::Parity(header), bytes))
    }

    /// The header of the whole packet.
    pub(super) fn packet(self) -> Header {
        let (Self::Data(header) | Self::Parity(ParityHeader { first: header, .. })) = self;
        header.packet()
    }
}

/// Packets and messages that arrived incomplete.
pub(super) struct Lost {
    pub(super) count: usize,
    /// Whether to report the loss to the neighbour.
    pub(super) tell: bool,
}

impl Incoming {
    pub(super) fn new(receiver: Receiver) -> Self {
        Self {
            receiver,
            packets: None,
            messages: None,
            forged: 0,
            reports: LossReports::default(),
        }
    }

    /// Takes a piece of a packet; returns the packet's message once it is whole.
    pub(super) fn push(
        &mut self,
        header: Piece,
        bytes: &[u8],
        now: Instant,
    ) -> Result<Option<&[u8]>, DropReason> {
        let session = &mut self.receiver.session;
        let packet = header.packet();
        let packets = self
            .packets
            .get_or_insert_with(|| Reassembly::new(now).into());
        packets.give_up_overtaken();
        let whole = match header {
            Piece::Data(header) => {
                session.check(packet)?;
                let whole = packets.push(header.piece, bytes, now);
                whole.map_err(|_| DropReason::MalformedPacket)?
            }
            // Most come after their packet was complete, which is no replay.
            Piece::Parity(ParityHeader { first, last_len }) => {
                self.reports.note_parity();
                packets.repair(first.piece, last_len, bytes)
            }
        };
        let Some(sealed) = whole else {
            return Ok(None);
        };
        self.reports.note_packet();
        match session.open_sealed(packet, sealed) {
            Ok(message) => {
                self.receiver.activity.note_received();
                Ok(Some(message))
            }
            Err(reason) => {
                self.forged += 1;
                Err(reason)
            }
        }
    }

    /// Takes an opened fragment; returns its message once it is whole.
    pub(super) fn push_fragment(
        &mut self,
        header: FragmentHeader,
        fragment: &[u8],
        now: Instant,
    ) -> Result<Option<&mut [u8]>, DropReason> {
        let messages = self
            .messages
            .get_or_insert_with(|| Reassembly::new(now).into());
        let whole = messages.push(header, fragment, now);
        whole.map_err(|_| DropReason::MalformedPacket)
    }

    /// Discards incomplete packets and messages that have timed out.
    pub(super) fn expire(&mut self, now: Instant) {
        for pieces in self.packets.iter_mut().chain(&mut self.messages) {
            pieces.expire(now);
        }
    }

    /// Losses since the last call.
    pub(super) fn take_lost(&mut self, now: Instant) -> Option<Lost> {
        let [packets, messages] = [&mut self.packets, &mut self.messages]
            .map(|pieces| pieces.as_mut().map_or(0, |pieces| pieces.take_lost()));
        let failed = packets + std::mem::take(&mut self.forged);
        let tell = self.reports.note_lost(failed, now);
        let count = packets + messages;
        (count > 0 || tell).then_some(Lost { count, tell })
    }
}
