//! Settings from a file, `/etc/weft/weft.toml`, used where no flag or variable is given.
//!
//! Its keys are the long flags of `weft launch`, and `peers`:
//!
//! ```toml
//! peers = ["host1", "host2"]
//! trusted-subnets = "10.0.0.0/16"
//! no-dns = true
//! ```

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use serde_json::Value;
use weft_linux::system::files;

use crate::definition::Syntax;
use crate::table;
use crate::value::Source;

/// The variable with the file's path; an empty value disables the file.
const CONFIG_PATH_VARIABLE: &str = "WEFT_CONFIG";
/// The path of the configuration file, unless `WEFT_CONFIG` names another.
pub const DEFAULT_CONFIG_PATH: &str = "/etc/weft/weft.toml";
/// The maximum nesting depth of the file. Settings need a depth of one; the margin lets an ordinary mistake get the
/// more helpful error that names its key.
const MAX_NESTING_DEPTH: usize = 16;

/// The file's settings, by key. It has no `Debug`, since it may hold the password.
#[derive(Clone, Default)]
pub struct ConfigFile {
    path: PathBuf,
    settings: BTreeMap<String, Vec<OsString>>,
    /// The line number of each key.
    lines: BTreeMap<String, usize>,
}

impl ConfigFile {
    /// Reads the file that `WEFT_CONFIG` names, or the default file if it exists.
    ///
    /// # Errors
    /// The file cannot be read, or [`ConfigFile::parse`] refuses it.
    pub fn read() -> anyhow::Result<Self> {
        match std::env::var_os(CONFIG_PATH_VARIABLE) {
            Some(path) if path.is_empty() => Ok(Self::default()),
            Some(path) => Self::open(Path::new(&path)),
            None if is_missing(Path::new(DEFAULT_CONFIG_PATH)) => Ok(Self::default()),
            None => Self::open(Path::new(DEFAULT_CONFIG_PATH)),
        }
    }

    fn open(path: &Path) -> anyhow::Result<Self> {
        let bytes = files::read(path, files::MAX_SETTINGS_FILE_SIZE)
            .with_context(|| format!("cannot read {}", path.display()))?;
        Self::parse(path, &weft_api::values::decoded(&bytes))
    }

    /// Parses the text of the file with this path.
    ///
    /// # Errors
    /// The text is not valid TOML, or has a key that is not a setting.
    pub fn parse(path: &Path, text: &str) -> anyhow::Result<Self> {
        let file = path.display();
        if let Some(line) = find_deep_nesting(text) {
            bail!("{file}:{line}: this is nested too deeply: a setting is one value, or a list");
        }

        let parsed: BTreeMap<String, Value> = basic_toml::from_str(text).with_context(|| file.to_string())?;
        let mut settings = BTreeMap::<String, _>::new();
        let lines = lines_of_keys(text);
        for (written, value) in parsed {
            let key = written.replace('_', "-");
            let line = line_suffix(&lines, &key);
            let values = value_texts(&value).with_context(|| {
                format!("{file}: {written} is neither a string, a number, true, false, nor a list of them{line}")
            })?;
            if settings.insert(key, values).is_some() {
                bail!("{file}: {written} is set twice, with - and with _{line}: remove one");
            }
        }

        if let Some(key) = settings.keys().find(|key| table::find(key).is_err()) {
            let line = line_suffix(&lines, key);
            bail!(
                "{file}: {key} is not a setting{line}: its keys are `peers` and the long flags of `weft launch`, without the dashes in front"
            );
        }
        Ok(Self { path: path.to_owned(), settings, lines })
    }

    /// Returns the file's values for a key, as they would be typed, and their source.
    pub fn get(&self, key: &str) -> Option<(&[OsString], Source)> {
        let values = self.settings.get(key)?;
        Some((
            values,
            Source::File { key: key.to_owned(), path: self.path.clone(), line: self.lines.get(key).copied() },
        ))
    }
}

/// Returns the text of a configuration file with these values set, replacing the file's lines for the same settings.
/// Relative paths among the values are resolved against `directory`.
///
/// # Errors
/// The result is not a valid file, for example because a replaced setting spanned several lines.
pub fn with_values(text: &str, values: &[&crate::Value], directory: &Path) -> anyhow::Result<String> {
    let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
    let key_lines = lines_of_keys(text);
    for value in values {
        let definition = value.definition;
        let mut items = value.public_items();
        if definition.syntax == Syntax::Path {
            items = items.iter().map(|path| directory.join(path).to_string_lossy().into_owned()).collect();
        }
        // JSON and TOML write strings and lists of them alike.
        let written = match items.as_slice() {
            [item] => Value::from(item.as_str()),
            _ => Value::from(items),
        };
        let line = format!("{} = {written}", definition.name);
        match key_lines.get(definition.name).and_then(|number| lines.get_mut(number - 1)) {
            Some(old) => *old = line,
            None => lines.push(line),
        }
    }
    let text: String = lines.iter().map(|line| format!("{line}\n")).collect();
    ConfigFile::parse(Path::new(DEFAULT_CONFIG_PATH), &text)?;
    Ok(text)
}

/// Returns the number of the last line that begins with each key or table, since the TOML parser reports no positions.
fn lines_of_keys(text: &str) -> BTreeMap<String, usize> {
    let mut lines = BTreeMap::new();
    for (line, number) in text.lines().zip(1..) {
        if let Some((key, _)) = line.split_once(['=', '.', ']']) {
            let key = key.trim_matches([' ', '\t', '[', '"', '\'']);
            lines.insert(key.replace('_', "-"), number);
        }
    }
    lines
}

/// Returns ` (line N)` for a key's error message, or an empty string if its line is unknown.
fn line_suffix(lines: &BTreeMap<String, usize>, key: &str) -> String {
    lines.get(key).map(|line| format!(" (line {line})")).unwrap_or_default()
}

/// Returns the number of the first line that nests lists, tables or parts of a key deeper than [`MAX_NESTING_DEPTH`]. The TOML
/// parser recurses for each level, and could overflow the stack.
fn find_deep_nesting(text: &str) -> Option<usize> {
    let mut depth = 0_usize;
    let mut rest = text;
    let mut dots = 0;
    while let Some(c) = rest.chars().next() {
        let mut length = c.len_utf8();
        match c {
            '"' | '\'' => length = string_length(rest),
            '#' => length = rest.find('\n').unwrap_or(rest.len()),
            '[' | '{' => depth += 1,
            ']' | '}' => depth = depth.saturating_sub(1),
            '.' => dots += 1,
            '\n' | ',' => dots = 0,
            _ => {}
        }
        rest = &rest[length..];
        if depth + dots > MAX_NESTING_DEPTH {
            return Some(text[..text.len() - rest.len()].lines().count());
        }
    }
    None
}

/// Returns the length of the TOML string that `text` begins with, including its quotation marks.
fn string_length(text: &str) -> usize {
    let marks = ["\"\"\"", "'''", "\"", "'"];
    let mark = marks.into_iter().find(|mark| text.starts_with(mark)).unwrap_or_default();
    let mut chars = text.char_indices().skip(mark.len());
    while let Some((at, c)) = chars.next() {
        if text[at..].starts_with(mark) {
            return at + mark.len();
        }
        if c == '\\' && mark.starts_with('"') {
            chars.next();
        }
    }
    text.len()
}

fn is_missing(path: &Path) -> bool {
    fs::metadata(path).is_err_and(|error| error.kind() == ErrorKind::NotFound)
}

/// Converts a scalar or a list of scalars to the text that would be typed for each. Returns `None` for other values.
fn value_texts(value: &Value) -> Option<Vec<OsString>> {
    match value {
        Value::String(text) => Some(vec![text.into()]),
        Value::Bool(_) | Value::Number(_) => Some(vec![value.to_string().into()]),
        Value::Array(list) => {
            let mut texts = Vec::new();
            for item in list {
                let item_texts = value_texts(item)?;
                if item_texts.len() != 1 {
                    return None;
                }
                texts.extend(item_texts);
            }
            Some(texts)
        }
        Value::Null | Value::Object(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value(name: &str, text: &str) -> crate::Value {
        crate::Value::new(table::find(name).unwrap(), Source::Flag, text).unwrap()
    }

    #[test]
    fn new_values_replace_their_lines_and_keep_the_rest_of_the_file() {
        let values = [value("dns-ttl", "5"), value("peers", "a,b"), value("resolv-conf", "dns.conf")];
        let before = "# ours\ndns_ttl = 1\nmtu = 1300";
        let after = with_values(before, &values.each_ref(), Path::new("/root")).unwrap();
        assert_eq!(
            after,
            "# ours\ndns-ttl = \"5\"\nmtu = 1300\npeers = [\"a\",\"b\"]\nresolv-conf = \"/root/dns.conf\"\n"
        );
        assert_eq!(with_values(&after, &values.each_ref(), Path::new("/root")).unwrap(), after);
        assert!(with_values("peers = [\n\"c\",\n]", &values.each_ref(), Path::new("/")).is_err());
    }

    #[test]
    fn a_parse_error_names_the_key_or_the_file() {
        for (text, message) in [
            ("socket = '/run/x'", "socket is not a setting (line 1)"),
            ("port = ", "weft.toml"),
            ("[port]", "port is neither"),
        ] {
            let error = ConfigFile::parse(Path::new("weft.toml"), text).err().unwrap();
            assert!(error.to_string().contains(message), "{text}: {error}");
        }
    }

    #[test]
    fn deep_nesting_is_found_outside_strings_and_comments() {
        for deep in ["[", "{a=", "a.", r#"["]\"]","#] {
            assert_eq!(find_deep_nesting(&format!("\nx = {}", deep.repeat(99))), Some(2));
        }
        let many = "[.".repeat(99);
        let flat = format!("a = '{many}' # {many}\nb = [\"{many}\", '''it's {many}''']");
        assert_eq!(find_deep_nesting(&flat), None);
    }
}
