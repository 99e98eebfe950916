//! The text that keys and values are made of: escaping, and lines of `field=value`.
//!
//! Keys and values are ASCII, whatever they name. Every byte outside a small set is written as `%` and two
//! hex digits; what separates parts (`/`, space, `=`, `,`) is never in that set, so splitting needs no
//! care. Invariant: `unescape(escape(s)) == s`.

/// Returns whether a byte is written without escaping.
fn is_plain(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-' | b':')
}

/// Escapes `text` so that it has no separator and nothing outside ASCII.
pub(crate) fn escape(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for byte in text.bytes() {
        if is_plain(byte) {
            out.push(char::from(byte));
        } else {
            out.push('%');
            out.extend(char::from_digit((byte >> 4).into(), 16));
            out.extend(char::from_digit((byte & 0xf).into(), 16));
        }
    }
    out
}

/// Reverses [`escape`]. Returns `None` for a bad escape sequence, an unescaped special byte, or invalid UTF-8.
pub(crate) fn unescape(text: &str) -> Option<String> {
    let mut bytes = text.bytes();
    let mut out = Vec::with_capacity(text.len());
    while let Some(byte) = bytes.next() {
        let read = match byte {
            b'%' => hex_value(bytes.next()?)? << 4 | hex_value(bytes.next()?)?,
            plain if is_plain(plain) => plain,
            _ => return None,
        };
        out.push(read);
    }
    String::from_utf8(out).ok()
}

fn hex_value(digit: u8) -> Option<u8> {
    match digit {
        b'0'..=b'9' => Some(digit - b'0'),
        b'a'..=b'f' => Some(digit - b'a' + 10),
        _ => None,
    }
}

/// Returns whether the text consists only of lowercase hex digits.
pub(crate) fn is_hex(text: &str) -> bool {
    text.bytes().all(|digit| hex_value(digit).is_some())
}

/// A value being read: `field=value` pairs with single spaces between.
///
/// Fields nobody asks for are skipped, so that a newer version may add some.
pub(crate) struct Fields<'a>(&'a str);

impl<'a> Fields<'a> {
    pub(crate) fn new(value: &'a str) -> Self {
        Self(value)
    }

    /// Returns the value of the first field called `name`.
    pub(crate) fn find(&self, name: &str) -> Option<&'a str> {
        self.0
            .split(' ')
            .filter_map(|pair| pair.split_once('='))
            .find(|(field, _)| *field == name)
            .map(|(_, value)| value)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn escaped_text_is_read_back_and_holds_no_separator(text: String) {
            let escaped = escape(&text);
            prop_assert!(escaped.is_ascii());
            prop_assert!(!escaped.contains(['/', ' ', '=', ',']));
            prop_assert_eq!(unescape(&escaped), Some(text));
        }

        #[test]
        fn any_text_unescapes_without_panic(text: String) {
            let _ = unescape(&text);
        }
    }

    #[test]
    fn wrongly_escaped_text_is_rejected() {
        for text in ["a/b", "a b", "%", "%2", "%zz", "%2F", "é", "%ff"] {
            assert_eq!(unescape(text), None, "{text}");
        }
    }

    #[test]
    fn fields_are_found_by_name_and_others_are_skipped() {
        let fields = Fields::new("a=1 new=x b=2 c");
        assert_eq!(fields.find("a"), Some("1"));
        assert_eq!(fields.find("b"), Some("2"));
        assert_eq!(fields.find("c"), None);
    }
}
