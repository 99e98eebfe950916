//! Finding the processes of a lab in `/proc`.
//!
//! A lab keeps no process table: its processes are the descendants of its PID 1, and the one that holds a node is
//! identified by its command line. A process is identified by its pid *and* its start time, so that a reused pid is
//! never mistaken for ours.

use std::fs;

use weft_linux::system::process::{Stat, pids, stat};

use super::layout::Node;
use super::spawn_node;

/// Returns a process's start time in clock ticks since boot, or `None` if it is gone or a zombie.
pub(crate) fn started(pid: u32) -> Option<u64> {
    stat(pid).filter(|stat| !has_ended(stat)).map(|stat| stat.starttime)
}

/// Returns the pid of a node's PID 1, in the lab whose own PID 1 is `root`.
pub(crate) fn init_pid(root: u32, node: Node) -> Option<u32> {
    // The exact generation distinguishes the node from its namesake in a nested lab.
    let generations = match node {
        Node::Lan => return Some(root),
        Node::Host(_) => 1,
        Node::Container(_) => 2,
    };
    // The node was started soon after the root, so few processes are read before it, however many the machine runs.
    let (later, earlier): (Vec<_>, Vec<_>) = pids().partition(|pid| *pid > root);
    later.into_iter().chain(earlier).find(|pid| ancestor(*pid, generations) == Some(root) && runs_as(*pid, node))
}

fn runs_as(pid: u32, node: Node) -> bool {
    fs::read(format!("/proc/{pid}/cmdline")).is_ok_and(|line| spawn_node::is_init_of(&line, node))
}

fn ancestor(pid: u32, generations: u8) -> Option<u32> {
    (0..generations).try_fold(pid, |pid, _| stat(pid).map(|stat| stat.ppid.cast_unsigned()))
}

/// Returns whether a process has fully exited. Its state is that of its first thread, which may exit before the others:
/// in a PID 1, the last thread then still waits for the whole pid namespace to exit.
fn has_ended(stat: &Stat) -> bool {
    matches!(stat.state, 'Z' | 'X') && stat.num_threads <= 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_has_ended_only_when_all_its_threads_have() {
        let ended = |state, threads| {
            let mut stat = stat(std::process::id()).unwrap();
            stat.state = state;
            stat.num_threads = threads;
            has_ended(&stat)
        };
        assert!(ended('Z', 1) && ended('X', 0));
        assert!(!ended('Z', 2), "another thread is still at work");
        assert!(!ended('S', 1));
    }

    #[test]
    fn we_run_and_descend_from_our_parent() {
        let us = std::process::id();
        assert!(started(us).is_some());
        assert_eq!(ancestor(us, 1), Some(std::os::unix::process::parent_id()));
        assert_eq!(ancestor(us, u8::MAX), None);
    }

    #[test]
    fn a_child_that_ended_is_gone_before_it_is_reaped() {
        let mut child = std::process::Command::new("true").spawn().unwrap();
        let deadline = std::time::Instant::now() + std::time::Duration::from_secs(10);
        while started(child.id()).is_some() {
            assert!(std::time::Instant::now() < deadline, "still running");
            std::thread::sleep(std::time::Duration::from_millis(5));
        }
        child.wait().unwrap();
    }
}
