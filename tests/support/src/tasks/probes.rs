//! Tasks that test what policies let through: many ports at once, lasting flows, and raw frames.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Read};
use std::net::{IpAddr, Ipv6Addr, SocketAddr, TcpListener, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use nix::net::if_::if_nametoindex;
use socket2::{Domain, Socket, Type};
use weft_linux::sockets::packet::PacketSender;
use weft_wire::MacAddr;

use super::{ALL_ETHER_TYPES, report};

/// The ports on which the probe's server listens, with TCP and with UDP.
pub const PORTS: [u16; 2] = [7001, 7002];
/// The time that a round waits for answers. It is far longer than an answer takes.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(400);
/// The pause between two datagrams of a lasting flow.
const SEND_INTERVAL: Duration = Duration::from_millis(20);
/// The text that precedes the name at the end of a raw test frame.
pub const FRAME_MARK: &str = "probe:";

pub(super) fn perform(task: &[&str]) {
    match task {
        ["serve"] => serve(),
        ["follow", addresses @ ..] => probe_in_rounds(addresses),
        ["stream"] => stream(None),
        ["stream", to] => stream(Some((to.parse::<IpAddr>().unwrap(), PORTS[0]).into())),
        ["knock", to] => connect_repeatedly((to.parse::<IpAddr>().unwrap(), PORTS[0]).into()),
        ["send", frames @ ..] => send(frames),
        ["hear"] => receive(),
        unknown => panic!("no such probe: {unknown:?}"),
    }
}

fn any(port: u16) -> SocketAddr {
    (Ipv6Addr::UNSPECIFIED, port).into()
}

/// Reports `ready`, then runs `round` for each line of input.
fn for_each_line(mut round: impl FnMut()) {
    report("ready");
    io::stdin().lines().for_each(|_| round());
}

fn serve() {
    for port in PORTS {
        let listener = TcpListener::bind(any(port)).unwrap();
        thread::spawn(move || listener.incoming().for_each(drop));
        let socket = UdpSocket::bind(any(port)).unwrap();
        thread::spawn(move || {
            let mut buffer = [0; 16];
            while let Ok((len, from)) = socket.recv_from(&mut buffer) {
                let _ = socket.send_to(&buffer[..len], from);
            }
        });
    }
    for_each_line(|| ());
}

/// Starts a TCP connection or a UDP flow without waiting for it.
fn dial(to: SocketAddr, kind: Type) -> Socket {
    let socket = Socket::new(Domain::for_address(to), kind, None).unwrap();
    socket.set_nonblocking(true).unwrap();
    let _ = socket.connect(&to.into());
    socket
}

/// Tries all ports of these addresses in each round, and reports those that answer, in the form `10.32.0.1:7001 tcp`.
/// The UDP flows called `lasting` are the same in all rounds.
fn probe_in_rounds(addresses: &[&str]) {
    let addresses = addresses.iter().map(|addr| addr.parse::<IpAddr>().unwrap());
    let targets: Vec<SocketAddr> = addresses.flat_map(|addr| PORTS.map(|port| (addr, port).into())).collect();
    let lasting = dial_all(&targets, Type::DGRAM);
    let mut round = 0_u32;
    for_each_line(|| {
        round += 1;
        let connections = dial_all(&targets, Type::STREAM);
        let fresh = dial_all(&targets, Type::DGRAM);
        for socket in fresh.iter().chain(&lasting) {
            let _ = socket.send(&round.to_be_bytes());
        }
        thread::sleep(ANSWER_TIMEOUT);

        for (index, to) in targets.iter().enumerate() {
            let outcomes = [
                ("tcp", connections[index].peer_addr().is_ok()),
                ("udp", is_answered(&fresh[index], round)),
                ("lasting", is_answered(&lasting[index], round)),
            ];
            for (kind, _) in outcomes.iter().filter(|(_, is_open)| *is_open) {
                report(&format!("{to} {kind}"));
            }
        }
        report("done");
    });
}

fn dial_all(targets: &[SocketAddr], kind: Type) -> Vec<Socket> {
    targets.iter().map(|to| dial(*to, kind)).collect()
}

/// Returns whether the echo of this round is among the datagrams that wait on a socket.
fn is_answered(mut socket: &Socket, round: u32) -> bool {
    let mut answer = [0; 4];
    while socket.read(&mut answer).is_ok() {
        if answer == round.to_be_bytes() {
            return true;
        }
    }
    false
}

/// Runs one end of a UDP flow, which keeps sending whether or not it is answered. The server, which has no `to`, sends
/// to every client that it has received from. In each round, an end reports how many datagrams arrive.
fn stream(to: Option<SocketAddr>) {
    let socket = UdpSocket::bind(any(if to.is_some() { 0 } else { PORTS[0] })).unwrap();
    socket.set_nonblocking(true).unwrap();
    let arrived = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&arrived);
    thread::spawn(move || {
        let mut peers = BTreeSet::from_iter(to);
        loop {
            while let Ok((_, from)) = socket.recv_from(&mut [0]) {
                count.fetch_add(1, Ordering::Relaxed);
                peers.insert(to.unwrap_or(from));
            }
            for peer in &peers {
                let _ = socket.send_to(b"?", peer);
            }
            thread::sleep(SEND_INTERVAL);
        }
    });
    for_each_line(|| {
        arrived.store(0, Ordering::Relaxed);
        thread::sleep(ANSWER_TIMEOUT);
        report(&arrived.load(Ordering::Relaxed).to_string());
    });
}

/// Tries a new TCP connection every millisecond or two until its input ends, and reports each that is accepted.
fn connect_repeatedly(to: SocketAddr) {
    for _ in 0..16 {
        thread::spawn(move || {
            let deadline = Instant::now() + Duration::from_secs(120);
            while Instant::now() < deadline {
                let socket = Socket::new(Domain::for_address(to), Type::STREAM, None).unwrap();
                if socket.connect_timeout(&to.into(), SEND_INTERVAL).is_ok() {
                    report("connected");
                }
                thread::sleep(SEND_INTERVAL / 4);
            }
        });
    }
    for_each_line(|| ());
}

/// Sends frames, given in hex, as a container with `NET_RAW` can.
fn send(frames: &[&str]) {
    report("ready");
    // On a host, the frames go straight to the router, past the rules of its bridge.
    let sender = PacketSender::new().unwrap();
    let link = if_nametoindex("ethwe").or_else(|_| if_nametoindex("weft-tap"));
    for hex in frames {
        let frame: Vec<u8> =
            (0..hex.len()).step_by(2).map(|index| u8::from_str_radix(&hex[index..index + 2], 16).unwrap()).collect();
        sender.send(link.unwrap(), &frame).unwrap();
    }
}

/// Reports the name of each raw frame that arrives.
fn receive() {
    let protocol = i32::from(ALL_ETHER_TYPES.to_be());
    let mut socket = Socket::new(Domain::PACKET, Type::RAW, Some(protocol.into())).unwrap();
    let address = fs::read_to_string("/sys/class/net/ethwe/address").unwrap();
    let own_mac = address.trim().parse::<MacAddr>().unwrap().to_bytes();
    thread::spawn(move || {
        let mut frame = [0; 2048];
        while let Ok(len) = socket.read(&mut frame) {
            // Only incoming frames count: the ICMP errors that this container sends back quote the name too.
            if frame[..6] != own_mac {
                continue;
            }
            if let Some((_, name)) = String::from_utf8_lossy(&frame[..len]).split_once(FRAME_MARK) {
                report(name);
            }
        }
    });
    for_each_line(|| ());
}
