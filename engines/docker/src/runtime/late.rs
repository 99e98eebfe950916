//! Containers that started while no router was running.
//!
//! Docker does not retry a container whose hook failed, even with a restart policy. So the hook lets it start and
//! leaves a file next to the router's socket. The next router runs `weft hook late`, which retries until each container
//! is attached or has exited.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs::{self, DirBuilder};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::StreamExt;
use serde::{Deserialize, Serialize};
use weft_api::Client;
use weft_api::values::one_line;
use weft_linux::system::files::{self, Durability};

use super::attach_at_start::{State, attach_container, is_absence};
use crate::files::{read_json, with_name_suffix};

/// The file that the hook writes for a container that is waiting for a router.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct PendingContainer {
    state: State,
    /// The inode of the container's network namespace, which identifies it even if its PID is reused.
    namespace: u64,
}

impl PendingContainer {
    fn is_running(&self) -> bool {
        namespace(self.state.pid).is_ok_and(|inode| inode == self.namespace)
    }

    /// Attaches the container. Succeeds if the container has exited, even during the attempt.
    async fn attach(&self, client: &Client) -> anyhow::Result<()> {
        if !self.is_running() {
            return Ok(());
        }
        match attach_container(client, &self.state).await {
            Err(error) if self.is_running() => Err(error),
            Ok(()) | Err(_) => Ok(()),
        }
    }
}

/// Returns whether any container is waiting to be attached by the router with this socket.
pub fn has_pending_containers(router_socket: &Path) -> bool {
    dir_entries(&folder(router_socket)).any(|entry| !is_temporary(&entry.file_name()))
}

/// Returns whether the socket's directory has any files other than the pending containers. If it has none, no router
/// will come back within seconds.
pub(super) fn is_router_expected(router_socket: &Path) -> bool {
    let pending_folder = folder(router_socket);
    router_socket.parent().is_some_and(|dir| dir_entries(dir).any(|entry| entry.path() != pending_folder))
}

/// Records a container for the next router to attach.
pub(super) fn add_pending(router_socket: &Path, state: &State) -> io::Result<()> {
    let pending = PendingContainer { namespace: namespace(state.pid)?, state: state.clone() };
    let folder = folder(router_socket);
    let mut builder = DirBuilder::new();
    if let Some(dir) = router_socket.parent() {
        builder.recursive(true).mode(0o755).create(dir)?;
    }
    builder.mode(0o700).create(&folder)?;

    // Write atomically: the router may be reading the directory.
    let path = path(router_socket, &state.id);
    let mut temporary = OsString::from(TEMPORARY_PREFIX);
    temporary.push(path.file_name().unwrap_or_default());
    let text = serde_json::to_vec(&pending)?;
    files::replace(&path, &folder.join(temporary), 0o666, Durability::Unsynced, |file| file.write_all(&text))
}

/// Removes a container from the pending ones. The folder stays: another hook may be about to write there.
pub(super) fn forget(router_socket: &Path, id: &str) {
    let _ = fs::remove_file(path(router_socket, id));
}

/// Removes all pending containers and their folder, for a host that will have no router again.
pub fn forget_all(router_socket: &Path) {
    for pending in pending_containers(router_socket) {
        forget(router_socket, &pending.state.id);
    }
    let _ = fs::remove_dir(folder(router_socket));
}

/// Attaches all pending containers; returns when none remain or the router is down again.
pub(super) async fn attach_all(client: &Client) {
    let router_socket = client.socket();
    let mut logged = BTreeMap::new();
    loop {
        let results: Vec<(anyhow::Result<()>, String)> = futures_util::stream::iter(pending_containers(router_socket))
            .map(|pending| async move { (pending.attach(client).await, pending.state.id) })
            .buffer_unordered(CONCURRENT_ATTACHES)
            .collect()
            .await;
        for (result, id) in results {
            let message = match result {
                Ok(()) => {
                    forget(router_socket, &id);
                    continue;
                }
                Err(error) if is_absence(&error) => return,
                Err(error) => error.to_string(),
            };
            if logged.get(&id) != Some(&message) {
                let short: String = id.chars().take(12).collect();
                let _ = writeln!(
                    io::stderr(),
                    "weft: the container {short} runs, but is not on the network yet: {}",
                    one_line(&message)
                );
                logged.insert(id, message);
            }
        }
        if !has_pending_containers(router_socket) {
            return;
        }
        tokio::time::sleep(LATE_ATTACH_RETRY_INTERVAL).await;
    }
}

fn pending_containers(router_socket: &Path) -> Vec<PendingContainer> {
    let folder = folder(router_socket);
    // Files in a folder that others can write to may not come from our hook.
    let is_private = fs::symlink_metadata(&folder).is_ok_and(|metadata| {
        metadata.is_dir() && metadata.uid() == nix::unistd::geteuid().as_raw() && metadata.mode() & 0o022 == 0
    });
    if !is_private {
        return Vec::new();
    }
    dir_entries(&folder)
        .filter(|entry| !is_temporary(&entry.file_name()))
        .filter_map(|entry| read_json(&entry.path()))
        .collect()
}

/// Lists a directory, ignoring errors.
fn dir_entries(dir: &Path) -> impl Iterator<Item = fs::DirEntry> {
    fs::read_dir(dir).into_iter().flatten().flatten()
}

fn namespace(pid: Option<u32>) -> io::Result<u64> {
    let path = format!("/proc/{}/ns/net", pid.ok_or(io::ErrorKind::NotFound)?);
    Ok(fs::metadata(path)?.ino())
}

fn folder(router_socket: &Path) -> PathBuf {
    with_name_suffix(router_socket, ".late")
}

fn path(router_socket: &Path, id: &str) -> PathBuf {
    folder(router_socket).join(id.replace('/', "_"))
}

fn is_temporary(name: &OsStr) -> bool {
    name.as_encoded_bytes().starts_with(TEMPORARY_PREFIX.as_bytes())
}

/// The prefix of a pending container's file name while the file is being written.
const TEMPORARY_PREFIX: &str = ".";
/// The number of pending containers that are attached concurrently.
const CONCURRENT_ATTACHES: usize = 8;
/// The pause between attempts to attach the containers that started without a router.
const LATE_ATTACH_RETRY_INTERVAL: Duration = Duration::from_secs(5);
