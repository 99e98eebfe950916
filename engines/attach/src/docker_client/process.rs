//! Finds the process behind Docker's socket without connecting to it.
//!
//! systemd holds that socket too, and starts dockerd for anybody who connects, even after the owner has stopped it. A
//! dockerd closes its own copy of the socket as the first step of its shutdown.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use weft_linux::system::process::{has_name, pids};

/// The socket of Docker's systemd unit.
const ACTIVATED_SOCKET: &str = "/run/docker.sock";
/// A folder that exists once dockerd has run since the boot.
const TRACE_OF_DOCKERD: &str = "/run/docker/libnetwork";
/// The flags of a listening socket in `/proc/net/unix`.
const LISTENING: &str = "00010000";

/// The descriptor that was found last. Confirming it takes one system call, where a search takes thousands.
static LAST_FOUND: Mutex<Option<Descriptor>> = Mutex::new(None);

/// A process's descriptor of a listening socket.
#[derive(Debug, Clone)]
struct Descriptor {
    socket: PathBuf,
    pid: u32,
    /// The descriptor's link in `/proc`.
    link: PathBuf,
    /// The target of that link, which names the socket's inode.
    target: PathBuf,
}

/// Returns the id of the dockerd that listens on a socket, if this process can see it.
pub(super) fn dockerd_at(socket: &Path) -> Option<u32> {
    let mut last = LAST_FOUND.lock().unwrap_or_else(PoisonError::into_inner);
    last.take_if(|last| last.socket != socket || !fs::read_link(&last.link).is_ok_and(|target| target == last.target));
    if last.is_none() {
        *last = find_descriptor(socket, pids().filter(|pid| has_name(*pid, "dockerd")));
    }
    last.as_ref().map(|found| found.pid)
}

/// Returns whether a connection to this socket would start dockerd.
pub(super) fn would_start_dockerd(socket: &Path) -> bool {
    if without_var(socket) != Path::new(ACTIVATED_SOCKET) || dockerd_at(socket).is_some() {
        return false;
    }
    let Some(holder) = find_descriptor(socket, pids()) else {
        return false;
    };
    // The holder may also be a proxy for a dockerd that has a socket of its own, or another engine.
    let is_activator = has_name(holder.pid, "systemd") || Path::new(TRACE_OF_DOCKERD).exists();
    is_activator && !pids().any(has_own_socket)
}

/// Returns whether a process is this host's dockerd, and has not got its socket from systemd.
fn has_own_socket(pid: u32) -> bool {
    if !has_name(pid, "dockerd") {
        return false;
    }
    let is_on_host = match fs::read_link(format!("/proc/{pid}/ns/net")) {
        Ok(theirs) => fs::read_link("/proc/self/ns/net").is_ok_and(|ours| ours == theirs),
        Err(error) => error.kind() == ErrorKind::PermissionDenied,
    };
    let variables = fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
    is_on_host
        && !variables.is_empty()
        && !variables.split(|byte| *byte == 0).any(|set| set.starts_with(b"LISTEN_FDS="))
}

/// Returns the first descriptor of the listening socket at this path among those of these processes.
fn find_descriptor(socket: &Path, mut pids: impl Iterator<Item = u32>) -> Option<Descriptor> {
    let targets = listeners(&String::from_utf8_lossy(&fs::read("/proc/net/unix").ok()?), socket);
    if targets.is_empty() {
        return None;
    }
    pids.find_map(|pid| {
        fs::read_dir(format!("/proc/{pid}/fd")).ok()?.flatten().find_map(|entry| {
            let target = fs::read_link(entry.path()).ok().filter(|target| targets.contains(target))?;
            Some(Descriptor { socket: socket.to_owned(), pid, link: entry.path(), target })
        })
    })
}

/// Returns the sockets in the text of `/proc/net/unix` that listen at a path, in the form of a descriptor's target.
fn listeners(table: &str, socket: &Path) -> Vec<PathBuf> {
    let wanted = without_var(socket);
    let listening = table.lines().filter_map(|line| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [_, _, _, LISTENING, _, _, inode, path] if without_var(Path::new(path)) == wanted => Some(inode),
        _ => None,
    });
    listening.map(|inode| format!("socket:[{inode}]").into()).collect()
}

/// Replaces `/var/run` by `/run`, to which it links.
fn without_var(path: &Path) -> PathBuf {
    path.strip_prefix("/var/run").map_or_else(|_| path.to_owned(), |rest| Path::new("/run").join(rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_listening_socket_with_either_spelling_of_the_path_counts() {
        let table = "Num       RefCount Protocol Flags    Type St Inode Path
            00000000a1: 00000002 00000000 00010000 0001 01 11 /run/docker.sock
            00000000a2: 00000003 00000000 00000000 0001 03 12 /run/docker.sock
            00000000a3: 00000002 00000000 00010000 0001 01 13 /run/weft/docker.sock
            00000000a4: 00000002 00000000 00010000 0001 01 14";
        assert_eq!(listeners(table, Path::new("/var/run/docker.sock")), [PathBuf::from("socket:[11]")]);
    }
}
