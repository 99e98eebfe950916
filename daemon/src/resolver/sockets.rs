//! The resolver's sockets: opened, or taken over from a predecessor.

use std::io;
use std::net::{SocketAddr, TcpListener, UdpSocket};

use socket2::{Socket, Type};

use super::StartError;
use crate::handover::{KeptSocket, Sockets};

/// Connections that may wait to be accepted at one address.
const BACKLOG: i32 = 64;

/// The UDP socket and TCP listener of one address, in whatever network namespace they were opened.
#[derive(Debug)]
pub(super) struct SocketPair {
    pub(super) udp: UdpSocket,
    pub(super) tcp: TcpListener,
    pub(super) kept: Vec<KeptSocket>,
}

impl SocketPair {
    /// Opens sockets on one link or on all. Among matching sockets the kernel prefers the newest, so those of bridges
    /// are opened last.
    pub(super) fn open(address: SocketAddr, link: Option<&str>) -> Result<Self, StartError> {
        let failed = |transport| move |source| StartError::Bind { address, transport, source };
        let udp = socket(address, link, Type::DGRAM).map_err(failed("UDP"))?;
        // With port 0 the system chooses one, which must be the same for both.
        let chosen = udp.local_addr().map_err(failed("UDP"))?.as_socket().unwrap_or(address);
        let tcp = socket(chosen, link, Type::STREAM).map_err(failed("TCP"))?;
        tcp.listen(BACKLOG).map_err(failed("TCP"))?;
        Ok(Self { udp: udp.into(), tcp: tcp.into(), kept: Vec::new() })
    }

    /// Takes the predecessor's pairs whose names start with `prefix`, each with the rest of its name.
    pub(super) fn inherit(sockets: &Sockets, prefix: &str) -> Vec<(String, Self)> {
        let udp = sockets.take_all(&format!("dns udp {prefix}"));
        let tcp = sockets.take_all(&format!("dns tcp {prefix}"));
        let mut pairs = Vec::new();
        for ((name, udp), (_, tcp)) in udp.into_iter().zip(tcp) {
            pairs.push((name, Self { udp: udp.into(), tcp: tcp.into(), kept: Vec::new() }));
        }
        pairs
    }

    /// Registers both sockets for the successor under this name.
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
    // Only now may further sockets of the resolver share the address. Before the bind, an existing socket would have
    // been another program's.
    socket.set_reuse_port(true)?;
    Ok(socket)
}
