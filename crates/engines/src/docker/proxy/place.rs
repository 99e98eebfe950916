//! Where the proxy is: its socket, and the lock that only one at a time holds.
//!
//! The lock file contains its holder's PID, so that stopping weft can end a proxy that another router started. It is
//! next to the socket and outlives the proxy, because a lock whose file is deleted can be held twice. Only a proxy
//! that replaces another does that.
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

use super::held_socket::HeldSocket;
use super::own_socket;
use crate::cannot;

/// A socket that is ours, until this is dropped.
#[derive(Debug)]
pub struct Place {
    socket: HeldSocket,
    // It is let go of after the socket.
    _lock: File,
}

impl Place {
    /// Takes the lock and listens on the socket. The socket gets the group and mode of Docker's, so the same users have
    /// access; until Docker's exists, only root does. If this proxy `replaces` one that is running, that one notices,
    /// and ends after its last call.
    pub fn take(socket: &Path, docker: &Path, replaces: bool) -> anyhow::Result<(Self, UnixListener)> {
        ensure!(
            !leads_to(docker, socket),
            "{} is Docker's own socket, where weft's proxy was to listen: give --docker-socket (WEFT_DOCKER_HOST for `weft proxy`) the socket of dockerd, or --socket another folder",
            socket.display()
        );
        if let Some(dir) = socket.parent() {
            fs::create_dir_all(dir).map_err(cannot("make", dir))?;
        }
        let path = lock_of(socket);
        ensure!(
            !path.exists() || noted(&path).is_some(),
            "{} is there, and is not the lock of a proxy of weft's: give --socket another folder",
            path.display()
        );
        if replaces && is_taken(socket) {
            fs::remove_file(&path).map_err(cannot("delete", &path))?;
        }
        let open = File::options()
            .create(true)
            .truncate(false)
            .read(true)
            .write(true)
            // Whoever can open it can lock it.
            .mode(0o600)
            .open(&path);
        let mut lock = open.map_err(cannot("open", &path))?;
        if !try_lock(&lock).map_err(cannot("lock", &path))? {
            bail!("a proxy listens on {} already", socket.display());
        }
        let note = lock.set_len(0).and_then(|()| writeln!(lock, "{}", std::process::id()));
        note.map_err(cannot("write", &path))?;
        let (held, listener) = listen(socket, docker)?;
        let place = Self { socket: held, _lock: lock };
        Ok((place, listener))
    }
}

impl AsRef<HeldSocket> for Place {
    fn as_ref(&self) -> &HeldSocket {
        &self.socket
    }
}

/// Listens on a socket with the group and mode of Docker's, in a folder that is made if it is missing.
///
/// # Errors
/// See [`HeldSocket::bind`].
pub fn listen(socket: &Path, docker: &Path) -> anyhow::Result<(HeldSocket, UnixListener)> {
    if let Some(dir) = socket.parent() {
        fs::create_dir_all(dir).map_err(cannot("make", dir))?;
    }
    let listening = HeldSocket::bind(socket)?;
    let open = || -> io::Result<()> {
        let (mode, group) = match fs::metadata(docker) {
            Ok(docker) => (docker.mode() & 0o666, Some(docker.gid())),
            Err(_) => (0o600, None),
        };
        chown(socket, None, group)?;
        fs::set_permissions(socket, fs::Permissions::from_mode(mode))
    };
    open().map_err(cannot("open", socket))?;
    Ok(listening)
}

/// Whether a path is another, or is a link to where that would be.
fn leads_to(from: &Path, to: &Path) -> bool {
    let real = |path: &Path| {
        fs::canonicalize(path).ok().or_else(|| {
            let folder = fs::canonicalize(path.parent()?).ok()?;
            Some(folder.join(path.file_name()?))
        })
    };
    from == to || real(from).is_some_and(|from| Some(from) == real(to))
}

/// Whether a proxy holds this place.
pub fn is_taken(socket: &Path) -> bool {
    holder(socket).is_some()
}

/// Ends the proxy on this socket, if there is one, and waits until it is gone. A socket that is not a proxy's stays.
pub fn end(socket: &Path) {
    let deadline = Instant::now() + STOP_TIMEOUT;
    while let Some(pid) = holder(socket).filter(|_| Instant::now() < deadline) {
        // It may have gone by itself meanwhile.
        let _ = kill(pid, Signal::SIGTERM);
        thread::sleep(POLL);
    }
    if lock_of(socket).exists() {
        let _ = own_socket::remove(socket);
    }
}

/// Ends the proxy on this socket, and leaves nothing of it.
pub fn clear(socket: &Path) {
    end(socket);
    let lock = lock_of(socket);
    if noted(&lock).is_some() {
        let _ = fs::remove_file(lock);
    }
}

/// Whether the proxy on this socket runs another program than we do, as after an upgrade, or a router started it with
/// other arguments than these.
pub fn is_other(socket: &Path, arguments: &[OsString]) -> bool {
    is_other_program(socket) || has_other_arguments(socket, arguments)
}

fn has_other_arguments(socket: &Path, wanted: &[OsString]) -> bool {
    arguments(socket).is_some_and(|found| found != wanted)
}

/// The further arguments that a router gave the proxy on this socket; none if there is none, or it was started by hand.
pub fn arguments(socket: &Path) -> Option<Vec<OsString>> {
    let line = fs::read(format!("/proc/{}/cmdline", holder(socket)?)).ok()?;
    let words: Vec<&[u8]> = line.strip_suffix(b"\0").unwrap_or(&line).split(|b| *b == 0).collect();
    let [_, b"proxy", b"--socket", _, ref rest @ ..] = words[..] else {
        return None;
    };
    let word = |bytes: &&[u8]| OsStr::from_bytes(bytes).to_owned();
    Some(rest.iter().map(word).collect())
}

fn is_other_program(socket: &Path) -> bool {
    let program = |pid: &str| fs::read_link(format!("/proc/{pid}/exe")).ok();
    holder(socket).is_some_and(|pid| program(&pid.to_string()) != program("self"))
}

/// The process that holds the lock.
fn holder(socket: &Path) -> Option<Pid> {
    let path = lock_of(socket);
    let lock = File::open(&path).ok()?;
    if try_lock_shared(&lock).ok()? {
        return None;
    }
    noted(&path)?.filter(|pid| *pid > 1).map(Pid::from_raw)
}

/// The process number in a lock's file, if one was written yet; none if it is no lock of ours.
fn noted(lock: &Path) -> Option<Option<i32>> {
    let mut text = String::new();
    let open = File::open(lock).ok().filter(|file| file.metadata().is_ok_and(|kind| kind.is_file()));
    open?.take(32).read_to_string(&mut text).ok()?;
    match text.trim() {
        "" => Some(None),
        pid => pid.parse().ok().map(Some),
    }
}

/// The lock of the proxy on a socket.
pub fn lock_of(socket: &Path) -> PathBuf {
    socket.with_extension("lock")
}

/// How long a proxy may take to end.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
const POLL: Duration = Duration::from_millis(10);

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_one_has_the_place_and_the_next_gets_it() {
        let dir = tempfile::TempDir::new().unwrap();
        let (docker, socket) = (dir.path().join("d.sock"), dir.path().join("docker.sock"));
        assert!(!is_taken(&socket));
        let first = Place::take(&socket, &docker, false).unwrap();
        assert!(is_taken(&socket));
        let error = Place::take(&socket, &docker, false).unwrap_err();
        assert!(error.to_string().ends_with("already"), "{error}");
        drop(first);
        assert!(!is_taken(&socket) && !socket.exists());
        drop(Place::take(&socket, &docker, false).unwrap());
    }

    #[tokio::test]
    async fn the_socket_opens_for_whom_dockers_does() {
        let dir = tempfile::TempDir::new().unwrap();
        let (docker, socket) = (dir.path().join("d.sock"), dir.path().join("docker.sock"));
        let _daemon = UnixListener::bind(&docker).unwrap();
        fs::set_permissions(&docker, fs::Permissions::from_mode(0o660)).unwrap();
        let _place = Place::take(&socket, &docker, false).unwrap();
        assert_eq!(fs::metadata(&socket).unwrap().mode() & 0o777, 0o660);
        drop(_place);
        fs::remove_file(&docker).unwrap();
        let _place = Place::take(&socket, &docker, false).unwrap();
        assert_eq!(fs::metadata(&socket).unwrap().mode() & 0o777, 0o600);
    }

    #[test]
    fn where_nobody_is_nobody_is_ended() {
        let dir = tempfile::TempDir::new().unwrap();
        end(&dir.path().join("docker.sock"));
    }
}
