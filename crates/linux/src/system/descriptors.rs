//! Passes open files to another process: over a unix socket, or by way of systemd's file descriptor store.

#![allow(unsafe_code)]

use std::io::{self, IoSlice, IoSliceMut};
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicBool, Ordering};

use nix::libc;
use nix::sys::socket::{
    ControlMessage, ControlMessageOwned, MsgFlags, getsockopt, recvmsg, sendmsg, setsockopt, sockopt,
};
use nix::unistd::geteuid;

/// The most descriptors that go with one byte; the kernel's `SCM_MAX_FD` is 253.
const BATCH: usize = 250;

/// The first descriptor that a service manager passes (sd_listen_fds(3)).
const FIRST_PASSED: RawFd = 3;

/// Sends copies of these descriptors.
///
/// # Errors
/// The other end is gone, or the socket's timeout has passed.
pub fn send(socket: &UnixStream, descriptors: &[BorrowedFd<'_>]) -> io::Result<()> {
    for batch in descriptors.chunks(BATCH) {
        let raw: Vec<RawFd> = batch.iter().map(AsRawFd::as_raw_fd).collect();
        let (byte, rights) = ([IoSlice::new(&[0])], [ControlMessage::ScmRights(&raw)]);
        sendmsg::<()>(socket.as_raw_fd(), &byte, &rights, MsgFlags::MSG_NOSIGNAL, None)?;
    }
    Ok(())
}

/// Receives as many descriptors as the other end has passed to [`send`].
///
/// # Errors
/// The other end is gone, the socket's timeout has passed, or this process may not have so many files open.
pub fn receive(socket: &UnixStream, count: usize) -> io::Result<Vec<OwnedFd>> {
    let (mut received, mut room) = (Vec::new(), nix::cmsg_space!([RawFd; BATCH]));
    while received.len() < count {
        let (mut byte, before) = ([0], received.len());
        let mut byte = [IoSliceMut::new(&mut byte)];
        let flags = MsgFlags::MSG_CMSG_CLOEXEC;
        let message = recvmsg::<()>(socket.as_raw_fd(), &mut byte, Some(&mut room), flags)?;
        // The kernel cuts the list short only for lack of descriptors.
        for part in message.cmsgs().map_err(|_| io::Error::from_raw_os_error(libc::EMFILE))? {
            if let ControlMessageOwned::ScmRights(raw) = part {
                // SAFETY: the kernel has just opened these for us, so nothing else owns them.
                received.extend(raw.into_iter().map(|fd| unsafe { OwnedFd::from_raw_fd(fd) }));
            }
        }
        if received.len() == before {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(received)
}

/// The process at the other end; 0 if it is in a PID namespace that this process does not see.
///
/// # Errors
/// It is neither root's nor this user's.
pub fn trusted_peer(socket: &UnixStream) -> io::Result<u32> {
    let peer = getsockopt(socket, sockopt::PeerCredentials)?;
    if ![0, geteuid().as_raw()].contains(&peer.uid()) {
        return Err(io::ErrorKind::PermissionDenied.into());
    }
    Ok(peer.pid().unsigned_abs())
}

/// A pair of sockets whose first can send this many bytes while nobody reads the second. They wait in the kernel's
/// memory, which is never swapped.
///
/// # Errors
/// The capability `CAP_NET_ADMIN` is missing.
pub fn buffered_pair(bytes: usize) -> io::Result<(UnixStream, UnixStream)> {
    let (sender, receiver) = UnixStream::pair()?;
    setsockopt(&sender, sockopt::SndBufForce, &bytes)?;
    sender.set_nonblocking(true)?;
    Ok((sender, receiver))
}

/// The one descriptor that the service manager has passed under this name, if so. Only the first call gets it.
pub fn take_stored(name: &str) -> Option<OwnedFd> {
    static IS_TAKEN: AtomicBool = AtomicBool::new(false);
    let is = |variable, value: &str| std::env::var(variable).is_ok_and(|found| found == value);
    let is_passed = is("LISTEN_PID", &std::process::id().to_string()) && is("LISTEN_FDNAMES", name);
    if !is_passed || IS_TAKEN.swap(true, Ordering::Relaxed) {
        return None;
    }
    // SAFETY: the call only sets a flag, and fails if the descriptor is not open.
    let is_open = unsafe { libc::fcntl(FIRST_PASSED, libc::F_SETFD, libc::FD_CLOEXEC) } == 0;
    // SAFETY: it has been open since before this program began, so nothing else owns it.
    is_open.then(|| unsafe { OwnedFd::from_raw_fd(FIRST_PASSED) })
}
