//! A netlink socket to the packet filter.
//!
//! The kernel has dealt with a request when `send` returns, so nothing here waits for a reply.

use std::io::IoSlice;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};

use nix::errno::Errno;
use nix::libc;
use nix::sys::socket::{
    AddressFamily, MsgFlags, NetlinkAddr, SockFlag, SockProtocol, SockType, bind, getsockname, getsockopt, recv,
    sendmsg, setsockopt, socket, sockopt,
};

use super::message::{Messages, batch_delimiters};
use crate::net::message::Message;

/// The size of the receive buffer: more than the kernel puts into one datagram of a listing.
const MAX_DATAGRAM_LEN: usize = 40 * 1024;
/// The bytes of the send buffer that a transaction needs in addition to its requests.
const TRANSACTION_OVERHEAD: usize = 128;
/// The number of times that a listing is tried while other programs' changes keep interrupting it.
const MAX_LISTING_ATTEMPTS: usize = 16;

/// A netfilter netlink socket, bound to the network namespace in which it was opened.
#[derive(Debug)]
pub(super) struct Socket(OwnedFd);

/// The kernel's refusal of a transaction, which therefore changed nothing.
#[derive(Debug, Clone, Copy)]
pub(super) struct Refusal {
    pub(super) errno: Errno,
    /// The number of the first refused request; 0 for the transaction as a whole.
    pub(super) request: u32,
}

impl Refusal {
    fn of_transaction(errno: Errno) -> Self {
        Self { errno, request: 0 }
    }

    fn from_message(message: Message<'_>) -> Option<Self> {
        match message.status()? {
            0 => None,
            status => Some(Self { errno: Errno::from_raw(status), request: message.sequence }),
        }
    }
}

/// The kernel's reply to a request.
#[derive(Debug, Default)]
pub(super) struct Reply(Vec<u8>);

impl Reply {
    pub(super) fn messages(&self) -> impl Iterator<Item = Message<'_>> {
        contents(&self.0)
    }
}

/// Returns the messages in `bytes` other than status messages.
fn contents(bytes: &[u8]) -> impl Iterator<Item = Message<'_>> {
    Message::all(bytes).filter(|message| message.status().is_none())
}

impl Socket {
    pub(super) fn open() -> Result<Self, Errno> {
        Self::subscribed(0)
    }

    /// Opens a socket that receives the notifications of some multicast groups. `groups` has one bit for each group.
    pub(super) fn subscribed(groups: u32) -> Result<Self, Errno> {
        let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
        let fd = socket(AddressFamily::Netlink, SockType::Raw, flags, SockProtocol::NetlinkNetFilter)?;
        bind(fd.as_raw_fd(), &NetlinkAddr::new(0, groups))?;
        Ok(Self(fd))
    }

    /// Returns the netlink port id by which notifications identify this socket.
    pub(super) fn port(&self) -> Option<u32> {
        getsockname::<NetlinkAddr>(self.0.as_raw_fd()).ok().map(|addr| addr.pid())
    }

    /// Sends one request, which asks for a listing or an acknowledgement, and returns the whole reply.
    pub(super) fn query(&self, request: &Messages) -> Result<Reply, Errno> {
        for _ in 0..MAX_LISTING_ATTEMPTS {
            let mut reply = Reply::default();
            self.exchange(request, |datagram| reply.0.extend_from_slice(datagram))?;
            let was_interrupted =
                Message::all(&reply.0).any(|message| message.flags & libc::NLM_F_DUMP_INTR as u16 != 0);
            if !was_interrupted {
                return Ok(reply);
            }
        }
        Err(Errno::EBUSY)
    }

    /// Requests a listing that may be too long to hold in memory, and calls `each` for every message as it arrives.
    pub(super) fn list(&self, request: &Messages, mut each: impl FnMut(Message<'_>)) -> Result<(), Errno> {
        self.exchange(request, |datagram| contents(datagram).for_each(&mut each))
    }

    /// Sends one request, and calls `each` for every datagram of the reply. The last status in them is the result.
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

    /// Enlarges the send buffer for a transaction of this many bytes, and returns how many bytes fit. Only the host's
    /// root may exceed `net.core.wmem_max`.
    pub(super) fn reserve(&self, bytes: usize) -> usize {
        let capacity = self.capacity();
        if capacity >= bytes {
            return capacity;
        }
        let wanted = bytes + TRANSACTION_OVERHEAD;
        if setsockopt(&self.0, sockopt::SndBufForce, &wanted).is_err() {
            // A failure shows in the returned capacity.
            let _ = setsockopt(&self.0, sockopt::SndBuf, &wanted);
        }
        self.capacity()
    }

    /// Returns the number of bytes of requests that fit into one transaction.
    fn capacity(&self) -> usize {
        getsockopt(&self.0, sockopt::SndBuf).unwrap_or(0).saturating_sub(TRANSACTION_OVERHEAD)
    }

    /// Commits these requests as one transaction.
    pub(super) fn commit(&self, requests: &[u8]) -> Result<(), Refusal> {
        let [begin, end] = batch_delimiters();
        self.transact(&[&begin, requests, &end].map(IoSlice::new))
    }

    /// Validates these requests without changing anything: the kernel rolls back a transaction that has no end message.
    pub(super) fn validate(&self, requests: &[u8]) -> Result<(), Refusal> {
        let [begin, _] = batch_delimiters();
        self.transact(&[&begin, requests].map(IoSlice::new))
    }

    fn transact(&self, parts: &[IoSlice<'_>]) -> Result<(), Refusal> {
        self.send(parts).map_err(Refusal::of_transaction)?;

        // The kernel replies only to the requests that it refuses.
        let mut first_refusal = None;
        let received = self.receive(|datagram| {
            if first_refusal.is_none() {
                first_refusal = Message::all(datagram).find_map(Refusal::from_message);
            }
        });
        match first_refusal {
            Some(refusal) => Err(refusal),
            None => received.map_err(Refusal::of_transaction),
        }
    }

    /// Calls `each` for every pending datagram.
    ///
    /// # Errors
    /// `ENOBUFS` if datagrams were lost. The remaining ones have been passed to `each` by then.
    pub(super) fn receive(&self, mut each: impl FnMut(&[u8])) -> Result<(), Errno> {
        let mut datagram = vec![0; MAX_DATAGRAM_LEN];
        let mut outcome = Ok(());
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
