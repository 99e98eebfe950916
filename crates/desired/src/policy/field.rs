//! Strict access to the fields of a manifest, with errors that say where they are.
//!
//! A derived deserializer would take a list for a mapping, so that `podSelector: []` selects everything, and its errors
//! name no field.

use std::fmt::{self, Display};

use serde_json::Value;
use thiserror::Error;

/// Why a manifest is rejected, and where.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub struct ManifestError {
    /// The way from the top of the manifest to the field at fault; empty if it is the whole manifest.
    pub path: Vec<Step>,
    cause: String,
}

/// One step into a manifest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// To a field of a mapping.
    Key(String),
    /// To an item of a list.
    Index(usize),
}

impl ManifestError {
    /// An error in the field that these keys lead to.
    pub(crate) fn at(keys: &[&str], cause: impl Display) -> Self {
        let path = keys.iter().map(|key| Step::Key((*key).to_owned()));
        Self { path: path.collect(), cause: cause.to_string() }
    }
}

/// `spec.ingress[0].from: CAUSE`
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

/// What was read from a field, or why it is rejected.
pub(crate) type Read<T> = Result<T, ManifestError>;

/// Where a manifest comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    /// A user, or the Kubernetes API server.
    Written,
    /// The state file or a peer. Some release has accepted it, so rejecting it would take a policy out of force.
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
    /// The top of a manifest.
    pub(crate) const fn root(value: &'a Value, origin: Origin) -> Self {
        let path = Vec::new();
        Self { value, origin, path }
    }

    /// An error in this field.
    pub(crate) fn error(&self, cause: impl Display) -> ManifestError {
        ManifestError { path: self.path.clone(), cause: cause.to_string() }
    }

    /// The field of this name.
    pub(crate) fn get(&self, key: &str) -> Self {
        let value = self.value.get(key).unwrap_or(&Value::Null);
        self.child(Step::Key(key.to_owned()), value)
    }

    /// The fields of a mapping that may have no others.
    pub(crate) fn fields<const N: usize>(&self, known: [&str; N]) -> Read<[Self; N]> {
        let mut entries = self.entries()?.into_iter();
        match entries.find(|(key, _)| !known.contains(key)) {
            None => Ok(known.map(|key| self.get(key))),
            Some((key, field)) => Err(field.error(format!(
                "unknown field `{}`: check its spelling and indentation; here may be {}",
                key.escape_debug(),
                known.join(", ")
            ))),
        }
    }

    /// The entries of a mapping; none if it is absent.
    pub(crate) fn entries(&self) -> Read<Vec<(&'a str, Self)>> {
        if self.value.is_null() {
            return Ok(Vec::new());
        }
        let entries = self.value.as_object();
        let entries = entries.ok_or_else(|| self.expected("a mapping, written as `KEY: VALUE`"))?;
        let entry = |(key, value): (&'a String, &'a Value)| (key.as_str(), self.child(Step::Key(key.clone()), value));
        Ok(entries.iter().map(entry).collect())
    }

    /// Reads each item of a list; none if it is absent.
    pub(crate) fn list<T>(&self, read: impl Fn(&Self) -> Read<T>) -> Read<Vec<T>> {
        if self.value.is_null() {
            return Ok(Vec::new());
        }
        let items = self.value.as_array();
        let items = items.ok_or_else(|| self.expected("a list, with `- ` before each item"))?;
        let item = |(index, value): (usize, &'a Value)| {
            let item = self.child(Step::Index(index), value);
            // As a mapping without fields, it would allow everything.
            if value.is_null() {
                return Err(item.error("the item is empty: fill it in or remove it"));
            }
            read(&item)
        };
        items.iter().enumerate().map(item).collect()
    }

    /// Reads the field unless it is absent.
    pub(crate) fn optional<T>(&self, read: impl FnOnce(&Self) -> Read<T>) -> Read<Option<T>> {
        (!self.value.is_null()).then(|| read(self)).transpose()
    }

    /// The field as a string.
    pub(crate) fn text(&self) -> Read<&'a str> {
        match self.value {
            Value::String(text) => Ok(text),
            Value::Bool(_) | Value::Number(_) => {
                Err(self.error(format!("{0} is not a string: quote it, as in \"{0}\"", self.value)))
            }
            Value::Null | Value::Array(_) | Value::Object(_) => Err(self.expected("a string")),
        }
    }

    /// The meaning of the keyword in the field.
    pub(crate) fn keyword<T: Copy>(&self, known: &[(&str, T)]) -> Read<T> {
        let text = self.text()?;
        let found = known.iter().find(|(word, _)| word.eq_ignore_ascii_case(text));
        found.map(|(_, meaning)| *meaning).ok_or_else(|| {
            let words: Vec<&str> = known.iter().map(|(word, _)| *word).collect();
            self.error(format!("{text:?} is not one of {}", words.join(", ")))
        })
    }

    /// The error for a value of the wrong type.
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
