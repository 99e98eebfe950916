//! The router's end of its port on the bridge: a TAP device, through which it reads and writes frames.
//!
//! Each frame is preceded by a header that describes pending offload work in either direction: a checksum to fill in,
//! or a super-frame to segment. This lets 64 KiB from a container pass in one call. This crate does not interpret the
//! header.
//!
//! All calls are synchronous, for the plain threads of the data plane. The device is *persistent*: it stays when the
//! router exits, so that the bridge keeps its port, its entries and its MTU over a restart. While no process is
//! attached, the device has no carrier and nothing queues up.
//!
//! Deleting the device is final: readers get an error ([`is_gone`]) and reattach ([`Tap::attach_again`]), which takes
//! effect for all threads.
//!
//! With several queues the kernel picks one by the hash of a frame's flow, so a flow stays in order.
//!
//! Invariant: only one router uses a device at a time. A device that another process is attached to is left alone.

mod device;
mod queue;

use std::io::{self, IoSlice, Write};
use std::num::NonZeroUsize;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Once;

use nix::libc::{EBADFD, EBUSY, EINVAL, EPERM};
use thiserror::Error;
use tracing::info;

use device::{KINDS, MULTI_QUEUE, SINGLE_QUEUE, TUN, open_first};

use super::steering::steer_frames;
pub use queue::Queue;

/// The length of the offload header that precedes each frame (`struct virtio_net_hdr`).
pub const HEADER_LEN: usize = 10;

/// An attached TAP device. One thread may read each queue while any number of others send.
#[derive(Debug)]
pub struct Tap {
    name: String,
    /// The queues that frames are read from; at least one.
    queues: Vec<Queue>,
    /// The queue that frames are written to if there are several. The kernel would move a flow to the queue that its
    /// replies are written to, unless that queue is detached.
    detached: Option<Queue>,
    segments_udp: bool,
}

/// The reason why attaching to a TAP device failed.
#[derive(Debug, Error)]
pub enum TapError {
    /// Another process is attached to the device.
    #[error(
        "the TAP device {0} is in use: another weft router is running with it; stop that one, or choose another name with --tap"
    )]
    Busy(String),
    /// The TUN/TAP driver cannot be opened.
    #[error(
        "cannot open {TUN}: {0}; run weft as root, and load the driver with `modprobe tun`; in a container, start it with `--device {TUN}`"
    )]
    NoDriver(#[source] io::Error),
    /// This process may not create devices or attach to them.
    #[error(
        "cannot attach to the TAP device {name}: {source}; weft needs the capability CAP_NET_ADMIN: run it as root, or its container with `--cap-add NET_ADMIN`"
    )]
    Forbidden {
        /// The name of the device.
        name: String,
        /// The kernel's error.
        source: io::Error,
    },
    /// There is a link of this name that is not a TAP device.
    #[error("there is a link {0} that is not a TAP device: remove it, or choose another name with --tap")]
    NotATap(String),
    /// Attaching failed for another reason.
    #[error("cannot attach to the TAP device {name}: {source}")]
    Attach {
        /// The name of the device.
        name: String,
        /// The kernel's error.
        source: io::Error,
    },
}

impl Tap {
    /// Attaches to a device with one queue, as [`Tap::with_queues`] does.
    ///
    /// # Errors
    /// The same errors as [`Tap::with_queues`].
    pub fn attach(name: &str) -> Result<Self, TapError> {
        Self::with_queues(name, NonZeroUsize::MIN)
    }

    /// Attaches to a device of this network namespace. If there is none, or it has the wrong kind (single-queue,
    /// multi-queue or TUN), a new one is created, which the caller must make a port of the bridge.
    ///
    /// # Errors
    /// There is no driver, `CAP_NET_ADMIN` is missing, or the name is taken by another router or another kind of link.
    pub fn with_queues(name: &str, queues: NonZeroUsize) -> Result<Self, TapError> {
        Self::open(name, queues.get()).map_err(|error| explain(name, error))
    }

    /// Takes over a device from the [`Tap::descriptors`] of another process, without reading a frame. Returns `None` if
    /// the device has been deleted.
    pub fn inherit(descriptors: Vec<OwnedFd>) -> Option<Self> {
        let mut queues = Vec::new();
        for descriptor in descriptors {
            queues.push(Queue::inherited(descriptor.into()).ok()?);
        }
        let detached = if queues.len() > 1 { queues.pop() } else { None };
        let first = &queues.first()?.file;
        if detached.is_some() {
            steer(first);
        }
        Some(Self {
            name: device::name(first).ok()?,
            segments_udp: device::set_offloads(first).ok()?,
            queues,
            detached,
        })
    }

    /// Returns all open descriptors of the device: the queues that are read, then the detached queue if there is one.
    pub fn descriptors(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        self.queues.iter().chain(&self.detached).map(AsFd::as_fd)
    }

    /// Returns the device's interface name.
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

        let mut queues = vec![Queue::new(first)];
        for _ in 1..count {
            queues.push(Queue::new(device::open(name, kind)?));
        }
        let detached = if count > 1 { Some(Queue::new(device::open(name, kind)?)) } else { None };
        let tap = Self { name: name.to_owned(), queues, detached, segments_udp };
        if let Some(queue) = &tap.detached {
            device::detach(&queue.file)?;
            steer(tap.queue());
        }

        if tap.queue().has_nowait() {
            return Ok(tap);
        }
        static LOGGED: Once = Once::new();
        LOGGED.call_once(|| {
            info!("this kernel has no non-blocking reads of a TAP: weft polls it");
        });
        tap.with_polled_reads()
    }

    /// Switches to the read method for kernels before Linux 6.4, which costs one more system call whenever the queue is
    /// empty. Attaching does this automatically if needed.
    ///
    /// # Errors
    /// The kernel refuses to make a descriptor non-blocking.
    pub fn with_polled_reads(mut self) -> io::Result<Self> {
        self.queues.iter_mut().try_for_each(Queue::use_poll)?;
        Ok(self)
    }

    /// Attaches to the device of the same name after this one was deleted ([`is_gone`]). If there is none, it is
    /// created, and the caller must make it a port of the bridge. All threads that share this `Tap` use the new device
    /// afterwards.
    ///
    /// # Errors
    /// The same errors as [`Tap::with_queues`].
    pub fn attach_again(&self) -> Result<(), TapError> {
        self.reopen().map_err(|error| explain(&self.name, error))
    }

    fn reopen(&self) -> io::Result<()> {
        let reopened = Self::open(&self.name, self.queues.len())?;
        let old_queues = self.queues.iter().chain(&self.detached);
        let new_queues = reopened.queues.into_iter().chain(reopened.detached);
        for (old, new) in old_queues.zip(new_queues) {
            old.replace(new)?;
        }
        Ok(())
    }

    /// Returns the first queue, which is the only one unless more were requested.
    pub fn queue(&self) -> &Queue {
        &self.queues[0]
    }

    /// Returns all readable queues. Each must be read, or the flows hashed to it stall.
    pub fn queues(&self) -> &[Queue] {
        &self.queues
    }

    /// Sends a frame to the bridge. Never blocks.
    ///
    /// # Errors
    /// The device is down or deleted, its buffer is full, or the header does not match the frame.
    pub fn send(&self, header: &[u8; HEADER_LEN], frame: &[u8]) -> io::Result<()> {
        self.send_vectored([header, frame])
    }

    /// Sends a header and a frame, given as the concatenation of these parts, to the bridge. Never blocks.
    ///
    /// # Errors
    /// The same errors as [`Tap::send`]. A frame of more than 64 KiB also fails before Linux 6.6, and when memory is
    /// fragmented.
    pub fn send_vectored<const N: usize>(&self, parts: [&[u8]; N]) -> io::Result<()> {
        let parts = parts.map(IoSlice::new);
        let queue = self.detached.as_ref().unwrap_or(self.queue());
        (&queue.file).write_vectored(&parts).map(drop)
    }

    /// Returns whether the kernel segments super-frames of UDP datagrams that are sent to it (since Linux 6.2).
    pub fn segments_udp(&self) -> bool {
        self.segments_udp
    }
}

/// Returns whether reading a TAP failed because the device was deleted. The device does not come back by itself.
pub fn is_gone(error: &io::Error) -> bool {
    error.raw_os_error() == Some(EBADFD)
}

/// Makes a device pick the queue for a frame by its lane.
fn steer(queue: impl AsFd) {
    if let Err(error) = steer_frames(queue) {
        info!(%error, "the kernel refuses eBPF, so the two directions of a flow may take different threads");
    }
}

/// Deletes a TUN or TAP device that no process is attached to. It attaches and clears the persistent flag, so that the
/// device disappears with the last descriptor.
fn remove(name: &str) -> io::Result<()> {
    for kind in KINDS {
        match open_first(name, kind) {
            Err(error) if error.raw_os_error() == Some(EINVAL) => {}
            opened => return device::set_persistent(&opened?, false),
        }
    }
    Ok(())
}

/// Turns an error from attaching into the [`TapError`] that names its cause and remedy.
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
