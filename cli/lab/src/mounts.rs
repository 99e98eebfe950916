//! A node's private directories: `/etc` (names), `/run` (sockets) and `/var/lib` (state).
//!
//! All three are in memory. The system's files in `/etc` and `/var/lib` stay reachable through one link each, so
//! programs find their configuration. Those files cannot be changed or removed from inside; new files go to memory.
//! This works without root, and whatever the system's files look like (such as a `resolv.conf` that links into `/run`,
//! or is missing).

use std::ffi::OsString;
use std::fmt::Write as _;
use std::fs;
use std::io;
use std::net::Ipv4Addr;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use weft_linux::system::mounts::{self, PinnedPath};

use super::DOMAIN;

/// The directory with the weft program, for commands that run in a lab.
pub(crate) const BIN: &str = "/run/lab/bin";

const NO_RESOLVER: &str = "# no name server: hosts of a lab know each other by /etc/hosts\n";

/// Sets up the mounts of a host, whose `/etc/hosts` lists `hosts`.
pub(crate) fn host(name: &str, hosts: &[(Ipv4Addr, String)]) -> Result<()> {
    let program = std::env::current_exe().context("cannot find the path of the weft program")?;
    // Open these before mounts hide their paths.
    let program = pin(&program)?;
    let etc = pin(Path::new("/etc"))?;
    let state = pin(Path::new("/var/lib"))?;

    mounts::mount_tmpfs(Path::new("/run"))?;
    make_dir("/run/lab/etc")?;
    make_dir("/run/lab/var-lib")?;
    make_dir(BIN)?;
    let path = Path::new(BIN).join("weft");
    fs::write(&path, "").with_context(|| format!("cannot create {}", path.display()))?;
    program.bind_mount(&path)?;
    // These are the system's real directories: emptying `/run` in a lab must not empty them.
    etc.bind_mount_read_only(Path::new("/run/lab/etc"))?;
    state.bind_mount_read_only(Path::new("/run/lab/var-lib"))?;
    shadow_system(name, hosts_file(hosts), NO_RESOLVER.to_owned())
}

/// Sets up the mounts of a container, on top of those of its host.
pub(crate) fn container(name: &str) -> Result<()> {
    let lab = pin(Path::new("/run/lab"))?;
    mounts::mount_tmpfs(Path::new("/run"))?;
    make_dir("/run/lab")?;
    lab.bind_mount(Path::new("/run/lab"))?;
    shadow_system(name, hosts_file(&[]), weft_resolver())
}

fn pin(path: &Path) -> Result<PinnedPath> {
    PinnedPath::open(path).with_context(|| format!("cannot open {}", path.display()))
}

fn make_dir(path: &str) -> Result<()> {
    fs::create_dir_all(path).with_context(|| format!("cannot create {path}"))
}

/// Replaces a directory by one in memory: our own entries (a file's text, or none for an empty
/// directory), and links to everything else at `original`.
fn shadow(directory: &str, original: &str, own: &[(&str, Option<String>)]) -> Result<()> {
    let link_targets = link_targets(Path::new(directory), Path::new(original), own)
        .with_context(|| format!("cannot read {directory}"))?;
    let directory = Path::new(directory);
    mounts::mount_tmpfs(directory)?;
    for (name, target) in link_targets {
        let path = directory.join(name);
        symlink(target, &path).with_context(|| format!("cannot create {}", path.display()))?;
    }
    for (name, text) in own {
        let path = directory.join(name);
        let created = match text {
            Some(text) => fs::write(&path, text),
            None => fs::create_dir(&path),
        };
        created.with_context(|| format!("cannot create {}", path.display()))?;
    }
    Ok(())
}

/// Returns a directory's entries other than `own`, each with the target of the link that replaces it. Existing links
/// are copied unchanged, because a relative link only works in its own location.
fn link_targets(
    directory: &Path,
    original: &Path,
    own: &[(&str, Option<String>)],
) -> io::Result<Vec<(OsString, PathBuf)>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let name = entry.file_name();
        if own.iter().any(|(ours, _)| name == *ours) {
            continue;
        }
        let is_link = entry.file_type()?.is_symlink();
        let target = if is_link { fs::read_link(entry.path())? } else { original.join(&name) };
        found.push((name, target));
    }
    Ok(found)
}

/// Gives a node its own `/etc` and `/var/lib`.
fn shadow_system(name: &str, hosts: String, resolver: String) -> Result<()> {
    // Keep the system's other name sources out of the lab (mDNS claims .local).
    let nsswitch = "passwd: files\ngroup: files\nshadow: files\nhosts: files dns\n";
    let files = [
        ("hostname", Some(format!("{name}\n"))),
        ("hosts", Some(hosts)),
        ("resolv.conf", Some(resolver)),
        ("nsswitch.conf", Some(nsswitch.to_owned())),
    ];
    shadow("/etc", "/run/lab/etc", &files)?;
    shadow("/var/lib", "/run/lab/var-lib", &[("weft", None)])
}

fn hosts_file(hosts: &[(Ipv4Addr, String)]) -> String {
    let mut text = "127.0.0.1 localhost\n::1 localhost ip6-localhost\n".to_owned();
    for (address, name) in hosts {
        // Writing to a string cannot fail.
        let _ = writeln!(text, "{address} {name}");
    }
    text
}

/// Returns the `resolv.conf` of a container, which names weft's resolver at its default address.
fn weft_resolver() -> String {
    format!("nameserver 169.254.67.83\nsearch {DOMAIN}\noptions timeout:1 attempts:3\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_know_each_other_by_name() {
        let hosts = [(Ipv4Addr::new(198, 18, 0, 1), "host1".to_owned())];
        assert!(hosts_file(&hosts).ends_with("\n198.18.0.1 host1\n"));
        assert!(!NO_RESOLVER.contains("nameserver"));
    }

    #[test]
    fn containers_use_the_weft_resolver_and_search_its_domain() {
        let text = weft_resolver();
        assert!(text.contains("nameserver 169.254.67.83\n") && text.contains("search weft.local\n"));
    }

    #[test]
    fn a_shadowed_directory_links_to_files_and_copies_symlinks() {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join("file"), "x").unwrap();
        fs::write(folder.path().join("hosts"), "x").unwrap();
        symlink("../elsewhere", folder.path().join("link")).unwrap();
        let mut found = link_targets(folder.path(), Path::new("/kept"), &[("hosts", None)]).unwrap();
        found.sort();
        let expected = [("file", "/kept/file"), ("link", "../elsewhere")];
        assert_eq!(found, expected.map(|(name, target)| (OsString::from(name), PathBuf::from(target))));
    }
}
