//! The settings of the last launch. A host that has taken them from its network keeps them. Any other is warned if a
//! launch omits some: a manual upgrade usually runs in a new shell, without the original variables.
//!
//! They are in a separate file, since the previous release would reject a state file with extra fields.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};
use weft_api::types::Setting;
use weft_cli::LaunchArgs;
use weft_cli::commands::launch::parse_launch;
use weft_router::NetworkSettings;

use super::{State, private_file};

/// `weft reset` deletes both.
const FILE: &str = "launched.json";
const FRESH: &str = ".state-launched";
/// What must be the same on all hosts, beside the password.
const SHARED: [&str; 6] = [
    "cluster",
    NetworkSettings::DOMAIN,
    NetworkSettings::RANGES,
    NetworkSettings::SUBNET,
    NetworkSettings::MTU,
    "port",
];
/// Where a setting comes from that was not given, and one that the network has.
const DEFAULT: &str = "default";
const NETWORK: &str = "the network";

/// The settings of a run that its peers depend on.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct Launched {
    /// Whether it had the network's password, or a certificate.
    pub(crate) password: bool,
    /// Whether it is known that the password was read as it was written. Releases before 0.3.0 do not say.
    #[serde(default)]
    pub(crate) exact_password: bool,
    /// Whether they are the network's.
    #[serde(default)]
    pub(crate) adopted: bool,
    /// Those of [`SHARED`], by name.
    #[serde(default)]
    settings: BTreeMap<String, String>,
}

impl Launched {
    pub(crate) fn new(settings: &[Setting], password: bool) -> Self {
        let shared = settings.iter().filter(|setting| SHARED.contains(&&*setting.name));
        Self {
            password,
            exact_password: false,
            adopted: settings.iter().any(|setting| setting.from == NETWORK),
            settings: shared.map(|setting| (setting.name.clone(), setting.value.clone())).collect(),
        }
    }

    /// The next launch is to have the network's settings.
    pub(crate) fn adopting(settings: BTreeMap<String, String>, password: bool) -> Self {
        Self { password, exact_password: false, adopted: true, settings }
    }

    /// Whether the run may have had its password from a line that is read otherwise than it is written.
    pub(crate) fn may_have_altered_password(&self) -> bool {
        self.password && !self.exact_password
    }

    /// The shared settings that are left to the network. A default subnet goes with its range.
    pub(crate) fn untold(settings: &[Setting]) -> BTreeSet<String> {
        let untold = settings.iter().filter(|it| it.from == DEFAULT && SHARED.contains(&&*it.name));
        let mut untold: BTreeSet<String> = untold.map(|setting| setting.name.clone()).collect();
        if !untold.contains(NetworkSettings::RANGES) {
            untold.remove(NetworkSettings::SUBNET);
        }
        untold
    }

    /// Gives a launch these settings where it has none of its own.
    ///
    /// # Errors
    /// One of them is no value for its flag.
    pub(crate) fn hand_down(&self, args: &mut LaunchArgs) -> Result<(), String> {
        let untold = Self::untold(&args.settings);
        let inherited = || self.settings.iter().filter(|(name, _)| untold.contains(*name));
        let is_given = |(name, value): &(&String, &String)| !value.is_empty() || *name == NetworkSettings::RANGES;
        let words: Vec<String> =
            inherited().filter(is_given).map(|(name, value)| format!("--{name}={value}")).collect();
        let parsed = parse_launch(&Vec::from_iter(words.iter().map(String::as_str)))?;
        for (name, value) in inherited() {
            match name.as_str() {
                NetworkSettings::DOMAIN => args.dns.dns_domain.clone_from(&parsed.dns.dns_domain),
                NetworkSettings::RANGES => args.ipam.ipalloc_range.clone_from(&parsed.ipam.ipalloc_range),
                NetworkSettings::SUBNET => args.ipam.ipalloc_default_subnet = parsed.ipam.ipalloc_default_subnet,
                NetworkSettings::MTU => args.mesh.mtu = parsed.mesh.mtu,
                "port" => args.mesh.port = parsed.mesh.port,
                _ => args.identity.cluster.clone_from(&parsed.identity.cluster),
            }
            for setting in args.settings.iter_mut().filter(|setting| setting.name == *name) {
                (setting.value, setting.from) = (value.clone(), NETWORK.to_owned());
            }
        }
        Ok(())
    }

    /// The last run with this state directory; none if there was none, or nothing is known of it.
    pub(crate) fn last(dir: &Path) -> Option<Self> {
        private_file::load(dir, FILE).ok()?.or_else(|| {
            // Up to release 0.1.0 only a password that took the place of another left a trace.
            let state = State::peek(dir)?;
            let password = !state.passwords.is_empty();
            password.then(|| Self { password, ..Self::default() })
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
        let of_default = now.iter().filter(|setting| setting.from == DEFAULT);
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
