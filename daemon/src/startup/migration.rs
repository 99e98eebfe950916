//! Warns for as long as a step of `weft migrate` is unfinished on this host.
//!
//! A step writes its journal before it launches a router, so a router that starts without one never has to look again.

use std::path::{Path, PathBuf};
use std::time::Duration;

use weft_api::codes::Code;
use weft_api::monitoring::Problem;
use weft_peer::Input;
use weft_settings::weave::MIGRATION_JOURNAL;

use crate::daemon::{Daemon, Handle};
use crate::host::clock::now;

/// The interval at which the router checks whether the journal is gone. The command that removes it waits for that.
const JOURNAL_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The name under which the peer keeps the warning.
const SOURCE: &str = "migration";

/// Raises the warning if the state directory has a journal, and clears it when the journal is removed.
pub(super) fn warn_while_unfinished(daemon: &mut Daemon, handle: Handle, state_dir: &Path) {
    let journal = state_dir.join(MIGRATION_JOURNAL);
    if !journal.exists() {
        return;
    }
    let text = "this host is half moved between Weave Net and weft: run its last `weft migrate` command again, or `weft migrate back`";
    daemon.peer.handle(Input::Problems(SOURCE, vec![Problem::of_router(Code::HalfMoved, text)]), now());
    tokio::spawn(async move {
        while exists(journal.clone()).await {
            tokio::time::sleep(JOURNAL_POLL_INTERVAL).await;
        }
        let _ = handle.call(|daemon, now| daemon.peer.handle(Input::Problems(SOURCE, Vec::new()), now)).await;
    });
}

/// Looks for a file on another thread, since a slow disk must not hold up the router's loop.
async fn exists(file: PathBuf) -> bool {
    tokio::task::spawn_blocking(move || file.exists()).await.unwrap_or_default()
}
