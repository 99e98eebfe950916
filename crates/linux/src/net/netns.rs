//! Network namespaces: naming them, and doing things in them.
//!
//! The namespace of a thread is changed only on threads started for the purpose, which end
//! afterwards: a runtime's worker that came back with another namespace would silently act in the
//! wrong one. Invariant: the namespace of the calling thread is never changed.
#![allow(unsafe_code)]

use std::fs::File;
use std::io;
use std::marker::PhantomData;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::thread;

use nix::sched::{CloneFlags, setns, unshare};
use thiserror::Error;
use tokio::sync::oneshot;

use crate::{Netlink, NetlinkError};

/// A network namespace held open: it lives at least as long as this.
#[derive(Debug)]
pub struct NetNs(File);

impl NetNs {
    /// The namespace at a path, as `ip netns add` and container engines leave them.
    ///
    /// # Errors
    /// `NotFound` if nothing is there, `InvalidInput` if it is something else than a network
    /// namespace, or what opening it said.
    pub fn open(path: &Path) -> io::Result<Self> {
        let file = File::open(path)?;
        // SAFETY: the descriptor is open, and the request takes no argument.
        match unsafe { ns_get_nstype(file.as_raw_fd()) } {
            Ok(kind) if kind == CloneFlags::CLONE_NEWNET.bits() => Ok(Self(file)),
            Ok(_) | Err(_) => Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                format!("{} is not a network namespace", path.display()),
            )),
        }
    }

    /// The namespace a process is in.
    ///
    /// # Errors
    /// `NotFound` if there is no such process, `PermissionDenied` if it is not ours to look into.
    pub fn of_pid(pid: u32) -> io::Result<Self> {
        Self::open(Path::new(&format!("/proc/{pid}/ns/net")))
    }

    /// The namespace of this thread.
    pub fn current() -> io::Result<Self> {
        Self::open(Path::new("/proc/thread-self/ns/net"))
    }

    /// A fresh namespace with nothing in it but a loopback link that is down. It has no name, so it
    /// is gone when nobody holds it any more.
    ///
    /// # Errors
    /// `PermissionDenied` if we may not make namespaces.
    pub fn create() -> io::Result<Self> {
        on_thread(|| {
            unshare(CloneFlags::CLONE_NEWNET)?;
            Self::current()
        })?
    }

    /// Whether both are one and the same.
    pub fn is_same(&self, other: &Self) -> bool {
        match (self.0.metadata(), other.0.metadata()) {
            (Ok(a), Ok(b)) => (a.dev(), a.ino()) == (b.dev(), b.ino()),
            (Err(_), _) | (_, Err(_)) => false,
        }
    }

    /// The number the kernel knows it by.
    pub fn inode(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.ino())
    }

    /// Takes an advisory lock on the namespace, which lasts as long as the file that is returned; none if somebody else
    /// has it.
    pub fn try_lock(&self) -> io::Result<Option<File>> {
        // A lock belongs to an open file, which a clone would share.
        let file = File::open(format!("/proc/self/fd/{}", self.0.as_raw_fd()))?;
        Ok(crate::system::files::try_lock(&file)?.then_some(file))
    }

    /// Another handle to the same namespace.
    pub fn try_clone(&self) -> io::Result<Self> {
        self.0.try_clone().map(Self)
    }

    fn enter(&self) -> io::Result<()> {
        Ok(setns(&self.0, CloneFlags::CLONE_NEWNET)?)
    }
}

impl AsFd for NetNs {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

/// Runs something in a namespace, on a thread of its own, and waits for it. Sockets it opens belong
/// to that namespace for good; processes it starts begin there.
///
/// # Errors
/// If the thread cannot be started or may not enter.
pub fn run_in<T: Send>(ns: &NetNs, f: impl FnOnce() -> T + Send) -> io::Result<T> {
    on_thread(|| ns.enter().map(|()| f()))?
}

fn on_thread<T: Send>(f: impl FnOnce() -> T + Send) -> io::Result<T> {
    /// Not generic, so that starting a thread is compiled once instead of for each caller.
    fn run(f: Box<dyn FnOnce() + Send + '_>) -> io::Result<()> {
        thread::scope(|scope| {
            let thread = thread::Builder::new().name("weft-netns".to_owned());
            let ended = thread.spawn_scoped(scope, f)?.join();
            ended.map_err(|panic| std::panic::resume_unwind(panic))
        })
    }
    let mut done = None;
    run(Box::new(|| done = Some(f())))?;
    done.ok_or_else(|| io::Error::other(EnterError::BrokeOff))
}

/// Why work in a namespace did not run.
#[derive(Debug, Error)]
pub enum EnterError {
    /// No thread, or no runtime on it.
    #[error("cannot start a thread for another network namespace: {0}")]
    Thread(#[source] io::Error),
    /// The namespace cannot be entered.
    #[error("cannot enter the network namespace: {0}{hint}", hint = remedy(.0))]
    Enter(#[source] io::Error),
    /// A netlink socket cannot be opened there.
    #[error(transparent)]
    Netlink(#[from] NetlinkError),
    /// It ended without a result.
    #[error("the operation in the network namespace was aborted")]
    BrokeOff,
}

fn remedy(error: &io::Error) -> &'static str {
    if error.kind() == io::ErrorKind::PermissionDenied {
        "; weft needs the capability CAP_SYS_ADMIN for it: run it as root"
    } else {
        ""
    }
}

/// Runs something with one netlink socket in this thread's namespace and one in `ns`, on a thread
/// that has changed to `ns`. Once begun it runs to its end, even if the caller stops waiting.
///
/// # Errors
/// If the thread, the namespace or a socket cannot be had.
pub async fn with_netlink<T, F>(ns: &NetNs, f: F) -> Result<T, EnterError>
where
    F: AsyncFnOnce(Netlink, Netlink) -> T + Send + 'static,
    T: Send + 'static,
{
    let ns = ns.try_clone().map_err(EnterError::Thread)?;
    let (done, result) = oneshot::channel();
    thread::Builder::new()
        .name("weft-netns".to_owned())
        .spawn(move || {
            // Nobody waits any more if this cannot be sent.
            let _ = done.send(in_both(&ns, f));
        })
        .map_err(EnterError::Thread)?;
    result.await.unwrap_or(Err(EnterError::BrokeOff))
}

/// The new thread begins in the namespace of the one that started it.
fn in_both<T>(ns: &NetNs, f: impl AsyncFnOnce(Netlink, Netlink) -> T) -> Result<T, EnterError> {
    let runtime = crate::system::executor::new().map_err(EnterError::Thread)?;
    runtime.block_on(async {
        let here = Netlink::new()?;
        ns.enter().map_err(EnterError::Enter)?;
        let there = Netlink::new()?;
        Ok(f(here, there).await)
    })
}

/// A thread that visits one namespace after another.
pub(crate) struct Tour {
    /// The namespace in which it began, and a socket there.
    pub(crate) home: NetNs,
    pub(crate) host: Netlink,
    /// Keeps it on its thread.
    thread: PhantomData<*const ()>,
}

impl Tour {
    /// Runs something on a thread of its own, with a runtime, and blocks until it is done.
    pub(crate) fn run<T: Send>(f: impl AsyncFnOnce(&Self) -> T + Send) -> Result<T, EnterError> {
        let toured = on_thread(|| {
            let toured = crate::system::executor::block_on(async {
                let tour = Self {
                    home: NetNs::current().map_err(EnterError::Enter)?,
                    host: Netlink::new()?,
                    thread: PhantomData,
                };
                Ok(f(&tour).await)
            });
            toured.map_err(EnterError::Thread)?
        });
        toured.map_err(EnterError::Thread)?
    }

    /// Moves the thread into a namespace.
    pub(crate) fn enter(&self, ns: &NetNs) -> Result<(), EnterError> {
        ns.enter().map_err(EnterError::Enter)
    }
}

nix::ioctl_none! {
    /// The kind of a namespace as the flag that makes one, by linux/nsfs.h.
    ns_get_nstype, 0xb7, 3
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;

    #[test]
    fn other_things_than_network_namespaces_are_refused() {
        for path in ["/proc/self/ns/uts", "/proc/self/status", "/"] {
            let error = NetNs::open(Path::new(path)).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::InvalidInput, "{path}");
        }
        let error = NetNs::open(Path::new("/run/netns/weft-none-such")).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::NotFound);
        let error = NetNs::of_pid(u32::MAX).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::NotFound);
    }

    #[test]
    fn a_namespace_is_the_same_as_itself() {
        let current = NetNs::current().unwrap();
        assert!(current.is_same(&NetNs::of_pid(std::process::id()).unwrap()));
        assert!(current.is_same(&current.try_clone().unwrap()));
    }

    #[test]
    #[ignore = "needs root"]
    fn a_new_namespace_is_not_the_current_one() {
        assert!(!NetNs::current().unwrap().is_same(&NetNs::create().unwrap()));
    }

    #[test]
    #[ignore = "needs root"]
    fn work_in_another_namespace_leaves_the_caller_where_it_was() {
        let before = NetNs::current().unwrap();
        let other = NetNs::create().unwrap();
        let there = run_in(&other, || NetNs::current().unwrap()).unwrap();
        assert!(there.is_same(&other));
        assert!(NetNs::current().unwrap().is_same(&before));
    }

    #[test]
    #[ignore = "needs root"]
    fn both_namespaces_are_at_hand_and_told_apart() {
        testing::in_namespace(async |outer, _| {
            outer.add_bridge("here").await.unwrap();
            let other = NetNs::create().unwrap();
            let seen = with_netlink(&other, async |here, there| {
                there.add_bridge("there").await.unwrap();
                (here.list_links("").await.unwrap(), there.list_links("").await.unwrap())
            });
            let (here, there) = seen.await.unwrap();
            assert_eq!(here, ["here", "lo"]);
            assert_eq!(there, ["lo", "there"]);
        });
    }
}
