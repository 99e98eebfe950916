//! Network namespaces: opening them, and running code in them.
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

use crate::system::{executor, files};
use crate::{Netlink, NetlinkError};

/// An open network namespace. The namespace lives at least as long as this handle.
#[derive(Debug)]
pub struct NetNs(File);

impl NetNs {
    /// Opens the namespace at a path, such as one that `ip netns add` or a container engine has created.
    ///
    /// # Errors
    /// `NotFound` if the path does not exist, `InvalidInput` if it is not a network namespace, or any other error from
    /// opening it.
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

    /// Opens the network namespace of a process.
    ///
    /// # Errors
    /// `NotFound` if there is no such process, `PermissionDenied` if this process may not inspect it.
    pub fn of_pid(pid: u32) -> io::Result<Self> {
        Self::open(Path::new(&format!("/proc/{pid}/ns/net")))
    }

    /// Opens the network namespace of the calling thread.
    pub fn current() -> io::Result<Self> {
        Self::open(Path::new("/proc/thread-self/ns/net"))
    }

    /// Creates a namespace that contains only a loopback link, which is down. The namespace has no name, so it
    /// disappears with its last user.
    ///
    /// # Errors
    /// `PermissionDenied` if this process may not create namespaces.
    pub fn create() -> io::Result<Self> {
        on_thread(|| {
            unshare(CloneFlags::CLONE_NEWNET)?;
            Self::current()
        })?
    }

    /// Returns whether both handles refer to the same namespace.
    pub fn is_same(&self, other: &Self) -> bool {
        match (self.0.metadata(), other.0.metadata()) {
            (Ok(a), Ok(b)) => (a.dev(), a.ino()) == (b.dev(), b.ino()),
            (Err(_), _) | (_, Err(_)) => false,
        }
    }

    /// Returns the inode number that identifies the namespace in the kernel.
    pub fn inode(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.ino())
    }

    /// Takes an advisory lock on the namespace, which lasts as long as the returned file. Returns `None` if somebody
    /// else holds the lock.
    pub fn try_lock(&self) -> io::Result<Option<File>> {
        // A lock belongs to an open file, which a clone would share.
        let file = File::open(format!("/proc/self/fd/{}", self.0.as_raw_fd()))?;
        if files::try_lock(&file)? { Ok(Some(file)) } else { Ok(None) }
    }

    /// Returns another handle to the same namespace.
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

/// Runs `f` in a namespace, on a new thread, and waits for it. Sockets that `f` opens stay in that namespace, and
/// processes that it spawns start there.
///
/// # Errors
/// The thread cannot be started, or may not enter the namespace.
pub fn run_in<T: Send>(ns: &NetNs, f: impl FnOnce() -> T + Send) -> io::Result<T> {
    on_thread(|| {
        ns.enter()?;
        Ok(f())
    })?
}

/// Runs `f` on a new thread and waits for its result. A panic in `f` is propagated.
fn on_thread<T: Send>(f: impl FnOnce() -> T + Send) -> io::Result<T> {
    /// Starts and joins the thread. It is not generic, so that it is compiled once instead of for each caller.
    fn run(f: Box<dyn FnOnce() + Send + '_>) -> io::Result<()> {
        thread::scope(|scope| {
            let thread = thread::Builder::new().name("weft-netns".to_owned());
            let joined = thread.spawn_scoped(scope, f)?.join();
            joined.map_err(|panic| std::panic::resume_unwind(panic))
        })
    }
    let mut result = None;
    run(Box::new(|| result = Some(f())))?;
    result.ok_or_else(|| io::Error::other(EnterError::Aborted))
}

/// The reason why code could not be run in a network namespace.
#[derive(Debug, Error)]
pub enum EnterError {
    /// The thread or its tokio runtime could not be started.
    #[error("cannot start a thread for another network namespace: {0}")]
    Thread(#[source] io::Error),
    /// The namespace cannot be entered.
    #[error("cannot enter the network namespace: {0}{hint}", hint = remedy(.0))]
    Enter(#[source] io::Error),
    /// A netlink socket cannot be opened in one of the namespaces.
    #[error(transparent)]
    Netlink(#[from] NetlinkError),
    /// The operation stopped without a result.
    #[error("the operation in the network namespace was aborted")]
    Aborted,
}

fn remedy(error: &io::Error) -> &'static str {
    if error.kind() == io::ErrorKind::PermissionDenied {
        "; weft needs the capability CAP_SYS_ADMIN for it: run it as root"
    } else {
        ""
    }
}

/// Runs `f` on a new thread that has entered `ns`. Its arguments are a netlink socket in the caller's namespace and one
/// in `ns`. Once started, `f` runs to completion even if the caller stops waiting.
///
/// # Errors
/// The thread cannot be started, the namespace cannot be entered, or a socket cannot be opened.
pub async fn with_netlink<T, F>(ns: &NetNs, f: F) -> Result<T, EnterError>
where
    F: AsyncFnOnce(Netlink, Netlink) -> T + Send + 'static,
    T: Send + 'static,
{
    let ns = ns.try_clone().map_err(EnterError::Thread)?;
    let (sender, receiver) = oneshot::channel();
    thread::Builder::new()
        .name("weft-netns".to_owned())
        .spawn(move || {
            // Sending fails only if the caller has stopped waiting.
            let _ = sender.send(enter_and_run(&ns, f));
        })
        .map_err(EnterError::Thread)?;
    receiver.await.unwrap_or(Err(EnterError::Aborted))
}

/// Opens a netlink socket in this thread's namespace, which it inherited from its parent, then enters `ns`, opens a
/// second one, and runs `f` with both.
fn enter_and_run<T>(ns: &NetNs, f: impl AsyncFnOnce(Netlink, Netlink) -> T) -> Result<T, EnterError> {
    let runtime = executor::new().map_err(EnterError::Thread)?;
    runtime.block_on(async {
        let here = Netlink::new()?;
        ns.enter().map_err(EnterError::Enter)?;
        let there = Netlink::new()?;
        Ok(f(here, there).await)
    })
}

/// A thread that enters one network namespace after another.
pub(crate) struct NamespaceVisitor {
    /// The namespace in which the thread started.
    pub(crate) home: NetNs,
    /// A netlink socket in the namespace in which the thread started.
    pub(crate) host: Netlink,
    /// A marker that keeps this value from being sent to another thread.
    thread: PhantomData<*const ()>,
}

impl NamespaceVisitor {
    /// Runs `f` on a new thread with its own runtime, and blocks until it has finished.
    pub(crate) fn run<T: Send>(f: impl AsyncFnOnce(&Self) -> T + Send) -> Result<T, EnterError> {
        on_thread(|| {
            let runtime = executor::new().map_err(EnterError::Thread)?;
            runtime.block_on(async {
                let home = NetNs::current().map_err(EnterError::Enter)?;
                let visitor = Self { home, host: Netlink::new()?, thread: PhantomData };
                Ok(f(&visitor).await)
            })
        })
        .map_err(EnterError::Thread)?
    }

    /// Moves the thread into a namespace.
    pub(crate) fn enter(&self, ns: &NetNs) -> Result<(), EnterError> {
        ns.enter().map_err(EnterError::Enter)
    }
}

nix::ioctl_none! {
    /// Returns the type of a namespace as its `CLONE_NEW…` flag (`NS_GET_NSTYPE` in linux/nsfs.h).
    ns_get_nstype, 0xb7, 3
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;

    #[test]
    fn opening_anything_but_a_network_namespace_fails() {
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
    fn run_in_leaves_the_callers_namespace_unchanged() {
        let before = NetNs::current().unwrap();
        let other = NetNs::create().unwrap();
        let there = run_in(&other, || NetNs::current().unwrap()).unwrap();
        assert!(there.is_same(&other));
        assert!(NetNs::current().unwrap().is_same(&before));
    }

    #[test]
    #[ignore = "needs root"]
    fn with_netlink_passes_one_socket_for_each_namespace() {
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
