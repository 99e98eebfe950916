//! The sockets and other descriptors that pass from one router to the next, by name.
//!
//! Whoever needs one opens it here, and gets the predecessor's if there is one. The name says all that it was opened with,
//! so one with other settings is opened anew.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use socket2::{SockRef, Type};

/// A handle to all of them.
#[derive(Debug, Clone, Default)]
pub(crate) struct Sockets(Arc<Mutex<All>>);

#[derive(Debug, Default)]
struct All {
    /// Those of the predecessor that nobody has taken yet.
    inherited: BTreeMap<String, OwnedFd>,
    kept: BTreeMap<String, Weak<OwnedFd>>,
}

/// A descriptor goes to the successor, and stays open, as long as this exists.
#[derive(Debug)]
#[must_use]
pub(crate) struct Kept(#[expect(dead_code, reason = "it is only held")] Arc<OwnedFd>);

impl Sockets {
    pub(super) fn inherit(all: impl Iterator<Item = (String, OwnedFd)>) -> Self {
        let (inherited, kept) = (all.collect(), BTreeMap::new());
        Self(Arc::new(Mutex::new(All { inherited, kept })))
    }

    /// The predecessor's descriptor of this name, or else a new one.
    pub(crate) fn open<T: From<OwnedFd> + AsFd>(
        &self,
        name: String,
        open: impl FnOnce() -> io::Result<T>,
    ) -> io::Result<(T, Kept)> {
        let socket = self.take(&name).map_or_else(open, Ok)?;
        let kept = self.keep(name, &socket)?;
        Ok((socket, kept))
    }

    /// The predecessor's descriptor of this name.
    pub(crate) fn take<T: From<OwnedFd>>(&self, name: &str) -> Option<T> {
        self.all().inherited.remove(name).map(T::from)
    }

    /// The predecessor's descriptors whose names begin so, in their order, each with the rest of its name.
    pub(crate) fn take_all(&self, prefix: &str) -> Vec<(String, OwnedFd)> {
        let inherited = &mut self.all().inherited;
        let names: Vec<String> = inherited.keys().filter(|name| name.starts_with(prefix)).cloned().collect();
        let take = |name: String| Some((name.strip_prefix(prefix)?.to_owned(), inherited.remove(&name)?));
        names.into_iter().filter_map(take).collect()
    }

    /// Passes a descriptor on to the successor.
    pub(crate) fn keep(&self, name: String, socket: &impl AsFd) -> io::Result<Kept> {
        let copy = Arc::new(socket.as_fd().try_clone_to_owned()?);
        let kept = &mut self.all().kept;
        kept.retain(|_, other| other.strong_count() > 0);
        kept.insert(name, Arc::downgrade(&copy));
        Ok(Kept(copy))
    }

    /// Lets a socket with `SO_REUSEPORT` be bound to a port that the predecessor has at another address. Returns whether
    /// it has.
    pub(crate) fn share_port(&self, kind: Type, port: u16) -> bool {
        let has_port = |socket: &SockRef<'_>| {
            let addr = socket.local_addr().ok().and_then(|addr| addr.as_socket());
            addr.is_some_and(|addr| addr.port() == port) && socket.r#type().is_ok_and(|other| other == kind)
        };
        let all = self.all();
        let others = all.inherited.values().map(SockRef::from).filter(has_port);
        others.filter(|socket| socket.set_reuse_port(true).is_ok()).count() > 0
    }

    /// Whether any of the predecessor's descriptors is left.
    pub(crate) fn has_inherited(&self) -> bool {
        !self.all().inherited.is_empty()
    }

    /// Closes those of the predecessor's that are left.
    pub(crate) fn close_unused(&self) {
        self.all().inherited.clear();
    }

    /// All that are passed on.
    pub(crate) fn kept(&self) -> Vec<(String, Arc<OwnedFd>)> {
        let all = self.all();
        all.kept.iter().filter_map(|(name, fd)| Some((name.clone(), fd.upgrade()?))).collect()
    }

    fn all(&self) -> MutexGuard<'_, All> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
