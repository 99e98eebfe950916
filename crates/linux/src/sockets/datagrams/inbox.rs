//! Receives a socket's pending datagrams in one call, whether or not the kernel coalesced them.
#![allow(unsafe_code)]

use std::io;
use std::mem::MaybeUninit;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::os::fd::AsRawFd;
use std::ptr;

use nix::libc;
use socket2::{SockAddr, SockAddrStorage};

use super::Control;
use crate::sockets::udp::canonical;
use crate::system::allocator::untouched_buffer;

/// Batches per call if the kernel does not coalesce, so that each is one datagram: as many as a sender sends together.
const MAX_SINGLE: usize = 64;
/// Batches per call otherwise.
const MAX_COUPLED: usize = 4;
/// The longest batch, with room to spare.
const ROOM: usize = 65_536 + 256;

/// What was received.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Received {
    /// Bytes of all datagrams together.
    pub len: usize,
    /// Length of each but the last, which may be shorter.
    pub size: usize,
    /// Who sent them.
    pub from: SocketAddr,
    /// To which of our addresses.
    pub to: Option<IpAddr>,
}

/// Receives datagrams from a socket and holds them until the next call.
///
/// Each batch has its own maximum-size buffer. Little of that becomes resident (at most 4 MB): single datagrams touch
/// only the start of their buffer, and only a few coalesced batches are read at once.
pub struct Inbox {
    room: Box<[u8]>,
    places: Box<[Place]>,
    messages: Box<[libc::mmsghdr]>,
    received: Vec<Received>,
    /// Trains to take in the next call.
    most: usize,
}

/// The kernel's metadata for a batch, and the location of its bytes.
#[derive(Clone)]
struct Place {
    sender: libc::sockaddr_storage,
    control: Control,
    part: libc::iovec,
}

impl Default for Inbox {
    fn default() -> Self {
        // SAFETY: all zeroes is an empty address and an empty message.
        let (sender, message) = unsafe { (MaybeUninit::zeroed().assume_init(), MaybeUninit::zeroed().assume_init()) };
        let place =
            Place { sender, control: Control::default(), part: libc::iovec { iov_base: ptr::null_mut(), iov_len: 0 } };
        Self {
            room: untouched_buffer(MAX_SINGLE * ROOM),
            places: vec![place; MAX_SINGLE].into(),
            messages: vec![message; MAX_SINGLE].into(),
            received: Vec::with_capacity(MAX_SINGLE),
            most: MAX_COUPLED,
        }
    }
}

impl Inbox {
    /// Receives pending datagrams, replacing the previous ones. If there are none, it returns empty: immediately, or
    /// after the socket's timeout if `wait` is set.
    ///
    /// # Errors
    /// The kernel's error, which may concern an earlier, undelivered datagram.
    pub fn receive(&mut self, socket: &UdpSocket, wait: bool) -> io::Result<()> {
        self.received.clear();
        self.make_room();
        let flags = match wait {
            true => libc::MSG_WAITFORONE,
            false => libc::MSG_DONTWAIT,
        };
        // SAFETY: the descriptor is open, there are at least as many messages as the count passed, and their buffers
        // have the stated lengths and outlive the call.
        let count = unsafe {
            libc::recvmmsg(socket.as_raw_fd(), self.messages.as_mut_ptr(), self.most as _, flags as _, ptr::null_mut())
        };
        let Ok(count) = usize::try_from(count) else {
            let error = io::Error::last_os_error();
            let nothing_there = [io::ErrorKind::WouldBlock, io::ErrorKind::Interrupted];
            return match nothing_there.contains(&error.kind()) {
                true => Ok(()),
                false => Err(error),
            };
        };
        for (message, place) in self.messages.iter().zip(&self.places).take(count) {
            self.received.push(read(message, place)?);
        }
        if self.received.iter().any(|train| train.size < train.len) {
            self.most = MAX_COUPLED;
        } else if count == self.most {
            self.most = MAX_SINGLE;
        }
        Ok(())
    }

    /// Prepares the buffers for the next batches.
    fn make_room(&mut self) {
        let rooms = self.room.chunks_exact_mut(ROOM);
        let places = rooms.zip(&mut self.places).take(self.most);
        for ((room, place), message) in places.zip(&mut self.messages) {
            place.part.iov_base = room.as_mut_ptr().cast();
            place.part.iov_len = room.len();
            let message = &mut message.msg_hdr;
            message.msg_name = (&raw mut place.sender).cast();
            message.msg_namelen = size_of::<libc::sockaddr_storage>() as _;
            message.msg_iov = &raw mut place.part;
            message.msg_iovlen = 1;
            message.msg_control = (&raw mut place.control).cast();
            message.msg_controllen = size_of::<Control>() as _;
        }
    }

    /// The received batches in order of arrival, each with its consecutive datagrams.
    pub fn trains(&mut self) -> impl ExactSizeIterator<Item = (Received, &mut [u8])> {
        let rooms = self.room.chunks_exact_mut(ROOM);
        let trains = self.received.iter().zip(rooms);
        trains.map(|(train, room)| (*train, room.get_mut(..train.len).unwrap_or_default()))
    }
}

/// Reads the metadata of a received batch.
fn read(message: &libc::mmsghdr, place: &Place) -> io::Result<Received> {
    let mut sender = SockAddrStorage::zeroed();
    // SAFETY: it is room for such an address, and the kernel has written one of this length.
    let from = unsafe {
        *sender.view_as() = place.sender;
        SockAddr::new(sender, message.msg_hdr.msg_namelen)
    };
    let from = from.as_socket().ok_or(io::ErrorKind::InvalidData)?;
    let len = message.msg_len as usize;
    let mut received = Received { len, size: len, from: canonical(from), to: None };
    note_control(&message.msg_hdr, &mut received);
    Ok(received)
}

/// Reads the control messages: the length of each datagram in a batch, and the destination address.
fn note_control(message: &libc::msghdr, received: &mut Received) {
    // SAFETY: the message is one the kernel has filled in, its control buffer still there; the library's
    // functions stay inside of it, and what is read is as long as the kernel writes it for its kind.
    unsafe {
        let mut entry = libc::CMSG_FIRSTHDR(message);
        while let Some(header) = entry.as_ref() {
            let data = libc::CMSG_DATA(entry);
            match (header.cmsg_level, header.cmsg_type) {
                (libc::SOL_UDP, libc::UDP_GRO) => {
                    let size = data.cast::<libc::c_int>().read_unaligned();
                    let size = usize::try_from(size).ok().filter(|size| *size > 0);
                    received.size = size.unwrap_or(received.len);
                }
                (libc::SOL_IP, libc::IP_PKTINFO) => {
                    let info = data.cast::<libc::in_pktinfo>().read_unaligned();
                    received.to = Some(Ipv4Addr::from(u32::from_be(info.ipi_addr.s_addr)).into());
                }
                (libc::SOL_IPV6, libc::IPV6_PKTINFO) => {
                    let info = data.cast::<libc::in6_pktinfo>().read_unaligned();
                    let to = Ipv6Addr::from(info.ipi6_addr.s6_addr);
                    received.to = Some(IpAddr::from(to).to_canonical());
                }
                _ => {}
            }
            entry = libc::CMSG_NXTHDR(message, entry);
        }
    }
}
