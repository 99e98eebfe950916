//! One step of a task: a command that is announced by name and then run in the project's folder.

use std::ffi::OsStr;
use std::io::{self, BufRead, BufReader};
use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};
use std::time::Instant;

use crate::{command, command_line};

/// A command, with the name under which it appears in the output.
#[must_use]
pub struct Step {
    name: String,
    command: Command,
}

/// Creates a step that runs cargo with these arguments, which are separated by spaces.
pub fn cargo(name: &str, args: &str) -> Step {
    Step::new(name, "cargo").args(args.split_whitespace())
}

impl Step {
    pub fn new(name: &str, program: impl AsRef<OsStr>) -> Self {
        Self { name: name.to_owned(), command: command(program) }
    }

    pub fn args(mut self, args: impl IntoIterator<Item: AsRef<OsStr>>) -> Self {
        self.command.args(args);
        self
    }

    pub fn env(mut self, name: &str, value: impl AsRef<OsStr>) -> Self {
        self.command.env(name, value);
        self
    }

    /// Sets the step's working directory, which is the project's top folder by default.
    pub fn current_dir(mut self, folder: &Path) -> Self {
        self.command.current_dir(folder);
        self
    }

    /// Runs the step and prints how long it took.
    pub fn run(self) -> Result<(), String> {
        let name = self.name.clone();
        let started = Instant::now();
        let status = self.run_untimed();
        println!("== {name}: {:.0} s", started.elapsed().as_secs_f64());
        status
    }

    /// Runs the step and prints nothing afterwards, so that the command's own summary is the last line.
    pub fn run_untimed(mut self) -> Result<(), String> {
        self.run_with(Command::status)
    }

    /// Runs the step and returns its standard output.
    pub fn output(mut self) -> Result<String, String> {
        let mut stdout = Vec::new();
        self.run_with(|command| {
            let output = command.stderr(Stdio::inherit()).output()?;
            stdout = output.stdout;
            Ok(output.status)
        })?;
        Ok(String::from_utf8_lossy(&stdout).into_owned())
    }

    /// Runs a measurement and returns the number of checks that its last line reports.
    pub fn count_checks(mut self) -> Result<u64, String> {
        let mut last_line = String::new();
        self.run_with(|command| {
            let mut child = command.stdout(Stdio::piped()).spawn()?;
            if let Some(output) = child.stdout.take() {
                for line in BufReader::new(output).lines() {
                    last_line = line?;
                    println!("{last_line}");
                }
            }
            child.wait()
        })?;
        let words: Vec<&str> = last_line.split_whitespace().collect();
        words
            .windows(2)
            .find(|pair| matches!(pair, [_, "checks,"]))
            .and_then(|pair| pair.first()?.parse().ok())
            .ok_or_else(|| format!("{} did not report its number of checks", self.name))
    }

    fn run_with(&mut self, run: impl FnOnce(&mut Command) -> io::Result<ExitStatus>) -> Result<(), String> {
        println!("== {}: {}", self.name, command_line(&self.command));
        let status = run(&mut self.command);
        self.check_status(status)
    }

    fn check_status(&self, status: io::Result<ExitStatus>) -> Result<(), String> {
        match status {
            Ok(status) if status.success() => Ok(()),
            Ok(status) => Err(format!("{} failed ({status})", self.name)),
            Err(e) => Err(format!("{}: {e}", self.command.get_program().to_string_lossy())),
        }
    }
}
