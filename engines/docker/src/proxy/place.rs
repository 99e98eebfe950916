//! The proxy's socket, and the lock that ensures that only one proxy serves it.
//!
//! The lock file contains its holder's PID, so that stopping weft can stop a proxy that another router started. The
//! file is next to the socket and outlives the proxy, because a lock whose file is deleted can be held twice. Only a
//! proxy that replaces another deletes it.
//!
//! Invariant: dockerd's socket is never taken for ours, wherever the router's socket is.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::net::UnixListener;
use weft_linux::system::files::{try_lock, try_lock_shared};
use weft_linux::system::socket::{self, OwnedSocket};

use crate::files::io_error_context;

/// A socket of the proxy; the main one has the lock. Dropping this value deletes the socket, and then releases the lock.
#[derive(Debug)]
pub struct ProxySocket {
    pub(super) file: OwnedSocket,
    lock: Option<File>,
}

impl ProxySocket {
    /// Takes the lock and listens on the socket. The socket gets the group and mode of Docker's, so the same users have
    /// access; until Docker's exists, only root does. If this proxy `replaces` one that is running, that one notices,
    /// and ends after its last call.
    pub fn take(socket: &Path, docker: &Path, replaces: bool) -> anyhow::Result<(Self, UnixListener)> {
        ensure!(
            !is_same_path(docker, socket),
            "{} is Docker's own socket, where weft's proxy was to listen: give --docker-socket the socket of dockerd, or --socket another folder",
            socket.display()
        );
        if let Some(dir) = socket.parent() {
            fs::create_dir_all(dir).map_err(io_error_context("make", dir))?;
        }

        let path = lock_path(socket);
        ensure!(
            !path.exists() || read_lock_file(&path).is_some(),
            "{} is there, and is not the lock of a proxy of weft's: give --socket another folder",
            path.display()
        );
        if replaces && is_taken(socket) {
            fs::remove_file(&path).map_err(io_error_context("delete", &path))?;
        }

        let open = File::options()
            .create(true)
            .truncate(false)
            .read(true)
            .write(true)
            // Keep the file private: anybody who can open it can lock it.
            .mode(0o600)
            .open(&path);
        let mut lock = open.map_err(io_error_context("open", &path))?;
        if !try_lock(&lock).map_err(io_error_context("lock", &path))? {
            bail!("a proxy listens on {} already", socket.display());
        }
        lock.set_len(0)
            .and_then(|()| writeln!(lock, "{}", std::process::id()))
            .map_err(io_error_context("write", &path))?;

        let (mut socket, listener) = Self::listen(socket, docker)?;
        socket.lock = Some(lock);
        Ok((socket, listener))
    }

    /// Listens on a socket with the group and mode of Docker's, creating its directory if that is missing.
    ///
    /// # Errors
    /// See [`OwnedSocket::bind`].
    pub fn listen(socket: &Path, docker: &Path) -> anyhow::Result<(Self, UnixListener)> {
        if let Some(dir) = socket.parent() {
            fs::create_dir_all(dir).map_err(io_error_context("make", dir))?;
        }
        let (file, listener) = OwnedSocket::bind(socket, 0o600).map_err(io_error_context("listen on", socket))?;
        let listening = Self { file, lock: None };
        copy_access(docker, socket).map_err(io_error_context("open", socket))?;
        Ok((listening, listener))
    }
}

impl Drop for ProxySocket {
    fn drop(&mut self) {
        self.file.remove();
    }
}

/// Gives `socket` the group and mode of Docker's socket, or makes it private if Docker's does not exist.
pub fn copy_access(docker: &Path, socket: &Path) -> io::Result<()> {
    let (mode, group) = match fs::metadata(docker) {
        Ok(docker) => (docker.mode() & 0o666, Some(docker.gid())),
        Err(_) => (0o600, None),
    };
    chown(socket, None, group)?;
    fs::set_permissions(socket, fs::Permissions::from_mode(mode))
}

/// Returns whether two paths name the same file after resolving links, even if the file does not exist yet.
fn is_same_path(from: &Path, to: &Path) -> bool {
    from == to || resolve(from).is_some_and(|from| Some(from) == resolve(to))
}

/// Returns the canonical form of a path whose last component may be missing.
fn resolve(path: &Path) -> Option<PathBuf> {
    if let Ok(resolved) = fs::canonicalize(path) {
        return Some(resolved);
    }
    let folder = fs::canonicalize(path.parent()?).ok()?;
    Some(folder.join(path.file_name()?))
}

/// Returns whether a running proxy holds the lock of this socket.
pub fn is_taken(socket: &Path) -> bool {
    holder(socket).is_some()
}

/// Stops the proxy on this socket, if there is one, and waits until it has exited. A socket that is not a proxy's
/// stays.
pub fn stop_proxy(socket: &Path) {
    let deadline = Instant::now() + PROXY_STOP_TIMEOUT;
    while let Some(pid) = holder(socket) {
        if Instant::now() >= deadline {
            break;
        }
        // The proxy may have exited by itself meanwhile.
        let _ = kill(pid, Signal::SIGTERM);
        thread::sleep(STOP_POLL_INTERVAL);
    }
    if lock_path(socket).exists() {
        let _ = socket::remove(socket);
    }
}

/// Stops the proxy on this socket, and deletes its socket and lock file.
pub fn remove_proxy(socket: &Path) {
    stop_proxy(socket);
    let lock = lock_path(socket);
    if read_lock_file(&lock).is_some() {
        let _ = fs::remove_file(lock);
    }
}

/// Returns whether the proxy on this socket must be replaced: it runs another executable than this process, as after an
/// upgrade, or a router started it with other arguments than these.
pub fn is_outdated(socket: &Path, arguments: &[OsString]) -> bool {
    is_other_program(socket) || has_other_arguments(socket, arguments)
}

fn has_other_arguments(socket: &Path, wanted: &[OsString]) -> bool {
    arguments(socket).is_some_and(|found| found != wanted)
}

/// Returns the extra arguments that a router gave the proxy on this socket, or `None` if no proxy runs or it was
/// started by hand.
pub fn arguments(socket: &Path) -> Option<Vec<OsString>> {
    let line = fs::read(format!("/proc/{}/cmdline", holder(socket)?)).ok()?;
    let words: Vec<&[u8]> = line.strip_suffix(b"\0").unwrap_or(&line).split(|byte| *byte == 0).collect();
    let [_, b"proxy", b"--socket", _, ref rest @ ..] = words[..] else {
        return None;
    };
    Some(rest.iter().map(|bytes| OsStr::from_bytes(bytes).to_owned()).collect())
}

fn is_other_program(socket: &Path) -> bool {
    holder(socket)
        .is_some_and(|pid| fs::read_link(format!("/proc/{pid}/exe")).ok() != fs::read_link("/proc/self/exe").ok())
}

/// Returns the process that holds the lock of this socket.
fn holder(socket: &Path) -> Option<Pid> {
    let path = lock_path(socket);
    let lock = File::open(&path).ok()?;
    if try_lock_shared(&lock).ok()? {
        return None;
    }
    read_lock_file(&path)?.filter(|pid| *pid > 1).map(Pid::from_raw)
}

/// Reads the PID from a lock file. Returns `Some(None)` if none is written yet, and `None` if the file is not a proxy's
/// lock.
fn read_lock_file(lock: &Path) -> Option<Option<i32>> {
    let file = File::open(lock).ok()?;
    if !file.metadata().ok()?.is_file() {
        return None;
    }
    let mut text = String::new();
    file.take(32).read_to_string(&mut text).ok()?;
    match text.trim() {
        "" => Some(None),
        pid => pid.parse().ok().map(Some),
    }
}

/// Returns the path of the lock file for the proxy on this socket.
pub fn lock_path(socket: &Path) -> PathBuf {
    socket.with_extension("lock")
}

/// The time allowed for a proxy to exit after `SIGTERM`.
const PROXY_STOP_TIMEOUT: Duration = Duration::from_secs(5);
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(10);

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_one_proxy_holds_the_socket_at_a_time() {
        let dir = tempfile::TempDir::new().unwrap();
        let docker = dir.path().join("d.sock");
        let socket = dir.path().join("docker.sock");
        assert!(!is_taken(&socket));
        let first = ProxySocket::take(&socket, &docker, false).unwrap();
        assert!(is_taken(&socket));
        let error = ProxySocket::take(&socket, &docker, false).unwrap_err();
        assert!(error.to_string().ends_with("already"), "{error}");
        drop(first);
        assert!(!socket.exists());
        // A process that another test has forked shares the lock until it runs its program.
        let deadline = Instant::now() + Duration::from_secs(10);
        while is_taken(&socket) || ProxySocket::take(&socket, &docker, false).is_err() {
            assert!(Instant::now() < deadline, "the lock is not released");
        }
    }

    #[tokio::test]
    async fn the_proxy_socket_gets_the_mode_of_dockers_socket() {
        let dir = tempfile::TempDir::new().unwrap();
        let docker = dir.path().join("d.sock");
        let socket = dir.path().join("docker.sock");
        let _daemon = UnixListener::bind(&docker).unwrap();
        fs::set_permissions(&docker, fs::Permissions::from_mode(0o660)).unwrap();
        let first = ProxySocket::take(&socket, &docker, false).unwrap();
        assert_eq!(fs::metadata(&socket).unwrap().mode() & 0o777, 0o660);
        drop(first);
        fs::remove_file(&docker).unwrap();
        let _place = ProxySocket::take(&socket, &docker, false).unwrap();
        assert_eq!(fs::metadata(&socket).unwrap().mode() & 0o777, 0o600);
    }

    #[test]
    fn stopping_a_proxy_that_is_not_running_does_nothing() {
        let dir = tempfile::TempDir::new().unwrap();
        stop_proxy(&dir.path().join("docker.sock"));
    }
}
