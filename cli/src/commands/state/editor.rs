//! Runs the user's editor and asks for confirmation.

use std::fs::{self, Permissions};
use std::io::{self, BufRead, Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use anyhow::{Context, bail};
use weft_linux::system::files;

/// The variables that name the editor; the first that is set wins.
const EDITOR_VARIABLES: [&str; 2] = ["VISUAL", "EDITOR"];
/// The shell script that finds an editor if no variable names one.
const FALLBACK_SCRIPT: &str =
    "for each in editor vi nano; do command -v $each >/dev/null && exec $each \"$1\"; done; exit 127";
/// A shell's exit code for a command that was not found.
const NOT_FOUND: i32 = 127;

/// Opens a text in the user's editor, and returns the result. Other users cannot read the temporary file, and the
/// editor's leftover files are removed.
///
/// # Errors
/// If there is no editor, the editor fails, or the temporary file cannot be written or read.
pub(super) fn edit(text: &str) -> anyhow::Result<String> {
    let folder = tempfile::Builder::new()
        .permissions(Permissions::from_mode(0o700))
        .tempdir()
        .context("cannot create a temporary directory for the editor: set TMPDIR to a writable directory")?;
    let file = folder.path().join("state.json");
    fs::write(&file, text).with_context(|| format!("cannot write {}", file.display()))?;

    let chosen =
        EDITOR_VARIABLES.iter().filter_map(|name| std::env::var(name).ok()).find(|editor| !editor.trim().is_empty());
    // The editor may be a command with options.
    let script = chosen.map_or_else(|| FALLBACK_SCRIPT.to_owned(), |editor| format!("{editor} \"$1\""));
    let status = Command::new("sh").args(["-c", &script, "weft"]).arg(&file).status();
    match status.context("cannot start a shell")?.code() {
        Some(0) => {}
        Some(NOT_FOUND) => {
            bail!("there is no editor: name one, as in `EDITOR=nano weft debug state edit`")
        }
        _ => bail!("the editor ended with an error, so the state stays as it was"),
    }
    files::read_text(&file, files::MAX_RECORDS_FILE_SIZE).with_context(|| format!("cannot read {}", file.display()))
}

/// Asks a yes-or-no question. An empty answer means `default`; if the input has ended, the answer is no.
pub(super) fn confirm(question: &str, default: bool) -> bool {
    let choice = if default { "[Y/n]" } else { "[y/N]" };
    let mut answer = String::new();
    // If the question cannot be shown, there is nowhere to report that.
    let _ = write!(io::stderr(), "{question} {choice} ");
    let read = io::stdin().lock().take(files::MAX_SETTINGS_FILE_SIZE).read_line(&mut answer);
    match answer.trim().to_lowercase().as_str() {
        "" => default && read.is_ok_and(|length| length > 0),
        answer => ["y", "yes"].contains(&answer),
    }
}
