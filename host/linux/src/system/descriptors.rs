//! Passes open files to another process: over a unix socket, or by way of systemd's file descriptor store.

#![allow(unsafe_code)]

use std::io::{self, IoSlice, IoSliceMut};
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{env, process};

use nix::libc;
use nix::sys::socket::{
    ControlMessage, ControlMessageOwned, MsgFlags, getsockopt, recvmsg, sendmsg, setsockopt, sockopt,
};
use nix::unistd::geteuid;

/// The maximum number of descriptors in one message; the kernel's limit, `SCM_MAX_FD`, is 253.
const MAX_DESCRIPTORS_PER_MESSAGE: usize = 250;

/// The first descriptor that a service manager passes (sd_listen_fds(3)).
const FIRST_PASSED: RawFd = 3;

/// Sends copies of these descriptors.
///
/// # Errors
/// The other end is gone, or the socket's timeout has passed.
pub fn send(socket: &UnixStream, descriptors: &[BorrowedFd<'_>]) -> io::Result<()> {
    for batch in descriptors.chunks(MAX_DESCRIPTORS_PER_MESSAGE) {
        let raw: Vec<RawFd> = batch.iter().map(AsRawFd::as_raw_fd).collect();
        let payload = [IoSlice::new(&[0])];
        let rights = [ControlMessage::ScmRights(&raw)];
        sendmsg::<()>(socket.as_raw_fd(), &payload, &rights, MsgFlags::MSG_NOSIGNAL, None)?;
    }
    Ok(())
}

/// Receives `count` descriptors, which must be the number that the other end has passed to [`send`].
///
/// # Errors
/// The other end is gone, the socket's timeout has passed, or this process may not have so many files open.
pub fn receive(socket: &UnixStream, count: usize) -> io::Result<Vec<OwnedFd>> {
    let mut received = Vec::new();
    let mut control = nix::cmsg_space!([RawFd; MAX_DESCRIPTORS_PER_MESSAGE]);
    while received.len() < count {
        let before = received.len();
        let mut byte = [0];
        let mut payload = [IoSliceMut::new(&mut byte)];
        let flags = MsgFlags::MSG_CMSG_CLOEXEC;
        let message = recvmsg::<()>(socket.as_raw_fd(), &mut payload, Some(&mut control), flags)?;
        // The kernel truncates the list only if this process runs out of descriptors.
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

/// Returns the id of the process at the other end of a socket; 0 if it is in a PID namespace that this process does not
/// see.
///
/// # Errors
/// `PermissionDenied` if that process runs neither as root nor as this user.
pub fn trusted_peer(socket: &UnixStream) -> io::Result<u32> {
    let peer = getsockopt(socket, sockopt::PeerCredentials)?;
    if ![0, geteuid().as_raw()].contains(&peer.uid()) {
        return Err(io::ErrorKind::PermissionDenied.into());
    }
    Ok(peer.pid().unsigned_abs())
}

/// Creates a socket pair whose first socket can send this many bytes while nobody reads the second. The bytes wait in
/// kernel memory, which is never swapped.
///
/// # Errors
/// The sockets cannot be created.
pub fn buffered_pair(bytes: usize) -> io::Result<(UnixStream, UnixStream)> {
    let (sender, receiver) = UnixStream::pair()?;
    // A user namespace gets no more than `net.core.wmem_max`, which is enough in a small network.
    setsockopt(&sender, sockopt::SndBufForce, &bytes).or_else(|_| setsockopt(&sender, sockopt::SndBuf, &bytes))?;
    sender.set_nonblocking(true)?;
    Ok((sender, receiver))
}

/// Takes the single descriptor that the service manager has passed under this name, if any. Later calls return `None`.
pub fn take_stored(name: &str) -> Option<OwnedFd> {
    static IS_TAKEN: AtomicBool = AtomicBool::new(false);
    let is_passed =
        env::var("LISTEN_PID") == Ok(process::id().to_string()) && env::var("LISTEN_FDNAMES").as_deref() == Ok(name);
    if !is_passed || IS_TAKEN.swap(true, Ordering::Relaxed) {
        return None;
    }
    // SAFETY: the call only sets a flag, and fails if the descriptor is not open.
    let is_open = unsafe { libc::fcntl(FIRST_PASSED, libc::F_SETFD, libc::FD_CLOEXEC) } == 0;
    if !is_open {
        return None;
    }
    // SAFETY: the descriptor has been open since before this program began, so nothing else owns it.
    Some(unsafe { OwnedFd::from_raw_fd(FIRST_PASSED) })
}
