//! The ioctl requests of the TUN/TAP driver (linux/if_tun.h).
#![allow(unsafe_code)]

use std::fs::File;
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::AsRawFd;

use nix::errno::Errno;
use nix::libc::{self, c_int};

use super::HEADER_LEN;

/// The device file of the TUN/TAP driver.
pub(super) const TUN: &str = "/dev/net/tun";
/// The flags of a single-queue device for Ethernet frames, each preceded by a `virtio_net_hdr`.
pub(super) const SINGLE_QUEUE: c_int = libc::IFF_TAP | libc::IFF_NO_PI | libc::IFF_VNET_HDR;
/// The flags of a device like [`SINGLE_QUEUE`], but with a queue for each descriptor.
pub(super) const MULTI_QUEUE: c_int = SINGLE_QUEUE | libc::IFF_MULTI_QUEUE;
/// The flags of each kind of device. Attaching succeeds only with the kind that the device was created with.
pub(super) const KINDS: [c_int; 4] = [SINGLE_QUEUE, MULTI_QUEUE, libc::IFF_TUN, libc::IFF_TUN | libc::IFF_MULTI_QUEUE];

/// The flag that makes frames wait in the device's qdisc while its queue is full, instead of being dropped. There they
/// count against their senders' socket buffers. A kernel that does not know this flag ignores it.
pub(super) const IFF_BACKPRESSURE: c_int = 0x80;

/// Checksum offload, and segmentation offload of TCP over IPv4 and IPv6, with ECN.
const TCP_OFFLOADS: u32 = libc::TUN_F_CSUM | libc::TUN_F_TSO4 | libc::TUN_F_TSO6 | libc::TUN_F_TSO_ECN;
/// Segmentation offload of UDP.
const UDP_OFFLOADS: u32 = libc::TUN_F_USO4 | libc::TUN_F_USO6;

/// Opens the driver.
pub(super) fn driver() -> io::Result<File> {
    File::options().read(true).write(true).open(TUN)
}

/// Attaches to a device, which is created if there is none. Fails with `EINVAL` if it is of another of the [`KINDS`].
pub(super) fn open(name: &str, flags: c_int) -> io::Result<File> {
    let file = driver()?;
    request(&file, libc::TUNSETIFF, name, flags | IFF_BACKPRESSURE)?;
    Ok(file)
}

/// Attaches to a device like [`open`], but fails with `EBUSY` if another process is attached. The driver itself checks
/// that only for a single-queue device.
pub(super) fn open_first(name: &str, kind: c_int) -> io::Result<File> {
    // Only the first to attach sets the device's flags, so being able to set and clear a flag proves being first.
    if kind & libc::IFF_MULTI_QUEUE != 0 {
        open_with_marker(name, kind, libc::IFF_ONE_QUEUE)?;
    }
    open_with_marker(name, kind, 0)
}

/// Attaches to a device and sets or clears its obsolete flag `IFF_ONE_QUEUE`, as `marker` says. Fails with `EBUSY` if
/// the device's flag differs afterwards.
fn open_with_marker(name: &str, kind: c_int, marker: c_int) -> io::Result<File> {
    let file = open(name, kind | marker)?;
    if flags(&file)? & libc::IFF_ONE_QUEUE != marker {
        return Err(Errno::EBUSY.into());
    }
    Ok(file)
}

/// Returns the flags of the device that `file` is attached to.
pub(super) fn flags(file: &File) -> io::Result<c_int> {
    let ifreq = request(file, libc::TUNGETIFF, "", 0)?;
    // SAFETY: this request uses the union as flags only.
    Ok(unsafe { ifreq.ifr_ifru.ifru_flags }.into())
}

/// Returns the name of the device that `file` is attached to.
pub(super) fn name(file: &File) -> io::Result<String> {
    let padded = request(file, libc::TUNGETIFF, "", 0)?.ifr_name.map(|byte| byte as u8);
    let name = padded.split(|byte| *byte == 0).next().unwrap_or_default();
    Ok(String::from_utf8_lossy(name).into_owned())
}

/// Stops the kernel from putting frames into this queue. The queue can still be written to.
pub(super) fn detach(file: &File) -> io::Result<()> {
    request(file, libc::TUNSETQUEUE, "", libc::IFF_DETACH_QUEUE).map(drop)
}

/// Sets whether the device stays when nobody is attached.
pub(super) fn set_persistent(file: &File, persistent: bool) -> io::Result<()> {
    set(file, libc::TUNSETPERSIST, persistent.into())
}

/// Sets the length of the header and the best offloads that the kernel has; returns whether UDP is among them. The
/// device keeps both when nobody is attached, whoever set them, so they are set at every attach.
pub(super) fn set_offloads(file: &File) -> io::Result<bool> {
    let len = HEADER_LEN as c_int;
    // SAFETY: the descriptor is open, and the pointer is to an integer that outlives the call, which only reads it.
    Errno::result(unsafe { libc::ioctl(file.as_raw_fd(), libc::TUNSETVNETHDRSZ, &raw const len) })?;

    if set(file, libc::TUNSETOFFLOAD, TCP_OFFLOADS | UDP_OFFLOADS).is_ok() {
        return Ok(true);
    }
    if set(file, libc::TUNSETOFFLOAD, TCP_OFFLOADS).is_err() {
        set(file, libc::TUNSETOFFLOAD, 0)?;
    }
    Ok(false)
}

/// Sends an ioctl request that takes a number.
fn set(file: &File, command: libc::Ioctl, value: u32) -> io::Result<()> {
    let value = libc::c_ulong::from(value);
    // SAFETY: the descriptor is open, and these requests take their argument by value.
    Errno::result(unsafe { libc::ioctl(file.as_raw_fd(), command, value) })?;
    Ok(())
}

/// Sends an ioctl request that takes a `struct ifreq`; returns the structure as the kernel left it.
fn request(file: &File, command: libc::Ioctl, name: &str, flags: c_int) -> io::Result<libc::ifreq> {
    if name.len() >= libc::IFNAMSIZ {
        return Err(Errno::ENAMETOOLONG.into());
    }
    // SAFETY: all zeroes are an empty name and no flags.
    let mut ifreq: libc::ifreq = unsafe { MaybeUninit::zeroed().assume_init() };
    for (to, byte) in ifreq.ifr_name.iter_mut().zip(name.bytes()) {
        *to = byte as libc::c_char;
    }
    ifreq.ifr_ifru.ifru_flags = flags as libc::c_short;
    // SAFETY: the descriptor is open, and the pointer is to a structure that outlives the call.
    Errno::result(unsafe { libc::ioctl(file.as_raw_fd(), command, &raw mut ifreq) })?;
    Ok(ifreq)
}
