//! The discovery socket's file, which must stay the same while plugins come and go.
//!
//! A container that mounts a socket keeps the file that it was started with. So each plugin gets the listening socket
//! from its predecessor, over a second socket beside it.

use std::fs::{self, Permissions};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::net::UnixListener;
use weft_api::discovery::SOCKET;
use weft_linux::system::{descriptors, files};

const HANDOVER: &str = "handover.sock";
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the path of the socket for the router with this control socket.
pub fn socket_beside(router: &Path) -> PathBuf {
    router.with_file_name(SOCKET)
}

/// Removes the sockets, and their folder if it has nothing else.
pub fn remove_sockets(router: &Path) -> io::Result<()> {
    let socket = socket_beside(router);
    files::remove_if_present(&socket)?;
    files::remove_if_present(&socket.with_file_name(HANDOVER))?;
    let _ = fs::remove_dir(socket.with_file_name(""));
    Ok(())
}

/// Takes the socket over, or else creates it, and keeps it ready for a successor.
pub(super) fn open(socket: &Path) -> io::Result<UnixListener> {
    // The folder keeps the host's users out, while any user of a container that is given the socket may ask.
    let folder = socket.with_file_name("");
    fs::create_dir_all(&folder)?;
    fs::set_permissions(&folder, Permissions::from_mode(0o700))?;
    // Docker makes a folder for a mount that it does not find.
    let _ = fs::remove_dir(socket);

    let handover = socket.with_file_name(HANDOVER);
    let fresh = folder.join(std::process::id().to_string());
    let listener = match fs::metadata(socket).and_then(|_| take_over(&handover)) {
        Ok(listener) => listener,
        Err(_) => files::replace_socket(socket, &fresh, Some(0o666))?.0,
    };
    let (successors, _) = files::replace_socket(&handover, &fresh, Some(0o600))?;
    tokio::spawn(hand_over(successors, listener.as_fd().try_clone_to_owned()?));
    Ok(listener)
}

fn take_over(handover: &Path) -> io::Result<UnixListener> {
    let predecessor = net::UnixStream::connect(handover)?;
    predecessor.set_read_timeout(Some(HANDOVER_TIMEOUT))?;
    let listener = descriptors::receive(&predecessor, 1)?.pop().ok_or(io::ErrorKind::InvalidData)?;
    UnixListener::from_std(listener.into())
}

async fn hand_over(successors: UnixListener, listener: OwnedFd) -> io::Result<()> {
    loop {
        let (successor, _) = successors.accept().await?;
        // A successor that gets nothing makes a socket of its own.
        let _ = descriptors::send(&successor.into_std()?, &[listener.as_fd()]);
    }
}
