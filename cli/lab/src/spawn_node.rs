//! Spawning a node: a process creates new namespaces and runs itself again inside them, as PID 1.
//!
//! ```text
//! parent                 lab run-as NODE            lab run-as NODE --inside
//!   | --- starts ----------> | makes namespaces
//!   |                        | --- starts ---------------> | waits
//!   | <-- "spawned PID" -----| ends                        |
//!   | prepares (links into its network, netns file)        |
//!   | --- "go" ------------------------------------------> | mounts, spawns nodes
//!   | <-- "ready", or "error …" ---------------------------|
//!   | holds its standard input: the lab itself ends when that closes, see `lan`
//! ```
//!
//! The lab spawns hosts, and hosts spawn containers, the same way. A child whose parent exits before "go" reads the end
//! of its input and exits.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::process::CommandExt;
use std::process::{ChildStdin, ChildStdout, Command, Stdio};

use anyhow::{Context, Result, bail};
use weft_linux::system::sandbox;

use super::layout::{Layout, Node};

/// The running executable, even if its file has since been replaced.
pub(crate) const OWN_EXECUTABLE: &str = "/proc/self/exe";

/// A spawned node that is waiting for "go".
#[derive(Debug)]
pub(crate) struct SpawnedNode {
    /// The pid of the node's PID 1, as seen from this process.
    pub(crate) pid: u32,
    node: Node,
    stdin: ChildStdin,
    stdout: BufReader<ChildStdout>,
}

impl SpawnedNode {
    /// Spawns a node; its later errors are written to `log`.
    pub(crate) fn spawn(node: Node, layout: Layout, log: Stdio) -> Result<Self> {
        let mut child = command(node, layout)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(log)
            .spawn()
            .context("cannot start the weft program again")?;
        let stdin = child.stdin.take().context("the child process has no standard input")?;
        let mut stdout = BufReader::new(child.stdout.take().context("the child process has no standard output")?);
        let message = read_line(&mut stdout)?;
        child.wait().context("cannot wait for a child")?;
        let pid = match message.split_once(' ') {
            Some(("spawned", pid)) => pid.parse().context("the child process reported an invalid pid")?,
            Some(("error", why)) => bail!("{why}"),
            Some(_) | None => bail!("{node} ended before it was up"),
        };
        Ok(Self { pid, node, stdin, stdout })
    }

    /// Sends "go", upon which the node sets itself up.
    ///
    /// # Errors
    /// If it is gone.
    pub(crate) fn go(&mut self) -> Result<()> {
        self.stdin.write_all(b"go\n").with_context(|| format!("{} ended too early", self.node))
    }

    /// Waits until the node is ready; returns the pipe to its standard input, which it still reads.
    ///
    /// # Errors
    /// If the node fails to become ready; the error is its own message.
    pub(crate) fn ready(mut self) -> Result<ChildStdin> {
        let message = read_line(&mut self.stdout)?;
        match message.split_once(' ') {
            None if message == "ready" => Ok(self.stdin),
            Some(("error", why)) => bail!("{}: {why}", self.node),
            Some(_) | None => bail!("{} ended before it was ready", self.node),
        }
    }
}

pub(super) fn command(node: Node, layout: Layout) -> Command {
    let mut command = Command::new(OWN_EXECUTABLE);
    command
        .arg0("weft")
        .args(["lab", "run-as", &node.to_string()])
        .args(["--hosts", &layout.hosts.to_string()])
        .args(["--containers", &layout.containers.to_string()]);
    sandbox::with_unblocked_signals(&mut command);
    command
}

pub(super) fn read_line(from: &mut impl BufRead) -> Result<String> {
    let mut line = String::new();
    from.read_line(&mut line).context("cannot read from another process of the lab")?;
    Ok(line.trim_end().to_owned())
}

/// Returns whether a command line (in `/proc/PID/cmdline` format) is that of a node's PID 1.
pub(crate) fn is_init_of(line: &[u8], node: Node) -> bool {
    let words: Vec<_> = line.split(|byte| *byte == 0).collect();
    let node = node.to_string();
    matches!(words.get(1..4), Some([b"lab", b"run-as", name]) if *name == node.as_bytes())
        && words.contains(&b"--inside".as_slice())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line_of(command: &Command) -> Vec<u8> {
        std::iter::once(command.get_program())
            .chain(command.get_args())
            .flat_map(|word| [word.as_encoded_bytes(), &[0]].concat())
            .collect()
    }

    #[test]
    fn a_node_is_recognized_by_its_command_line() {
        let layout = Layout { hosts: 12, containers: 1 };
        let mut command = command(Node::Host(1), layout);
        assert!(!is_init_of(&line_of(&command), Node::Host(1)), "the process outside holds nothing");
        command.arg("--inside");
        let line = line_of(&command);
        assert!(is_init_of(&line, Node::Host(1)));
        assert!(!is_init_of(&line, Node::Host(12)));
        assert!(!is_init_of(&line, Node::Container(1)));
    }

    #[test]
    fn other_command_lines_match_no_node() {
        for line in [b"".as_slice(), b"\0", b"weft\0lab\0", b"sh\0-c\0lab run-as host1 --inside\0"] {
            assert!(!is_init_of(line, Node::Host(1)));
        }
    }
}
