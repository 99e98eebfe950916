//! The UDP socket that carries sealed frames.
//!
//! One socket serves IPv4 and IPv6 if the kernel supports both. Invariant: addresses are reported in their own family,
//! never as IPv4-mapped IPv6 addresses ([`canonical`]), because they are compared with addresses from peers and
//! operators.
#![allow(unsafe_code)]

use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr, UdpSocket};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};

use nix::errno::Errno;
use nix::libc;
use nix::sys::socket::{setsockopt, sockopt};
use socket2::{Domain, SockAddr, SockRef, Socket, Type};
use tracing::info;

/// Binds a UDP socket with buffers sized for bursts and fragmentation disabled. A datagram too long for a local link is
/// refused ([`is_too_long`]); one too long for a later hop is lost. ICMP reports of this are ignored, since anyone can
/// forge them. The unspecified address of either family binds both.
///
/// # Errors
/// `AddrInUse` if the port is taken, or what binding said.
pub fn bind_udp(addr: SocketAddr) -> io::Result<UdpSocket> {
    bind_shared(addr, false)
}

/// As [`bind_udp`]. If the port `is_shared` (`SO_REUSEPORT`), other sockets that say so may have it too.
///
/// # Errors
/// As there.
pub fn bind_shared(addr: SocketAddr, is_shared: bool) -> io::Result<UdpSocket> {
    if !addr.ip().is_unspecified() {
        return bind(addr, is_shared);
    }
    let both = SocketAddr::from((Ipv6Addr::UNSPECIFIED, addr.port()));
    bind(both, is_shared).or_else(|error| match error.raw_os_error() {
        // No IPv6 in this kernel, or switched off.
        Some(libc::EAFNOSUPPORT | libc::EADDRNOTAVAIL) => {
            bind(SocketAddr::from(([0, 0, 0, 0], addr.port())), is_shared)
        }
        Some(_) | None => Err(error),
    })
}

/// Binds one more socket to the address of another (`SO_REUSEPORT`). The kernel spreads senders over them by address
/// and port. The first was bound without that option, so the port is shared with no program that had it before.
///
/// # Errors
/// What binding said.
pub fn bind_beside(first: &UdpSocket) -> io::Result<UdpSocket> {
    SockRef::from(first).set_reuse_port(true)?;
    bind(first.local_addr()?, true)
}

/// Binds a socket to the address of another, at a port that the kernel chooses, for sending only.
///
/// # Errors
/// What binding said.
pub fn bind_lane(main: &UdpSocket) -> io::Result<UdpSocket> {
    let socket = bind(SocketAddr::new(main.local_addr()?.ip(), 0), false)?;
    // Nobody reads it, so the kernel is to keep nothing for it.
    SockRef::from(&socket).set_recv_buffer_size(0)?;
    Ok(socket)
}

fn bind(addr: SocketAddr, is_shared: bool) -> io::Result<UdpSocket> {
    let socket = unbound(addr)?;
    socket.set_reuse_port(is_shared)?;
    socket.bind(&SockAddr::from(addr))?;
    Ok(socket.into())
}

/// A socket with all its options, for this address.
fn unbound(addr: SocketAddr) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(addr), Type::DGRAM.cloexec(), None)?;
    if addr.is_ipv6() {
        socket.set_only_v6(!addr.ip().is_unspecified())?;
        set_option(socket.as_fd(), libc::SOL_IPV6, libc::IPV6_MTU_DISCOVER, libc::IPV6_PMTUDISC_PROBE)?;
    }
    // On an IPv6 socket this is for the IPv4 datagrams it sends.
    set_option(socket.as_fd(), libc::SOL_IP, libc::IP_MTU_DISCOVER, libc::IP_PMTUDISC_PROBE)?;
    // Without the right to force it, the system's limit is what we get.
    if setsockopt(&socket, sockopt::RcvBufForce, &RECEIVES).is_err() {
        socket.set_recv_buffer_size(RECEIVES)?;
    }
    if setsockopt(&socket, sockopt::SndBufForce, &SENDS).is_err() {
        socket.set_send_buffer_size(SENDS)?;
    }
    // Several datagrams in one call, where the kernel can (since Linux 5.0); without, each comes alone.
    if let Err(error) = set_option(socket.as_fd(), libc::SOL_UDP, libc::UDP_GRO, 1) {
        info!(%error, "this kernel does not coalesce datagrams: each is received by itself");
    }
    // Which of our addresses a datagram was sent to: answers go from there.
    let (level, option) = match addr {
        SocketAddr::V4(_) => (libc::SOL_IP, libc::IP_PKTINFO),
        SocketAddr::V6(_) => (libc::SOL_IPV6, libc::IPV6_RECVPKTINFO),
    };
    set_option(socket.as_fd(), level, option, 1)?;
    Ok(socket)
}

/// Sends a datagram, or fails with `WouldBlock` instead of waiting for room. The address may be of
/// either family if the socket is for both.
pub fn send_now(socket: &UdpSocket, datagram: &[u8], to: SocketAddr) -> io::Result<usize> {
    // The kernel takes an IPv4 address on a socket for both families as it is.
    SockRef::from(socket).send_to_with_flags(datagram, &SockAddr::from(to), libc::MSG_DONTWAIT)
}

/// Whether the kernel has refused a datagram because a link of this host does not carry its length.
pub fn is_too_long(error: &io::Error) -> bool {
    error.raw_os_error() == Some(libc::EMSGSIZE)
}

/// Converts an IPv4-mapped IPv6 address, which a dual-stack socket reports for an IPv4 peer, to IPv4.
pub fn canonical(addr: SocketAddr) -> SocketAddr {
    match addr.ip().to_canonical() {
        IpAddr::V4(ip) => SocketAddr::from((ip, addr.port())),
        // With its scope, which a link-local address needs.
        IpAddr::V6(_) => addr,
    }
}

/// Sets an option whose value is an integer.
pub(crate) fn set_option(socket: BorrowedFd<'_>, level: i32, option: i32, value: i32) -> io::Result<()> {
    let len = size_of_val(&value) as libc::socklen_t;
    // SAFETY: the descriptor is open, and pointer and length are those of an integer that outlives
    // the call, which only reads it.
    let done = unsafe { libc::setsockopt(socket.as_raw_fd(), level, option, (&raw const value).cast(), len) };
    Errno::result(done)?;
    Ok(())
}

/// Some 10 ms at 6.4 Gbit/s: as long as a busy machine may keep the receiving thread waiting. It holds what four TCP
/// streams, whose windows end at 3 MB by Linux's defaults, have on the way; with half of it they lose some.
const RECEIVES: usize = 8 << 20;
/// What a link that is busy may keep waiting; what is sent waits nowhere else.
const SENDS: usize = 4 << 20;

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::testing;

    fn addr(text: &str) -> SocketAddr {
        text.parse().unwrap()
    }

    #[test]
    #[ignore = "needs root"]
    fn the_unspecified_address_is_for_both_families() {
        testing::in_namespace(async |_, _| {
            for any in ["0.0.0.0:0", "[::]:0"] {
                let socket = bind_udp(addr(any)).unwrap();
                socket.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
                let port = socket.local_addr().unwrap().port();
                for (from, to) in [("127.0.0.1:0", "127.0.0.1"), ("[::1]:0", "::1")] {
                    let other = bind_udp(addr(from)).unwrap();
                    other.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
                    let to = SocketAddr::new(to.parse().unwrap(), port);
                    send_now(&other, b"there", to).unwrap();
                    let mut buf = [0; 16];
                    let (len, back) = socket.recv_from(&mut buf).unwrap();
                    assert_eq!(&buf[..len], b"there");
                    assert_eq!(canonical(back), other.local_addr().unwrap());
                    send_now(&socket, b"back", canonical(back)).unwrap();
                    assert_eq!(other.recv_from(&mut buf).unwrap(), (4, to));
                }
            }
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn sockets_beside_each_other_share_the_senders_and_keep_the_port() {
        testing::in_namespace(async |_, _| {
            let first = bind_udp(addr("0.0.0.0:6783")).unwrap();
            let second = bind_beside(&first).unwrap();
            let senders = [(); 50].map(|()| UdpSocket::bind("127.0.0.1:0").unwrap());
            for sender in senders {
                sender.send_to(b"x", "127.0.0.1:6783").unwrap();
            }
            for socket in [&first, &second] {
                let timeout = std::time::Duration::from_secs(5);
                socket.set_read_timeout(Some(timeout)).unwrap();
                socket.recv(&mut [0]).unwrap();
            }
            let error = bind_udp(addr("0.0.0.0:6783")).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::AddrInUse);
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn a_port_in_use_is_refused_in_either_family() {
        testing::in_namespace(async |_, _| {
            let socket = bind_udp(addr("0.0.0.0:0")).unwrap();
            let port = socket.local_addr().unwrap().port();
            for taken in ["0.0.0.0", "127.0.0.1", "::1"] {
                let error = bind_udp(SocketAddr::new(taken.parse().unwrap(), port)).unwrap_err();
                assert_eq!(error.kind(), io::ErrorKind::AddrInUse, "{taken}");
            }
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn without_ipv6_there_is_ipv4() {
        testing::in_namespace(async |_, _| {
            std::fs::write("/proc/sys/net/ipv6/conf/all/disable_ipv6", "1").unwrap();
            let socket = bind_udp(addr("0.0.0.0:0")).unwrap();
            let port = socket.local_addr().unwrap().port();
            send_now(&socket, b"self", SocketAddr::from(([127, 0, 0, 1], port))).unwrap();
            let mut buf = [0; 16];
            let (_, from) = socket.recv_from(&mut buf).unwrap();
            assert_eq!(canonical(from), SocketAddr::from(([127, 0, 0, 1], port)));
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn datagrams_longer_than_the_link_carries_are_refused() {
        testing::in_namespace(async |netlink, _| {
            netlink.set_mtu("lo", 1400).await.unwrap();
            for (any, to) in [("0.0.0.0:0", "127.0.0.1"), ("[::]:0", "::1")] {
                let socket = bind_udp(addr(any)).unwrap();
                let to = SocketAddr::new(to.parse().unwrap(), socket.local_addr().unwrap().port());
                let headers = if to.is_ipv4() { 28 } else { 48 };
                let error = send_now(&socket, &vec![7; 1401 - headers], to).unwrap_err();
                assert!(is_too_long(&error), "{error}");
                let longest = vec![7; 1400 - headers];
                assert_eq!(send_now(&socket, &longest, to).unwrap(), longest.len());
            }
        });
    }

    #[test]
    fn routers_on_the_way_may_not_fragment_either() {
        for (any, level, option) in [
            ("127.0.0.1:0", libc::SOL_IP, libc::IP_MTU_DISCOVER),
            ("[::]:0", libc::SOL_IP, libc::IP_MTU_DISCOVER),
            ("[::]:0", libc::SOL_IPV6, libc::IPV6_MTU_DISCOVER),
        ] {
            let socket = bind_udp(addr(any)).unwrap();
            let mut value = -1_i32;
            let mut len = size_of_val(&value) as libc::socklen_t;
            // SAFETY: the descriptor is open, and the pointers are to integers that outlive the call.
            let done =
                unsafe { libc::getsockopt(socket.as_raw_fd(), level, option, (&raw mut value).cast(), &raw mut len) };
            assert_eq!((done, value), (0, libc::IP_PMTUDISC_PROBE), "{any}");
        }
    }

    #[test]
    #[ignore = "needs root"]
    fn buffers_hold_a_burst() {
        let socket = bind_udp(addr("127.0.0.1:0")).unwrap();
        // The kernel doubles what is asked for, for its own needs.
        assert_eq!(SockRef::from(&socket).recv_buffer_size().unwrap(), 2 * RECEIVES);
        assert_eq!(SockRef::from(&socket).send_buffer_size().unwrap(), 2 * SENDS);
    }

    #[test]
    fn addresses_are_told_in_their_own_family() {
        assert_eq!(canonical(addr("[::ffff:192.0.2.1]:6783")), addr("192.0.2.1:6783"));
        assert_eq!(canonical(addr("[2001:db8::1]:6783")), addr("[2001:db8::1]:6783"));
        assert_eq!(canonical(addr("[fe80::1%3]:6783")), addr("[fe80::1%3]:6783"));
    }
}
