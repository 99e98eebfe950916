//! Running a program to its end, with a deadline.

use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, geteuid};

/// The time that a command may take by default. The slowest one brings up a lab of fifty hosts.
pub(crate) const DEFAULT_TIMEOUT: Duration = Duration::from_secs(120);

/// The exit code and the output of a command.
#[derive(Debug)]
pub struct Outcome {
    /// The exit code, or `None` if a signal ended the command.
    pub code: Option<i32>,
    /// The standard output.
    pub stdout: String,
    /// The standard error.
    pub stderr: String,
}

impl Outcome {
    /// Asserts that the command succeeded, and returns its standard output.
    #[track_caller]
    pub fn success(self) -> String {
        assert_eq!(self.code, Some(0), "{self:?}");
        self.stdout
    }

    /// Asserts that the command failed with this exit code, and returns its standard error.
    #[track_caller]
    pub fn failure(self, code: i32) -> String {
        assert_eq!(self.code, Some(code), "{self:?}");
        self.stderr
    }

    /// Asserts that the command failed with any exit code, and returns its standard error.
    #[track_caller]
    pub fn any_failure(self) -> String {
        assert!(self.code.is_some_and(|code| code != 0), "{self:?}");
        self.stderr
    }
}

/// Builds a command without input from a program and its arguments.
pub fn words(words: &[&str]) -> Command {
    let (program, arguments) = words.split_first().unwrap();
    let mut command = Command::new(program);
    command.args(arguments).stdin(Stdio::null());
    command
}

/// Runs a command to its end.
#[track_caller]
pub fn run(command: &mut Command) -> Outcome {
    run_within(DEFAULT_TIMEOUT, command)
}

/// Runs a command to its end. A command that takes longer than `timeout` is terminated, which fails the test.
#[track_caller]
pub fn run_within(timeout: Duration, command: &mut Command) -> Outcome {
    match command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn() {
        Ok(child) => finish_within(timeout, child, &format!("{command:?}")),
        Err(error) => panic!("{command:?}: {error}"),
    }
}

/// Waits for the end of a child whose output is piped.
#[track_caller]
pub fn finish(child: Child, what: &str) -> Outcome {
    finish_within(DEFAULT_TIMEOUT, child, what)
}

#[track_caller]
fn finish_within(timeout: Duration, child: Child, what: &str) -> Outcome {
    let pid = child.id();
    let (sender, receiver) = mpsc::channel();
    thread::spawn(move || sender.send(child.wait_with_output()));
    let Ok(output) = receiver.recv_timeout(timeout) else {
        signal(pid, Signal::SIGTERM);
        panic!("{what} did not end within {timeout:?}");
    };
    let output = output.unwrap();
    Outcome {
        code: output.status.code(),
        stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
        stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
    }
}

/// Sends a signal to a process that the test started. The process may be gone already.
pub fn signal(pid: u32, signal: Signal) {
    let _ = kill(Pid::from_raw(i32::try_from(pid).unwrap()), signal);
}

/// Returns whether this process runs as root.
pub fn is_root() -> bool {
    geteuid().is_root()
}
