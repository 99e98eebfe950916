//! A root-only Unix socket, and how to tell whether it is ours.
//!
//! A killed router leaves its socket behind, and the next one replaces it. Another program's socket is never removed,
//! whether or not that program is running. Ours is recognized by its usual name, or by a hard link that we create next
//! to it.

use std::ffi::OsString;
use std::fs::{self, DirBuilder, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, FileTypeExt, MetadataExt, PermissionsExt};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use tokio::net::UnixListener;

/// The socket name that only weft uses.
const NAME: &str = "weft.sock";
/// The directory name that only weft uses.
const DIRECTORY: &str = "weft";

/// Listens at `path`, replacing a stale weft socket.
///
/// # Errors
/// Something else is there, or the socket or its directory cannot be made.
pub(crate) fn listen(path: &Path) -> io::Result<UnixListener> {
    if let Some(dir) = path.parent() {
        if is_own_directory(dir) && !dir.is_dir() {
            move_aside(dir)?;
        }
        DirBuilder::new().recursive(true).mode(0o755).create(dir)?;
    }
    if is_displaced(path) {
        move_aside(path)?;
    }
    match fs::symlink_metadata(path) {
        Ok(there) => {
            if let Some(why) = objection(path, &there) {
                let advice = format!("{why}: choose another --socket");
                return Err(io::Error::new(ErrorKind::AlreadyExists, advice));
            }
            fs::remove_file(path)?;
        }
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        Err(error) => return Err(error),
    }
    let listener = UnixListener::bind(path)?;
    fs::set_permissions(path, Permissions::from_mode(0o600))?;
    if let Some(mark) = mark(path) {
        let _ = fs::remove_file(&mark);
        fs::hard_link(path, &mark)?;
    }
    Ok(listener)
}

/// Whether something took the place of a socket in weft's own directory, as an empty directory does where `docker run -v`
/// named the socket before it was there.
pub(crate) fn is_displaced(path: &Path) -> bool {
    let is_ours = path.parent().is_some_and(is_own_directory);
    is_ours && fs::symlink_metadata(path).is_ok_and(|there| !there.file_type().is_socket())
}

fn is_own_directory(dir: &Path) -> bool {
    dir.file_name().is_some_and(|name| name == DIRECTORY)
}

/// Makes room at a path that is weft's own; what somebody put there is kept beside it.
fn move_aside(path: &Path) -> io::Result<()> {
    if !is_taken(path) || fs::remove_dir(path).is_ok() {
        return Ok(());
    }
    let mut beside = (1..100).map(|n| path.with_extension(n.to_string()));
    match beside.find(|beside| !is_taken(beside)) {
        Some(beside) => fs::rename(path, beside),
        None => Ok(()),
    }
}

fn is_taken(path: &Path) -> bool {
    fs::symlink_metadata(path).is_ok()
}

/// Removes the socket that [`listen`] created, unless it has been replaced.
pub(crate) fn remove(path: &Path, inode: u64) {
    if fs::symlink_metadata(path).is_ok_and(|there| there.ino() == inode) {
        let _ = fs::remove_file(path);
    }
    if let Some(mark) = mark(path) {
        let _ = fs::remove_file(mark);
    }
}

/// Why the existing file must not be removed.
fn objection(path: &Path, there: &fs::Metadata) -> Option<&'static str> {
    if !there.file_type().is_socket() {
        return Some("the path exists and is not a socket");
    }
    match UnixStream::connect(path) {
        Ok(_) => return Some("another program answers there"),
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => {}
        Err(_) => return Some("a socket is there that does not say whose it is"),
    }
    let is_marked = |mark: PathBuf| {
        let mark = fs::symlink_metadata(mark);
        mark.is_ok_and(|mark| (mark.dev(), mark.ino()) == (there.dev(), there.ino()))
    };
    let is_ours = mark(path).is_none_or(is_marked);
    (!is_ours).then_some("the socket there is another program's")
}

/// The second name of a socket of ours; none where the first one is enough.
fn mark(path: &Path) -> Option<PathBuf> {
    let name = path.file_name().filter(|name| *name != NAME)?;
    let mut mark = OsString::from(".");
    mark.push(name);
    mark.push(".weft");
    Some(path.with_file_name(mark))
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener as Other;

    use super::*;

    #[tokio::test]
    async fn only_a_socket_of_ours_that_nobody_answers_at_is_replaced() {
        let dir = tempfile::tempdir().unwrap();
        for name in [NAME, "run.sock"] {
            let path = dir.path().join("weft").join(name);
            let first = listen(&path).unwrap();
            let refused = listen(&path).unwrap_err().to_string();
            assert!(refused.contains("answers there"), "{refused}");
            drop(first);
            // As after a crash.
            let second = listen(&path).unwrap();
            remove(&path, fs::metadata(&path).unwrap().ino());
            drop(second);
            assert_eq!(fs::read_dir(path.parent().unwrap()).unwrap().count(), 0);
        }
        let docker = dir.path().join("docker.sock");
        let running = Other::bind(&docker).unwrap();
        assert!(listen(&docker).is_err());
        drop(running);
        let refused = listen(&docker).unwrap_err().to_string();
        assert!(refused.contains("choose another --socket"), "{refused}");
        remove(&docker, 0);
        assert!(docker.exists());
    }
}
