//! The client and output that commands share, and their errors.

use std::io::{self, IsTerminal};

use anyhow::ensure;
use serde::Serialize;
use serde_json::Value;
use thiserror::Error;
use weft_api::manifest::ApplyManifests;
use weft_api::roster::Change;
use weft_api::{CallError, Client};

use crate::exit;
use crate::output::{Output, with_causes};
use crate::table::Table;

/// The requested item does not exist.
#[derive(Debug, Error)]
#[error("{0}")]
pub struct NotFoundError(pub String);

/// The command has printed the problems that it found; only the exit code is left to say so.
#[derive(Debug, Error)]
#[error("problems were found")]
struct Reported;

/// Turns the result of a check into the command's result. A failure sets the exit code and prints no further message.
pub fn fail_silently_unless(is_well: bool) -> CommandResult {
    if is_well { Ok(()) } else { Err(Reported.into()) }
}

/// The result of a command, which prints its own output.
pub type CommandResult = anyhow::Result<()>;

/// Returns whether standard input and standard error are terminals, so that a user can answer a question.
pub fn is_interactive() -> bool {
    io::stdin().is_terminal() && io::stderr().is_terminal()
}

/// Returns the failed API call among the causes of an error, if there is one.
pub fn find_call_error(error: &anyhow::Error) -> Option<&CallError> {
    error.chain().find_map(|cause| cause.downcast_ref())
}

/// The router client and the output of a command.
pub struct Caller {
    /// The client of the router's API.
    pub client: Client,
    /// Where the command prints.
    pub output: Output,
}

impl Caller {
    /// Prints a command's error, if it has one, and returns its exit code.
    pub fn finish(&mut self, done: CommandResult) -> u8 {
        let Err(error) = done else {
            return exit::OK;
        };
        if error.is::<Reported>() {
            return exit::ERROR;
        }
        let call_error = find_call_error(&error);
        self.output.error(&with_causes(&error), call_error.and_then(CallError::hint));
        if error.is::<NotFoundError>() || call_error.is_some_and(CallError::is_not_found) {
            exit::NOT_FOUND
        } else {
            exit::ERROR
        }
    }

    /// Prints notes alongside the result.
    pub fn print_notes(&mut self, notes: &[String]) {
        for note in notes {
            self.output.note(note);
        }
    }

    /// On a terminal, asks whether to go on, and fails unless the answer is yes.
    pub fn confirm(&mut self) -> CommandResult {
        if !is_interactive() {
            return Ok(());
        }
        self.output.note("go on? [y/N]");
        let mut answer = String::new();
        io::stdin().read_line(&mut answer)?;
        ensure!(matches!(answer.trim().to_lowercase().as_str(), "y" | "yes"), "nothing was changed");
        Ok(())
    }

    /// Prints what a change would end. Returns whether that is anything.
    pub async fn note_consequences(&mut self, change: &Change) -> bool {
        // The command reports a bad request itself, and a restart must work with a router that hangs.
        let consequences = self.client.consequences(change).await.unwrap_or_default();
        self.print_notes(&consequences);
        !consequences.is_empty()
    }

    /// Prints what a change would end. If that is anything, asks on a terminal whether to go on.
    pub async fn announce(&mut self, change: &Change) -> CommandResult {
        if self.note_consequences(change).await { self.confirm() } else { Ok(()) }
    }

    /// Announces the removal of objects of one kind.
    pub async fn announce_removal(&mut self, kind: &str, names: &[String]) -> CommandResult {
        self.announce(&Change::Remove { kind: kind.to_owned(), names: names.to_vec() }).await
    }

    /// Prints what applying these manifests would end, open or close. Unless it `is_dry_run`, asks on a terminal
    /// whether to go on if that ends anything.
    pub async fn announce_manifests(&mut self, manifests: Vec<Value>, is_dry_run: bool) -> CommandResult {
        let mut request = ApplyManifests::default();
        request.manifests = manifests;
        request.dry_run = true;
        // The command reports a refusal itself.
        let Ok(plan) = self.client.apply_manifests(&request).await else {
            return Ok(());
        };
        for notes in [&plan.losses, &plan.openings, &plan.closings] {
            self.print_notes(notes);
        }
        if is_dry_run || plan.losses.is_empty() { Ok(()) } else { self.confirm() }
    }

    /// Prints a value: as JSON with `--json`, and otherwise as `text` formats it.
    pub fn show<T: Serialize>(&mut self, value: &T, text: impl FnOnce(&T) -> String) -> CommandResult {
        Ok(self.output.show(value, |value, _| text(value))?)
    }

    /// Prints a list: as JSON with `--json`, and otherwise as a table, which has headings on a terminal.
    pub fn list<T: Serialize>(&mut self, value: &T, table: &Table) -> CommandResult {
        let with_headings = self.output.is_terminal();
        self.show(value, |_| table.text(with_headings))
    }
}
