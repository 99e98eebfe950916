//! Runs the user's editor and asks for confirmation.

use std::fs::{self, Permissions};
use std::io::{self, BufRead, Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use anyhow::{Context, bail};
use weft_linux::system::files;

/// The variables that name the editor; the first that is set wins.
const VARIABLES: [&str; 2] = ["VISUAL", "EDITOR"];
/// The fallback if none is set.
const ANY: &str = "for each in editor vi nano; do command -v $each >/dev/null && exec $each \"$1\"; done; exit 127";
/// A shell's exit code for a command that was not found.
const NOT_FOUND: i32 = 127;

/// Returns the text as edited. Other users cannot read it meanwhile, and the editor's leftover files are removed.
///
/// # Errors
/// There is no editor, it ended with an error, or the text cannot be handed over.
pub(super) fn edit(text: &str) -> anyhow::Result<String> {
    let mut folder = tempfile::Builder::new();
    let folder = folder.permissions(Permissions::from_mode(0o700)).tempdir();
    let folder = folder.context("cannot make a folder for the editor: TMPDIR says where")?;
    let file = folder.path().join("state.json");
    fs::write(&file, text).with_context(|| format!("cannot write {}", file.display()))?;
    let mut chosen = VARIABLES.iter().filter_map(|name| std::env::var(name).ok());
    let chosen = chosen.find(|editor| !editor.trim().is_empty());
    // It may be a command with options.
    let script = chosen.map_or_else(|| ANY.to_owned(), |editor| format!("{editor} \"$1\""));
    let status = Command::new("sh").args(["-c", &script, "weft"]).arg(&file).status();
    match status.context("cannot start a shell")?.code() {
        Some(0) => {}
        Some(NOT_FOUND) => {
            bail!("there is no editor: name one, as in `EDITOR=nano weft debug state edit`")
        }
        _ => bail!("the editor ended with an error, so the state stays as it was"),
    }
    let bytes = files::read(&file, files::MAX_RECORDS).with_context(|| format!("cannot read {}", file.display()))?;
    Ok(weft_api::values::decoded(&bytes))
}

/// Asks a yes-or-no question. An empty answer means `usual`; if the input has ended, the answer is no.
pub(super) fn agrees(question: &str, usual: bool) -> bool {
    let choice = if usual { "[Y/n]" } else { "[y/N]" };
    let mut answer = String::new();
    // Whoever does not see the question will not answer it.
    let _ = write!(io::stderr(), "{question} {choice} ");
    let read = io::stdin().lock().take(files::MAX_SETTINGS).read_line(&mut answer);
    match answer.trim().to_lowercase().as_str() {
        "" => usual && read.is_ok_and(|length| length > 0),
        answer => ["y", "yes"].contains(&answer),
    }
}
