//! Helper tasks: a UDP server that tells where a datagram arrived and from whom, and a client that keeps one flow going.

use std::io::stdin;
use std::net::{SocketAddr, UdpSocket};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use super::report;

/// The ports of the server.
pub const PORTS: [u16; 2] = [7001, 7002];
const INTERVAL: Duration = Duration::from_millis(50);

pub(super) fn perform(task: &[&str]) {
    match task {
        ["serve", at] => serve(at),
        ["ask", to] => ask(to.parse().unwrap()),
        unknown => panic!("no such task: {unknown:?}"),
    }
}

/// Answers `ADDRESS:PORT CLIENT`.
fn serve(at: &str) {
    for port in PORTS {
        let socket = UdpSocket::bind((at, port)).unwrap();
        thread::spawn(move || {
            while let Ok((_, from)) = socket.recv_from(&mut [0]) {
                let answer = format!("{} {}", socket.local_addr().unwrap(), from.ip());
                let _ = socket.send_to(answer.as_bytes(), from);
            }
        });
    }
    report("ready");
    stdin().lines().for_each(drop);
}

/// Asks from one port all the time. For each line that it reads it reports the last answer, or `-` if none came.
fn ask(to: SocketAddr) {
    let (socket, last) = (UdpSocket::bind("0.0.0.0:0").unwrap(), Arc::new(Mutex::new("-".to_owned())));
    socket.set_read_timeout(Some(INTERVAL * 4)).unwrap();
    let heard = last.clone();
    thread::spawn(move || {
        loop {
            let mut answer = [0; 100];
            let length = socket.send_to(b"?", to).and_then(|_| socket.recv(&mut answer));
            *heard.lock().unwrap() =
                length.map_or("-".into(), |length| String::from_utf8_lossy(&answer[..length])).into_owned();
            thread::sleep(INTERVAL);
        }
    });
    report("ready");
    stdin().lines().for_each(|_| report(&last.lock().unwrap()));
}
