//! Mounts file systems in a private mount namespace.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::OFlag;
use nix::mount::{MsFlags, mount};
use nix::sys::statvfs::{FsFlags, statvfs};
use thiserror::Error;

use crate::system::sandbox::remedy;

/// The error of a failed mount.
#[derive(Debug, Error)]
#[error("cannot mount {what} on {target}: {source}{}", remedy(.source.kind()))]
pub struct MountError {
    /// The file system type or source path that was to be mounted.
    pub what: String,
    /// The mount point.
    pub target: PathBuf,
    /// The kernel's error.
    pub source: io::Error,
}

/// Stops mounts from propagating out of this mount namespace. The system's mounts and unmounts still propagate in, so
/// this namespace does not keep an unmounted file system busy.
pub fn stop_mount_propagation() -> Result<(), MountError> {
    let flags = MsFlags::MS_REC | MsFlags::MS_SLAVE;
    mount(None::<&str>, "/", None::<&str>, flags, None::<&str>).map_err(mount_error("the private root", Path::new("/")))
}

/// Mounts `/proc` anew, so that it shows the process ids of this pid namespace.
pub fn mount_proc() -> Result<(), MountError> {
    mount_new("proc", Path::new("/proc"), MsFlags::MS_NOEXEC, None)
}

/// Mounts `/sys` anew, so that it shows the links of this network namespace. If the system does not allow that (a
/// masked `/sys`), mounts an empty directory instead, so that another namespace's links are never shown.
pub fn mount_sys() -> Result<(), MountError> {
    let target = Path::new("/sys");
    mount_new("sysfs", target, MsFlags::MS_NOEXEC, None).or_else(|_| mount_tmpfs(target))
}

/// Mounts an empty directory in memory (mode 0755).
pub fn mount_tmpfs(target: &Path) -> Result<(), MountError> {
    mount_new("tmpfs", target, MsFlags::empty(), Some("mode=0755"))
}

/// Mounts a new file system of this type, with `nosuid` and `nodev` in addition to `flags`.
fn mount_new(kind: &str, target: &Path, flags: MsFlags, options: Option<&str>) -> Result<(), MountError> {
    let flags = flags | MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
    mount(Some(kind), target, Some(kind), flags, options).map_err(mount_error(kind, target))
}

/// Bind-mounts a file or directory at `target`, together with the mounts below it.
pub fn bind_mount(source: &Path, target: &Path) -> Result<(), MountError> {
    mount(Some(source), target, None::<&str>, MsFlags::MS_BIND | MsFlags::MS_REC, None::<&str>)
        .map_err(mount_error(&source.display().to_string(), target))
}

/// Makes a mount and all those below it read-only, for this mount namespace alone.
fn make_tree_read_only(target: &Path) -> Result<(), MountError> {
    let mounts = fs::read_to_string("/proc/self/mountinfo").map_err(mount_error("a read-only view", target))?;
    for escaped_point in mounts.lines().filter_map(|line| line.split(' ').nth(4)) {
        let point = PathBuf::from(unescape(escaped_point));
        if point.starts_with(target) {
            make_read_only(&point).map_err(mount_error("a read-only view", &point))?;
        }
    }
    Ok(())
}

/// Remounts one mount read-only. Its existing flags must be repeated, because omitting a flag clears it, which only
/// root may do.
fn make_read_only(point: &Path) -> Result<(), Errno> {
    let current = statvfs(point)?.flags();
    let mut flags = MsFlags::MS_REMOUNT | MsFlags::MS_BIND | MsFlags::MS_RDONLY;
    for (statvfs_flag, mount_flag) in PRESERVED_FLAGS {
        if current.contains(statvfs_flag) {
            flags |= mount_flag;
        }
    }
    mount(None::<&str>, point, None::<&str>, flags, None::<&str>)
}

/// The flags that a remount preserves, each as `statvfs` reports it and as `mount` takes it.
const PRESERVED_FLAGS: [(FsFlags, MsFlags); 6] = [
    (FsFlags::ST_NOSUID, MsFlags::MS_NOSUID),
    (FsFlags::ST_NODEV, MsFlags::MS_NODEV),
    (FsFlags::ST_NOEXEC, MsFlags::MS_NOEXEC),
    (FsFlags::ST_NOATIME, MsFlags::MS_NOATIME),
    (FsFlags::ST_NODIRATIME, MsFlags::MS_NODIRATIME),
    (FsFlags::ST_RELATIME, MsFlags::MS_RELATIME),
];

/// Decodes a path from `/proc/self/mountinfo`, where white space and backslashes are escaped in octal.
fn unescape(path: &str) -> String {
    let escapes = [("\\040", " "), ("\\011", "\t"), ("\\012", "\n"), ("\\134", "\\")];
    escapes.iter().fold(path.to_owned(), |path, (octal, text)| path.replace(octal, text))
}

fn mount_error<E: Into<io::Error>>(what: &str, target: &Path) -> impl FnOnce(E) -> MountError {
    let what = what.to_owned();
    let target = target.to_owned();
    move |error| MountError { what, target, source: error.into() }
}

/// A file or directory that is held by a descriptor instead of its path, so that it can be bind-mounted elsewhere after
/// something was mounted over that path.
#[derive(Debug)]
pub struct PinnedPath(File);

impl PinnedPath {
    /// Opens the file or directory at `path` with `O_PATH`.
    pub fn open(path: &Path) -> io::Result<Self> {
        let flags = (OFlag::O_PATH | OFlag::O_CLOEXEC).bits();
        File::options().read(true).custom_flags(flags).open(path).map(Self)
    }

    /// Bind-mounts the file or directory at `target`.
    pub fn bind_mount(&self, target: &Path) -> Result<(), MountError> {
        bind_mount(Path::new(&format!("/proc/self/fd/{}", self.0.as_raw_fd())), target)
    }

    /// Bind-mounts the file or directory at `target`, and makes it and all mounts below it read-only there.
    pub fn bind_mount_read_only(&self, target: &Path) -> Result<(), MountError> {
        self.bind_mount(target)?;
        make_tree_read_only(target)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_forbidden_mount_names_the_sysctl_to_change() {
        fn message(errno: Errno) -> String {
            mount_error("proc", Path::new("/proc"))(errno).to_string()
        }
        assert!(message(Errno::EACCES).contains("kernel.apparmor_restrict_unprivileged_userns=0"));
        assert_eq!(message(Errno::EBUSY), "cannot mount proc on /proc: Device or resource busy (os error 16)");
    }

    #[test]
    fn octal_escapes_in_mountinfo_paths_are_decoded() {
        assert_eq!(unescape(r"/a\040b\134c"), r"/a b\c");
    }
}
