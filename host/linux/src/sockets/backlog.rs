//! Reads how many bytes of a socket still wait to leave this host.
#![expect(unsafe_code, reason = "ioctls that no crate wraps")]

use std::net::{TcpStream, UdpSocket};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};

use nix::libc;

/// Returns the memory that a socket's datagrams take in the queue of a network interface.
pub fn of_datagrams(socket: &UdpSocket) -> usize {
    read(socket.as_fd(), libc::TIOCOUTQ)
}

/// Returns the bytes that TCP has not sent yet.
pub fn of_stream(socket: &TcpStream) -> usize {
    read(socket.as_fd(), libc::SIOCOUTQNSD as libc::Ioctl)
}

fn read(socket: BorrowedFd<'_>, request: libc::Ioctl) -> usize {
    let mut bytes: libc::c_int = 0;
    // SAFETY: the descriptor is open, and both requests write one integer. After an error it is still zero.
    unsafe { libc::ioctl(socket.as_raw_fd(), request, &raw mut bytes) };
    usize::try_from(bytes).unwrap_or(0)
}
