//! The resolver's sockets: opened, or taken over from a predecessor.

use std::io;
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::os::fd::OwnedFd;

use socket2::{Socket, Type};

use super::StartError;
use crate::handover::{Kept, Sockets};

/// Connections that may wait to be accepted at one address.
const BACKLOG: i32 = 64;

/// What listens at an address, in whatever network namespace it was opened.
#[derive(Debug)]
pub(super) struct Pair {
    pub(super) udp: UdpSocket,
    pub(super) tcp: TcpListener,
    pub(super) kept: Vec<Kept>,
}

impl Pair {
    /// Opens sockets on one link or on all. Among matching sockets the kernel prefers the newest, so those of bridges
    /// are opened last.
    pub(super) fn open(address: SocketAddr, link: Option<&str>) -> Result<Self, StartError> {
        let failed = |transport| move |source| StartError::Bind { address, transport, source };
        let udp = socket(address, link, Type::DGRAM).map_err(failed("UDP"))?;
        // With port 0 the system chooses one, which must be the same for both.
        let chosen = udp.local_addr().map_err(failed("UDP"))?;
        let chosen = chosen.as_socket().unwrap_or(address);
        let tcp = socket(chosen, link, Type::STREAM).map_err(failed("TCP"))?;
        tcp.listen(BACKLOG).map_err(failed("TCP"))?;
        Ok(Self { udp: udp.into(), tcp: tcp.into(), kept: Vec::new() })
    }

    /// The predecessor's pairs whose names begin so, each with the rest of its name.
    pub(super) fn inherit(sockets: &Sockets, prefix: &str) -> Vec<(String, Self)> {
        let pair = |((name, udp), (_, tcp)): ((String, OwnedFd), (String, OwnedFd))| {
            (name, Self { udp: udp.into(), tcp: tcp.into(), kept: Vec::new() })
        };
        let [udp, tcp] = ["udp", "tcp"].map(|transport| sockets.take_all(&format!("dns {transport} {prefix}")));
        udp.into_iter().zip(tcp).map(pair).collect()
    }

    /// Has it passed on under this name.
    pub(super) fn keep(mut self, sockets: &Sockets, name: &str) -> io::Result<Self> {
        self.kept = vec![
            sockets.keep(format!("dns udp {name}"), &self.udp)?,
            sockets.keep(format!("dns tcp {name}"), &self.tcp)?,
        ];
        Ok(self)
    }
}

fn socket(address: SocketAddr, link: Option<&str>, kind: Type) -> io::Result<Socket> {
    let socket = Socket::new(socket2::Domain::for_address(address), kind, None)?;
    if link.is_some() {
        socket.set_reuse_port(true)?;
    }
    if kind == Type::STREAM {
        socket.set_reuse_address(true)?;
    }
    if let Some(link) = link {
        socket.bind_device(Some(link.as_bytes()))?;
    }
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    // From here on more sockets of ours may have the address; before, one that is there would be
    // somebody else's.
    socket.set_reuse_port(true)?;
    Ok(socket)
}
