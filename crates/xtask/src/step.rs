//! One step of a task: a command that is announced by name and then run in the project's folder.

use std::ffi::OsStr;
use std::io::{self, BufRead, BufReader};
use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};
use std::time::Instant;

use crate::{command, words};

/// A command, and what it is called in the output.
#[must_use]
pub(crate) struct Step {
    name: String,
    command: Command,
}

/// A step that runs cargo with these arguments, which are separated by spaces.
pub(crate) fn cargo(name: &str, args: &str) -> Step {
    Step::new(name, "cargo").args(args.split_whitespace())
}

impl Step {
    pub(crate) fn new(name: &str, program: impl AsRef<OsStr>) -> Self {
        let (name, command) = (name.to_owned(), command(program));
        Self { name, command }
    }

    pub(crate) fn args(mut self, args: impl IntoIterator<Item: AsRef<OsStr>>) -> Self {
        self.command.args(args);
        self
    }

    pub(crate) fn env(mut self, name: &str, value: impl AsRef<OsStr>) -> Self {
        self.command.env(name, value);
        self
    }

    /// Has it run in another folder than the project's.
    pub(crate) fn within(mut self, folder: &Path) -> Self {
        self.command.current_dir(folder);
        self
    }

    /// Runs it beside another step, and returns what it printed instead of mixing that with the other's.
    pub(crate) fn run_aside(mut self) -> (String, Result<(), String>) {
        let mut printed = format!("== {}\n", self.name);
        let done = self.command.output().map(|output| {
            printed += &String::from_utf8_lossy(&[output.stdout, output.stderr].concat());
            output.status
        });
        (printed, self.judge(done))
    }

    /// Runs it and prints how long it took.
    pub(crate) fn run(self) -> Result<(), String> {
        let (name, started) = (self.name.clone(), Instant::now());
        let done = self.run_untimed();
        println!("== {name}: {:.0} s", started.elapsed().as_secs_f64());
        done
    }

    /// Runs it and prints nothing afterwards, so that its own summary is the last line.
    pub(crate) fn run_untimed(mut self) -> Result<(), String> {
        self.run_with(Command::status)
    }

    /// Runs it and returns its standard output.
    pub(crate) fn output(mut self) -> Result<String, String> {
        let mut printed = Vec::new();
        self.run_with(|command| {
            let output = command.stderr(Stdio::inherit()).output()?;
            printed = output.stdout;
            Ok(output.status)
        })?;
        Ok(String::from_utf8_lossy(&printed).into_owned())
    }

    /// Runs a measurement and returns the number of checks that its last line reports.
    pub(crate) fn count_checks(mut self) -> Result<u64, String> {
        let mut last = String::new();
        self.run_with(|command| {
            let mut child = command.stdout(Stdio::piped()).spawn()?;
            if let Some(output) = child.stdout.take() {
                for line in BufReader::new(output).lines() {
                    last = line?;
                    println!("{last}");
                }
            }
            child.wait()
        })?;
        let words: Vec<&str> = last.split_whitespace().collect();
        words
            .windows(2)
            .find(|pair| matches!(pair, [_, "checks,"]))
            .and_then(|pair| pair.first()?.parse().ok())
            .ok_or_else(|| format!("{} does not say what it checked", self.name))
    }

    fn run_with(&mut self, run: impl FnOnce(&mut Command) -> io::Result<ExitStatus>) -> Result<(), String> {
        println!("== {}: {}", self.name, words(&self.command));
        let done = run(&mut self.command);
        self.judge(done)
    }

    fn judge(&self, done: io::Result<ExitStatus>) -> Result<(), String> {
        match done {
            Ok(status) if status.success() => Ok(()),
            Ok(status) => Err(format!("{} failed ({status})", self.name)),
            Err(e) => Err(format!("{}: {e}", self.command.get_program().to_string_lossy())),
        }
    }
}
