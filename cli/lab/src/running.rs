//! A lab that is up, as seen by the commands that use it: where its nodes are and how to run
//! something there.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use weft_linux::system::sandbox;

use super::layout::{Layout, Node};
use super::process;
use super::spawn_node::OWN_EXECUTABLE;
use super::state::{LabDir, LabName, LabRecord};

/// A lab that is up.
#[derive(Debug, Clone)]
pub(crate) struct Lab {
    pub(crate) name: LabName,
    pub(crate) record: LabRecord,
}

impl Lab {
    /// Finds the running lab with this name.
    ///
    /// # Errors
    /// If it is not up.
    pub(crate) fn find(name: &LabName) -> Result<Self> {
        match LabDir::of(name).running()? {
            Some(record) => Ok(Self { name: name.clone(), record }),
            None => bail!("{} is not up: bring it up with `weft lab up`", name.description()),
        }
    }

    pub(crate) fn layout(&self) -> Layout {
        self.record.layout
    }

    /// Returns the pid of a node's PID 1, as seen from outside the lab.
    ///
    /// # Errors
    /// If the node does not exist, or is gone.
    pub(crate) fn init_pid(&self, node: Node) -> Result<u32> {
        if !self.layout().has(node) {
            bail!("{} has no {node}: it has {}", self.name.description(), self.layout());
        }
        process::init_pid(self.record.pid, node)
            .with_context(|| format!("{node} is gone: take the lab down and up again"))
    }

    /// Starts `words` in a node, with their output piped; the child's exit status is theirs.
    pub(crate) fn spawn(&self, node: Node, words: &[&str], input: Stdio) -> Result<Child> {
        let name = self.name.to_string();
        Command::new(OWN_EXECUTABLE)
            .args(["lab", "exec", "--name", &name, &node.to_string(), "--"])
            .args(words)
            .stdin(input)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .context("cannot start the weft program again")
    }

    /// Starts `words` in a node with no input; the caller waits for the output.
    pub(crate) fn start(&self, node: Node, words: &[&str]) -> Result<RunningCommand> {
        Ok(RunningCommand {
            node,
            words: words.join(" "),
            child: self.spawn(node, words, Stdio::null())?,
            timeout: COMMAND_TIMEOUT,
        })
    }

    /// Runs `words` in a node and returns the output.
    ///
    /// # Errors
    /// If the command fails; the error includes its output.
    pub(crate) fn run(&self, node: Node, words: &[&str]) -> Result<String> {
        self.start(node, words)?.finish()
    }

    /// Returns the last lines of the routers' logs, host by host; empty if there are no logs.
    pub(crate) fn router_logs(&self) -> String {
        let mut text = String::new();
        for host in self.layout().hosts() {
            let Ok(pid) = self.init_pid(host) else { continue };
            for path in logs_below(Path::new(&format!("/proc/{pid}/root"))) {
                text += &format!("--- {host}: {}\n{}", path.display(), tail(&path));
            }
        }
        text
    }
}

/// A command that is running in a node.
#[derive(Debug)]
pub(crate) struct RunningCommand {
    node: Node,
    words: String,
    child: Child,
    timeout: Duration,
}

/// The timeout for commands that the lab itself runs.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(90);

impl RunningCommand {
    /// Waits for the command to exit, and returns its output.
    ///
    /// # Errors
    /// If the command fails; the error includes its output.
    pub(crate) fn finish(self) -> Result<String> {
        let node = self.node;
        let words = self.words.clone();
        let (success, stdout, stderr) = self.outcome()?;
        if success {
            return Ok(stdout);
        }
        let stderr = if stderr.trim().is_empty() { stdout } else { stderr };
        bail!("`{words}` on {node} failed: {}", stderr.trim())
    }

    /// Waits for the command to exit; returns whether it succeeded, its standard output and its standard error.
    ///
    /// # Errors
    /// If waiting fails, or the command times out and is terminated.
    pub(crate) fn outcome(self) -> Result<(bool, String, String)> {
        let Self { node, words, child, timeout } = self;
        let (done, waiting) = mpsc::channel::<()>();
        let pid = child.id();
        let watchdog = thread::spawn(move || {
            let late = waiting.recv_timeout(timeout) == Err(RecvTimeoutError::Timeout);
            // The signal is forwarded to the command; a failure means that it has already exited.
            late && sandbox::send_signal(pid, sandbox::TERMINATE).is_ok()
        });
        let output = child.wait_with_output().with_context(|| format!("cannot wait for `{words}`"))?;
        drop(done);
        if watchdog.join().unwrap_or(false) {
            bail!("`{words}` on {node} did not end within {} s", timeout.as_secs());
        }
        let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        Ok((output.status.success(), stdout, stderr))
    }
}

/// The directories in which a router may write its log, relative to its host's root.
const LOG_FOLDERS: [&str; 3] = ["run/weft", "var/lib/weft", "var/log/weft"];
/// The number of lines shown from the end of a log.
const TAIL_LINES: usize = 20;

fn logs_below(root: &Path) -> Vec<PathBuf> {
    let entries = LOG_FOLDERS.iter().filter_map(|folder| fs::read_dir(root.join(folder)).ok());
    let mut found: Vec<_> = entries.flatten().flatten().map(|entry| entry.path()).collect();
    found.retain(|path| path.extension().is_some_and(|extension| extension == "log"));
    found.sort();
    found
}

fn tail(path: &Path) -> String {
    let bytes = fs::read(path).unwrap_or_default();
    let text = String::from_utf8_lossy(&bytes);
    let lines: Vec<_> = text.lines().collect();
    lines.iter().skip(lines.len().saturating_sub(TAIL_LINES)).map(|line| format!("{line}\n")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn started(script: &str, timeout: Duration) -> RunningCommand {
        let mut command = Command::new("sh");
        command.args(["-c", script]).stdout(Stdio::piped()).stderr(Stdio::piped());
        let child = command.spawn().unwrap();
        RunningCommand { node: Node::Host(1), words: script.to_owned(), child, timeout }
    }

    #[test]
    fn a_command_that_times_out_is_terminated() {
        let begin = std::time::Instant::now();
        let error = started("exec sleep 60", Duration::from_millis(50)).finish().unwrap_err();
        assert!(error.to_string().contains("on host1 did not end within"), "{error}");
        assert!(begin.elapsed() < Duration::from_secs(30));
    }

    #[test]
    fn the_error_of_a_failed_command_has_its_stderr_or_else_its_stdout() {
        let error = started("echo out; echo why >&2; exit 3", COMMAND_TIMEOUT).finish().unwrap_err();
        assert!(error.to_string().ends_with("on host1 failed: why"), "{error}");
        let error = started("echo out; exit 3", COMMAND_TIMEOUT).finish().unwrap_err();
        assert!(error.to_string().ends_with("failed: out"), "{error}");
        assert_eq!(started("echo out; echo why >&2", COMMAND_TIMEOUT).finish().unwrap(), "out\n");
    }

    #[test]
    fn only_the_end_of_a_log_is_shown() {
        let folder = tempfile::tempdir().unwrap();
        fs::create_dir_all(folder.path().join("run/weft")).unwrap();
        let path = folder.path().join("run/weft/weft.log");
        fs::write(&path, (1..=50).map(|n| format!("line {n}\n")).collect::<String>()).unwrap();
        fs::write(folder.path().join("run/weft/weft.pid"), "1").unwrap();
        assert_eq!(logs_below(folder.path()), [path.as_path()]);
        let shown = tail(&path);
        assert!(shown.starts_with("line 31\n") && shown.ends_with("line 50\n"));
        assert_eq!(tail(Path::new("/nowhere")), "");
    }
}
