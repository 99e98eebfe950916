//! Reads an OCI bundle's `config.json` and adds hooks to it.
//!
//! It stays a JSON value, so unknown fields are preserved. Format: the OCI runtime specification 1.0, `config.md` and
//! `config-linux.md`.

use std::ffi::OsStr;
use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};

use anyhow::anyhow;
use serde_json::{Map, Value, json};
use weft_api::values::{listed, unquoted};
use weft_linux::system::files::{self, Durability};
use weft_wire::NetworkKey;

use crate::{AddressSpec, ParseAddressError, cannot, take_object};

/// A bundle's configuration.
#[derive(Debug, Clone)]
pub struct Bundle {
    path: PathBuf,
    config: Map<String, Value>,
}

impl Bundle {
    /// Reads the configuration of the bundle in this directory.
    ///
    /// # Errors
    /// It cannot be read, or is not JSON.
    pub fn open(dir: &Path) -> anyhow::Result<Self> {
        let path = dir.join("config.json");
        let text = files::read(&path, files::MAX_RECORDS).map_err(cannot("read", &path))?;
        let config = serde_json::from_slice(&text);
        let config = config.map_err(|error| anyhow!("{} is not a JSON object: {error}", path.display()))?;
        Ok(Self { path, config })
    }

    /// Whether the container gets a network namespace of its own and does not refuse ours: not so with
    /// the host's network, another container's, or `WEFT_CIDR=none`.
    pub fn wants_network(&self) -> bool {
        let namespaces = self.list("linux", "namespaces");
        let network = namespaces.iter().find(|ns| ns["type"] == "network");
        let fresh = network.is_some_and(|ns| ns["path"].as_str().is_none_or(str::is_empty));
        fresh && !refuses(self.weft_cidr())
    }

    /// What the container's environment asks for, without blanks and quotation marks around it; the last one counts, as for
    /// a program.
    pub fn weft_cidr(&self) -> Option<&str> {
        wanted_cidr(self.env())
    }

    /// The network its environment asks for.
    pub fn weft_network(&self) -> Option<&str> {
        wanted_network(self.env())
    }

    /// Whether its environment asks for `/etc/hosts` as Docker wrote it.
    pub fn keeps_hosts(&self) -> bool {
        is_on(self.env(), NO_REWRITE_HOSTS)
    }

    /// Whether its environment asks for the name servers that Docker gave it.
    pub fn keeps_resolvers(&self) -> bool {
        is_on(self.env(), WITHOUT_DNS)
    }

    /// Whether its environment asks for multicast to go over Docker's networks.
    pub fn keeps_multicast(&self) -> bool {
        is_on(self.env(), NO_MULTICAST_ROUTE)
    }

    fn env(&self) -> impl DoubleEndedIterator<Item = &str> + Clone {
        self.list("process", "env").iter().filter_map(Value::as_str)
    }

    /// The host name the container will have.
    pub fn hostname(&self) -> Option<&str> {
        self.config.get("hostname")?.as_str()
    }

    /// The file on the host that is mounted at a path in the container.
    pub fn mounted_from(&self, destination: &str) -> Option<&Path> {
        let mounts = self.config.get("mounts")?.as_array()?;
        let found = mounts.iter().rfind(|m| m["destination"] == destination)?;
        found["source"].as_str().map(Path::new)
    }

    /// Adds our hooks behind those that are there: one that attaches before the first process runs,
    /// one that frees when the last has ended.
    pub fn add_hooks(&mut self, program: &Path, socket: Option<&OsStr>) {
        let hook = |what: &str| {
            let mut args = vec!["weft".to_owned(), "hook".to_owned(), what.to_owned()];
            args.extend(socket.map(|socket| socket.to_string_lossy().into_owned()));
            json!({ "path": program.to_string_lossy(), "args": args, "timeout": HOOK_SECONDS })
        };
        let mut hooks = take_object(&mut self.config, "hooks");
        for (stage, what) in [("createRuntime", ATTACH), ("poststop", FREE)] {
            // Go writes `null` for an empty list.
            let mut list = hooks.remove(stage).and_then(|l| l.as_array().cloned()).unwrap_or_default();
            list.push(hook(what));
            hooks.insert(stage.to_owned(), Value::Array(list));
        }
        self.config.insert("hooks".to_owned(), Value::Object(hooks));
    }

    fn list(&self, outer: &str, inner: &str) -> &[Value] {
        self.config.get(outer).and_then(|part| part.get(inner)).and_then(Value::as_array).map_or(&[], Vec::as_slice)
    }

    /// Writes it back atomically.
    pub fn save(&self) -> anyhow::Result<()> {
        let fresh = self.path.with_extension("json.weft");
        let saved = files::replace(&self.path, &fresh, 0o600, Durability::Unsynced, |file| {
            file.set_permissions(fs::metadata(&self.path)?.permissions())?;
            file.write_all(Value::Object(self.config.clone()).to_string().as_bytes())
        });
        saved.map_err(cannot("write", &self.path))
    }
}

/// Whether an environment, `NAME=VALUE` each, has a switch on; the last one counts.
pub(crate) fn is_on<'a>(entries: impl DoubleEndedIterator<Item = &'a str>, name: &str) -> bool {
    let mut values = entries.filter_map(|entry| entry.strip_prefix(name)?.strip_prefix('='));
    let value = unquoted(values.next_back().unwrap_or_default()).to_lowercase();
    !["", "0", "false", "no", "off", "n", "f"].contains(&value.as_str())
}

/// What an environment, `NAME=VALUE` each, asks for with `WEFT_CIDR`, or by its name in Weave Net where that is not set.
pub(crate) fn wanted_cidr<'a>(entries: impl DoubleEndedIterator<Item = &'a str> + Clone) -> Option<&'a str> {
    let last = |name| entries.clone().rev().find_map(|entry| entry.strip_prefix(name));
    let value = last("WEFT_CIDR=").or_else(|| last("WEAVE_CIDR="))?;
    Some(unquoted(value))
}

/// Whether the value of `WEFT_CIDR` keeps a container off the network.
pub(crate) fn refuses(wanted: Option<&str>) -> bool {
    let words = listed(wanted.unwrap_or_default()).map(str::to_lowercase);
    words.eq([REFUSED])
}

/// What such an environment asks for with `WEFT_NETWORK`; the last one counts.
pub(crate) fn wanted_network<'a>(entries: impl DoubleEndedIterator<Item = &'a str>) -> Option<&'a str> {
    let mut values = entries.filter_map(|entry| entry.strip_prefix("WEFT_NETWORK="));
    values.next_back().map(unquoted)
}

/// Parses the value of `WEFT_NETWORK`; empty or unset means the default network.
pub(crate) fn network(wanted: Option<&str>) -> anyhow::Result<NetworkKey> {
    let wanted = wanted.filter(|text| !text.is_empty());
    wanted.map_or(Ok(NetworkKey::Default), NetworkKey::typed).map_err(|error| anyhow!("WEFT_NETWORK: {error}"))
}

/// Parses the value of `WEFT_CIDR`; empty or unset means an address in the default subnet.
pub(crate) fn addresses(wanted: Option<&str>) -> anyhow::Result<Vec<AddressSpec>> {
    let words = listed(wanted.unwrap_or_default());
    let addresses: Result<_, ParseAddressError> = words.map(|word| word.to_lowercase().parse()).collect();
    addresses.map_err(|error| anyhow!("WEFT_CIDR: {error}"))
}

/// Switches of a container's environment.
pub(crate) const NO_REWRITE_HOSTS: &str = "WEFT_NO_REWRITE_HOSTS";
pub(crate) const WITHOUT_DNS: &str = "WEFT_WITHOUT_DNS";
pub(crate) const NO_MULTICAST_ROUTE: &str = "WEFT_NO_MULTICAST_ROUTE";
/// The value of `WEFT_CIDR` that keeps a container off the network, in any case.
const REFUSED: &str = "none";
/// The hook that attaches, as `weft hook` knows it.
pub(super) const ATTACH: &str = "attach";
/// The hook that frees.
pub(super) const FREE: &str = "free";
/// When runc kills a hook, in seconds: later than the hook itself gives up.
const HOOK_SECONDS: u64 = 360;

#[cfg(test)]
mod tests {
    use super::*;

    fn bundle(config: Value) -> Bundle {
        let path = PathBuf::from("/nonexistent/config.json");
        let config = config.as_object().unwrap().clone();
        Bundle { path, config }
    }

    fn with_network(network: Value) -> Bundle {
        bundle(json!({ "linux": { "namespaces": [{ "type": "pid" }, network] } }))
    }

    #[test]
    fn only_containers_with_a_network_of_their_own_are_attached() {
        assert!(with_network(json!({ "type": "network" })).wants_network());
        assert!(with_network(json!({ "type": "network", "path": "" })).wants_network());
        let shared = json!({ "type": "network", "path": "/proc/17/ns/net" });
        assert!(!with_network(shared).wants_network());
        assert!(!with_network(json!({ "type": "ipc" })).wants_network());
        assert!(!bundle(json!({})).wants_network());
    }

    #[test]
    fn the_environment_chooses_addresses_or_none() {
        let with = |env: Value| {
            bundle(json!({
                "process": { "env": env },
                "linux": { "namespaces": [{ "type": "network" }] },
            }))
        };
        let refused = with(json!(["A=1", "WEFT_CIDR=none"]));
        assert!(!refused.wants_network());
        // Compose keeps the quotation marks of `- WEFT_CIDR="none"`.
        for refused in ["\"none\"", "None", " none,"] {
            let refused = with(json!([format!("WEFT_CIDR={refused}")]));
            assert!(!refused.wants_network(), "{:?}", refused.weft_cidr());
        }
        let chosen = with(json!(["WEFT_CIDR=none", "WEFT_CIDR= net:10.2.0.0/16 "]));
        assert_eq!(chosen.weft_cidr(), Some("net:10.2.0.0/16"));
        assert!(chosen.wants_network());
        assert_eq!(with(json!(["XWEFT_CIDR=none", 7])).weft_cidr(), None);
        let by_image = with(json!(["WEFT_CIDR=", "WEAVE_CIDR=10.2.0.9/24"]));
        assert_eq!(by_image.weft_cidr(), Some(""));
        assert_eq!(with(Value::Null).weft_cidr(), None);
    }

    #[test]
    fn hooks_are_added_and_all_else_stays() {
        let dir = tempfile::TempDir::new().unwrap();
        let before = json!({
            "ociVersion": "1.0.2-dev", "unknown": { "deep": [1.5, null, "x"] },
            "hooks": { "prestart": [{ "path": "/proc/1/exe" }], "createRuntime": [{ "path": "/other" }] },
        });
        fs::write(dir.path().join("config.json"), before.to_string()).unwrap();
        let mut bundle = Bundle::open(dir.path()).unwrap();
        bundle.add_hooks(Path::new("/usr/bin/weft"), Some(OsStr::new("/s")));
        bundle.save().unwrap();
        let after = Bundle::open(dir.path()).unwrap().config;
        let hook =
            |what| json!({ "path": "/usr/bin/weft", "args": ["weft", "hook", what, "/s"], "timeout": HOOK_SECONDS });
        let mut expected = before;
        expected["hooks"]["createRuntime"] = json!([{ "path": "/other" }, hook("attach")]);
        expected["hooks"]["poststop"] = json!([hook("free")]);
        assert_eq!(Value::Object(after), expected);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn a_configuration_without_hooks_gets_them() {
        for config in [json!({}), json!({ "hooks": null }), json!({ "hooks": { "poststop": null } })] {
            let mut bundle = bundle(config);
            bundle.add_hooks(Path::new("/w"), None);
            let hooks = &bundle.config["hooks"];
            assert_eq!(hooks["createRuntime"][0]["args"], json!(["weft", "hook", "attach"]));
            assert_eq!(hooks["poststop"][0]["args"], json!(["weft", "hook", "free"]));
        }
    }

    #[test]
    fn the_last_mount_at_a_path_counts() {
        let bundle = bundle(json!({ "mounts": [
            { "destination": "/etc/resolv.conf", "source": "/a" },
            { "destination": "/etc/hosts", "source": "/b" },
            { "destination": "/etc/resolv.conf", "source": "/c" },
        ] }));
        assert_eq!(bundle.mounted_from("/etc/resolv.conf"), Some(Path::new("/c")));
        assert_eq!(bundle.mounted_from("/etc/passwd"), None);
    }

    #[test]
    fn damaged_configurations_are_said() {
        let dir = tempfile::TempDir::new().unwrap();
        let path = dir.path().join("config.json");
        for text in ["", "[]", "{", "\u{fffd}"] {
            fs::write(&path, text).unwrap();
            let error = Bundle::open(dir.path()).unwrap_err();
            let message = error.to_string();
            assert!(message.contains("is not a JSON object"), "{text:?}: {message}");
        }
    }

    #[test]
    fn what_is_not_asked_for_is_an_address_of_the_default_subnet() {
        assert_eq!(addresses(None).unwrap(), []);
        assert_eq!(network(None).unwrap(), NetworkKey::Default);
        assert_eq!(network(Some("name:blue")).unwrap().to_string(), "name:blue");
        assert!(network(Some("a b")).is_err());
        assert_eq!(addresses(Some(" ")).unwrap(), []);
        for both in [
            "net:default 10.2.0.1/16",
            "net:default,10.2.0.1/16",
            "'net:default', '10.2.0.1/16'",
            "NET:Default IP:10.2.0.1/16",
        ] {
            assert_eq!(addresses(Some(both)).unwrap().len(), 2, "{both}");
        }
    }
}
