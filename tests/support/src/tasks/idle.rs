//! A task: connections that say nothing.

use std::collections::BTreeSet;
use std::io::{ErrorKind, Read};
use std::net::{Ipv4Addr, SocketAddr, TcpStream, ToSocketAddrs};
use std::sync::atomic::Ordering;
use std::thread;
use std::time::Duration;

use socket2::{Domain, Socket, Type};

use super::{report, told_to_end};

/// Connections that are held from each address.
const EACH: usize = 16;

/// Holds as many connections from each of these addresses as the other end lets it, until it is told to end. Reports
/// `all taken` once each address has lost one.
pub(super) fn hold(to: &str, port: u16, from: &str) {
    let to = (to, port).to_socket_addrs().unwrap().next().unwrap();
    let from: Vec<Ipv4Addr> = from.split(',').map(|ip| ip.parse().unwrap()).collect();
    report("ready");
    let told = told_to_end();
    let mut held: Vec<(Ipv4Addr, TcpStream)> = Vec::new();
    let mut with_room: BTreeSet<Ipv4Addr> = from.iter().copied().collect();
    while !told.load(Ordering::Relaxed) {
        held.retain_mut(|(of, stream)| {
            let is_open = is_open(stream);
            if !is_open && with_room.remove(of) && with_room.is_empty() {
                report("all taken");
            }
            is_open
        });
        // Until all places are seen to be taken, one more than there is room for.
        let most = EACH + usize::from(!with_room.is_empty());
        for ip in &from {
            if held.iter().filter(|(of, _)| of == ip).count() < most {
                held.extend(connect(*ip, to).map(|stream| (*ip, stream)));
            }
        }
        // Before somebody else finds the places of those that timed out.
        thread::sleep(Duration::from_millis(10));
    }
}

fn connect(from: Ipv4Addr, to: SocketAddr) -> Option<TcpStream> {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).ok()?;
    socket.bind(&SocketAddr::from((from, 0)).into()).ok()?;
    socket.connect_timeout(&to.into(), Duration::from_secs(1)).ok()?;
    socket.set_nonblocking(true).ok()?;
    Some(socket.into())
}

fn is_open(stream: &mut TcpStream) -> bool {
    match stream.read(&mut [0; 256]) {
        Ok(0) => false,
        Ok(_) => true,
        Err(error) => error.kind() == ErrorKind::WouldBlock,
    }
}
