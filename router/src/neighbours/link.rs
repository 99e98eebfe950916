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
use weft_wire::control::{Hello, Suite};
use weft_wire::lane::Lanes;
use weft_wire::{Nickname, PeerName};

use crate::control::{Channel, ChannelError, Side};
use crate::dialling::discovery::Candidate;
use crate::key_rotation::Keys;
use crate::neighbours::fallback::Fallback;
use crate::neighbours::relayed::{Allowance, MESSAGES, RELAYED};
use crate::probes::cost::{self, Cost};
use crate::probes::lanes::LaneProbes;
use crate::probes::liveness::Liveness;
use crate::probes::path_mtu::{PathMtu, Reachability};
use crate::{ConnId, Target};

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
    /// Of UDP's main lane.
    pub(crate) liveness: Liveness,
    pub(crate) path: PathMtu,
    /// Whether it may have further lanes and a data stream. A relayed one has a single hole in a NAT.
    pub(crate) has_more_paths: bool,
    pub(crate) lanes: LaneProbes,
    pub(crate) fallback: Fallback,
    pub(crate) cost: Cost,
    /// What [`Self::is_failing`] said when it was last acted on.
    pub(crate) was_failing: bool,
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
    pub(crate) fn datagrams_to(&self) -> SocketAddr {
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
        self.up().map(|up| up.since).max(self.received).unwrap_or(self.began) + KEEPALIVE_TIMEOUT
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
    pub(crate) fn new(keys: Keys, liveness: Liveness, path: PathMtu, now: Instant) -> Self {
        Self {
            since: now,
            keys,
            liveness,
            path,
            has_more_paths: false,
            lanes: LaneProbes::new(Lanes::NONE, now),
            fallback: Fallback::default(),
            cost: Cost::new(0, now),
            was_failing: false,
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

    /// Whether a control heartbeat is due; if so, the next one is set.
    pub(crate) fn takes_keepalive(&mut self, now: Instant) -> bool {
        let due = now >= self.keepalive_at;
        if due {
            self.keepalive_at = now + KEEPALIVE_INTERVAL;
        }
        due
    }

    /// The heartbeats on the path that frames take.
    pub(crate) fn carrier(&self) -> &Liveness {
        match self.fallback.probed() {
            Some((id, stream)) if self.fallback.in_use == Some(id) => stream,
            Some(_) | None => &self.liveness,
        }
    }

    /// The same, with the data stream if that is the path.
    pub(crate) fn carrier_mut(&mut self) -> (Option<ConnId>, &mut Liveness) {
        let in_use = self.fallback.in_use;
        match self.fallback.probed_mut() {
            Some((id, stream)) if in_use == Some(id) => (in_use, stream),
            Some(_) | None => (None, &mut self.liveness),
        }
    }

    /// Whether a path has worked, and all are failing now.
    pub(crate) fn is_failing(&self) -> bool {
        let has_worked = self.liveness.rtt().is_some() || self.fallback.dead_at.is_some();
        let stream = self.fallback.probed();
        let has_stream = stream.is_some_and(|(_, stream)| stream.is_alive() && !stream.is_failing());
        has_worked && self.liveness.is_failing() && !has_stream
    }

    /// When the connection counts as dead if no heartbeat is answered any more.
    pub(crate) fn dead_at(&self) -> Instant {
        let by_udp = self.liveness.dead_at();
        self.fallback.dead_at.map_or(by_udp, |at| at.max(by_udp))
    }

    /// Lets the cost follow the path that frames take, if there is one; returns whether it has changed.
    pub(crate) fn update_cost(&mut self, now: Instant) -> bool {
        let measured = cost::measure(&self.carrier().quality, self.fallback.in_use.is_some());
        self.carrier().is_alive() && self.cost.update(measured, now)
    }

    /// Whether the path's MTU is to be probed. A member may give a third party's address for its peer, which must not be
    /// sent long datagrams before it has answered.
    pub(crate) fn takes_probes(&self) -> bool {
        self.announced && self.fallback.in_use.is_none()
    }

    /// What heartbeats show about the path.
    pub(crate) fn reachability(&self) -> Reachability {
        Reachability { rtt: self.liveness.rtt(), reliable: self.liveness.is_reliable() }
    }

    fn timeouts(&self) -> impl Iterator<Item = (Instant, &'static str)> {
        // Without the peer's key we cannot send heartbeats; a key that never comes is detected later.
        let if_keyed = |at: Option<Instant>| at.filter(|_| self.keys.can_send());
        let stream = self.fallback.probed().map(|(_, stream)| stream.poll_timeout());
        let path = self.path.poll_timeout().filter(|_| self.takes_probes());
        [
            ((!self.is_public).then(|| self.since + PUBLISH_DELAY), "link is published"),
            (Some(self.keepalive_at), "control heartbeat"),
            (if_keyed(Some(self.liveness.poll_timeout())), "UDP heartbeat"),
            (if_keyed(stream), "stream heartbeat"),
            (if_keyed(path), "path MTU"),
            (if_keyed(self.lanes.poll_timeout()), "lanes"),
            (Some(self.dead_at()), "no heartbeat"),
            (Some(self.keys.poll_timeout()), "rekey"),
        ]
        .into_iter()
        .filter_map(|(at, why)| Some((at?, why)))
    }
}

/// How long the handshake and `Hello` may take.
pub(crate) const HELLO_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait before a connection that is not established is published. Most are established sooner, and then
/// gossip carries one change instead of two.
const PUBLISH_DELAY: Duration = Duration::from_secs(1);
/// How often a keepalive is sent over TCP.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// A connection is given up after this long without a message over TCP: three keepalives are missing.
pub(crate) const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(20);
