//! Mounts of a mount namespace of our own.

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

/// Something could not be mounted.
#[derive(Debug, Error)]
#[error("cannot mount {what} on {target}: {source}{}", remedy(.source.kind()))]
pub struct MountError {
    /// The source.
    pub what: String,
    /// The mount point.
    pub target: PathBuf,
    /// How it failed.
    pub source: io::Error,
}

/// Stops our mounts from propagating out of this mount namespace. The system's still propagate in, so we do not pin
/// what it unmounts.
pub fn cut_off() -> Result<(), MountError> {
    let flags = MsFlags::MS_REC | MsFlags::MS_SLAVE;
    mount(None::<&str>, "/", None::<&str>, flags, None::<&str>).map_err(mount_error("the private root", Path::new("/")))
}

/// Mounts `/proc` anew, so that it shows the process numbers of our pid namespace.
pub fn mount_proc() -> Result<(), MountError> {
    mount_new("proc", Path::new("/proc"), MsFlags::MS_NOEXEC, None)
}

/// Mounts `/sys` anew, so that it shows the links of our network namespace. Where the system does
/// not allow that (masked `/sys`), an empty directory stands there: never the links of another.
pub fn mount_sys() -> Result<(), MountError> {
    let target = Path::new("/sys");
    mount_new("sysfs", target, MsFlags::MS_NOEXEC, None).or_else(|_| mount_tmpfs(target))
}

/// Mounts an empty directory in memory (mode 0755).
pub fn mount_tmpfs(target: &Path) -> Result<(), MountError> {
    mount_new("tmpfs", target, MsFlags::empty(), Some("mode=0755"))
}

/// Mounts a new file system of a kind, `nosuid` and `nodev` in addition to `flags`.
fn mount_new(kind: &str, target: &Path, flags: MsFlags, options: Option<&str>) -> Result<(), MountError> {
    let flags = flags | MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
    mount(Some(kind), target, Some(kind), flags, options).map_err(mount_error(kind, target))
}

/// Makes a file or directory, with what is mounted below it, appear at `target` too.
pub fn bind_mount(source: &Path, target: &Path) -> Result<(), MountError> {
    mount(Some(source), target, None::<&str>, MsFlags::MS_BIND | MsFlags::MS_REC, None::<&str>)
        .map_err(mount_error(&source.display().to_string(), target))
}

/// Makes a mount and all those below it read-only, for this mount namespace alone.
fn protect(target: &Path) -> Result<(), MountError> {
    let mounts = fs::read_to_string("/proc/self/mountinfo");
    let mounts = mounts.map_err(mount_error("a read-only view", target))?;
    let points = mounts.lines().filter_map(|line| line.split(' ').nth(4));
    let points = points.map(|point| PathBuf::from(unescaped(point)));
    for point in points.filter(|point| point.starts_with(target)) {
        let failed = mount_error("a read-only view", &point);
        make_read_only(&point).map_err(failed)?;
    }
    Ok(())
}

/// Flags that a mount has already must be named again, or they are taken away, which is refused without root.
fn make_read_only(point: &Path) -> Result<(), Errno> {
    let has = statvfs(point)?.flags();
    let kept = KEPT.iter().filter(|(flag, _)| has.contains(*flag));
    let kept = kept.fold(MsFlags::empty(), |all, (_, flag)| all | *flag);
    let flags = MsFlags::MS_REMOUNT | MsFlags::MS_BIND | MsFlags::MS_RDONLY | kept;
    mount(None::<&str>, point, None::<&str>, flags, None::<&str>)
}

const KEPT: [(FsFlags, MsFlags); 6] = [
    (FsFlags::ST_NOSUID, MsFlags::MS_NOSUID),
    (FsFlags::ST_NODEV, MsFlags::MS_NODEV),
    (FsFlags::ST_NOEXEC, MsFlags::MS_NOEXEC),
    (FsFlags::ST_NOATIME, MsFlags::MS_NOATIME),
    (FsFlags::ST_NODIRATIME, MsFlags::MS_NODIRATIME),
    (FsFlags::ST_RELATIME, MsFlags::MS_RELATIME),
];

/// A path as mountinfo writes it, with white space and backslashes in octal.
fn unescaped(path: &str) -> String {
    let escapes = [("\\040", " "), ("\\011", "\t"), ("\\012", "\n"), ("\\134", "\\")];
    escapes.iter().fold(path.to_owned(), |path, (octal, text)| path.replace(octal, text))
}

fn mount_error<E: Into<io::Error>>(what: &str, target: &Path) -> impl FnOnce(E) -> MountError {
    let (what, target) = (what.to_owned(), target.to_owned());
    move |error| MountError { what, target, source: error.into() }
}

/// A file or directory held by itself, not by its path: it can be bind-mounted elsewhere after
/// something was mounted over its path.
#[derive(Debug)]
pub struct Held(File);

impl Held {
    /// Holds what is at the path.
    pub fn open(path: &Path) -> io::Result<Self> {
        let flags = (OFlag::O_PATH | OFlag::O_CLOEXEC).bits();
        File::options().read(true).custom_flags(flags).open(path).map(Self)
    }

    /// Makes it appear at `target`.
    pub fn bind_mount(&self, target: &Path) -> Result<(), MountError> {
        bind_mount(Path::new(&format!("/proc/self/fd/{}", self.0.as_raw_fd())), target)
    }

    /// Makes it appear at `target`, where nothing can be written to it or removed from it.
    pub fn bind_mount_read_only(&self, target: &Path) -> Result<(), MountError> {
        self.bind_mount(target)?;
        protect(target)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_system_may_forbid_comes_with_the_remedy() {
        let mount = |errno| mount_error("proc", Path::new("/proc"))(errno).to_string();
        assert!(mount(Errno::EACCES).contains("kernel.apparmor_restrict_unprivileged_userns=0"));
        assert_eq!(mount(Errno::EBUSY), "cannot mount proc on /proc: Device or resource busy (os error 16)");
    }

    #[test]
    fn paths_are_read_as_the_kernel_writes_them() {
        assert_eq!(unescaped(r"/a\040b\134c"), r"/a b\c");
    }
}
