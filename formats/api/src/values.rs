//! Normalizes values as users and their editors write them.
//!
//! A value may come from a file saved on Windows, from a variable that holds such a file, or from a list with unusual
//! separators. Every setting is read through these functions, so that all behave alike.

use std::borrow::Cow;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use encoding_rs::UTF_8;

/// Decodes a file as UTF-8, or as UTF-16 if its byte order mark says so.
///
/// # Errors
/// The bytes are in another encoding. UTF-16 without its mark is often valid UTF-8, so a zero byte is refused too.
pub fn decoded(bytes: &[u8]) -> io::Result<String> {
    let (text, encoding, is_malformed) = UTF_8.decode(bytes);
    let (mark, cause) = if is_malformed {
        (char::REPLACEMENT_CHARACTER, format!("is not {}", encoding.name()))
    } else {
        ('\0', "has a zero byte".to_owned())
    };
    match text.lines().position(|line| line.contains(mark)) {
        None => Ok(text.into_owned()),
        Some(index) => {
            Err(io::Error::new(ErrorKind::InvalidData, format!("line {} {cause}: save the file as UTF-8", index + 1)))
        }
    }
}

/// Decodes a file in which only ASCII has a meaning, such as a `resolv.conf`. What does not decode is replaced.
pub fn decoded_lossy(bytes: &[u8]) -> Cow<'_, str> {
    UTF_8.decode(bytes).0
}

/// Strips stray surrounding characters: blanks, line ends, a byte order mark.
pub fn trimmed(text: &str) -> &str {
    text.trim_matches(is_padding)
}

/// Strips what [`trimmed`] strips, and also surrounding quotes, which `docker run --env-file` keeps.
pub fn unquoted(text: &str) -> &str {
    let text = trimmed(text);
    for quote in ['"', '\''] {
        if let Some(inner) = text.strip_circumfix(quote, quote)
            && !inner.contains(quote)
        {
            return trimmed(inner);
        }
    }
    text
}

/// Strips a trailing comment, as in `6783 # as usual`: environment files keep what a shell would drop. A number is not
/// a comment, as in `web #1`.
pub fn without_remark(text: &str) -> &str {
    let mut open_quote = None;
    let mut previous = ' ';
    for (at, c) in text.char_indices() {
        let following = text.get(at + c.len_utf8()..).unwrap_or_default();
        match open_quote {
            Some(mark) if c == mark => open_quote = None,
            None if matches!(c, '"' | '\'') && !previous.is_alphanumeric() => open_quote = Some(c),
            None if c == '#' && previous.is_whitespace() && !following.starts_with(|c: char| c.is_ascii_digit()) => {
                return text.get(..at).unwrap_or_default();
            }
            Some(_) | None => {}
        }
        previous = c;
    }
    text
}

/// Splits a list whose values are separated by blanks, commas, semicolons or line ends. The list may be in brackets.
pub fn listed(text: &str) -> impl Iterator<Item = &str> {
    strip_list_brackets(unquoted(text))
        .split(|c: char| is_padding(c) || matches!(c, ',' | ';'))
        .map(unquoted)
        .filter(|word| !word.is_empty())
}

/// Strips the brackets of a JSON or YAML list, but not those of an IPv6 address.
fn strip_list_brackets(text: &str) -> &str {
    let Some(inner) = text.strip_circumfix('[', ']') else {
        return text;
    };
    let is_address = inner.contains(':') && !inner.contains([',', ';', '/', '"', '\'', ' ']);
    // In `[a],[b]`, the first and the last bracket are not a pair.
    if is_address || has_unmatched_closing_bracket(inner) { text } else { inner }
}

fn has_unmatched_closing_bracket(text: &str) -> bool {
    let mut depth = 0_usize;
    for c in text.chars() {
        match c {
            '[' => depth += 1,
            ']' if depth == 0 => return true,
            ']' => depth -= 1,
            _ => {}
        }
    }
    false
}

/// Returns the path of a socket, which may be written as in DOCKER_HOST: `unix:///run/weft/weft.sock`.
pub fn socket(path: PathBuf) -> PathBuf {
    match path.strip_prefix("unix:") {
        Ok(below_root) => Path::new("/").join(below_root),
        Err(_) => path,
    }
}

/// Extracts a secret: the first line that is not blank.
pub fn secret(text: &str) -> &str {
    let mut lines = text.split(['\r', '\n']).map(trimmed);
    lines.find(|line| !line.is_empty()).unwrap_or_default()
}

/// Escapes, as JSON does, every character that could start a new line or control a terminal. Text from a user, a file
/// or another host is printed through this, so that it cannot be mistaken for weft's own output.
pub fn one_line(text: &str) -> String {
    let mut line = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            '\n' => line.push_str("\\n"),
            '\t' => line.push_str("\\t"),
            c if is_unprintable(c) => line.push_str(&format!("\\u{:04x}", u32::from(c))),
            c => line.push(c),
        }
    }
    line
}

/// Returns whether `c` is a control character, a line or paragraph separator, or a change of the writing direction.
fn is_unprintable(c: char) -> bool {
    c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Returns whether `c` is invisible padding that may surround a value.
fn is_padding(c: char) -> bool {
    c.is_whitespace() || c.is_control() || c == BYTE_ORDER_MARK || c == ZERO_WIDTH_SPACE
}

const BYTE_ORDER_MARK: char = '\u{feff}';
/// An invisible character that values copied from a web page often contain.
const ZERO_WIDTH_SPACE: char = '\u{200b}';

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn utf16(text: &str, unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(unit).collect()
    }

    #[test]
    fn every_supported_encoding_decodes_to_the_same_text() {
        let text = "Käse-7€\r\n";
        for saved in [
            text.as_bytes().to_vec(),
            format!("\u{feff}{text}").into_bytes(),
            utf16(&format!("\u{feff}{text}"), u16::to_le_bytes),
            utf16(&format!("\u{feff}{text}"), u16::to_be_bytes),
        ] {
            assert_eq!(decoded(&saved).unwrap(), text, "{saved:?}");
        }
    }

    #[test]
    fn other_encodings_are_refused_with_the_line_and_the_remedy() {
        let utf32 = "\u{feff}a".chars().flat_map(|c| u32::from(c).to_le_bytes()).collect();
        for (saved, cause) in [
            (b"# cheese\nK\xe4se-7\x80\r\n".to_vec(), "line 2 is not UTF-8"),
            (utf16("secret", u16::to_le_bytes), "line 1 has a zero byte"),
            (utf16("secret", u16::to_be_bytes), "line 1 has a zero byte"),
            (utf32, "line 1 has a zero byte"),
            (b"\xff\xfea\0b".to_vec(), "line 1 is not UTF-16LE"),
        ] {
            assert_eq!(decoded(&saved).unwrap_err().to_string(), format!("{cause}: save the file as UTF-8"));
        }
    }

    #[test]
    fn padding_quotes_and_list_brackets_are_stripped() {
        for text in ["6783", " 6783\r", "\u{feff}6783\n", "\"6783\"", "' 6783 '"] {
            assert_eq!(unquoted(text), "6783", "{text:?}");
        }
        for text in
            ["a b", "a,b", " a ;\tb;", "'a, b'", "\"a\" 'b'\r\n", "\"a\",\"b\"", "a\nb", "[\"a\", \"b\"]", "[a, b]"]
        {
            assert_eq!(listed(text).collect::<Vec<_>>(), ["a", "b"], "{text:?}");
        }
        for hosts in ["[fd00::1]", "[fd00::1],[fd00::2]", "[fd00::1]:1,[fd00::2]:2"] {
            let found: Vec<_> = listed(hosts).collect();
            assert_eq!(found.join(","), hosts);
        }
        assert_eq!(listed(" , ").count(), 0);
    }

    #[test]
    fn a_trailing_comment_is_stripped() {
        for (text, value) in [
            ("6783 # as usual", "6783 "),
            ("\"6783\" #as usual", "\"6783\" "),
            ("# nothing", ""),
            ("web #1", "web #1"),
            ("a#b", "a#b"),
            ("'a # b'", "'a # b'"),
            ("Ada's # host", "Ada's "),
        ] {
            assert_eq!(without_remark(text), value, "{text:?}");
        }
    }

    #[test]
    fn a_socket_is_written_as_a_path_or_as_in_docker_host() {
        for text in ["/run/x.sock", "unix:///run/x.sock", "unix:/run/x.sock"] {
            assert_eq!(socket(text.into()), Path::new("/run/x.sock"), "{text}");
        }
        assert_eq!(socket("x.sock".into()), Path::new("x.sock"));
    }

    #[test]
    fn a_secret_is_the_first_non_blank_line_with_its_quotes_and_separators() {
        assert_eq!(secret("\"a b\" ,;'"), "\"a b\" ,;'");
        assert_eq!(secret("\r\n first \r\nsecond"), "first");
        assert_eq!(secret(" \n"), "");
    }

    proptest! {
        #[test]
        fn decoding_arbitrary_bytes_never_panics(bytes: Vec<u8>) {
            let _ = secret(&decoded(&bytes).unwrap_or_default());
        }
    }

    #[test]
    fn one_line_escapes_line_ends_and_controls_once() {
        let escaped = r"ä\n\t\u000d\u001b\u0085\u2028\u202e";
        assert_eq!(one_line("ä\n\t\r\x1b\u{85}\u{2028}\u{202e}"), escaped);
        assert_eq!(one_line(escaped), escaped);
    }
}
