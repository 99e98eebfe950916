//! Tasks: a UDP server that replies with a datagram's destination and source, and a client that keeps one flow going.

use std::io::stdin;
use std::net::{SocketAddr, UdpSocket};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use super::report;

/// The UDP ports on which the mirror server listens.
pub const PORTS: [u16; 2] = [7001, 7002];
const INTERVAL: Duration = Duration::from_millis(50);

pub(super) fn perform(task: &[&str]) {
    match task {
        ["serve", at] => serve(at),
        ["ask", to] => ask(to.parse().unwrap()),
        unknown => panic!("no such task: {unknown:?}"),
    }
}

/// Replies to each datagram with `SERVER_ADDRESS:PORT CLIENT_ADDRESS`.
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

/// Sends requests continuously from one port. For each line of input, reports the last answer, or `-` if none came.
fn ask(to: SocketAddr) {
    let socket = UdpSocket::bind("0.0.0.0:0").unwrap();
    let last_answer = Arc::new(Mutex::new("-".to_owned()));
    socket.set_read_timeout(Some(INTERVAL * 4)).unwrap();
    let shared_last = last_answer.clone();
    thread::spawn(move || {
        loop {
            let mut answer = [0; 100];
            let text = match socket.send_to(b"?", to).and_then(|_| socket.recv(&mut answer)) {
                Ok(length) => String::from_utf8_lossy(&answer[..length]).into_owned(),
                Err(_) => "-".to_owned(),
            };
            *shared_last.lock().unwrap() = text;
            thread::sleep(INTERVAL);
        }
    });
    report("ready");
    stdin().lines().for_each(|_| report(&last_answer.lock().unwrap()));
}
