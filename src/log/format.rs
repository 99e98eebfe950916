//! What a line of the log looks like: text or JSON, with its priority in front where systemd's journal reads it.

use std::env;
use std::fs::{File, Metadata};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;

use serde_json::{Map, Value, json};
use tracing::Level;

/// Bytes of a text line, and of a text in a JSON line, that are kept.
const MAX_LINE: usize = 1000;

/// How lines are written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Format {
    json: bool,
    /// Whether systemd's journal takes them.
    journal: bool,
}

impl Format {
    #[cfg(test)]
    pub(super) const TEXT: Self = Self { json: false, journal: false };

    /// The format that suits the destination of standard error.
    pub(super) fn of_stderr(json: bool) -> Self {
        let journal = stderr().is_ok_and(|(_, metadata)| is_journal(&metadata));
        Self { json, journal }
    }

    /// A line as it is written, cut if it is too long.
    pub(super) fn line(self, level: Level, line: &[u8]) -> Vec<u8> {
        let mut kept = self.priority(level).as_bytes().to_vec();
        match (line.len() > MAX_LINE, self.json) {
            (false, _) => kept.extend(line),
            (true, false) => kept.extend([cut(line).as_bytes(), b"\n"].concat()),
            (true, true) => kept.extend(cut_fields(line)),
        }
        kept
    }

    /// A line about the log itself.
    pub(super) fn remark(self, text: &str) -> Vec<u8> {
        let line = match self.json {
            true => format!("{}\n", json!({ "level": "WARN", "message": text })),
            false => format!("weft: {text}\n"),
        };
        [self.priority(Level::WARN), &line].concat().into_bytes()
    }

    /// As `sd-daemon(3)` has it.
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

/// The file that standard error leads to.
pub(crate) fn stderr() -> io::Result<(File, Metadata)> {
    let file = File::from(io::stderr().as_fd().try_clone_to_owned()?);
    file.metadata().map(|metadata| (file, metadata))
}

/// Whether a file is systemd's journal stream. Children of a service inherit the variable but may write elsewhere.
pub(crate) fn is_journal(file: &Metadata) -> bool {
    let number = format!("{}:{}", file.dev(), file.ino());
    env::var("JOURNAL_STREAM").is_ok_and(|journal| journal == number)
}

/// The first characters of a text.
fn cut(text: &[u8]) -> String {
    let begin = text.get(..MAX_LINE).unwrap_or(text);
    let whole = begin.utf8_chunks().next().map_or("", |chunk| chunk.valid());
    format!("{whole}…")
}

/// A JSON line whose long texts are cut.
fn cut_fields(line: &[u8]) -> Vec<u8> {
    // Anything that does not parse was not written by us and may be dropped.
    let fields = serde_json::from_slice::<Map<String, Value>>(line);
    let mut fields = fields.unwrap_or_default();
    for field in fields.values_mut() {
        if let Value::String(text) = field {
            if text.len() > MAX_LINE {
                *text = cut(text.as_bytes());
            }
        }
    }
    format!("{}\n", Value::Object(fields)).into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    const JSON: Format = Format { json: true, journal: false };

    #[test]
    fn a_long_line_ends_and_a_json_line_is_still_one() {
        let text = "ü".repeat(MAX_LINE);
        let line = Format::TEXT.line(Level::INFO, format!("{text}\n").as_bytes());
        let line = String::from_utf8(line).unwrap();
        assert!(line.ends_with("ü…\n") && line.len() < MAX_LINE + 10, "{line}");

        let long = format!("{}\n", json!({ "level": "WARN", "message": text, "peer": "host2" }));
        let line = JSON.line(Level::WARN, long.as_bytes());
        assert!(line.len() < MAX_LINE + 100);
        let read: Value = serde_json::from_slice(&line).unwrap();
        assert_eq!((&read["level"], &read["peer"]), (&json!("WARN"), &json!("host2")));
        let remark: Value = serde_json::from_slice(&JSON.remark("so \"it\" is")).unwrap();
        assert_eq!(remark["message"], "so \"it\" is");
    }

    #[test]
    fn the_journal_is_told_how_urgent_a_line_is() {
        let journal = Format { json: false, journal: true };
        assert_eq!(journal.line(Level::ERROR, b"x\n"), b"<3>x\n");
        assert_eq!(journal.remark("x"), b"<4>weft: x\n");
        assert_eq!(Format::TEXT.line(Level::ERROR, b"x\n"), b"x\n");
    }
}
