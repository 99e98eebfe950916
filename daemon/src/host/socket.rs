//! The rules for the path of the router's control socket, which only root can open.
//!
//! A killed router leaves its socket behind, and the next one replaces it. A socket that has a listener is never
//! replaced, and neither is another program's. In weft's own directory, a file that is in the way is moved aside.

use std::fs::{self, DirBuilder};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, FileTypeExt};
use std::os::unix::net::SocketAddr;
use std::path::Path;

use tokio::net::UnixListener;
use weft_linux::system::socket::{self, Occupant, OwnedSocket};

/// The socket name that only weft uses.
const SOCKET_NAME: &str = "weft.sock";
/// The directory name that only weft uses.
const DIRECTORY_NAME: &str = "weft";

/// Listens at `path`, replacing a stale weft socket.
///
/// # Errors
/// Something else is there, or the socket or its directory cannot be made.
pub(crate) fn listen(path: &Path) -> io::Result<UnixListener> {
    // Nobody could connect to a path that is too long for an address.
    SocketAddr::from_pathname(path)?;
    if let Some(dir) = path.parent() {
        if is_own_directory(dir) && !dir.is_dir() {
            move_aside(dir)?;
        }
        DirBuilder::new().recursive(true).mode(0o755).create(dir)?;
    }
    if is_displaced(path) {
        move_aside(path)?;
    }
    let is_reserved = path.ends_with(SOCKET_NAME);
    let reason_to_keep = match socket::occupant(path) {
        Occupant::OtherFile => Some("the path exists and is not a socket"),
        Occupant::Process(_) => Some("another program answers there"),
        Occupant::Unknown => Some("a socket is there that does not say whose it is"),
        Occupant::Abandoned if !is_reserved && !socket::is_own(path) => Some("the socket there is another program's"),
        Occupant::Abandoned | Occupant::Nothing => None,
    };
    if let Some(why) = reason_to_keep {
        return Err(io::Error::new(ErrorKind::AlreadyExists, format!("{why}: choose another --socket")));
    }
    let bind = if is_reserved { OwnedSocket::bind_reserved } else { OwnedSocket::bind };
    let (_, listener) = bind(path, 0o600)?;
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
            OwnedSocket::at(&path).unwrap().remove();
            drop(second);
            assert_eq!(fs::read_dir(path.parent().unwrap()).unwrap().count(), 0);
        }
        let docker = dir.path().join("docker.sock");
        let running = Other::bind(&docker).unwrap();
        assert!(listen(&docker).is_err());
        drop(running);
        let refused = listen(&docker).unwrap_err().to_string();
        assert!(refused.contains("choose another --socket"), "{refused}");
        socket::remove(&docker).unwrap_err();
        assert!(docker.exists());
    }
}
