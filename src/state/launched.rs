//! The settings of the last launch, to detect a launch that omits some: a manual upgrade usually runs in a new shell,
//! without the original variables.
//!
//! They are in a separate file, since the previous release would reject a state file with extra fields.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};
use weft_api::types::Setting;

use super::private_file;
use super::store::{look, parse};

/// `weft reset` deletes both.
const FILE: &str = "launched.json";
const FRESH: &str = ".state-launched";
/// What must be the same on all hosts, beside the password.
const SHARED: [&str; 5] = ["cluster", "dns-domain", "ipalloc-range", "mtu", "port"];

/// The settings of a run that its peers depend on.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct Launched {
    /// Whether it had the network's password.
    pub(crate) password: bool,
    /// Those of [`SHARED`], by name.
    #[serde(default)]
    settings: BTreeMap<String, String>,
}

impl Launched {
    pub(crate) fn new(settings: &[Setting], password: bool) -> Self {
        let shared = { settings.iter() }.filter(|setting| SHARED.contains(&&*setting.name));
        let settings = shared.map(|setting| (setting.name.clone(), setting.value.clone()));
        Self {
            password,
            settings: settings.collect(),
        }
    }

    /// The last run with this state directory; none if there was none, or nothing is known of it.
    pub(crate) fn last(dir: &Path) -> Option<Self> {
        private_file::load(dir, FILE).ok()?.or_else(|| {
            // Up to release 0.1.0 only a password that took the place of another left a trace.
            let state = parse(dir, &look(dir).ok()??).ok()?;
            let password = !state.passwords.is_empty();
            password.then(|| Self {
                password,
                ..Self::default()
            })
        })
    }

    /// Its `--ipalloc-range`.
    pub(crate) fn into_range(mut self) -> Option<String> {
        self.settings.remove("ipalloc-range")
    }

    pub(crate) fn save(&self, dir: &Path) -> io::Result<()> {
        private_file::save(dir, FRESH, FILE, self)
    }

    /// The flags of that run that are missing among these settings, where the default is something else.
    pub(crate) fn missing(&self, now: &[Setting]) -> Vec<String> {
        let of_default = now.iter().filter(|setting| setting.from == "default");
        let changed = of_default.filter_map(|setting| {
            let before = self.settings.get(&setting.name)?;
            let value = if before.is_empty() { "''" } else { before };
            (*before != setting.value).then(|| format!("--{} {value}", setting.name))
        });
        changed.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{released, sample};
    use super::super::{PasswordState, Store};
    use super::*;

    fn setting(name: &str, value: &str, from: &str) -> Setting {
        let [name, value, from] = [name, value, from].map(str::to_owned);
        Setting { name, value, from }
    }

    #[test]
    fn what_the_next_launch_leaves_out_is_known() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(Launched::last(dir.path()), None);
        let given = [
            setting("port", "7000", "command line"),
            setting("ipalloc-range", "", "WEFT_IPALLOC_RANGE"),
            setting("mtu", "1376", "default"),
            setting("log-level", "debug", "command line"),
        ];
        let launched = Launched::new(&given, true);
        launched.save(dir.path()).unwrap();
        let last = Launched::last(dir.path()).unwrap();
        assert_eq!(last, launched);
        assert_eq!(last.missing(&given), Vec::<String>::new());
        let later = [
            setting("port", "6783", "default"),
            setting("ipalloc-range", "10.32.0.0/12", "default"),
            setting("mtu", "9000", "command line"),
            setting("log-level", "info", "default"),
        ];
        assert_eq!(last.missing(&later), ["--port 7000", "--ipalloc-range ''"]);
    }

    #[test]
    fn a_state_of_before_tells_of_a_password_that_took_the_place_of_another() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path()).unwrap();
        for mut state in [released(), sample()] {
            store.save(&state).unwrap();
            assert_eq!(Launched::last(dir.path()), None);
            let (key, since) = (None, 1);
            let password = PasswordState { key, since };
            state.passwords.insert("5be1c07d".to_owned(), password);
            store.save(&state).unwrap();
            assert!(Launched::last(dir.path()).unwrap().password);
        }
    }
}
