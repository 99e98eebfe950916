//! Waiting for whichever of several descriptors is ready first.
//!
//! A thread that changes the set of descriptors that another one serves interrupts its wait with a [`Waker`].
//!
//! Invariant: a wake-up is never lost and never blocks; several before the wait ends count as one.

use std::io::{self, Read, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixStream;
use std::time::Instant;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

/// A handle with which another thread can end a [`Wait`].
#[derive(Debug)]
pub struct Waker {
    write_end: UnixStream,
    read_end: UnixStream,
}

impl Waker {
    /// Creates a waker with no wake-up pending.
    pub fn new() -> io::Result<Self> {
        let (write_end, read_end) = UnixStream::pair()?;
        write_end.set_nonblocking(true)?;
        read_end.set_nonblocking(true)?;
        Ok(Self { write_end, read_end })
    }

    /// Ends the current wait, or the next one if no thread is waiting.
    pub fn wake(&self) {
        // If the socket's buffer is full, a wake-up is already pending.
        let _ = (&self.write_end).write(&[0]);
    }

    /// Discards the pending wake-ups.
    pub fn clear(&self) {
        let mut buffer = [0; 64];
        while (&self.read_end).read(&mut buffer).is_ok_and(|len| len > 0) {}
    }
}

impl AsFd for Waker {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.read_end.as_fd()
    }
}

/// A set of descriptors to wait for with `poll`.
#[derive(Debug)]
pub struct Wait<'a> {
    /// The descriptors, and then the waker's if there is one.
    polled: Vec<PollFd<'a>>,
    waker: Option<&'a Waker>,
}

impl<'a> Wait<'a> {
    /// Creates a set that waits for any of these descriptors to become readable.
    pub fn new(readable: impl Iterator<Item = BorrowedFd<'a>>) -> Self {
        Self { polled: readable.map(|fd| PollFd::new(fd, PollFlags::POLLIN)).collect(), waker: None }
    }

    /// Lets another thread end each wait with this waker.
    #[must_use]
    pub fn or_woken(mut self, waker: &'a Waker) -> Self {
        self.polled.push(PollFd::new(waker.read_end.as_fd(), PollFlags::POLLIN));
        self.waker = Some(waker);
        self
    }

    /// Also waits for some descriptors to become writable. `wants_write` has one flag for each descriptor, in order.
    pub fn or_writable(&mut self, wants_write: impl Iterator<Item = bool>) {
        for (polled, wants_write) in self.polled.iter_mut().zip(wants_write) {
            if wants_write {
                polled.set_events(PollFlags::POLLIN | PollFlags::POLLOUT);
            }
        }
    }

    /// Waits until a descriptor is ready or broken, or until the deadline, if any. Returns whether the waker ended the
    /// wait.
    pub fn wait(&mut self, until: Option<Instant>) -> bool {
        let timeout = match until {
            Some(deadline) => {
                let remaining = deadline.saturating_duration_since(Instant::now());
                // Round up to whole milliseconds, so that the deadline has passed when `poll` returns.
                PollTimeout::try_from(remaining.as_millis() + 1).unwrap_or(PollTimeout::MAX)
            }
            None => PollTimeout::NONE,
        };
        // Treat an interruption as nothing being ready.
        let _ = poll(&mut self.polled, timeout);
        match self.waker {
            Some(waker) if self.polled.last().is_some_and(is_ready) => {
                waker.clear();
                true
            }
            Some(_) | None => false,
        }
    }

    /// Returns for each descriptor, in order, whether the last wait or check found it ready.
    pub fn ready(&self) -> impl Iterator<Item = bool> {
        let count = self.polled.len() - usize::from(self.waker.is_some());
        self.polled.iter().take(count).map(is_ready)
    }
}

fn is_ready(polled: &PollFd<'_>) -> bool {
    polled.any().unwrap_or(true)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::links::wait_until_forwarding;
    use crate::sockets::tap::{HEADER_LEN, Tap};
    use crate::switch::bridge::{BridgeConfig, enslave_tap, ensure_bridge};
    use crate::testing;
    use weft_wire::MacAddr;

    #[test]
    fn a_waker_ends_both_a_later_wait_and_a_running_one() {
        let waker = Waker::new().unwrap();
        waker.wake();
        waker.wake();
        let mut wait = Wait::new([].into_iter()).or_woken(&waker);
        assert!(wait.wait(None));
        std::thread::scope(|scope| {
            let waiting = scope.spawn(move || wait.wait(None));
            waker.wake();
            assert!(waiting.join().unwrap());
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn a_tap_is_ready_only_if_it_has_a_frame_or_was_deleted() {
        testing::in_namespace(async |netlink, _| {
            let config =
                BridgeConfig { name: "weft".to_owned(), mac: MacAddr::from_bytes([0x7a, 0, 0, 0, 0, 9]), mtu: 1376 };
            ensure_bridge(&netlink, &config).await.unwrap();
            let [quiet, port, container] = ["quiet", "weft-tap", "container"].map(|name| Tap::attach(name).unwrap());
            enslave_tap(&netlink, "weft-tap", "weft").await.unwrap();
            netlink.disable_ipv6_address_generation("container").await.unwrap();
            netlink.set_master("container", "weft").await.unwrap();
            netlink.set_up("container").await.unwrap();
            wait_until_forwarding(&netlink, "container").await;
            wait_until_forwarding(&netlink, "weft-tap").await;

            let frame = [&[0xff; 6][..], &[2, 0, 0, 0, 0, 1], &[0x88, 0xb5], &[0; 46]].concat();
            container.send(&[0; HEADER_LEN], &frame).unwrap();
            let waker = Waker::new().unwrap();
            let mut wait = Wait::new([&quiet, &port].map(|tap| tap.queue().as_fd()).into_iter()).or_woken(&waker);
            assert!(!wait.wait(None));
            assert_eq!(wait.ready().collect::<Vec<_>>(), [false, true]);

            let mut buffer = [0; 2048];
            while port.queue().recv_now(&mut buffer).unwrap().is_some() {}
            netlink.del_link("quiet").await.unwrap();
            assert!(!wait.wait(None));
            assert_eq!(wait.ready().collect::<Vec<_>>(), [true, false]);
            assert!(quiet.queue().recv_now(&mut buffer).is_err());
        });
    }
}
