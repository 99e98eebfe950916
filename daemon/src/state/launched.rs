//! The settings of the last launch. A host that has taken them from its network keeps them. Any other is warned if a
//! launch omits some: a manual upgrade usually runs in a new shell, without the original variables.
//!
//! The settings are in a separate file, since the previous release would reject a state file with extra fields.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};
use weft_settings::{Settings, Source};

use super::private_file;

/// The file in the state directory. `weft reset` deletes it and its temporary file.
const FILE: &str = "launched.json";
const TEMP_FILE: &str = ".state-launched";

/// The settings of a run that its peers depend on.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Launched {
    /// True if the run had the network's password, or a certificate.
    pub password: bool,
    /// True if the password is known to have been read exactly as written. Releases before 0.3.0 do not record this.
    #[serde(default)]
    pub(crate) exact_password: bool,
    /// True if the settings were adopted from the network.
    #[serde(default)]
    pub(crate) adopted: bool,
    /// The settings that must be the same on all hosts, by name.
    #[serde(default)]
    settings: BTreeMap<String, String>,
}

impl Launched {
    pub(crate) fn new(settings: &Settings, password: bool) -> Self {
        let shared = settings.values().iter().filter(|value| value.definition.is_shared);
        Self {
            password,
            exact_password: false,
            adopted: settings.values().iter().any(|value| value.source == Source::Network),
            settings: shared.map(|value| (value.definition.name.to_owned(), value.to_string())).collect(),
        }
    }

    /// Returns the record of a run of which it is only known that it had a password or a certificate.
    pub(crate) fn with_password() -> Self {
        Self { password: true, ..Self::default() }
    }

    /// Returns a record that gives the next launch the network's settings.
    pub(crate) fn adopting(settings: BTreeMap<String, String>, password: bool) -> Self {
        Self { password, exact_password: false, adopted: true, settings }
    }

    /// Returns whether the run may have read its password differently from how it is written.
    pub fn may_have_altered_password(&self) -> bool {
        self.password && !self.exact_password
    }

    /// Loads the record of the last run with this state directory, or returns `None` if nothing is known of one.
    pub fn last(dir: &Path) -> Option<Self> {
        private_file::load(dir, FILE).ok()?.or_else(|| {
            // Up to release 0.1.0 only a password that took the place of another left a trace.
            let state = crate::state::peek(dir)?;
            (!state.passwords.is_empty()).then(Self::with_password)
        })
    }

    /// Returns the run's shared settings, by name.
    pub(crate) fn into_settings(self) -> BTreeMap<String, String> {
        self.settings
    }

    pub(crate) fn save(&self, dir: &Path) -> io::Result<()> {
        private_file::save(dir, TEMP_FILE, FILE, self)
    }

    /// Adds to the record in `dir` that the run has a certificate. The first host is launched without one, and must not
    /// start a network of its own if it loses its state file.
    pub(super) fn record_certificate(dir: &Path) -> io::Result<()> {
        match Self::last(dir) {
            Some(last) if !last.password => Self { password: true, ..last }.save(dir),
            Some(_) | None => Ok(()),
        }
    }

    /// Returns the flags of the recorded run that these settings omit, if the default differs from the recorded value.
    pub fn missing(&self, now: &Settings) -> Vec<String> {
        let mut flags = Vec::new();
        for value in now.values().iter().filter(|value| value.source == Source::Default) {
            let name = value.definition.name;
            if let Some(before) = self.settings.get(name).filter(|before| **before != value.to_string()) {
                flags.push(format!("--{name} {}", if before.is_empty() { "''" } else { before }));
            }
        }
        flags
    }
}

#[cfg(test)]
mod tests {
    use weft_peer::state::PasswordState;
    use weft_router::NetworkSettings;
    use weft_settings::Layers;

    use super::super::Store;
    use super::super::tests::{released, sample};
    use super::*;

    fn settings(flags: &[(&'static str, &str)]) -> Settings {
        let flags = flags.iter().map(|&(name, value)| (name, vec![value.into()])).collect();
        Settings::merge(Layers { flags, ..Layers::default() }).unwrap()
    }

    #[test]
    fn the_stored_settings_have_the_names_that_routers_exchange() {
        let stored = Launched::new(&settings(&[]), false).into_settings();
        let expected = [
            "cluster",
            NetworkSettings::DOMAIN,
            NetworkSettings::SUBNET,
            NetworkSettings::RANGES,
            NetworkSettings::MTU,
            "port",
        ];
        assert_eq!(Vec::from_iter(stored.into_keys()), expected);
    }

    #[test]
    fn flags_omitted_by_the_next_launch_are_reported() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(Launched::last(dir.path()), None);
        let given = settings(&[("port", "7000"), ("ipalloc-range", ""), ("log-level", "debug")]);
        let launched = Launched::new(&given, true);
        launched.save(dir.path()).unwrap();
        let last = Launched::last(dir.path()).unwrap();
        assert_eq!(last, launched);
        assert_eq!(last.missing(&given), Vec::<String>::new());
        let later = settings(&[("mtu", "9000")]);
        assert_eq!(last.missing(&later), ["--port 7000", "--ipalloc-range ''"]);
    }

    #[test]
    fn an_old_state_with_a_replaced_password_implies_a_password() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path()).unwrap();
        for mut state in [released(), sample()] {
            store.save(&state).unwrap();
            assert_eq!(Launched::last(dir.path()), None);
            let password = PasswordState { key: None, since: 1 };
            state.passwords.insert("5be1c07d".to_owned(), password);
            store.save(&state).unwrap();
            assert!(Launched::last(dir.path()).unwrap().password);
        }
    }
}
