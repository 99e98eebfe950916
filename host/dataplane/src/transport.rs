//! The transports by which sealed datagrams leave this host: a UDP lane or a TCP data stream.

use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;

use weft_linux::sockets::datagrams::{SendOutcome, UdpPath, send_train};
use weft_router::frames::drop_reason::DropReason;
use weft_router::frames::session::SendSession;
use weft_wire::ecn::Ecn;
use weft_wire::lane::Lane;
use weft_wire::message::HEARTBEAT_LEN;
use weft_wire::packet::{HEADER_LEN, OVERHEAD, TAG_LEN};

use super::data_stream::{DataStream, WriteOutcome};
use super::{Shared, add};

/// The transport and the address by which datagrams reach a neighbour.
#[derive(Debug, Clone)]
pub enum Transport {
    /// UDP from this lane's socket to this address.
    Udp(Lane, SocketAddr),
    /// UDP from the main socket with a given source and destination, to reply on the path that a request took.
    UdpReply(UdpPath),
    /// A TCP data stream.
    Tcp(Arc<DataStream>),
}

impl Transport {
    /// Returns the lane whose flows use this transport.
    pub(super) fn lane(&self) -> Lane {
        match self {
            Self::Udp(lane, _) => *lane,
            Self::UdpReply(_) | Self::Tcp(_) => Lane::MAIN,
        }
    }
}

/// The UDP sockets of a router.
#[derive(Debug)]
pub struct UdpSockets {
    /// One socket for each worker, all bound to the router's port.
    pub receiving: Vec<UdpSocket>,
    /// One socket for each lane, on which all threads send. The first is the main lane's, bound to the router's port.
    pub lanes: Vec<UdpSocket>,
}

impl Shared {
    /// Sends consecutive datagrams of `size` bytes without blocking, and counts them. Datagrams that do not fit the
    /// send buffer are dropped.
    pub(super) fn transmit(
        &self,
        transport: &Transport,
        train: &[u8],
        size: usize,
        ecn: Ecn,
        is_urgent: bool,
    ) -> SendOutcome {
        let count = train.len().div_ceil(size.max(1));
        let sent = match transport {
            Transport::Udp(lane, to) => self.send_on(*lane, train, size, UdpPath { ecn, ..self.sources.path_to(*to) }),
            Transport::UdpReply(path) => self.send_on(Lane::MAIN, train, size, *path),
            Transport::Tcp(stream) => {
                let written = stream.send(train, size, is_urgent);
                if written == WriteOutcome::Partly {
                    self.streams_waker.wake();
                }
                let datagrams = if written == WriteOutcome::Dropped { 0 } else { count };
                SendOutcome { datagrams, ..SendOutcome::default() }
            }
        };
        add(&self.counters.own().datagrams_sent, sent.datagrams);
        let failed = count.saturating_sub(sent.datagrams + sent.too_long);
        self.counters.own().drop(DropReason::SendFailed, failed);
        sent
    }

    fn send_on(&self, lane: Lane, train: &[u8], size: usize, path: UdpPath) -> SendOutcome {
        let socket = self.lanes.get(usize::from(lane.number()));
        socket.map_or_default(|socket| send_train(socket, train, size, path))
    }

    /// Seals and sends a message that is no longer than a heartbeat.
    pub(super) fn send_short(&self, session: &SendSession, transport: &Transport, message: &[u8]) {
        let mut buffer = [0; HEARTBEAT_LEN + OVERHEAD];
        let end = HEADER_LEN + message.len();
        if let Some(body) = buffer.get_mut(HEADER_LEN..end) {
            body.copy_from_slice(message);
        }
        if let Some(datagram) = buffer.get_mut(..end + TAG_LEN) {
            self.seal_and_send(session, transport, datagram);
        }
    }

    /// Seals a datagram laid out as header, message, tag, and sends it.
    pub(super) fn seal_and_send(
        &self,
        session: &SendSession,
        transport: &Transport,
        datagram: &mut [u8],
    ) -> SendOutcome {
        match session.seal(datagram) {
            Ok(()) => self.transmit(transport, datagram, datagram.len(), Ecn::NotEct, true),
            Err(reason) => {
                self.counters.own().drop(reason, 1);
                SendOutcome::default()
            }
        }
    }
}
