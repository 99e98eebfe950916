//! Packet sockets: send or receive whole frames on one link, bypassing the kernel's network layers.
#![allow(unsafe_code)]

use std::io;
use std::mem;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};

use nix::libc;
use nix::sys::socket::{MsgFlags, recv};
use socket2::{Domain, SockAddr, SockAddrStorage, SockFilter, Socket, Type};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use crate::sockets::udp::set_option;

/// A packet socket that sends frames out of any link of the network namespace in which it was opened.
#[derive(Debug)]
pub struct PacketSender(Socket);

impl PacketSender {
    /// Opens a socket that sends frames and receives none.
    ///
    /// # Errors
    /// This process may not open packet sockets.
    pub fn new() -> io::Result<Self> {
        // Protocol 0: nothing is received.
        let socket = Socket::new(Domain::PACKET, Type::RAW.cloexec().nonblocking(), None)?;
        Ok(Self(socket))
    }

    /// Sends a frame out of the link with this index. The frame contains the destination MAC.
    ///
    /// # Errors
    /// There is no such link, it is down, or the frame is too long for it.
    pub fn send(&self, index: u32, frame: &[u8]) -> io::Result<()> {
        self.0.send_to(frame, &link_address(index, 0)?)?;
        Ok(())
    }
}

/// A packet socket that receives copies of the frames on a link that pass a filter.
#[derive(Debug)]
pub struct PacketReceiver(AsyncFd<OwnedFd>);

impl PacketReceiver {
    /// Starts capturing the frames of one ethertype that are addressed to the link. Call this on a tokio runtime.
    ///
    /// Broadcast and multicast frames are excluded, so that a flood cannot fill the buffer.
    ///
    /// # Errors
    /// This process may not open packet sockets, or there is no such link.
    pub fn open(index: u32, ethertype: u16) -> io::Result<Self> {
        Self::listen(index, ethertype, &FOR_THIS_LINK)
    }

    /// Starts capturing the headers that identify flows, whatever their destination: for TCP only connection setup and
    /// teardown, so that streams cost nothing, plus all other IP and ARP. Call this on a tokio runtime.
    pub fn flow_headers(index: u32) -> io::Result<Self> {
        Self::listen(index, libc::ETH_P_ALL as u16, &FLOW_HEADERS)
    }

    /// Starts capturing all incoming frames in full, whatever their destination. Call this on a tokio runtime.
    pub fn capture(index: u32) -> io::Result<Self> {
        let receiver = Self::listen(index, libc::ETH_P_ALL as u16, &NOT_OUTGOING)?;
        // The kernel silently caps this at the host's limit.
        socket2::SockRef::from(receiver.0.get_ref()).set_recv_buffer_size(CAPTURE_BUFFER_SIZE)?;
        Ok(receiver)
    }

    /// Starts capturing the link's outgoing frames that are longer than `len` bytes. Call this on a tokio runtime.
    pub fn long_outgoing(index: u32, len: u32) -> io::Result<Self> {
        let filter = [
            LOAD_PACKET_TYPE,
            jump_if_equal(libc::PACKET_OUTGOING as u32, 0, 3),
            instruction(libc::BPF_LD | libc::BPF_W | libc::BPF_LEN, 0),
            SockFilter::new(JUMP_IF_GREATER, 0, 1, len),
            ACCEPT_WHOLE,
            REJECT,
        ];
        let receiver = Self::with_outgoing(index, &filter)?;
        socket2::SockRef::from(receiver.0.get_ref()).set_recv_buffer_size(CAPTURE_BUFFER_SIZE)?;
        Ok(receiver)
    }

    /// Starts capturing the TCP segments from one socket address to another, on all links: the outgoing ones if
    /// `outgoing`, otherwise the incoming ones. Call this on a tokio runtime.
    pub fn segments(from: SocketAddr, to: SocketAddr, outgoing: bool) -> io::Result<Self> {
        Self::with_outgoing(ANY_LINK, &segment_filter(from, to, outgoing))
    }

    fn with_outgoing(index: u32, filter: &[SockFilter]) -> io::Result<Self> {
        let receiver = Self::listen(index, libc::ETH_P_ALL as u16, filter)?;
        let socket = receiver.0.get_ref();
        // A kernel without this option never ignores outgoing frames.
        let _ = set_option(socket.as_fd(), libc::SOL_PACKET, libc::PACKET_IGNORE_OUTGOING, 0);
        Ok(receiver)
    }

    fn listen(index: u32, ethertype: u16, filter: &[SockFilter]) -> io::Result<Self> {
        let PacketSender(socket) = PacketSender::new()?;
        // A small backlog is enough for a slow reader.
        socket.set_recv_buffer_size(RECEIVE_BUFFER_SIZE)?;
        socket.attach_filter(filter)?;
        // Spare the kernel from copying outgoing frames. Failure is harmless, since the filters check the direction
        // too.
        let _ = set_option(socket.as_fd(), libc::SOL_PACKET, libc::PACKET_IGNORE_OUTGOING, 1);
        socket.bind(&link_address(index, ethertype)?)?;
        // SAFETY: an owned descriptor is open, and the same one, until it is dropped.
        let registered = unsafe { AsyncFd::register_with_interest(OwnedFd::from(socket), READABLE_OR_ERROR) };
        Ok(Self(registered?))
    }

    /// Waits for the next frame, truncated to fit the buffer; returns the length read.
    pub async fn next(&self, buf: &mut [u8]) -> io::Result<usize> {
        self.0.async_io(READABLE_OR_ERROR, |socket| Ok(recv(socket.as_raw_fd(), buf, MsgFlags::MSG_DONTWAIT)?)).await
    }
}

/// The events that wake a reader: a frame, or the error that the kernel reports when the link is deleted.
const READABLE_OR_ERROR: Interest = Interest::READABLE.add(Interest::ERROR);

/// Returns the packet socket address of a link. It contains no MAC, since each frame has its own.
fn link_address(index: u32, ethertype: u16) -> io::Result<SockAddr> {
    let index = i32::try_from(index).map_err(|_| io::ErrorKind::InvalidInput)?;
    let mut storage = SockAddrStorage::zeroed();
    // SAFETY: sockaddr_ll is the kind of address that AF_PACKET says it is.
    let link = unsafe { storage.view_as::<libc::sockaddr_ll>() };
    link.sll_family = libc::AF_PACKET as libc::sa_family_t;
    link.sll_ifindex = index;
    link.sll_protocol = ethertype.to_be();
    let len = mem::size_of::<libc::sockaddr_ll>() as libc::socklen_t;
    // SAFETY: that many bytes of the storage were initialised, to zero at least.
    Ok(unsafe { SockAddr::new(storage, len) })
}

/// A filter in classic BPF (linux/filter.h) that accepts packets of the type `PACKET_HOST` in full, and no others.
const FOR_THIS_LINK: [SockFilter; 4] =
    [LOAD_PACKET_TYPE, jump_if_equal(libc::PACKET_HOST as u32, 0, 1), ACCEPT_WHOLE, REJECT];
/// A filter that accepts all but outgoing frames. A frame that the bridge sends out came in by another port.
const NOT_OUTGOING: [SockFilter; 4] =
    [LOAD_PACKET_TYPE, jump_if_equal(libc::PACKET_OUTGOING as u32, 1, 0), ACCEPT_WHOLE, REJECT];
/// A filter that accepts the first 256 bytes of incoming ARP and IP packets, but of TCP only those that open or close a
/// connection.
const FLOW_HEADERS: [SockFilter; 17] = [
    LOAD_PACKET_TYPE,
    // A frame that the bridge sends out came in by another port, where it is seen.
    jump_if_equal(libc::PACKET_OUTGOING as u32, 14, 0),
    instruction(libc::BPF_LD | libc::BPF_H | libc::BPF_ABS, 12),
    jump_if_equal(0x0800, 0, 5),
    // IPv4: the TCP flags follow an IP header of variable length.
    instruction(libc::BPF_LD | libc::BPF_B | libc::BPF_ABS, 14 + 9),
    jump_if_equal(libc::IPPROTO_TCP as u32, 0, 9),
    instruction(libc::BPF_LDX | libc::BPF_B | libc::BPF_MSH, 14),
    instruction(libc::BPF_LD | libc::BPF_B | libc::BPF_IND, 14 + 13),
    SockFilter::new(JUMP_IF_SET, 6, 7, TCP_OPEN_OR_CLOSE),
    jump_if_equal(0x86dd, 0, 4),
    // IPv6, where extension headers are rare.
    instruction(libc::BPF_LD | libc::BPF_B | libc::BPF_ABS, 14 + 6),
    jump_if_equal(libc::IPPROTO_TCP as u32, 0, 3),
    instruction(libc::BPF_LD | libc::BPF_B | libc::BPF_ABS, 14 + 40 + 13),
    SockFilter::new(JUMP_IF_SET, 1, 2, TCP_OPEN_OR_CLOSE),
    // ARP.
    jump_if_equal(0x0806, 0, 1),
    instruction(libc::BPF_RET | libc::BPF_K, 256),
    REJECT,
];
const JUMP_IF_SET: u16 = (libc::BPF_JMP | libc::BPF_JSET | libc::BPF_K) as u16;
const JUMP_IF_GREATER: u16 = (libc::BPF_JMP | libc::BPF_JGT | libc::BPF_K) as u16;
/// The TCP flags that open or close a connection: FIN, SYN and RST.
const TCP_OPEN_OR_CLOSE: u32 = 7;

/// The interface index that stands for all links.
const ANY_LINK: u32 = 0;

/// Builds the filter for [`PacketReceiver::segments`]. Fixed offsets suffice, since a segment that opens a connection
/// has neither IP options nor extension headers.
fn segment_filter(from: SocketAddr, to: SocketAddr, outgoing: bool) -> Vec<SockFilter> {
    let (ethertype, protocol_offset, source_offset) = match from {
        SocketAddr::V4(_) => (0x0800, 14 + 9, 14 + 12),
        SocketAddr::V6(_) => (0x86dd, 14 + 6, 14 + 8),
    };

    // Each field that must match, as its width, offset and value.
    let mut fields = vec![(libc::BPF_H, 12, ethertype), (libc::BPF_B, protocol_offset, libc::IPPROTO_TCP as u32)];
    // In both families the ports follow the addresses.
    let ports = [from.port(), to.port()].map(u16::to_be_bytes).concat();
    let endpoints = [octets(from.ip()), octets(to.ip()), ports].concat();
    for (word, offset) in endpoints.chunks(4).zip((source_offset..).step_by(4)) {
        let value = word.iter().fold(0, |value, byte| (value << 8) | u32::from(*byte));
        fields.push((libc::BPF_W, offset, value));
    }

    let mut filter = vec![
        LOAD_PACKET_TYPE,
        jump_if_equal(libc::PACKET_OUTGOING as u32, outgoing.into(), (!outgoing).into()),
        REJECT,
    ];
    for (width, offset, value) in fields {
        let load = instruction(libc::BPF_LD | width | libc::BPF_ABS, offset);
        filter.extend([load, jump_if_equal(value, 1, 0), REJECT]);
    }
    filter.push(instruction(libc::BPF_RET | libc::BPF_K, 1));
    filter
}

fn octets(ip: IpAddr) -> Vec<u8> {
    match ip {
        IpAddr::V4(ip) => ip.octets().to_vec(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    }
}

/// Returns a BPF instruction that skips `if_equal` instructions if the loaded value is `k`, and `otherwise` if not.
const fn jump_if_equal(k: u32, if_equal: u8, otherwise: u8) -> SockFilter {
    let code = libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K;
    SockFilter::new(code as u16, if_equal, otherwise, k)
}

/// The special offset from which a BPF filter loads a packet's type, such as `PACKET_HOST`.
const PACKET_TYPE: u32 = (libc::SKF_AD_OFF + libc::SKF_AD_PKTTYPE) as u32;
const LOAD_PACKET_TYPE: SockFilter = instruction(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, PACKET_TYPE);
// A filter returns the number of bytes to keep of the packet.
const ACCEPT_WHOLE: SockFilter = instruction(libc::BPF_RET | libc::BPF_K, u32::MAX);
const REJECT: SockFilter = instruction(libc::BPF_RET | libc::BPF_K, 0);

/// Returns a BPF instruction that does not jump.
const fn instruction(code: u32, k: u32) -> SockFilter {
    SockFilter::new(code as u16, 0, 0, k)
}

/// The receive buffer size for capturing whole frames: enough to buffer a fast stream briefly.
const CAPTURE_BUFFER_SIZE: usize = 16 << 20;
/// The usual receive buffer size of a packet socket: enough for a few dozen frames.
const RECEIVE_BUFFER_SIZE: usize = 128 * 1024;

#[cfg(test)]
mod tests {
    use weft_wire::MacAddr;

    use super::*;
    use crate::{Netlink, testing};

    /// Creates the veth pair `a` and `b`, and returns their indices.
    async fn pair(netlink: &Netlink) -> (u32, u32) {
        netlink.add_veth("a", "b").await.unwrap();
        for link in ["a", "b"] {
            // The kernel's own IPv6 packets would come between those of a test.
            netlink.disable_ipv6_address_generation(link).await.unwrap();
            netlink.set_up(link).await.unwrap();
        }
        (netlink.link_index("a").await.unwrap(), netlink.link_index("b").await.unwrap())
    }

    #[test]
    #[ignore = "needs root"]
    fn only_frames_with_the_ethertype_and_the_links_mac_are_received() {
        testing::in_namespace(async |netlink, _| {
            let (a, b) = pair(&netlink).await;
            let receiver = PacketReceiver::open(b, 0x88b5).unwrap();
            let sender = PacketSender::new().unwrap();
            let mut frame = [0xff; 100];
            let own = [2, 0, 0, 0, 0, 7];
            netlink.set_mac("b", MacAddr::from_bytes(own)).await.unwrap();
            for (to, ethertype) in [([0xff; 6], 0x88b5_u16), (own, 0x88b6), (own, 0x88b5)] {
                frame[..6].copy_from_slice(&to);
                frame[12..14].copy_from_slice(&ethertype.to_be_bytes());
                sender.send(a, &frame).unwrap();
            }
            let mut buf = [0; 200];
            let len = receiver.next(&mut buf).await.unwrap();
            assert_eq!(buf[..len], frame);
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn flow_capture_sees_syn_rst_and_udp_but_no_plain_ack() {
        testing::in_namespace(async |netlink, _| {
            let (a, b) = pair(&netlink).await;
            let watcher = PacketReceiver::flow_headers(b).unwrap();
            let sender = PacketSender::new().unwrap();
            const SYN: u8 = 2;
            const RST: u8 = 4;
            const ACK: u8 = 16;
            for (ethertype, header, protocol_at) in [(0x0800_u16, 20, 9), (0x86dd, 40, 6)] {
                // `None` stands for a UDP datagram.
                for flags in [Some(ACK), Some(SYN), Some(ACK), None, Some(RST)] {
                    let mut frame = [0; 300];
                    frame[12..14].copy_from_slice(&ethertype.to_be_bytes());
                    frame[14] = 0x45;
                    frame[14 + protocol_at] = if flags.is_some() { 6 } else { 17 };
                    frame[14 + header + 13] = flags.unwrap_or_default();
                    sender.send(a, &frame).unwrap();
                }
                for flags in [SYN, 0, RST] {
                    let mut buf = [0; 300];
                    // Only the start of the frame is captured.
                    assert_eq!(watcher.next(&mut buf).await.unwrap(), 256);
                    assert_eq!(buf[14 + header + 13], flags, "{ethertype:x}");
                }
            }
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn deleting_the_link_wakes_a_waiting_receiver_with_an_error() {
        testing::in_namespace(async |netlink, _| {
            let (_, b) = pair(&netlink).await;
            let receiver = PacketReceiver::open(b, 0x88b5).unwrap();
            let mut buf = [0; 200];
            let mut next = std::pin::pin!(receiver.next(&mut buf));
            let soon = std::time::Duration::from_millis(50);
            assert!(tokio::time::timeout(soon, &mut next).await.is_err());
            netlink.del_link("b").await.unwrap();
            let timeout = std::time::Duration::from_secs(10);
            let result = tokio::time::timeout(timeout, next).await;
            assert!(result.unwrap().is_err());
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn sending_or_receiving_on_a_missing_link_fails() {
        testing::in_namespace(async |_, _| {
            let sender = PacketSender::new().unwrap();
            assert!(sender.send(4711, &[0; 60]).is_err());
            assert!(sender.send(u32::MAX, &[0; 60]).is_err());
            assert!(PacketReceiver::open(4711, 0x88b5).is_err());
        });
    }
}
