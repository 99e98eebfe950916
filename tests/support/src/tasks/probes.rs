//! Tasks that try what policies let through: many ports at once, lasting flows, and raw frames.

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

use super::report;

/// Where servers listen, with TCP and with UDP.
pub const PORTS: [u16; 2] = [7001, 7002];
/// Far more than an answer takes.
const ANSWER: Duration = Duration::from_millis(400);
/// The pause between two datagrams of a lasting flow.
const BEAT: Duration = Duration::from_millis(20);
/// What precedes the name of a raw frame, at its end.
pub const FRAME_MARK: &str = "probe:";

pub(super) fn perform(task: &[&str]) {
    match task {
        ["serve"] => serve(),
        ["follow", addresses @ ..] => follow(addresses),
        ["stream"] => stream(None),
        ["stream", to] => stream(Some((to.parse::<IpAddr>().unwrap(), PORTS[0]).into())),
        ["knock", to] => knock((to.parse::<IpAddr>().unwrap(), PORTS[0]).into()),
        ["send", frames @ ..] => send(frames),
        ["hear"] => hear(),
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

/// Begins a connection or a flow without waiting for it.
fn dial(to: SocketAddr, kind: Type) -> Socket {
    let socket = Socket::new(Domain::for_address(to), kind, None).unwrap();
    socket.set_nonblocking(true).unwrap();
    let _ = socket.connect(&to.into());
    socket
}

/// In each round tries all ports of these addresses, and reports who answers: `10.32.0.1:7001 tcp`. The UDP flows called
/// `lasting` are the same in all rounds.
fn follow(addresses: &[&str]) {
    let addresses = addresses.iter().map(|addr| addr.parse::<IpAddr>().unwrap());
    let targets: Vec<SocketAddr> = addresses.flat_map(|addr| PORTS.map(|port| (addr, port).into())).collect();
    let dial_all = |kind| -> Vec<Socket> { targets.iter().map(|to| dial(*to, kind)).collect() };
    let lasting = dial_all(Type::DGRAM);
    let mut round = 0_u32;
    for_each_line(|| {
        round += 1;
        let (calls, fresh) = (dial_all(Type::STREAM), dial_all(Type::DGRAM));
        for socket in fresh.iter().chain(&lasting) {
            let _ = socket.send(&round.to_be_bytes());
        }
        thread::sleep(ANSWER);
        let is_answered = |mut socket: &Socket| {
            let mut answer = [0; 4];
            std::iter::from_fn(|| socket.read(&mut answer).ok().map(|_| answer))
                .any(|answer| answer == round.to_be_bytes())
        };
        for (at, to) in targets.iter().enumerate() {
            let outcomes = [
                ("tcp", calls[at].peer_addr().is_ok()),
                ("udp", is_answered(&fresh[at])),
                ("lasting", is_answered(&lasting[at])),
            ];
            for (kind, _) in outcomes.iter().filter(|(_, is_open)| *is_open) {
                report(&format!("{to} {kind}"));
            }
        }
        report("done");
    });
}

/// Both ends of a UDP flow keep sending, whether or not they are answered. The server, which has no `to`, sends to
/// everyone it has heard from. In each round, an end reports how many datagrams arrive.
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
            thread::sleep(BEAT);
        }
    });
    for_each_line(|| {
        arrived.store(0, Ordering::Relaxed);
        thread::sleep(ANSWER);
        report(&arrived.load(Ordering::Relaxed).to_string());
    });
}

/// Tries a new TCP connection every millisecond or two until its input ends, and reports each that is accepted.
fn knock(to: SocketAddr) {
    let caller = move || {
        let deadline = Instant::now() + Duration::from_secs(120);
        while Instant::now() < deadline {
            let socket = Socket::new(Domain::for_address(to), Type::STREAM, None).unwrap();
            if socket.connect_timeout(&to.into(), BEAT).is_ok() {
                report("connected");
            }
            thread::sleep(BEAT / 4);
        }
    };
    for _ in 0..16 {
        thread::spawn(caller);
    }
    for_each_line(|| ());
}

/// Sends frames, given in hex, as a container with `NET_RAW` can.
fn send(frames: &[&str]) {
    report("ready");
    // On a host, the frames go straight to the router, past the rules of its bridge.
    let (sender, link) =
        (PacketSender::new().unwrap(), if_nametoindex("ethwe").or_else(|_| if_nametoindex("weft-tap")));
    for hex in frames {
        let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
        let frame: Vec<u8> = (0..hex.len()).step_by(2).map(byte).collect();
        sender.send(link.unwrap(), &frame).unwrap();
    }
}

/// Reports the name of each raw frame that arrives.
fn hear() {
    let all = i32::from(3_u16.to_be());
    let mut socket = Socket::new(Domain::PACKET, Type::RAW, Some(all.into())).unwrap();
    let own = fs::read_to_string("/sys/class/net/ethwe/address").unwrap();
    let own = own.trim().parse::<MacAddr>().unwrap().to_bytes();
    thread::spawn(move || {
        let mut frame = [0; 2048];
        while let Ok(len) = socket.read(&mut frame) {
            let text = String::from_utf8_lossy(&frame[..len]);
            // The errors that this container sends back quote the name.
            if let Some((_, name)) = text.split_once(FRAME_MARK).filter(|_| frame[..6] == own) {
                report(name);
            }
        }
    });
    for_each_line(|| ());
}
