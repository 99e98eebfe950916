//! A set of descriptors that a thread waits for again and again, at a cost that does not grow with their number.

use std::io;
use std::os::fd::AsFd;
use std::time::Duration;

use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags, EpollTimeout};

/// The most descriptors that one wait returns. The kernel gives the others the next turn.
const MAX_READY: usize = 16;

/// Descriptors to wait for with `epoll`, each known by a token.
#[derive(Debug)]
pub struct ReadySet {
    epoll: Epoll,
    events: [EpollEvent; MAX_READY],
    count: usize,
}

impl ReadySet {
    /// Creates an empty set.
    pub fn new() -> io::Result<Self> {
        Ok(Self {
            epoll: Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?,
            events: [EpollEvent::empty(); MAX_READY],
            count: 0,
        })
    }

    /// Adds a descriptor, which is ready while it is readable or broken.
    pub fn add(&self, descriptor: impl AsFd, token: usize) -> io::Result<()> {
        Ok(self.epoll.add(descriptor, EpollEvent::new(EpollFlags::EPOLLIN, token as u64))?)
    }

    /// Removes a descriptor, if the set has it.
    pub fn remove(&self, descriptor: impl AsFd) {
        let _ = self.epoll.delete(descriptor);
    }

    /// Waits until a descriptor is ready, the time has passed or a signal arrives. Returns whether any is ready.
    pub fn wait(&mut self, timeout: Duration) -> bool {
        let timeout = EpollTimeout::try_from(timeout).unwrap_or(EpollTimeout::MAX);
        self.count = self.epoll.wait(&mut self.events, timeout).unwrap_or(0);
        self.count > 0
    }

    /// Returns the tokens of the descriptors that the last wait found ready.
    pub fn ready(&self) -> impl Iterator<Item = usize> + use<> {
        self.events.into_iter().take(self.count).map(|event| event.data() as usize)
    }
}
