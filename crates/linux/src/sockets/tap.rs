//! The router's end of its port on the bridge: frames out of the kernel, frames into it.
//!
//! Each frame is preceded by a header that describes pending offload work in either direction: a checksum to fill in,
//! or a super-frame to segment. This lets 64 KiB from a container pass in one call. This crate does not interpret the
//! header.
//!
//! Synchronous, for the plain threads of the data plane. The device is *persistent*: it stays when
//! the router ends, so that the bridge keeps its port, its entries and its MTU over a restart; while
//! nobody is attached it has no carrier and nothing queues up.
//!
//! Deleting the device is final: readers get an error ([`is_gone`]) and reattach ([`Tap::attach_again`]), which takes
//! effect for all threads.
//!
//! With several queues the kernel picks one by the hash of a frame's flow, so a flow stays in order.
//!
//! Invariant: one router at a time. A device somebody else is attached to is another router's.

mod device;
mod queue;

use std::io::{self, IoSlice, Write};
use std::iter;
use std::num::NonZeroUsize;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Once;

use nix::libc::{EBADFD, EBUSY, EINVAL, EPERM};
use thiserror::Error;
use tracing::info;

use device::{KINDS, MULTI_QUEUE, SINGLE_QUEUE, TUN, open_first};
pub use queue::Queue;

/// Bytes before each frame (`struct virtio_net_hdr`).
pub const HEADER_LEN: usize = 10;

/// An attached TAP device. One thread may read each queue while any number of others send.
#[derive(Debug)]
pub struct Tap {
    name: String,
    /// At least one.
    queues: Vec<Queue>,
    /// Where frames are written to if there are several queues. The kernel would move a flow to the queue that its
    /// answers are written to, unless that is detached.
    detached: Option<Queue>,
    segments_udp: bool,
}

/// Why there is no TAP device.
#[derive(Debug, Error)]
pub enum TapError {
    /// Somebody is attached to it.
    #[error(
        "the TAP device {0} is in use: another weft router is running with it; stop that one, or choose another name with --tap"
    )]
    Busy(String),
    /// The TUN/TAP driver cannot be opened.
    #[error(
        "cannot open {TUN}: {0}; run weft as root, and load the driver with `modprobe tun`; in a container, start it with `--device {TUN}`"
    )]
    NoDriver(#[source] io::Error),
    /// We may not make or attach to devices.
    #[error(
        "cannot attach to the TAP device {name}: {source}; weft needs the capability CAP_NET_ADMIN: run it as root, or its container with `--cap-add NET_ADMIN`"
    )]
    Forbidden {
        /// The device.
        name: String,
        /// How it failed.
        source: io::Error,
    },
    /// There is a link of this name that is no TAP device.
    #[error("there is a link {0} that is not a TAP device: remove it, or choose another name with --tap")]
    NotATap(String),
    /// It failed otherwise.
    #[error("cannot attach to the TAP device {name}: {source}")]
    Attach {
        /// The device.
        name: String,
        /// How it failed.
        source: io::Error,
    },
}

impl Tap {
    /// Attaches to a device with one queue, as [`Tap::with_queues`] does.
    ///
    /// # Errors
    /// As there.
    pub fn attach(name: &str) -> Result<Self, TapError> {
        Self::with_queues(name, NonZeroUsize::MIN)
    }

    /// Attaches to a device of this network namespace. If there is none, or one of another kind (one queue or
    /// several, no Ethernet), it is created anew, and then has yet to become a port of the bridge.
    ///
    /// # Errors
    /// There is no driver, rights are missing, or the name is taken by another router or another kind of link.
    pub fn with_queues(name: &str, queues: NonZeroUsize) -> Result<Self, TapError> {
        Self::open(name, queues.get()).map_err(|error| explain(name, error))
    }

    /// The device behind the [`Tap::descriptors`] of another process; `None` if it is gone. No frame is read.
    pub fn inherit(descriptors: Vec<OwnedFd>) -> Option<Self> {
        let queues = descriptors.into_iter().map(|fd| Queue::inherited(fd.into()).ok());
        let mut queues: Vec<Queue> = queues.collect::<Option<_>>()?;
        let detached = (queues.len() > 1).then(|| queues.pop()).flatten();
        let first = &queues.first()?.file;
        Some(Self {
            name: device::name(first).ok()?,
            segments_udp: device::set_offloads(first).ok()?,
            queues,
            detached,
        })
    }

    /// All that is open of the device.
    pub fn descriptors(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        self.queues.iter().chain(&self.detached).map(AsFd::as_fd)
    }

    /// The name of the device.
    pub fn name(&self) -> &str {
        &self.name
    }

    fn open(name: &str, count: usize) -> io::Result<Self> {
        let kind = if count > 1 { MULTI_QUEUE } else { SINGLE_QUEUE };
        let first = match open_first(name, kind) {
            Err(error) if error.raw_os_error() == Some(EINVAL) => {
                remove(name)?;
                open_first(name, kind)?
            }
            first => first?,
        };
        device::set_persistent(&first, true)?;
        let segments_udp = device::set_offloads(&first)?;
        let further = || device::open(name, kind).map(Queue::new);
        let queues = iter::once(Ok(Queue::new(first))).chain(iter::repeat_with(further));
        let tap = Self {
            name: name.to_owned(),
            queues: queues.take(count).collect::<io::Result<_>>()?,
            detached: (count > 1).then(further).transpose()?,
            segments_udp,
        };
        if let Some(queue) = &tap.detached {
            device::detach(&queue.file)?;
        }
        if tap.queue().has_nowait() {
            return Ok(tap);
        }
        static LOGGED: Once = Once::new();
        LOGGED.call_once(|| {
            info!("this kernel has no non-blocking reads of a TAP: weft polls it");
        });
        tap.older_way()
    }

    /// Switches to the read method for kernels before Linux 6.4, which costs one more system call whenever the queue is
    /// empty. Attaching does this automatically if needed.
    ///
    /// # Errors
    /// The kernel does not make it non-blocking.
    pub fn older_way(mut self) -> io::Result<Self> {
        self.queues.iter_mut().try_for_each(Queue::use_poll)?;
        Ok(self)
    }

    /// Attaches to the device of the same name after this one was removed ([`is_gone`]); if there is none, it is
    /// created, and then has yet to become a port of the bridge. All threads that have this TAP have the new
    /// device from here on.
    ///
    /// # Errors
    /// As [`Tap::with_queues`].
    pub fn attach_again(&self) -> Result<(), TapError> {
        let replaced = Self::open(&self.name, self.queues.len()).and_then(|new| {
            let old = self.queues.iter().chain(&self.detached);
            let new = new.queues.into_iter().chain(new.detached);
            old.zip(new).try_for_each(|(old, new)| old.replace(new))
        });
        replaced.map_err(|error| explain(&self.name, error))
    }

    /// The first queue, and the only one unless more were asked for.
    pub fn queue(&self) -> &Queue {
        &self.queues[0]
    }

    /// All queues. Each must be read, or the flows hashed to it stall.
    pub fn queues(&self) -> &[Queue] {
        &self.queues
    }

    /// Hands a frame to the bridge. Never waits.
    ///
    /// # Errors
    /// If the device is down or gone, has no room, or the header does not fit the frame.
    pub fn send(&self, header: &[u8; HEADER_LEN], frame: &[u8]) -> io::Result<()> {
        self.send_vectored([header, frame])
    }

    /// As [`Tap::send`], for a header and a frame that are the concatenation of these parts.
    ///
    /// # Errors
    /// As there. A frame of more than 64 KiB also fails before Linux 6.6, and when memory is fragmented.
    pub fn send_vectored<const N: usize>(&self, parts: [&[u8]; N]) -> io::Result<()> {
        let parts = parts.map(IoSlice::new);
        let queue = self.detached.as_ref().unwrap_or(self.queue());
        (&queue.file).write_vectored(&parts).map(drop)
    }

    /// Whether the kernel segments super-frames of UDP datagrams that are sent to it (since Linux 6.2).
    pub fn segments_udp(&self) -> bool {
        self.segments_udp
    }
}

/// Whether reading a TAP failed because somebody removed the device. It does not come back by itself.
pub fn is_gone(error: &io::Error) -> bool {
    error.raw_os_error() == Some(EBADFD)
}

/// Removes a device of whatever kind that nobody is attached to: it ends with its last descriptor unless it is
/// persistent.
fn remove(name: &str) -> io::Result<()> {
    for kind in KINDS {
        match open_first(name, kind) {
            Err(error) if error.raw_os_error() == Some(EINVAL) => {}
            opened => return device::set_persistent(&opened?, false),
        }
    }
    Ok(())
}

fn explain(name: &str, source: io::Error) -> TapError {
    if let Err(error) = device::driver() {
        return TapError::NoDriver(error);
    }
    let name = name.to_owned();
    match source.raw_os_error() {
        Some(EBUSY) => TapError::Busy(name),
        Some(EPERM) => TapError::Forbidden { name, source },
        Some(EINVAL) => TapError::NotATap(name),
        Some(_) | None => TapError::Attach { name, source },
    }
}

#[cfg(test)]
mod tests;
