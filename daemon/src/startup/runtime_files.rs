//! The router's files in the runtime directory: its control socket, its PID file, and the link to the list of joined
//! bridges.
//!
//! Cleanup jobs and people delete them. A router without them cannot be controlled, so they are recreated.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tracing::{info, warn};
use weft_linux::switch::bridge_link;
use weft_linux::system::files;
use weft_linux::system::socket::OwnedSocket;

use crate::daemon::Handle;
use crate::handover::Sockets;
use crate::handover::gate::Gate;
use crate::host::socket;
use crate::http;

/// The interval at which missing runtime files are recreated.
const RUNTIME_FILES_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The files that exist only while the router runs.
pub(crate) struct RuntimeFiles {
    socket: watch::Receiver<OwnedSocket>,
    pid_file: PathBuf,
    upkeep: JoinHandle<()>,
}

impl RuntimeFiles {
    /// Opens the control socket, writes the PID file, and links to the list in the state directory.
    ///
    /// # Errors
    /// One of the files cannot be made; the error says which.
    pub(crate) fn open(socket: &Path, state_dir: &Path, api: Api) -> anyhow::Result<Self> {
        let (serving, owned) =
            api.serve(socket).with_context(|| format!("cannot make the control socket {}", socket.display()))?;
        let pid_file = socket.with_file_name("weft.pid");
        write_pid(&pid_file).with_context(|| format!("cannot write {}", pid_file.display()))?;
        if let Err(error) = bridge_link::symlink_list(&bridge_link::list_beside(socket), state_dir) {
            warn!(%error, "cannot save which bridges are joined: a reboot will lose the list");
        }
        let (owned, socket) = watch::channel(owned);
        let upkeep = tokio::spawn(recreate_missing_files(owned, pid_file.clone(), state_dir.to_owned(), api, serving));
        Ok(Self { socket, pid_file, upkeep })
    }

    /// Removes the PID file, for a successor that is yet to start.
    pub(crate) fn remove_pid(&self) {
        let _ = fs::remove_file(&self.pid_file);
    }

    /// Removes the files.
    pub(crate) fn close(self) {
        self.close_socket();
        self.remove_pid();
    }

    /// Removes the control socket alone. The PID file stays, as after a crash, so a supervisor starts the router again.
    pub(crate) fn close_socket(&self) {
        self.upkeep.abort();
        self.socket.borrow().remove();
    }
}

/// The handles that are needed to serve the control socket.
pub(crate) struct Api {
    pub(crate) daemon: Handle,
    pub(crate) sockets: Sockets,
    pub(crate) gate: Gate,
}

impl Api {
    fn serve(&self, path: &Path) -> io::Result<(JoinHandle<()>, OwnedSocket)> {
        let (listener, kept) = self.sockets.open("api".to_owned(), || socket::listen(path)?.into_std())?;
        // Clients see the credentials of the process that last called `listen`, which must not be the predecessor.
        socket2::SockRef::from(&listener).listen(i32::MAX)?;
        let listener = self.gate.guard(tokio::net::UnixListener::from_std(listener)?);
        let owned = OwnedSocket::at(path)?;
        let daemon = self.daemon.clone();
        let serving = tokio::spawn(async move {
            let _kept = kept;
            http::serve(listener, daemon).await;
        });
        Ok((serving, owned))
    }
}

fn is_missing(path: &Path) -> bool {
    fs::symlink_metadata(path).is_err_and(|error| files::is_absence(&error))
}

fn write_pid(path: &Path) -> io::Result<()> {
    fs::write(path, format!("{}\n", std::process::id()))
}

/// Recreates missing files. A file that something else put in their place is left alone.
async fn recreate_missing_files(
    owned: watch::Sender<OwnedSocket>,
    pid_file: PathBuf,
    state_dir: PathBuf,
    api: Api,
    mut serving: JoinHandle<()>,
) {
    let socket = owned.borrow().path().to_owned();
    let list = bridge_link::list_beside(&socket);
    let mut has_failed = false;
    loop {
        tokio::time::sleep(RUNTIME_FILES_CHECK_INTERVAL).await;
        let mut result = Ok(());
        if is_missing(&socket) || socket::is_displaced(&socket) {
            result = api.serve(&socket).map(|(fresh, file)| {
                info!(path = %socket.display(), "the control socket is gone: recreating it");
                // Calls that are under way go on.
                std::mem::replace(&mut serving, fresh).abort();
                owned.send_replace(file);
            });
        }
        if is_missing(&pid_file) {
            result = result.and_then(|()| write_pid(&pid_file));
        }
        if is_missing(&list) {
            result = result.and_then(|()| bridge_link::symlink_list(&list, &state_dir));
        }
        if let Err(error) = &result
            && !has_failed
        {
            warn!(%error, "cannot restore the control socket or a file next to it");
        }
        has_failed = result.is_err();
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixStream;
    use std::time::Instant;

    use super::*;

    /// Waits until somebody answers at the socket.
    async fn wait_for_socket(socket: &Path, after: &str) {
        let until = Instant::now() + Duration::from_secs(20);
        while UnixStream::connect(socket).is_err() {
            assert!(Instant::now() < until, "nobody answers after {after}");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    #[tokio::test]
    async fn the_control_socket_is_recreated_after_it_is_deleted_or_displaced() {
        let dir = tempfile::tempdir().unwrap();
        let run_dir = dir.path().join("weft");
        let socket = run_dir.join("weft.sock");
        let (inputs, _node) = tokio::sync::mpsc::channel(1);
        let api = Api { daemon: Handle(inputs), sockets: Sockets::default(), gate: Gate::default() };
        let files = RuntimeFiles::open(&socket, dir.path(), api).unwrap();
        fs::remove_file(&socket).unwrap();
        wait_for_socket(&socket, "the socket was deleted").await;
        fs::remove_dir_all(&run_dir).unwrap();
        wait_for_socket(&socket, "the directory was deleted").await;
        fs::remove_dir_all(&run_dir).unwrap();
        fs::write(&run_dir, "somebody's").unwrap();
        wait_for_socket(&socket, "a file took the place of the directory").await;
        // The foreign file is kept under another name.
        let beside = fs::read_to_string(dir.path().join("weft.1")).unwrap();
        assert_eq!(beside, "somebody's");
        fs::remove_file(&socket).unwrap();
        fs::create_dir(&socket).unwrap();
        wait_for_socket(&socket, "a directory took the place of the socket").await;
        files.close();
    }
}
