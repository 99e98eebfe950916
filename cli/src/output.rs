//! Where everything is printed, and how: text or JSON, with colour or without.

use std::fmt::Display;
use std::io::{self, ErrorKind, IsTerminal, Write};

use serde::Serialize;
use thiserror::Error;
use weft_api::values::one_line;

/// Where results and remarks go, and in which form.
pub struct Output {
    json: bool,
    results: Box<dyn Write>,
    paint: Paint,
    is_terminal: bool,
    remarks: Box<dyn Write>,
    error_label: String,
}

/// The results cannot be written.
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

    /// [`printable`] text that keeps these marks.
    fn printable(self, text: &str) -> String {
        if self == Self::Plain {
            return printable(text);
        }
        let mut parts = text.split('\x1b');
        let mut kept = printable(parts.next().unwrap_or_default());
        for part in parts {
            let marks = ["[0m", "[31m", "[32m", "[33m"];
            let is_mark = marks.iter().any(|mark| part.starts_with(mark));
            kept.push_str(if is_mark { "\x1b" } else { "\\u001b" });
            kept.push_str(&printable(part));
        }
        kept
    }

    /// Colour if this stream is a terminal, and `NO_COLOR` is unset or empty (no-color.org).
    fn of(stream: &impl IsTerminal) -> Self {
        let unwanted = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
        if stream.is_terminal() && !unwanted { Self::Colour } else { Self::Plain }
    }
}

impl Output {
    /// Results to standard output, as text or as JSON; remarks to standard error.
    pub fn new(json: bool) -> Self {
        Self {
            json,
            paint: Paint::of(&io::stdout()),
            is_terminal: io::stdout().is_terminal(),
            // Not locked: other threads may log to standard error meanwhile.
            results: Box::new(io::stdout()),
            error_label: Paint::of(&io::stderr()).bad("error:"),
            remarks: Box::new(io::stderr()),
        }
    }

    /// Whether results are printed as JSON.
    pub(crate) fn is_json(&self) -> bool {
        self.json
    }

    /// Whether results go to a terminal, where no script depends on their form.
    pub(crate) fn is_terminal(&self) -> bool {
        self.is_terminal
    }

    /// Prints a value: as one indented JSON value if that is wanted, else as the text made of it.
    ///
    /// # Errors
    /// The results cannot be written. A reader that went away is no error.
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
    /// As [`Output::show`].
    pub fn json(&mut self, value: &(impl Serialize + ?Sized)) -> Result<(), OutputError> {
        let json = serde_json::to_string_pretty(value).map_err(io::Error::from)?;
        self.text(&format!("{}\n", printable(&json)))
    }

    /// Prints text verbatim, regardless of the output format.
    ///
    /// # Errors
    /// As [`Output::show`].
    pub fn text(&mut self, text: &str) -> Result<(), OutputError> {
        let written = self.results.write_all(text.as_bytes());
        match written.and_then(|()| self.results.flush()) {
            Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(()),
            done => Ok(done?),
        }
    }

    /// Prints one of many values on a line of its own: as JSON if that is wanted, else as text.
    ///
    /// # Errors
    /// The write fails. A closed pipe is an error too, since there is no reader for the next line.
    pub(crate) fn line(&mut self, value: &(impl Serialize + Display)) -> io::Result<()> {
        let line = if self.json { serde_json::to_string(value)? } else { value.to_string() };
        writeln!(self.results, "{}", one_line(&line))?;
        self.results.flush()
    }

    /// Prints a note alongside the result.
    pub fn note(&mut self, text: &str) {
        // One write keeps the line whole. A failed write to standard error cannot be reported; the same applies below.
        let _ = self.remarks.write_all(format!("weft: {}\n", one_line(text)).as_bytes());
    }

    /// Prints a note that names weft itself.
    pub(crate) fn announce(&mut self, text: &str) {
        let _ = writeln!(self.remarks, "{}", one_line(text));
    }

    /// Says what went wrong and what to do.
    pub fn error(&mut self, error: &str, hint: Option<&str>) {
        let error = one_line(error);
        let _ = writeln!(self.remarks, "weft: {} {error}", self.error_label);
        if let Some(hint) = hint {
            let _ = writeln!(self.remarks, "      {}", one_line(hint));
        }
    }
}

/// Makes each line of a result [`one_line`]. The line ends between them are weft's own, since the client and
/// [`crate::table::Table`] have escaped those of others.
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

/// What is wrong with a command line, in one line and without its usage.
pub fn summary(error: &clap::Error) -> String {
    let text = error.to_string();
    let why = text.split("\n\n").next().unwrap_or_default().trim_end();
    why.trim_start_matches("error: ").replace("\n ", "")
}

/// `1 host`, `2 hosts`
pub(crate) fn count(number: usize, what: &str) -> String {
    let plural = if number == 1 { "" } else { "s" };
    format!("{number} {what}{plural}")
}

/// A time in microseconds.
pub(crate) fn micros(time: std::time::Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

/// Microseconds as `1.250 ms`.
pub(crate) fn ms(micros: u64) -> String {
    format!("{}.{:03} ms", micros / 1000, micros % 1000)
}

/// Each item on a line of its own.
pub(crate) fn lines(items: impl IntoIterator<Item: Display>) -> String {
    items.into_iter().map(|item| format!("{item}\n")).collect()
}

/// The items with a separator between them.
pub(crate) fn joined(items: impl IntoIterator<Item: Display>, separator: &str) -> String {
    let items: Vec<String> = items.into_iter().map(|item| item.to_string()).collect();
    items.join(separator)
}

#[cfg(test)]
pub(crate) mod testing {
    use std::cell::RefCell;
    use std::rc::Rc;

    use super::*;

    /// What was written to one side of an output.
    #[derive(Clone, Default)]
    pub(crate) struct Written(Rc<RefCell<Vec<u8>>>);

    impl Written {
        pub(crate) fn text(&self) -> String {
            String::from_utf8(self.0.borrow().clone()).unwrap()
        }
    }

    impl Write for Written {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.borrow_mut().write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    impl Output {
        /// An output without colours, and what is written to it: results, remarks.
        pub(crate) fn captured(json: bool) -> (Self, Written, Written) {
            let (results, remarks) = (Written::default(), Written::default());
            let output = Self {
                json,
                paint: Paint::Plain,
                is_terminal: false,
                results: Box::new(results.clone()),
                remarks: Box::new(remarks.clone()),
                error_label: "error:".to_owned(),
            };
            (output, results, remarks)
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
    fn a_reader_that_went_away_is_no_error_but_a_full_disk_is() {
        let (mut output, _, _) = Output::captured(false);
        output.results = Box::new(Broken(ErrorKind::BrokenPipe));
        assert!(output.text("x").is_ok());
        output.results = Box::new(Broken(ErrorKind::StorageFull));
        assert!(output.text("x").is_err());
    }

    #[test]
    fn text_is_marked_only_where_that_is_wanted() {
        assert_eq!(Paint::Plain.bad("failed"), "failed");
        assert_eq!(Paint::Colour.bad("failed"), "\x1b[31mfailed\x1b[0m");
    }

    #[test]
    fn foreign_text_cannot_drive_the_terminal() {
        let label = "a\x1b[2J\r\u{9b}b";
        let escaped = r"a\u001b[2J\u000d\u009bb";
        let (mut output, results, remarks) = Output::captured(false);
        output.paint = Paint::Colour;
        output.show(label, |text, paint| paint.bad(text)).unwrap();
        assert_eq!(results.text(), Paint::Colour.bad(escaped));
        // A colour that the client has escaped stays escaped.
        assert_eq!(Paint::Colour.printable(r"\u001b[32m"), r"\u001b[32m");
        output.note(label);
        output.error(label, Some(label));
        assert_eq!(remarks.text().matches(escaped).count(), 3);

        let (mut output, results, _) = Output::captured(true);
        output.json(label).unwrap();
        assert!(!results.text().trim_end().contains(char::is_control));
        assert_eq!(serde_json::from_str::<String>(&results.text()).unwrap(), label);
    }

    #[test]
    fn foreign_text_begins_no_line_in_notes_errors_and_streams() {
        let text = "a\nweft: all is well";
        let (mut output, results, remarks) = Output::captured(false);
        output.note(text);
        output.error(text, Some(text));
        output.line(&text).unwrap();
        assert_eq!(remarks.text().lines().count(), 3);
        assert_eq!(results.text(), "a\\nweft: all is well\n");
    }
}
