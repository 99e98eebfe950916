//! Strict access to the fields of a manifest, with errors that say where they are.
//!
//! A derived deserializer would take a list for a mapping, so that `podSelector: []` selects everything, and its errors
//! name no field.

use std::fmt::{self, Display};
use std::str::FromStr;

use serde_json::Value;
use thiserror::Error;

/// An error in a manifest: the field at fault, and the cause.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub struct ManifestError {
    /// The path from the top of the manifest to the field at fault; empty if the fault is in the whole manifest.
    pub path: Vec<Step>,
    cause: String,
}

/// One step of the path to a field of a manifest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// The key of a field in a mapping.
    Key(String),
    /// The index of an item in a list.
    Index(usize),
}

impl ManifestError {
    /// Creates an error in the field that these keys lead to.
    pub(crate) fn at(keys: &[&str], cause: impl Display) -> Self {
        let path = keys.iter().map(|key| Step::Key((*key).to_owned()));
        Self { path: path.collect(), cause: cause.to_string() }
    }
}

/// Formats the error as in `spec.ingress[0].from: CAUSE`.
impl Display for ManifestError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, step) in self.path.iter().enumerate() {
            match step {
                Step::Key(key) if at == 0 => write!(f, "{}", key.escape_debug())?,
                Step::Key(key) => write!(f, ".{}", key.escape_debug())?,
                Step::Index(index) => write!(f, "[{index}]")?,
            }
        }
        let colon = if self.path.is_empty() { "" } else { ": " };
        write!(f, "{colon}{}", self.cause)
    }
}

/// The result of reading a field of a manifest.
pub(crate) type ReadResult<T> = Result<T, ManifestError>;

/// The origin of a manifest, which decides how strictly it is validated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    /// The manifest comes from a user or from the Kubernetes API server.
    Written,
    /// The manifest comes from the state file or a peer. Some release has accepted it, so rejecting it would take a
    /// policy out of force.
    Stored,
}

/// A value in a manifest. An absent field is null, as in Kubernetes.
#[derive(Debug, Clone)]
pub(crate) struct Field<'a> {
    pub(crate) value: &'a Value,
    pub(crate) origin: Origin,
    path: Vec<Step>,
}

impl<'a> Field<'a> {
    /// Wraps the top-level value of a manifest.
    pub(crate) const fn root(value: &'a Value, origin: Origin) -> Self {
        Self { value, origin, path: Vec::new() }
    }

    /// Creates an error in this field.
    pub(crate) fn error(&self, cause: impl Display) -> ManifestError {
        ManifestError { path: self.path.clone(), cause: cause.to_string() }
    }

    /// Returns the child field with this key, which is null if it is absent.
    pub(crate) fn get(&self, key: &str) -> Self {
        let value = self.value.get(key).unwrap_or(&Value::Null);
        self.child(Step::Key(key.to_owned()), value)
    }

    /// Returns the `known` fields of a mapping, and rejects any other field.
    pub(crate) fn fields<const N: usize>(&self, known: [&str; N]) -> ReadResult<[Self; N]> {
        for (key, field) in self.entries()? {
            if !known.contains(&key) {
                return Err(field.error(format!(
                    "unknown field `{}`: check its spelling and indentation; the valid fields here are {}",
                    key.escape_debug(),
                    known.join(", ")
                )));
            }
        }
        Ok(known.map(|key| self.get(key)))
    }

    /// Returns the entries of a mapping. An absent mapping has none.
    pub(crate) fn entries(&self) -> ReadResult<Vec<(&'a str, Self)>> {
        if self.value.is_null() {
            return Ok(Vec::new());
        }
        let entries = self.value.as_object().ok_or_else(|| self.expected("a mapping, written as `KEY: VALUE`"))?;
        Ok(entries.iter().map(|(key, value)| (key.as_str(), self.child(Step::Key(key.clone()), value))).collect())
    }

    /// Reads each item of a list. An absent list has none.
    pub(crate) fn list<T>(&self, read: impl Fn(&Self) -> ReadResult<T>) -> ReadResult<Vec<T>> {
        if self.value.is_null() {
            return Ok(Vec::new());
        }
        let values = self.value.as_array().ok_or_else(|| self.expected("a list, with `- ` before each item"))?;

        let mut items = Vec::new();
        for (index, value) in values.iter().enumerate() {
            let item = self.child(Step::Index(index), value);
            // Read as a mapping without fields, an empty item would allow everything.
            if value.is_null() {
                return Err(item.error("the item is empty: fill it in or remove it"));
            }
            items.push(read(&item)?);
        }
        Ok(items)
    }

    /// Reads the field unless it is absent.
    pub(crate) fn optional<T>(&self, read: impl FnOnce(&Self) -> ReadResult<T>) -> ReadResult<Option<T>> {
        if self.value.is_null() {
            return Ok(None);
        }
        read(self).map(Some)
    }

    /// Reads the field as a string.
    pub(crate) fn text(&self) -> ReadResult<&'a str> {
        match self.value {
            Value::String(text) => Ok(text),
            // The digits of `1.10` are lost by now, so an example would mislead.
            Value::Number(number) if number.is_f64() => Err(self.error("this number is not a string: quote it")),
            Value::Bool(_) | Value::Number(_) => {
                Err(self.error(format!("{0} is not a string: quote it, as in \"{0}\"", self.value)))
            }
            Value::Null | Value::Array(_) | Value::Object(_) => Err(self.expected("a string")),
        }
    }

    /// Reads a string or a number as it would be typed on the command line.
    pub(crate) fn parsed<T, E: Display>(&self, parse: impl Fn(&str) -> Result<T, E>) -> ReadResult<T> {
        let text = if self.value.is_u64() { &self.value.to_string() } else { self.text()? };
        parse(text).map_err(|error| self.error(error))
    }

    /// Reads each item of a list as it would be typed on the command line.
    pub(crate) fn parsed_list<T: FromStr<Err: Display>>(&self) -> ReadResult<Vec<T>> {
        self.list(|item| item.parsed(str::parse))
    }

    /// Reads the field as one of the `known` keywords, ignoring case, and returns the keyword's meaning.
    pub(crate) fn keyword<T: Copy>(&self, known: &[(&str, T)]) -> ReadResult<T> {
        let text = self.text()?;
        if let Some((_, meaning)) = known.iter().find(|(word, _)| word.eq_ignore_ascii_case(text)) {
            return Ok(*meaning);
        }
        let words: Vec<&str> = known.iter().map(|(word, _)| *word).collect();
        Err(self.error(format!("{text:?} is not one of {}", words.join(", "))))
    }

    /// Creates the error for a value that is missing or of the wrong type.
    pub(crate) fn expected(&self, what: &str) -> ManifestError {
        let found = match self.value {
            Value::Null => return self.error(format!("it is missing: expected {what}")),
            Value::Array(_) => "a list".to_owned(),
            Value::Object(_) => "a mapping".to_owned(),
            Value::String(text) => format!("{text:?}"),
            Value::Bool(_) | Value::Number(_) => self.value.to_string(),
        };
        self.error(format!("found {found}, but expected {what}"))
    }

    fn child(&self, step: Step, value: &'a Value) -> Self {
        let mut path = self.path.clone();
        path.push(step);
        Self { value, origin: self.origin, path }
    }
}
