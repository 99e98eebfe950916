//! The files of a lab that is up: a directory with its record and its log.
//!
//! The directory is `/run/weft-lab/NAME` for root, else below `$XDG_RUNTIME_DIR`, else `/tmp/weft-lab-UID/NAME`. The
//! command that brings a lab up or takes it down locks the directory. The record identifies the lab's PID 1 by pid,
//! start time and boot, to distinguish a running lab from the remains of a crash.
//!
//! Invariant: nothing of a lab lives outside its processes and this directory.

use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::{Duration, Instant};
use std::{env, fmt, thread};

use anyhow::{Context, Result, bail, ensure};
use serde::{Deserialize, Serialize};
use weft_linux::system::files::{self, Durability, try_lock};
use weft_linux::system::sandbox;

use super::layout::Layout;
use super::process;

/// Version of the record's format; records of other versions are not interpreted.
const FORMAT: u32 = 1;
const RECORD: &str = "lab.json";
const LOG: &str = "lab.log";
/// The time that the kernel may take to kill all processes of a lab.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);

/// The name of a lab, which distinguishes labs that are up at the same time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LabName(String);

impl fmt::Display for LabName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl LabName {
    /// Returns whether this is the name that a lab has without `--name`.
    pub(crate) fn is_default(&self) -> bool {
        self.0 == super::DEFAULT_NAME
    }

    /// Returns the lab's name for use in a sentence: "the lab", or "lab NAME".
    pub(crate) fn description(&self) -> String {
        if self.is_default() { "the lab".to_owned() } else { format!("lab {self}") }
    }
}

impl FromStr for LabName {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let is_valid = (1..=32).contains(&text.len())
            && text.bytes().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == b'-');
        if is_valid {
            Ok(Self(text.to_owned()))
        } else {
            Err(format!("{text:?} cannot name a lab: use 1 to 32 of a-z, 0-9 and -"))
        }
    }
}

/// The record of a lab that is up.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct LabRecord {
    format: u32,
    /// The kernel's boot id when the lab was started.
    boot: String,
    /// The pid of the lab's PID 1, as seen from outside.
    pub(crate) pid: u32,
    /// The start time of the lab's PID 1, in clock ticks since boot.
    started: u64,
    pub(crate) layout: Layout,
}

impl LabRecord {
    /// Creates the record of a lab whose PID 1 is `pid`. Returns `None` if that process has already exited.
    pub(crate) fn of(pid: u32, layout: Layout) -> Option<Self> {
        let started = process::started(pid)?;
        Some(Self { format: FORMAT, boot: boot(), pid, started, layout })
    }

    /// Returns whether the lab's processes are running.
    pub(crate) fn is_running(&self) -> bool {
        self.format == FORMAT && self.boot == boot() && process::started(self.pid) == Some(self.started)
    }

    /// Kills all processes of the lab and waits until they are gone.
    ///
    /// # Errors
    /// If we may not kill them, or they do not exit.
    pub(crate) fn end(&self) -> Result<()> {
        if !self.is_running() {
            return Ok(());
        }
        let pid = self.pid;
        sandbox::kill_now(pid).with_context(|| format!("cannot kill process {pid}"))?;
        let deadline = Instant::now() + SHUTDOWN_TIMEOUT;
        while self.is_running() {
            ensure!(
                Instant::now() <= deadline,
                "process {pid} of the lab was killed but has not exited: /proc/{pid}/stack shows what it waits for"
            );
            thread::sleep(Duration::from_millis(5));
        }
        Ok(())
    }
}

fn boot() -> String {
    fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default().trim().to_owned()
}

/// The directory of a lab.
#[derive(Debug, Clone)]
pub(crate) struct LabDir {
    name: LabName,
    path: PathBuf,
}

impl LabDir {
    /// Returns the directory of the lab with this name, whether or not it exists.
    pub(crate) fn of(name: &LabName) -> Self {
        let user = sandbox::user_id();
        let path = base(user, runtime(user)).join(&name.0);
        Self { name: name.clone(), path }
    }

    /// Returns the path of the error log of the lab's own processes.
    pub(crate) fn log(&self) -> PathBuf {
        self.path.join(LOG)
    }

    /// Returns the record of the lab, if the lab is up.
    ///
    /// # Errors
    /// If the record cannot be read, or is damaged.
    pub(crate) fn running(&self) -> Result<Option<LabRecord>> {
        let path = self.path.join(RECORD);
        let text = match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            text => text.with_context(|| cannot("read", &path))?,
        };
        let record: LabRecord = serde_json::from_slice(&text).with_context(|| {
            format!(
                "the record {} is damaged: remove the directory it is in, once no `weft lab` process runs",
                path.display()
            )
        })?;
        Ok(record.is_running().then_some(record))
    }

    /// Creates the directory and locks it.
    ///
    /// # Errors
    /// If the directory is already locked, belongs to another user, or cannot be created.
    pub(crate) fn lock(&self) -> Result<LockedDir> {
        loop {
            self.make()?;
            let lock = File::open(&self.path).with_context(|| cannot("open", &self.path))?;
            if !try_lock(&lock).with_context(|| cannot("lock", &self.path))? {
                bail!("another `weft lab` command is at work on lab {}: wait until it is done", self.name);
            }
            // The previous holder may have removed the directory, which would make our lock useless.
            let locked = lock.metadata()?;
            if fs::metadata(&self.path)
                .is_ok_and(|metadata| (metadata.dev(), metadata.ino()) == (locked.dev(), locked.ino()))
            {
                return Ok(LockedDir { dir: self.clone(), _lock: lock });
            }
        }
    }

    /// Removes the directory and its contents; the caller must hold the lock.
    pub(crate) fn remove(&self) -> Result<()> {
        match fs::remove_dir_all(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            removed => removed.with_context(|| cannot("remove", &self.path))?,
        }
        if let Some(base) = self.path.parent() {
            // Other labs may be in it.
            let _ = fs::remove_dir(base);
        }
        Ok(())
    }

    fn make(&self) -> Result<()> {
        for path in [self.path.parent(), Some(&self.path)].into_iter().flatten() {
            match fs::create_dir(path) {
                Ok(()) => fs::set_permissions(path, Permissions::from_mode(0o700))
                    .with_context(|| cannot("restrict", path))?,
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                // Taking another lab down may remove the parent directory concurrently.
                Err(error) if error.kind() == io::ErrorKind::NotFound && path == self.path => {
                    return self.make();
                }
                Err(error) => return Err(error).with_context(|| cannot("create", path)),
            }
            check_ours(path)?;
        }
        Ok(())
    }
}

/// Fails unless `path` is a directory of this user. `/tmp` is world-writable, so another user may have planted it.
fn check_ours(path: &Path) -> Result<()> {
    let metadata = fs::symlink_metadata(path).with_context(|| cannot("inspect", path))?;
    ensure!(
        metadata.is_dir() && metadata.uid() == sandbox::user_id(),
        "{} belongs to another user: remove it, or set XDG_RUNTIME_DIR to a directory of yours",
        path.display()
    );
    Ok(())
}

fn cannot(action: &str, path: &Path) -> String {
    format!("cannot {action} {}", path.display())
}

/// Returns `$XDG_RUNTIME_DIR`, if it exists and `user` owns it: `su` passes on another user's.
fn runtime(user: u32) -> Option<PathBuf> {
    let path = PathBuf::from(env::var_os("XDG_RUNTIME_DIR")?);
    let ours = fs::metadata(&path).is_ok_and(|metadata| metadata.is_dir() && metadata.uid() == user);
    (path.is_absolute() && ours).then_some(path)
}

fn base(user: u32, runtime: Option<PathBuf>) -> PathBuf {
    match runtime {
        _ if user == 0 => PathBuf::from("/run/weft-lab"),
        Some(runtime) => runtime.join("weft-lab"),
        None => PathBuf::from(format!("/tmp/weft-lab-{user}")),
    }
}

/// The directory of a lab, exclusively locked.
#[derive(Debug)]
pub(crate) struct LockedDir {
    pub(crate) dir: LabDir,
    _lock: File,
}

impl LockedDir {
    /// Saves the record of a lab that is starting.
    pub(crate) fn save(&self, record: &LabRecord) -> Result<()> {
        let new = self.dir.path.join("lab.json.new");
        let path = self.dir.path.join(RECORD);
        files::replace(&path, &new, 0o666, Durability::Unsynced, |file| file.write_all(&serde_json::to_vec(record)?))
            .with_context(|| cannot("write", &path))
    }

    /// Creates an empty log file for the lab.
    pub(crate) fn new_log(&self) -> Result<File> {
        let path = self.dir.log();
        File::create(&path).with_context(|| cannot("create", &path))
    }

    /// Removes the directory and its contents.
    pub(crate) fn remove(self) -> Result<()> {
        self.dir.remove()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LAYOUT: Layout = Layout { hosts: 2, containers: 1 };

    fn dir_in(folder: &Path) -> LabDir {
        LabDir { name: "t".parse().unwrap(), path: folder.join("weft-lab").join("t") }
    }

    #[test]
    fn lab_names_allow_only_lower_case_digits_and_hyphens() {
        assert!("ci-7".parse::<LabName>().is_ok());
        for text in ["", "..", "a/b", "A", "a b", &"x".repeat(33)] {
            assert!(text.parse::<LabName>().is_err(), "{text}");
        }
    }

    #[test]
    fn each_user_has_a_separate_base_directory() {
        assert_eq!(base(0, Some("/run/user/0".into())), Path::new("/run/weft-lab"));
        assert_eq!(base(7, Some("/run/user/7".into())), Path::new("/run/user/7/weft-lab"));
        assert_eq!(base(7, None), Path::new("/tmp/weft-lab-7"));
    }

    #[test]
    fn a_record_matches_only_the_same_start_time_boot_and_format() {
        let us = LabRecord::of(std::process::id(), LAYOUT).unwrap();
        assert!(us.is_running());
        assert!(!LabRecord { started: us.started + 1, ..us.clone() }.is_running());
        assert!(!LabRecord { boot: "another".to_owned(), ..us.clone() }.is_running());
        assert!(!LabRecord { format: FORMAT + 1, ..us }.is_running());
        assert!(LabRecord::of(u32::MAX, LAYOUT).is_none());
    }

    #[test]
    fn a_saved_record_is_found_until_its_directory_is_removed() {
        let folder = tempfile::tempdir().unwrap();
        let dir = dir_in(folder.path());
        assert_eq!(dir.running().unwrap(), None);
        let locked = dir.lock().unwrap();
        let us = LabRecord::of(std::process::id(), LAYOUT).unwrap();
        locked.save(&us).unwrap();
        assert_eq!(dir.running().unwrap(), Some(us));
        locked.remove().unwrap();
        assert_eq!(dir.running().unwrap(), None);
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 0);
    }

    #[test]
    fn a_lab_that_crashed_does_not_run() {
        let folder = tempfile::tempdir().unwrap();
        let dir = dir_in(folder.path());
        let mut child = std::process::Command::new("sleep").arg("60").spawn().unwrap();
        let record = LabRecord::of(child.id(), LAYOUT).unwrap();
        dir.lock().unwrap().save(&record).unwrap();
        assert_eq!(dir.running().unwrap(), Some(record.clone()));
        record.end().unwrap();
        assert_eq!(dir.running().unwrap(), None);
        child.wait().unwrap();
    }

    #[test]
    fn a_lab_directory_cannot_be_locked_twice() {
        let folder = tempfile::tempdir().unwrap();
        let dir = dir_in(folder.path());
        let held = dir.lock().unwrap();
        let error = dir.lock().unwrap_err().to_string();
        assert!(error.contains("at work on lab t"), "{error}");
        drop(held);
        // A process that another test is starting holds a copy of the lock until it executes its program.
        let deadline = Instant::now() + Duration::from_secs(10);
        while let Err(error) = dir.lock() {
            assert!(Instant::now() < deadline, "{error}");
            thread::sleep(Duration::from_millis(1));
        }
    }

    #[test]
    fn a_truncated_record_is_reported_as_damaged() {
        let folder = tempfile::tempdir().unwrap();
        let dir = dir_in(folder.path());
        let _held = dir.lock().unwrap();
        fs::write(dir.path.join(RECORD), "{\"format\":1,").unwrap();
        let error = dir.running().unwrap_err().to_string();
        assert!(error.contains("is damaged"), "{error}");
    }

    #[test]
    fn a_symlink_as_the_base_directory_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let elsewhere = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink(elsewhere.path(), folder.path().join("weft-lab")).unwrap();
        let error = dir_in(folder.path()).lock().unwrap_err().to_string();
        assert!(error.contains("belongs to another user"), "{error}");
    }
}
