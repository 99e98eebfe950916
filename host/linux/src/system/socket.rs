//! The Unix sockets that weft listens on: their creation, their loss, and how they are told from other programs'.
//!
//! A socket outlives a killed process, and the next process replaces it. [`OwnedSocket::bind`] writes a marker file
//! beside the socket with its inode, and a socket that has a marker is weft's only if the two match. A socket without
//! one is weft's if a program like this one listens, or if nothing listens and the name is weft's or Weave Net's.
//!
//! Invariant: wherever `--socket` and similar options point, another program's file is neither replaced nor deleted.

use std::ffi::OsStr;
use std::fs::{self, Metadata, Permissions};
use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::socket::{AddressFamily, SockFlag, SockType, UnixAddr, connect, getsockopt, socket, sockopt};
use tokio::net::UnixListener;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::{descriptors, files, process};

/// The file of a socket that this process listens on. Any process may delete or replace it. Dropping this value leaves
/// the file in place.
#[derive(Debug, Clone)]
pub struct OwnedSocket {
    path: PathBuf,
    /// The file's device and inode numbers. No other file has them while this process listens.
    file: (u64, u64),
    /// The process that listened at the path before, and the time at which it lost the path.
    predecessor: Option<(u32, Instant)>,
}

/// The way in which a listening socket lost its file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Loss {
    /// The socket's file was deleted.
    Deleted,
    /// Another file has taken the socket's path.
    Replaced,
}

impl OwnedSocket {
    /// Listens at a path that is free or has one of weft's sockets, and marks the new socket as weft's.
    ///
    /// # Errors
    /// Fails if the path has a file that is not weft's, or the socket or its marker cannot be created.
    pub fn bind(path: &Path, mode: u32) -> io::Result<(Self, UnixListener)> {
        refuse_foreign(path)?;
        let bound = Self::bind_reserved(path, mode)?;
        remove_markers(path)?;
        fs::write(marker_path(path), marker_text(&fs::symlink_metadata(path)?))?;
        Ok(bound)
    }

    /// Listens at a path that only weft uses, so that the socket needs no marker. The file there is replaced
    /// atomically, and callers always find a socket.
    pub fn bind_reserved(path: &Path, mode: u32) -> io::Result<(Self, UnixListener)> {
        let predecessor = listening_process(path);
        // The name is short, since a socket's path is limited, and does not end in `.sock` as a plugin's does.
        let temporary = path.with_file_name(format!(".{}", std::process::id()));
        let (listener, file) = files::replace_entry(path, &temporary, |temporary| {
            let listener = UnixListener::bind(temporary)?;
            fs::set_permissions(temporary, Permissions::from_mode(mode))?;
            Ok((listener, inode(temporary)?))
        })?;
        let predecessor = predecessor.map(|pid| (pid, Instant::now()));
        Ok((Self { path: path.to_owned(), file, predecessor }, listener))
    }

    /// Returns the file at this path, for a process that has its listener already.
    pub fn at(path: &Path) -> io::Result<Self> {
        Ok(Self { path: path.to_owned(), file: inode(path)?, predecessor: None })
    }

    /// Gets the listener at this path from the process that offers it by [`Self::hand_over`]. The file stays the same.
    pub fn take_over(path: &Path) -> io::Result<(Self, UnixListener)> {
        let socket = Self::at(path)?;
        let predecessor = UnixStream::connect(path.with_file_name(HANDOVER_SOCKET))?;
        predecessor.set_read_timeout(Some(HANDOVER_TIMEOUT))?;
        let listener = descriptors::receive(&predecessor, 1)?.pop().ok_or(ErrorKind::InvalidData)?;
        Ok((socket, UnixListener::from_std(listener.into())?))
    }

    /// Offers the socket's listener to successors, at [`HANDOVER_SOCKET`] in its folder, which must be weft's own.
    pub fn hand_over(&self, listener: &UnixListener) -> io::Result<()> {
        let (_, successors) = Self::bind_reserved(&self.path.with_file_name(HANDOVER_SOCKET), 0o600)?;
        tokio::spawn(serve_successors(successors, listener.as_fd().try_clone_to_owned()?));
        Ok(())
    }

    /// Returns the socket's path.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns how the socket has lost its file, or `None` if it has the file.
    pub fn loss(&self) -> Option<Loss> {
        match inode(&self.path) {
            Ok(file) if file != self.file => Some(Loss::Replaced),
            Err(error) if files::is_absence(&error) => Some(Loss::Deleted),
            Ok(_) | Err(_) => None,
        }
    }

    /// Waits until the file is deleted or replaced.
    pub async fn lost(&self) -> Loss {
        loop {
            if let Some(loss) = self.loss() {
                return loss;
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Waits until the process that listened here before has exited, unless it overstays [`EXIT_TIMEOUT`].
    pub async fn wait_for_predecessor(&self) {
        let Some((pid, replaced_at)) = self.predecessor else {
            return;
        };
        // This covers a process that is not visible from here, and its clients' work after their last calls to it.
        sleep_until(replaced_at + 2 * CHECK_INTERVAL).await;
        let _ = timeout_at(replaced_at + EXIT_TIMEOUT, process::wait_for_exit(pid)).await;
    }

    /// Deletes the file and its marker, unless another file has taken the path.
    pub fn remove(&self) {
        if self.loss() != Some(Loss::Replaced) {
            let _ = fs::remove_file(&self.path);
            let _ = remove_markers(&self.path);
        }
    }
}

async fn serve_successors(successors: UnixListener, listener: OwnedFd) -> io::Result<()> {
    loop {
        let (successor, _) = successors.accept().await?;
        // A successor that gets nothing makes a socket of its own.
        let _ = descriptors::send(&successor.into_std()?, &[listener.as_fd()]);
    }
}

/// Deletes the socket of another weft process, with its marker.
///
/// # Errors
/// Fails, and deletes nothing, if the path has a file that is not weft's.
pub fn remove(path: &Path) -> io::Result<()> {
    refuse_foreign(path)?;
    files::remove_if_present(path)
        .and_then(|()| remove_markers(path))
        .map_err(|error| io::Error::new(error.kind(), format!("cannot delete {}: {error}", path.display())))
}

/// Fails if the path has a file that may be another program's.
pub fn refuse_foreign(path: &Path) -> io::Result<()> {
    if fs::symlink_metadata(path).is_err() || is_own(path) {
        return Ok(());
    }
    let message = format!(
        "{} is there, and weft did not make it: choose another path, or delete it if nothing uses it",
        path.display()
    );
    Err(io::Error::new(ErrorKind::AlreadyExists, message))
}

/// Returns whether the file at this path is a socket that weft created.
pub fn is_own(path: &Path) -> bool {
    let Ok(metadata) = fs::symlink_metadata(path) else {
        return false;
    };
    if inode(&hard_link_path(path)).is_ok_and(|link| link == (metadata.dev(), metadata.ino())) {
        return true;
    }
    if let Some(marker) = read_marker(path) {
        return metadata.file_type().is_socket() && marker == marker_text(&metadata);
    }
    match occupant(path) {
        Occupant::Abandoned => has_weft_name(path),
        Occupant::Process(pid) => is_our_program(pid),
        Occupant::Nothing | Occupant::OtherFile | Occupant::Unknown => false,
    }
}

/// The thing that occupies a socket's path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Occupant {
    /// No file can be found at the path.
    Nothing,
    /// A file that is no socket, such as a folder or a symbolic link.
    OtherFile,
    /// A socket on which nobody listens.
    Abandoned,
    /// A socket on which this process listens. The PID is 0 for a process in another PID namespace.
    Process(u32),
    /// A socket whose listener is busy, or to which this process may not connect.
    Unknown,
}

/// Finds out what occupies a path, without blocking. A listener sees a connection that is closed at once.
pub fn occupant(path: &Path) -> Occupant {
    match fs::symlink_metadata(path) {
        Err(_) => Occupant::Nothing,
        Ok(metadata) if !metadata.file_type().is_socket() => Occupant::OtherFile,
        Ok(_) => match listener_pid(path) {
            Ok(pid) => Occupant::Process(pid),
            Err(Errno::ECONNREFUSED) => Occupant::Abandoned,
            Err(_) => Occupant::Unknown,
        },
    }
}

/// Returns the PID of the process that listens on a socket, which is 0 if it is in another PID namespace.
pub fn listening_process(path: &Path) -> Option<u32> {
    listener_pid(path).ok()
}

fn listener_pid(path: &Path) -> nix::Result<u32> {
    let flags = SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC;
    let client = socket(AddressFamily::Unix, SockType::Stream, flags, None)?;
    connect(client.as_raw_fd(), &UnixAddr::new(path)?)?;
    Ok(getsockopt(&client, sockopt::PeerCredentials)?.pid().cast_unsigned())
}

/// Returns whether a process runs this program, or another version of it.
fn is_our_program(pid: u32) -> bool {
    program_name(&pid.to_string()).is_some_and(|theirs| Some(theirs) == program_name("self"))
}

/// Returns the file name of the program that a process runs. `process` is its directory name in `/proc`.
fn program_name(process: &str) -> Option<String> {
    let path = fs::read_link(format!("/proc/{process}/exe")).ok()?;
    let name = path.file_name()?.to_string_lossy();
    // The kernel appends this if the program was replaced.
    Some(name.strip_suffix(" (deleted)").unwrap_or(&name).to_owned())
}

/// Returns whether the name of a socket, or of its directory, marks it as weft's.
fn has_weft_name(path: &Path) -> bool {
    [path.file_name(), path.parent().and_then(Path::file_name)]
        .into_iter()
        .flatten()
        .map(OsStr::to_string_lossy)
        .any(|name| OWN_NAME_PREFIXES.iter().any(|prefix| name.starts_with(prefix)))
}

fn inode(path: &Path) -> io::Result<(u64, u64)> {
    let metadata = fs::symlink_metadata(path)?;
    Ok((metadata.dev(), metadata.ino()))
}

/// Returns the content of a socket's marker file, which distinguishes the socket from a later one at the same path. The
/// kernel may reuse the inode, but hardly within one clock tick.
fn marker_text(metadata: &Metadata) -> String {
    format!("{MARKER_PREFIX}{} {} {}.{:09}\n", metadata.dev(), metadata.ino(), metadata.mtime(), metadata.mtime_nsec())
}

fn read_marker(path: &Path) -> Option<String> {
    fs::read_to_string(marker_path(path)).ok().filter(|text| text.starts_with(MARKER_PREFIX))
}

fn marker_path(path: &Path) -> PathBuf {
    // The marker is safe in dockerd's plugin directory: dockerd takes only sockets there for plugins.
    path.with_added_extension("weft")
}

/// Returns the path of the hard link by which release 0.5 marks a control socket that has an unusual name.
fn hard_link_path(path: &Path) -> PathBuf {
    path.with_file_name(format!(".{}.weft", path.file_name().unwrap_or_default().display()))
}

fn remove_markers(path: &Path) -> io::Result<()> {
    if read_marker(path).is_some() {
        files::remove_if_present(&marker_path(path))?;
    }
    let link = hard_link_path(path);
    if fs::symlink_metadata(&link).is_ok_and(|link| link.file_type().is_socket()) {
        files::remove_if_present(&link)?;
    }
    Ok(())
}

/// The name of the socket over which a successor gets a listener.
pub const HANDOVER_SOCKET: &str = "handover.sock";
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(5);
/// The interval at which a process of any release checks that it still has its socket.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The time in which a process notices that its socket is gone, and finishes its calls.
pub const EXIT_TIMEOUT: Duration = Duration::from_secs(5);
/// The name prefixes of weft's sockets. Scripts for Weave Net use the second: `launch -H
/// unix:///var/run/weave/weave.sock`.
const OWN_NAME_PREFIXES: [&str; 2] = ["weft", "weave"];
/// The text with which every marker file starts.
const MARKER_PREFIX: &str = "made by weft: ";

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;
    use std::os::unix::net::UnixListener;

    use super::*;

    #[tokio::test]
    async fn our_socket_is_removed_with_its_marker_and_a_foreign_replacement_is_kept() {
        let dir = tempfile::TempDir::new().unwrap();
        let path = dir.path().join("x.sock");
        remove(&path).unwrap();
        drop(OwnedSocket::bind(&path, 0o600).unwrap());
        assert!(is_own(&path));
        remove(&path).unwrap();
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);

        let _ours = OwnedSocket::bind(&path, 0o600).unwrap();
        fs::remove_file(&path).unwrap();
        drop(UnixListener::bind(&path).unwrap());
        let error = remove(&path).unwrap_err().to_string();
        assert!(error.contains("weft did not make it"), "{error}");
        assert!(path.exists());
    }

    #[test]
    fn files_links_and_foreign_sockets_are_not_removed() {
        let dir = tempfile::TempDir::new().unwrap();
        let folder = dir.path().join("weft");
        fs::create_dir(&folder).unwrap();
        let [file, link, dead] = ["weft.sock", "weft-link.sock", "x.sock"].map(|name| folder.join(name));
        let foreign = dir.path().join("containerd.sock");
        fs::write(&file, "").unwrap();
        drop(UnixListener::bind(&dead).unwrap());
        drop(UnixListener::bind(&foreign).unwrap());
        symlink(&foreign, &link).unwrap();
        for path in [&file, &link, &foreign, &folder] {
            let error = remove(path).unwrap_err();
            assert!(error.to_string().contains("did not make it"), "{error}");
            assert!(fs::symlink_metadata(path).is_ok());
        }
        // This socket was left by a release that wrote no markers.
        remove(&dead).unwrap();
        assert!(!dead.exists());
    }

    #[test]
    fn a_socket_without_a_marker_is_identified_by_its_listener() {
        let dir = tempfile::TempDir::new().unwrap();
        let path = dir.path().join("x.sock");
        let _ours = UnixListener::bind(&path).unwrap();
        assert!(is_own(&path));
        assert_eq!(occupant(&path), Occupant::Process(std::process::id()));
        assert!(!is_our_program(1));
    }

    #[tokio::test(start_paused = true)]
    async fn deletion_and_replacement_are_detected_and_a_replacement_is_kept() {
        let dir = tempfile::TempDir::new().unwrap();
        let path = dir.path().join("x.sock");
        let (held, listener) = OwnedSocket::bind(&path, 0o600).unwrap();
        let timeout = CHECK_INTERVAL * 3;
        let lost = tokio::time::timeout(timeout, held.lost()).await;
        assert!(lost.is_err(), "{lost:?}");
        fs::remove_file(&path).unwrap();
        assert_eq!(held.lost().await, Loss::Deleted);
        let other = UnixListener::bind(&path).unwrap();
        assert_eq!(held.lost().await, Loss::Replaced);
        held.remove();
        drop(listener);
        assert!(path.exists());
        drop(other);
    }

    #[tokio::test]
    async fn a_socket_left_by_a_killed_process_is_taken_over() {
        let dir = tempfile::TempDir::new().unwrap();
        let path = dir.path().join("x.sock");
        let (held, listener) = OwnedSocket::bind(&path, 0o600).unwrap();
        drop((held, listener));
        OwnedSocket::bind(&path, 0o600).unwrap().0.remove();
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
    }

    #[tokio::test]
    async fn clients_connect_to_the_new_socket_after_a_replacement() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("api.sock");
        let _old = OwnedSocket::bind_reserved(&path, 0o666).unwrap();
        let (_, new) = OwnedSocket::bind_reserved(&path, 0o600).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o600);
        let _caller = UnixStream::connect(&path).unwrap();
        new.accept().await.unwrap();
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[tokio::test]
    async fn a_socket_with_either_marker_of_release_0_5_is_taken_over() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        for name in ["linked.sock", "noted.sock"] {
            drop(UnixListener::bind(at(name)).unwrap());
            OwnedSocket::bind(&at(name), 0o600).unwrap_err();
        }
        fs::hard_link(at("linked.sock"), at(".linked.sock.weft")).unwrap();
        let file = fs::metadata(at("noted.sock")).unwrap();
        let text = format!("made by weft: {} {} {}.{:09}\n", file.dev(), file.ino(), file.mtime(), file.mtime_nsec());
        fs::write(at("noted.sock.weft"), text).unwrap();
        for name in ["linked.sock", "noted.sock"] {
            OwnedSocket::bind(&at(name), 0o600).unwrap().0.remove();
        }
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
    }

    #[tokio::test]
    async fn a_successor_listens_on_the_same_file_after_a_handover() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("x.sock");
        let (first, listener) = OwnedSocket::bind_reserved(&path, 0o666).unwrap();
        first.hand_over(&listener).unwrap();
        let successor = tokio::task::spawn_blocking(move || OwnedSocket::take_over(&path));
        let (second, listener) = successor.await.unwrap().unwrap();
        assert_eq!((first.loss(), second.loss()), (None, None));
        let _caller = UnixStream::connect(second.path()).unwrap();
        listener.accept().await.unwrap();
    }
}
