//! Change notifications from the kernel.
//!
//! A notification only says which object changed; its state is read afterwards. So after a socket overflow it is enough
//! to read all objects again.
#![expect(unsafe_code, reason = "waiting for a descriptor")]

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};

use futures_util::FutureExt;
use nix::errno::Errno;
use nix::sys::socket::{AddressFamily, MsgFlags, NetlinkAddr, SockFlag, SockProtocol, SockType, bind, recv, socket};
use tokio::io::unix::AsyncFd;

/// A socket that receives change notifications for this network namespace. The default, for kernels that refuse one,
/// has no socket and never reports a change.
#[derive(Debug, Default)]
pub(crate) struct NotificationSocket(Option<AsyncFd<OwnedFd>>);

impl NotificationSocket {
    /// Subscribes to multicast groups of a netlink protocol. `groups` has one bit for each group.
    pub(crate) fn listen(protocol: SockProtocol, groups: u32) -> io::Result<Self> {
        let flags = SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC;
        let socket = socket(AddressFamily::Netlink, SockType::Raw, flags, protocol)?;
        bind(socket.as_raw_fd(), &NetlinkAddr::new(0, groups))?;
        // SAFETY: an owned descriptor is open, and the same one, until it is dropped.
        let registered = unsafe { AsyncFd::register(socket) };
        Ok(Self(Some(registered?)))
    }

    /// Discards pending notifications.
    pub(crate) fn drain(&self) {
        self.read(|_| {});
    }

    /// Passes the beginning of each pending notification to `each`. Returns whether none was lost.
    pub(crate) fn read(&self, mut each: impl FnMut(&[u8])) -> bool {
        let Some(socket) = &self.0 else { return false };
        // Clear the readiness, or the next wait would return at once.
        if let Some(Ok(mut ready)) = socket.readable().now_or_never() {
            ready.clear_ready();
        }
        let mut bytes = [0; 64];
        let mut is_complete = true;
        loop {
            match recv(socket.as_raw_fd(), &mut bytes, MsgFlags::MSG_DONTWAIT) {
                Ok(len) => each(bytes.get(..len).unwrap_or_default()),
                // Some notifications were lost, but later ones may still be queued.
                Err(Errno::ENOBUFS) => is_complete = false,
                Err(Errno::EINTR) => {}
                Err(_) => return is_complete,
            }
        }
    }

    /// Waits for a notification.
    pub(crate) async fn next(&self) {
        let Some(socket) = &self.0 else {
            return std::future::pending().await;
        };
        if let Ok(mut ready) = socket.readable().await {
            ready.clear_ready();
        }
    }
}
