//! The TCP streams under the control connections: accept, dial, read, write.
//!
//! This module only moves bytes; the router state machine interprets them. Each stream has a reader task, which feeds
//! the daemon's mailbox and waits while it is full, and a writer task with a byte-limited queue. A neighbour that does
//! not read is disconnected instead of filling the memory, and never blocks another.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tracing::debug;
use weft_linux::system::host_lookup::look_up;
use weft_router::{ConnId, Reason};

use super::Event;

/// The timeout of a dial, which covers the lookup of the host name and the TCP connection.
const DIAL_TIMEOUT: Duration = Duration::from_secs(5);
/// Addresses of one host name that are tried at one dial.
const MAX_DIALLED_ADDRESSES: usize = 8;
/// The most bytes that may wait to be written to one neighbour: eight of the longest control messages.
const MAX_QUEUED_BYTES: usize = 8 * weft_wire::control::MAX_CONTROL;
/// The time that a closed stream has to send its queued bytes, such as a refusal or a farewell.
const CLOSE_LINGER: Duration = Duration::from_secs(2);
/// The time that sent bytes may stay unacknowledged before the kernel closes the stream (RFC 5482).
const USER_TIMEOUT: Duration = Duration::from_secs(30);
/// The TCP maximum segment size that every path carries (RFC 9293 §3.7.1). On a path that silently drops longer
/// packets, the control connection, which is needed to probe the path, would stall.
const CONTROL_MSS: u32 = 536;
const READ_BUFFER: usize = 16 * 1024;

/// All open streams of this router.
pub(crate) struct Streams {
    pub(super) inputs: mpsc::Sender<Event>,
    own: OwnAddress,
    open: BTreeMap<ConnId, Stream>,
    dialling: BTreeMap<ConnId, JoinHandle<()>>,
}

struct Stream {
    socket: Arc<TcpStream>,
    writer: mpsc::UnboundedSender<Vec<u8>>,
    queued: Arc<AtomicUsize>,
    reader: JoinHandle<()>,
    writing: JoinHandle<()>,
    /// The stream's local address.
    local: Option<IpAddr>,
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.reader.abort();
    }
}

/// The circumstances of one dial.
#[derive(Debug, Default)]
pub(crate) struct DialOptions {
    /// The addresses at which others reach this host.
    pub(crate) advertised: Vec<SocketAddr>,
    /// The addresses of this host from which no connection may leave.
    pub(crate) barred: Vec<IpAddr>,
    /// True to lift [`CONTROL_MSS`], which the dialling side sets for both directions.
    pub(crate) has_full_segments: bool,
}

/// The error for a neighbour that does not read what it is sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the peer is not reading: {MAX_QUEUED_BYTES} bytes are waiting to be sent")]
pub(crate) struct QueueFull;

impl Streams {
    /// Creates the streams of a router that listens at `port`, on all addresses unless `--host` named one.
    pub(crate) fn new(inputs: mpsc::Sender<Event>, host: Option<IpAddr>, port: u16) -> Self {
        let host = host.filter(|host| !host.is_unspecified());
        Self { inputs, own: OwnAddress { host, port }, open: BTreeMap::new(), dialling: BTreeMap::new() }
    }

    /// Resolves `host` afresh and connects to it; the outcome arrives as [`Event::Dialed`].
    pub(crate) fn dial(&mut self, conn: ConnId, host: String, port: u16, options: DialOptions) {
        self.dialling.retain(|_, task| !task.is_finished());
        let inputs = self.inputs.clone();
        let own = self.own;
        let task = tokio::spawn(async move {
            let outcome = timeout(DIAL_TIMEOUT, connect(&host, port, own, &options))
                .await
                .unwrap_or(Err(Reason::DialTimeout { host, port, waited: DIAL_TIMEOUT }));
            let _ = inputs.send(Event::Dialed { conn, outcome }).await;
        });
        self.dialling.insert(conn, task);
    }

    /// Takes over a connected stream: its bytes arrive as [`Event::Bytes`], its end as [`Event::Closed`].
    pub(crate) fn open(&mut self, conn: ConnId, stream: TcpStream) {
        let _ = stream.set_nodelay(true);
        // Without it a writing task would wait for ever on a neighbour that went away silently.
        let _ = socket2::SockRef::from(&stream).set_tcp_user_timeout(Some(USER_TIMEOUT));
        let local = stream.local_addr().ok().map(|local| local.ip().to_canonical());
        let socket = Arc::new(stream);
        let (writer, queue) = mpsc::unbounded_channel();
        let queued = Arc::new(AtomicUsize::new(0));
        let reader = tokio::spawn(read_all(conn, socket.clone(), self.inputs.clone()));
        let writing = tokio::spawn(write_all(socket.clone(), queue, queued.clone()));
        self.open.insert(conn, Stream { socket, writer, queued, reader, writing, local });
    }

    /// Queues bytes for a stream; for one that has ended they are dropped.
    ///
    /// # Errors
    /// [`QueueFull`]: the caller closes the connection.
    pub(crate) fn send(&mut self, conn: ConnId, bytes: Vec<u8>) -> Result<(), QueueFull> {
        let Some(stream) = self.open.get(&conn) else {
            return Ok(());
        };
        let len = bytes.len();
        if stream.queued.fetch_add(len, Ordering::Relaxed) + len > MAX_QUEUED_BYTES {
            return Err(QueueFull);
        }
        let _ = stream.writer.send(bytes);
        Ok(())
    }

    /// Returns whether all queued bytes of all streams have been written to the kernel.
    pub(crate) fn are_flushed(&self) -> bool {
        self.open.keys().all(|conn| self.flushed(*conn).is_some())
    }

    /// Returns a stream's socket, if all its queued bytes have been written. Bytes already read from it are in the
    /// mailbox.
    pub(crate) fn flushed(&self, conn: ConnId) -> Option<BorrowedFd<'_>> {
        let stream = self.open.get(&conn)?;
        if stream.queued.load(Ordering::Relaxed) > 0 {
            return None;
        }
        Some(stream.socket.as_fd())
    }

    /// Returns the streams that are unusable because of their local address, each with the reason: this host no longer
    /// has the address, or it `is_barred`.
    pub(crate) fn unusable(&self, is_barred: impl Fn(IpAddr) -> bool) -> Vec<(ConnId, String)> {
        let mut known = BTreeMap::new();
        let mut unusable = Vec::new();
        for (conn, ip) in self.open.iter().filter_map(|(conn, stream)| Some((*conn, stream.local?))) {
            if is_barred(ip) {
                unusable.push((conn, from_barred(ip)));
            } else if !*known.entry(ip).or_insert_with(|| is_local_address(ip)) {
                unusable.push((conn, format!("this host does not have the address {ip} any more")));
            }
        }
        unusable
    }

    /// Removes a stream and returns its socket, still open. Queued bytes are not sent.
    pub(crate) fn detach(&mut self, conn: ConnId) -> io::Result<std::net::TcpStream> {
        let stream = self.open.remove(&conn).ok_or(io::ErrorKind::NotConnected)?;
        stream.writing.abort();
        Ok(stream.socket.as_fd().try_clone_to_owned()?.into())
    }

    /// Closes a stream or cancels a dial. Queued bytes are still sent, for a short while.
    pub(crate) fn close(&mut self, conn: ConnId) {
        self.open.remove(&conn);
        if let Some(task) = self.dialling.remove(&conn) {
            task.abort();
        }
    }
}

/// Returns the reason for refusing a connection whose local address is barred.
fn from_barred(local: IpAddr) -> String {
    format!(
        "the route to it leads into weft's own bridge or a link of --exclude-underlay, from {local}: remove that route, which `ip route` shows"
    )
}

/// Returns whether this host has an address.
fn is_local_address(ip: IpAddr) -> bool {
    let bound = std::net::UdpSocket::bind((ip, 0));
    bound.map_or_else(|e| e.kind() != io::ErrorKind::AddrNotAvailable, |_| true)
}

/// Returns the error for a port that cannot be bound, with advice.
pub(crate) fn not_listening(protocol: &str, on: SocketAddr, error: io::Error) -> anyhow::Error {
    let why = if error.kind() == io::ErrorKind::AddrNotAvailable {
        format!("{} is not an address of this host: give --host one that `ip address` shows, or leave it out", on.ip())
    } else {
        format!(
            "cannot listen on {protocol} port {}: is another router (or Weave Net) running? Choose another --port on all peers if so",
            on.port()
        )
    };
    anyhow::Error::from(error).context(why)
}

/// Returns the address that the router listens at: `host` if given, else every address of either family.
pub(crate) fn listen_address(host: Option<IpAddr>, port: u16) -> SocketAddr {
    let any = if has_ipv6() { IpAddr::V6(Ipv6Addr::UNSPECIFIED) } else { IpAddr::V4(Ipv4Addr::UNSPECIFIED) };
    SocketAddr::new(host.unwrap_or(any), port)
}

/// Returns whether the kernel supports IPv6.
fn has_ipv6() -> bool {
    std::net::UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)).is_ok()
}

/// Creates a TCP socket of this address's family.
fn socket_for(addr: SocketAddr) -> io::Result<TcpSocket> {
    if addr.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }
}

/// Binds the control port. `shares_port` is true if a predecessor's socket has the port at another address.
pub(crate) fn listen(addr: SocketAddr, shares_port: bool) -> io::Result<std::net::TcpListener> {
    let socket = socket_for(addr)?;
    if addr.ip() == IpAddr::V6(Ipv6Addr::UNSPECIFIED) {
        socket2::SockRef::from(&socket).set_only_v6(false)?;
    }
    socket.set_reuseaddr(true)?;
    socket.set_reuseport(shares_port)?;
    socket.bind(addr)?;
    socket.listen(128)?.into_std()
}

/// Hands every accepted stream to the daemon.
pub(crate) async fn accept_all(listener: TcpListener, inputs: mpsc::Sender<Event>) {
    loop {
        match listener.accept().await {
            Ok((stream, remote)) => {
                let remote = weft_linux::sockets::udp::canonical(remote);
                if inputs.send(Event::Accepted { stream, remote }).await.is_err() {
                    return;
                }
            }
            Err(error) => {
                // Out of file descriptors, or the client left before we accepted: an immediate retry helps with
                // neither.
                debug!(%error, "accept failed");
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    }
}

/// The address and port that this router listens at.
#[derive(Debug, Clone, Copy)]
struct OwnAddress {
    /// The only listening address, or `None` for all addresses.
    host: Option<IpAddr>,
    port: u16,
}

impl OwnAddress {
    /// Returns the address to dial for one that `name` resolves to. An address that leads to this host by a path it
    /// cannot use is replaced with the local one, so that the router detects the self-connection.
    fn dial_address(self, name: &str, address: SocketAddr, advertised: &[SocketAddr]) -> SocketAddr {
        // Debian has the host's own name at 127.0.1.1, where one with `--host` does not listen.
        let is_by_name = name.parse::<IpAddr>().is_err() && address.port() == self.port;
        let is_not_listening = address.ip().is_loopback() && self.host.is_some_and(|ip| !ip.is_loopback());
        // Few NATs support hairpinning.
        if (is_by_name && is_not_listening) || advertised.contains(&weft_linux::sockets::udp::canonical(address)) {
            return SocketAddr::new(self.host.unwrap_or(Ipv4Addr::LOCALHOST.into()), self.port);
        }
        address
    }
}

async fn connect(
    host: &str,
    port: u16,
    own: OwnAddress,
    options: &DialOptions,
) -> Result<(TcpStream, SocketAddr), Reason> {
    let mut addresses = look_up(host, port)
        .await
        .map_err(|error| Reason::Unresolved { host: host.to_owned(), error: error.to_string() })?;
    addresses.truncate(MAX_DIALLED_ADDRESSES);
    let mut why = Reason::NoAddress(host.to_owned());
    // A dead address must leave time for the others.
    let time_per_address = DIAL_TIMEOUT / u32::try_from(addresses.len()).unwrap_or(1).max(1);
    for address in addresses {
        let address = own.dial_address(host, address, &options.advertised);
        if let Some(local) = barred_source(address, &options.barred) {
            why = Reason::ConnectFailed(address, from_barred(local));
            continue;
        }
        match timeout(time_per_address, connect_one(address, own.host, options.has_full_segments)).await {
            Ok(Ok(stream)) => return Ok((stream, weft_linux::sockets::udp::canonical(address))),
            Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => {
                why = Reason::PortClosed(address, error.to_string())
            }
            Ok(Err(error)) => why = Reason::ConnectFailed(address, error.to_string()),
            Err(_) => why = Reason::NoAnswer(address, time_per_address),
        }
    }
    Err(why)
}

/// Returns the source address that this host's routes choose for a destination, if it is `barred`. Nothing is sent.
pub(super) fn barred_source(destination: SocketAddr, barred: &[IpAddr]) -> Option<IpAddr> {
    if barred.is_empty() {
        return None;
    }
    let socket = socket2::Socket::new(socket2::Domain::for_address(destination), socket2::Type::DGRAM, None).ok()?;
    socket.connect(&destination.into()).ok()?;
    let local = socket.local_addr().ok()?.as_socket()?.ip().to_canonical();
    (local != destination.ip() && barred.contains(&local)).then_some(local)
}

/// Connects to one address, from `source` if that is of its family.
pub(crate) async fn connect_one(
    address: SocketAddr,
    source: Option<IpAddr>,
    has_full_segments: bool,
) -> io::Result<TcpStream> {
    let socket = socket_for(address)?;
    if !has_full_segments {
        socket2::SockRef::from(&socket).set_tcp_mss(CONTROL_MSS)?;
    }
    if let Some(source) = source.filter(|s| s.is_ipv4() == address.is_ipv4()) {
        socket.bind(SocketAddr::new(source, 0))?;
    }
    socket.connect(address).await
}

async fn read_all(conn: ConnId, stream: Arc<TcpStream>, inputs: mpsc::Sender<Event>) {
    let mut buffer = vec![0; READ_BUFFER];
    let why = loop {
        if let Err(error) = stream.readable().await {
            break error.to_string();
        }
        // Reserve space in the mailbox first: bytes that waited here would be lost in a handover.
        let Ok(permit) = inputs.reserve().await else {
            return;
        };
        match stream.try_read(&mut buffer) {
            Ok(0) => break "the other side closed the connection".to_owned(),
            Ok(n) => {
                let bytes = buffer.get(..n).unwrap_or_default().to_vec();
                permit.send(Event::Bytes { conn, bytes });
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => break error.to_string(),
        }
    };
    let _ = inputs.send(Event::Closed { conn, why }).await;
}

async fn write_all(stream: Arc<TcpStream>, mut queue: mpsc::UnboundedReceiver<Vec<u8>>, queued: Arc<AtomicUsize>) {
    while let Some(bytes) = queue.recv().await {
        let written = if queue.is_closed() {
            timeout(CLOSE_LINGER, write(&stream, &bytes)).await.unwrap_or(Err(io::ErrorKind::TimedOut.into()))
        } else {
            write(&stream, &bytes).await
        };
        queued.fetch_sub(bytes.len(), Ordering::Relaxed);
        if written.is_err() {
            // The reading task sees the same error and reports it to the daemon.
            return;
        }
    }
    let _ = socket2::SockRef::from(&*stream).shutdown(std::net::Shutdown::Write);
}

async fn write(stream: &TcpStream, mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        stream.writable().await?;
        match stream.try_write(bytes) {
            Ok(len) => bytes = bytes.get(len..).unwrap_or_default(),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(text: &str) -> SocketAddr {
        text.parse().unwrap()
    }

    #[test]
    fn an_unusable_address_of_this_host_is_replaced_with_the_listening_one() {
        let all = OwnAddress { host: None, port: 6783 };
        let bound = OwnAddress { host: Some("10.0.0.1".parse().unwrap()), ..all };
        let loopback = OwnAddress { host: Some("127.0.0.1".parse().unwrap()), ..all };
        let advertised = [at("203.0.113.5:7000")];
        for (own, name, address, dialled) in [
            (bound, "host1", "127.0.1.1:6783", "10.0.0.1:6783"),
            (bound, "host1", "[::1]:6783", "10.0.0.1:6783"),
            // Something else, such as the end of a tunnel.
            (bound, "host1", "127.0.1.1:6800", "127.0.1.1:6800"),
            (bound, "127.0.0.1", "127.0.0.1:6783", "127.0.0.1:6783"),
            (all, "host1", "127.0.1.1:6783", "127.0.1.1:6783"),
            (loopback, "host1", "127.0.1.1:6783", "127.0.1.1:6783"),
            (bound, "host2", "10.0.0.2:6783", "10.0.0.2:6783"),
            (bound, "203.0.113.5", "203.0.113.5:7000", "10.0.0.1:6783"),
            (all, "host1.example.com", "203.0.113.5:7000", "127.0.0.1:6783"),
            (all, "203.0.113.5", "203.0.113.5:6783", "203.0.113.5:6783"),
        ] {
            let actual = own.dial_address(name, at(address), &advertised);
            assert_eq!(actual, at(dialled), "{own:?} {name} {address}");
        }
    }
}
