//! Tasks: a TCP server that replies with each client's source address, and clients that query it.

use std::io::{Read, Write};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::os::unix::net::UnixStream;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::{Duration, Instant};

use super::{report, stop_flag};

/// Replies to each client with the client's source address, until the task is stopped.
pub(super) fn serve(port: u16) {
    let listener = TcpListener::bind(("::", port)).unwrap();
    let stop = stop_flag();
    report("ready");
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            thread::spawn(move || reply_with_address(client));
        }
    });
    while !stop.load(Ordering::Relaxed) {
        thread::sleep(Duration::from_millis(50));
    }
}

/// Answers each byte from the client with a line that has the client's address.
fn reply_with_address(mut client: TcpStream) {
    let from = client.peer_addr().unwrap().ip().to_canonical();
    while client.read(&mut [0]).is_ok_and(|len| len > 0) {
        if writeln!(client, "{from}").is_err() {
            return;
        }
    }
}

fn query_address(server: &mut TcpStream) -> Option<IpAddr> {
    let mut text = String::new();
    let mut buf = [0; 64];
    server.write_all(b"?").ok()?;
    while !text.ends_with('\n') {
        let len = server.read(&mut buf).ok().filter(|len| *len > 0)?;
        text.push_str(std::str::from_utf8(&buf[..len]).ok()?);
    }
    text.trim().parse().ok()
}

/// Opens one connection after another. For each, reports its start in milliseconds and the source address that the
/// server saw, or `-` if it failed.
pub(super) fn connect_repeatedly(to: &str, port: &str) {
    let to: SocketAddr = format!("{to}:{port}").parse().unwrap();
    let stop = stop_flag();
    report("ready");
    let started = Instant::now();
    while !stop.load(Ordering::Relaxed) {
        let start_ms = started.elapsed().as_millis();
        let timeout = Duration::from_millis(500);
        let address = TcpStream::connect_timeout(&to, timeout).ok().and_then(|mut server| {
            server.set_read_timeout(Some(timeout)).unwrap();
            query_address(&mut server)
        });
        match address {
            Some(address) => report(&format!("{start_ms} {address}")),
            None => report(&format!("{start_ms} -")),
        }
        thread::sleep(Duration::from_millis(100));
    }
}

/// Keeps one connection busy. Reports `broken` as soon as it fails, or `alive` when the task is stopped.
pub(super) fn keep_connection(to: &str, port: &str) {
    let to: SocketAddr = format!("{to}:{port}").parse().unwrap();
    let mut server = TcpStream::connect(to).unwrap();
    let stop = stop_flag();
    report("ready");
    server.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
    while !stop.load(Ordering::Relaxed) {
        if query_address(&mut server).is_none() {
            report("broken");
            return;
        }
        thread::sleep(Duration::from_millis(100));
    }
    report("alive");
}

/// Reports `open` if a Unix socket accepts a connection, and `shut` otherwise.
pub(super) fn unix_call(socket: &str) {
    report("ready");
    report(match UnixStream::connect(socket) {
        Ok(_) => "open",
        Err(_) => "shut",
    });
}
