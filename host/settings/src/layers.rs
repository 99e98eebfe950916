//! The sources of settings, and the one rule for which of them wins: flag, variable, file, network, default.

use std::collections::BTreeMap;
use std::env;
use std::ffi::OsString;

use crate::definition::Definition;
use crate::error::SettingsError;
use crate::file::ConfigFile;
use crate::table;
use crate::value::{Source, Value};

/// The values on a command line as they were typed, by the name of their setting.
pub type Flags = BTreeMap<&'static str, Vec<OsString>>;

/// The raw values from each source of settings. It has no `Debug`, since it may hold the password.
#[derive(Clone, Default)]
pub struct Layers {
    /// The command line.
    pub flags: Flags,
    /// weft's environment variables, by name.
    pub variables: BTreeMap<String, OsString>,
    /// The configuration file.
    pub file: ConfigFile,
    /// The network's values for shared settings, by name.
    pub network: BTreeMap<String, String>,
}

impl Layers {
    /// Combines these flags with the environment variables of this process and its configuration file.
    ///
    /// # Errors
    /// The file cannot be read, or is malformed.
    pub fn read(flags: Flags) -> Result<Self, SettingsError> {
        let variables = env::vars_os()
            .filter_map(|(name, value)| Some((name.into_string().ok()?, value)))
            .filter(|(name, _)| name.starts_with("WEFT_"))
            .collect();
        let file = ConfigFile::read().map_err(SettingsError::File)?;
        Ok(Self { flags, variables, file, network: BTreeMap::new() })
    }

    /// Returns a setting's value from the highest layer that has one.
    pub(crate) fn resolve(&self, definition: &'static Definition) -> Result<Value, SettingsError> {
        if let Some(value) = self.given(definition)? {
            return Ok(value);
        }
        match self.network.get(definition.name) {
            Some(text) if self.leaves_to_network(definition)? => Value::new(definition, Source::Network, text),
            Some(_) | None => Ok(Value::default_of(definition)),
        }
    }

    /// Returns whether the network's value applies to a setting that this host does not set. The network's default
    /// subnet applies only together with the network's range.
    pub(crate) fn leaves_to_network(&self, definition: &Definition) -> Result<bool, SettingsError> {
        if definition.name == "ipalloc-default-subnet" {
            return Ok(self.given(table::find("ipalloc-range")?)?.is_none());
        }
        Ok(definition.is_shared)
    }

    /// Returns a setting's value from a flag, a variable or the file, if any of them has one.
    fn given(&self, definition: &'static Definition) -> Result<Option<Value>, SettingsError> {
        if let Some(value) = self.flag_or_variable(definition)? {
            return Ok(Some(value));
        }
        // A password file wins over a password, so the file's would override a password from a higher layer.
        if definition.name == "password-file" && self.flag_or_variable(table::find("password")?)?.is_some() {
            return Ok(None);
        }
        match self.file.get(definition.name) {
            Some((raw, source)) => Value::given(definition, source, raw),
            None => Ok(None),
        }
    }

    /// Returns a setting's value from its flag, or else from its variable. Even an empty flag hides the variable.
    fn flag_or_variable(&self, definition: &'static Definition) -> Result<Option<Value>, SettingsError> {
        if let Some(raw) = self.flags.get(definition.name) {
            return Value::given(definition, Source::Flag, raw);
        }
        match definition.variable.and_then(|name| self.variables.get_key_value(name)) {
            Some((name, raw)) => Value::given(definition, Source::Variable(name.clone()), std::slice::from_ref(raw)),
            None => Ok(None),
        }
    }
}
