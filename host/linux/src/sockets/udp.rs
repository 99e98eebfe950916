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
/// `AddrInUse` if the port is taken, or any other error from creating or binding the socket.
pub fn bind_udp(addr: SocketAddr) -> io::Result<UdpSocket> {
    bind_shared(addr, false)
}

/// Binds a UDP socket like [`bind_udp`]. If `is_shared`, sets `SO_REUSEPORT`, so that other sockets with that option
/// can bind the same port.
///
/// # Errors
/// The same errors as [`bind_udp`].
pub fn bind_shared(addr: SocketAddr, is_shared: bool) -> io::Result<UdpSocket> {
    if !addr.ip().is_unspecified() {
        return bind(addr, is_shared);
    }
    match bind(SocketAddr::from((Ipv6Addr::UNSPECIFIED, addr.port())), is_shared) {
        // The kernel has no IPv6, or it is disabled.
        Err(error) if matches!(error.raw_os_error(), Some(libc::EAFNOSUPPORT | libc::EADDRNOTAVAIL)) => {
            bind(SocketAddr::from(([0, 0, 0, 0], addr.port())), is_shared)
        }
        result => result,
    }
}

/// Binds one more socket to the address of `first` (`SO_REUSEPORT`). The kernel spreads senders over the sockets by
/// address and port. `first` was bound without that option, so the port is not shared with a program that had it
/// before.
///
/// # Errors
/// The socket cannot be created or bound.
pub fn bind_beside(first: &UdpSocket) -> io::Result<UdpSocket> {
    SockRef::from(first).set_reuse_port(true)?;
    bind(first.local_addr()?, true)
}

/// Binds a send-only socket for a lane, to the IP address of `main` and a port that the kernel chooses.
///
/// # Errors
/// The socket cannot be created or bound.
pub fn bind_lane(main: &UdpSocket) -> io::Result<UdpSocket> {
    let socket = bind(SocketAddr::new(main.local_addr()?.ip(), 0), false)?;
    // The socket is never read, so the kernel should buffer as little as possible for it.
    SockRef::from(&socket).set_recv_buffer_size(0)?;
    Ok(socket)
}

fn bind(addr: SocketAddr, is_shared: bool) -> io::Result<UdpSocket> {
    let socket = create_socket(addr)?;
    socket.set_reuse_port(is_shared)?;
    socket.bind(&SockAddr::from(addr))?;
    Ok(socket.into())
}

/// Sets the size of a socket's receive buffer. Without `CAP_NET_ADMIN`, the system's limit caps it.
///
/// # Errors
/// The descriptor is not a socket.
pub fn set_receive_buffer(socket: &impl AsFd, bytes: usize) -> io::Result<()> {
    Ok(setsockopt(socket, sockopt::RcvBufForce, &bytes).or_else(|_| setsockopt(socket, sockopt::RcvBuf, &bytes))?)
}

/// Makes a socket report the ECN field of the datagrams that it receives.
///
/// # Errors
/// The kernel refuses.
pub fn report_ecn(socket: &UdpSocket) -> io::Result<()> {
    if socket.local_addr()?.is_ipv6() {
        set_option(socket.as_fd(), libc::SOL_IPV6, libc::IPV6_RECVTCLASS, 1)?;
    }
    set_option(socket.as_fd(), libc::SOL_IP, libc::IP_RECVTOS, 1)
}

/// Creates an unbound socket for this address, with all options set.
fn create_socket(addr: SocketAddr) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(addr), Type::DGRAM.cloexec(), None)?;
    if addr.is_ipv6() {
        socket.set_only_v6(!addr.ip().is_unspecified())?;
        set_option(socket.as_fd(), libc::SOL_IPV6, libc::IPV6_MTU_DISCOVER, libc::IPV6_PMTUDISC_PROBE)?;
    }
    // On an IPv6 socket this is for the IPv4 datagrams it sends.
    set_option(socket.as_fd(), libc::SOL_IP, libc::IP_MTU_DISCOVER, libc::IP_PMTUDISC_PROBE)?;
    set_receive_buffer(&socket, UDP_RECEIVE_BUFFER_SIZE)?;
    if setsockopt(&socket, sockopt::SndBufForce, &UDP_SEND_BUFFER_SIZE).is_err() {
        socket.set_send_buffer_size(UDP_SEND_BUFFER_SIZE)?;
    }
    // UDP GRO (since Linux 5.0) delivers several datagrams as one train; without it, each arrives separately.
    if let Err(error) = set_option(socket.as_fd(), libc::SOL_UDP, libc::UDP_GRO, 1) {
        info!(%error, "this kernel does not coalesce datagrams: each is received by itself");
    }
    // Report each datagram's destination address, so that replies can be sent from it.
    let (level, option) = match addr {
        SocketAddr::V4(_) => (libc::SOL_IP, libc::IP_PKTINFO),
        SocketAddr::V6(_) => (libc::SOL_IPV6, libc::IPV6_RECVPKTINFO),
    };
    set_option(socket.as_fd(), level, option, 1)?;
    Ok(socket)
}

/// Sends a datagram, or fails with `WouldBlock` instead of waiting for buffer space. A dual-stack socket accepts an
/// address of either family.
pub fn send_now(socket: &UdpSocket, datagram: &[u8], to: SocketAddr) -> io::Result<usize> {
    // The kernel accepts a plain IPv4 address on a dual-stack socket.
    SockRef::from(socket).send_to_with_flags(datagram, &SockAddr::from(to), libc::MSG_DONTWAIT)
}

/// Returns whether the kernel has refused a datagram because it exceeds the MTU of a link of this host.
pub fn is_too_long(error: &io::Error) -> bool {
    error.raw_os_error() == Some(libc::EMSGSIZE)
}

/// Converts an IPv4-mapped IPv6 address, which a dual-stack socket reports for an IPv4 peer, to IPv4.
pub fn canonical(addr: SocketAddr) -> SocketAddr {
    match addr.ip().to_canonical() {
        IpAddr::V4(ip) => SocketAddr::from((ip, addr.port())),
        // Keep the scope id, which a link-local address needs.
        IpAddr::V6(_) => addr,
    }
}

/// Sets an option whose value is an integer.
pub(crate) fn set_option(socket: BorrowedFd<'_>, level: i32, option: i32, value: i32) -> io::Result<()> {
    let len = size_of_val(&value) as libc::socklen_t;
    // SAFETY: the descriptor is open, and pointer and length are those of an integer that outlives
    // the call, which only reads it.
    let result = unsafe { libc::setsockopt(socket.as_raw_fd(), level, option, (&raw const value).cast(), len) };
    Errno::result(result)?;
    Ok(())
}

/// The size of the socket's receive buffer: about 10 ms at 6.4 Gbit/s, which is as long as a busy machine may keep the
/// receiving thread waiting. It holds the data in flight of four TCP streams, whose windows are limited to 3 MB by
/// Linux's defaults; with half the size they lose packets.
const UDP_RECEIVE_BUFFER_SIZE: usize = 8 << 20;
/// The size of the socket's send buffer, which bounds a burst. The data plane keeps a lasting backlog far shorter.
const UDP_SEND_BUFFER_SIZE: usize = 4 << 20;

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
    fn a_socket_on_the_unspecified_address_serves_ipv4_and_ipv6() {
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
    fn sockets_on_one_port_share_the_senders_and_exclude_other_binds() {
        testing::in_namespace(async |_, _| {
            let first = bind_udp(addr("0.0.0.0:6783")).unwrap();
            let second = bind_beside(&first).unwrap();
            let senders = [(); 50].map(|()| UdpSocket::bind("127.0.0.1:0").unwrap());
            for sender in senders {
                sender.send_to(b"x", "127.0.0.1:6783").unwrap();
            }
            for socket in [&first, &second] {
                let timeout = Duration::from_secs(5);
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
    fn binding_serves_ipv4_when_ipv6_is_disabled() {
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
    fn datagrams_longer_than_the_mtu_are_refused() {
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
    fn sockets_forbid_fragmentation_on_the_path() {
        for (any, level, option) in [
            ("127.0.0.1:0", libc::SOL_IP, libc::IP_MTU_DISCOVER),
            ("[::]:0", libc::SOL_IP, libc::IP_MTU_DISCOVER),
            ("[::]:0", libc::SOL_IPV6, libc::IPV6_MTU_DISCOVER),
        ] {
            let socket = bind_udp(addr(any)).unwrap();
            let mut value = -1_i32;
            let mut len = size_of_val(&value) as libc::socklen_t;
            // SAFETY: the descriptor is open, and the pointers are to integers that outlive the call.
            let result =
                unsafe { libc::getsockopt(socket.as_raw_fd(), level, option, (&raw mut value).cast(), &raw mut len) };
            assert_eq!((result, value), (0, libc::IP_PMTUDISC_PROBE), "{any}");
        }
    }

    #[test]
    #[ignore = "needs root"]
    fn root_gets_the_full_socket_buffer_sizes() {
        let socket = bind_udp(addr("127.0.0.1:0")).unwrap();
        // The kernel doubles the requested size, for its bookkeeping.
        assert_eq!(SockRef::from(&socket).recv_buffer_size().unwrap(), 2 * UDP_RECEIVE_BUFFER_SIZE);
        assert_eq!(SockRef::from(&socket).send_buffer_size().unwrap(), 2 * UDP_SEND_BUFFER_SIZE);
    }

    #[test]
    fn only_ipv4_mapped_addresses_are_converted_to_ipv4() {
        assert_eq!(canonical(addr("[::ffff:192.0.2.1]:6783")), addr("192.0.2.1:6783"));
        assert_eq!(canonical(addr("[2001:db8::1]:6783")), addr("[2001:db8::1]:6783"));
        assert_eq!(canonical(addr("[fe80::1%3]:6783")), addr("[fe80::1%3]:6783"));
    }
}
