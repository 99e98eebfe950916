//! Reads an OCI bundle's `config.json` and adds hooks to it.
//!
//! The file stays a JSON value, so unknown fields are preserved. Format: the OCI runtime specification 1.0,
//! `config.md` and `config-linux.md`.

use std::ffi::OsStr;
use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};

use anyhow::anyhow;
use serde_json::{Map, Value, json};
use weft_api::values::{listed, unquoted};
use weft_attach::{AddressSpec, ParseAddressError};
use weft_linux::system::files::{self, Durability};
use weft_wire::NetworkKey;

use crate::files::{io_error_context, take_object};

/// The `config.json` of an OCI bundle.
#[derive(Debug, Clone)]
pub struct Bundle {
    path: PathBuf,
    config: Map<String, Value>,
}

impl Bundle {
    /// Reads the configuration of the bundle in this directory.
    ///
    /// # Errors
    /// Fails if the file cannot be read or is not a JSON object.
    pub fn open(dir: &Path) -> anyhow::Result<Self> {
        let path = dir.join("config.json");
        let text = files::read(&path, files::MAX_RECORDS_FILE_SIZE).map_err(io_error_context("read", &path))?;
        let config = serde_json::from_slice(&text)
            .map_err(|error| anyhow!("{} is not a JSON object: {error}", path.display()))?;
        Ok(Self { path, config })
    }

    /// Returns whether the container should be attached. False if it shares the network namespace of the host or of
    /// another container, or sets `WEFT_CIDR=none`.
    pub fn wants_network(&self) -> bool {
        let namespaces = self.list("linux", "namespaces");
        let network = namespaces.iter().find(|ns| ns["type"] == "network");
        let has_own_namespace = network.is_some_and(|ns| ns["path"].as_str().is_none_or(str::is_empty));
        has_own_namespace && !opts_out(self.weft_cidr())
    }

    /// Returns the container's last `WEFT_CIDR` (or else `WEAVE_CIDR`), without surrounding blanks and quotation marks.
    pub fn weft_cidr(&self) -> Option<&str> {
        wanted_cidr(self.env())
    }

    /// Returns the value of `WEFT_NETWORK` in the container's environment.
    pub fn weft_network(&self) -> Option<&str> {
        wanted_network(self.env())
    }

    /// Returns whether the container's environment asks to leave `/etc/hosts` as Docker wrote it.
    pub fn keeps_hosts(&self) -> bool {
        is_on(self.env(), NO_REWRITE_HOSTS)
    }

    /// Returns whether the container's environment asks to keep the name servers that Docker gave it.
    pub fn keeps_name_servers(&self) -> bool {
        is_on(self.env(), WITHOUT_DNS)
    }

    /// Returns whether the container's environment asks for multicast to go over Docker's networks.
    pub fn keeps_multicast(&self) -> bool {
        is_on(self.env(), NO_MULTICAST_ROUTE)
    }

    fn env(&self) -> impl DoubleEndedIterator<Item = &str> + Clone {
        self.list("process", "env").iter().filter_map(Value::as_str)
    }

    /// Returns the host name that the container will have.
    pub fn hostname(&self) -> Option<&str> {
        self.config.get("hostname")?.as_str()
    }

    /// Returns the file on the host that is mounted at `destination` in the container.
    pub fn mounted_from(&self, destination: &str) -> Option<&Path> {
        let mounts = self.config.get("mounts")?.as_array()?;
        let mount = mounts.iter().rfind(|mount| mount["destination"] == destination)?;
        mount["source"].as_str().map(Path::new)
    }

    /// Appends weft's two hooks: one attaches the container before its first process runs, the other detaches it after
    /// its last process has exited.
    pub fn add_hooks(&mut self, program: &Path, socket: Option<&OsStr>) {
        let mut hooks = take_object(&mut self.config, "hooks");
        for (stage, hook_name) in [("createRuntime", ATTACH), ("poststop", FREE)] {
            let mut args = vec!["weft".to_owned(), "hook".to_owned(), hook_name.to_owned()];
            args.extend(socket.map(|socket| socket.to_string_lossy().into_owned()));

            // Go writes `null` for an empty list.
            let mut list = hooks.remove(stage).and_then(|list| list.as_array().cloned()).unwrap_or_default();
            list.push(json!({ "path": program.to_string_lossy(), "args": args, "timeout": HOOK_TIMEOUT_SECONDS }));
            hooks.insert(stage.to_owned(), Value::Array(list));
        }
        self.config.insert("hooks".to_owned(), Value::Object(hooks));
    }

    fn list(&self, outer: &str, inner: &str) -> &[Value] {
        self.config.get(outer).and_then(|part| part.get(inner)).and_then(Value::as_array).map_or(&[], Vec::as_slice)
    }

    /// Replaces the bundle's `config.json` atomically.
    pub fn save(&self) -> anyhow::Result<()> {
        let temporary = self.path.with_extension("json.weft");
        files::replace(&self.path, &temporary, 0o600, Durability::Unsynced, |file| {
            file.set_permissions(fs::metadata(&self.path)?.permissions())?;
            file.write_all(Value::Object(self.config.clone()).to_string().as_bytes())
        })
        .map_err(io_error_context("write", &self.path))
    }
}

/// Returns whether a boolean variable is switched on in a list of `NAME=VALUE` entries.
pub(crate) fn is_on<'a>(entries: impl DoubleEndedIterator<Item = &'a str>, name: &str) -> bool {
    let value = last_value(entries, name).unwrap_or_default().to_lowercase();
    !["", "0", "false", "no", "off", "n", "f"].contains(&value.as_str())
}

/// Returns the value of `WEFT_CIDR`, or else of Weave Net's `WEAVE_CIDR`, from a list of `NAME=VALUE` entries.
pub(crate) fn wanted_cidr<'a>(entries: impl DoubleEndedIterator<Item = &'a str> + Clone) -> Option<&'a str> {
    last_value(entries.clone(), "WEFT_CIDR").or_else(|| last_value(entries, "WEAVE_CIDR"))
}

/// Returns whether this value of `WEFT_CIDR` keeps a container off the network.
pub(crate) fn opts_out(wanted: Option<&str>) -> bool {
    let words = listed(wanted.unwrap_or_default()).map(str::to_lowercase);
    words.eq([OPT_OUT_VALUE])
}

/// Returns the value of `WEFT_NETWORK` from a list of `NAME=VALUE` entries.
pub(crate) fn wanted_network<'a>(entries: impl DoubleEndedIterator<Item = &'a str>) -> Option<&'a str> {
    last_value(entries, "WEFT_NETWORK")
}

/// Returns the unquoted value of a variable in a list of `NAME=VALUE` entries. The last entry of that name wins.
fn last_value<'a>(entries: impl DoubleEndedIterator<Item = &'a str>, name: &str) -> Option<&'a str> {
    let mut values = entries.filter_map(|entry| entry.strip_prefix(name)?.strip_prefix('='));
    values.next_back().map(unquoted)
}

/// Parses the value of `WEFT_NETWORK`; empty or unset means the default network.
pub(crate) fn network(wanted: Option<&str>) -> anyhow::Result<NetworkKey> {
    match wanted {
        None | Some("") => Ok(NetworkKey::Default),
        Some(text) => NetworkKey::from_user_input(text).map_err(|error| anyhow!("WEFT_NETWORK: {error}")),
    }
}

/// Parses the value of `WEFT_CIDR`; empty or unset means an address in the default subnet.
pub(crate) fn addresses(wanted: Option<&str>) -> anyhow::Result<Vec<AddressSpec>> {
    let words = listed(wanted.unwrap_or_default());
    let addresses: Result<_, ParseAddressError> = words.map(|word| word.to_lowercase().parse()).collect();
    addresses.map_err(|error| anyhow!("WEFT_CIDR: {error}"))
}

/// The container's environment variable that leaves `/etc/hosts` as Docker wrote it.
pub(crate) const NO_REWRITE_HOSTS: &str = "WEFT_NO_REWRITE_HOSTS";
/// The container's environment variable that leaves `/etc/resolv.conf` as Docker wrote it.
pub(crate) const WITHOUT_DNS: &str = "WEFT_WITHOUT_DNS";
/// The container's environment variable that leaves out the multicast route over weft.
pub(crate) const NO_MULTICAST_ROUTE: &str = "WEFT_NO_MULTICAST_ROUTE";
/// The value of `WEFT_CIDR` that keeps a container off the network. It is matched case-insensitively.
const OPT_OUT_VALUE: &str = "none";
/// The argument of `weft hook` that attaches a container.
pub(super) const ATTACH: &str = "attach";
/// The argument of `weft hook` that detaches a container after it has exited.
pub(super) const FREE: &str = "free";
/// The time after which runc kills a hook. It exceeds the hook's own longest timeout.
const HOOK_TIMEOUT_SECONDS: u64 = 360;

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
    fn weft_cidr_selects_addresses_or_opts_out() {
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
    fn adding_hooks_preserves_the_rest_of_the_configuration() {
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
        let hook = |what| json!({ "path": "/usr/bin/weft", "args": ["weft", "hook", what, "/s"], "timeout": HOOK_TIMEOUT_SECONDS });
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
    fn the_last_mount_at_a_path_wins() {
        let bundle = bundle(json!({ "mounts": [
            { "destination": "/etc/resolv.conf", "source": "/a" },
            { "destination": "/etc/hosts", "source": "/b" },
            { "destination": "/etc/resolv.conf", "source": "/c" },
        ] }));
        assert_eq!(bundle.mounted_from("/etc/resolv.conf"), Some(Path::new("/c")));
        assert_eq!(bundle.mounted_from("/etc/passwd"), None);
    }

    #[test]
    fn a_malformed_configuration_is_an_error() {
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
    fn weft_cidr_and_weft_network_are_parsed_and_have_defaults() {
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
