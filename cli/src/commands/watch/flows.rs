//! Tracks flows and their outcomes: a state machine driven by frames and time.
//!
//! Each flow starts with a request: the first segment of a TCP connection, a datagram, or an echo request. It is
//! reported once: when it is answered or refused, or after a few seconds without a reply. Successful address resolution
//! is not reported, since the traffic to that address follows.

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use etherparse::{ArpOperation, ArpPacketSlice, LaxNetSlice, LaxSlicedPacket, TransportSlice};
use serde::Serialize;

/// The protocol of a flow.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum FlowKind {
    Tcp,
    Udp,
    /// An echo request; its port is the ping's identifier.
    Ping,
    /// Address resolution, which precedes any traffic to an address.
    Arp,
}

/// The protocol, source and destination of traffic in one direction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Flow {
    pub(crate) protocol: FlowKind,
    pub(crate) from: (IpAddr, u16),
    pub(crate) to: (IpAddr, u16),
}

impl Flow {
    const fn reversed(self) -> Self {
        Self { protocol: self.protocol, from: self.to, to: self.from }
    }
}

/// The outcome of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The reply came after this time.
    Answered(Duration),
    /// Nothing listens there, or a firewall rejects it.
    Refused,
    Unanswered,
}

/// A frame's role in a flow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Role {
    Request,
    /// A request, unless it answers another flow.
    RequestOrReply,
    Reply,
    Refusal,
}

/// All recent flows.
#[derive(Debug, Default)]
pub(crate) struct Flows {
    /// The start time of each flow, and whether the flow has been reported.
    recent: HashMap<Flow, (Instant, bool)>,
}

impl Flows {
    /// Handles a frame. Returns a flow's outcome, if the frame decides it.
    pub(crate) fn handle(&mut self, frame: &[u8], now: Instant) -> Option<(Flow, Verdict)> {
        let (flow, role) = classify(frame)?;
        let answered = self.recent.get_mut(&flow.reversed());
        match (role, answered) {
            (Role::Reply | Role::Refusal | Role::RequestOrReply, Some((since, reported))) => {
                let verdict = match role {
                    Role::Refusal => Verdict::Refused,
                    Role::Request | Role::RequestOrReply | Role::Reply => {
                        Verdict::Answered(now.saturating_duration_since(*since))
                    }
                };
                let was_reported = std::mem::replace(reported, true);
                if was_reported || flow.protocol == FlowKind::Arp {
                    return None;
                }
                Some((flow.reversed(), verdict))
            }
            (Role::Request | Role::RequestOrReply, _) => {
                if self.recent.len() < MAX_FLOWS {
                    self.recent.entry(flow).or_insert((now, false));
                }
                None
            }
            (Role::Reply | Role::Refusal, None) => None,
        }
    }

    /// Returns whether no flow is remembered, so that none can time out.
    pub(crate) fn is_empty(&self) -> bool {
        self.recent.is_empty()
    }

    /// Returns the flows that timed out. Call it a few times per second.
    pub(crate) fn handle_timeout(&mut self, now: Instant) -> Vec<Flow> {
        let mut unanswered = Vec::new();
        self.recent.retain(|flow, (since, reported)| {
            let age = now.saturating_duration_since(*since);
            if age >= ANSWER_TIMEOUT && !std::mem::replace(reported, true) {
                unanswered.push(*flow);
            }
            age < FLOW_LIFETIME
        });
        unanswered
    }
}

/// Returns the flow that a frame belongs to and its role in it, or `None` if the frame neither starts nor decides one.
fn classify(frame: &[u8]) -> Option<(Flow, Role)> {
    let packet = LaxSlicedPacket::from_ethernet(frame).ok()?;
    let (from, to): (IpAddr, IpAddr) = match packet.net? {
        LaxNetSlice::Ipv4(ip) => {
            let header = ip.header();
            (header.source_addr().into(), header.destination_addr().into())
        }
        LaxNetSlice::Ipv6(ip) => {
            let header = ip.header();
            (header.source_addr().into(), header.destination_addr().into())
        }
        LaxNetSlice::Arp(arp) => return classify_arp(&arp),
    };
    let is_group = match to {
        IpAddr::V4(to) => to.is_multicast() || to.is_broadcast() || frame.first()? & 1 == 1,
        IpAddr::V6(to) => to.is_multicast(),
    };
    // Broadcast and multicast frames need no reply.
    if is_group {
        return None;
    }

    let flow = |protocol, (from_port, to_port)| Flow { protocol, from: (from, from_port), to: (to, to_port) };
    match packet.transport? {
        TransportSlice::Tcp(tcp) => {
            let role = match (tcp.syn(), tcp.ack(), tcp.rst()) {
                (_, _, true) => Role::Refusal,
                (true, false, _) => Role::Request,
                (true, true, _) => Role::Reply,
                (false, _, _) => return None,
            };
            let ports = (tcp.source_port(), tcp.destination_port());
            Some((flow(FlowKind::Tcp, ports), role))
        }
        TransportSlice::Udp(udp) => {
            let ports = (udp.source_port(), udp.destination_port());
            Some((flow(FlowKind::Udp, ports), Role::RequestOrReply))
        }
        TransportSlice::Icmpv4(icmp) => match icmp.type_u8() {
            8 => Some((flow(FlowKind::Ping, echo(icmp.bytes5to8())), Role::Request)),
            0 => Some((flow(FlowKind::Ping, echo(icmp.bytes5to8())), Role::Reply)),
            3 => refused(icmp.payload()),
            _ => None,
        },
        TransportSlice::Icmpv6(icmp) => match icmp.type_u8() {
            128 => Some((flow(FlowKind::Ping, echo(icmp.bytes5to8())), Role::Request)),
            129 => Some((flow(FlowKind::Ping, echo(icmp.bytes5to8())), Role::Reply)),
            1 => refused(icmp.payload()),
            _ => None,
        },
        TransportSlice::Igmp(_) => None,
    }
}

/// Returns the ping's identifier, which serves as both ports.
fn echo([high, low, ..]: [u8; 4]) -> (u16, u16) {
    let number = u16::from_be_bytes([high, low]);
    (number, number)
}

fn classify_arp(arp: &ArpPacketSlice<'_>) -> Option<(Flow, Role)> {
    let from = IpAddr::from(<[u8; 4]>::try_from(arp.sender_protocol_addr()).ok()?);
    let to = IpAddr::from(<[u8; 4]>::try_from(arp.target_protocol_addr()).ok()?);
    let role = match arp.operation() {
        ArpOperation::REQUEST => Role::Request,
        ArpOperation::REPLY => Role::Reply,
        _ => return None,
    };
    // Announcing or probing one's own address is not a request.
    if from == to || from.is_unspecified() {
        return None;
    }
    Some((Flow { protocol: FlowKind::Arp, from: (from, 0), to: (to, 0) }, role))
}

/// Returns the refusal that an ICMP "destination unreachable" stands for, given the start of the packet that it quotes.
fn refused(packet: &[u8]) -> Option<(Flow, Role)> {
    let ethertype: [u8; 2] = match packet.first()? >> 4 {
        4 => [0x08, 0x00],
        _ => [0x86, 0xdd],
    };
    let frame = [&[0; 12][..], &ethertype, packet].concat();
    let (flow, _) = classify(&frame)?;
    Some((flow.reversed(), Role::Refusal))
}

/// The time without a reply after which a flow is reported as unanswered.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
/// The time after which a flow is forgotten, so that it is reported again if it is still in use.
const FLOW_LIFETIME: Duration = Duration::from_secs(60);
/// More flows than a host sees in a minute; any beyond this are ignored.
const MAX_FLOWS: usize = 65_536;

#[cfg(test)]
mod tests {
    use super::*;

    const CLIENT: [u8; 4] = [10, 32, 0, 1];
    const SERVER: [u8; 4] = [10, 32, 0, 2];
    const SYN: u8 = 2;
    const RST: u8 = 4;
    const ACK: u8 = 16;

    fn ip(from: [u8; 4], to: [u8; 4], protocol: u8, payload: &[u8]) -> Vec<u8> {
        let len = u16::try_from(20 + payload.len()).unwrap().to_be_bytes();
        let head = [0x45, 0, len[0], len[1], 0, 0, 0, 0, 64, protocol, 0, 0];
        [&[2; 12][..], &[8, 0], &head, &from, &to, payload].concat()
    }

    fn tcp(from: ([u8; 4], u16), to: ([u8; 4], u16), flags: u8) -> Vec<u8> {
        let ports = [from.1.to_be_bytes(), to.1.to_be_bytes()].concat();
        let segment = [&ports[..], &[0; 8], &[0x50, flags], &[0; 6]].concat();
        ip(from.0, to.0, 6, &segment)
    }

    fn udp(ports: (u16, u16)) -> Vec<u8> {
        let ports = [ports.0.to_be_bytes(), ports.1.to_be_bytes()].concat();
        ip(CLIENT, SERVER, 17, &[&ports[..], &[0, 12, 0, 0, 1, 2, 3, 4]].concat())
    }

    fn flow(protocol: FlowKind, ports: (u16, u16)) -> Flow {
        Flow { protocol, from: (IpAddr::from(CLIENT), ports.0), to: (IpAddr::from(SERVER), ports.1) }
    }

    #[test]
    fn a_tcp_connection_is_reported_once_as_answered_or_refused() {
        let mut flows = Flows::default();
        let now = Instant::now();
        let later = now + Duration::from_millis(3);
        let request = |port| tcp((CLIENT, port), (SERVER, 80), SYN);
        let answer = tcp((SERVER, 80), (CLIENT, 1000), SYN | ACK);
        assert_eq!(flows.handle(&answer, now), None, "nobody asked");
        assert_eq!(flows.handle(&request(1000), now), None);
        let verdict = Verdict::Answered(Duration::from_millis(3));
        let reported = Some((flow(FlowKind::Tcp, (1000, 80)), verdict));
        assert_eq!(flows.handle(&answer, later), reported);
        assert_eq!(flows.handle(&answer, later), None);
        assert_eq!(flows.handle(&request(1001), now), None);
        let refusal = tcp((SERVER, 80), (CLIENT, 1001), RST | ACK);
        let reported = Some((flow(FlowKind::Tcp, (1001, 80)), Verdict::Refused));
        assert_eq!(flows.handle(&refusal, later), reported);
    }

    #[test]
    fn an_unanswered_ping_is_reported_once_after_three_seconds() {
        let mut flows = Flows::default();
        let now = Instant::now();
        let ping = ip(CLIENT, SERVER, 1, &[8, 0, 0, 0, 0, 7, 0, 1]);
        assert_eq!(flows.handle(&ping, now), None);
        assert_eq!(flows.handle_timeout(now + Duration::from_secs(2)), []);
        let after = |seconds| now + Duration::from_secs(seconds);
        let reported = [flow(FlowKind::Ping, (7, 7))];
        assert_eq!(flows.handle_timeout(after(3)), reported);
        assert_eq!(flows.handle(&ping, after(4)), None);
        assert_eq!(flows.handle_timeout(after(8)), []);
        assert_eq!(flows.handle_timeout(after(61)), []);
        assert!(flows.recent.is_empty());
    }

    #[test]
    fn a_datagram_for_a_port_where_nobody_listens_is_refused() {
        let mut flows = Flows::default();
        let now = Instant::now();
        let datagram = udp((500, 53));
        assert_eq!(flows.handle(&datagram, now), None);
        let unreachable = [&[3, 3, 0, 0, 0, 0, 0, 0], &datagram[14..42]].concat();
        let reported = Some((flow(FlowKind::Udp, (500, 53)), Verdict::Refused));
        assert_eq!(flows.handle(&ip(SERVER, CLIENT, 1, &unreachable), now), reported);
        assert_eq!(flows.handle(&[], now), None);
        assert_eq!(flows.handle(&[0xff; 100], now), None);
    }
}
