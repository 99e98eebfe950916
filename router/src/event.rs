//! The events that the [`crate::Router`] emits for the caller.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};

use weft_trust::InvitationId;
use weft_wire::PeerName;
use weft_wire::control::{Hello, RefusalReason, SessionKey};
use weft_wire::lane::Lanes;
use weft_wire::message::{Heartbeat, Probe, SegmentHeader};
use weft_wire::packet::ReceiverIndex;

use crate::{ConnId, PathChange};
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
/// A data stream has a number of its own: Dial, at one end · InstallStream · [SendHeartbeat, Transport] · Close.
///
/// [`FastDatapathEvent`]s are about a peer, whatever connections it has: Admit · [Probe, Use] · Revoke.
///
/// Fast datapath events, [`Event::Transmit`], [`Event::InstallReceive`] and [`Event::RetireReceive`] keep their order,
/// and overtake all others.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// Resolve the target's name afresh and open a TCP connection to it, at our own port if it
    /// names none. Answered by `handle_dialed` or `handle_dial_failed`.
    Dial {
        /// The ID of the new connection.
        conn: ConnId,
        /// The host and port to dial.
        target: Target,
        /// True to use segments as long as the path carries, instead of those that every path does.
        has_full_segments: bool,
    },
    /// Write bytes to a control connection, after all before them.
    Transmit {
        /// The ID of the control connection.
        conn: ConnId,
        /// The bytes to write.
        bytes: Vec<u8>,
    },
    /// Close the socket of a control connection or of a data stream, once pending bytes are written, or cancel its
    /// dial. The router needs no notification. The event is also emitted after `handle_closed`.
    Close {
        /// The control connection or data stream to close.
        conn: ConnId,
    },
    /// Seal traffic to this peer with this key from now on, replacing the previous key.
    InstallSend {
        /// The ID of the control connection.
        conn: ConnId,
        /// The peer at the other end of the connection.
        peer: PeerName,
        /// The key, its cipher, and the receiver index by which the peer finds the session.
        key: SessionKey,
        /// The peer's UDP address.
        remote: SocketAddr,
        /// The maximum datagram size in bytes; longer frames are fragmented.
        limit: u16,
        /// True if the key has a session for [each lane](crate::frames::lanes::keys).
        has_lanes: bool,
    },
    /// Open packets with this receiver index using this key; earlier keys stay valid until
    /// [`Event::RetireReceive`].
    InstallReceive {
        /// The ID of the control connection.
        conn: ConnId,
        /// The peer at the other end of the connection.
        peer: PeerName,
        /// The key, its cipher and its receiver index.
        key: SessionKey,
        /// True if the key has a session for [each lane](crate::frames::lanes::keys).
        has_lanes: bool,
    },
    /// Forget one key for receiving, on all lanes.
    RetireReceive {
        /// The receiver index of the key.
        receiver: ReceiverIndex,
    },
    /// The peer's UDP address has changed.
    Remote {
        /// The ID of the control connection.
        conn: ConnId,
        /// The peer at the other end of the connection.
        peer: PeerName,
        /// The peer's new UDP address.
        addr: SocketAddr,
    },
    /// Frames to this connection's peer may take these lanes beside the main one, and no others.
    Lanes {
        /// The ID of the control connection.
        conn: ConnId,
        /// The lanes that are open.
        open: Lanes,
    },
    /// Pass a TCP connection to the data plane, as a [data stream](weft_wire::data_stream). Its end is reported to
    /// `handle_closed`.
    InstallStream {
        /// The control connection whose datagrams the stream carries.
        conn: ConnId,
        /// The TCP connection that becomes a data stream.
        stream: ConnId,
        /// The bytes to write before the first record.
        opening: Vec<u8>,
    },
    /// Send this connection's frames over a data stream from now on, or over UDP again.
    Transport {
        /// The ID of the control connection.
        conn: ConnId,
        /// The peer at the other end of the connection.
        peer: PeerName,
        /// The data stream; `None` for UDP.
        stream: Option<ConnId>,
    },
    /// Seal this heartbeat for the connection's peer and send it.
    SendHeartbeat {
        /// The ID of the control connection.
        conn: ConnId,
        /// The path that the heartbeat is to take.
        via: Via,
        /// The heartbeat to send.
        heartbeat: Heartbeat,
    },
    /// Seal this segment of the control connection, and send it on the path that frames take.
    SendSegment {
        /// The ID of the control connection.
        conn: ConnId,
        /// The segment's header.
        header: SegmentHeader,
        /// The segment's payload; the datagram fits every path.
        payload: Vec<u8>,
    },
    /// Pad this probe to its size, seal it for the connection's peer and send it on its lane. If the kernel
    /// rejects it as too long, and frames go to the same address, call `handle_too_long`.
    SendProbe {
        /// The ID of the control connection.
        conn: ConnId,
        /// The destination of the probe.
        to: SocketAddr,
        /// The probe to send.
        probe: Probe,
    },
    /// The maximum datagram size for this peer has changed.
    Limit {
        /// The ID of the control connection.
        conn: ConnId,
        /// The peer at the other end of the connection.
        peer: PeerName,
        /// The new maximum datagram size, in bytes.
        limit: u16,
    },
    /// Forget all keys of a connection, and close its data streams.
    Uninstall {
        /// The ID of the control connection.
        conn: ConnId,
    },
    /// The peer is connected: start gossip and compare rings. Frames may not flow yet.
    ///
    /// The event is repeated with another `conn`, and no `Disconnected` between, when a better connection to the same
    /// run of the peer takes over; and with the same `conn` when a relayed connection begins to carry gossip.
    Connected {
        /// The peer that has connected.
        peer: PeerName,
        /// The ID of the peer's control connection.
        conn: ConnId,
        /// The peer's `Hello` message.
        hello: Hello,
    },
    /// The peer has no connection with us any more.
    Disconnected {
        /// The peer that has disconnected.
        peer: PeerName,
        /// The reason, as text for the user.
        why: String,
        /// The refusal reason, if either end gave one.
        reason: Option<RefusalReason>,
    },
    /// Both ends are ready: frames may flow to and from this neighbour.
    Established {
        /// The name of the neighbour.
        peer: PeerName,
    },
    /// Frames no longer flow to and from this neighbour, though it is still connected.
    Interrupted {
        /// The name of the neighbour.
        peer: PeerName,
    },
    /// A message from a state machine on another peer, sent with [`crate::Router::send`].
    Message {
        /// The sender. Without certificates, a relaying peer could have forged this name.
        from: PeerName,
        /// True if the message has come over the connection with its sender, so that nobody can have forged it.
        is_direct: bool,
        /// The encoded message.
        body: Vec<u8>,
    },
    /// A gossip envelope from a neighbour.
    Gossip {
        /// The neighbour that sent the envelope.
        from: PeerName,
        /// The encoded gossip envelope.
        bytes: Vec<u8>,
    },
    /// [`crate::Router::own_links`] has changed: publish it.
    LinksChanged,
    /// [`crate::Router::routes`] or [`crate::Router::neighbours`] has changed: forward by the new ones.
    RoutesChanged,
    /// The frames to a neighbour have moved to another path.
    PathChanged {
        /// The neighbour's name.
        peer: PeerName,
        /// The new path, and the reason for it.
        change: PathChange,
    },
    /// [`crate::Router::targets`] or [`crate::Router::acquaintances`] has changed: save them.
    TargetsChanged,
    /// [`crate::Router::tunnels`] has changed: publish its keys, and forward by it.
    TunnelsChanged,
    /// A new host wants to redeem an invitation. Answered by [`crate::Router::answer_applicant`].
    Application(Application),
    /// The network has these settings, and this host was started without them. The router has stopped: restart it with
    /// these settings.
    Adopt(BTreeMap<String, String>),
    /// An action that concerns the fast datapath to a peer.
    FastDatapath {
        /// The peer that the fast datapath leads to.
        peer: PeerName,
        /// The action to carry out.
        event: FastDatapathEvent,
    },
    /// A connection was refused, by us or by the other side; for the log and the counters.
    Refused {
        /// The address of the other side.
        remote: SocketAddr,
        /// The category of the refusal.
        reason: RefusalReason,
        /// The explanation of the refusal, as text for the user.
        text: String,
        /// True if the other side refused, false if we did.
        by_peer: bool,
    },
}

/// The request of a new host that redeems an invitation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Application {
    /// The applicant's connection.
    pub conn: ConnId,
    /// The invitation that the applicant names.
    pub invitation: InvitationId,
    /// The applicant's static key, as proved by the handshake.
    pub static_key: [u8; 32],
    /// The applicant's encoded message.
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
        /// The address of the peer's host.
        addr: Ipv4Addr,
        /// The UDP port of the peer's VXLAN interface.
        port: u16,
        /// The complete Ethernet frame of the probe.
        frame: Vec<u8>,
    },
    /// Send the peer's frames by this datapath from now on. The first time, and after the peer was held, that
    /// may be the one already in use.
    Use {
        /// The datapath to use.
        datapath: Datapath,
        /// The reason why the kernel is not used; empty if it is used, or if neither end requested the fast datapath.
        why: String,
    },
}
