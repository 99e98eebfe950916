//! Tasks for the tests of services: a backend that identifies itself, and clients that query it.

use std::fs;
use std::io::{ErrorKind, Read, Write};
use std::net::{Ipv6Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::sync::atomic::Ordering;
use std::thread;
use std::time::{Duration, Instant};

use super::{report, stop_flag};

/// The port on which backends listen, with TCP and with UDP.
const BACKEND_PORT: u16 = 8080;
/// The time within which a refusal counts as immediate. It is far longer than an answer takes, and shorter than the
/// second after which an unanswered SYN is repeated.
const REFUSAL_TIMEOUT: Duration = Duration::from_millis(900);
/// The pause between two packets of a client.
const SEND_INTERVAL: Duration = Duration::from_millis(50);

/// Runs a backend until the task is stopped. By TCP it greets each client with `SERVER_ADDRESS CLIENT_ADDRESS`, and
/// then echoes. By UDP it replies with the id of its network namespace.
pub(super) fn serve() {
    let any = (Ipv6Addr::UNSPECIFIED, BACKEND_PORT);
    let listener = TcpListener::bind(any).unwrap();
    let socket = UdpSocket::bind(any).unwrap();
    thread::spawn(move || {
        for stream in listener.incoming() {
            let stream = stream.unwrap();
            thread::spawn(move || serve_client(stream));
        }
    });
    thread::spawn(move || {
        let own_namespace = fs::read_link("/proc/self/ns/net").unwrap();
        while let Ok((_, from)) = socket.recv_from(&mut [0; 16]) {
            let _ = socket.send_to(own_namespace.as_os_str().as_encoded_bytes(), from);
        }
    });
    report("ready");
    let _ = std::io::stdin().read(&mut [0]);
}

fn serve_client(mut stream: TcpStream) {
    let server = stream.local_addr().unwrap().ip().to_canonical();
    let client = stream.peer_addr().unwrap().ip().to_canonical();
    let line = format!("{server} {client}");
    let _ = stream.write_all(line.as_bytes());
    let mut byte = [0];
    while stream.read_exact(&mut byte).is_ok() {
        let _ = stream.write_all(&byte);
    }
}

/// Connects to a backend, and returns the connection and the backend's greeting.
pub(super) fn connect(to: SocketAddr) -> std::io::Result<(TcpStream, String)> {
    let mut stream = TcpStream::connect_timeout(&to, REFUSAL_TIMEOUT * 2)?;
    stream.set_read_timeout(Some(REFUSAL_TIMEOUT * 2))?;
    let mut line = [0; 100];
    let length = stream.read(&mut line)?;
    Ok((stream, String::from_utf8_lossy(&line[..length]).into_owned()))
}

/// Connects to a backend `count` times, and reports each result: the greeting, `refused`, or another error.
pub(super) fn call(to: &str, count: usize) {
    report("ready");
    let to: SocketAddr = to.parse().unwrap();
    for _ in 0..count {
        let started = Instant::now();
        let result = connect(to);
        let took = started.elapsed();
        match result {
            Ok((_, greeting)) => report(&greeting),
            Err(error) if error.kind() == ErrorKind::ConnectionRefused && took < REFUSAL_TIMEOUT => {
                report("refused");
            }
            Err(error) => report(&format!("after {took:?}: {error}")),
        }
    }
}

/// Reports a backend's greeting, and keeps the connection busy until the task is stopped. Reports the error if it
/// breaks.
pub(super) fn keep_connection(to: &str) {
    let (mut stream, greeting) = connect(to.parse().unwrap()).unwrap();
    report("ready");
    report(&greeting);
    let stop = stop_flag();
    while !stop.load(Ordering::Relaxed) {
        let echo = stream.write_all(b"?").and_then(|()| stream.read_exact(&mut [0]));
        if let Err(error) = echo {
            report(&error.to_string());
            return;
        }
        thread::sleep(SEND_INTERVAL);
    }
}

/// Sends UDP requests from one port until the task is stopped, and reports the answering backend whenever it changes.
pub(super) fn ask(to: &str) {
    let to: SocketAddr = to.parse().unwrap();
    let socket = UdpSocket::bind("0.0.0.0:0").unwrap();
    socket.connect(to).unwrap();
    socket.set_read_timeout(Some(SEND_INTERVAL)).unwrap();
    report("ready");
    let stop = stop_flag();
    let mut last = String::new();
    while !stop.load(Ordering::Relaxed) {
        let mut answer = [0; 100];
        let _ = socket.send(b"?");
        if let Ok(length) = socket.recv(&mut answer) {
            let answer = String::from_utf8_lossy(&answer[..length]).into_owned();
            if answer != last {
                report(&answer);
                last = answer;
            }
            thread::sleep(SEND_INTERVAL);
        }
    }
}
