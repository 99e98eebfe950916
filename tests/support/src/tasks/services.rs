//! Tasks for the tests of services: a backend that tells who it is, and clients that ask it.

use std::fs;
use std::io::{ErrorKind, Read, Write};
use std::net::{Ipv6Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::sync::atomic::Ordering;
use std::thread;
use std::time::{Duration, Instant};

use super::{report, told_to_end};

/// Where the containers listen, TCP and UDP.
const TARGET: u16 = 8080;
/// Far more than an answer or a refusal takes, and less than a connection to nobody.
const AT_ONCE: Duration = Duration::from_millis(900);
/// A rest between two packets.
const REST: Duration = Duration::from_millis(50);

/// Tells whoever connects as whom it is seen, and by whom, until its process ends. Then it sends back what it gets. By UDP it
/// tells which network namespace it is in.
pub(super) fn serve() {
    let any = (Ipv6Addr::UNSPECIFIED, TARGET);
    let (listener, socket) = (TcpListener::bind(any).unwrap(), UdpSocket::bind(any).unwrap());
    thread::spawn(move || {
        for stream in listener.incoming() {
            let stream = stream.unwrap();
            thread::spawn(move || attend(stream));
        }
    });
    thread::spawn(move || {
        let own = fs::read_link("/proc/self/ns/net").unwrap();
        while let Ok((_, from)) = socket.recv_from(&mut [0; 16]) {
            let _ = socket.send_to(own.as_os_str().as_encoded_bytes(), from);
        }
    });
    report("ready");
    let _ = std::io::stdin().read(&mut [0]);
}

fn attend(mut stream: TcpStream) {
    let ip = |addr: SocketAddr| addr.ip().to_canonical();
    let [client, own] = [stream.peer_addr(), stream.local_addr()];
    let line = format!("{} {}", ip(own.unwrap()), ip(client.unwrap()));
    let _ = stream.write_all(line.as_bytes());
    let mut byte = [0];
    while stream.read_exact(&mut byte).is_ok() {
        let _ = stream.write_all(&byte);
    }
}

pub(super) fn connect(to: SocketAddr) -> std::io::Result<(TcpStream, String)> {
    let mut stream = TcpStream::connect_timeout(&to, AT_ONCE * 2)?;
    stream.set_read_timeout(Some(AT_ONCE * 2))?;
    let mut line = [0; 100];
    let length = stream.read(&mut line)?;
    Ok((stream, String::from_utf8_lossy(&line[..length]).into_owned()))
}

/// Connects to such a server so many times, and tells what came of it: `SERVER CLIENT`, `refused`, or what else.
pub(super) fn call(to: &str, count: usize) {
    report("ready");
    let to: SocketAddr = to.parse().unwrap();
    for _ in 0..count {
        let begin = Instant::now();
        let said = connect(to);
        let took = begin.elapsed();
        match said {
            Ok((_, said)) => report(&said),
            Err(error) if error.kind() == ErrorKind::ConnectionRefused && took < AT_ONCE => {
                report("refused");
            }
            Err(error) => report(&format!("after {took:?}: {error}")),
        }
    }
}

/// Tells by whom it is served, and keeps the connection busy until it is told to end; tells what broke it.
pub(super) fn stay(to: &str) {
    let (mut stream, said) = connect(to.parse().unwrap()).unwrap();
    report("ready");
    report(&said);
    let end = told_to_end();
    while !end.load(Ordering::Relaxed) {
        let echo = stream.write_all(b"?").and_then(|()| stream.read_exact(&mut [0]));
        if let Err(error) = echo {
            return report(&error.to_string());
        }
        thread::sleep(REST);
    }
}

/// Asks by UDP, always from one port, until it is told to end; tells each server that answers when it is another one.
pub(super) fn ask(to: &str) {
    let to: SocketAddr = to.parse().unwrap();
    let socket = UdpSocket::bind("0.0.0.0:0").unwrap();
    socket.connect(to).unwrap();
    socket.set_read_timeout(Some(REST)).unwrap();
    report("ready");
    let (end, mut last) = (told_to_end(), String::new());
    while !end.load(Ordering::Relaxed) {
        let mut answer = [0; 100];
        let _ = socket.send(b"?");
        if let Ok(length) = socket.recv(&mut answer) {
            let answer = String::from_utf8_lossy(&answer[..length]).into_owned();
            if answer != last {
                report(&answer);
                last = answer;
            }
            thread::sleep(REST);
        }
    }
}
