//! How sealed datagrams leave this host: on a lane of UDP, or in a data stream.

use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;

use weft_linux::sockets::datagrams::{Sent, UdpPath, send_train};
use weft_router::frames::drop_reason::DropReason;
use weft_router::frames::session::SendSession;
use weft_wire::lane::Lane;
use weft_wire::message::HEARTBEAT_LEN;
use weft_wire::packet::{HEADER_LEN, OVERHEAD, TAG_LEN};

use super::data_stream::{DataStream, Written};
use super::{Shared, add};

/// A path to a neighbour.
#[derive(Debug, Clone)]
pub enum Carrier {
    /// From the socket of this lane to this address.
    Udp(Lane, SocketAddr),
    /// From the main socket, with these addresses: the way back for a reply.
    Back(UdpPath),
    /// In this stream.
    Tcp(Arc<DataStream>),
}

impl Carrier {
    /// The lane whose flows take this path.
    pub(super) fn lane(&self) -> Lane {
        match self {
            Self::Udp(lane, _) => *lane,
            Self::Back(_) | Self::Tcp(_) => Lane::MAIN,
        }
    }
}

/// The UDP sockets of a router.
#[derive(Debug)]
pub struct UdpSockets {
    /// One for each worker, all at the router's port.
    pub receiving: Vec<UdpSocket>,
    /// One for each lane, the main one first, which is at that port too. All threads send on them.
    pub lanes: Vec<UdpSocket>,
}

impl Shared {
    /// Sends consecutive datagrams of `size` bytes without waiting, and counts them. What finds no room is dropped.
    pub(super) fn transmit(&self, carrier: &Carrier, train: &[u8], size: usize, is_urgent: bool) -> Sent {
        let count = train.len().div_ceil(size.max(1));
        let sent = match carrier {
            Carrier::Udp(lane, to) => self.send_on(*lane, train, size, self.sources.path_to(*to)),
            Carrier::Back(path) => self.send_on(Lane::MAIN, train, size, *path),
            Carrier::Tcp(stream) => {
                let written = stream.send(train, size, is_urgent);
                if written == Written::InPart {
                    self.streams_waker.wake();
                }
                let datagrams = if written == Written::Dropped { 0 } else { count };
                Sent { datagrams, ..Sent::default() }
            }
        };
        add(&self.counters.datagrams_sent, sent.datagrams);
        let failed = count.saturating_sub(sent.datagrams + sent.too_long);
        self.counters.drop(DropReason::SendFailed, failed);
        sent
    }

    fn send_on(&self, lane: Lane, train: &[u8], size: usize, path: UdpPath) -> Sent {
        let socket = self.lanes.get(usize::from(lane.number()));
        socket.map(|socket| send_train(socket, train, size, path)).unwrap_or_default()
    }

    /// Seals and sends a message that is no longer than a heartbeat.
    pub(super) fn send_short(&self, session: &SendSession, carrier: &Carrier, message: &[u8]) {
        let mut room = [0; HEARTBEAT_LEN + OVERHEAD];
        let end = HEADER_LEN + message.len();
        if let Some(place) = room.get_mut(HEADER_LEN..end) {
            place.copy_from_slice(message);
        }
        if let Some(datagram) = room.get_mut(..end + TAG_LEN) {
            self.seal_and_send(session, carrier, datagram);
        }
    }

    /// Seals a datagram laid out as header, message, tag, and sends it.
    pub(super) fn seal_and_send(&self, session: &SendSession, carrier: &Carrier, datagram: &mut [u8]) -> Sent {
        match session.seal(datagram) {
            Ok(()) => self.transmit(carrier, datagram, datagram.len(), true),
            Err(reason) => {
                self.counters.drop(reason, 1);
                Sent::default()
            }
        }
    }
}
