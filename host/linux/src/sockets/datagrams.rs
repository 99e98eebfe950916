//! Sends and receives many datagrams in one system call.
//!
//! Most of a datagram's cost is its trip through the kernel's stack. Datagrams of equal length to or from one address
//! can make that trip together, as a *train*: the kernel or NIC segments it on send and coalesces it on receive. Trains
//! are contiguous, so only the kernel copies data.
//!
//! A host may have several addresses. Each received datagram reports its destination address, and a sender can choose
//! the source address, because a firewall or NAT on the path identifies a flow by both addresses.
//!
//! Invariant: without kernel support, the same datagrams are sent and received one by one, from a source address that
//! the kernel chooses.
#![allow(unsafe_code)]

use std::io;
use std::mem::MaybeUninit;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::os::fd::AsRawFd;

use nix::errno::Errno;
use nix::libc;
use socket2::SockAddr;
use weft_wire::ecn::Ecn;

use crate::sockets::udp::{is_too_long, send_now};

mod inbox;

pub use inbox::{Inbox, ReceivedTrain};

/// The maximum number of datagrams per train: `UDP_MAX_SEGMENTS` in older kernels.
pub const MAX_TRAIN: usize = 64;
/// The maximum number of bytes per train: one IP packet less its headers, including those of an underlying tunnel.
pub const MAX_TRAIN_BYTES: usize = 65_300;
/// The TCP payload that fits a train when it is sealed whole, with all headers, on paths with an MTU of 1280 or more.
const TRAIN_PAYLOAD: usize = 64_200;
/// The shortest headers of a TCP segment: Ethernet, IPv4 and TCP.
const MIN_HEADERS: usize = 14 + 20 + 20;

/// Returns the number of TCP frames of this length in a super-frame that fills one train; at least one.
pub fn frames_per_train(frame_len: usize) -> usize {
    let payload = frame_len.saturating_sub(MIN_HEADERS).max(1);
    (TRAIN_PAYLOAD / payload).clamp(1, MAX_TRAIN)
}

/// The result of sending a train.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct SendOutcome {
    /// The number of datagrams that the kernel accepted.
    pub datagrams: usize,
    /// True if the kernel refused the train, so that its datagrams were sent one by one.
    pub singly: bool,
    /// The number of datagrams that were refused as too long for a link of this host.
    pub too_long: usize,
}

/// The destination and source address of outgoing datagrams. The kernel picks the source if none is given or the host
/// no longer has it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UdpPath {
    /// The receiver's address and port.
    pub to: SocketAddr,
    /// The local address to send from.
    pub from: Option<IpAddr>,
    /// The ECN field of the datagrams.
    pub ecn: Ecn,
}

impl From<SocketAddr> for UdpPath {
    fn from(to: SocketAddr) -> Self {
        Self { to, from: None, ecn: Ecn::NotEct }
    }
}

/// Sends the consecutive datagrams in `train`, each `size` bytes long except the last, which may be shorter. Never
/// blocks: datagrams that do not fit in the socket buffer are dropped.
///
/// If the kernel refuses the train as a whole, because a datagram is too long for a link or the link has no checksum
/// offload, the datagrams are sent one by one.
pub fn send_train(socket: &UdpSocket, train: &[u8], size: usize, path: UdpPath) -> SendOutcome {
    let count = train.len().div_ceil(size.max(1));
    if count > 1
        && let Ok(size) = u16::try_from(size)
    {
        match send_message(socket, train, Some(size), path) {
            Ok(()) => return SendOutcome { datagrams: count, ..SendOutcome::default() },
            Err(error) if is_buffer_full(&error) => return SendOutcome::default(),
            Err(_) => {}
        }
    }

    let mut sent = SendOutcome { singly: count > 1, ..SendOutcome::default() };
    for datagram in train.chunks(size.max(1)) {
        match send_from(socket, datagram, path) {
            Ok(()) => sent.datagrams += 1,
            Err(error) if is_too_long(&error) => sent.too_long += 1,
            Err(_) => {}
        }
    }
    sent
}

/// Sends one datagram, or fails with `WouldBlock` instead of waiting for buffer space.
fn send_from(socket: &UdpSocket, datagram: &[u8], path: UdpPath) -> io::Result<()> {
    match send_message(socket, datagram, None, path) {
        // The kernel returns this error for a source address that is not local.
        Err(error) if path.from.is_some() && is_invalid(&error) => send_now(socket, datagram, path.to).map(drop),
        result => result,
    }
}

/// Sends bytes in one call, as datagrams of this `size` if one is given.
fn send_message(socket: &UdpSocket, bytes: &[u8], size: Option<u16>, path: UdpPath) -> io::Result<()> {
    let to = SockAddr::from(path.to);
    let mut control = ControlMessages::default();
    let mut iovec = libc::iovec { iov_base: bytes.as_ptr().cast_mut().cast(), iov_len: bytes.len() };
    // SAFETY: all zeroes is a valid, empty message.
    let mut message: libc::msghdr = unsafe { MaybeUninit::zeroed().assume_init() };
    message.msg_name = to.as_ptr().cast_mut().cast();
    message.msg_namelen = to.len();
    message.msg_iov = &raw mut iovec;
    message.msg_iovlen = 1;

    if let Some(size) = size {
        control.push(libc::SOL_UDP, libc::UDP_SEGMENT, size);
    }
    if path.ecn != Ecn::NotEct {
        let (level, kind) =
            if path.to.is_ipv4() { (libc::SOL_IP, libc::IP_TOS) } else { (libc::SOL_IPV6, libc::IPV6_TCLASS) };
        control.push(level, kind, path.ecn as libc::c_int);
    }
    match (path.from, path.to.ip()) {
        (Some(IpAddr::V4(from)), IpAddr::V4(_)) => {
            let info = libc::in_pktinfo {
                ipi_ifindex: 0,
                ipi_spec_dst: libc::in_addr { s_addr: u32::from(from).to_be() },
                ipi_addr: libc::in_addr { s_addr: 0 },
            };
            control.push(libc::SOL_IP, libc::IP_PKTINFO, info);
        }
        (Some(IpAddr::V6(from)), IpAddr::V6(_)) => {
            let info = libc::in6_pktinfo { ipi6_addr: libc::in6_addr { s6_addr: from.octets() }, ipi6_ifindex: 0 };
            control.push(libc::SOL_IPV6, libc::IPV6_PKTINFO, info);
        }
        _ => {}
    }
    message.msg_control = (&raw mut control.buffer).cast();
    message.msg_controllen = control.len as _;

    // SAFETY: the descriptor is open, and all that the message points to outlives the call, which only
    // reads it.
    let sent = unsafe { libc::sendmsg(socket.as_raw_fd(), &raw const message, libc::MSG_DONTWAIT) };
    Errno::result(sent)?;
    Ok(())
}

/// The control messages of one `sendmsg`.
#[derive(Default)]
struct ControlMessages {
    buffer: ControlBuffer,
    /// The number of bytes of the buffer that are in use.
    len: usize,
}

impl ControlMessages {
    /// Appends a message, if there is room for it.
    fn push<T: Copy>(&mut self, level: i32, kind: i32, value: T) {
        let size = size_of::<T>() as u32;
        // SAFETY: `CMSG_SPACE` only does arithmetic.
        let space = unsafe { libc::CMSG_SPACE(size) } as usize;
        // SAFETY: `CMSG_LEN` only does arithmetic.
        let entry_len = unsafe { libc::CMSG_LEN(size) };
        if self.len + space > size_of::<ControlBuffer>() {
            return;
        }
        // SAFETY: there is room for the entry, by the check above, and it begins where an entry may: the buffer is
        // aligned as its header, and the space that entries take is a multiple of that.
        unsafe {
            let entry: *mut libc::cmsghdr = self.buffer.as_mut_ptr().byte_add(self.len).cast();
            (*entry).cmsg_level = level;
            (*entry).cmsg_type = kind;
            (*entry).cmsg_len = entry_len as _;
            libc::CMSG_DATA(entry).cast::<T>().write_unaligned(value);
        }
        self.len += space;
    }
}

/// Returns whether the kernel rejected the message's parameters.
fn is_invalid(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EINVAL | libc::EADDRNOTAVAIL | libc::ENETUNREACH))
}

/// Returns whether sending failed because the socket buffer is full; sending one by one would fail too.
fn is_buffer_full(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::WouldBlock || error.raw_os_error() == Some(libc::ENOBUFS)
}

/// An aligned buffer for control messages.
type ControlBuffer = [u64; 16];

#[cfg(test)]
mod tests {
    use std::net::Ipv6Addr;
    use std::time::Duration;

    use weft_api::Cidr;

    use super::*;
    use crate::sockets::udp::bind_udp;
    use crate::testing;

    fn pair(any: &str) -> (UdpSocket, UdpSocket, SocketAddr) {
        let sender = bind_udp(any.parse().unwrap()).unwrap();
        let receiver = bind_udp(any.parse().unwrap()).unwrap();
        receiver.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
        let to = receiver.local_addr().unwrap();
        (sender, receiver, to)
    }

    fn receive(socket: &UdpSocket, count: usize) -> Vec<Vec<u8>> {
        let mut inbox = Inbox::default();
        let mut datagrams = Vec::new();
        while datagrams.len() < count {
            inbox.receive(socket, true).unwrap();
            for (train, bytes) in inbox.trains() {
                datagrams.extend(bytes.chunks(train.size).map(<[u8]>::to_vec));
            }
        }
        inbox.receive(socket, false).unwrap();
        assert_eq!(inbox.trains().len(), 0);
        datagrams
    }

    /// Waits for the next train and returns its metadata; `None` after the socket's timeout.
    fn next_train(socket: &UdpSocket) -> Option<ReceivedTrain> {
        let mut inbox = Inbox::default();
        inbox.receive(socket, true).unwrap();
        inbox.trains().next().map(|(train, _)| train)
    }

    #[test]
    fn a_train_arrives_as_the_datagrams_it_is_made_of() {
        for any in ["127.0.0.1:0", "[::1]:0"] {
            let (sender, receiver, to) = pair(any);
            for (count, size, last) in [(1, 900, 0), (2, 1400, 1), (40, 1439, 1439), (MAX_TRAIN, 90, 7)] {
                let mut train: Vec<u8> = (0..count * size).map(|n| (n / 3) as u8).collect();
                train.extend(vec![9; last]);
                train.truncate(MAX_TRAIN * size);
                let expected: Vec<_> = train.chunks(size).map(<[u8]>::to_vec).collect();
                let sent = send_train(&sender, &train, size, to.into());
                assert_eq!(sent, SendOutcome { datagrams: expected.len(), ..SendOutcome::default() });
                assert_eq!(receive(&receiver, expected.len()), expected);
            }
        }
    }

    #[test]
    fn uncoalesced_datagrams_are_received_in_few_calls() {
        let sender = UdpSocket::bind("127.0.0.1:0").unwrap();
        let receiver = UdpSocket::bind("127.0.0.1:0").unwrap();
        let datagrams: Vec<Vec<u8>> = (0..60).map(|n| vec![n; 1200 + usize::from(n)]).collect();
        for datagram in &datagrams {
            send_now(&sender, datagram, receiver.local_addr().unwrap()).unwrap();
        }
        let mut inbox = Inbox::default();
        let mut received = Vec::new();
        let mut calls = 0;
        while received.len() < datagrams.len() {
            inbox.receive(&receiver, true).unwrap();
            received.extend(inbox.trains().map(|(_, bytes)| bytes.to_vec()));
            calls += 1;
        }
        assert_eq!(received, datagrams);
        assert!(calls < 20, "it took {calls} calls");
    }

    #[test]
    #[ignore = "needs root"]
    fn datagrams_of_a_train_that_exceed_the_mtu_are_counted_and_the_rest_are_sent() {
        testing::in_namespace(async |netlink, _| {
            netlink.set_mtu("lo", 1280).await.unwrap();
            let (sender, receiver, to) = pair("127.0.0.1:0");
            let train: Vec<u8> = (0..9 * 1439 + 700).map(|n| (n / 7) as u8).collect();
            let sent = send_train(&sender, &train, 1439, to.into());
            assert_eq!(sent, SendOutcome { datagrams: 1, singly: true, too_long: 9 });
            assert_eq!(receive(&receiver, 1), [&train[9 * 1439..]]);
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn a_dual_stack_socket_reports_an_ipv4_sender_as_ipv4() {
        testing::in_namespace(async |_, _| {
            let any = bind_udp(SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0))).unwrap();
            any.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
            let port = any.local_addr().unwrap().port();
            let sender = bind_udp("127.0.0.1:0".parse().unwrap()).unwrap();
            let sent = send_train(&sender, &[7; 500], 100, SocketAddr::from(([127, 0, 0, 1], port)).into());
            assert_eq!(sent.datagrams, 5);
            let train = next_train(&any).unwrap();
            assert_eq!(train.from, sender.local_addr().unwrap());
            // The reply goes to an IPv4 address from a dual-stack socket.
            sender.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
            assert_eq!(send_train(&any, &[8; 500], 100, train.from.into()).datagrams, 5);
            assert_eq!(receive(&sender, 5), vec![vec![8; 100]; 5]);
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn a_reply_is_sent_from_the_address_that_received_the_request() {
        testing::in_namespace(async |netlink, _| {
            let second: IpAddr = "fd57::2".parse().unwrap();
            netlink.add_address("lo", Cidr::of(second, 128)).await.unwrap();
            let any = bind_udp("0.0.0.0:0".parse().unwrap()).unwrap();
            let v4 = bind_udp("127.0.0.1:0".parse().unwrap()).unwrap();
            let v6 = bind_udp("[::1]:0".parse().unwrap()).unwrap();
            let port = any.local_addr().unwrap().port();
            for (client, server_ip) in [(&v4, "127.0.0.9".parse().unwrap()), (&v6, second)] {
                any.set_read_timeout(Some(Duration::from_millis(100))).unwrap();
                client.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
                // A new address takes a moment to become usable.
                let received = (0..50)
                    .find_map(|_| {
                        send_now(client, b"who is there", (server_ip, port).into()).unwrap();
                        next_train(&any)
                    })
                    .unwrap();
                assert_eq!(received.to, Some(server_ip));
                let path = UdpPath { to: received.from, from: received.to, ecn: Ecn::NotEct };
                assert_eq!(send_train(&any, &[7; 500], 100, path).datagrams, 5);
                send_from(&any, &[7; 100], path).unwrap();
                let mut inbox = Inbox::default();
                let mut len = 0;
                while len < 600 {
                    inbox.receive(client, true).unwrap();
                    for (back, _) in inbox.trains() {
                        assert_eq!(back.from, (server_ip, port).into());
                        len += back.len;
                    }
                }
                // A source address that the host does not have does not prevent sending.
                let gone = match server_ip {
                    IpAddr::V4(_) => "192.0.2.7".parse().unwrap(),
                    IpAddr::V6(_) => "fd57::7".parse().unwrap(),
                };
                let path = UdpPath { from: Some(gone), ..path };
                assert_eq!(send_train(&any, &[7; 500], 100, path).datagrams, 5);
                assert_eq!(receive(client, 5), vec![vec![7; 100]; 5]);
            }
        });
    }

    #[test]
    fn an_empty_datagram_is_received_with_length_zero() {
        let (sender, receiver, to) = pair("127.0.0.1:0");
        send_now(&sender, &[], to).unwrap();
        let train = next_train(&receiver).unwrap();
        assert_eq!((train.len, train.size), (0, 0));
    }
}
