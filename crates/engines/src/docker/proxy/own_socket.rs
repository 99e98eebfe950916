//! Distinguishes weft's sockets, which it may replace or delete, from those of other programs.
//!
//! Each socket that weft creates has a note beside it with its inode. Only a socket that matches its note is removed,
//! wherever `--socket` and similar options point. Sockets from earlier releases have no note: they count as ours if a
//! program like this one listens, or if nothing listens and the name is weft's or Weave Net's.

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

use crate::{beside, cannot};

/// Clears the path for a new socket by deleting the existing one, if it is weft's. The caller must ensure that no other
/// weft process still uses it.
///
/// # Errors
/// Something is there that is not ours, and stays.
pub fn remove(path: &Path) -> anyhow::Result<()> {
    match fs::symlink_metadata(path) {
        Ok(found) if is_ours(path, &found) => {
            delete(path)?;
            delete(&note_of(path))
        }
        Ok(_) => Err(foreign(path)),
        Err(error) if error.kind() == ErrorKind::NotFound => match fs::read(note_of(path)) {
            Ok(note) if is_note(&note) => delete(&note_of(path)),
            Ok(_) | Err(_) => Ok(()),
        },
        Err(error) => Err(cannot("look at", path)(error)),
    }
}

/// Notes that the socket at this path was made by us, just now.
///
/// # Errors
/// The note cannot be written; a later run does not take the socket for ours then.
pub fn mark_as_ours(path: &Path) -> anyhow::Result<()> {
    let made = fs::symlink_metadata(path).map_err(cannot("look at", path))?;
    let note = note_of(path);
    fs::write(&note, marks(&made)).map_err(cannot("write", &note))
}

/// The error for a path occupied by a file that may be another program's.
pub fn foreign(path: &Path) -> anyhow::Error {
    anyhow!(
        "{} is there, and weft did not make it: choose another path, or delete it if nothing uses it",
        path.display()
    )
}

/// Whether the socket at this path is ours.
pub fn is_own(path: &Path) -> bool {
    fs::symlink_metadata(path).is_ok_and(|found| is_ours(path, &found))
}

/// Whether nobody listens on the socket at this path.
pub fn is_abandoned(path: &Path) -> bool {
    matches!(listener(path), Listener::Nobody)
}

fn is_ours(path: &Path, found: &Metadata) -> bool {
    if !found.file_type().is_socket() {
        return false;
    }
    match fs::read(note_of(path)) {
        Ok(note) if is_note(&note) => note == marks(found).as_bytes(),
        Ok(_) | Err(_) => match listener(path) {
            Listener::Nobody => is_called_ours(path),
            Listener::Process(pid) => is_our_program(pid),
            Listener::Unknown => false,
        },
    }
}

/// Distinguishes this file from a later one at the same path. The kernel may reuse the inode, but hardly within one
/// clock tick.
fn marks(made: &Metadata) -> String {
    let (seconds, nanos) = (made.mtime(), made.mtime_nsec());
    format!("{NOTE}{} {} {seconds}.{nanos:09}\n", made.dev(), made.ino())
}

fn is_note(text: &[u8]) -> bool {
    text.starts_with(NOTE.as_bytes())
}

fn note_of(path: &Path) -> PathBuf {
    // dockerd takes every socket in its folder of plugins for one, and nothing else.
    beside(path, ".weft")
}

/// Who answers on a socket.
enum Listener {
    Nobody,
    Process(i32),
    /// The listener is busy, or we lack permission.
    Unknown,
}

fn listener(path: &Path) -> Listener {
    let flags = SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC;
    let asked = || {
        let end = socket(AddressFamily::Unix, SockType::Stream, flags, None)?;
        connect(end.as_raw_fd(), &UnixAddr::new(path)?)?;
        getsockopt(&end, sockopt::PeerCredentials)
    };
    match asked() {
        Ok(peer) => Listener::Process(peer.pid()),
        Err(Errno::ECONNREFUSED) => Listener::Nobody,
        Err(_) => Listener::Unknown,
    }
}

/// Whether a process runs this program, or another version of it.
fn is_our_program(pid: i32) -> bool {
    let name = |process: &str| {
        let path = fs::read_link(format!("/proc/{process}/exe")).ok()?;
        let name = path.file_name()?.to_string_lossy().into_owned();
        // The kernel appends this if the program was replaced.
        let name = name.strip_suffix(" (deleted)").unwrap_or(&name).to_owned();
        Some(name)
    };
    name(&pid.to_string()).is_some_and(|theirs| Some(theirs) == name("self"))
}

/// Whether the path's name marks it as weft's.
fn is_called_ours(path: &Path) -> bool {
    let begins = |name: &OsStr| {
        let name = name.to_string_lossy();
        PROGRAMS.iter().any(|program| name.starts_with(program))
    };
    let ours = |name: Option<&OsStr>| name.is_some_and(begins);
    ours(path.file_name()) || ours(path.parent().and_then(Path::file_name))
}

fn delete(path: &Path) -> anyhow::Result<()> {
    remove_if_present(path).map_err(cannot("delete", path))
}

/// The second is what scripts for Weave Net know: `launch -H unix:///var/run/weave/weave.sock`.
const PROGRAMS: [&str; 2] = ["weft", "weave"];
/// What a note begins with.
const NOTE: &str = "made by weft: ";

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;
    use std::os::unix::net::UnixListener;

    use super::*;

    #[test]
    fn what_we_made_goes_with_its_note_and_a_successor_of_somebody_else_stays() {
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
    fn whatever_else_is_there_stays() {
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
        // Left by a release that wrote no notes.
        remove(&dead).unwrap();
        assert!(!dead.exists());
    }

    #[test]
    fn who_listens_tells_whose_a_socket_without_a_note_is() {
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
