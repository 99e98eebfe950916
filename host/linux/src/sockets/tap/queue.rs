//! Reading one queue of a TAP device, with and without waiting.
#![allow(unsafe_code)]

use std::fs::File;
use std::io::{self, Read};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::libc;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

/// One queue of a TAP device, for one thread to read.
#[derive(Debug)]
pub struct Queue {
    pub(super) file: File,
    /// True if the descriptor is non-blocking, and waiting is result by `poll`. Otherwise it blocks, and a single read is
    /// made non-blocking by `RWF_NOWAIT`, which TAP devices have since Linux 6.4.
    polled: bool,
}

impl Queue {
    pub(super) fn new(file: File) -> Self {
        Self { file, polled: false }
    }

    /// Wraps a queue that another process has opened and is reading.
    pub(super) fn inherited(file: File) -> io::Result<Self> {
        let flags = OFlag::from_bits_retain(fcntl(&file, FcntlArg::F_GETFL)?);
        let polled = flags.contains(OFlag::O_NONBLOCK);
        Ok(Self { file, polled })
    }

    /// Returns whether the kernel can make a single read non-blocking. The test consumes a pending frame, if there is
    /// one.
    pub(super) fn has_nowait(&self) -> bool {
        let error = self.read_now(&mut [0]).err();
        let errno = error.and_then(|error| error.raw_os_error());
        !matches!(errno, Some(libc::EOPNOTSUPP | libc::ENOSYS))
    }

    /// Makes the descriptor non-blocking, so that later reads wait with `poll`.
    pub(super) fn use_poll(&mut self) -> io::Result<()> {
        fcntl(&self.file, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
        self.polled = true;
        Ok(())
    }

    /// Makes this queue's descriptor refer to `other`, for all threads at once.
    pub(super) fn replace(&self, mut other: Self) -> io::Result<()> {
        if self.polled {
            other.use_poll()?;
        }
        let new = other.file.as_raw_fd();
        let old = self.file.as_raw_fd();
        // SAFETY: both descriptors are open. The old one stays open and keeps its owner: it only refers to another file
        // afterwards.
        Errno::result(unsafe { libc::dup3(new, old, libc::O_CLOEXEC) })?;
        Ok(())
    }

    /// Waits for the next frame, and copies its header and the frame to the start of `buf`, truncated if they do not
    /// fit. Returns their combined length.
    ///
    /// # Errors
    /// The device was deleted, or the thread was [interrupted](crate::system::interrupt).
    pub fn recv(&self, buf: &mut [u8]) -> io::Result<usize> {
        loop {
            // The caller has usually just found the queue empty, so wait before reading.
            if self.polled {
                self.wait()?;
            }
            match (&self.file).read(buf) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                result => return result,
            }
        }
    }

    /// Reads a frame like [`Queue::recv`], but returns `None` instead of waiting if there is none.
    ///
    /// # Errors
    /// The device was deleted.
    pub fn recv_now(&self, buf: &mut [u8]) -> io::Result<Option<usize>> {
        let read = if self.polled { (&self.file).read(buf) } else { self.read_now(buf) };
        match read {
            Err(error) if is_empty(&error) => Ok(None),
            read => read.map(Some),
        }
    }

    fn read_now(&self, buf: &mut [u8]) -> io::Result<usize> {
        let iovec = libc::iovec { iov_base: buf.as_mut_ptr().cast(), iov_len: buf.len() };
        let fd = self.file.as_raw_fd();
        // SAFETY: the descriptor is open, and the one iovec is a buffer that outlives the call.
        let len = unsafe { libc::preadv2(fd, &raw const iovec, 1, -1, libc::RWF_NOWAIT) };
        usize::try_from(len).map_err(|_| io::Error::last_os_error())
    }

    /// Waits until a frame or an error can be read.
    fn wait(&self) -> io::Result<()> {
        let mut polled = [PollFd::new(self.as_fd(), PollFlags::POLLIN)];
        poll(&mut polled, PollTimeout::NONE)?;
        Ok(())
    }
}

impl AsFd for Queue {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }
}

/// Returns whether a read failed only because there was no frame.
fn is_empty(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted)
}
