//! The events that the [`crate::Router`] emits for the caller.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};

use weft_trust::InvitationId;
use weft_wire::PeerName;
use weft_wire::control::{Hello, RefusalReason, SessionKey};
use weft_wire::lane::Lanes;
use weft_wire::message::{Heartbeat, Probe, SegmentHeader};
use weft_wire::packet::ReceiverIndex;

use crate::ConnId;
use crate::{Datapath, Target, Via};

/// An action or notification for the caller, from [`crate::Router::poll_event`].
///
/// Over the life of one connection they come in this order, those in brackets any number of times:
///
/// ```text
///  Dial · [Transmit] · Connected · InstallReceive · InstallSend · [SendHeartbeat, SendProbe, Limit, Remote, Lanes] ·
///  Established · [InstallReceive, InstallSend, RetireReceive, Message, Gossip] · Uninstall · Disconnected · Close
/// ```
///
/// A connection that goes on without TCP has its `Close` early, and `SendSegment` in place of `Transmit`.
///
/// A data stream has a number of its own: Dial, at one end · InstallStream · [SendHeartbeat, Carrier] · Close.
///
/// [`FastDatapathEvent`]s are about a peer, whatever connections it has: Admit · [Probe, Use] · Revoke.
///
/// These, [`Event::Transmit`], [`Event::InstallReceive`] and [`Event::RetireReceive`] keep their order, and overtake all
/// others.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// Resolve the target's name afresh and open a TCP connection to it, at our own port if it
    /// names none. Answered by `handle_dialed` or `handle_dial_failed`.
    Dial {
        /// The ID of the new connection.
        conn: ConnId,
        /// Where to.
        target: Target,
    },
    /// Write bytes to a control connection, after all before them.
    Transmit {
        /// The connection.
        conn: ConnId,
        /// What to write.
        bytes: Vec<u8>,
    },
    /// Close the socket of a control connection or of a data stream, once pending bytes are written, or cancel its dial. The
    /// router needs no notification. Also emitted after `handle_closed`.
    Close {
        /// The connection.
        conn: ConnId,
    },
    /// Seal traffic to this peer with this key from now on, replacing the previous key.
    InstallSend {
        /// The connection.
        conn: ConnId,
        /// The peer at its other end.
        peer: PeerName,
        /// Key, cipher, and the number the peer knows the session by.
        key: SessionKey,
        /// The peer's UDP address.
        remote: SocketAddr,
        /// The maximum datagram size in bytes; longer frames are fragmented.
        limit: u16,
        /// Whether the peer reassembles fragmented packets.
        joins: bool,
        /// Whether the peer reads [bundles](weft_wire::message::bundle).
        reads_bundles: bool,
        /// Whether the key has a session for [each lane](crate::frames::lanes::keys).
        has_lanes: bool,
    },
    /// Open packets with this receiver index using this key; earlier keys stay valid until
    /// [`Event::RetireReceive`].
    InstallReceive {
        /// The connection.
        conn: ConnId,
        /// The peer at its other end.
        peer: PeerName,
        /// Key, cipher and number.
        key: SessionKey,
        /// Whether the key has a session for [each lane](crate::frames::lanes::keys).
        has_lanes: bool,
    },
    /// Forget one key for receiving, on all lanes.
    RetireReceive {
        /// Its number.
        receiver: ReceiverIndex,
    },
    /// The peer's UDP address has changed.
    Remote {
        /// The connection.
        conn: ConnId,
        /// The peer at its other end.
        peer: PeerName,
        /// Where to.
        addr: SocketAddr,
    },
    /// Frames to this connection's peer may take these lanes beside the main one, and no others.
    Lanes {
        /// The connection.
        conn: ConnId,
        /// Those that are open.
        open: Lanes,
    },
    /// Pass a TCP connection to the data plane, as a [data stream](weft_wire::data_stream). Its end is reported to
    /// `handle_closed`.
    InstallStream {
        /// The connection whose datagrams it carries.
        conn: ConnId,
        /// The TCP connection.
        stream: ConnId,
        /// What to write before any record.
        opening: Vec<u8>,
    },
    /// Send this connection's frames over a data stream from now on, or over UDP again.
    Carrier {
        /// The connection.
        conn: ConnId,
        /// The peer at its other end.
        peer: PeerName,
        /// The stream; none for UDP.
        stream: Option<ConnId>,
    },
    /// Seal this heartbeat for the connection's peer and send it.
    SendHeartbeat {
        /// The connection.
        conn: ConnId,
        /// The way that it is to take.
        via: Via,
        /// What to send.
        heartbeat: Heartbeat,
    },
    /// Seal this segment of the control connection, and send it the way that frames take.
    SendSegment {
        /// The connection.
        conn: ConnId,
        /// The segment's header.
        header: SegmentHeader,
        /// Its bytes; the datagram fits every path.
        payload: Vec<u8>,
    },
    /// Pad this probe to its size, seal it for the connection's peer and send it on its lane. If the kernel
    /// rejects it as too long, and frames go to the same address, call `handle_too_long`.
    SendProbe {
        /// The connection.
        conn: ConnId,
        /// Where to.
        to: SocketAddr,
        /// What to send.
        probe: Probe,
    },
    /// The maximum datagram size for this peer has changed.
    Limit {
        /// The connection.
        conn: ConnId,
        /// The peer at its other end.
        peer: PeerName,
        /// The new size in bytes.
        limit: u16,
    },
    /// Forget all keys of a connection, and close its data streams.
    Uninstall {
        /// The connection.
        conn: ConnId,
    },
    /// The peer is connected: start gossip and compare rings. Frames may not flow yet.
    ///
    /// Comes again with another `conn`, and no `Disconnected` between, when a better connection to
    /// the same run of the peer takes over; and with the same `conn` when a relayed connection begins to carry gossip.
    Connected {
        /// Who.
        peer: PeerName,
        /// Its connection.
        conn: ConnId,
        /// Its `Hello` message.
        hello: Hello,
    },
    /// The peer has no connection with us any more.
    Disconnected {
        /// Who.
        peer: PeerName,
        /// Why, in words.
        why: String,
        /// The refusal reason, if either end gave one.
        reason: Option<RefusalReason>,
    },
    /// Both ends are ready: frames may flow to and from this neighbour.
    Established {
        /// Who.
        peer: PeerName,
    },
    /// Frames no longer flow to and from this neighbour, though it is still connected.
    Interrupted {
        /// Who.
        peer: PeerName,
    },
    /// A message from a state machine on another peer, sent with [`crate::Router::send`].
    Message {
        /// Who sent it; without certificates, a peer in between could have lied about that.
        from: PeerName,
        /// The message.
        body: Vec<u8>,
    },
    /// A gossip envelope from a neighbour.
    Gossip {
        /// The neighbour.
        from: PeerName,
        /// The envelope.
        bytes: Vec<u8>,
    },
    /// [`crate::Router::own_links`] has changed: publish it.
    LinksChanged,
    /// [`crate::Router::routes`] or [`crate::Router::neighbours`] has changed: forward by the new ones.
    RoutesChanged,
    /// The targets of [`crate::Router::targets`] have changed: keep them.
    TargetsChanged,
    /// [`crate::Router::tunnels`] has changed: publish its keys, and forward by it.
    TunnelsChanged,
    /// A new host wants to redeem an invitation. Answered by [`crate::Router::answer_applicant`].
    Application(Application),
    /// The network has these settings, and this host was not told any. The router has stopped: start it anew with them.
    Adopt(BTreeMap<String, String>),
    /// Something about the fast datapath to a peer.
    FastDatapath {
        /// The peer.
        peer: PeerName,
        /// What.
        event: FastDatapathEvent,
    },
    /// A connection was refused, by us or by the other side; for the log and the counters.
    Refused {
        /// The other side.
        remote: SocketAddr,
        /// Why.
        reason: RefusalReason,
        /// Why, in words.
        text: String,
        /// Whether it was the other side that refused.
        by_peer: bool,
    },
}

/// What an applicant has sent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Application {
    /// Its connection.
    pub conn: ConnId,
    /// The invitation that it names.
    pub invitation: InvitationId,
    /// Its static key, as the handshake has proved it.
    pub static_key: [u8; 32],
    /// Its message.
    pub body: Vec<u8>,
}

/// A fast datapath action for the caller, concerning one peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FastDatapathEvent {
    /// Admit frames from the peer's kernel at this address, before handling the next event.
    Admit(Ipv4Addr),
    /// Stop admitting the peer's frames.
    Revoke,
    /// Send this frame, addressed to the peer's bridge, to the VXLAN there.
    Probe {
        /// The peer's host.
        addr: Ipv4Addr,
        /// The port its VXLAN listens on.
        port: u16,
        /// The whole frame.
        frame: Vec<u8>,
    },
    /// Send the peer's frames by this datapath from now on. The first time, and after the peer was held, that
    /// may be the one already in use.
    Use {
        /// The datapath.
        datapath: Datapath,
        /// Why the kernel is not used; empty if neither end requested the fast datapath.
        why: String,
    },
}
