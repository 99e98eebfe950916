//! The discovery socket's file, which must stay the same while plugins come and go.
//!
//! A container that mounts a socket keeps the file that it was started with. So each plugin gets the listening socket
//! from its predecessor, over a second socket beside it.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use tokio::net::UnixListener;
use weft_api::discovery::SOCKET;
use weft_linux::system::files;
use weft_linux::system::socket::{HANDOVER_SOCKET, OwnedSocket};

/// Returns the path of the socket for the router with this control socket.
pub fn socket_beside(router: &Path) -> PathBuf {
    router.with_file_name(SOCKET)
}

/// Removes the sockets, and their folder if it has nothing else.
pub fn remove_sockets(router: &Path) -> io::Result<()> {
    let socket = socket_beside(router);
    files::remove_if_present(&socket)?;
    files::remove_if_present(&socket.with_file_name(HANDOVER_SOCKET))?;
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

    let (owned, listener) = OwnedSocket::take_over(socket).or_else(|_| OwnedSocket::bind_reserved(socket, 0o666))?;
    owned.hand_over(&listener)?;
    Ok(listener)
}
