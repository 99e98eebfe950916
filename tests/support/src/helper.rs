//! A process that performs one of the [`crate::tasks`] for a test, and the reports that it sends.

use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::time::{Duration, Instant};
use std::{env, thread};

use nix::sys::signal::Signal;

use crate::command::{DEFAULT_TIMEOUT, signal};
use crate::tasks::{REPORT_PREFIX, TASK_VARIABLE};

/// A running task. A task that does not end by itself ends with its standard input.
#[derive(Debug)]
pub struct Helper {
    child: Child,
    input: Option<ChildStdin>,
    lines: Receiver<String>,
    stderr_text: Receiver<String>,
    task: String,
}

impl Helper {
    /// Starts a task and waits until it is ready. `command` runs a test program that has the entry point of
    /// `tests/netns/helper.rs`, and `location` names its host or container in messages.
    #[track_caller]
    pub fn start(mut command: Command, location: &str, task: &str) -> Self {
        command.args(["--exact", "helper::helper", "--nocapture"]).env(TASK_VARIABLE, task);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();

        let (sender, lines) = mpsc::channel();
        let output = BufReader::new(child.stdout.take().unwrap());
        thread::spawn(move || {
            for line in output.lines().map_while(Result::ok) {
                // On a single processor, the test harness puts the name of the test before the first line.
                if let Some((_, line)) = line.split_once(REPORT_PREFIX) {
                    let _ = sender.send(line.to_owned());
                }
            }
        });

        let (sender, stderr_text) = mpsc::channel();
        let mut stderr_pipe = child.stderr.take().unwrap();
        thread::spawn(move || {
            let mut text = String::new();
            let _ = stderr_pipe.read_to_string(&mut text);
            sender.send(text)
        });

        let helper =
            Self { input: child.stdin.take(), child, lines, stderr_text, task: format!("{task} in {location}") };
        helper.expect("ready");
        helper
    }

    /// Waits for the task's next report, and returns it.
    #[track_caller]
    pub fn line(&self) -> String {
        self.lines
            .recv_timeout(DEFAULT_TIMEOUT)
            .unwrap_or_else(|_| panic!("{} reports nothing; {}", self.task, self.stderr()))
    }

    /// Returns the task's reports up to, but without, the line `last`.
    #[track_caller]
    pub fn lines_until(&self, last: &str) -> Vec<String> {
        let lines = std::iter::repeat_with(|| self.line());
        lines.take_while(|line| line != last).collect()
    }

    /// Sends an empty line to the task's standard input, which starts its next round.
    #[track_caller]
    pub fn start_round(&mut self) {
        writeln!(self.input.as_mut().unwrap()).unwrap();
    }

    #[track_caller]
    fn expect(&self, line: &str) {
        assert_eq!(self.line(), line, "{}", self.task);
    }

    /// Stops the task by closing its standard input, and returns its remaining reports.
    #[track_caller]
    pub fn end(mut self) -> Vec<String> {
        drop(self.input.take());
        self.wait()
    }

    /// Waits until the task exits, asserts that it succeeded, and returns its remaining reports.
    #[track_caller]
    pub fn wait(mut self) -> Vec<String> {
        let deadline = Instant::now() + DEFAULT_TIMEOUT * volume() as u32;
        let status = loop {
            if let Some(status) = self.child.try_wait().unwrap() {
                break status;
            }
            assert!(Instant::now() < deadline, "{} does not end", self.task);
            thread::sleep(Duration::from_millis(20));
        };
        assert!(status.success(), "{} failed: {}", self.task, self.stderr());
        self.lines.iter().collect()
    }

    fn stderr(&self) -> String {
        self.stderr_text.recv_timeout(Duration::from_secs(1)).unwrap_or_default()
    }
}

impl Drop for Helper {
    fn drop(&mut self) {
        if let Ok(None) = self.child.try_wait() {
            // SIGTERM rather than SIGKILL, so that the process inside the lab is stopped too.
            signal(self.child.id(), Signal::SIGTERM);
            let _ = self.child.wait();
        }
    }
}

/// Returns the factor by which traffic tests multiply their data: `WEFT_TEST_VOLUME=128` sends a gigabyte each way.
pub fn volume() -> usize {
    env::var("WEFT_TEST_VOLUME").map_or(1, |volume| volume.parse().unwrap())
}
