//! Processes in namespaces of their own, with which `weft lab` emulates hosts.
//!
//! A process creates or joins namespaces by itself, right after its start and while it has a single thread, and starts
//! its children afterwards; nothing here forks. A new pid namespace holds the *children* of the process that created
//! it, so a caller that wants to run in one starts itself again. In a new user namespace the caller is root over
//! everything that it creates there, and has no privileges outside.
//!
//! Invariant: mounts made in a new mount namespace are never visible in the original one, because the caller turns off
//! mount propagation first.
#![allow(unsafe_code)]

use std::convert::Infallible;
use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::process::Command;

use nix::errno::Errno;
use nix::sched::{CloneFlags, setns, unshare};
use nix::sys::signal::{SigSet, Signal, kill};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::{Pid, getegid, geteuid, sethostname, setsid};
use rustix::thread::CapabilitySet;
use thiserror::Error;

use crate::system::capability::has_capability;

weft_wire::labelled! {
    /// A kind of namespace, in the order to join them: the user namespace gives the right to join the rest.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub enum Namespace {
        /// User and group ids, and capabilities.
        User = "user",
        /// Links, addresses, routes and sockets.
        Network = "network",
        /// The host name (the UTS namespace).
        Hostname = "host name",
        /// Process ids. The namespace holds the children of the process that creates or joins it.
        Process = "process",
        /// The mounted file systems.
        Mount = "mount",
    }
}

impl Namespace {
    const fn flag(self) -> CloneFlags {
        match self {
            Self::User => CloneFlags::CLONE_NEWUSER,
            Self::Mount => CloneFlags::CLONE_NEWNS,
            Self::Hostname => CloneFlags::CLONE_NEWUTS,
            Self::Network => CloneFlags::CLONE_NEWNET,
            Self::Process => CloneFlags::CLONE_NEWPID,
        }
    }

    /// Returns the name of the namespace's file in `/proc/PID/ns`.
    const fn file(self) -> &'static str {
        match self {
            Self::User => "user",
            Self::Mount => "mnt",
            Self::Hostname => "uts",
            Self::Network => "net",
            Self::Process => "pid",
        }
    }
}

/// The reason why a namespace could not be created, joined or set up.
#[derive(Debug, Error)]
pub enum SandboxError {
    /// The system does not allow this process to create namespaces.
    #[error(
        "this system does not allow weft to create namespaces ({0}){remedy}",
        remedy = remedy(io::ErrorKind::PermissionDenied)
    )]
    Forbidden(Errno),
    /// The system's limit on the number of namespaces is reached.
    #[error(
        "there are too many namespaces already ({0}): raise `sysctl user.max_user_namespaces`, \
         `user.max_net_namespaces` and `user.max_mnt_namespaces`"
    )]
    TooMany(Errno),
    /// Creating the namespaces failed for another reason.
    #[error("cannot create namespaces: {0}")]
    Unshare(Errno),
    /// A namespace of a process cannot be joined.
    #[error("cannot join the {kind} namespace of process {pid}: {source}")]
    Join {
        /// The kind of namespace.
        kind: Namespace,
        /// The process whose namespace was to be joined.
        pid: u32,
        /// The kernel's error.
        source: io::Error,
    },
    /// A file in `/proc` could not be written.
    #[error("cannot write {path}: {source}")]
    Write {
        /// The path of the file.
        path: &'static str,
        /// The kernel's error.
        source: io::Error,
    },
    /// The host name was refused.
    #[error("cannot set the host name {name:?}: {source}")]
    Hostname {
        /// The host name that was refused.
        name: String,
        /// The kernel's error.
        source: io::Error,
    },
}

/// Returns the advice that is appended to a permission error. Some systems refuse to create namespaces, while others
/// refuse only the operations inside them.
pub(crate) fn remedy(kind: io::ErrorKind) -> &'static str {
    if kind == io::ErrorKind::PermissionDenied {
        "; run as root, or allow all users to create namespaces: `sysctl kernel.unprivileged_userns_clone=1` \
         (Debian), `sysctl kernel.apparmor_restrict_unprivileged_userns=0` (Ubuntu); \
         in a container, start it with --privileged"
    } else {
        ""
    }
}

/// Moves this process (for [`Namespace::Process`]: its children) into new namespaces.
///
/// With [`Namespace::User`] the process becomes root in the new user namespace; that needs a
/// process of one thread.
///
/// # Errors
/// [`SandboxError::Forbidden`] and [`SandboxError::TooMany`] say what to change on the system.
pub fn create_namespaces(kinds: &[Namespace]) -> Result<(), SandboxError> {
    let user = geteuid();
    let group = getegid();
    let flags: CloneFlags = kinds.iter().map(|kind| kind.flag()).collect();
    unshare(flags).map_err(unshare_error)?;
    if kinds.contains(&Namespace::User) {
        // The kernel requires this order: groups can be mapped only after `setgroups` has been denied.
        write("/proc/self/setgroups", "deny")?;
        write("/proc/self/uid_map", &format!("0 {user} 1"))?;
        write("/proc/self/gid_map", &format!("0 {group} 1"))?;
    }
    Ok(())
}

fn unshare_error(errno: Errno) -> SandboxError {
    if errno == Errno::EPERM || errno == Errno::EACCES || errno == Errno::ENOSYS {
        SandboxError::Forbidden(errno)
    } else if errno == Errno::ENOSPC || errno == Errno::EUSERS {
        SandboxError::TooMany(errno)
    } else {
        SandboxError::Unshare(errno)
    }
}

fn write(path: &'static str, text: &str) -> Result<(), SandboxError> {
    fs::write(path, text).map_err(|source| {
        if source.kind() == io::ErrorKind::PermissionDenied {
            SandboxError::Forbidden(Errno::EPERM)
        } else {
            SandboxError::Write { path, source }
        }
    })
}

/// The namespaces of another process, held open so that they can be joined even after it has exited.
#[derive(Debug)]
pub struct NamespacesOf {
    pid: u32,
    files: Vec<(Namespace, OwnedFd)>,
}

impl NamespacesOf {
    /// Opens all namespaces of a process.
    ///
    /// # Errors
    /// [`SandboxError::Join`] if the process has exited, or this process may not inspect it.
    pub fn open(pid: u32) -> Result<Self, SandboxError> {
        let mut files = Vec::new();
        for kind in Namespace::ALL {
            let path = format!("/proc/{pid}/ns/{}", kind.file());
            let file = File::open(path).map_err(|source| SandboxError::Join { kind, pid, source })?;
            files.push((kind, OwnedFd::from(file)));
        }
        Ok(Self { pid, files })
    }

    /// Moves this process (for [`Namespace::Process`]: its children) into the namespaces. Namespaces that it is already
    /// in are skipped.
    ///
    /// # Errors
    /// [`SandboxError::Join`] if one of them cannot be joined.
    pub fn join(&self) -> Result<(), SandboxError> {
        let mut to_join = Vec::new();
        for (kind, file) in &self.files {
            if !is_current(*kind, file).map_err(|source| self.join_error(*kind, source))? {
                to_join.push((*kind, file));
            }
        }
        for (kind, file) in to_join {
            setns(file.as_fd(), kind.flag()).map_err(|errno| self.join_error(kind, errno.into()))?;
        }
        Ok(())
    }

    fn join_error(&self, kind: Namespace, source: io::Error) -> SandboxError {
        SandboxError::Join { kind, pid: self.pid, source }
    }
}

/// Returns whether `file` is the namespace of this kind that this process is in.
fn is_current(kind: Namespace, file: &OwnedFd) -> io::Result<bool> {
    let theirs = fs::metadata(format!("/proc/self/fd/{}", file.as_raw_fd()))?;
    let ours = fs::metadata(format!("/proc/self/ns/{}", kind.file()))?;
    Ok((ours.dev(), ours.ino()) == (theirs.dev(), theirs.ino()))
}

/// Sets the host name in this process's UTS namespace.
pub fn set_hostname(name: &str) -> Result<(), SandboxError> {
    sethostname(name).map_err(|errno| SandboxError::Hostname { name: name.to_owned(), source: errno.into() })
}

/// Starts a new session, which detaches this process from its terminal and the terminal's signals.
///
/// # Errors
/// This process already leads a process group.
pub fn leave_terminal() -> io::Result<()> {
    setsid().map(drop).map_err(io::Error::from)
}

/// Kills a process with `SIGKILL`. Succeeds if the process has already exited.
///
/// # Errors
/// This process may not signal it.
pub fn kill_now(pid: u32) -> io::Result<()> {
    match kill(to_pid(pid)?, Signal::SIGKILL) {
        Ok(()) | Err(Errno::ESRCH) => Ok(()),
        Err(errno) => Err(errno.into()),
    }
}

fn to_pid(pid: u32) -> io::Result<Pid> {
    match i32::try_from(pid) {
        Ok(pid) if pid > 0 => Ok(Pid::from_raw(pid)),
        // Zero and negative numbers would address process groups.
        Ok(_) | Err(_) => Err(Errno::ESRCH.into()),
    }
}

/// Acts as PID 1: reaps children and orphans forever.
///
/// # Errors
/// The kernel refuses to block signals or to wait for them. The function never returns otherwise.
pub fn reap_for_ever() -> io::Result<Infallible> {
    // Block signals before the first check, or a child that exits between check and wait would be missed.
    let signals = Signals::block()?;
    loop {
        while let Ok(WaitStatus::Exited(..) | WaitStatus::Signaled(..)) = waitpid(None, Some(WaitPidFlag::WNOHANG)) {}
        signals.next()?;
    }
}

/// A signal that [`Signals::next`] has received.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CaughtSignal {
    /// A child process exited (SIGCHLD).
    Child,
    /// The user pressed Ctrl-C or Ctrl-\. The terminal sends that signal to the child as well.
    Keyboard,
    /// Termination was requested (SIGTERM), or the terminal is gone (SIGHUP).
    Terminate(i32),
}

/// A set of signals that are blocked and received one by one. Child processes inherit the signal mask, so it must be
/// cleared when they are started.
#[derive(Debug)]
pub struct Signals(SigSet);

impl Signals {
    /// Blocks SIGCHLD, SIGINT, SIGQUIT, SIGTERM and SIGHUP in this thread.
    pub fn block() -> io::Result<Self> {
        let set =
            SigSet::from_iter([Signal::SIGCHLD, Signal::SIGINT, Signal::SIGQUIT, Signal::SIGTERM, Signal::SIGHUP]);
        set.thread_block()?;
        Ok(Self(set))
    }

    /// Waits for the next blocked signal.
    pub fn next(&self) -> io::Result<CaughtSignal> {
        let signal = self.0.wait()?;
        if signal == Signal::SIGCHLD {
            Ok(CaughtSignal::Child)
        } else if signal == Signal::SIGINT || signal == Signal::SIGQUIT {
            Ok(CaughtSignal::Keyboard)
        } else {
            Ok(CaughtSignal::Terminate(signal as i32))
        }
    }
}

/// Makes the command start with no signals blocked, whatever its parent blocks.
pub fn with_unblocked_signals(command: &mut Command) -> &mut Command {
    fn unblock_all() -> io::Result<()> {
        Ok(SigSet::empty().thread_set_mask()?)
    }
    // SAFETY: between fork and exec only one system call is made, sigprocmask, which is safe there;
    // nothing is allocated and no lock is taken.
    unsafe { command.pre_exec(unblock_all) }
}

/// The number of the signal that asks a process to exit (SIGTERM).
pub const TERMINATE: i32 = Signal::SIGTERM as i32;

/// Sends a signal by its number.
///
/// # Errors
/// The number is not a signal, the process has exited, or this process may not signal it.
pub fn send_signal(pid: u32, signal: i32) -> io::Result<()> {
    kill(to_pid(pid)?, Signal::try_from(signal)?).map_err(io::Error::from)
}

/// Returns the effective user id of this process.
pub fn user_id() -> u32 {
    geteuid().as_raw()
}

/// Returns whether this thread has `CAP_SYS_ADMIN`, with which it can create namespaces and mounts without a user
/// namespace.
pub fn has_sys_admin() -> bool {
    has_capability(CapabilitySet::SYS_ADMIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn children_start_with_no_signal_blocked_if_requested() {
        fn child_mask(unblock: bool) -> String {
            let mut command = Command::new("grep");
            command.args(["SigBlk", "/proc/self/status"]);
            if unblock {
                with_unblocked_signals(&mut command);
            }
            String::from_utf8(command.output().unwrap().stdout).unwrap()
        }
        std::thread::spawn(|| {
            let _signals = Signals::block().unwrap();
            let unblocked = child_mask(true);
            assert!(unblocked.ends_with("\t0000000000000000\n"), "{unblocked}");
            assert_ne!(child_mask(false), unblocked, "no signal is blocked");
        })
        .join()
        .unwrap();
    }

    #[test]
    fn namespace_errors_name_the_sysctl_to_change() {
        assert!(unshare_error(Errno::EPERM).to_string().contains("kernel.unprivileged_userns_clone=1"));
        assert!(unshare_error(Errno::ENOSPC).to_string().contains("user.max_user_namespaces"));
    }

    #[test]
    fn process_groups_are_never_signalled() {
        assert!(kill_now(0).is_err());
        assert!(kill_now(u32::MAX).is_err());
        assert!(send_signal(0, 15).is_err());
    }

    #[test]
    fn joining_our_own_namespaces_succeeds() {
        NamespacesOf::open(std::process::id()).unwrap().join().unwrap();
    }

    #[test]
    fn a_missing_process_has_no_namespaces_to_join() {
        let error = NamespacesOf::open(u32::MAX).unwrap_err();
        assert!(error.to_string().contains("namespace of process 4294967295"), "{error}");
    }
}
