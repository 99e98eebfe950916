//! The format of a log line: text or JSON, with its priority in front if systemd's journal reads it.

use std::env;
use std::fs::{File, Metadata};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;

use serde_json::{Map, Value, json};
use tracing::Level;

/// The length in bytes at which a text line, or a string in a JSON line, is truncated.
const MAX_LINE_LEN: usize = 1000;

/// The format of log lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Format {
    json: bool,
    /// True if the lines go to systemd's journal.
    journal: bool,
}

impl Format {
    #[cfg(test)]
    pub(super) const TEXT: Self = Self { json: false, journal: false };

    /// Returns the format that suits the destination of standard error.
    pub(super) fn of_stderr(json: bool) -> Self {
        let journal = stderr().is_ok_and(|(_, metadata)| is_journal(&metadata));
        Self { json, journal }
    }

    /// Returns a line as it is written: with its priority, and truncated if it is too long.
    pub(super) fn line(self, level: Level, line: &[u8]) -> Vec<u8> {
        let mut output = self.priority(level).as_bytes().to_vec();
        match (line.len() > MAX_LINE_LEN, self.json) {
            (false, _) => output.extend(line),
            (true, false) => output.extend([truncate(line).as_bytes(), b"\n"].concat()),
            (true, true) => output.extend(truncate_fields(line)),
        }
        output
    }

    /// Formats a warning about the log itself.
    pub(super) fn remark(self, text: &str) -> Vec<u8> {
        let line = if self.json {
            format!("{}\n", json!({ "level": "WARN", "message": text }))
        } else {
            format!("weft: {text}\n")
        };
        [self.priority(Level::WARN), &line].concat().into_bytes()
    }

    /// Returns a level's prefix for the journal, as in `sd-daemon(3)`. It is empty for other destinations.
    fn priority(self, level: Level) -> &'static str {
        match level {
            _ if !self.journal => "",
            Level::ERROR => "<3>",
            Level::WARN => "<4>",
            Level::INFO => "<6>",
            Level::DEBUG | Level::TRACE => "<7>",
        }
    }
}

/// Returns the prefix that makes a line on standard error an error in systemd's journal. It is empty elsewhere.
pub fn error_priority() -> &'static str {
    Format::of_stderr(false).priority(Level::ERROR)
}

/// Returns the file that standard error writes to, with its metadata.
pub fn stderr() -> io::Result<(File, Metadata)> {
    let file = File::from(io::stderr().as_fd().try_clone_to_owned()?);
    file.metadata().map(|metadata| (file, metadata))
}

/// Returns whether a file is systemd's journal stream. Children of a service inherit the variable but may write
/// elsewhere.
pub fn is_journal(file: &Metadata) -> bool {
    let number = format!("{}:{}", file.dev(), file.ino());
    env::var("JOURNAL_STREAM").is_ok_and(|journal| journal == number)
}

/// Truncates a text to [`MAX_LINE_LEN`] at a character boundary, and appends an ellipsis.
fn truncate(text: &[u8]) -> String {
    let prefix = text.get(..MAX_LINE_LEN).unwrap_or(text);
    let whole = prefix.utf8_chunks().next().map_or("", |chunk| chunk.valid());
    format!("{whole}…")
}

/// Truncates the long strings of a JSON line.
fn truncate_fields(line: &[u8]) -> Vec<u8> {
    // Anything that does not parse was not written by us and may be dropped.
    let mut fields = serde_json::from_slice::<Map<String, Value>>(line).unwrap_or_default();
    for field in fields.values_mut() {
        if let Value::String(text) = field
            && text.len() > MAX_LINE_LEN
        {
            *text = truncate(text.as_bytes());
        }
    }
    format!("{}\n", Value::Object(fields)).into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    const JSON: Format = Format { json: true, journal: false };

    #[test]
    fn a_long_line_is_truncated_and_json_stays_valid() {
        let text = "ü".repeat(MAX_LINE_LEN);
        let line = Format::TEXT.line(Level::INFO, format!("{text}\n").as_bytes());
        let line = String::from_utf8(line).unwrap();
        assert!(line.ends_with("ü…\n") && line.len() < MAX_LINE_LEN + 10, "{line}");

        let long = format!("{}\n", json!({ "level": "WARN", "message": text, "peer": "host2" }));
        let line = JSON.line(Level::WARN, long.as_bytes());
        assert!(line.len() < MAX_LINE_LEN + 100);
        let read: Value = serde_json::from_slice(&line).unwrap();
        assert_eq!((&read["level"], &read["peer"]), (&json!("WARN"), &json!("host2")));
        let remark: Value = serde_json::from_slice(&JSON.remark("so \"it\" is")).unwrap();
        assert_eq!(remark["message"], "so \"it\" is");
    }

    #[test]
    fn lines_for_the_journal_start_with_their_priority() {
        let journal = Format { json: false, journal: true };
        assert_eq!(journal.line(Level::ERROR, b"x\n"), b"<3>x\n");
        assert_eq!(journal.remark("x"), b"<4>weft: x\n");
        assert_eq!(Format::TEXT.line(Level::ERROR, b"x\n"), b"x\n");
    }
}
