//! The syntax of a file of variables.
//!
//! Whatever systemd's `EnvironmentFile` reads has the same value here, as systemd.exec(5) describes it. Beyond that,
//! `export`, a comment behind quotes and the line ends of other systems are understood.

use weft_api::values::trimmed;

/// A line that is neither empty nor a comment, with the lines that continue it.
#[derive(PartialEq, Eq)]
pub(super) enum Entry {
    Assignment(Assignment),
    /// A line that is not an assignment. Its text is never printed, since it may be a password.
    Other {
        line: usize,
        text: String,
    },
}

/// An entry of the form `NAME=VALUE`.
#[derive(PartialEq, Eq)]
pub(super) struct Assignment {
    pub(super) line: usize,
    pub(super) name: String,
    /// True if nothing precedes the name. systemd skips the other assignments, such as those with `export`.
    pub(super) is_plain: bool,
    pub(super) value: Value,
}

/// The value of an assignment.
#[derive(Default, PartialEq, Eq)]
pub(super) struct Value {
    pub(super) text: String,
    /// The first reason why the text may not be what its writer meant.
    pub(super) oddity: Option<Oddity>,
    /// True if a quotation mark is still open at the end of the file.
    pub(super) is_unclosed: bool,
}

/// A piece of syntax that systemd reads differently from a shell or a person.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Oddity {
    /// A backslash outside quotes is dropped.
    Backslash,
    /// Text after a closing quotation mark is added to the value.
    AfterQuote,
    /// A `#` within a line begins no comment.
    Comment,
    /// `$NAME` and `$(command)` are not replaced.
    Substitution,
}

/// Parses a file into entries. The variable named `verbatim` keeps a comment after its quotes in its value, as it does with systemd.
pub(super) fn entries(text: &str, verbatim: &str) -> Vec<Entry> {
    let mut entries = Vec::new();
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    let mut rest = text.as_str();
    let mut line = 1;
    while !rest.is_empty() {
        let begin = rest;
        let first = take_line(&mut rest);
        if let Some((name, is_plain, length)) = name(first) {
            rest = &begin[length..];
            entries.push(Entry::Assignment(Assignment {
                line,
                name: name.to_owned(),
                is_plain,
                value: take_value(&mut rest, name == verbatim),
            }));
        } else if !is_without_effect(trimmed(first)) {
            let text = first.to_owned();
            entries.push(Entry::Other { line, text });
        }
        line += begin[..begin.len() - rest.len()].matches('\n').count();
    }
    entries
}

/// Splits a value into arguments, as systemd does for `$NAME` in a command. A `#` that begins a word begins a comment.
pub(super) fn words(text: &str) -> Vec<String> {
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut quote = None;
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        match (c, quote) {
            ('\\', _) => word.get_or_insert_default().extend(chars.next()),
            (c, Some(mark)) if c == mark => quote = None,
            ('"' | '\'', None) => {
                quote = Some(c);
                word.get_or_insert_default();
            }
            ('#', None) if word.is_none() => drop(chars.find(|c| *c == '\n')),
            (c, None) if c.is_ascii_whitespace() => words.extend(word.take()),
            (c, _) => word.get_or_insert_default().push(c),
        }
    }
    words.extend(word);
    words
}

fn take_line<'a>(rest: &mut &'a str) -> &'a str {
    let (line, after) = rest.split_once('\n').unwrap_or((rest, ""));
    *rest = after;
    line
}

/// Returns the name that a line assigns to, whether nothing precedes the name, and the length of the line up to its value.
fn name(line: &str) -> Option<(&str, bool, usize)> {
    let (key, _) = line.split_once('=')?;
    let name = exported(trimmed(key)).unwrap_or(trimmed(key));
    is_name(name).then_some((name, name == key.trim_ascii(), key.len() + 1))
}

fn exported(text: &str) -> Option<&str> {
    let rest = text.strip_prefix("export")?;
    rest.starts_with(char::is_whitespace).then(|| trimmed(rest))
}

fn is_name(text: &str) -> bool {
    text.starts_with(|c: char| !c.is_ascii_digit()) && text.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
}

/// Returns whether a line is empty, a comment, or only exports variables.
fn is_without_effect(line: &str) -> bool {
    line.is_empty()
        || line.starts_with(['#', ';'])
        || exported(line).is_some_and(|names| names.split_whitespace().all(is_name))
}

/// Reads a value and the line end behind it.
fn take_value(rest: &mut &str, keeps_comment: bool) -> Value {
    let mut value = Value::default();
    let is_literal = rest.trim_start_matches(BLANKS).starts_with('\'');
    let mut is_after_quote = false;
    loop {
        let has_blank = rest.starts_with(BLANKS);
        *rest = rest.trim_start_matches(BLANKS);
        let next = rest.chars().next().unwrap_or('\n');
        let is_comment = next == '#' && is_after_quote && has_blank;
        if next == '\n' || is_comment && !keeps_comment {
            take_line(rest);
            break;
        }
        if is_comment {
            value.record_oddity(Oddity::Comment);
        } else if is_after_quote {
            value.record_oddity(Oddity::AfterQuote);
        }
        if !matches!(next, '"' | '\'') {
            value.take_unquoted(rest);
            break;
        }
        value.take_quoted(rest, next);
        is_after_quote = true;
    }
    if !is_literal && is_substitution(&value.text) {
        value.record_oddity(Oddity::Substitution);
    }
    value
}

fn is_substitution(text: &str) -> bool {
    ["$(", "${", "`"].iter().any(|begin| text.starts_with(begin)) || text.strip_prefix('$').is_some_and(is_name)
}

impl Value {
    fn record_oddity(&mut self, oddity: Oddity) {
        self.oddity.get_or_insert(oddity);
    }

    fn take_unquoted(&mut self, rest: &mut &str) {
        let mut chars = rest.chars();
        // Blanks at the end are no part of the value.
        let mut length = self.text.len();
        while let Some(c) = chars.next().filter(|c| *c != '\n') {
            if c == '#' && self.text.ends_with(BLANKS) {
                self.record_oddity(Oddity::Comment);
            }
            if c == '\\' {
                self.record_oddity(Oddity::Backslash);
                self.text.extend(chars.next().filter(|c| *c != '\n'));
            } else {
                self.text.push(c);
            }
            if !BLANKS.contains(&c) {
                length = self.text.len();
            }
        }
        self.text.truncate(length);
        *rest = chars.as_str();
    }

    fn take_quoted(&mut self, rest: &mut &str, mark: char) {
        let mut chars = rest[mark.len_utf8()..].chars();
        loop {
            match chars.next() {
                None => {
                    self.is_unclosed = true;
                    break;
                }
                Some(c) if c == mark => break,
                Some('\\') if mark == '"' => match chars.next() {
                    Some(c @ ('"' | '\\' | '`' | '$')) => self.text.push(c),
                    Some('\n') | None => {}
                    Some(c) => self.text.extend(['\\', c]),
                },
                Some(c) => self.text.push(c),
            }
        }
        *rest = chars.as_str();
    }
}

const BLANKS: [char; 2] = [' ', '\t'];

#[cfg(test)]
mod tests {
    use super::*;

    fn assignments(bytes: &[u8]) -> Vec<(usize, String, String)> {
        entries(&weft_api::values::decoded(bytes).unwrap(), "P")
            .into_iter()
            .map(|entry| match entry {
                Entry::Assignment(found) => (found.line, found.name, found.value.text),
                Entry::Other { line, text } => (line, String::new(), text),
            })
            .collect()
    }

    #[test]
    fn values_are_those_that_systemd_reads() {
        for (written, value) in [
            ("  a b  ", "a b"),
            (r"a\b\\c\ ", r"ab\c "),
            ("a\\\nb", "ab"),
            (r#"'a\b"'"#, r#"a\b""#),
            (r#""a\b\\\"\$""#, r#"a\b\"$"#),
            ("'a\nb'", "a\nb"),
            ("'a' 'b' c'd'", "abc'd'"),
            ("a # b", "a # b"),
            ("'a' # b", "a# b"),
            ("", ""),
        ] {
            let found = assignments(format!(" P = {written}\n").as_bytes());
            assert_eq!(found, [(1, "P".to_owned(), value.to_owned())], "{written}");
        }
    }

    #[test]
    fn shell_syntax_and_other_encodings_parse_with_correct_line_numbers() {
        let plain = "# it's\nA='1\n2' # c\n\nexport B=ä\nexport A B\nno assignment";
        let expected = [(2, "A", "1\n2"), (5, "B", "ä"), (7, "", "no assignment")]
            .map(|(line, name, value)| (line, name.to_owned(), value.to_owned()));
        let windows = format!("\u{feff}{}", plain.replace('\n', "\r\n"));
        for bytes in [
            plain.as_bytes().to_vec(),
            windows.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            windows.encode_utf16().flat_map(u16::to_be_bytes).collect(),
            windows.into_bytes(),
        ] {
            assert_eq!(assignments(&bytes), expected);
        }
    }

    #[test]
    fn arguments_are_split_at_blanks_outside_quotes() {
        let text = "a  --b='c d' '' e\\ f g#h # i\nj";
        assert_eq!(words(text), ["a", "--b=c d", "", "e f", "g#h", "j"]);
    }
}
