//! The list of paths to one neighbour: each of its addresses, by UDP and by TCP. Frames take the one that costs least.
//!
//! [`Paths`] gathers the candidates, probes them with heartbeats, and chooses, much as ICE does (RFC 8445). Each end
//! chooses for its own frames. The cost of the winner is published as the link's, and [routing](crate::routing) compares
//! it with detours.
//!
//! * `path.rs`, `stream.rs`: one candidate.
//! * `cost.rs`: the cost of a path, and the published cost of a link.
//! * `choice.rs`: the choice among the paths, including the fallback from UDP to TCP.
//! * `pacing.rs`, `plan.rs`: the intervals at which each path is probed.
//! * `addresses.rs`: the sources of candidates.
//!
//! UDP counts as blocked after `UDP_BLOCKED_AFTER_HEARTBEATS` unanswered heartbeats; see [`crate::probes::liveness`].
//!
//! Invariants: the number of paths is bounded; the preferred path is always among them; frames move to another address
//! only after it has answered, or when the neighbour's own heartbeats have moved there.

mod addresses;
mod choice;
pub(crate) mod cost;
mod handover;
mod hold_down;
mod pacing;
mod path;
mod plan;
mod stream;
mod underlay;

use std::collections::VecDeque;
use std::iter;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use weft_wire::control::PathOptions;
use weft_wire::message::{Heartbeat, Probe};

pub(crate) use addresses::Addresses;
pub use choice::{PathChange, PathMeasurements, PathStatus, Rank};
pub(crate) use handover::HandedPath;
pub(crate) use pacing::NeighbourCount;
use path::{Path, Source, Transport};
use stream::Stream;
pub use underlay::Underlay;

use crate::probes::liveness::Liveness;
use crate::probes::path_mtu::{BASE_SIZE, PathMtu};
use crate::probes::quality::Loss;
use crate::{ConnId, Reason, Usage};

/// The paths to one neighbour.
#[derive(Debug)]
pub(crate) struct Paths {
    /// The path that frames take, if it is alive.
    in_use: Path,
    others: Vec<Path>,
    addresses: Addresses,
    underlay: Underlay,
    /// The MTU of the default network.
    mtu: u16,
    /// True if the control connection has reached the first address, which shows that the address is the neighbour's.
    is_direct: bool,
    /// The options that the operators of both ends have set; `None` until the neighbour's have arrived.
    options: Option<PathOptions>,
    /// True if TCP to the first address has fallen silent, and no data stream has answered since.
    is_tcp_in_doubt: bool,
    neighbours: NeighbourCount,
    /// The time until which frames count as flowing to the neighbour, by this link or by a detour.
    frames_until: Option<Instant>,
    /// The time of the last reply on any path; at first, the time at which the list was created.
    replied_at: Instant,
    /// Heartbeat stamps count microseconds from `epoch`, and never repeat.
    epoch: Instant,
    last_stamp: u64,
    /// The stamp of the neighbour's newest request on its path in use.
    newest_request: Option<u64>,
    /// The first number of the MTU probes on the UDP path that was added last.
    first_probe_number: u32,
    actions: VecDeque<Action>,
}

/// The addresses and settings from which the first paths of a connection are created.
#[derive(Debug, Clone, Copy)]
pub(crate) struct InitialPaths {
    /// The address at which the neighbour is presumed to receive datagrams.
    pub(crate) udp: SocketAddr,
    /// The address at which the neighbour is presumed to accept data streams.
    pub(crate) tcp: SocketAddr,
    pub(crate) mtu: u16,
    pub(crate) is_direct: bool,
    pub(crate) epoch: Instant,
}

/// The transport by which a datagram is sent or received.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Via {
    /// UDP, to or from this address.
    Udp(SocketAddr),
    /// The data stream with this connection number.
    Stream(ConnId),
}

/// An action that [`Paths`] asks its caller to perform.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Action {
    SendHeartbeat(Via, Heartbeat),
    SendProbe(SocketAddr, Probe),
    /// Open a data stream to this address. `is_first` is true if the connection was made at that address.
    OpenStream {
        to: SocketAddr,
        is_first: bool,
    },
    CloseStream(ConnId),
    /// Frames have moved to another path.
    Report(PathChange),
    /// Frames have left this address because it no longer answers.
    AddressFailed(IpAddr),
}

/// The transport and address over which the data plane sends a neighbour's frames.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Selection {
    /// The neighbour's UDP address.
    pub(crate) remote: SocketAddr,
    /// The size of the longest datagram that reaches the UDP address.
    pub(crate) limit: u16,
    /// The data stream that frames take instead of UDP, if any.
    pub(crate) stream: Option<ConnId>,
    /// True if frames take UDP, and that path answers heartbeats.
    pub(crate) is_udp_alive: bool,
}

impl Paths {
    /// Creates a list with the two paths to the address of the connection. Frames begin with UDP.
    pub(crate) fn new(start: InitialPaths, now: Instant) -> Self {
        let mut paths = Self {
            in_use: Path::new(start.udp, Source::First, Transport::Udp(PathMtu::new(start.mtu, 0, now)), now),
            others: vec![Path::new(start.tcp, Source::First, Transport::Tcp(Stream::closed(now)), now)],
            addresses: Addresses::default(),
            underlay: Underlay::default(),
            mtu: start.mtu,
            is_direct: start.is_direct,
            options: None,
            is_tcp_in_doubt: false,
            neighbours: NeighbourCount::default(),
            frames_until: None,
            replied_at: now,
            epoch: start.epoch,
            last_stamp: 0,
            newest_request: None,
            first_probe_number: 0,
            actions: VecDeque::new(),
        };
        paths.update(now);
        paths
    }

    /// Applies the options that the two operators have set.
    pub(crate) fn set_options(&mut self, options: PathOptions, now: Instant) {
        self.options = Some(options);
        if self.is_forbidden(&self.in_use) && !self.in_use.liveness.was_probed() && !self.has_worked() {
            self.begin_with_tcp(now);
        }
        self.update(now);
    }

    /// Sets how many neighbours this host has.
    pub(crate) fn set_neighbours(&mut self, neighbours: NeighbourCount) {
        self.neighbours = neighbours;
    }

    /// Handles an authentic heartbeat. A request has already been answered.
    pub(crate) fn handle_heartbeat(&mut self, via: Via, heartbeat: Heartbeat, now: Instant) {
        if heartbeat.reply {
            let is_ours = self.all_mut().any(|path| {
                let retransmits = path.is_tcp();
                path.liveness.handle_reply(heartbeat, retransmits, now)
            });
            if is_ours {
                self.replied_at = now;
                self.is_tcp_in_doubt &= matches!(via, Via::Udp(_));
            }
        } else {
            self.handle_request(via, heartbeat, now);
        }
        self.update(now);
    }

    /// Handles the reply to a path MTU probe.
    pub(crate) fn handle_mtu_probe_reply(&mut self, answer: Probe, now: Instant) {
        for mtu in self.all_mut().filter_map(Path::mtu_mut) {
            mtu.handle_answer(answer, now);
        }
        self.update(now);
    }

    /// Handles the kernel's refusal of a datagram of this size on the path in use.
    pub(crate) fn handle_too_long(&mut self, size: u16, now: Instant) {
        if let Some(mtu) = self.in_use.mtu_mut() {
            mtu.handle_too_long(size, now);
        }
        self.update(now);
    }

    /// Handles the data plane's report on the frames that have recently taken the path in use.
    pub(crate) fn handle_traffic(&mut self, usage: Usage, now: Instant) {
        if let Some(mtu) = self.in_use.mtu_mut() {
            mtu.handle_traffic(!usage.is_unanswered, now);
            if usage.is_busy {
                mtu.try_jumbo(now);
            }
        }
        let liveness = &mut self.in_use.liveness;
        if usage.is_unanswered {
            liveness.doubt(now);
        }
        if usage.is_lossy {
            liveness.quality.suspect_loss();
        }
        self.handle_demand(now);
    }

    /// Records that frames were recently sent to the neighbour, by whatever route, so that the link is not idle.
    pub(crate) fn handle_demand(&mut self, now: Instant) {
        self.frames_until = Some(now + LINK_IDLE_AFTER);
        // The link's cost competes with the detour's, so it must not rest on a size that no longer passes.
        if let Some(mtu) = self.in_use.mtu_mut() {
            mtu.handle_traffic(true, now);
        }
        for mtu in self.all_mut().filter_map(Path::mtu_mut) {
            mtu.hurry_if_black_hole(now);
        }
        self.update(now);
    }

    /// Checks the path in use at once, as after a missed reply.
    pub(crate) fn doubt(&mut self, now: Instant) {
        self.in_use.liveness.doubt(now);
        self.update(now);
    }

    /// Tries data streams until one shows that TCP still passes. Called when the control connection has fallen silent.
    pub(crate) fn doubt_tcp(&mut self, now: Instant) {
        self.is_tcp_in_doubt = self.is_direct;
        self.update(now);
    }

    /// Sends a heartbeat on the path in use, whether one is due or not.
    pub(crate) fn send_heartbeat_now(&mut self, now: Instant) {
        self.in_use.liveness.doubt(now);
        let stamp = self.next_stamp(now);
        self.actions.extend(send_heartbeat(&mut self.in_use, stamp, false, now));
        self.update(now);
    }

    /// Records that the data stream `id` is being dialled, and returns whether it is to have full segments. Returns `None`
    /// if no TCP path to that address lacks a stream.
    pub(crate) fn handle_dialling(&mut self, to: SocketAddr, id: ConnId, now: Instant) -> Option<bool> {
        let stream = self
            .all_mut()
            .filter(|path| path.address == to)
            .filter_map(Path::stream_mut)
            .find(|stream| stream.id().is_none())?;
        stream.dial(id, now);
        let has_full_segments = stream.has_full_segments;
        self.update(now);
        Some(has_full_segments)
    }

    /// Counts `len` bytes of the preamble received on a dialled data stream. Returns whether the preamble is complete.
    pub(crate) fn handle_preamble(&mut self, id: ConnId, len: usize, now: Instant) -> bool {
        self.path_of_stream(id).and_then(Path::stream_mut).is_some_and(|stream| stream.handle_preamble(len, now))
    }

    /// Handles a data stream that has ended or could not be opened.
    pub(crate) fn handle_closed(&mut self, id: ConnId, now: Instant) {
        let action = self.path_of_stream(id).and_then(close_stream);
        self.actions.extend(action);
        self.update(now);
    }

    /// Queues the heartbeats, MTU probes and openings of data streams that are due.
    pub(crate) fn handle_timeout(&mut self, now: Instant) {
        self.update(now);

        let mut stamp = self.next_stamp(now);
        let others = self.others.iter_mut().map(|path| (path, true));
        for (path, is_trial) in iter::once((&mut self.in_use, false)).chain(others) {
            if heartbeat_at(path, now).is_some_and(|at| at <= now) {
                self.actions.extend(send_heartbeat(path, stamp, is_trial, now));
                self.last_stamp = stamp;
                stamp += 1;
            }
            self.actions.extend(probe_size(path, now));
            self.actions.extend(open_stream(path, now));
        }

        self.update(now);
    }

    /// Returns when [`Self::handle_timeout`] is due, and why.
    pub(crate) fn poll_timeout(&self) -> Option<(Instant, &'static str)> {
        let timers = self.all().flat_map(|path| {
            let mtu_probe_at = if path.plan.probes_size { path.mtu().and_then(PathMtu::poll_timeout) } else { None };
            [
                (heartbeat_at(path, self.replied_at), "heartbeat"),
                (mtu_probe_at, "path MTU"),
                (path.plan.open_at, "data stream"),
                (path.stream().and_then(|stream| stream.full_segment_deadline(path.liveness.replied_at())), "segments"),
            ]
        });
        timers.filter_map(|(at, why)| Some((at?, why))).min_by_key(|(at, _)| *at)
    }

    pub(crate) fn poll_action(&mut self) -> Option<Action> {
        self.actions.pop_front()
    }

    /// Returns the heartbeat state of the path in use.
    pub(crate) fn liveness(&self) -> &Liveness {
        &self.in_use.liveness
    }

    /// Returns the address that frames are sent to.
    pub(crate) fn address(&self) -> SocketAddr {
        self.in_use.address
    }

    /// Returns the transport and address over which the data plane is to send frames.
    pub(crate) fn selection(&self) -> Selection {
        let udp = self.udp();
        Selection {
            remote: udp.address,
            limit: udp.mtu().map_or(BASE_SIZE, PathMtu::limit),
            stream: self.in_use.stream().and_then(Stream::ready_id),
            is_udp_alive: !self.in_use.is_tcp() && self.in_use.liveness.is_alive(),
        }
    }

    /// Returns the UDP address in use, or else the preferred one, provided that it has ever answered.
    pub(crate) fn proven_udp_address(&self) -> Option<SocketAddr> {
        let udp = self.udp();
        udp.liveness.has_answered().then_some(udp.address)
    }

    /// Returns the size of the largest packet that frames can hold without being split.
    pub(crate) fn mtu(&self) -> u16 {
        self.in_use.mtu().map_or(self.mtu, PathMtu::mtu)
    }

    /// Returns the cost of the path in use, as it is published.
    pub(crate) fn cost(&self) -> u16 {
        self.in_use.measured_cost()
    }

    /// Returns whether either end is metered.
    pub(crate) fn is_metered(&self) -> bool {
        self.options.is_some_and(|options| options.is_metered)
    }

    /// Returns whether an operator has ruled out UDP, and no data stream is in use yet.
    pub(crate) fn awaits_allowed_path(&self) -> bool {
        self.is_forbidden(self.udp()) && self.selection().stream.is_none()
    }

    /// Returns whether any path has ever answered.
    pub(crate) fn has_worked(&self) -> bool {
        self.all().any(|path| path.liveness.has_answered())
    }

    /// Returns whether a path has worked, and all are failing now.
    pub(crate) fn is_failing(&self) -> bool {
        self.has_worked() && self.in_use.is_failing()
    }

    /// Returns when the neighbour counts as dead unless a path answers before then.
    pub(crate) fn dead_at(&self) -> Instant {
        self.replied_at + NEIGHBOUR_DEAD_AFTER
    }

    /// Returns the numbers of all data streams, including those still being dialled.
    pub(crate) fn streams(&self) -> impl Iterator<Item = ConnId> {
        self.all().filter_map(|path| path.stream()?.id())
    }

    /// Returns a fault of the paths that an operator could fix, such as blocked UDP, loss or a lost address.
    pub(crate) fn fault(&self) -> Option<Reason> {
        let udp = self.udp();
        if self.is_forbidden(udp) {
            None
        } else if udp.liveness.is_alive() && udp.is_black_hole() {
            Some(Reason::LongDatagramsDropped)
        } else if udp.liveness.is_alive() && udp.liveness.quality.loss() != Loss::Tolerable {
            Some(Reason::Lossy)
        } else if self.in_use.is_tcp() && !udp.liveness.is_reliable() {
            Some(Reason::UdpBlocked(udp.address.port()))
        } else {
            self.lost_address().map(Reason::OnBackup).or_else(|| self.blocked_tcp_port().map(Reason::TcpBlocked))
        }
    }

    /// Returns the first address, if it has stopped answering although the neighbour still has it.
    fn lost_address(&self) -> Option<IpAddr> {
        let preferred = self.others.iter().find(|path| path.is_preferred())?;
        let is_lost = preferred.liveness.has_answered() && !preferred.liveness.is_alive();
        let is_still_named = self.addresses.listening.iter().any(|named| named.ip() == preferred.address.ip());
        // A NAT may have moved the neighbour to another port of the same address.
        let is_left = preferred.address.ip() != self.in_use.address.ip();
        (is_lost && is_still_named && is_left).then_some(preferred.address.ip())
    }

    /// Returns the neighbour's port, if TCP is in doubt at an address where UDP works.
    fn blocked_tcp_port(&self) -> Option<u16> {
        let first = self.others.iter().find(|path| self.is_tcp_check(path))?;
        (first.address.ip() == self.in_use.address.ip()).then_some(first.address.port())
    }

    /// Returns whether a path is probed only to find out whether TCP passes.
    fn is_tcp_check(&self, path: &Path) -> bool {
        self.is_tcp_in_doubt && path.is_tcp() && path.source == Source::First
    }

    /// Closes and forgets unused paths, plans the probes and chooses the path in use. Called after every change.
    fn update(&mut self, now: Instant) {
        self.close_streams(now);
        self.forget_learned(now);
        self.plan(now);
        let before = self.in_use.via();
        self.choose(now);
        if self.in_use.via() != before {
            self.plan(now);
        }
    }

    /// Closes the streams that are silent, and those that neither end has a use for.
    fn close_streams(&mut self, now: Instant) {
        // Each heartbeat of the neighbour shows that it still uses the stream.
        let unneeded_after = self.steady_interval(true, now) + DATA_STREAM_IDLE_TIMEOUT;
        let others = self.others.iter_mut().map(|path| (path, false));
        for (path, is_in_use) in iter::once((&mut self.in_use, true)).chain(others) {
            let Transport::Tcp(stream) = &mut path.transport else {
                continue;
            };
            if is_in_use || path.plan.is_measuring() {
                stream.needed_at = now;
            }
            let progress_at = stream.tried_at.max(path.liveness.replied_at());
            let is_silent =
                !path.liveness.is_alive() && progress_at.is_some_and(|at| now >= at + DATA_STREAM_IDLE_TIMEOUT);
            if stream.full_segment_deadline(path.liveness.replied_at()).is_some_and(|at| now >= at) {
                self.actions.extend(stream.close().map(Action::CloseStream));
                stream.has_full_segments = false;
                stream.tried_at = None;
                path.liveness.reset();
            } else if is_silent || now >= stream.needed_at + unneeded_after {
                self.actions.extend(close_stream(path));
            }
        }
    }

    fn has_frames(&self, now: Instant) -> bool {
        self.frames_until.is_some_and(|until| now < until)
    }

    /// Returns the path in use if it is UDP, or else the preferred path.
    fn udp(&self) -> &Path {
        if !self.in_use.is_tcp() {
            return &self.in_use;
        }
        self.others.iter().find(|path| path.is_preferred()).unwrap_or(&self.in_use)
    }

    fn all(&self) -> impl Iterator<Item = &Path> {
        iter::once(&self.in_use).chain(&self.others)
    }

    fn all_mut(&mut self) -> impl Iterator<Item = &mut Path> {
        iter::once(&mut self.in_use).chain(&mut self.others)
    }

    fn path_of_stream(&mut self, id: ConnId) -> Option<&mut Path> {
        self.all_mut().find(|path| path.stream().and_then(Stream::id) == Some(id))
    }

    fn next_stamp(&mut self, now: Instant) -> u64 {
        let micros = u64::try_from(now.saturating_duration_since(self.epoch).as_micros()).unwrap_or(u64::MAX / 2);
        self.last_stamp = micros.max(self.last_stamp + 1);
        self.last_stamp
    }
}

/// Returns when a path's next heartbeat is due. If it is due at once, returns `past`, which must not be in the future.
fn heartbeat_at(path: &Path, past: Instant) -> Option<Instant> {
    path.via()?;
    Some(path.liveness.next_probe(path.plan.pace?).unwrap_or(past))
}

fn send_heartbeat(path: &mut Path, stamp: u64, trial: bool, now: Instant) -> Option<Action> {
    let via = path.via()?;
    if path.plan.is_budgeted && path.liveness.is_alive() {
        path.budget.spend(now);
    }
    path.liveness.probe(stamp, now);
    Some(Action::SendHeartbeat(via, Heartbeat { reply: false, trial, loaded: false, stamp }))
}

fn probe_size(path: &mut Path, now: Instant) -> Option<Action> {
    if !path.plan.probes_size {
        return None;
    }
    let reachability = path.liveness.reachability();
    let probe = path.mtu_mut()?.handle_timeout(reachability, now)?;
    Some(Action::SendProbe(path.address, probe))
}

fn open_stream(path: &mut Path, now: Instant) -> Option<Action> {
    path.plan.open_at.take_if(|at| *at <= now)?;
    let stream = path.stream_mut()?;
    stream.tried_at = Some(now);
    stream.retry.grow();
    Some(Action::OpenStream { to: path.address, is_first: path.source == Source::First })
}

fn close_stream(path: &mut Path) -> Option<Action> {
    let id = path.stream_mut()?.close()?;
    path.liveness.reset();
    Some(Action::CloseStream(id))
}

/// A link counts as idle once no frame was sent to the neighbour for this long.
const LINK_IDLE_AFTER: Duration = Duration::from_secs(5);
/// The time for which a data stream is kept without a reply, or without a use beyond one heartbeat interval.
const DATA_STREAM_IDLE_TIMEOUT: Duration = Duration::from_secs(12);
/// The connection ends after this long without a reply on any path.
const NEIGHBOUR_DEAD_AFTER: Duration = Duration::from_secs(30);
