//! A netlink socket to the packet filter.
//!
//! The kernel has dealt with a request when `send` returns, so nothing here waits for an answer.

use std::io::IoSlice;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};

use nix::errno::Errno;
use nix::libc;
use nix::sys::socket::{
    AddressFamily, MsgFlags, NetlinkAddr, SockFlag, SockProtocol, SockType, bind, getsockname, getsockopt, recv,
    sendmsg, setsockopt, socket, sockopt,
};

use super::message::{Message, Messages, batch_marks};

/// More than the kernel puts into one datagram of a listing.
const DATAGRAM: usize = 40 * 1024;
/// What a transaction takes of the send buffer beside its requests.
const OVERHEAD: usize = 128;
/// How often a listing is begun before changes by other programs make it fail.
const LISTING_ATTEMPTS: usize = 16;

/// A socket in the network namespace in which it was opened.
#[derive(Debug)]
pub(super) struct Socket(OwnedFd);

/// Why a transaction changed nothing.
#[derive(Debug, Clone, Copy)]
pub(super) struct Refusal {
    pub(super) errno: Errno,
    /// The number of the first refused request; 0 for the transaction as a whole.
    pub(super) request: u32,
}

/// The kernel's answer to a request.
#[derive(Debug, Default)]
pub(super) struct Answer(Vec<u8>);

impl Answer {
    pub(super) fn messages(&self) -> impl Iterator<Item = Message<'_>> {
        contents(&self.0)
    }
}

/// The messages that are not a status.
fn contents(bytes: &[u8]) -> impl Iterator<Item = Message<'_>> {
    Message::all(bytes).filter(|message| message.status().is_none())
}

impl Socket {
    pub(super) fn open() -> Result<Self, Errno> {
        Self::subscribed(0)
    }

    /// A socket that receives the notices of some groups, each a bit.
    pub(super) fn subscribed(groups: u32) -> Result<Self, Errno> {
        let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
        let fd = socket(AddressFamily::Netlink, SockType::Raw, flags, SockProtocol::NetlinkNetFilter)?;
        bind(fd.as_raw_fd(), &NetlinkAddr::new(0, groups))?;
        Ok(Self(fd))
    }

    /// The number by which notices name this socket.
    pub(super) fn port(&self) -> Option<u32> {
        getsockname::<NetlinkAddr>(self.0.as_raw_fd()).ok().map(|addr| addr.pid())
    }

    /// Sends one request, which asks for a listing or an acknowledgement, and returns the whole answer.
    pub(super) fn ask(&self, request: &Messages) -> Result<Answer, Errno> {
        for _ in 0..LISTING_ATTEMPTS {
            let mut answer = Answer::default();
            self.exchange(request, |datagram| answer.0.extend_from_slice(datagram))?;
            let is_torn = Message::all(&answer.0).any(|message| message.flags & libc::NLM_F_DUMP_INTR as u16 != 0);
            if !is_torn {
                return Ok(answer);
            }
        }
        Err(Errno::EBUSY)
    }

    /// Asks for a listing that may be too long to hold, and passes on each message as it comes.
    pub(super) fn list(&self, request: &Messages, mut each: impl FnMut(Message<'_>)) -> Result<(), Errno> {
        self.exchange(request, |datagram| contents(datagram).for_each(&mut each))
    }

    /// Sends one request, and passes on each datagram of the answer. The last status in them is the outcome.
    fn exchange(&self, request: &Messages, mut each: impl FnMut(&[u8])) -> Result<(), Errno> {
        self.send(&[IoSlice::new(&request.bytes)])?;
        let mut status = Errno::EPROTO as i32;
        self.receive(|datagram| {
            let statuses = Message::all(datagram).filter_map(|message| message.status());
            status = statuses.last().unwrap_or(status);
            each(datagram);
        })?;
        match status {
            0 => Ok(()),
            errno => Err(Errno::from_raw(errno)),
        }
    }

    /// Makes room for a transaction of this many bytes, and returns how many fit. Only the host's root may exceed
    /// `net.core.wmem_max`.
    pub(super) fn reserve(&self, bytes: usize) -> usize {
        let room = || getsockopt(&self.0, sockopt::SndBuf).unwrap_or(0).saturating_sub(OVERHEAD);
        let wanted = bytes + OVERHEAD;
        if room() < bytes && setsockopt(&self.0, sockopt::SndBufForce, &wanted).is_err() {
            // The result shows in the room.
            let _ = setsockopt(&self.0, sockopt::SndBuf, &wanted);
        }
        room()
    }

    /// Carries out these requests as one transaction.
    pub(super) fn commit(&self, requests: &[u8]) -> Result<(), Refusal> {
        let [begin, end] = batch_marks();
        self.transact(&[&begin, requests, &end].map(IoSlice::new))
    }

    /// Has the kernel validate these requests, and change nothing: it rolls back a transaction that has no end.
    pub(super) fn validate(&self, requests: &[u8]) -> Result<(), Refusal> {
        let [begin, _] = batch_marks();
        self.transact(&[&begin, requests].map(IoSlice::new))
    }

    fn transact(&self, parts: &[IoSlice<'_>]) -> Result<(), Refusal> {
        let whole = |errno| Refusal { errno, request: 0 };
        self.send(parts).map_err(whole)?;
        // The kernel answers only what it refuses.
        let mut first = None;
        let received = self.receive(|datagram| {
            first = first.or(Message::all(datagram).find_map(|message| {
                let errno = Errno::from_raw(message.status().filter(|status| *status != 0)?);
                Some(Refusal { errno, request: message.sequence })
            }));
        });
        first.map_or(received.map_err(whole), Err)
    }

    /// Passes on each datagram that waits.
    ///
    /// # Errors
    /// `ENOBUFS` if others were lost, after those that were not.
    pub(super) fn receive(&self, mut each: impl FnMut(&[u8])) -> Result<(), Errno> {
        let (mut datagram, mut outcome) = (vec![0; DATAGRAM], Ok(()));
        loop {
            match recv(self.0.as_raw_fd(), &mut datagram, MsgFlags::empty()) {
                Ok(length) => each(&datagram[..length]),
                Err(Errno::EAGAIN) => return outcome,
                Err(Errno::EINTR) => {}
                Err(Errno::ENOBUFS) => outcome = Err(Errno::ENOBUFS),
                Err(errno) => return Err(errno),
            }
        }
    }

    fn send(&self, parts: &[IoSlice<'_>]) -> Result<(), Errno> {
        sendmsg::<()>(self.0.as_raw_fd(), parts, &[], MsgFlags::empty(), None).map(drop)
    }
}

impl AsFd for Socket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}
