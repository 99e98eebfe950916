//! The network between the peers, with its faults: TCP as ordered pipes of bytes, and UDP as datagrams that may be
//! lost, delayed, duplicated or reordered.
//!
//! Invariant: what goes into a pipe comes out in order and once, or the pipe ends.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use weft_peer::Input;
use weft_router::{ConnId, Reason, Target};

use crate::wires::{Nic, PORT, Wire, Wires};
use crate::world::{Delivery, World};

/// The time that the daemon waits for a dial.
const DIAL_TIMEOUT: Duration = Duration::from_secs(5);
/// The time that the kernel waits for sent data to be acknowledged (`TCP_USER_TIMEOUT`).
const TCP_USER_TIMEOUT: Duration = Duration::from_secs(30);
/// The time after which a pipe retries data that could not be delivered.
const RETRANSMIT_DELAY: Duration = Duration::from_millis(200);
/// The payload of one TCP segment, in bytes: the default MSS of IPv4.
const TCP_SEGMENT_SIZE: usize = 536;
/// The bytes of the Ethernet, IPv4 and TCP headers of a segment, with timestamps.
const TCP_HEADERS: u64 = 66;
const ACK: u64 = 66;
const UDP_HEADERS: u64 = 42;

/// One end of a pipe: a host, a run of its peer, and a connection of that run.
pub(crate) type PipeEnd = (usize, u64, ConnId);

/// The random faults of the whole underlay. Rates are per mille.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Impairments {
    /// The share of datagrams that are lost.
    pub(crate) loss: u64,
    /// The share of datagrams that are delivered twice.
    pub(crate) repeat: u64,
    /// The share of dials that are refused at random.
    pub(crate) dial_failures: u64,
    /// The share of messages between allocators that are dropped.
    pub(crate) message_loss: u64,
    /// The range of one-way delays, which begins at 1 ms.
    pub(crate) delay_ms: u64,
}

/// The state of the simulated network.
#[derive(Debug, Default)]
pub(crate) struct Underlay {
    pub(crate) impairments: Impairments,
    /// The pairs of hosts (from, to) between which nothing passes.
    pub(crate) cut: BTreeSet<(usize, usize)>,
    /// The pairs of hosts (from, to) between which no datagrams pass.
    pub(crate) udp_cut: BTreeSet<(usize, usize)>,
    /// The pairs of hosts (from, to) between which dials get no answer.
    pub(crate) dial_cut: BTreeSet<(usize, usize)>,
    /// True if TCP doubles its pause after each retransmission, so that datagrams pass long before it after a cut.
    pub(crate) tcp_backs_off: bool,
    pub(crate) wires: Wires,
    /// The open pipes, by the end that writes.
    pub(crate) pipes: BTreeMap<PipeEnd, Pipe>,
    dialling: BTreeSet<PipeEnd>,
    /// The unread bytes that routers have written to joining hosts, which have no router yet.
    pub(crate) to_applicants: BTreeMap<PipeEnd, Vec<u8>>,
    pub(crate) traffic: TrafficCounters,
}

/// Counters of all traffic that was sent. Bytes include the Ethernet, IP and transport headers.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct TrafficCounters {
    pub(crate) messages: u64,
    pub(crate) bytes: u64,
    /// The bytes of gossip, without any header.
    pub(crate) gossip: u64,
}

/// One direction of a TCP connection.
#[derive(Debug)]
pub(crate) struct Pipe {
    pub(crate) to: PipeEnd,
    pub(crate) opened: Instant,
    wire: Wire,
    items: VecDeque<(Instant, Item)>,
    /// The time of the next retransmission, while TCP backs off.
    paused_until: Option<Instant>,
    closed: bool,
}

#[derive(Debug)]
enum Item {
    Dialed(SocketAddr),
    Bytes(Vec<u8>),
    /// A datagram in a data stream.
    Record(Vec<u8>),
    Close(&'static str),
}

impl Underlay {
    fn passes(&self, from: usize, to: usize) -> bool {
        !self.cut.contains(&(from, to))
    }

    /// Returns whether two peers can have a connection: TCP passes both ways, and one can dial the other.
    pub(crate) fn joins(&self, a: usize, b: usize) -> bool {
        let both = [(a, b), (b, a)];
        both.iter().all(|pair| !self.cut.contains(pair)) && !both.iter().all(|pair| self.dial_cut.contains(pair))
    }

    /// Removes all cuts between hosts.
    pub(crate) fn heal(&mut self) {
        self.cut.clear();
        self.udp_cut.clear();
        self.dial_cut.clear();
    }
}

/// Returns the wire that leads from a host to a target.
fn resolve(wires: &Wires, from: usize, target: &Target) -> Option<Wire> {
    match target.host.strip_prefix('n').and_then(|n| n.parse().ok()) {
        Some(to) => Some(Wire { from, to, nic: Nic::Uplink }),
        None => wires.wire_to(from, SocketAddr::new(target.host.parse().ok()?, PORT)),
    }
}

impl World {
    /// Returns a random one-way delay.
    pub(crate) fn delay(&mut self) -> Duration {
        let max_ms = self.net.impairments.delay_ms.max(1);
        Duration::from_micros(1000 + self.random(max_ms * 1000))
    }

    pub(crate) fn dial(&mut self, end: PipeEnd, target: &Target) {
        self.net.dialling.insert(end);
        let Some(wire) = resolve(&self.net.wires, end.0, target).filter(|wire| wire.to < self.peers.len()) else {
            let why = Reason::NoAddress(target.host.clone());
            self.schedule_in(Duration::ZERO, Delivery::DialFailed(end, why));
            return;
        };
        let delay = self.delay();
        self.schedule_in(delay, Delivery::DialArrived(end, wire));
        let why = Reason::NoAnswer(self.net.wires.address(wire.to, wire.nic), DIAL_TIMEOUT);
        self.schedule_in(DIAL_TIMEOUT, Delivery::DialFailed(end, why));
    }

    /// Handles a dial that reaches its destination, which accepts it, refuses it or does not answer.
    pub(crate) fn accept_dial(&mut self, end: PipeEnd, wire: Wire) {
        let Wire { from, to, nic } = wire;
        let open = self.net.wires.can_dial(wire)
            && self.net.passes(from, to)
            && self.net.passes(to, from)
            && !self.net.dial_cut.contains(&(from, to))
            && !self.peers[to].is_powered_off;
        if !self.net.dialling.contains(&end) || !open {
            return;
        }

        let failures = self.net.impairments.dial_failures;
        let fails = self.chance(failures);
        if fails {
            self.count_fault("dial failed");
        }
        if self.peers[to].up.is_none() || fails {
            let delay = self.delay();
            let why = Reason::PortClosed(self.net.wires.address(to, nic), "connection refused".to_owned());
            self.schedule_in(delay, Delivery::DialFailed(end, why));
            return;
        }

        let port = 40_000 + u16::try_from(end.2.0 % 20_000).unwrap();
        let source = self.net.wires.masqueraded.get(&from).unwrap_or(&from);
        let remote = SocketAddr::new(self.net.wires.address(*source, nic).ip(), port);
        let now = self.now_at(to);
        let run = self.peers[to].run;
        let accepted = self.up(to).accept(remote, now);
        // A connection that the peer closes at once gets an id that the peer does not know.
        let there = (to, run, accepted.unwrap_or(ConnId(u64::MAX - end.2.0)));
        self.open_pipe(there, end, wire.back());
        self.write(there, Item::Dialed(self.net.wires.address(to, nic)));
        match accepted {
            Some(_) => self.open_pipe(end, there, wire),
            None => self.close(there),
        }
        self.run_effects(to);
    }

    pub(crate) fn dial_failed(&mut self, end: PipeEnd, why: Reason) {
        if self.net.dialling.remove(&end) {
            self.close(end);
            self.dispatch_to_end(end, Input::Dialed(end.2, Err(why)));
        }
    }

    fn open_pipe(&mut self, from: PipeEnd, to: PipeEnd, wire: Wire) {
        let pipe = Pipe { to, opened: self.now, wire, items: VecDeque::new(), paused_until: None, closed: false };
        self.net.pipes.insert(from, pipe);
    }

    pub(crate) fn transmit(&mut self, end: PipeEnd, bytes: Vec<u8>) {
        if let Some(unread) = self.net.to_applicants.get_mut(&end) {
            unread.extend(bytes);
            return;
        }
        let segments = bytes.len().div_ceil(TCP_SEGMENT_SIZE) as u64;
        self.net.traffic.messages += 1;
        self.net.traffic.bytes += bytes.len() as u64 + segments * (TCP_HEADERS + ACK);
        self.write(end, Item::Bytes(bytes));
    }

    pub(crate) fn send_record(&mut self, end: PipeEnd, datagram: Vec<u8>) {
        self.net.traffic.messages += 1;
        self.net.traffic.bytes += datagram.len() as u64 + TCP_HEADERS + ACK;
        self.write(end, Item::Record(datagram));
    }

    /// Closes the connection at this end, or abandons its dial.
    pub(crate) fn close(&mut self, end: PipeEnd) {
        self.net.dialling.remove(&end);
        self.write(end, Item::Close("the other side closed the connection"));
        if let Some(pipe) = self.net.pipes.get_mut(&end) {
            pipe.closed = true;
        }
    }

    fn write(&mut self, end: PipeEnd, item: Item) {
        let flaw =
            self.net.pipes.get(&end).map(|pipe| self.net.wires.loaded_flaw(pipe.wire, self.now)).unwrap_or_default();
        let mut at = self.now + self.delay() + flaw.delay;
        if flaw.tcp_loss > 0 && self.chance(flaw.tcp_loss) {
            at += RETRANSMIT_DELAY + flaw.delay * 2;
        }
        let Some(pipe) = self.net.pipes.get_mut(&end).filter(|pipe| !pipe.closed) else {
            return;
        };
        let last = pipe.items.back().map(|(at, _)| *at);
        let at = last.map_or(at, |last| last.max(at));
        pipe.items.push_back((at, item));
        self.schedule_at(at, Delivery::Pipe(end));
    }

    /// Delivers the items of a pipe that are due, or retries later if the path is cut.
    pub(crate) fn drain(&mut self, end: PipeEnd) {
        while let Some(pipe) = self.net.pipes.get_mut(&end) {
            let Some((due, _)) = pipe.items.front() else {
                return;
            };
            let due = *due;
            let Pipe { to, wire, .. } = *pipe;
            if due.max(pipe.paused_until.unwrap_or(due)) > self.now {
                return;
            }
            if self.peers[to.0].is_powered_off || self.net.cut.contains(&(end.0, to.0)) || !self.net.wires.is_up(wire) {
                if self.now - due > TCP_USER_TIMEOUT {
                    self.net.pipes.remove(&end);
                    self.closed(end, "connection timed out");
                } else {
                    let retry = self.now + RETRANSMIT_DELAY;
                    pipe.paused_until = self.net.tcp_backs_off.then(|| retry + (self.now - due));
                    let retry = pipe.paused_until.unwrap_or(retry);
                    self.schedule_at(retry, Delivery::Pipe(end));
                }
                return;
            }
            let (_, item) = pipe.items.pop_front().unwrap();
            self.read(end, to, wire, item);
        }
    }

    fn read(&mut self, from: PipeEnd, to: PipeEnd, wire: Wire, item: Item) {
        let is_end = matches!(item, Item::Close(_));
        if is_end {
            self.net.pipes.remove(&from);
        }
        if let Item::Dialed(remote) = item {
            if self.net.dialling.remove(&to) {
                self.dispatch_to_end(to, Input::Dialed(to.2, Ok(remote)));
            }
            return;
        }
        let open = self.net.pipes.get(&to).is_some_and(|pipe| !pipe.closed);
        match item {
            Item::Bytes(bytes) if open => {
                self.dispatch_to_end(to, Input::Bytes(to.2, bytes));
            }
            Item::Record(datagram) if open => {
                self.receive_record(to, self.net.wires.address(wire.from, wire.nic), datagram)
            }
            Item::Close(why) if open => self.closed(to, why),
            // The receiver has no such connection, so its kernel resets it.
            Item::Bytes(_) | Item::Record(_) if self.net.pipes.remove(&from).is_some_and(|pipe| !pipe.closed) => {
                self.closed(from, "connection reset by peer");
            }
            Item::Bytes(_) | Item::Record(_) | Item::Close(_) | Item::Dialed(_) => {}
        }
    }

    /// Reports to a peer that its connection has ended.
    fn closed(&mut self, end: PipeEnd, why: &str) {
        self.dispatch_to_end(end, Input::Closed(end.2, why.to_owned()));
    }

    /// Resets a random TCP connection, at both ends or at first only at one.
    pub(crate) fn break_a_pipe(&mut self) {
        if let Some(end) = self.pick_a_pipe() {
            self.break_pipe(end);
        }
    }

    /// Breaks a random TCP connection and drops the datagrams between its hosts, so that their link ends. Returns the
    /// two pairs of hosts that were added to `udp_cut`.
    pub(crate) fn break_a_link(&mut self) -> Option<[(usize, usize); 2]> {
        let end = self.pick_a_pipe()?;
        let other = self.net.pipes[&end].to.0;
        let directions = [(end.0, other), (other, end.0)];
        self.net.udp_cut.extend(directions);
        self.break_pipe(end);
        Some(directions)
    }

    fn pick_a_pipe(&mut self) -> Option<PipeEnd> {
        let ends: Vec<_> = self.net.pipes.keys().copied().collect();
        self.one_of(&ends)
    }

    fn break_pipe(&mut self, end: PipeEnd) {
        let pipe = self.net.pipes.remove(&end).unwrap();
        if self.chance(500) && self.net.pipes.remove(&pipe.to).is_some() {
            self.closed(pipe.to, "connection reset by peer");
        }
        self.closed(end, "connection reset by peer");
    }

    /// Removes the connections of a dead process. The kernel closes them, unless the host has lost power.
    pub(crate) fn drop_pipes_of(&mut self, n: usize, loses_power: bool) {
        if loses_power {
            self.net.pipes.retain(|end, _| end.0 != n);
        }
        self.close_pipes_of(n, |_| true);
    }

    /// Abandons all dials of a peer, and closes its connections for which `is_closed` holds.
    pub(crate) fn close_pipes_of(&mut self, n: usize, is_closed: impl Fn(ConnId) -> bool) {
        self.net.dialling.retain(|end| end.0 != n);
        let ends: Vec<_> = self.net.pipes.keys().copied().collect();
        for end in ends.into_iter().filter(|end| end.0 == n && is_closed(end.2)) {
            self.close(end);
        }
    }

    pub(crate) fn send_datagram(&mut self, from: usize, to: SocketAddr, bytes: &[u8]) {
        self.net.traffic.messages += 1;
        self.net.traffic.bytes += bytes.len() as u64 + UDP_HEADERS;
        let Some(wire) = self.net.wires.wire_to(from, to).filter(|wire| wire.to < self.peers.len()) else {
            return;
        };
        if !self.net.wires.send(wire, to.port(), bytes.len(), self.now) {
            return;
        }

        let impairments = self.net.impairments;
        let flaw = self.net.wires.loaded_flaw(wire, self.now);
        if self.chance(impairments.loss + flaw.udp_loss) {
            self.count_fault("datagram lost");
            return;
        }
        let mut copies = 1;
        if self.chance(impairments.repeat) {
            self.count_fault("datagram repeated");
            copies = 2;
        }
        for _ in 0..copies {
            let delay = self.delay() + flaw.delay;
            self.schedule_in(delay, Delivery::Datagram(wire, bytes.to_vec()));
        }
    }

    /// Delivers a datagram that arrives, unless its direction is cut.
    pub(crate) fn datagram(&mut self, wire: Wire, bytes: Vec<u8>) {
        let Wire { from, to, .. } = wire;
        if self.net.passes(from, to) && !self.net.udp_cut.contains(&(from, to)) {
            self.receive(to, self.net.wires.source(wire), None, bytes);
            self.run_effects(to);
        }
    }
}
