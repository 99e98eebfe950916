//! Lists listening TCP sockets by sock_diag(7).
//!
//! Reading `/proc/net/tcp` makes the kernel walk the table of the whole machine's connections, which takes some
//! milliseconds even if it is empty. Asked for listeners alone, the kernel leaves that table out.

use std::io;
use std::net::{IpAddr, SocketAddr};

use nix::libc::{AF_INET, AF_INET6, IPPROTO_TCP, NETLINK_SOCK_DIAG};
use rtnetlink::packet_core::{NLM_F_DUMP, NLM_F_REQUEST};
use rtnetlink::sys::Socket;

use super::message::{HEADER_LEN, Message, array};

/// The type of the request.
const SOCK_DIAG_BY_FAMILY: u16 = 20;
/// The bit of `TCP_LISTEN` in a set of states.
const LISTENING: u32 = 1 << 10;
/// The length of the request: the header and `struct inet_diag_req_v2`.
const REQUEST_LEN: usize = HEADER_LEN + 56;

/// Returns the addresses on which TCP sockets of this thread's namespace listen, at most `limit` of each family.
///
/// # Errors
/// The kernel lacks the module `tcp_diag`.
pub(crate) fn tcp_listeners(limit: usize) -> io::Result<Vec<SocketAddr>> {
    Ok([list(AF_INET, limit)?, list(AF_INET6, limit)?].concat())
}

fn list(family: i32, limit: usize) -> io::Result<Vec<SocketAddr>> {
    let socket = Socket::new(NETLINK_SOCK_DIAG)?;
    socket.send(&request(family), 0)?;
    let mut listeners = Vec::new();
    while listeners.len() < limit {
        let (datagram, _) = socket.recv_from_full()?;
        for message in Message::all(&datagram).take(limit - listeners.len()) {
            match message.status() {
                None => listeners.push(local_address(family, message.payload).ok_or(io::ErrorKind::InvalidData)?),
                Some(0) => return Ok(listeners),
                Some(errno) => return Err(io::Error::from_raw_os_error(errno)),
            }
        }
    }
    Ok(listeners)
}

fn request(family: i32) -> Vec<u8> {
    let mut request = Vec::from((REQUEST_LEN as u32).to_ne_bytes());
    request.extend(SOCK_DIAG_BY_FAMILY.to_ne_bytes());
    request.extend((NLM_F_REQUEST | NLM_F_DUMP).to_ne_bytes());
    request.resize(HEADER_LEN, 0);
    request.extend([family as u8, IPPROTO_TCP as u8, 0, 0]);
    request.extend(LISTENING.to_ne_bytes());
    request.resize(REQUEST_LEN, 0);
    request
}

/// Reads `idiag_src` and `idiag_sport` from a `struct inet_diag_msg`.
fn local_address(family: i32, body: &[u8]) -> Option<SocketAddr> {
    let ip = if family == AF_INET { IpAddr::from(array::<4>(body, 8)?) } else { IpAddr::from(array::<16>(body, 8)?) };
    Some(SocketAddr::new(ip.to_canonical(), u16::from_be_bytes(array(body, 4)?)))
}
