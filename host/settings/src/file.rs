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
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, bail};
use serde_json::Value;
use toml::de::{DeTable, DeValue};
use weft_linux::system::files;

use crate::definition::Syntax;
use crate::table;
use crate::value::Source;

/// The variable with the file's path; an empty value disables the file.
const CONFIG_PATH_VARIABLE: &str = "WEFT_CONFIG";
/// The path of the configuration file, unless `WEFT_CONFIG` names another.
pub const DEFAULT_CONFIG_PATH: &str = "/etc/weft/weft.toml";

/// The file's settings, by key. It has no `Debug`, since it may hold the password.
#[derive(Clone, Default)]
pub struct ConfigFile {
    path: PathBuf,
    settings: BTreeMap<String, Entry>,
}

/// One setting of the file.
#[derive(Clone)]
struct Entry {
    values: Vec<OsString>,
    /// The numbers of the lines on which it stands.
    lines: RangeInclusive<usize>,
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
        let text = files::read_text(path, files::MAX_SETTINGS_FILE_SIZE)
            .with_context(|| format!("cannot read {}", path.display()))?;
        Self::parse(path, &text)
    }

    /// Parses the text of the file with this path.
    ///
    /// # Errors
    /// The text is not valid TOML, or has a key that is not a setting.
    pub fn parse(path: &Path, text: &str) -> anyhow::Result<Self> {
        let file = path.display();
        // The parser's own text would quote the line, which may hold the password.
        let parsed = DeTable::parse(text).map_err(|error| match error.span() {
            Some(span) => anyhow!("{file}: {} (line {})", error.message(), line_at(text, span.start)),
            None => anyhow!("{file}: {}", error.message()),
        })?;

        let mut settings = BTreeMap::new();
        for (written, value) in parsed.get_ref() {
            let line = line_at(text, written.span().start);
            let written = written.get_ref();
            let key = written.replace('_', "-");
            let values = value_texts(value.get_ref()).with_context(|| {
                format!(
                    "{file}: {written} is neither a string, a number, true, false, nor a list of them (line {line})"
                )
            })?;
            if table::find(&key).is_err() {
                bail!(
                    "{file}: {key} is not a setting (line {line}): its keys are `peers` and the long flags of `weft launch`, without the dashes in front"
                );
            }
            let lines = line..=line_at(text, value.span().end);
            if settings.insert(key, Entry { values, lines }).is_some() {
                bail!("{file}: {written} is set twice, with - and with _ (line {line}): remove one");
            }
        }
        Ok(Self { path: path.to_owned(), settings })
    }

    /// Returns the file's values for a key, as they would be typed, and their source.
    pub fn get(&self, key: &str) -> Option<(&[OsString], Source)> {
        let entry = self.settings.get(key)?;
        let source = Source::File { key: key.to_owned(), path: self.path.clone(), line: Some(*entry.lines.start()) };
        Some((&entry.values, source))
    }
}

/// Returns the text of a configuration file with these values set, replacing the file's lines for the same settings.
/// Relative paths among the values are resolved against `directory`.
///
/// # Errors
/// The text is not a valid configuration file.
pub fn with_values(text: &str, values: &[&crate::Value], directory: &Path) -> anyhow::Result<String> {
    let file = ConfigFile::parse(Path::new(DEFAULT_CONFIG_PATH), text)?;
    let mut lines: BTreeMap<usize, String> = (1..).zip(text.lines().map(str::to_owned)).collect();
    let mut added = Vec::new();
    for value in values {
        let definition = value.definition;
        let mut items = value.texts();
        if definition.syntax == Syntax::Path {
            items = items.iter().map(|path| directory.join(path).to_string_lossy().into_owned()).collect();
        }
        // JSON and TOML write strings and lists of them alike.
        let written = match items.as_slice() {
            [item] => Value::from(item.as_str()),
            _ => Value::from(items),
        };
        // A password file would win over a newer password, and an older password should not stay on the disk.
        let rival = match definition.name {
            "password" => file.settings.get("password-file"),
            "password-file" => file.settings.get("password"),
            _ => None,
        };
        lines.retain(|number, _| rival.is_none_or(|rival| !rival.lines.contains(number)));
        let line = format!("{} = {written}{SAVED_MARK}", definition.name);
        match file.settings.get(definition.name) {
            Some(old) => {
                lines.retain(|number, _| !old.lines.contains(number));
                lines.insert(*old.lines.start(), line);
            }
            None => added.push(line),
        }
    }
    let text: String = lines.into_values().chain(added).map(|line| line + "\n").collect();
    ConfigFile::parse(&file.path, &text)?;
    Ok(text)
}

/// Returns the text of a configuration file without the lines that [`with_values`] has written.
pub fn without_saved_values(text: &str) -> String {
    text.lines().filter(|line| !line.ends_with(SAVED_MARK)).map(|line| format!("{line}\n")).collect()
}

/// The end of each line that [`with_values`] writes.
const SAVED_MARK: &str = "  # saved by weft; `weft reset` deletes it";

/// Returns the number of the line that has this byte of the text.
fn line_at(text: &str, offset: usize) -> usize {
    1 + text.bytes().take(offset).filter(|byte| *byte == b'\n').count()
}

fn is_missing(path: &Path) -> bool {
    fs::metadata(path).is_err_and(|error| error.kind() == ErrorKind::NotFound)
}

/// Converts a scalar or a list of scalars to the text that would be typed for each. Returns `None` for other values.
fn value_texts(value: &DeValue<'_>) -> Option<Vec<OsString>> {
    let scalar = match value {
        DeValue::String(text) => text.to_string(),
        DeValue::Boolean(flag) => flag.to_string(),
        DeValue::Integer(number) => i64::from_str_radix(number.as_str(), number.radix()).ok()?.to_string(),
        DeValue::Float(number) => serde_json::Number::from_f64(number.as_str().parse().ok()?)?.to_string(),
        DeValue::Array(list) => {
            let mut texts = Vec::new();
            for item in list {
                let item_texts = value_texts(item.get_ref())?;
                if item_texts.len() != 1 {
                    return None;
                }
                texts.extend(item_texts);
            }
            return Some(texts);
        }
        DeValue::Datetime(_) | DeValue::Table(_) => return None,
    };
    Some(vec![scalar.into()])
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
            after.replace(SAVED_MARK, ""),
            "# ours\ndns-ttl = \"5\"\nmtu = 1300\npeers = [\"a\",\"b\"]\nresolv-conf = \"/root/dns.conf\"\n"
        );
        assert_eq!(without_saved_values(&after), "# ours\nmtu = 1300\n");
        assert_eq!(with_values(&after, &values.each_ref(), Path::new("/root")).unwrap(), after);
        let after = with_values("peers = [\n\"c\",\n]\nmtu = 1300", &[&values[1]], Path::new("/")).unwrap();
        assert_eq!(after.replace(SAVED_MARK, ""), "peers = [\"a\",\"b\"]\nmtu = 1300\n");
    }

    #[test]
    fn a_password_and_a_password_file_replace_each_other() {
        let save = |text: &str, name| with_values(text, &[&value(name, "new")], Path::new("/")).unwrap();
        let text = save("password-file = \"/old\"", "password");
        assert_eq!(text.replace(SAVED_MARK, ""), "password = \"new\"\n");
        assert_eq!(save(&text, "password-file").replace(SAVED_MARK, ""), "password-file = \"/new\"\n");
    }

    #[test]
    fn a_saved_password_is_read_back_as_it_was() {
        for password in
            ["plain", r#""quoted" \ # and 'more'"#, "größer\ttab", "ends  # saved by weft; `weft reset` deletes it"]
        {
            let saved = value("password", password);
            let text = with_values("", &[&saved], Path::new("/")).unwrap();
            let file = ConfigFile::parse(Path::new("weft.toml"), &text).unwrap();
            assert_eq!(file.get("password").unwrap().0, [password]);
        }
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
    fn a_parse_error_gives_the_line_without_quoting_it() {
        let error = ConfigFile::parse(Path::new("weft.toml"), "mtu = 1300\npassword = secret").err().unwrap();
        let said = format!("{error:#}");
        assert!(said.contains("line 2") && !said.contains("secret"), "{said}");
    }

    #[test]
    fn deep_nesting_is_refused_without_overflowing_the_stack() {
        for deep in ["[", "{a=", "{a.a.a.a=", "a."] {
            for start in ["", "mtu = "] {
                let text = format!("{start}{}a = 1", deep.repeat(20_000));
                assert!(ConfigFile::parse(Path::new("weft.toml"), &text).is_err());
            }
        }
    }
}
