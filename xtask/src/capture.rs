//! Runs a command silently: its output is returned, and shown only if the command fails.

use std::process::Command;

use crate::command_line;

/// The number of lines that an error quotes from the end of the output.
const QUOTED_LINES: usize = 8;

/// Runs a command and returns its standard output. If it fails, the error has the last lines of its output.
pub fn stdout_of(command: &mut Command) -> Result<String, String> {
    let output = command.output().map_err(|e| format!("{}: {e}", command.get_program().to_string_lossy()))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }

    let bytes = [output.stdout, output.stderr].concat();
    let text = String::from_utf8_lossy(&bytes);
    let lines: Vec<&str> = text.trim().lines().collect();
    let tail = lines[lines.len().saturating_sub(QUOTED_LINES)..].join("\n");
    Err(format!("{} ({}): {tail}", command_line(command), output.status))
}
