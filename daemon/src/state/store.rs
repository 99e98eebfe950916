//! The state directory: locked by one process, written atomically, and tracked if it is moved.
//!
//! Every write goes to a new file beside the old one, is flushed to the disk and then renamed over it, so a
//! crash leaves either the old or the new state, whole. The directory is kept open and used by its
//! descriptor: what is mounted over it later is another one, with a state of its own perhaps, and is not
//! written to.
//!
//! Invariant: [`Store::save`] returns only when the new state is on the disk.

use std::fmt::Display;
use std::fs::{self, DirBuilder, File, Metadata};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use serde::Deserialize;
use thiserror::Error;
use weft_api::values::{decoded, decoded_lossy};
use weft_linux::system::busy_resources::retry_while_busy;
use weft_linux::system::files::{self, try_lock};

use super::private_file::{self, within};
use super::{FORMAT, RuntimeCopy, State};
use super::{History, history};

const FILE: &str = "state.json";
/// The temporary file; there are no other writers, so one name is enough.
const TEMP_FILE: &str = ".state.new";
const LOCK: &str = "lock";
/// The file name prefix of a state that was another machine's.
const CLONE_PREFIX: &str = "cloned-";
/// The file name prefix of a backup made before an edit.
const BACKUP_PREFIX: &str = "before-edit-";

/// The reason why the state is unavailable.
#[derive(Debug, Error)]
pub(crate) enum StateError {
    /// The directory or file cannot be used.
    #[error("cannot {action} {path}")]
    Io {
        /// The operation that failed, as a verb.
        action: &'static str,
        /// The file or directory that the operation was on.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// Another router holds the directory.
    #[error("another weft router uses the state directory {0}")]
    Locked(PathBuf),
    /// The file is not what we wrote.
    #[error(
        "the state file {path} is damaged ({reason}). It is left as it is. Repair it with `weft debug state edit`, put back a good \
         copy, or give this peer's addresses up with `weft reset --force` (then run `weft host remove` for its old name on another peer)"
    )]
    Damaged {
        /// The file.
        path: PathBuf,
        /// A description of the damage.
        reason: String,
    },
    /// The file was written by another version of weft.
    #[error("the state file {path} has format {found}, this weft reads format {FORMAT}: use the version that wrote it")]
    Format {
        /// The file.
        path: PathBuf,
        /// The format found.
        found: u32,
    },
}

/// The relation of the open state directory to its path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DirectoryStatus {
    /// The path still leads to the open directory.
    InPlace,
    /// The path leads to another directory, for example because something was mounted there.
    Covered,
    /// The directory was deleted or moved away.
    Gone,
}

/// The state directory, held by this process alone.
#[derive(Debug)]
pub(crate) struct Store {
    path: PathBuf,
    dir: File,
    lock: File,
    /// The runtime copy that is written along with the state, if a router holds the directory.
    pub(crate) runtime_copy: Option<RuntimeCopy>,
}

/// Creates a root-only directory. An existing one keeps its permissions; each file in it is root-only anyway.
///
/// # Errors
/// [`StateError::Io`]: it cannot be made.
pub(crate) fn make_directory(dir: &Path) -> Result<(), StateError> {
    if dir.is_dir() {
        return Ok(());
    }
    let parent = dir.parent().map_or(Ok(()), fs::create_dir_all);
    let created = parent.and_then(|()| DirBuilder::new().mode(0o700).create(dir));
    match created {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(failed("create", dir)(error)),
        Ok(()) | Err(_) => Ok(()),
    }
}

impl Store {
    /// Creates the directory if need be, and locks it.
    ///
    /// # Errors
    /// [`StateError::Locked`] if another router runs on it; [`StateError::Io`] if it cannot be used.
    pub(crate) fn open(path: &Path) -> Result<Self, StateError> {
        make_directory(path)?;
        let dir = File::open(path).map_err(failed("open", path))?;
        let lock = File::options()
            .create(true)
            .truncate(false)
            .write(true)
            .mode(0o600)
            .open(within(&dir, LOCK))
            // On a disk that is read-only for now, the last run's lock file is enough.
            .or_else(|error| File::open(within(&dir, LOCK)).map_err(|_| error))
            .map_err(failed("open", &path.join(LOCK)))?;
        if !try_lock(&lock).map_err(failed("lock", &path.join(LOCK)))? {
            return Err(StateError::Locked(path.to_owned()));
        }
        Ok(Self { path: path.to_owned(), dir, lock, runtime_copy: None })
    }

    /// Like [`Self::open`], but gives a router that is exiting the time to do so.
    pub(crate) async fn open_when_free(path: &Path) -> Result<Self, StateError> {
        retry_while_busy(|error| matches!(error, StateError::Locked(_)), || Self::open(path)).await
    }

    /// Shares the directory with the predecessor that has passed this lock on; `None` if it is another directory's.
    pub(crate) fn inherit(path: &Path, lock: File) -> Option<Self> {
        let dir = File::open(path).ok()?;
        if file_id(&fs::metadata(within(&dir, LOCK)).ok()?) != file_id(&lock.metadata().ok()?) {
            return None;
        }
        Some(Self { path: path.to_owned(), dir, lock, runtime_copy: None })
    }

    /// Returns a handle that keeps the directory locked even after the store is dropped.
    ///
    /// # Errors
    /// [`StateError::Io`]: the process has too many open files.
    pub(crate) fn share_lock(&self) -> Result<File, StateError> {
        let path = self.path.join(LOCK);
        self.lock.try_clone().map_err(failed("lock", &path))
    }

    /// Reads the state; `None` if there is none yet.
    ///
    /// # Errors
    /// [`StateError::Damaged`] or [`StateError::Format`] if the file is there and cannot be trusted.
    pub(crate) fn load(&self) -> Result<Option<State>, StateError> {
        let Some(text) = self.text()? else {
            return Ok(None);
        };
        let mut state = parse(&self.path, &text)?;
        state.pack().map_err(|why| damaged(&self.path, why))?;
        Ok(Some(state))
    }

    /// Returns the state file's contents, valid or not, or `None` if it does not exist.
    ///
    /// # Errors
    /// [`StateError::Damaged`] if it is not text, or another user may have planted it.
    pub(super) fn text(&self) -> Result<Option<String>, StateError> {
        text(&self.dir, &self.path)
    }

    /// Writes the state to the disk.
    ///
    /// # Errors
    /// [`StateError::Io`]; the old state is still there then.
    pub(crate) fn save(&self, state: &State) -> Result<(), StateError> {
        if let Some(copy) = &self.runtime_copy {
            copy.save(state);
        }
        let written = serde_json::to_vec_pretty(state).map_err(io::Error::from).and_then(|mut text| {
            text.push(b'\n');
            self.replace(FILE, &text)
        });
        written.map_err(failed("write", &self.path.join(FILE)))
    }

    /// Writes the history to the disk.
    ///
    /// # Errors
    /// As [`Store::save`].
    pub(super) fn save_history(&self, history: &History) -> Result<(), StateError> {
        let text = serde_json::to_vec(history).map_err(io::Error::from);
        let written = text.and_then(|text| self.replace(history::FILE, &text));
        written.map_err(failed("write", &self.path.join(history::FILE)))
    }

    /// Makes a copy of a state that was cloned from another machine, and returns the copy's path.
    ///
    /// # Errors
    /// [`StateError::Io`]
    pub(crate) fn set_aside(&self) -> Result<PathBuf, StateError> {
        // The copy is named by the file's modification time, since each start repeats this until a new state can be
        // written.
        let found = fs::metadata(within(&self.dir, FILE));
        self.copy(CLONE_PREFIX, found.map_or(0, |found| found.mtime()))
    }

    /// Makes a backup of the state file beside it, and returns the backup's path.
    ///
    /// # Errors
    /// [`StateError::Io`]
    pub(super) fn keep_copy(&self, unix_seconds: u64) -> Result<PathBuf, StateError> {
        self.copy(BACKUP_PREFIX, unix_seconds)
    }

    fn copy(&self, prefix: &str, unix_seconds: impl Display) -> Result<PathBuf, StateError> {
        let name = format!("{prefix}{unix_seconds}.json");
        let kept = self.path.join(&name);
        files::read(within(&self.dir, FILE), files::MAX_RECORDS_FILE_SIZE)
            .and_then(|bytes| self.replace(&name, &bytes))
            .map_err(failed("copy the state to", &kept))?;
        Ok(kept)
    }

    /// Checks whether the directory's path still leads to it.
    pub(crate) fn directory_status(&self) -> DirectoryStatus {
        let Ok(ours) = self.dir.metadata() else {
            return DirectoryStatus::InPlace;
        };

        match fs::metadata(&self.path) {
            Ok(at_path) if file_id(&at_path) == file_id(&ours) => DirectoryStatus::InPlace,
            Ok(_) if ours.nlink() > 0 => DirectoryStatus::Covered,
            Ok(_) => DirectoryStatus::Gone,
            Err(error) if error.kind() == io::ErrorKind::NotFound => DirectoryStatus::Gone,
            Err(_) => DirectoryStatus::InPlace,
        }
    }

    /// Returns whether the directory has a state file.
    pub(crate) fn has_state(&self) -> bool {
        let found = fs::metadata(within(&self.dir, FILE));
        !found.is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    fn replace(&self, name: &str, text: &[u8]) -> io::Result<()> {
        private_file::replace(&self.dir, TEMP_FILE, name, text)?;
        self.dir.sync_all()
    }
}

/// Returns the contents of a directory's state file, even if it is locked, or `None` if there is none.
///
/// # Errors
/// As [`Store::text`].
pub(super) fn read_unlocked(path: &Path) -> Result<Option<String>, StateError> {
    match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        dir => text(&dir.map_err(failed("open", path))?, path),
    }
}

fn text(dir: &File, path: &Path) -> Result<Option<String>, StateError> {
    let file = path.join(FILE);
    let bytes = match files::read(within(dir, FILE), files::MAX_RECORDS_FILE_SIZE) {
        Ok(bytes) => bytes,
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(source) => return Err(failed("read", &file)(source)),
    };
    // The zero bytes that a crash can leave are for the parser to refuse, so that the file can still be edited.
    if !bytes.contains(&0) && decoded(&bytes).is_err() {
        return Err(damaged(path, "it is not text"));
    }
    if is_planted(dir) {
        return Err(damaged(path, "another user of this host put it there"));
    }
    Ok(Some(decoded_lossy(&bytes).into_owned()))
}

/// Returns whether another user may have planted the state: in a world-writable directory such as `/tmp`, it must be
/// ours.
fn is_planted(dir: &File) -> bool {
    let is_world_writable = dir.metadata().is_ok_and(|metadata| metadata.mode() & 0o002 != 0);
    is_world_writable && owner(&within(dir, FILE)) != owner(Path::new("/proc/self"))
}

fn owner(path: &Path) -> Option<u32> {
    Some(fs::metadata(path).ok()?.uid())
}

/// Parses the current or future contents of a directory's state file.
///
/// # Errors
/// [`StateError::Damaged`], [`StateError::Format`]
pub(super) fn parse(path: &Path, text: &str) -> Result<State, StateError> {
    let any: FormatOnly = serde_json::from_str(text).map_err(|error| damaged(path, error))?;
    if any.format != FORMAT {
        return Err(StateError::Format { path: path.join(FILE), found: any.format });
    }
    serde_json::from_str(text).map_err(|error| damaged(path, error))
}

/// Returns the device and inode numbers, which identify a file.
fn file_id(metadata: &Metadata) -> (u64, u64) {
    (metadata.dev(), metadata.ino())
}

fn damaged(path: &Path, reason: impl ToString) -> StateError {
    StateError::Damaged { path: path.join(FILE), reason: reason.to_string() }
}

fn failed(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> StateError + use<> {
    let path = path.to_owned();
    move |source| StateError::Io { action, path, source }
}

#[derive(Deserialize)]
struct FormatOnly {
    format: u32,
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use std::os::unix::fs::PermissionsExt;
    use std::time::{Duration, SystemTime};

    use super::super::tests::sample;
    use super::*;

    /// Opens a directory again. A process that another test has forked holds the earlier lock until its `exec`.
    fn reopen(dir: &Path) -> Store {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        runtime.block_on(Store::open_when_free(dir)).unwrap()
    }

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).unwrap().mode() & 0o7777
    }

    #[test]
    fn a_saved_state_is_loaded_unchanged() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(&dir.path().join("weft")).unwrap();
        assert!(store.load().unwrap().is_none());
        store.save(&sample()).unwrap();
        assert_eq!(store.load().unwrap(), Some(sample()));
    }

    #[test]
    fn a_file_from_before_there_were_bindings_is_read() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path()).unwrap();
        let mut value = serde_json::to_value(sample()).unwrap();
        value.as_object_mut().unwrap().remove("bindings").unwrap();
        fs::write(dir.path().join(FILE), value.to_string()).unwrap();
        let loaded = store.load().unwrap().unwrap();
        assert_eq!((loaded.bindings, loaded.names), (vec![], sample().names));
    }

    #[test]
    fn a_file_with_a_bom_crlf_or_utf16_is_read() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path()).unwrap();
        store.save(&sample()).unwrap();
        let path = dir.path().join(FILE);
        let text = format!("\u{feff}{}", fs::read_to_string(&path).unwrap());
        let wide = text.encode_utf16().flat_map(u16::to_le_bytes);
        for saved in [text.replace('\n', "\r\n").into_bytes(), wide.collect()] {
            fs::write(&path, saved).unwrap();
            assert_eq!(store.load().unwrap(), Some(sample()));
        }
        // A damaged file is not mistaken for another encoding.
        store.save(&sample()).unwrap();
        let mut damaged = fs::read(&path).unwrap();
        let at = damaged.windows(6).position(|part| part == b"host2:").unwrap();
        damaged[at] = 0xe4;
        fs::write(&path, &damaged).unwrap();
        assert!(matches!(store.load(), Err(StateError::Damaged { .. })));
    }

    #[test]
    fn a_state_set_aside_is_kept_once_and_stays_until_there_is_another() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path()).unwrap();
        store.save(&sample()).unwrap();
        let written = SystemTime::UNIX_EPOCH + Duration::from_secs(1_800_000_000);
        let file = File::open(dir.path().join(FILE)).unwrap();
        file.set_modified(written).unwrap();
        for _ in 0..2 {
            let kept = store.set_aside().unwrap();
            assert_eq!(kept, dir.path().join("cloned-1800000000.json"));
            // The original stays, so its targets are not forgotten if the next start fails.
            assert_eq!(store.load().unwrap(), Some(sample()));
            let text = fs::read_to_string(kept).unwrap();
            assert_eq!(serde_json::from_str::<State>(&text).unwrap(), sample());
        }
    }

    #[test]
    fn a_state_without_machine_marks_is_read() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path()).unwrap();
        let mut text = serde_json::to_value(sample()).unwrap();
        text.as_object_mut().unwrap().remove("machine").unwrap();
        fs::write(dir.path().join(FILE), text.to_string()).unwrap();
        assert_eq!(store.load().unwrap(), Some(sample()));
    }

    #[test]
    fn only_the_owner_can_read_the_state_file() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path()).unwrap();
        store.save(&sample()).unwrap();
        let mode = fs::metadata(dir.path().join(FILE)).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
    }

    #[test]
    fn only_a_directory_that_weft_creates_gets_restricted_permissions() {
        let dir = tempfile::tempdir().unwrap();

        for shared in [0o755, 0o1777] {
            fs::set_permissions(dir.path(), fs::Permissions::from_mode(shared)).unwrap();
            let store = reopen(dir.path());
            store.save(&sample()).unwrap();
            assert_eq!(store.load().unwrap(), Some(sample()));
            assert_eq!(mode(dir.path()), shared);
            for file in fs::read_dir(dir.path()).unwrap() {
                assert_eq!(mode(&file.unwrap().path()), 0o600);
            }
        }
        let own = dir.path().join("lib/weft");
        drop(Store::open(&own).unwrap());
        assert_eq!(mode(&own), 0o700);
    }

    #[test]
    fn a_directory_that_replaces_the_state_directory_is_not_written_to() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("weft");
        let moved = dir.path().join("under");
        let store = Store::open(&path).unwrap();
        assert_eq!(store.directory_status(), DirectoryStatus::InPlace);
        fs::rename(&path, &moved).unwrap();
        assert_eq!(store.directory_status(), DirectoryStatus::Gone);
        fs::create_dir(&path).unwrap();
        assert_eq!(store.directory_status(), DirectoryStatus::Covered);
        store.save(&sample()).unwrap();
        assert!(!path.join(FILE).exists() && moved.join(FILE).exists());
        fs::remove_dir_all(&moved).unwrap();
        assert_eq!(store.directory_status(), DirectoryStatus::Gone);
    }

    #[test]
    fn a_second_router_on_the_directory_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let _first = Store::open(dir.path()).unwrap();
        assert!(matches!(Store::open(dir.path()), Err(StateError::Locked(_))));
    }

    #[test]
    fn a_truncated_file_is_refused_and_left_alone() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path()).unwrap();
        store.save(&sample()).unwrap();
        let path = dir.path().join(FILE);
        let whole = fs::read(&path).unwrap();
        for len in 0..whole.len() - 2 {
            fs::write(&path, &whole[..len]).unwrap();
            assert!(matches!(store.load(), Err(StateError::Damaged { .. })), "cut at {len}");
            assert_eq!(fs::read(&path).unwrap().len(), len);
        }
    }

    /// Writes states until it is killed, and prints the generation after each save.
    fn write_for_ever(dir: &Path) {
        let store = reopen(dir);
        let mut state = store.load().unwrap().unwrap_or_else(sample);
        loop {
            state.generation += 1;
            let more = usize::try_from(state.generation % 50).unwrap();
            state.targets = vec!["host:6783".to_owned(); more * 100];
            store.save(&state).unwrap();
            println!("kept {}", state.generation);
            io::stdout().flush().unwrap();
        }
    }

    #[test]
    fn a_killed_writer_leaves_a_complete_state_no_older_than_its_last_save() {
        use std::io::{BufRead, BufReader};
        use std::process::{Command, Stdio};
        if let Some(dir) = std::env::var_os(WRITER_DIR_VARIABLE) {
            // This process is the writer.
            write_for_ever(Path::new(&dir));
            return;
        }
        let dir = tempfile::tempdir().unwrap();
        let mut kept = 0;
        for round in 0..12_u32 {
            let mut child = Command::new(std::env::current_exe().unwrap())
                .args(["--exact", WRITER_TEST_NAME, "--nocapture"])
                .env(WRITER_DIR_VARIABLE, dir.path())
                .stdout(Stdio::piped())
                .stderr(Stdio::null())
                .spawn()
                .unwrap();
            let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
            // The output is read to its end after the kill, so no report is missed.
            let mut reports = 0;
            while reports <= round * 3 {
                let line = lines.next().expect("the writer goes on").unwrap();
                if let Some((_, number)) = line.split_once("kept ") {
                    kept = number.parse::<u64>().unwrap();
                    reports += 1;
                }
            }
            std::thread::sleep(std::time::Duration::from_micros((round * 373).into()));
            child.kill().unwrap();
            child.wait().unwrap();
            for line in lines.map_while(Result::ok) {
                if let Some((_, number)) = line.split_once("kept ") {
                    kept = number.parse::<u64>().unwrap();
                }
            }
            let state = reopen(dir.path()).load().unwrap().unwrap();
            assert!(state.generation >= kept, "{} < {kept}", state.generation);
            let more = usize::try_from(state.generation % 50).unwrap();
            assert_eq!(state.targets.len(), more * 100, "two states in one");
        }
    }

    const WRITER_DIR_VARIABLE: &str = "WEFT_TEST_STATE_DIR";
    const WRITER_TEST_NAME: &str =
        "state::store::tests::a_killed_writer_leaves_a_complete_state_no_older_than_its_last_save";

    #[test]
    fn a_file_of_another_format_gives_a_format_error() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path()).unwrap();
        fs::write(dir.path().join(FILE), r#"{"format": 9, "new": true}"#).unwrap();
        assert!(matches!(store.load(), Err(StateError::Format { found: 9, .. })));
    }
}
