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
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use clap::Arg;
use serde_json::Value;

/// The variable with the file's path; an empty value disables the file.
const VARIABLE: &str = "WEFT_CONFIG";
pub(crate) const USUAL: &str = "/etc/weft/weft.toml";

/// The file's settings, by key.
#[derive(Debug, Default)]
pub(crate) struct ConfigFile {
    path: PathBuf,
    settings: BTreeMap<String, Vec<String>>,
}

impl ConfigFile {
    /// Reads the file that `WEFT_CONFIG` names, or the default file if it exists.
    pub(crate) fn read() -> anyhow::Result<Self> {
        match std::env::var_os(VARIABLE) {
            Some(path) if path.is_empty() => Ok(Self::default()),
            Some(path) => Self::open(Path::new(&path)),
            None if is_missing(Path::new(USUAL)) => Ok(Self::default()),
            None => Self::open(Path::new(USUAL)),
        }
    }

    pub(crate) fn open(path: &Path) -> anyhow::Result<Self> {
        let file = path.display();
        let text = fs::read(path).with_context(|| format!("cannot read {file}"))?;
        let text = weft_api::values::decoded(&text);
        let found: BTreeMap<String, Value> =
            basic_toml::from_str(&text).with_context(|| file.to_string())?;
        let mut settings = BTreeMap::new();
        for (key, value) in found {
            let values = texts(&value).with_context(|| {
                format!(
                    "{file}: {key} is neither a string, a number, true, false, nor a list of them"
                )
            })?;
            settings.insert(key.replace('_', "-"), values);
        }
        let path = path.to_owned();
        Ok(Self { path, settings })
    }

    /// The file's values for an argument, and a description of where they are.
    pub(crate) fn get(&self, arg: &Arg) -> Option<(&[String], String)> {
        let key = key(arg)?;
        let values = self.settings.get(&key)?;
        Some((values, format!("{key} in {}", self.path.display())))
    }

    /// Ignores a key.
    pub(crate) fn leave_out(&mut self, key: &str) {
        self.settings.remove(key);
    }

    /// Fails on a key that matches none of these arguments.
    pub(crate) fn check<'a>(&self, args: impl Iterator<Item = &'a Arg>) -> anyhow::Result<()> {
        let known: Vec<String> = args.filter_map(key).collect();
        if let Some(key) = self.settings.keys().find(|key| !known.contains(key)) {
            let file = self.path.display();
            bail!(
                "{file}: {key} is not a setting: its keys are `peers` and the long flags of `weft launch`, without the dashes in front"
            );
        }
        Ok(())
    }
}

fn is_missing(path: &Path) -> bool {
    fs::metadata(path).is_err_and(|error| error.kind() == ErrorKind::NotFound)
}

/// An argument's key in the file.
fn key(arg: &Arg) -> Option<String> {
    if arg.is_positional() {
        return Some(arg.get_id().as_str().to_owned());
    }
    let short = || arg.get_short().map(String::from);
    arg.get_long().map(str::to_owned).or_else(short)
}

/// A value as it would be typed, or several.
fn texts(value: &Value) -> Option<Vec<String>> {
    match value {
        Value::String(text) => Some(vec![text.clone()]),
        Value::Bool(_) | Value::Number(_) => Some(vec![value.to_string()]),
        Value::Array(list) => list
            .iter()
            .map(|one| texts(one).filter(|texts| texts.len() == 1)?.pop())
            .collect(),
        Value::Null | Value::Object(_) => None,
    }
}
