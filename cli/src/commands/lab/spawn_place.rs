//! Spawning a place: a process creates new namespaces and runs itself again inside them, as PID 1.
//!
//! ```text
//! parent                 lab run-as PLACE           lab run-as PLACE --inside
//!   | --- starts ----------> | makes namespaces
//!   |                        | --- starts ---------------> | waits
//!   | <-- "spawned PID" -----| ends                        |
//!   | prepares (links into its network, netns file)        |
//!   | --- "go" ------------------------------------------> | mounts, spawns places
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

use super::layout::{Layout, Place};

/// The running executable, even if its file has since been replaced.
pub(crate) const OURSELVES: &str = "/proc/self/exe";

/// A spawned place that is waiting for "go".
#[derive(Debug)]
pub(crate) struct Spawned {
    /// The pid of its PID 1, as we see it.
    pub(crate) pid: u32,
    place: Place,
    to: ChildStdin,
    from: BufReader<ChildStdout>,
}

impl Spawned {
    /// Spawns a place; its later errors are written to `log`.
    pub(crate) fn spawn(place: Place, layout: Layout, log: Stdio) -> Result<Self> {
        let mut child = command(place, layout)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(log)
            .spawn()
            .context("cannot start the weft program again")?;
        let pipes = child.stdin.take().zip(child.stdout.take().map(BufReader::new));
        let (to, mut from) = pipes.context("a child without pipes")?;
        let message = read_line(&mut from)?;
        child.wait().context("cannot wait for a child")?;
        let pid = match message.split_once(' ') {
            Some(("spawned", pid)) => pid.parse().context("a process number is none")?,
            Some(("error", why)) => bail!("{why}"),
            Some(_) | None => bail!("{place} ended before it was up"),
        };
        Ok(Self { pid, place, to, from })
    }

    /// Tells the place to continue.
    ///
    /// # Errors
    /// If it is gone.
    pub(crate) fn go(&mut self) -> Result<()> {
        self.to.write_all(b"go\n").with_context(|| format!("{} ended too early", self.place))
    }

    /// Waits until the place is ready; returns the pipe to its standard input, which it still reads.
    ///
    /// # Errors
    /// If the place fails to become ready; the error is its own message.
    pub(crate) fn ready(mut self) -> Result<ChildStdin> {
        let message = read_line(&mut self.from)?;
        match message.split_once(' ') {
            None if message == "ready" => Ok(self.to),
            Some(("error", why)) => bail!("{}: {why}", self.place),
            Some(_) | None => bail!("{} ended before it was ready", self.place),
        }
    }
}

pub(super) fn command(place: Place, layout: Layout) -> Command {
    let mut command = Command::new(OURSELVES);
    command
        .arg0("weft")
        .args(["lab", "run-as", &place.to_string()])
        .args(["--hosts", &layout.hosts.to_string()])
        .args(["--containers", &layout.containers.to_string()]);
    sandbox::with_open_signals(&mut command);
    command
}

pub(super) fn read_line(from: &mut impl BufRead) -> Result<String> {
    let mut line = String::new();
    from.read_line(&mut line).context("cannot read what a child says")?;
    Ok(line.trim_end().to_owned())
}

/// Whether a command line (in `/proc/PID/cmdline` format) is that of a place's PID 1.
pub(crate) fn holds(line: &[u8], place: Place) -> bool {
    let words: Vec<_> = line.split(|byte| *byte == 0).collect();
    let place = place.to_string();
    // A lab that an earlier release brought up may still run, and there the subcommand was `be`.
    matches!(words.get(1..4), Some([b"lab", b"run-as" | b"be", name]) if *name == place.as_bytes())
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
    fn a_place_is_known_by_its_command_line() {
        let layout = Layout { hosts: 12, containers: 1 };
        let mut command = command(Place::Host(1), layout);
        assert!(!holds(&line_of(&command), Place::Host(1)), "the process outside holds nothing");
        command.arg("--inside");
        let line = line_of(&command);
        assert!(holds(&line, Place::Host(1)));
        assert!(!holds(&line, Place::Host(12)));
        assert!(!holds(&line, Place::Container(1)));
    }

    #[test]
    fn a_place_of_an_earlier_release_is_known_too() {
        assert!(holds(b"weft\0lab\0be\0host1\0--inside\0", Place::Host(1)));
    }

    #[test]
    fn other_command_lines_hold_no_place() {
        for line in [b"".as_slice(), b"\0", b"weft\0lab\0", b"sh\0-c\0lab run-as host1 --inside\0"] {
            assert!(!holds(line, Place::Host(1)));
        }
    }
}
