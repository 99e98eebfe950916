//! Waiting for whichever of several descriptors is ready first.
//!
//! A thread that changes the set of descriptors that another one serves interrupts its wait with a [`Waker`].
//!
//! Invariant: a wake is never lost and never waits; several before the wait ends count as one.

use std::io::{self, Read, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixStream;
use std::time::Instant;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

/// Ends a wait from another thread.
#[derive(Debug)]
pub struct Waker {
    near: UnixStream,
    far: UnixStream,
}

impl Waker {
    /// One that nobody has used.
    pub fn new() -> io::Result<Self> {
        let (near, far) = UnixStream::pair()?;
        near.set_nonblocking(true)?;
        far.set_nonblocking(true)?;
        Ok(Self { near, far })
    }

    /// Ends the wait, or the next one if nobody waits.
    pub fn wake(&self) {
        // No room left means that enough wakes are there already.
        let _ = (&self.near).write(&[0]);
    }

    fn clear(&self) {
        let mut buffer = [0; 64];
        while (&self.far).read(&mut buffer).is_ok_and(|len| len > 0) {}
    }
}

/// Descriptors to wait for.
#[derive(Debug)]
pub struct Wait<'a> {
    /// The descriptors, and then the waker's if there is one.
    polled: Vec<PollFd<'a>>,
    waker: Option<&'a Waker>,
}

impl<'a> Wait<'a> {
    /// Waits for these descriptors to be readable.
    pub fn new(readable: impl Iterator<Item = BorrowedFd<'a>>) -> Self {
        Self { polled: readable.map(|fd| PollFd::new(fd, PollFlags::POLLIN)).collect(), waker: None }
    }

    /// Lets another thread end each wait with this waker.
    #[must_use]
    pub fn or_woken(mut self, waker: &'a Waker) -> Self {
        self.polled.push(PollFd::new(waker.far.as_fd(), PollFlags::POLLIN));
        self.waker = Some(waker);
        self
    }

    /// Also waits for those to be writable that are marked here, in order.
    pub fn or_writable(&mut self, marks: impl Iterator<Item = bool>) {
        for (polled, _) in self.polled.iter_mut().zip(marks).filter(|(_, mark)| *mark) {
            polled.set_events(PollFlags::POLLIN | PollFlags::POLLOUT);
        }
    }

    /// Waits until a descriptor is ready or broken, or until the deadline, if any. Returns whether the waker ended the
    /// wait.
    pub fn wait(&mut self, until: Option<Instant>) -> bool {
        let left = until.map(|until| until.saturating_duration_since(Instant::now()));
        // In whole milliseconds, and one more, so that the time is over then.
        let left = left.map(|left| PollTimeout::try_from(left.as_millis() + 1));
        let at_most = left.map_or(PollTimeout::NONE, |left| left.unwrap_or(PollTimeout::MAX));
        // Treat an interruption as nothing being ready.
        let _ = poll(&mut self.polled, at_most);
        match self.waker {
            Some(waker) if self.polled.last().is_some_and(is_ready) => {
                waker.clear();
                true
            }
            Some(_) | None => false,
        }
    }

    /// Finds out which descriptors are ready without waiting, and returns whether any is.
    pub fn check(&mut self) -> bool {
        poll(&mut self.polled, PollTimeout::ZERO).is_ok_and(|count| count > 0)
    }

    /// Whether each descriptor, in order, is ready.
    pub fn ready(&self) -> impl Iterator<Item = bool> {
        let count = self.polled.len() - usize::from(self.waker.is_some());
        self.polled.iter().take(count).map(is_ready)
    }

    /// Whether the descriptor at this position is ready.
    pub fn is_ready(&self, position: usize) -> bool {
        self.polled.get(position).is_some_and(is_ready)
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
    fn a_wake_ends_the_wait_once() {
        let waker = Waker::new().unwrap();
        waker.wake();
        waker.wake();
        let mut taps = Wait::new([].into_iter()).or_woken(&waker);
        assert!(taps.wait(None));
        std::thread::scope(|scope| {
            let waiting = scope.spawn(move || taps.wait(None));
            waker.wake();
            assert!(waiting.join().unwrap());
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn only_the_tap_with_a_frame_is_ready_and_one_that_is_gone_says_so() {
        testing::in_namespace(async |netlink, _| {
            let config =
                BridgeConfig { name: "weft".to_owned(), mac: MacAddr::from_bytes([0x7a, 0, 0, 0, 0, 9]), mtu: 1376 };
            ensure_bridge(&netlink, &config).await.unwrap();
            let [quiet, port, container] = ["quiet", "weft-tap", "container"].map(|name| Tap::attach(name).unwrap());
            enslave_tap(&netlink, "weft-tap", "weft").await.unwrap();
            netlink.set_no_own_addresses("container").await.unwrap();
            netlink.set_master("container", "weft").await.unwrap();
            netlink.set_up("container").await.unwrap();
            wait_until_forwarding(&netlink, "container").await;
            wait_until_forwarding(&netlink, "weft-tap").await;
            let frame = [[0xff; 6], [2, 0, 0, 0, 0, 1]].concat();
            let frame = [frame, vec![0x88, 0xb5], vec![0; 46]].concat();
            container.send(&[0; HEADER_LEN], &frame).unwrap();
            let waker = Waker::new().unwrap();
            let mut taps = Wait::new([&quiet, &port].map(|tap| tap.queue().as_fd()).into_iter()).or_woken(&waker);
            assert!(!taps.wait(None));
            assert_eq!(taps.ready().collect::<Vec<_>>(), [false, true]);

            let mut buffer = [0; 2048];
            while port.queue().recv_now(&mut buffer).unwrap().is_some() {}
            netlink.del_link("quiet").await.unwrap();
            assert!(!taps.wait(None));
            assert_eq!(taps.ready().collect::<Vec<_>>(), [true, false]);
            assert!(quiet.queue().recv_now(&mut buffer).is_err());
        });
    }
}
