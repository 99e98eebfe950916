//! One control connection: its stage, its peer and its deadlines.
//!
//! ```text
//!              Hello came, and…
//!   Greeting ──── nobody else is that peer ───────────────────────────▶ Up
//!      │                                                                ▲
//!      ├── it is a second connection, the other side decides ─▶ Standby ┤ first message, or the other ended
//!      └── who is at the end of the first one? ──────────────▶ Contest ─┘ the other gave no sign of life
//! ```
//!
//! A connection that is not `Up` by its deadline is closed.

use std::cmp::min_by_key;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use weft_trust::Certificate;
use weft_wire::control::{Hello, PathOptions, Suite};
use weft_wire::lane::Lanes;
use weft_wire::{Nickname, PeerName};

use crate::control::{Channel, ChannelError, Side};
use crate::dialling::discovery::Candidate;
use crate::key_rotation::Keys;
use crate::neighbours::relayed::{Allowance, MESSAGES, RELAYED};
use crate::neighbours::segments::Segments;
use crate::neighbours::tickets::Tickets;
use crate::paths::cost::PublishedCost;
use crate::paths::{Paths, Selection, Start};
use crate::probes::lanes::LaneProbes;
use crate::{ConnId, Event, Reason, Target};

/// One control connection.
#[derive(Debug)]
pub(crate) struct Link {
    pub(crate) side: Side,
    pub(crate) remote: SocketAddr,
    pub(crate) origin: Origin,
    pub(crate) channel: Channel,
    /// The other side's static key, once the handshake has shown it.
    pub(crate) key: Option<[u8; 32]>,
    /// The ciphers that the other side listed in the handshake; older releases list none.
    pub(crate) ciphers: Vec<Suite>,
    /// Whether the other side reassembles fragmented packets.
    pub(crate) joins: bool,
    /// Whether it knows lanes and data streams.
    pub(crate) knows_paths: bool,
    /// Whether it is known to read path options.
    pub(crate) reads_path_options: bool,
    /// Whether it reads introductions.
    pub(crate) reads_introductions: bool,
    /// The certificate in its own, not checked yet.
    pub(crate) certificate: Option<Box<Certificate>>,
    /// We have sent our `Hello`.
    pub(crate) greeted: bool,
    /// Who the other side is; from then on it is not `Greeting`.
    pub(crate) hello: Option<Hello>,
    pub(crate) stage: Stage,
    /// When sealed data last arrived, and how much had arrived by then. Bytes that cannot be opened
    /// are no sign of life: otherwise a stream that is out of sync would never be detected.
    received: Option<Instant>,
    opened: u64,
    /// Nothing was ever received.
    mute: bool,
    began: Instant,
}

/// Why a connection was opened.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) enum Origin {
    /// They dialled.
    Inbound,
    /// We dialled a target.
    Target(Target),
    /// We dialled a peer learned through gossip.
    Discovered(Candidate),
    /// They dialled through other peers, and this neighbour relayed it to us.
    Relayed { via: PeerName },
}

/// The stage of a connection.
#[derive(Debug)]
pub(crate) enum Stage {
    /// Handshake, then waiting for `Hello`.
    Greeting { deadline: Instant },
    /// The peer of the connection `over` must prove that it is alive before this one is refused.
    Contest { over: ConnId, deadline: Instant },
    /// The other side decides whether this connection or `over` is kept.
    Standby { over: ConnId, deadline: Instant },
    /// It is the connection of its peer.
    Up(Box<Up>),
}

/// The state of a connection while it is the active one for its peer.
#[derive(Debug)]
pub(crate) struct Up {
    pub(crate) since: Instant,
    pub(crate) keys: Keys,
    pub(crate) paths: Paths,
    /// What the data plane was last told to send frames by.
    pub(crate) selection: Selection,
    /// Whether it may have further lanes. A relayed one has a single hole in a NAT.
    pub(crate) has_lanes: bool,
    pub(crate) lanes: LaneProbes,
    pub(crate) cost: PublishedCost,
    pub(crate) tickets: Tickets,
    /// What the neighbour's operator has set; `None` from a release that keeps no list of paths.
    pub(crate) their_options: Option<PathOptions>,
    pub(crate) segments: Segments,
    /// TCP has ended for this reason. The connection ends at this time too, unless the neighbour goes on in segments.
    pub(crate) in_doubt: Option<(Instant, Reason)>,
    /// Whether the neighbour has said that its router exits.
    pub(crate) is_exiting: bool,
    /// Whether a predecessor made it, so that the neighbour may have been upgraded since the handshake.
    pub(crate) is_resumed: bool,
    /// When the next control heartbeat is due.
    pub(crate) keepalive_at: Instant,
    /// The rings are equal, as far as we see.
    pub(crate) synced: bool,
    /// Whether we, and whether the other side, last said that frames may flow.
    pub(crate) we_ready: bool,
    pub(crate) they_ready: bool,
    /// The connection may be announced; a relayed one only once datagrams get through.
    pub(crate) announced: bool,
    /// Whether gossip tells all peers of it: from when it is established, or [`PUBLISH_DELAY`] old.
    pub(crate) is_public: bool,
    /// The rate limit for relayed traffic received over it.
    pub(crate) allowance: Allowance,
    /// The rate limit for routed messages sent to the neighbour.
    pub(crate) messages: Allowance,
    /// The rate limit for routed messages from it; separate, so that traffic we forward cannot starve them.
    pub(crate) received_messages: Allowance,
    /// Another connection contests this one.
    pub(crate) challenged: bool,
}

impl Link {
    pub(crate) fn new(side: Side, remote: SocketAddr, origin: Origin, channel: Channel, now: Instant) -> Self {
        Self {
            side,
            remote,
            origin,
            channel,
            key: None,
            ciphers: Vec::new(),
            joins: false,
            knows_paths: false,
            reads_path_options: false,
            reads_introductions: false,
            certificate: None,
            greeted: false,
            hello: None,
            stage: Stage::Greeting { deadline: now + HELLO_TIMEOUT },
            received: None,
            opened: 0,
            mute: true,
            began: now,
        }
    }

    /// Takes bytes from the stream.
    pub(crate) fn push(&mut self, bytes: &[u8]) -> Result<(), ChannelError> {
        self.mute = false;
        self.channel.push(bytes)
    }

    /// The same for bytes that did not come in segments.
    pub(crate) fn push_attached(&mut self, bytes: &[u8]) -> Result<(), ChannelError> {
        if let Some(up) = self.up_mut() {
            up.segments.count_received(bytes.len());
        }
        self.push(bytes)
    }

    /// Whether sealed data has arrived since the last call.
    pub(crate) fn has_heard(&mut self, now: Instant) -> bool {
        let opened = self.channel.opened();
        let received = opened > self.opened;
        if received {
            self.opened = opened;
            self.received = Some(now);
        }
        received
    }

    /// Whether nothing was ever received.
    pub(crate) fn is_mute(&self) -> bool {
        self.mute
    }

    /// Whether nothing was received for too long.
    pub(crate) fn is_silent(&self, now: Instant) -> bool {
        now >= self.silent_at()
    }

    /// Gives the other side the whole timeout again.
    pub(crate) fn restart_silence(&mut self, now: Instant) {
        self.received = Some(now);
    }

    /// Whether its handshake went over other peers, since neither end could dial the other.
    pub(crate) fn is_punched(&self) -> bool {
        matches!(self.origin, Origin::Relayed { .. } | Origin::Discovered(Candidate { relayed: true, .. }))
    }

    /// Whether its bytes travel in segments.
    pub(crate) fn is_detached(&self) -> bool {
        self.up().is_some_and(|up| up.segments.is_detached())
    }

    /// What its paths start with.
    pub(crate) fn first_paths(&self, mtu: u16, epoch: Instant) -> Start {
        let udp = self.datagrams_to();
        Start {
            udp,
            tcp: if self.side == Side::Initiator { self.remote } else { udp },
            mtu,
            is_direct: !self.is_punched(),
            has_streams: self.knows_paths && !self.is_punched(),
            epoch,
        }
    }

    /// Bytes must wait until it is decided what this connection is.
    pub(crate) fn is_held(&self) -> bool {
        matches!(self.stage, Stage::Contest { .. })
    }

    pub(crate) fn up(&self) -> Option<&Up> {
        match &self.stage {
            Stage::Up(up) => Some(up),
            Stage::Greeting { .. } | Stage::Contest { .. } | Stage::Standby { .. } => None,
        }
    }

    pub(crate) fn up_mut(&mut self) -> Option<&mut Up> {
        match &mut self.stage {
            Stage::Up(up) => Some(up),
            Stage::Greeting { .. } | Stage::Contest { .. } | Stage::Standby { .. } => None,
        }
    }

    /// The connection whose fate this one waits for.
    pub(crate) fn waits_for(&self) -> Option<ConnId> {
        match &self.stage {
            Stage::Contest { over, .. } | Stage::Standby { over, .. } => Some(*over),
            Stage::Greeting { .. } | Stage::Up(_) => None,
        }
    }

    pub(crate) fn is_established(&self) -> bool {
        self.up().is_some_and(Up::is_established)
    }

    /// Name and nickname of the other side.
    pub(crate) fn peer(&self) -> Option<(PeerName, Nickname)> {
        self.hello.as_ref().map(|hello| (hello.name, hello.nickname.clone()))
    }

    /// The peer's name, once it has said hello.
    pub(crate) fn name(&self) -> Option<PeerName> {
        Some(self.hello.as_ref()?.name)
    }

    /// The peer's presumed UDP address until a datagram arrives from it: at its announced port,
    /// unless an operator gave another.
    fn datagrams_to(&self) -> SocketAddr {
        let mut to = self.remote;
        let explicit = match &self.origin {
            Origin::Inbound => false,
            Origin::Target(target) => target.port.is_some(),
            Origin::Discovered(_) | Origin::Relayed { .. } => true,
        };
        if let (false, Some(hello)) = (explicit, &self.hello) {
            to.set_port(hello.port);
        }
        to
    }

    fn silent_at(&self) -> Instant {
        let timeout = self.up().map_or(KEEPALIVE_TIMEOUT, Up::keepalive_timeout);
        self.up().map(|up| up.since).max(self.received).unwrap_or(self.began) + timeout
    }

    /// Its next deadline, and the reason.
    pub(crate) fn poll_timeout(&self) -> (Instant, &'static str) {
        match &self.stage {
            Stage::Greeting { deadline } => (*deadline, "handshake"),
            Stage::Contest { deadline, .. } => (*deadline, "contest"),
            Stage::Standby { deadline, .. } => (*deadline, "standby"),
            Stage::Up(up) => {
                let silence = (self.silent_at(), "control silence");
                up.timeouts().fold(silence, |a, b| min_by_key(a, b, |(at, _)| *at))
            }
        }
    }
}

impl Up {
    pub(crate) fn new(keys: Keys, paths: Paths, now: Instant) -> Self {
        Self {
            since: now,
            keys,
            selection: paths.selection(),
            paths,
            has_lanes: false,
            lanes: LaneProbes::new(Lanes::NONE, now),
            cost: PublishedCost::new(),
            tickets: Tickets::default(),
            their_options: None,
            segments: Segments::default(),
            in_doubt: None,
            is_exiting: false,
            is_resumed: false,
            keepalive_at: now + KEEPALIVE_INTERVAL,
            synced: false,
            we_ready: false,
            they_ready: false,
            announced: true,
            is_public: false,
            allowance: Allowance::new(RELAYED, now),
            messages: Allowance::new(MESSAGES, now),
            received_messages: Allowance::new(MESSAGES, now),
            challenged: false,
        }
    }

    pub(crate) fn is_established(&self) -> bool {
        self.we_ready && self.they_ready
    }

    /// Whether it has just become old enough to be published though it is not established.
    pub(crate) fn becomes_public(&mut self, now: Instant) -> bool {
        let is_due = !self.is_public && now >= self.since + PUBLISH_DELAY;
        self.is_public |= is_due;
        is_due
    }

    /// Something was sent on the control connection, which does the work of a keepalive.
    pub(crate) fn put_off_keepalive(&mut self, now: Instant) {
        let interval = if self.paths.is_metered() { METERED_KEEPALIVE_INTERVAL } else { KEEPALIVE_INTERVAL };
        self.keepalive_at = now + interval;
    }

    /// How long the neighbour may be silent on the control connection.
    pub(crate) fn keepalive_timeout(&self) -> Duration {
        if self.paths.is_metered() { METERED_KEEPALIVE_TIMEOUT } else { KEEPALIVE_TIMEOUT }
    }

    /// Lets the cost follow the path that frames take, if there is one; returns whether it has changed.
    pub(crate) fn update_cost(&mut self, now: Instant) -> bool {
        let liveness = self.paths.liveness();
        liveness.is_alive() && self.cost.update(self.paths.cost(), liveness.quality.delay().is_some(), now)
    }

    /// The events that send the segments that are due on this connection.
    pub(crate) fn due_segments(&mut self, conn: ConnId, now: Instant) -> Vec<Event> {
        if !self.keys.can_send() {
            return Vec::new();
        }
        let rtt = self.paths.liveness().rtt().unwrap_or_default();
        let segments = std::iter::from_fn(|| self.segments.poll_segment(rtt, now));
        segments.map(|(header, payload)| Event::SendSegment { conn, header, payload }).collect()
    }

    fn timeouts(&self) -> impl Iterator<Item = (Instant, &'static str)> {
        let always = [
            ((!self.is_public).then(|| self.since + PUBLISH_DELAY), "link is published"),
            (Some(self.keepalive_at), "control heartbeat"),
            (self.in_doubt.as_ref().map(|(until, _)| *until), "control in doubt"),
            (Some(self.paths.dead_at()), "no heartbeat"),
            (Some(self.keys.poll_timeout()), "rekey"),
        ];
        let sealed = [(self.lanes.poll_timeout(), "lanes"), (self.segments.poll_timeout(), "control segments")];
        let sealed = sealed.into_iter().filter_map(|(at, why)| Some((at?, why))).chain(self.paths.poll_timeout());
        // Without the peer's key we cannot send datagrams; a key that never comes is detected later.
        let sealed = self.keys.can_send().then_some(sealed).into_iter().flatten();
        always.into_iter().filter_map(|(at, why)| Some((at?, why))).chain(sealed)
    }
}

/// How long the handshake and `Hello` may take.
pub(crate) const HELLO_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait before a connection that is not established is published. Most are established sooner, and then
/// gossip carries one change instead of two.
const PUBLISH_DELAY: Duration = Duration::from_secs(1);
/// How long we may be silent on a control connection before a keepalive is sent. Gossip sends something a little sooner.
const KEEPALIVE_INTERVAL: Duration = Duration::from_millis(5500);
const METERED_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(35);
/// How long the neighbour may be silent: about three keepalives are missing then.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(20);
const METERED_KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(90);
