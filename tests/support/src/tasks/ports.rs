//! Tasks: servers on the ports of the policy cases, and clients that find out which of them are reachable.

use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::thread;
use std::time::Duration;

use super::report;
use crate::policy_cases::PORTS;

/// The time after which a port counts as closed. It is far longer than an answer takes.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(300);

/// Echoes on all ports of the policy cases, by IPv4 and IPv6, until the task is stopped.
pub(super) fn serve() {
    for (_, port) in PORTS.iter().filter(|(protocol, _)| *protocol == "tcp") {
        let listener = TcpListener::bind((Ipv6Addr::UNSPECIFIED, *port)).unwrap();
        thread::spawn(move || {
            for stream in listener.incoming() {
                let mut stream = stream.unwrap();
                thread::spawn(move || {
                    let mut byte = [0];
                    while stream.read_exact(&mut byte).is_ok() {
                        let _ = stream.write_all(&byte);
                    }
                });
            }
        });
    }
    let socket = UdpSocket::bind((Ipv6Addr::UNSPECIFIED, PORTS[2].1)).unwrap();
    thread::spawn(move || {
        let mut buffer = [0; 16];
        while let Ok((len, from)) = socket.recv_from(&mut buffer) {
            let _ = socket.send_to(&buffer[..len], from);
        }
    });
    report("ready");
    let _ = std::io::stdin().read(&mut [0]);
}

/// Sends each client of the first port its source address, until the task is stopped.
pub(super) fn serve_seen() {
    let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, PORTS[0].1)).unwrap();
    thread::spawn(move || {
        for stream in listener.incoming() {
            let mut stream = stream.unwrap();
            let seen = stream.peer_addr().unwrap().ip();
            let _ = stream.write_all(seen.to_string().as_bytes());
        }
    });
    report("ready");
    let _ = std::io::stdin().read(&mut [0]);
}

/// Reports the source address that [`serve_seen`] sees for this client, or nothing if there is no answer.
pub(super) fn seen_as(to: &str, port: u16) {
    report("ready");
    let to = SocketAddr::new(to.parse().unwrap(), port);
    let Ok(mut stream) = TcpStream::connect_timeout(&to, ANSWER_TIMEOUT) else {
        return;
    };
    stream.set_read_timeout(Some(ANSWER_TIMEOUT)).unwrap();
    let mut seen = String::new();
    if stream.read_to_string(&mut seen).is_ok() {
        report(&seen);
    }
}

/// Tries all ports of these addresses in parallel, and reports those that answer, in the form `10.32.0.1 tcp 7001`.
pub(super) fn reach(addresses: &[&str]) {
    let mut attempts = Vec::new();
    for address in addresses {
        let address: IpAddr = address.parse().unwrap();
        for (protocol, port) in PORTS {
            let to = SocketAddr::new(address, port);
            let attempt = thread::spawn(move || if protocol == "tcp" { try_tcp(to) } else { try_udp(to) });
            attempts.push((format!("{address} {protocol} {port}"), attempt));
        }
    }
    for (target, attempt) in attempts {
        if attempt.join().unwrap().is_ok() {
            report(&target);
        }
    }
}

fn try_tcp(to: SocketAddr) -> std::io::Result<()> {
    let mut stream = TcpStream::connect_timeout(&to, ANSWER_TIMEOUT)?;
    stream.set_read_timeout(Some(ANSWER_TIMEOUT))?;
    stream.write_all(b"?")?;
    stream.read_exact(&mut [0])
}

fn try_udp(to: SocketAddr) -> std::io::Result<()> {
    let any = if to.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
    let socket = UdpSocket::bind(any)?;
    socket.set_read_timeout(Some(ANSWER_TIMEOUT))?;
    socket.send_to(b"?", to)?;
    socket.recv(&mut [0]).map(drop)
}
