//! The value of one setting as text, with its source.

use std::ffi::{OsStr, OsString};
use std::fmt::{self, Display};
use std::path::PathBuf;

use crate::definition::{Arity, Definition, Syntax};
use crate::error::SettingsError;
use crate::spelling;

/// The source of a setting's value. It is displayed as `weft settings` lists it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Source {
    /// The built-in default, because no other source has a value.
    Default,
    /// The other hosts of the network.
    Network,
    /// The configuration file.
    File {
        /// The key in the file.
        key: String,
        /// The path of the file.
        path: PathBuf,
        /// The key's line, if it was found.
        line: Option<usize>,
    },
    /// The environment variable with this name.
    Variable(String),
    /// The command line.
    Flag,
    /// `weft settings set`, while the router runs.
    Set,
}

impl Source {
    /// Returns the variable, or the key with its file and line, for an error to name instead of the flag. Returns
    /// `None` for the other sources.
    pub fn place(&self) -> Option<String> {
        match self {
            Self::File { line: Some(line), .. } => Some(format!("{self}:{line}")),
            Self::File { line: None, .. } | Self::Variable(_) => Some(self.to_string()),
            Self::Default | Self::Network | Self::Flag | Self::Set => None,
        }
    }
}

impl Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Default => f.write_str("default"),
            Self::Network => f.write_str("the network"),
            Self::File { key, path, .. } => write!(f, "{key} in {}", path.display()),
            Self::Variable(name) => f.write_str(name),
            Self::Flag => f.write_str("command line"),
            Self::Set => f.write_str("weft set"),
        }
    }
}

/// The cleaned value of a setting. It is displayed as it would be typed, unless it is a secret.
#[derive(Clone)]
pub struct Value {
    /// The setting that the value belongs to.
    pub definition: &'static Definition,
    /// The source that gave the value.
    pub source: Source,
    items: Vec<OsString>,
}

impl Value {
    /// Reads a value from one text. A blank text stands for the default, unless the setting keeps empty values.
    ///
    /// # Errors
    /// The setting is a switch, and the text means neither on nor off.
    pub fn new(definition: &'static Definition, source: Source, text: &str) -> Result<Self, SettingsError> {
        let given = Self::given(definition, source.clone(), &[text.into()])?;
        Ok(given.unwrap_or_else(|| Self { source, ..Self::default_of(definition) }))
    }

    pub(crate) fn default_of(definition: &'static Definition) -> Self {
        Self { definition, source: Source::Default, items: definition.default.iter().map(OsString::from).collect() }
    }

    /// Cleans a source's raw values for a setting. Returns `None` if nothing remains, so that the setting counts as not
    /// given.
    pub(crate) fn given(
        definition: &'static Definition,
        source: Source,
        raw: &[OsString],
    ) -> Result<Option<Self>, SettingsError> {
        let mut value = Self { definition, source, items: Vec::new() };
        for raw in raw {
            let items = spelling::clean(raw, definition.syntax, definition.arity == Arity::List)
                .ok_or_else(|| SettingsError::NotUtf8(value.place()))?;
            if items.is_empty() && definition.keeps_empty {
                value.items.push(OsString::new());
            }
            value.items.extend(items);
        }

        let Some(first) = value.items.first() else {
            return Ok(None);
        };
        if value.items.len() > 1 && matches!(definition.arity, Arity::One | Arity::Implied) {
            return Err(SettingsError::Repeated(value.place()));
        }
        if definition.syntax != Syntax::Switch {
            return Ok(Some(value));
        }

        match spelling::switch(first, matches!(value.source, Source::Variable(_))) {
            Some(true) => Ok(Some(Self { items: vec![ON.into()], ..value })),
            Some(false) => Ok(Some(Self::default_of(definition))),
            None => Err(value.invalid(first, "give true or false")),
        }
    }

    /// Returns the items of the value that messages may quote. The list is empty for a secret.
    pub fn public_items(&self) -> Vec<String> {
        if self.definition.syntax == Syntax::Secret {
            return Vec::new();
        }
        self.texts()
    }

    pub(crate) fn texts(&self) -> Vec<String> {
        self.items.iter().map(|item| item.to_string_lossy().into_owned()).collect()
    }

    pub(crate) fn is_on(&self) -> bool {
        self.items == [ON]
    }

    /// Parses the value of a setting that has a default.
    pub(crate) fn one<T, E: Display>(&self, parse: impl Fn(&str) -> Result<T, E>) -> Result<T, SettingsError> {
        self.parse(self.items.first().map_or_default(OsString::as_os_str), parse)
    }

    pub(crate) fn optional<T, E: Display>(
        &self,
        parse: impl Fn(&str) -> Result<T, E>,
    ) -> Result<Option<T>, SettingsError> {
        self.items.first().map(|item| self.parse(item, parse)).transpose()
    }

    pub(crate) fn list<T, E: Display>(&self, parse: impl Fn(&str) -> Result<T, E>) -> Result<Vec<T>, SettingsError> {
        self.items.iter().map(|item| self.parse(item, &parse)).collect()
    }

    pub(crate) fn text(&self) -> Option<String> {
        self.items.first().map(|item| item.to_string_lossy().into_owned())
    }

    pub(crate) fn path(&self) -> Option<PathBuf> {
        self.items.first().map(PathBuf::from)
    }

    /// Checks the path of a setting that has a default.
    pub(crate) fn checked_path(&self, check: fn(PathBuf) -> Result<PathBuf, String>) -> Result<PathBuf, SettingsError> {
        let path = self.path().unwrap_or_default();
        check(path.clone()).map_err(|reason| self.invalid(path.as_os_str(), reason))
    }

    fn parse<T, E: Display>(&self, item: &OsStr, parse: impl Fn(&str) -> Result<T, E>) -> Result<T, SettingsError> {
        parse(&item.to_string_lossy()).map_err(|reason| self.invalid(item, reason))
    }

    fn invalid(&self, item: &OsStr, reason: impl Display) -> SettingsError {
        let value = item.to_string_lossy().into_owned();
        SettingsError::Invalid { place: self.place(), value, reason: reason.to_string() }
    }

    /// Returns the flag, variable or key that gave the value, for an error message.
    fn place(&self) -> String {
        self.source.place().unwrap_or_else(|| match self.definition.flag() {
            Some(flag) if self.definition.syntax == Syntax::Switch => flag,
            Some(flag) => format!("{flag} <{}>", self.definition.value_name),
            None => self.definition.name.to_owned(),
        })
    }
}

impl Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.definition.syntax == Syntax::Secret && !self.items.is_empty() {
            return f.write_str("(not shown)");
        }
        f.write_str(&self.public_items().join(","))
    }
}

/// The value of a switch that is on, however it was spelled.
const ON: &str = "true";
