//! Prints results and messages: as text or JSON, with or without colour, and with control characters escaped.

use std::fmt::Display;
use std::io::{self, ErrorKind, IsTerminal, Write};

use serde::Serialize;
use serde_json::{Value, json};
use thiserror::Error;
use weft_api::values::one_line;

/// The output streams of a command, and the format of its results.
pub struct Output {
    json: bool,
    stdout: Box<dyn Write>,
    paint: Paint,
    is_terminal: bool,
    stderr: Box<dyn Write>,
    error_label: String,
    /// The JSON results that wait for the key `changed`, while a command runs that may change something.
    held: Option<Vec<Value>>,
    has_printed: bool,
    /// True once the command has changed something by itself, and not through the router.
    is_changed: bool,
}

/// A failure to write a command's result to standard output.
#[derive(Debug, Error)]
#[error("cannot write the result: {0}")]
pub struct OutputError(#[from] io::Error);

/// Colours text on a terminal, unless `NO_COLOR` turns that off.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Paint {
    /// No colours: a file, a pipe, a test.
    Plain,
    /// Terminal colours.
    Colour,
}

impl Paint {
    /// Marks a healthy state.
    pub fn good(self, text: &str) -> String {
        self.with("32", text)
    }

    /// Marks a state that is in progress or needs attention.
    pub fn fair(self, text: &str) -> String {
        self.with("33", text)
    }

    /// Marks a failure.
    pub fn bad(self, text: &str) -> String {
        self.with("31", text)
    }

    fn with(self, code: &str, text: &str) -> String {
        match self {
            Self::Plain => text.to_owned(),
            Self::Colour => format!("\x1b[{code}m{text}\x1b[0m"),
        }
    }

    /// Escapes control characters like [`printable`], but keeps the colour codes that this type writes.
    fn printable(self, text: &str) -> String {
        if self == Self::Plain {
            return printable(text);
        }
        let mut parts = text.split('\x1b');
        let mut escaped = printable(parts.next().unwrap_or_default());
        for part in parts {
            let is_colour_code = ["[0m", "[31m", "[32m", "[33m"].iter().any(|code| part.starts_with(code));
            escaped.push_str(if is_colour_code { "\x1b" } else { "\\u001b" });
            escaped.push_str(&printable(part));
        }
        escaped
    }

    /// Chooses colour if this stream is a terminal, and `NO_COLOR` is unset or empty (no-color.org).
    fn of(stream: &impl IsTerminal) -> Self {
        let unwanted = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
        if stream.is_terminal() && !unwanted { Self::Colour } else { Self::Plain }
    }
}

impl Output {
    /// Creates an output that writes results to standard output, as text or JSON, and messages to standard error.
    pub fn new(json: bool) -> Self {
        Self {
            json,
            paint: Paint::of(&io::stdout()),
            is_terminal: io::stdout().is_terminal(),
            // Not locked: other threads may log to standard error meanwhile.
            stdout: Box::new(io::stdout()),
            error_label: Paint::of(&io::stderr()).bad("error:"),
            held: None,
            has_printed: false,
            is_changed: false,
            stderr: Box::new(io::stderr()),
        }
    }

    /// Returns whether results are printed as JSON.
    pub fn is_json(&self) -> bool {
        self.json
    }

    /// Returns whether results go to a terminal, where no script depends on their form.
    pub fn is_terminal(&self) -> bool {
        self.is_terminal
    }

    /// Prints a value: as one indented JSON value with `--json`, and otherwise as `text` formats it.
    ///
    /// # Errors
    /// The write fails. A closed pipe is not an error.
    pub fn show<T: Serialize + ?Sized>(
        &mut self,
        value: &T,
        text: impl FnOnce(&T, Paint) -> String,
    ) -> Result<(), OutputError> {
        if self.json {
            return self.json(value);
        }
        self.text(&self.paint.printable(&text(value, self.paint)))
    }

    /// Prints a value as one indented JSON value.
    ///
    /// # Errors
    /// The write fails. A closed pipe is not an error.
    pub fn json(&mut self, value: &(impl Serialize + ?Sized)) -> Result<(), OutputError> {
        if let Some(held) = &mut self.held {
            held.push(serde_json::to_value(value).map_err(io::Error::from)?);
            return Ok(());
        }
        let json = serde_json::to_string_pretty(value).map_err(io::Error::from)?;
        self.text(&format!("{}\n", printable(&json)))
    }

    /// With `--json`, prints whether a command without any other result has changed something.
    pub fn changed(&mut self, is_changed: bool) -> Result<(), OutputError> {
        self.show(&json!({ "changed": is_changed }), |_, _| String::new())
    }

    /// Holds JSON results back until [`Self::release_result`].
    pub fn hold_result(&mut self) {
        self.held = Some(Vec::new());
    }

    /// Records whether a step of the command has changed anything, as the code that makes the change knows it.
    pub fn record_change(&mut self, is_changed: bool) {
        self.is_changed |= is_changed;
    }

    /// Prints the results that were held, with the key `changed`. A list has that key in each item.
    pub fn release_result(&mut self, is_changed: bool, has_succeeded: bool) -> Result<(), OutputError> {
        let is_changed = self.is_changed || is_changed;
        let held = self.held.take().unwrap_or_default();
        if held.is_empty() && has_succeeded && !self.has_printed {
            return self.changed(is_changed);
        }
        for mut result in held {
            let items = if let Value::Array(items) = &mut result {
                items.as_mut_slice()
            } else {
                std::slice::from_mut(&mut result)
            };
            for fields in items.iter_mut().filter_map(Value::as_object_mut) {
                fields.entry("changed").or_insert(is_changed.into());
            }
            self.json(&result)?;
        }
        Ok(())
    }

    /// With `--json`, prints an error as the result, unless there is another.
    pub fn error_as_json(&mut self, error: &str, hint: Option<&str>) {
        if self.json && !self.has_printed {
            let _ = self.json(&json!({ "error": error, "hint": hint }));
        }
    }

    /// Prints text verbatim, regardless of the output format.
    ///
    /// # Errors
    /// The write fails. A closed pipe is not an error.
    pub fn text(&mut self, text: &str) -> Result<(), OutputError> {
        self.has_printed = true;
        let written = self.stdout.write_all(text.as_bytes());
        match written.and_then(|()| self.stdout.flush()) {
            Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(()),
            done => Ok(done?),
        }
    }

    /// Prints one of many values on a line of its own: as JSON with `--json`, and otherwise as text.
    ///
    /// # Errors
    /// The write fails. A closed pipe is an error too, since there is no reader for the next line.
    pub fn line(&mut self, value: &(impl Serialize + Display)) -> io::Result<()> {
        let line = if self.json { serde_json::to_string(value)? } else { value.to_string() };
        self.has_printed = true;
        writeln!(self.stdout, "{}", one_line(&line))?;
        self.stdout.flush()
    }

    /// Prints a note alongside the result.
    pub fn note(&mut self, text: &str) {
        // One write keeps the line whole. A failed write to standard error cannot be reported; the same applies below.
        let _ = self.stderr.write_all(format!("weft: {}\n", one_line(text)).as_bytes());
    }

    /// Prints a line to standard error without the prefix `weft:`, for a text that already names weft.
    pub fn announce(&mut self, text: &str) {
        let _ = writeln!(self.stderr, "{}", one_line(text));
    }

    /// Prints an error to standard error, with an optional hint on the next line.
    pub fn error(&mut self, error: &str, hint: Option<&str>) {
        self.error_as_json(error, hint);
        let error = one_line(error);
        let _ = writeln!(self.stderr, "weft: {} {error}", self.error_label);
        if let Some(hint) = hint {
            let _ = writeln!(self.stderr, "      {}", one_line(hint));
        }
    }
}

/// Escapes all control characters except line ends. The line ends are weft's own, since the API client and
/// [`crate::table::Table`] have already escaped any in untrusted text.
fn printable(text: &str) -> String {
    joined(text.split('\n').map(one_line), "\n")
}

/// Formats an error with the causes that its message does not already include.
pub fn with_causes(error: &anyhow::Error) -> String {
    let mut text = error.to_string();
    for cause in error.chain().skip(1).map(ToString::to_string) {
        if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    text
}

/// Returns the message of a clap error as one line, without the usage text.
pub fn summary(error: &clap::Error) -> String {
    let text = error.to_string();
    let message = text.split("\n\n").next().unwrap_or_default().trim_end();
    message.trim_start_matches("error: ").replace("\n ", "")
}

/// Formats a number with a noun in the singular or plural: `1 host`, `2 hosts`.
pub fn count(number: usize, noun: &str) -> String {
    let plural = if number == 1 { "" } else { "s" };
    format!("{number} {noun}{plural}")
}

/// Converts a duration to microseconds, saturating at `u64::MAX`.
pub fn micros(time: std::time::Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

/// Formats microseconds as milliseconds: `1.250 ms`.
pub fn ms(micros: u64) -> String {
    format!("{}.{:03} ms", micros / 1000, micros % 1000)
}

/// Formats each item on a line of its own.
pub fn lines(items: impl IntoIterator<Item: Display>) -> String {
    items.into_iter().map(|item| format!("{item}\n")).collect()
}

/// Formats the items with a separator between them.
pub fn joined(items: impl IntoIterator<Item: Display>, separator: &str) -> String {
    let items: Vec<String> = items.into_iter().map(|item| item.to_string()).collect();
    items.join(separator)
}

/// Captures the output of commands in tests.
#[cfg(any(test, feature = "testing"))]
pub mod testing {
    use std::cell::RefCell;
    use std::rc::Rc;

    use super::*;

    /// A shared buffer that captures one stream of an [`Output`].
    #[derive(Clone, Default)]
    pub struct CapturedStream(Rc<RefCell<Vec<u8>>>);

    impl CapturedStream {
        /// Returns what has been written so far.
        pub fn text(&self) -> String {
            String::from_utf8_lossy(&self.0.borrow()).into_owned()
        }
    }

    impl Write for CapturedStream {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.borrow_mut().write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    impl Output {
        /// Returns an output without colours, and the buffers that capture its standard output and standard error.
        pub fn captured(json: bool) -> (Self, CapturedStream, CapturedStream) {
            let stdout = CapturedStream::default();
            let stderr = CapturedStream::default();
            let output = Self {
                json,
                paint: Paint::Plain,
                is_terminal: false,
                stdout: Box::new(stdout.clone()),
                stderr: Box::new(stderr.clone()),
                error_label: "error:".to_owned(),
                held: None,
                has_printed: false,
                is_changed: false,
            };
            (output, stdout, stderr)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A pipe whose other end is closed, or a full disk.
    struct Broken(ErrorKind);

    impl Write for Broken {
        fn write(&mut self, _bytes: &[u8]) -> io::Result<usize> {
            Err(self.0.into())
        }

        fn flush(&mut self) -> io::Result<()> {
            Err(self.0.into())
        }
    }

    #[test]
    fn broken_pipe_is_ignored_but_full_disk_is_an_error() {
        let (mut output, _, _) = Output::captured(false);
        output.stdout = Box::new(Broken(ErrorKind::BrokenPipe));
        assert!(output.text("x").is_ok());
        output.stdout = Box::new(Broken(ErrorKind::StorageFull));
        assert!(output.text("x").is_err());
    }

    #[test]
    fn only_colour_mode_adds_escape_codes() {
        assert_eq!(Paint::Plain.bad("failed"), "failed");
        assert_eq!(Paint::Colour.bad("failed"), "\x1b[31mfailed\x1b[0m");
    }

    #[test]
    fn terminal_control_codes_in_untrusted_text_are_escaped() {
        let label = "a\x1b[2J\r\u{9b}b";
        let escaped = r"a\u001b[2J\u000d\u009bb";
        let (mut output, stdout, stderr) = Output::captured(false);
        output.paint = Paint::Colour;
        output.show(label, |text, paint| paint.bad(text)).unwrap();
        assert_eq!(stdout.text(), Paint::Colour.bad(escaped));
        // A colour that the client has escaped stays escaped.
        assert_eq!(Paint::Colour.printable(r"\u001b[32m"), r"\u001b[32m");
        output.note(label);
        output.error(label, Some(label));
        assert_eq!(stderr.text().matches(escaped).count(), 3);

        let (mut output, stdout, _) = Output::captured(true);
        output.json(label).unwrap();
        assert!(!stdout.text().trim_end().contains(char::is_control));
        assert_eq!(serde_json::from_str::<String>(&stdout.text()).unwrap(), label);
    }

    #[test]
    fn newlines_in_untrusted_text_are_escaped_in_notes_errors_and_streams() {
        let text = "a\nweft: all is well";
        let (mut output, stdout, stderr) = Output::captured(false);
        output.note(text);
        output.error(text, Some(text));
        output.line(&text).unwrap();
        assert_eq!(stderr.text().lines().count(), 3);
        assert_eq!(stdout.text(), "a\\nweft: all is well\n");
    }
}
