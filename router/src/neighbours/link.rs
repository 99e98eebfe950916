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

use crate::control::{Channel, ChannelError, Proof, Side};
use crate::dialling::discovery::Candidate;
use crate::key_rotation::Keys;
use crate::neighbours::relayed::{MESSAGE_RATE, RELAYED_RATE, RateLimiter};
use crate::neighbours::segments::Segments;
use crate::neighbours::tickets::Tickets;
use crate::paths::cost::PublishedCost;
use crate::paths::{InitialPaths, Paths, Selection};
use crate::probes::lanes::LaneProbes;
use crate::{ConnId, Event, Reason, Target};

/// One control connection: its encrypted channel, what is known of the other side, and its stage.
#[derive(Debug)]
pub(crate) struct Link {
    pub(crate) side: Side,
    pub(crate) remote: SocketAddr,
    pub(crate) origin: Origin,
    pub(crate) channel: Channel,
    /// The other side's static key, once the handshake has shown it.
    pub(crate) key: Option<[u8; 32]>,
    /// What the handshake has proved of the other side; `None` before its end, and after a handover.
    pub(crate) proof: Option<Proof>,
    /// The ciphers that the other side listed in the handshake.
    pub(crate) ciphers: Vec<Suite>,
    /// The certificate that the other side has shown or published, not necessarily valid.
    pub(crate) certificate: Option<Box<Certificate>>,
    /// True once we have sent our `Hello`.
    pub(crate) greeted: bool,
    /// The other side's `Hello`, whose arrival ends the `Greeting` stage.
    pub(crate) hello: Option<Hello>,
    pub(crate) stage: Stage,
    /// The time at which sealed data last arrived. Bytes that cannot be opened are no sign of life: otherwise a stream
    /// that is out of sync would never be detected.
    last_received: Option<Instant>,
    /// The number of sealed pieces that had been opened at that time.
    opened: u64,
    /// True until the first byte is received.
    has_received_nothing: bool,
    opened_at: Instant,
}

/// The side that opened a connection, and its reason.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) enum Origin {
    /// The other side dialled us.
    Inbound,
    /// We dialled a target that the operator has configured.
    Target(Target),
    /// We dialled a peer learned through gossip.
    Discovered(Candidate),
    /// The other side dialled through other peers, and the neighbour `via` relayed the connection to us.
    Relayed { via: PeerName },
}

/// The stage of a connection.
#[derive(Debug)]
pub(crate) enum Stage {
    /// The handshake is running, or the other side's `Hello` has not arrived yet.
    Greeting { deadline: Instant },
    /// The peer of the connection `over` must prove that it is alive before this one is refused.
    Contest { over: ConnId, deadline: Instant },
    /// The other side decides whether this connection or `over` is kept.
    Standby { over: ConnId, deadline: Instant },
    /// The connection is the active one for its peer.
    Up(Box<Up>),
}

/// The state of a connection while it is the active one for its peer.
#[derive(Debug)]
pub(crate) struct Up {
    pub(crate) since: Instant,
    pub(crate) keys: Keys,
    pub(crate) paths: Paths,
    /// The path for frames, as last reported to the data plane.
    pub(crate) selection: Selection,
    /// True if the link may have further lanes. A punched link has only a single hole in a NAT.
    pub(crate) has_lanes: bool,
    pub(crate) lanes: LaneProbes,
    pub(crate) cost: PublishedCost,
    pub(crate) tickets: Tickets,
    /// The neighbour's path options; `None` until they have arrived.
    pub(crate) their_options: Option<PathOptions>,
    pub(crate) segments: Segments,
    /// Set when TCP has ended: the time at which the connection ends too, unless the neighbour continues in segments,
    /// and the reason.
    pub(crate) in_doubt: Option<(Instant, Reason)>,
    /// True if the neighbour has announced that its router exits.
    pub(crate) is_exiting: bool,
    /// The time at which the next keepalive is due.
    pub(crate) keepalive_at: Instant,
    /// True once the caller has reported that both ends have equal address rings and policies.
    pub(crate) synced: bool,
    /// True if our last `Ready` message said that frames may flow.
    pub(crate) we_ready: bool,
    /// True if the neighbour's last `Ready` message said that frames may flow.
    pub(crate) they_ready: bool,
    /// True if frames have flowed, and no longer do.
    pub(crate) is_interrupted: bool,
    /// True if the connection may be reported to the caller; for a relayed one, only once datagrams get through.
    pub(crate) announced: bool,
    /// True if gossip publishes the link: once it is established, or [`LINK_PUBLISH_DELAY`] old.
    pub(crate) is_public: bool,
    /// The rate limit for pieces of relayed connections from the neighbour.
    pub(crate) relay_limit: RateLimiter,
    /// The rate limit for routed messages sent to the neighbour.
    pub(crate) messages: RateLimiter,
    /// The rate limit for routed messages from the neighbour; separate, so that traffic we forward cannot starve them.
    pub(crate) received_messages: RateLimiter,
    /// True while another connection contests this one.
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
            proof: None,
            ciphers: Vec::new(),
            certificate: None,
            greeted: false,
            hello: None,
            stage: Stage::Greeting { deadline: now + HELLO_TIMEOUT },
            last_received: None,
            opened: 0,
            has_received_nothing: true,
            opened_at: now,
        }
    }

    /// Passes received bytes to the channel.
    pub(crate) fn push(&mut self, bytes: &[u8]) -> Result<(), ChannelError> {
        self.has_received_nothing = false;
        self.channel.push(bytes)
    }

    /// Passes bytes that did not arrive in segments to the channel, and counts them for the acknowledgements.
    pub(crate) fn push_attached(&mut self, bytes: &[u8]) -> Result<(), ChannelError> {
        if let Some(up) = self.up_mut() {
            up.segments.count_received(bytes.len());
        }
        self.push(bytes)
    }

    /// Returns whether sealed data has arrived since the last call, and restarts the keepalive timeout if so.
    pub(crate) fn update_last_received(&mut self, now: Instant) -> bool {
        let opened = self.channel.opened();
        let has_new_data = opened > self.opened;
        if has_new_data {
            self.opened = opened;
            self.last_received = Some(now);
        }
        has_new_data
    }

    /// Returns whether no byte was ever received.
    pub(crate) fn has_received_nothing(&self) -> bool {
        self.has_received_nothing
    }

    /// Returns whether the keepalive timeout has expired.
    pub(crate) fn is_silent(&self, now: Instant) -> bool {
        now >= self.silent_at()
    }

    /// Restarts the keepalive timeout.
    pub(crate) fn restart_silence(&mut self, now: Instant) {
        self.last_received = Some(now);
    }

    /// Returns whether the handshake was relayed by other peers, since neither end could dial the other.
    pub(crate) fn is_punched(&self) -> bool {
        matches!(self.origin, Origin::Relayed { .. } | Origin::Discovered(Candidate { relayed: true, .. }))
    }

    /// Returns whether the connection's bytes travel in segments.
    pub(crate) fn is_detached(&self) -> bool {
        self.up().is_some_and(|up| up.segments.is_detached())
    }

    /// Returns the initial settings of the connection's paths.
    pub(crate) fn first_paths(&self, mtu: u16, epoch: Instant) -> InitialPaths {
        let udp = self.datagrams_to();
        InitialPaths {
            udp,
            tcp: if self.side == Side::Initiator { self.remote } else { udp },
            mtu,
            is_direct: !self.is_punched(),
            epoch,
        }
    }

    /// Returns whether received bytes must wait until this connection's contest is decided.
    pub(crate) fn is_paused(&self) -> bool {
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

    /// Returns the connection that this one contests, or stands by for.
    pub(crate) fn waits_for(&self) -> Option<ConnId> {
        match &self.stage {
            Stage::Contest { over, .. } | Stage::Standby { over, .. } => Some(*over),
            Stage::Greeting { .. } | Stage::Up(_) => None,
        }
    }

    pub(crate) fn is_established(&self) -> bool {
        self.up().is_some_and(Up::is_established)
    }

    /// Returns the name and nickname of the other side, once its `Hello` has arrived.
    pub(crate) fn peer(&self) -> Option<(PeerName, Nickname)> {
        self.hello.as_ref().map(|hello| (hello.name, hello.nickname.clone()))
    }

    /// Returns the peer's name, once its `Hello` has arrived.
    pub(crate) fn name(&self) -> Option<PeerName> {
        Some(self.hello.as_ref()?.name)
    }

    /// Returns the peer's presumed UDP address until a datagram arrives from it. The port is the one in its `Hello`,
    /// unless the target or discovery named a port.
    fn datagrams_to(&self) -> SocketAddr {
        let mut to = self.remote;
        let is_port_explicit = match &self.origin {
            Origin::Inbound => false,
            Origin::Target(target) => target.port.is_some(),
            Origin::Discovered(_) | Origin::Relayed { .. } => true,
        };
        if is_port_explicit {
            return to;
        }
        if let Some(hello) = &self.hello {
            to.set_port(hello.port);
        }
        to
    }

    fn silent_at(&self) -> Instant {
        let timeout = self.up().map_or(KEEPALIVE_TIMEOUT, Up::keepalive_timeout);
        let up_since = self.up().map(|up| up.since);
        let last_sign_of_life = up_since.max(self.last_received).unwrap_or(self.opened_at);
        last_sign_of_life + timeout
    }

    /// Returns the connection's next deadline, and the name of that timer.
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
            keepalive_at: now + KEEPALIVE_INTERVAL,
            synced: false,
            we_ready: false,
            they_ready: false,
            is_interrupted: false,
            announced: true,
            is_public: false,
            relay_limit: RateLimiter::new(RELAYED_RATE, now),
            messages: RateLimiter::new(MESSAGE_RATE, now),
            received_messages: RateLimiter::new(MESSAGE_RATE, now),
            challenged: false,
        }
    }

    pub(crate) fn is_established(&self) -> bool {
        self.we_ready && self.they_ready
    }

    /// Marks a link as public that has reached [`LINK_PUBLISH_DELAY`] without being established. Returns whether this
    /// call did so.
    pub(crate) fn becomes_public(&mut self, now: Instant) -> bool {
        let is_due = !self.is_public && now >= self.since + LINK_PUBLISH_DELAY;
        self.is_public |= is_due;
        is_due
    }

    /// Postpones the next keepalive, because something else was sent on the control connection.
    pub(crate) fn postpone_keepalive(&mut self, now: Instant) {
        let interval = if self.paths.is_metered() { METERED_KEEPALIVE_INTERVAL } else { KEEPALIVE_INTERVAL };
        self.keepalive_at = now + interval;
    }

    /// Returns the time for which the neighbour may be silent on the control connection.
    pub(crate) fn keepalive_timeout(&self) -> Duration {
        if self.paths.is_metered() { METERED_KEEPALIVE_TIMEOUT } else { KEEPALIVE_TIMEOUT }
    }

    /// Updates the link's cost from the path in use, if that is alive. Returns whether the cost has changed.
    pub(crate) fn update_cost(&mut self, now: Instant) -> bool {
        let liveness = self.paths.liveness();
        liveness.is_alive() && self.cost.update(self.paths.cost(), liveness.quality.delay().is_some(), now)
    }

    /// Returns the events that send the segments that are due on this connection.
    pub(crate) fn due_segments(&mut self, conn: ConnId, now: Instant) -> Vec<Event> {
        if !self.keys.can_send() {
            return Vec::new();
        }
        let rtt = self.paths.liveness().rtt().unwrap_or_default();
        let segments = std::iter::from_fn(|| self.segments.poll_segment(rtt, now));
        // While the connection has TCP, a segment only acknowledges, and the next one does so too.
        segments
            .filter(|(header, _)| header.is_detached || !self.paths.awaits_allowed_path())
            .map(|(header, payload)| Event::SendSegment { conn, header, payload })
            .collect()
    }

    fn timeouts(&self) -> impl Iterator<Item = (Instant, &'static str)> {
        let publish_at = if self.is_public { None } else { Some(self.since + LINK_PUBLISH_DELAY) };
        let always = [
            (publish_at, "link is published"),
            (Some(self.keepalive_at), "control heartbeat"),
            (self.in_doubt.as_ref().map(|(until, _)| *until), "control in doubt"),
            (Some(self.paths.dead_at()), "no heartbeat"),
            (Some(self.keys.poll_timeout()), "rekey"),
        ];
        // Without the peer's key we cannot send datagrams; a key that never comes is detected later.
        let for_datagrams = if self.keys.can_send() { Some(self.datagram_timeouts()) } else { None };
        always.into_iter().filter_map(|(at, why)| Some((at?, why))).chain(for_datagrams.into_iter().flatten())
    }

    /// Returns the timers that send datagrams when they expire.
    fn datagram_timeouts(&self) -> impl Iterator<Item = (Instant, &'static str)> {
        [(self.lanes.poll_timeout(), "lanes"), (self.segments.poll_timeout(), "control segments")]
            .into_iter()
            .filter_map(|(at, why)| Some((at?, why)))
            .chain(self.paths.poll_timeout())
    }
}

/// The time allowed for the handshake and the `Hello`.
pub(crate) const HELLO_TIMEOUT: Duration = Duration::from_secs(10);
/// The delay before a connection that is not established is published. Most are established sooner, and then gossip
/// carries one change instead of two.
const LINK_PUBLISH_DELAY: Duration = Duration::from_secs(1);
/// The idle time on a control connection after which a keepalive is sent. Gossip sends something a little sooner.
const KEEPALIVE_INTERVAL: Duration = Duration::from_millis(5500);
/// The keepalive interval on a metered link, where each byte costs money.
const METERED_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(35);
/// The time for which a neighbour may be silent on the control connection: about three keepalives are missing then.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(20);
/// The keepalive timeout on a metered link: two keepalives are missing then.
const METERED_KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(90);
