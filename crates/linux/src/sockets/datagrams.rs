//! Many datagrams in one system call, in and out.
//!
//! Most of a datagram's cost is its trip through the kernel's stack. Datagrams of equal length to or from one address
//! can make that trip as a batch (a train): the kernel or NIC segments it on send and coalesces it on receive. Batches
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

use crate::sockets::udp::{is_too_long, send_now};

mod inbox;

pub use inbox::{Inbox, Received};

/// Maximum datagrams per batch: `UDP_MAX_SEGMENTS` in older kernels.
pub const MAX_TRAIN: usize = 64;
/// Maximum bytes per batch: what fits in one IP packet, less headers, even those of a tunnel below.
pub const MAX_TRAIN_BYTES: usize = 65_300;
/// The TCP payload that fits a batch when it is sealed whole, with all headers, on paths with an MTU of 1280 or more.
const TRAIN_PAYLOAD: usize = 64_200;
/// The shortest headers of a TCP segment: Ethernet, IPv4 and TCP.
const MIN_HEADERS: usize = 14 + 20 + 20;

/// How many TCP frames of this length make a super-frame that fills one batch; at least one.
pub fn frames_per_train(frame_len: usize) -> usize {
    let payload = frame_len.saturating_sub(MIN_HEADERS).max(1);
    (TRAIN_PAYLOAD / payload).clamp(1, MAX_TRAIN)
}

/// The result of sending a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Sent {
    /// Datagrams the kernel took.
    pub datagrams: usize,
    /// Whether they had to be sent one by one.
    pub singly: bool,
    /// Datagrams that are too long for a link of this host.
    pub too_long: usize,
}

/// Destination and source address of datagrams. The kernel picks the source if none is given or the host no longer has
/// it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UdpPath {
    /// The receiver.
    pub to: SocketAddr,
    /// The sender's address.
    pub from: Option<IpAddr>,
}

impl From<SocketAddr> for UdpPath {
    fn from(to: SocketAddr) -> Self {
        Self { to, from: None }
    }
}

/// Sends the consecutive datagrams in `train`, each `size` bytes long except the last, which may be shorter. Never
/// blocks: datagrams that do not fit in the socket buffer are dropped.
///
/// If the kernel refuses the train as such (a datagram is too long for a link, a link without checksums),
/// they are sent one by one.
pub fn send_train(socket: &UdpSocket, train: &[u8], size: usize, way: UdpPath) -> Sent {
    let count = train.len().div_ceil(size.max(1));
    if count > 1 {
        if let Ok(size) = u16::try_from(size) {
            match send_message(socket, train, Some(size), way) {
                Ok(()) => {
                    return Sent { datagrams: count, ..Sent::default() };
                }
                Err(error) if no_room(&error) => return Sent::default(),
                Err(_) => {}
            }
        }
    }
    let mut sent = Sent { singly: count > 1, ..Sent::default() };
    for datagram in train.chunks(size.max(1)) {
        match send_from(socket, datagram, way) {
            Ok(()) => sent.datagrams += 1,
            Err(error) if is_too_long(&error) => sent.too_long += 1,
            Err(_) => {}
        }
    }
    sent
}

/// Sends one datagram, or fails with `WouldBlock` instead of waiting for room.
fn send_from(socket: &UdpSocket, datagram: &[u8], way: UdpPath) -> io::Result<()> {
    match send_message(socket, datagram, None, way) {
        // The kernel returns this error for a source address that is not local.
        Err(error) if way.from.is_some() && is_invalid(&error) => send_now(socket, datagram, way.to).map(drop),
        sent => sent,
    }
}

/// Sends bytes in one call, as datagrams of this `size` if there is one.
fn send_message(socket: &UdpSocket, bytes: &[u8], size: Option<u16>, way: UdpPath) -> io::Result<()> {
    let to = SockAddr::from(way.to);
    let mut control = ControlMessages::default();
    let mut part = libc::iovec { iov_base: bytes.as_ptr().cast_mut().cast(), iov_len: bytes.len() };
    // SAFETY: all zeroes is a valid, empty message.
    let mut message: libc::msghdr = unsafe { MaybeUninit::zeroed().assume_init() };
    message.msg_name = to.as_ptr().cast_mut().cast();
    message.msg_namelen = to.len();
    message.msg_iov = &raw mut part;
    message.msg_iovlen = 1;
    if let Some(size) = size {
        control.push(libc::SOL_UDP, libc::UDP_SEGMENT, size);
    }
    match (way.from, way.to.ip()) {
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
    buffer: Control,
    /// The bytes in use.
    len: usize,
}

impl ControlMessages {
    /// Appends a message, if there is room for it.
    fn push<T: Copy>(&mut self, level: i32, kind: i32, value: T) {
        // SAFETY: these only do arithmetic.
        let (space, whole) = unsafe {
            let size = size_of::<T>() as u32;
            (libc::CMSG_SPACE(size) as usize, libc::CMSG_LEN(size))
        };
        if self.len + space > size_of::<Control>() {
            return;
        }
        // SAFETY: there is room for the entry, by the line above, and it begins where an entry may: the buffer is aligned
        // as its header, and the space that entries take is a multiple of that.
        unsafe {
            let entry: *mut libc::cmsghdr = self.buffer.as_mut_ptr().byte_add(self.len).cast();
            (*entry).cmsg_level = level;
            (*entry).cmsg_type = kind;
            (*entry).cmsg_len = whole as _;
            libc::CMSG_DATA(entry).cast::<T>().write_unaligned(value);
        }
        self.len += space;
    }
}

/// Whether the kernel rejected the message's parameters.
fn is_invalid(error: &io::Error) -> bool {
    [libc::EINVAL, libc::EADDRNOTAVAIL, libc::ENETUNREACH].map(Some).contains(&error.raw_os_error())
}

/// Whether the socket buffer is full; sending one by one would fail too.
fn no_room(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::WouldBlock || error.raw_os_error() == Some(libc::ENOBUFS)
}

/// An aligned buffer for control messages.
type Control = [u64; 16];

#[cfg(test)]
mod tests {
    use std::net::Ipv6Addr;
    use std::time::Duration;

    use weft_api::Cidr;

    use super::*;
    use crate::sockets::udp::bind_udp;
    use crate::testing;

    fn pair(any: &str) -> (UdpSocket, UdpSocket, SocketAddr) {
        let [one, other] = [any, any].map(|any| bind_udp(any.parse().unwrap()).unwrap());
        other.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
        let to = other.local_addr().unwrap();
        (one, other, to)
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

    /// What comes first.
    fn first(socket: &UdpSocket) -> Option<Received> {
        let mut inbox = Inbox::default();
        inbox.receive(socket, true).unwrap();
        inbox.trains().next().map(|(train, _)| train)
    }

    #[test]
    fn a_train_arrives_as_the_datagrams_it_is_made_of() {
        for any in ["127.0.0.1:0", "[::1]:0"] {
            let (one, other, to) = pair(any);
            for (count, size, last) in [(1, 900, 0), (2, 1400, 1), (40, 1439, 1439), (MAX_TRAIN, 90, 7)] {
                let mut train: Vec<u8> = (0..count * size).map(|n| (n / 3) as u8).collect();
                train.extend(vec![9; last]);
                train.truncate(MAX_TRAIN * size);
                let expected: Vec<_> = train.chunks(size).map(<[u8]>::to_vec).collect();
                let sent = send_train(&one, &train, size, to.into());
                assert_eq!(sent, Sent { datagrams: expected.len(), ..Sent::default() });
                assert_eq!(receive(&other, expected.len()), expected);
            }
        }
    }

    #[test]
    fn datagrams_that_the_kernel_does_not_couple_are_taken_together() {
        let one = UdpSocket::bind("127.0.0.1:0").unwrap();
        let other = UdpSocket::bind("127.0.0.1:0").unwrap();
        let datagrams: Vec<Vec<u8>> = (0..60).map(|n| vec![n; 1200 + usize::from(n)]).collect();
        for datagram in &datagrams {
            send_now(&one, datagram, other.local_addr().unwrap()).unwrap();
        }
        let (mut inbox, mut came, mut calls) = (Inbox::default(), Vec::new(), 0);
        while came.len() < datagrams.len() {
            inbox.receive(&other, true).unwrap();
            came.extend(inbox.trains().map(|(_, bytes)| bytes.to_vec()));
            calls += 1;
        }
        assert_eq!(came, datagrams);
        assert!(calls < 20, "it took {calls} calls");
    }

    #[test]
    #[ignore = "needs root"]
    fn of_a_train_that_is_too_long_goes_what_fits_and_the_rest_is_told() {
        testing::in_namespace(async |netlink, _| {
            netlink.set_mtu("lo", 1280).await.unwrap();
            let (one, other, to) = pair("127.0.0.1:0");
            let train: Vec<u8> = (0..9 * 1439 + 700).map(|n| (n / 7) as u8).collect();
            let sent = send_train(&one, &train, 1439, to.into());
            assert_eq!(sent, Sent { datagrams: 1, singly: true, too_long: 9 });
            assert_eq!(receive(&other, 1), [&train[9 * 1439..]]);
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn the_sender_is_told_in_its_own_family() {
        testing::in_namespace(async |_, _| {
            let any = bind_udp(SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0))).unwrap();
            any.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
            let port = any.local_addr().unwrap().port();
            let one = bind_udp("127.0.0.1:0".parse().unwrap()).unwrap();
            let sent = send_train(&one, &[7; 500], 100, SocketAddr::from(([127, 0, 0, 1], port)).into());
            assert_eq!(sent.datagrams, 5);
            let train = first(&any).unwrap();
            assert_eq!(train.from, one.local_addr().unwrap());
            // And back, to an IPv4 address on a socket for both families.
            one.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
            assert_eq!(send_train(&any, &[8; 500], 100, train.from.into()).datagrams, 5);
            assert_eq!(receive(&one, 5), vec![vec![8; 100]; 5]);
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn an_answer_comes_from_the_address_that_was_asked() {
        testing::in_namespace(async |netlink, _| {
            let second: IpAddr = "fd57::2".parse().unwrap();
            netlink.add_address("lo", Cidr::of(second, 128)).await.unwrap();
            let any = bind_udp("0.0.0.0:0".parse().unwrap()).unwrap();
            let v4 = bind_udp("127.0.0.1:0".parse().unwrap()).unwrap();
            let v6 = bind_udp("[::1]:0".parse().unwrap()).unwrap();
            let port = any.local_addr().unwrap().port();
            for (asker, asked) in [(&v4, "127.0.0.9".parse().unwrap()), (&v6, second)] {
                any.set_read_timeout(Some(Duration::from_millis(100))).unwrap();
                asker.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
                // The kernel takes a moment until it hears at a new address.
                let ask = |_| {
                    send_now(asker, b"who is there", (asked, port).into()).unwrap();
                    first(&any)
                };
                let came = (0..50).find_map(ask).unwrap();
                assert_eq!(came.to, Some(asked));
                let way = UdpPath { to: came.from, from: came.to };
                assert_eq!(send_train(&any, &[7; 500], 100, way).datagrams, 5);
                send_from(&any, &[7; 100], way).unwrap();
                let (mut inbox, mut len) = (Inbox::default(), 0);
                while len < 600 {
                    inbox.receive(asker, true).unwrap();
                    for (back, _) in inbox.trains() {
                        assert_eq!(back.from, (asked, port).into());
                        len += back.len;
                    }
                }
                // An address that is gone holds nothing up.
                let gone = match asked {
                    IpAddr::V4(_) => "192.0.2.7".parse().unwrap(),
                    IpAddr::V6(_) => "fd57::7".parse().unwrap(),
                };
                let way = UdpPath { from: Some(gone), ..way };
                assert_eq!(send_train(&any, &[7; 500], 100, way).datagrams, 5);
                assert_eq!(receive(asker, 5), vec![vec![7; 100]; 5]);
            }
        });
    }

    #[test]
    fn an_empty_datagram_is_one() {
        let (one, other, to) = pair("127.0.0.1:0");
        send_now(&one, &[], to).unwrap();
        let train = first(&other).unwrap();
        assert_eq!((train.len, train.size), (0, 0));
    }
}
