//! The client and output that commands share, and their errors.

use std::io::{self, IsTerminal};

use anyhow::ensure;
use serde::Serialize;
use thiserror::Error;
use weft_api::{CallError, Client};

use crate::table::Table;
use crate::{Output, exit, with_causes};

/// The requested item does not exist.
#[derive(Debug, Error)]
#[error("{0}")]
pub(crate) struct Missing(pub(crate) String);

/// The command has printed the problems that it found; only the exit code is left to say so.
#[derive(Debug, Error)]
#[error("problems were found")]
struct Reported;

/// Fails without a further message unless all is well.
pub(crate) fn verdict(is_well: bool) -> Done {
    if is_well { Ok(()) } else { Err(Reported.into()) }
}

pub(crate) type Done = anyhow::Result<()>;

/// Whether somebody is there to answer a question.
pub(crate) fn is_interactive() -> bool {
    io::stdin().is_terminal() && io::stderr().is_terminal()
}

/// The router's refusal among the causes of an error, if there is one.
pub(crate) fn call(error: &anyhow::Error) -> Option<&CallError> {
    error.chain().find_map(|cause| cause.downcast_ref())
}

/// The router client and the output of a command.
pub(crate) struct Caller {
    pub(crate) client: Client,
    pub(crate) output: Output,
}

impl Caller {
    /// Prints a command's error, if it has one, and returns its exit code.
    pub(crate) fn finish(&mut self, done: Done) -> u8 {
        let Err(error) = done else {
            return exit::OK;
        };
        if error.is::<Reported>() {
            return exit::ERROR;
        }
        let refusal = call(&error);
        self.output.error(&with_causes(&error), refusal.and_then(CallError::hint));
        if error.is::<Missing>() || refusal.is_some_and(CallError::is_not_found) {
            exit::NOT_FOUND
        } else {
            exit::ERROR
        }
    }

    /// Prints notes alongside the result.
    pub(crate) fn explain(&mut self, notes: &[String]) {
        notes.iter().for_each(|note| self.output.note(note));
    }

    /// On a terminal, asks whether to go on, and fails unless the answer is yes.
    pub(crate) fn confirm(&mut self) -> Done {
        if !is_interactive() {
            return Ok(());
        }
        self.output.note("go on? [y/N]");
        let mut answer = String::new();
        io::stdin().read_line(&mut answer)?;
        ensure!(matches!(answer.trim().to_lowercase().as_str(), "y" | "yes"), "nothing was changed");
        Ok(())
    }

    pub(crate) fn show<T: Serialize>(&mut self, value: &T, text: impl FnOnce(&T) -> String) -> Done {
        Ok(self.output.show(value, |value, _| text(value))?)
    }

    /// Prints a list: as JSON if that is wanted, else as a table, which has headings on a terminal.
    pub(crate) fn list<T: Serialize>(&mut self, value: &T, table: &Table) -> Done {
        let with_headings = self.output.is_terminal();
        self.show(value, |_| table.text(with_headings))
    }
}
