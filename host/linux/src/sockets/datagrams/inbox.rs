//! Receives a socket's pending datagrams in one call, whether or not the kernel coalesced them.
#![allow(unsafe_code)]

use std::io;
use std::mem::MaybeUninit;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::os::fd::AsRawFd;
use std::ptr;

use nix::libc;
use socket2::{SockAddr, SockAddrStorage};
use weft_wire::ecn::Ecn;

use super::ControlBuffer;
use crate::sockets::udp::canonical;
use crate::system::allocator::untouched_buffer;

/// The maximum number of trains per call while the kernel does not coalesce, so that each is one datagram. It is as
/// many datagrams as a sender sends together.
const MAX_SINGLE_DATAGRAMS: usize = 64;
/// The maximum number of trains per call while the kernel coalesces; small, so that few buffers become resident.
const MAX_COALESCED_TRAINS: usize = 4;
/// The size of the buffer for one train: the longest IP packet, and some spare bytes.
const TRAIN_BUFFER_SIZE: usize = 65_536 + 256;

/// The length and addresses of one received train of datagrams.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReceivedTrain {
    /// The total length of the train's datagrams in bytes.
    pub len: usize,
    /// The length of each datagram but the last, which may be shorter.
    pub size: usize,
    /// The sender's address and port.
    pub from: SocketAddr,
    /// The local address that the datagrams were sent to, if the kernel reported it.
    pub to: Option<IpAddr>,
    /// The ECN field of the datagrams, if the socket reports it.
    pub ecn: Ecn,
}

/// Receives datagrams from a socket and holds them until the next call.
///
/// Each train has its own maximum-size buffer. Little of that becomes resident (at most 4 MB): single datagrams touch
/// only the start of their buffer, and only a few coalesced trains are read at once.
pub struct Inbox {
    buffers: Box<[u8]>,
    slots: Box<[Slot]>,
    messages: Box<[libc::mmsghdr]>,
    received: Vec<ReceivedTrain>,
    /// The maximum number of trains to receive in the next call.
    max_trains: usize,
}

/// The kernel's metadata for a train, and the location of its bytes.
#[derive(Clone)]
struct Slot {
    sender: libc::sockaddr_storage,
    control: ControlBuffer,
    iovec: libc::iovec,
}

impl Default for Inbox {
    fn default() -> Self {
        // SAFETY: all zeroes is an empty address.
        let sender: libc::sockaddr_storage = unsafe { MaybeUninit::zeroed().assume_init() };
        // SAFETY: all zeroes is an empty message.
        let message: libc::mmsghdr = unsafe { MaybeUninit::zeroed().assume_init() };
        let slot = Slot {
            sender,
            control: ControlBuffer::default(),
            iovec: libc::iovec { iov_base: ptr::null_mut(), iov_len: 0 },
        };
        Self {
            buffers: untouched_buffer(MAX_SINGLE_DATAGRAMS * TRAIN_BUFFER_SIZE),
            slots: vec![slot; MAX_SINGLE_DATAGRAMS].into(),
            messages: vec![message; MAX_SINGLE_DATAGRAMS].into(),
            received: Vec::with_capacity(MAX_SINGLE_DATAGRAMS),
            max_trains: MAX_COALESCED_TRAINS,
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
        self.prepare_buffers();
        let flags = if wait { libc::MSG_WAITFORONE } else { libc::MSG_DONTWAIT };
        // SAFETY: the descriptor is open, there are at least as many messages as the count passed, and their buffers
        // have the stated lengths and outlive the call.
        let count = unsafe {
            libc::recvmmsg(
                socket.as_raw_fd(),
                self.messages.as_mut_ptr(),
                self.max_trains as _,
                flags as _,
                ptr::null_mut(),
            )
        };
        let Ok(count) = usize::try_from(count) else {
            let error = io::Error::last_os_error();
            if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) {
                return Ok(());
            }
            return Err(error);
        };

        for (message, slot) in self.messages.iter().zip(&self.slots).take(count) {
            self.received.push(read_metadata(message, slot)?);
        }
        let is_coalesced = self.received.iter().any(|train| train.size < train.len);
        if is_coalesced || count == 1 {
            self.max_trains = MAX_COALESCED_TRAINS;
        } else if count == self.max_trains {
            self.max_trains = MAX_SINGLE_DATAGRAMS;
        }
        Ok(())
    }

    /// Prepares the buffers for the next trains.
    fn prepare_buffers(&mut self) {
        let (buffers, _) = self.buffers.as_chunks_mut::<TRAIN_BUFFER_SIZE>();
        let slots = buffers.iter_mut().zip(&mut self.slots).take(self.max_trains);
        for ((buffer, slot), message) in slots.zip(&mut self.messages) {
            slot.iovec.iov_base = buffer.as_mut_ptr().cast();
            slot.iovec.iov_len = buffer.len();
            let message = &mut message.msg_hdr;
            message.msg_name = (&raw mut slot.sender).cast();
            message.msg_namelen = size_of::<libc::sockaddr_storage>() as _;
            message.msg_iov = &raw mut slot.iovec;
            message.msg_iovlen = 1;
            message.msg_control = (&raw mut slot.control).cast();
            message.msg_controllen = size_of::<ControlBuffer>() as _;
        }
    }

    /// Returns the received trains in order of arrival, each with its consecutive datagrams.
    pub fn trains(&mut self) -> impl ExactSizeIterator<Item = (ReceivedTrain, &mut [u8])> {
        let (buffers, _) = self.buffers.as_chunks_mut::<TRAIN_BUFFER_SIZE>();
        let trains = self.received.iter().zip(buffers);
        trains.map(|(train, buffer)| (*train, buffer.get_mut(..train.len).unwrap_or_default()))
    }
}

/// Reads the metadata of a received train.
fn read_metadata(message: &libc::mmsghdr, slot: &Slot) -> io::Result<ReceivedTrain> {
    let mut sender = SockAddrStorage::zeroed();
    // SAFETY: the storage has space for such an address, and the kernel has written one of this length.
    let sender_addr = unsafe {
        *sender.view_as() = slot.sender;
        SockAddr::new(sender, message.msg_hdr.msg_namelen)
    };
    let from = sender_addr.as_socket().ok_or(io::ErrorKind::InvalidData)?;
    let len = message.msg_len as usize;
    let mut received = ReceivedTrain { len, size: len, from: canonical(from), to: None, ecn: Ecn::NotEct };
    read_control_messages(&message.msg_hdr, &mut received);
    Ok(received)
}

/// Reads the control messages: the length of each datagram in a train, and the destination address.
fn read_control_messages(message: &libc::msghdr, received: &mut ReceivedTrain) {
    // SAFETY: the message is one that the kernel has filled in, and its control buffer still exists. The `CMSG_…`
    // functions stay inside that buffer, and each value that is read is as long as the kernel writes it for its type.
    unsafe {
        let mut entry = libc::CMSG_FIRSTHDR(message);
        while let Some(header) = entry.as_ref() {
            let data = libc::CMSG_DATA(entry);
            match (header.cmsg_level, header.cmsg_type) {
                (libc::SOL_UDP, libc::UDP_GRO) => {
                    let size = data.cast::<libc::c_int>().read_unaligned();

                    received.size = match usize::try_from(size) {
                        Ok(0) | Err(_) => received.len,
                        Ok(size) => size,
                    };
                }
                (libc::SOL_IP, libc::IP_TOS) => received.ecn = Ecn::of(data.read()),
                (libc::SOL_IPV6, libc::IPV6_TCLASS) => {
                    received.ecn = Ecn::of(data.cast::<libc::c_int>().read_unaligned() as u8)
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
