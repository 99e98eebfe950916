//! Tasks: a server that tells callers which address they have, and callers that ask it.

use std::io::{Read, Write};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::os::unix::net::UnixStream;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::{Duration, Instant};

use super::{report, told_to_end};

/// Says to each caller which address it has.
pub(super) fn serve(port: u16) {
    let listener = TcpListener::bind(("::", port)).unwrap();
    let end = told_to_end();
    report("ready");
    thread::spawn(move || {
        for caller in listener.incoming().flatten() {
            thread::spawn(move || tell(caller));
        }
    });
    while !end.load(Ordering::Relaxed) {
        thread::sleep(Duration::from_millis(50));
    }
}

/// Each byte of the caller's is answered by a line with its address.
fn tell(mut caller: TcpStream) {
    let from = caller.peer_addr().unwrap().ip().to_canonical();
    while caller.read(&mut [0]).is_ok_and(|len| len > 0) {
        if writeln!(caller, "{from}").is_err() {
            return;
        }
    }
}

fn ask(server: &mut TcpStream) -> Option<IpAddr> {
    let (mut text, mut buf) = (String::new(), [0; 64]);
    server.write_all(b"?").ok()?;
    while !text.ends_with('\n') {
        let len = server.read(&mut buf).ok().filter(|len| *len > 0)?;
        text.push_str(std::str::from_utf8(&buf[..len]).ok()?);
    }
    text.trim().parse().ok()
}

/// Opens one connection after another, and reports of each when it began in milliseconds, and the address it had.
pub(super) fn knock(to: &str, port: &str) {
    let to: SocketAddr = format!("{to}:{port}").parse().unwrap();
    let end = told_to_end();
    report("ready");
    let begin = Instant::now();
    while !end.load(Ordering::Relaxed) {
        let began = begin.elapsed().as_millis();
        let timeout = Duration::from_millis(500);
        let server = TcpStream::connect_timeout(&to, timeout);
        let address = server.ok().and_then(|mut server| {
            server.set_read_timeout(Some(timeout)).unwrap();
            ask(&mut server)
        });
        let address = address.map_or_else(|| "-".to_owned(), |addr| addr.to_string());
        report(&format!("{began} {address}"));
        thread::sleep(Duration::from_millis(100));
    }
}

/// Keeps one connection, and reports for how many questions it lived.
pub(super) fn stay(to: &str, port: &str) {
    let to: SocketAddr = format!("{to}:{port}").parse().unwrap();
    let mut server = TcpStream::connect(to).unwrap();
    let end = told_to_end();
    report("ready");
    server.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
    while !end.load(Ordering::Relaxed) {
        if ask(&mut server).is_none() {
            report("broken");
            return;
        }
        thread::sleep(Duration::from_millis(100));
    }
    report("alive");
}

/// Reports whether somebody listens at a path.
pub(super) fn unix_call(socket: &str) {
    report("ready");
    report(match UnixStream::connect(socket) {
        Ok(_) => "open",
        Err(_) => "shut",
    });
}
