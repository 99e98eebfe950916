//! A few open ports in a place of the lab, and who reaches them.

use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::thread;
use std::time::Duration;

use super::report;
use crate::policy_cases::PORTS;

/// Far more than an answer takes.
const ANSWER: Duration = Duration::from_millis(300);

/// Answers at all ports of both families, until its process ends.
pub(super) fn serve() {
    let any = |port| SocketAddr::from((Ipv6Addr::UNSPECIFIED, port));
    for (_, port) in PORTS.iter().filter(|(protocol, _)| *protocol == "tcp") {
        let listener = TcpListener::bind(any(*port)).unwrap();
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
    let socket = UdpSocket::bind(any(PORTS[2].1)).unwrap();
    thread::spawn(move || {
        let mut buffer = [0; 16];
        while let Ok((len, from)) = socket.recv_from(&mut buffer) {
            let _ = socket.send_to(&buffer[..len], from);
        }
    });
    report("ready");
    let _ = std::io::stdin().read(&mut [0]);
}

/// Tells whoever connects to the first port as whom it is seen, until its process ends.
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

/// Asks that server; tells nothing if there is no answer.
pub(super) fn seen_as(to: &str, port: u16) {
    report("ready");
    let to = SocketAddr::new(to.parse().unwrap(), port);
    let Ok(mut stream) = TcpStream::connect_timeout(&to, ANSWER) else {
        return;
    };
    stream.set_read_timeout(Some(ANSWER)).unwrap();
    let mut seen = String::new();
    if stream.read_to_string(&mut seen).is_ok() {
        report(&seen);
    }
}

/// Tries all ports of these addresses at once, and tells who answers: `10.32.0.1 tcp 7001`.
pub(super) fn reach(addresses: &[&str]) {
    let addresses = addresses.iter().map(|addr| addr.parse().unwrap());
    let tries = addresses.flat_map(|addr: IpAddr| PORTS.map(move |port| (addr, port)));
    let tries = tries.map(|(addr, (protocol, port))| {
        thread::spawn(move || {
            let answers = match protocol {
                "tcp" => call((addr, port).into()).is_ok(),
                _ => ask((addr, port).into()).is_ok(),
            };
            answers.then(|| format!("{addr} {protocol} {port}"))
        })
    });
    for one in tries.collect::<Vec<_>>() {
        one.join().unwrap().iter().for_each(|answer| report(answer));
    }
}

fn call(to: SocketAddr) -> std::io::Result<()> {
    let mut stream = TcpStream::connect_timeout(&to, ANSWER)?;
    stream.set_read_timeout(Some(ANSWER))?;
    stream.write_all(b"?")?;
    stream.read_exact(&mut [0])
}

fn ask(to: SocketAddr) -> std::io::Result<()> {
    let any = if to.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
    let socket = UdpSocket::bind(any)?;
    socket.set_read_timeout(Some(ANSWER))?;
    socket.send_to(b"?", to)?;
    socket.recv(&mut [0]).map(drop)
}
