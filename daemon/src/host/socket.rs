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
const SOCKET_NAME: &str = "weft.sock";
/// The directory name that only weft uses.
const DIRECTORY_NAME: &str = "weft";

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
        Ok(existing) => {
            if let Some(why) = reason_to_keep(path, &existing) {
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

/// Returns whether something took the place of a socket in weft's own directory, as an empty directory does if `docker
/// run -v` named the socket before it existed.
pub(crate) fn is_displaced(path: &Path) -> bool {
    let is_ours = path.parent().is_some_and(is_own_directory);
    is_ours && fs::symlink_metadata(path).is_ok_and(|existing| !existing.file_type().is_socket())
}

fn is_own_directory(dir: &Path) -> bool {
    dir.file_name().is_some_and(|name| name == DIRECTORY_NAME)
}

/// Frees a path that is weft's own. Anything there but an empty directory is kept under a numbered name.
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
    if fs::symlink_metadata(path).is_ok_and(|existing| existing.ino() == inode) {
        let _ = fs::remove_file(path);
    }
    if let Some(mark) = mark(path) {
        let _ = fs::remove_file(mark);
    }
}

/// Returns the reason why the existing file must not be removed, if there is one.
fn reason_to_keep(path: &Path, existing: &fs::Metadata) -> Option<&'static str> {
    if !existing.file_type().is_socket() {
        return Some("the path exists and is not a socket");
    }
    match UnixStream::connect(path) {
        Ok(_) => return Some("another program answers there"),
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => {}
        Err(_) => return Some("a socket is there that does not say whose it is"),
    }
    let marked = fs::symlink_metadata(mark(path)?);
    if marked.is_ok_and(|marked| (marked.dev(), marked.ino()) == (existing.dev(), existing.ino())) {
        return None;
    }
    Some("the socket there is another program's")
}

/// Returns the path of the hard link that marks a socket as weft's, or `None` if the socket's name is enough.
fn mark(path: &Path) -> Option<PathBuf> {
    let name = path.file_name().filter(|name| *name != SOCKET_NAME)?;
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
    async fn only_a_stale_socket_of_weft_is_replaced() {
        let dir = tempfile::tempdir().unwrap();
        for name in [SOCKET_NAME, "run.sock"] {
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
