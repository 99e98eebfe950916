//! The file with the events that `weft events` lists.

use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::timeout;
use tracing::{debug, warn};
use weft_peer::SavedJournal;

use super::private_file;

/// The file in the state directory. `weft reset` deletes it and its temporary file.
const FILE: &str = "events.json";
const TEMP_FILE: &str = ".state-events";
/// The least time between two writes, and so the most that a crash loses.
const WRITE_PAUSE: Duration = Duration::from_secs(5);
/// The longest wait for the last write.
const FINISH_TIMEOUT: Duration = Duration::from_secs(1);

/// Loads the journal of the last run, which is empty if the file is missing or damaged.
pub(crate) fn load(dir: &Path) -> SavedJournal {
    let read =
        private_file::load(dir, FILE).inspect_err(|error| warn!(%error, "{FILE} cannot be read: it starts empty"));
    read.ok().flatten().unwrap_or_default()
}

/// A task that saves the latest journal that it is given.
pub(crate) struct JournalWriter {
    latest: watch::Sender<SavedJournal>,
    task: JoinHandle<()>,
}

impl JournalWriter {
    pub(crate) fn start(dir: &Path) -> io::Result<Self> {
        let (latest, receiver) = watch::channel(SavedJournal::default());
        Ok(Self { latest, task: tokio::spawn(write_each(Arc::new(File::open(dir)?), receiver)) })
    }

    pub(crate) fn write(&self, journal: Option<SavedJournal>) {
        if let Some(journal) = journal {
            self.latest.send_replace(journal);
        }
    }

    /// Writes what is left at once.
    pub(crate) async fn finish(self) {
        drop(self.latest);
        let _ = timeout(FINISH_TIMEOUT, self.task).await;
    }
}

async fn write_each(dir: Arc<File>, mut latest: watch::Receiver<SavedJournal>) {
    while latest.changed().await.is_ok() {
        let journal = latest.borrow_and_update().clone();
        let dir = dir.clone();
        let written =
            spawn_blocking(move || private_file::replace(&dir, TEMP_FILE, FILE, &serde_json::to_vec(&journal)?));
        if let Ok(Err(error)) = written.await {
            debug!(%error, "the events are not saved");
        }
        // Only the sender's end cuts the pause short.
        let _ = timeout(WRITE_PAUSE, latest.clone().wait_for(|_| false)).await;
    }
}
