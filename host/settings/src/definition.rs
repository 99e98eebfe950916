//! The description of one setting: its names, how its value is written, its default and its help.

/// The name of the only setting that is given as operands, without a flag.
pub(crate) const PEERS: &str = "peers";

/// One setting of the router.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Definition {
    /// The flag without its dashes, which is also the key in the configuration file.
    pub name: &'static str,
    /// A second flag with the same meaning.
    pub alias: Option<&'static str>,
    /// The environment variable.
    pub variable: Option<&'static str>,
    /// The syntax of the setting's values.
    pub syntax: Syntax,
    /// The number of values that the setting takes.
    pub arity: Arity,
    /// The placeholder for the value in the help.
    pub value_name: &'static str,
    /// The value that applies if no source provides one.
    pub default: Option<&'static str>,
    /// True if an empty value turns a feature off. Otherwise an empty value is treated as not given.
    pub keeps_empty: bool,
    /// True if all hosts need the same value, so that a host without one adopts the network's.
    pub is_shared: bool,
    /// The help pages and lists that show the setting.
    pub visibility: Visibility,
    /// The setting's one-line description in the help.
    pub help: &'static str,
    /// A further paragraph for the long help.
    pub details: Option<&'static str>,
}

/// The syntax of a setting's value, which decides what [`spelling`](crate::spelling) strips from it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Syntax {
    /// On or off. The flag alone means on.
    Switch,
    /// A number, an address or the like. Blanks, quotes and a trailing comment are stripped.
    Plain,
    /// One of these keywords, cleaned like [`Syntax::Plain`].
    Keyword(&'static [Keyword]),
    /// A name, which may contain `#`. Blanks and quotes are stripped.
    Name,
    /// A path, cleaned like [`Syntax::Name`]. Its bytes need not be UTF-8.
    Path,
    /// A secret, which is never shown. Only the first line that is not blank is used.
    Secret,
    /// Free text, from which nothing is stripped.
    Text,
}

/// One of the words that a setting accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Keyword {
    /// The keyword as it is typed.
    pub name: &'static str,
    /// A second spelling.
    pub alias: Option<&'static str>,
    /// The keyword's one-line description in the help.
    pub help: &'static str,
}

/// The number of values that a setting takes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Arity {
    /// At most one value.
    One,
    /// At most one value, which follows `=`. The flag alone means `true`.
    Implied,
    /// One value for each time that the flag is given.
    Repeated,
    /// A list of values for each time that the flag is given.
    List,
}

/// The help pages and lists that show a setting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Visibility {
    /// The setting is shown in `-h`, `--help` and `weft settings`.
    Common,
    /// The setting is shown in `--help` and `weft settings`.
    Rare,
    /// The setting is accepted, but not shown anywhere.
    Hidden,
}

impl Definition {
    /// Returns the flag with its dashes, or `None` for the setting that is given as operands.
    pub fn flag(&self) -> Option<String> {
        match self.name {
            PEERS => None,
            name if name.len() == 1 => Some(format!("-{name}")),
            name => Some(format!("--{name}")),
        }
    }

    pub(crate) const fn switch(name: &'static str) -> Self {
        Self::value(name, "", Syntax::Switch).default("false")
    }

    pub(crate) const fn value(name: &'static str, value_name: &'static str, syntax: Syntax) -> Self {
        Self {
            name,
            alias: None,
            variable: None,
            syntax,
            arity: Arity::One,
            value_name,
            default: None,
            keeps_empty: false,
            is_shared: false,
            visibility: Visibility::Rare,
            help: "",
            details: None,
        }
    }

    pub(crate) const fn alias(self, alias: &'static str) -> Self {
        Self { alias: Some(alias), ..self }
    }

    pub(crate) const fn variable(self, variable: &'static str) -> Self {
        Self { variable: Some(variable), ..self }
    }

    pub(crate) const fn arity(self, arity: Arity) -> Self {
        Self { arity, ..self }
    }

    pub(crate) const fn default(self, default: &'static str) -> Self {
        Self { default: Some(default), ..self }
    }

    pub(crate) const fn keep_empty(self) -> Self {
        Self { keeps_empty: true, ..self }
    }

    pub(crate) const fn shared(self) -> Self {
        Self { is_shared: true, ..self }
    }

    pub(crate) const fn common(self) -> Self {
        Self { visibility: Visibility::Common, ..self }
    }

    pub(crate) const fn hidden(self) -> Self {
        Self { visibility: Visibility::Hidden, ..self }
    }

    pub(crate) const fn help(self, help: &'static str) -> Self {
        Self { help, ..self }
    }

    pub(crate) const fn details(self, details: &'static str) -> Self {
        Self { details: Some(details), ..self }
    }
}
