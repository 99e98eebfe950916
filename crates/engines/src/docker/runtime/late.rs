//! Containers that started while no router was running.
//!
//! Docker does not retry a container whose hook failed, even with a restart policy. So the hook lets it start and
//! leaves a note next to the router's socket. The next router runs `weft hook late`, which retries until each container
//! is attached or has ended.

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
use crate::{beside, read_json};

/// What the hook leaves.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Note {
    state: State,
    /// Its network namespace's inode, since its PID may be reused.
    namespace: u64,
}

impl Note {
    /// Whether the container still runs.
    fn holds(&self) -> bool {
        namespace(self.state.pid).is_ok_and(|now| now == self.namespace)
    }
}

/// Whether a container waits for the router of this socket.
pub fn is_any_left(router: &Path) -> bool {
    fs::read_dir(folder(router)).into_iter().flatten().flatten().any(|note| !is_unfinished(&note.file_name()))
}

/// Whether there is anything of weft beside its socket: if not, no router will come back within seconds.
pub(super) fn is_router_near(router: &Path) -> bool {
    let own = folder(router);
    router
        .parent()
        .and_then(|dir| fs::read_dir(dir).ok())
        .into_iter()
        .flatten()
        .flatten()
        .any(|entry| entry.path() != own)
}

/// Has the next router attach a container.
pub(super) fn leave(router: &Path, state: &State) -> io::Result<()> {
    let note = Note { namespace: namespace(state.pid)?, state: state.clone() };
    let folder = folder(router);
    let mut make = DirBuilder::new();
    if let Some(dir) = router.parent() {
        make.recursive(true).mode(0o755).create(dir)?;
    }
    make.mode(0o700).create(&folder)?;
    // Whole or not at all: the router may look just now.
    let path = path(router, &state.id);
    let mut fresh = OsString::from(UNFINISHED);
    fresh.push(path.file_name().unwrap_or_default());
    let text = serde_json::to_vec(&note)?;
    files::replace(&path, &folder.join(fresh), 0o666, Durability::Unsynced, |file| file.write_all(&text))
}

/// Removes a container's note. The folder stays: another hook may be about to write there.
pub(super) fn forget(router: &Path, id: &str) {
    let _ = fs::remove_file(path(router, id));
}

/// Forgets all that wait: there will be no router.
pub fn forget_all(router: &Path) {
    for note in notes(router) {
        forget(router, &note.state.id);
    }
    let _ = fs::remove_dir(folder(router));
}

/// Attaches all pending containers; returns when none remain or the router is down again.
pub(super) async fn attach_all(client: &Client) {
    let router = client.socket();
    let mut logged = BTreeMap::new();
    loop {
        let notes = futures_util::stream::iter(notes(router));
        let tried = notes.map(|note| async {
            let done = if note.holds() { attach_container(client, &note.state).await } else { Ok(()) };
            // The failure may be because the container ended.
            (done.or_else(|error| if note.holds() { Err(error) } else { Ok(()) }), note.state.id)
        });
        let tried: Vec<(anyhow::Result<()>, String)> = tried.buffer_unordered(AT_ONCE).collect().await;
        for (done, id) in tried {
            let why = match done {
                Ok(()) => {
                    forget(router, &id);
                    continue;
                }
                Err(error) if is_absence(&error) => return,
                Err(error) => error.to_string(),
            };
            if logged.get(&id) != Some(&why) {
                let short: String = id.chars().take(12).collect();
                let _ = writeln!(
                    io::stderr(),
                    "weft: the container {short} runs, but is not on the network yet: {}",
                    one_line(&why)
                );
                logged.insert(id, why);
            }
        }
        if !is_any_left(router) {
            return;
        }
        tokio::time::sleep(RETRY).await;
    }
}

fn notes(router: &Path) -> Vec<Note> {
    let folder = folder(router);
    // Notes in a folder that others can write to may not come from our hook.
    let ours = fs::symlink_metadata(&folder).is_ok_and(|found| {
        found.is_dir() && found.uid() == nix::unistd::geteuid().as_raw() && found.mode() & 0o022 == 0
    });
    let entries = ours.then(|| fs::read_dir(&folder).ok()).flatten();
    let whole = |entry: &fs::DirEntry| !is_unfinished(&entry.file_name());
    let read = |entry: fs::DirEntry| read_json(&entry.path());
    entries.into_iter().flatten().flatten().filter(whole).filter_map(read).collect()
}

fn namespace(pid: Option<u32>) -> io::Result<u64> {
    let path = format!("/proc/{}/ns/net", pid.unwrap_or_default());
    Ok(fs::metadata(path)?.ino())
}

fn folder(router: &Path) -> PathBuf {
    beside(router, ".late")
}

fn path(router: &Path, id: &str) -> PathBuf {
    folder(router).join(id.replace('/', "_"))
}

fn is_unfinished(name: &OsStr) -> bool {
    name.as_encoded_bytes().starts_with(UNFINISHED.as_bytes())
}

/// What the name of a note begins with that is being written.
const UNFINISHED: &str = ".";
/// How many are attached at a time.
const AT_ONCE: usize = 8;
const RETRY: Duration = Duration::from_secs(5);
