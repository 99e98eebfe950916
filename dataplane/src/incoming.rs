//! One session that is received on, and what comes on it in pieces.

use std::sync::Arc;
use std::time::{Duration, Instant};

use weft_router::ConnId;
use weft_router::frames::drop_reason::DropReason;
use weft_router::frames::fragment::Reassembly;
use weft_router::session::RecvSession;
use weft_wire::PeerName;
use weft_wire::message::FragmentHeader;
use weft_wire::packet::PieceHeader;

use super::activity::Activity;

/// How often the neighbour is told of losses at the most.
const LOSS_INTERVAL: Duration = Duration::from_secs(1);

/// One session we receive on.
pub struct Receiver {
    /// Its connection.
    pub conn: ConnId,
    /// Who sends on it.
    pub peer: PeerName,
    /// What opens the datagrams.
    pub session: RecvSession,
    /// Whether the connection is used, and lives.
    pub activity: Arc<Activity>,
}

/// The session, which has room for pieces once any came.
pub(super) struct Incoming {
    pub(super) receiver: Receiver,
    /// Pieces of packets that were sealed whole.
    packets: Option<Box<Reassembly>>,
    /// Fragments of messages, which were sealed one by one.
    messages: Option<Box<Reassembly>>,
    /// Packets whose pieces came but were not those that were sent.
    forged: usize,
    told: Option<Instant>,
}

/// Packets and messages that did not come whole.
pub(super) struct Lost {
    pub(super) count: usize,
    /// Whether to tell the neighbour to send no more packets in pieces.
    pub(super) tell: bool,
}

impl Incoming {
    pub(super) fn new(receiver: Receiver) -> Self {
        Self {
            receiver,
            packets: None,
            messages: None,
            forged: 0,
            told: None,
        }
    }

    /// Takes a piece of a packet; returns the packet's message once it is whole.
    pub(super) fn push(
        &mut self,
        header: PieceHeader,
        piece: &[u8],
        now: Instant,
    ) -> Result<Option<&[u8]>, DropReason> {
        let session = &mut self.receiver.session;
        let packet = header.packet();
        session.check(packet)?;
        let packets = self
            .packets
            .get_or_insert_with(|| Reassembly::new(now).into());
        packets.give_up_overtaken();
        let whole = packets.push(header.piece, piece, now);
        let Some(sealed) = whole.map_err(|_| DropReason::MalformedPacket)? else {
            return Ok(None);
        };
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

    /// Gives up packets and messages whose last piece does not come.
    pub(super) fn expire(&mut self, now: Instant) {
        for pieces in self.packets.iter_mut().chain(&mut self.messages) {
            pieces.expire(now);
        }
    }

    /// What was lost since this was asked last.
    pub(super) fn take_lost(&mut self, now: Instant) -> Option<Lost> {
        let [packets, messages] = [&mut self.packets, &mut self.messages]
            .map(|pieces| pieces.as_mut().map_or(0, |pieces| pieces.take_lost()));
        let is_lossy = packets + std::mem::take(&mut self.forged) > 0;
        let tell = is_lossy && self.told.is_none_or(|told| now >= told + LOSS_INTERVAL);
        if tell {
            self.told = Some(now);
        }
        let count = packets + messages;
        (count > 0 || tell).then_some(Lost { count, tell })
    }
}
