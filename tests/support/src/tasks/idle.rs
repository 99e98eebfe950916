//! A task that holds idle TCP connections open, to use up a server's connection limit.

use std::collections::BTreeSet;
use std::io::{ErrorKind, Read};
use std::net::{Ipv4Addr, SocketAddr, TcpStream, ToSocketAddrs};
use std::sync::atomic::Ordering;
use std::thread;
use std::time::Duration;

use socket2::{Domain, Socket, Type};

use super::{report, stop_flag};

/// The number of connections that are held from each source address.
const CONNECTIONS_PER_ADDRESS: usize = 16;

/// Holds as many connections from each of these addresses as the server allows, until the task is stopped. Reports `all
/// taken` once the server has closed a connection of each address.
pub(super) fn hold(to: &str, port: u16, from: &str) {
    let to = (to, port).to_socket_addrs().unwrap().next().unwrap();
    let from: Vec<Ipv4Addr> = from.split(',').map(|ip| ip.parse().unwrap()).collect();
    report("ready");
    let stop = stop_flag();
    let mut held: Vec<(Ipv4Addr, TcpStream)> = Vec::new();
    let mut below_limit: BTreeSet<Ipv4Addr> = from.iter().copied().collect();
    while !stop.load(Ordering::Relaxed) {
        held.retain_mut(|(source, stream)| {
            let is_open = is_open(stream);
            if !is_open && below_limit.remove(source) && below_limit.is_empty() {
                report("all taken");
            }
            is_open
        });
        // One connection too many is tried until every address has hit the server's limit.
        let wanted = CONNECTIONS_PER_ADDRESS + usize::from(!below_limit.is_empty());
        for ip in &from {
            if held.iter().filter(|(source, _)| source == ip).count() < wanted {
                held.extend(connect(*ip, to).map(|stream| (*ip, stream)));
            }
        }
        // The pause is short, so that no other client gets the slots of connections that timed out.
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
