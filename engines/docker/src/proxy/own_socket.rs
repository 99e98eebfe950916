//! Distinguishes weft's sockets, which it may replace or delete, from those of other programs.
//!
//! Each socket that weft creates has a marker file beside it with its inode. Only a socket that matches its marker is
//! removed, wherever `--socket` and similar options point. Sockets from earlier releases have no marker: they are
//! treated as weft's if a program like this one listens, or if nothing listens and the name is weft's or Weave Net's.

use std::ffi::OsStr;
use std::fs::{self, Metadata};
use std::io::ErrorKind;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use anyhow::anyhow;
use nix::errno::Errno;
use nix::sys::socket::{AddressFamily, SockFlag, SockType, UnixAddr, connect, getsockopt, socket, sockopt};
use weft_linux::system::files::remove_if_present;

use crate::files::{io_error_context, with_name_suffix};

/// Clears the path for a new socket by deleting the existing one, if it is weft's. The caller must ensure that no other
/// weft process still uses it.
///
/// # Errors
/// Fails, and deletes nothing, if the path has a file that is not weft's.
pub fn remove(path: &Path) -> anyhow::Result<()> {
    match fs::symlink_metadata(path) {
        Ok(metadata) if is_ours(path, &metadata) => {
            delete(path)?;
            delete(&marker_path(path))
        }
        Ok(_) => Err(foreign_file_error(path)),
        Err(error) if error.kind() == ErrorKind::NotFound => match fs::read(marker_path(path)) {
            Ok(marker) if is_marker(&marker) => delete(&marker_path(path)),
            Ok(_) | Err(_) => Ok(()),
        },
        Err(error) => Err(io_error_context("look at", path)(error)),
    }
}

/// Writes the marker file which records that weft has just created the socket at this path.
///
/// # Errors
/// Fails if the marker cannot be written. A later run may then not recognise the socket as weft's.
pub fn mark_as_ours(path: &Path) -> anyhow::Result<()> {
    let metadata = fs::symlink_metadata(path).map_err(io_error_context("look at", path))?;
    let marker = marker_path(path);
    fs::write(&marker, marker_text(&metadata)).map_err(io_error_context("write", &marker))
}

/// Returns the error for a path occupied by a file that may be another program's.
pub fn foreign_file_error(path: &Path) -> anyhow::Error {
    anyhow!(
        "{} is there, and weft did not make it: choose another path, or delete it if nothing uses it",
        path.display()
    )
}

/// Returns whether the file at this path is a socket that weft created.
pub fn is_own(path: &Path) -> bool {
    fs::symlink_metadata(path).is_ok_and(|metadata| is_ours(path, &metadata))
}

/// Returns whether nobody listens on the socket at this path.
pub fn is_abandoned(path: &Path) -> bool {
    matches!(listener(path), Listener::Nobody)
}

fn is_ours(path: &Path, metadata: &Metadata) -> bool {
    if !metadata.file_type().is_socket() {
        return false;
    }
    match fs::read(marker_path(path)) {
        Ok(marker) if is_marker(&marker) => marker == marker_text(metadata).as_bytes(),
        Ok(_) | Err(_) => match listener(path) {
            Listener::Nobody => has_weft_name(path),
            Listener::Process(pid) => is_our_program(pid),
            Listener::Unknown => false,
        },
    }
}

/// Returns the content of a socket's marker file, which distinguishes the socket from a later one at the same path. The
/// kernel may reuse the inode, but hardly within one clock tick.
fn marker_text(metadata: &Metadata) -> String {
    format!("{MARKER_PREFIX}{} {} {}.{:09}\n", metadata.dev(), metadata.ino(), metadata.mtime(), metadata.mtime_nsec())
}

fn is_marker(text: &[u8]) -> bool {
    text.starts_with(MARKER_PREFIX.as_bytes())
}

fn marker_path(path: &Path) -> PathBuf {
    // The marker is safe in dockerd's plugin directory: dockerd takes only sockets there for plugins.
    with_name_suffix(path, ".weft")
}

/// The process that listens on a socket.
enum Listener {
    Nobody,
    Process(i32),
    /// The listener is busy, or we lack permission.
    Unknown,
}

fn listener(path: &Path) -> Listener {
    match listener_pid(path) {
        Ok(pid) => Listener::Process(pid),
        Err(Errno::ECONNREFUSED) => Listener::Nobody,
        Err(_) => Listener::Unknown,
    }
}

/// Returns the PID of the process that listens on a socket, which is 0 if it is in another PID namespace.
pub fn listening_process(path: &Path) -> Option<u32> {
    listener_pid(path).ok()?.try_into().ok()
}

/// Connects to a socket without blocking, and returns the PID of the listening process.
fn listener_pid(path: &Path) -> nix::Result<i32> {
    let flags = SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC;
    let client = socket(AddressFamily::Unix, SockType::Stream, flags, None)?;
    connect(client.as_raw_fd(), &UnixAddr::new(path)?)?;
    Ok(getsockopt(&client, sockopt::PeerCredentials)?.pid())
}

/// Returns whether a process runs this program, or another version of it.
fn is_our_program(pid: i32) -> bool {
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

fn delete(path: &Path) -> anyhow::Result<()> {
    remove_if_present(path).map_err(io_error_context("delete", path))
}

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

    #[test]
    fn our_socket_is_removed_with_its_marker_and_a_foreign_replacement_is_kept() {
        let dir = tempfile::TempDir::new().unwrap();
        let path = dir.path().join("x.sock");
        remove(&path).unwrap();
        drop(UnixListener::bind(&path).unwrap());
        mark_as_ours(&path).unwrap();
        assert!(is_own(&path));
        remove(&path).unwrap();
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);

        drop(UnixListener::bind(&path).unwrap());
        mark_as_ours(&path).unwrap();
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
        let Listener::Process(pid) = listener(&path) else {
            panic!("nobody listens");
        };
        assert_eq!(u32::try_from(pid), Ok(std::process::id()));
        assert!(!is_our_program(1));
    }
}
