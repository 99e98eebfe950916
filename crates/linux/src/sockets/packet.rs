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

/// Sends frames out of links of the network namespace it was made in.
#[derive(Debug)]
pub struct PacketSender(Socket);

impl PacketSender {
    /// A socket that sends frames and receives none.
    ///
    /// # Errors
    /// If packet sockets are not allowed here.
    pub fn new() -> io::Result<Self> {
        // Protocol 0: nothing is received.
        let socket = Socket::new(Domain::PACKET, Type::RAW.cloexec().nonblocking(), None)?;
        Ok(Self(socket))
    }

    /// Sends a frame out of a link. The receiver's MAC is in the frame.
    ///
    /// # Errors
    /// If there is no such link, it is down, or the frame is too long for it.
    pub fn send(&self, index: u32, frame: &[u8]) -> io::Result<()> {
        self.0.send_to(frame, &link_address(index, 0)?)?;
        Ok(())
    }
}

/// Takes copies of frames that come up through one link.
#[derive(Debug)]
pub struct PacketReceiver(AsyncFd<OwnedFd>);

impl PacketReceiver {
    /// Begins to take frames of one ethertype that are addressed to the link. To be called on a tokio runtime.
    ///
    /// Broadcast and multicast frames are excluded, so that a flood cannot fill the buffer.
    ///
    /// # Errors
    /// If packet sockets are not allowed here, or there is no such link.
    pub fn open(index: u32, ethertype: u16) -> io::Result<Self> {
        Self::listen(index, ethertype, &FOR_THIS_LINK)
    }

    /// Starts capturing the headers that identify flows, whatever their destination: for TCP only connection setup and
    /// teardown, so that streams cost nothing, plus all other IP and ARP. Call this on a tokio runtime.
    pub fn watch(index: u32) -> io::Result<Self> {
        Self::listen(index, libc::ETH_P_ALL as u16, &WHO_TALKS)
    }

    /// Begins to take all frames whole, whoever they are for. To be called on a tokio runtime.
    pub fn capture(index: u32) -> io::Result<Self> {
        let receiver = Self::listen(index, libc::ETH_P_ALL as u16, &NOT_OUTGOING)?;
        // The kernel silently caps this at the host's limit.
        socket2::SockRef::from(receiver.0.get_ref()).set_recv_buffer_size(CAPTURE_BUFFER)?;
        Ok(receiver)
    }

    /// Begins to take the frames of more than `len` bytes that go out by the link. To be called on a tokio runtime.
    pub fn long_outgoing(index: u32, len: u32) -> io::Result<Self> {
        let filter = [
            instruction(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, PACKET_TYPE),
            either(libc::PACKET_OUTGOING as u32, 0, 3),
            instruction(libc::BPF_LD | libc::BPF_W | libc::BPF_LEN, 0),
            SockFilter::new(JUMP_IF_GREATER, 0, 1, len),
            instruction(libc::BPF_RET | libc::BPF_K, u32::MAX),
            instruction(libc::BPF_RET | libc::BPF_K, 0),
        ];
        let receiver = Self::with_outgoing(index, &filter)?;
        socket2::SockRef::from(receiver.0.get_ref()).set_recv_buffer_size(CAPTURE_BUFFER)?;
        Ok(receiver)
    }

    /// Begins to take the TCP segments between two sockets that come in by any link, or else those that go out. To be
    /// called on a tokio runtime.
    pub fn segments(from: SocketAddr, to: SocketAddr, outgoing: bool) -> io::Result<Self> {
        Self::with_outgoing(ANY_LINK, &segment_filter(from, to, outgoing))
    }

    fn with_outgoing(index: u32, filter: &[SockFilter]) -> io::Result<Self> {
        let receiver = Self::listen(index, libc::ETH_P_ALL as u16, filter)?;
        let socket = receiver.0.get_ref();
        // A kernel without this option never ignores them.
        let _ = set_option(socket.as_fd(), libc::SOL_PACKET, libc::PACKET_IGNORE_OUTGOING, 0);
        Ok(receiver)
    }

    fn listen(index: u32, ethertype: u16, filter: &[SockFilter]) -> io::Result<Self> {
        let PacketSender(socket) = PacketSender::new()?;
        // A small backlog is enough for a slow reader.
        socket.set_recv_buffer_size(RECEIVE_BUFFER)?;
        socket.attach_filter(filter)?;
        // So that the kernel makes no copies of what goes out by the link; the filters leave it out anyway.
        let _ = set_option(socket.as_fd(), libc::SOL_PACKET, libc::PACKET_IGNORE_OUTGOING, 1);
        socket.bind(&link_address(index, ethertype)?)?;
        // SAFETY: an owned descriptor is open, and the same one, until it is dropped.
        let registered = unsafe { AsyncFd::register_with_interest(OwnedFd::from(socket), COMES) };
        Ok(Self(registered?))
    }

    /// Waits for the next frame, truncated to fit the buffer; returns the length read.
    pub async fn next(&self, buf: &mut [u8]) -> io::Result<usize> {
        let take = |socket: &OwnedFd| Ok(recv(socket.as_raw_fd(), buf, MsgFlags::MSG_DONTWAIT)?);
        self.0.async_io(COMES, take).await
    }
}

/// Frames, and the error when the link goes, which is no frame.
const COMES: Interest = Interest::READABLE.add(Interest::ERROR);

/// The address of a link for a packet socket. The receiver's MAC is in the frame.
pub(crate) fn link_address(index: u32, ethertype: u16) -> io::Result<SockAddr> {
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

/// Takes packets of the type `PACKET_HOST` whole, and no others. In classic BPF (linux/filter.h): load, compare, return.
const FOR_THIS_LINK: [SockFilter; 4] = [
    instruction(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, PACKET_TYPE),
    either(libc::PACKET_HOST as u32, 0, 1),
    instruction(libc::BPF_RET | libc::BPF_K, u32::MAX),
    instruction(libc::BPF_RET | libc::BPF_K, 0),
];
/// Takes all but what the bridge sends out, which came in by another port.
const NOT_OUTGOING: [SockFilter; 4] = [
    instruction(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, PACKET_TYPE),
    either(libc::PACKET_OUTGOING as u32, 1, 0),
    instruction(libc::BPF_RET | libc::BPF_K, u32::MAX),
    instruction(libc::BPF_RET | libc::BPF_K, 0),
];
/// See [`PacketReceiver::watch`].
const WHO_TALKS: [SockFilter; 17] = [
    instruction(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, PACKET_TYPE),
    // What the bridge sends out came in by another port, where it is seen.
    either(libc::PACKET_OUTGOING as u32, 14, 0),
    instruction(libc::BPF_LD | libc::BPF_H | libc::BPF_ABS, 12),
    either(0x0800, 0, 5),
    // IPv4: the flags of TCP are behind a header of some length.
    instruction(libc::BPF_LD | libc::BPF_B | libc::BPF_ABS, 14 + 9),
    either(libc::IPPROTO_TCP as u32, 0, 9),
    instruction(libc::BPF_LDX | libc::BPF_B | libc::BPF_MSH, 14),
    instruction(libc::BPF_LD | libc::BPF_B | libc::BPF_IND, 14 + 13),
    SockFilter::new(JUMP_IF_SET, 6, 7, BEGINS_OR_ENDS),
    either(0x86dd, 0, 4),
    // IPv6, where extension headers are rare.
    instruction(libc::BPF_LD | libc::BPF_B | libc::BPF_ABS, 14 + 6),
    either(libc::IPPROTO_TCP as u32, 0, 3),
    instruction(libc::BPF_LD | libc::BPF_B | libc::BPF_ABS, 14 + 40 + 13),
    SockFilter::new(JUMP_IF_SET, 1, 2, BEGINS_OR_ENDS),
    // ARP.
    either(0x0806, 0, 1),
    instruction(libc::BPF_RET | libc::BPF_K, 256),
    instruction(libc::BPF_RET | libc::BPF_K, 0),
];
const JUMP_IF_SET: u16 = (libc::BPF_JMP | libc::BPF_JSET | libc::BPF_K) as u16;
const JUMP_IF_GREATER: u16 = (libc::BPF_JMP | libc::BPF_JGT | libc::BPF_K) as u16;
/// FIN, SYN and RST.
const BEGINS_OR_ENDS: u32 = 7;

/// The index that stands for all links.
const ANY_LINK: u32 = 0;

/// See [`PacketReceiver::segments`]. A segment that opens a connection has neither IP options nor extension headers.
fn segment_filter(from: SocketAddr, to: SocketAddr, outgoing: bool) -> Vec<SockFilter> {
    let octets = |addr: SocketAddr| match addr.ip() {
        IpAddr::V4(ip) => ip.octets().to_vec(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    };
    let (ethertype, protocol_at, source_at) = match from {
        SocketAddr::V4(_) => (0x0800, 14 + 9, 14 + 12),
        SocketAddr::V6(_) => (0x86dd, 14 + 6, 14 + 8),
    };
    // In both families the ports follow the addresses.
    let ports = [from.port(), to.port()].map(u16::to_be_bytes).concat();
    let ends = [octets(from), octets(to), ports].concat();
    let words = ends.chunks(4).zip((source_at..).step_by(4)).map(|(word, at)| {
        let value = word.iter().fold(0, |sum, byte| sum << 8 | u32::from(*byte));
        (libc::BPF_W, at, value)
    });
    let protocol = (libc::BPF_B, protocol_at, libc::IPPROTO_TCP as u32);
    let skip = || instruction(libc::BPF_RET | libc::BPF_K, 0);
    let mut filter = vec![
        instruction(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, PACKET_TYPE),
        either(libc::PACKET_OUTGOING as u32, outgoing.into(), (!outgoing).into()),
        skip(),
    ];
    for (size, at, value) in [(libc::BPF_H, 12, ethertype), protocol].into_iter().chain(words) {
        let load = instruction(libc::BPF_LD | size | libc::BPF_ABS, at);
        filter.extend([load, either(value, 1, 0), skip()]);
    }
    filter.push(instruction(libc::BPF_RET | libc::BPF_K, 1));
    filter
}

/// Skips so many instructions if what was loaded is `k`, and so many if it is not.
const fn either(k: u32, equal: u8, other: u8) -> SockFilter {
    let code = libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K;
    SockFilter::new(code as u16, equal, other, k)
}

/// Where a filter finds a packet's type.
const PACKET_TYPE: u32 = (libc::SKF_AD_OFF + libc::SKF_AD_PKTTYPE) as u32;

/// An instruction that does not jump.
const fn instruction(code: u32, k: u32) -> SockFilter {
    SockFilter::new(code as u16, 0, 0, k)
}

/// Enough to buffer a fast stream briefly.
const CAPTURE_BUFFER: usize = 16 << 20;
/// Room for some dozens of frames.
const RECEIVE_BUFFER: usize = 128 * 1024;

#[cfg(test)]
mod tests {
    use weft_wire::MacAddr;

    use super::*;
    use crate::{Netlink, testing};

    /// The numbers of two links, `a` and `b`, with a wire between them.
    async fn pair(netlink: &Netlink) -> (u32, u32) {
        netlink.add_veth("a", "b").await.unwrap();
        netlink.set_up("a").await.unwrap();
        netlink.set_up("b").await.unwrap();
        let index = async |name| netlink.link_index(name).await.unwrap();
        (index("a").await, index("b").await)
    }

    #[test]
    #[ignore = "needs root"]
    fn frames_of_the_ethertype_for_this_link_come_through_and_others_do_not() {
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
    fn a_watcher_sees_connections_begin_and_end_and_no_stream() {
        testing::in_namespace(async |netlink, _| {
            let (a, b) = pair(&netlink).await;
            let watcher = PacketReceiver::watch(b).unwrap();
            let sender = PacketSender::new().unwrap();
            let (syn, ack, reset, udp) = (2, 16, 4, None);
            for (ethertype, header, protocol_at) in [(0x0800_u16, 20, 9), (0x86dd, 40, 6)] {
                for flags in [Some(ack), Some(syn), Some(ack), udp, Some(reset)] {
                    let mut frame = [0; 300];
                    frame[12..14].copy_from_slice(&ethertype.to_be_bytes());
                    frame[14] = 0x45;
                    frame[14 + protocol_at] = if flags.is_some() { 6 } else { 17 };
                    frame[14 + header + 13] = flags.unwrap_or_default();
                    sender.send(a, &frame).unwrap();
                }
                for flags in [syn, 0, reset] {
                    let mut buf = [0; 300];
                    // The beginning is enough.
                    assert_eq!(watcher.next(&mut buf).await.unwrap(), 256);
                    assert_eq!(buf[14 + header + 13], flags, "{ethertype:x}");
                }
            }
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn who_waits_for_frames_hears_that_the_link_is_gone() {
        testing::in_namespace(async |netlink, _| {
            let (_, b) = pair(&netlink).await;
            let receiver = PacketReceiver::open(b, 0x88b5).unwrap();
            let mut buf = [0; 200];
            let mut next = std::pin::pin!(receiver.next(&mut buf));
            let soon = std::time::Duration::from_millis(50);
            assert!(tokio::time::timeout(soon, &mut next).await.is_err());
            netlink.del_link("b").await.unwrap();
            let timeout = std::time::Duration::from_secs(10);
            let heard = tokio::time::timeout(timeout, next).await;
            assert!(heard.unwrap().is_err());
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn a_link_that_is_not_there_is_an_error() {
        testing::in_namespace(async |_, _| {
            let sender = PacketSender::new().unwrap();
            assert!(sender.send(4711, &[0; 60]).is_err());
            assert!(sender.send(u32::MAX, &[0; 60]).is_err());
            assert!(PacketReceiver::open(4711, 0x88b5).is_err());
        });
    }
}
