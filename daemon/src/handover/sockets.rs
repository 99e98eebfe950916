//! The sockets and other descriptors that pass from one router to the next, by name.
//!
//! Every such descriptor is opened through this module, which returns the predecessor's if there is one. The name
//! includes all parameters of the socket, so one with other settings is opened anew.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use socket2::{SockRef, Type};

/// A shared registry of the descriptors that are inherited from the predecessor or passed to the successor.
#[derive(Debug, Clone, Default)]
pub(crate) struct Sockets(Arc<Mutex<Descriptors>>);

#[derive(Debug, Default)]
struct Descriptors {
    /// The predecessor's descriptors that have not been taken yet.
    inherited: BTreeMap<String, OwnedFd>,
    kept: BTreeMap<String, Weak<OwnedFd>>,
}

/// A guard that keeps a descriptor open, and registered for the successor, as long as it exists.
#[derive(Debug)]
#[must_use]
pub(crate) struct KeptSocket(#[expect(dead_code, reason = "it is only held")] Arc<OwnedFd>);

impl Sockets {
    pub(super) fn inherit(all: impl Iterator<Item = (String, OwnedFd)>) -> Self {
        Self(Arc::new(Mutex::new(Descriptors { inherited: all.collect(), kept: BTreeMap::new() })))
    }

    /// Takes the predecessor's descriptor of this name, or else opens a new one, and registers it for the successor.
    pub(crate) fn open<T: From<OwnedFd> + AsFd>(
        &self,
        name: String,
        open: impl FnOnce() -> io::Result<T>,
    ) -> io::Result<(T, KeptSocket)> {
        let socket = self.take(&name).map_or_else(open, Ok)?;
        let kept = self.keep(name, &socket)?;
        Ok((socket, kept))
    }

    /// Takes the predecessor's descriptor of this name.
    pub(crate) fn take<T: From<OwnedFd>>(&self, name: &str) -> Option<T> {
        self.lock().inherited.remove(name).map(T::from)
    }

    /// Takes the predecessor's descriptors whose names start with `prefix`, in name order, each with the rest of its
    /// name.
    pub(crate) fn take_all(&self, prefix: &str) -> Vec<(String, OwnedFd)> {
        let inherited = &mut self.lock().inherited;
        let names: Vec<String> = inherited.keys().filter(|name| name.starts_with(prefix)).cloned().collect();
        names
            .into_iter()
            .filter_map(|name| Some((name.strip_prefix(prefix)?.to_owned(), inherited.remove(&name)?)))
            .collect()
    }

    /// Passes a descriptor on to the successor.
    pub(crate) fn keep(&self, name: String, socket: &impl AsFd) -> io::Result<KeptSocket> {
        let copy = Arc::new(socket.as_fd().try_clone_to_owned()?);
        let kept = &mut self.lock().kept;
        kept.retain(|_, other| other.strong_count() > 0);
        kept.insert(name, Arc::downgrade(&copy));
        Ok(KeptSocket(copy))
    }

    /// Lets a socket with `SO_REUSEPORT` be bound to a port that the predecessor has at another address. Returns
    /// whether the predecessor has that port.
    pub(crate) fn share_port(&self, kind: Type, port: u16) -> bool {
        let mut is_shared = false;
        for socket in self.lock().inherited.values().map(SockRef::from) {
            let addr = socket.local_addr().ok().and_then(|addr| addr.as_socket());
            if addr.is_some_and(|addr| addr.port() == port) && socket.r#type().is_ok_and(|other| other == kind) {
                is_shared |= socket.set_reuse_port(true).is_ok();
            }
        }
        is_shared
    }

    /// Returns whether any of the predecessor's descriptors has not been taken.
    pub(crate) fn has_inherited(&self) -> bool {
        !self.lock().inherited.is_empty()
    }

    /// Closes the predecessor's descriptors that have not been taken.
    pub(crate) fn close_unused(&self) {
        self.lock().inherited.clear();
    }

    /// Returns all descriptors that are registered for the successor, with their names.
    pub(crate) fn kept(&self) -> Vec<(String, Arc<OwnedFd>)> {
        let all = self.lock();
        all.kept.iter().filter_map(|(name, fd)| Some((name.clone(), fd.upgrade()?))).collect()
    }

    fn lock(&self) -> MutexGuard<'_, Descriptors> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
