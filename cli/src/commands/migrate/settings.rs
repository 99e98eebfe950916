//! Translates Weave Net's settings into weft's configuration file, so that they apply at every later start.
//!
//! Invariant: every flag of Weave Net's router has a [`FlagOutcome`], so that none is dropped silently.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use anyhow::{Context, bail};
use serde_json::json;
use weft_attach::docker_client::ContainerSettings;
use weft_linux::system::files::{self, remove_if_present};
use weft_settings::weave::is_off;
use weft_settings::{Flags, Layers, file, table};
use weft_terminal::output::{joined, lines};
use weft_weave::invocation::PROXY_SOCKET;

use super::BRIDGE;
use super::weave_net::{DEFAULT_API_ADDRESS, Report, flags};

/// The first line of a file that this module wrote.
const HEADER: &str = "# Written by `weft migrate`, from the settings of Weave Net.";
/// The name of the password file beside the configuration file; only root may read it.
const PASSWORD_FILE: &str = "password";
/// weft's MTU unless one is set.
const DEFAULT_MTU: u32 = 1376;

/// Flags with a value that mean the same to weft.
const VALUE_FLAGS: &str = "host mtu conn-limit log-level dns-ttl dns-fallback-timeout http-addr status-addr metrics-addr \
    hostname-from-label hostname-match hostname-replacement";
/// Switches that mean the same to weft.
const SWITCH_FLAGS: &str = "no-discovery no-fastdp tls tlsverify without-dns no-multicast-route no-rewrite-hosts \
    no-default-ipalloc rewrite-inspect";
/// Flags that name a file in Weave Net's container.
const FILE_FLAGS: &str = "tlscacert tlscert tlskey";
/// Flags whose effect is read from the report.
const REPORTED_FLAGS: &str = "port nickname password trusted-subnets ipalloc-range iprange ipalloc-default-subnet no-dns \
    dns-domain dns-listen-address";
/// Flags about Weave Net's container, its parts, or its first start.
const NEEDLESS_FLAGS: &str = "host-root proc-path docker-api docker-bridge weave-bridge datapath resolv-conf db-prefix bufsz \
    resume ipalloc-init min-protocol-version pkt-debug profile plugin plugin-socket plugin-mesh-socket";
/// The settings that the router beside Weave Net has too.
const FIRST_HOST_SETTINGS: &str =
    "host mtu nickname trusted-subnets no-discovery conn-limit ipalloc-range ipalloc-default-subnet no-dns dns-domain";

/// The outcome of the migration for one of Weave Net's flags.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum FlagOutcome {
    Kept,
    Needless,
    /// The flag has no equivalent in weft, for this reason.
    Lost(String),
}

/// weft's settings for a host that had Weave Net.
#[derive(Debug, Default)]
pub(super) struct Settings {
    /// The values of the settings, by their keys in the configuration file.
    values: BTreeMap<String, String>,
    /// The proxy's further addresses.
    listeners: Vec<String>,
    peers: Vec<String>,
    password: Option<String>,
    flag_outcomes: Vec<(String, FlagOutcome)>,
}

impl Settings {
    /// Translates the settings of the Weave Net router in this container.
    pub(super) fn of(service: &ContainerSettings, report: &Report) -> Self {
        let mut settings = Self {
            peers: report.router.targets.clone().unwrap_or_default(),
            password: service.variable("WEAVE_PASSWORD").map(str::to_owned),
            ..Self::default()
        };
        settings.set("bridge", BRIDGE);
        settings.set("http-addr", DEFAULT_API_ADDRESS);
        // Weave Net's script has looked for dockerd's certificates already, and passed on what it found.
        settings.set("no-detect-tls", true);
        if ["", "no"].contains(&service.restart.as_str()) {
            settings.set("no-restart", true);
        }
        if settings.password.is_some() {
            settings.flag_outcomes.push(("WEAVE_PASSWORD".to_owned(), FlagOutcome::Kept));
        }

        for (name, value) in flags(&service.arguments) {
            let outcome = settings.translate_flag(&name, &value, service);
            let flag = match (name.as_str(), value.as_str()) {
                ("H", _) => format!("-H {value}"),
                ("password" | "token", _) | (_, "true") => format!("--{name}"),
                _ => format!("--{name}={value}"),
            };
            settings.flag_outcomes.push((flag, outcome));
        }

        if settings.listeners.is_empty() {
            settings.listeners.push(format!("unix://{PROXY_SOCKET}"));
        }
        settings.translate_report(report);
        settings
    }

    /// Sets weft's equivalent of one flag, if there is one.
    fn translate_flag(&mut self, name: &str, value: &str, service: &ContainerSettings) -> FlagOutcome {
        match name {
            "H" => self.listeners.push(value.to_owned()),
            "password" => self.password = Some(value.to_owned()).filter(|text| !text.is_empty()),
            "proxy" => self.set("no-proxy", is_off(Some(value))),
            "plugin" if is_off(Some(value)) => {
                return FlagOutcome::Lost("weft's plugin also attaches containers that start again".to_owned());
            }
            "name" => return FlagOutcome::Lost("a peer's name in weft is made from its key".to_owned()),
            _ if is_among(SWITCH_FLAGS, name) => self.set(name, !is_off(Some(value))),
            _ if is_among(VALUE_FLAGS, name) => match validation_error(name, value) {
                Some(why) => return FlagOutcome::Lost(why),
                None => self.set(name, value),
            },
            _ if is_among(FILE_FLAGS, name) => {
                // Without the file the proxy does not start, which is safer than a port without TLS.
                let on_host = on_host(Path::new(value), service);
                self.set(name, on_host.as_deref().unwrap_or(value));
            }
            _ if is_among(REPORTED_FLAGS, name) => {}
            _ if is_among(NEEDLESS_FLAGS, name) => return FlagOutcome::Needless,
            _ => return FlagOutcome::Lost("weft has nothing like it".to_owned()),
        }
        FlagOutcome::Kept
    }

    fn translate_report(&mut self, Report { router, ipam, dns }: &Report) {
        self.set("port", router.port);
        self.set("nickname", &router.nick_name);
        if let Some(trusted) = router.trusted_subnets.as_ref().filter(|subnets| !subnets.is_empty()) {
            self.set("trusted-subnets", joined(trusted, ","));
        }
        match ipam {
            None => self.set("ipalloc-range", ""),
            Some(ipam) => {
                self.set("ipalloc-range", ipam.range);
                if ipam.default_subnet != ipam.range {
                    self.set("ipalloc-default-subnet", ipam.default_subnet);
                }
            }
        }
        match dns {
            None => self.set("no-dns", true),
            Some(dns) => {
                self.set("dns-domain", &dns.domain);
                // Running containers keep querying that address.
                self.set("dns-also-listen", &dns.address);
            }
        }
    }

    fn set(&mut self, key: &str, value: impl ToString) {
        self.values.insert(key.to_owned(), value.to_string());
    }

    /// Adds hosts to the peers that the router connects to.
    pub(super) fn with_peers(mut self, more: impl IntoIterator<Item = String>) -> Self {
        self.peers.extend(more);
        self.peers.sort();
        self.peers.dedup();
        self
    }

    pub(super) fn peers(&self) -> &[String] {
        &self.peers
    }

    pub(super) fn password(&self) -> Option<&str> {
        self.password.as_deref()
    }

    /// Returns each flag as it was typed, without secrets, and its outcome.
    pub(super) fn flag_outcomes(&self) -> &[(String, FlagOutcome)] {
        &self.flag_outcomes
    }

    pub(super) fn mtu(&self) -> u32 {
        self.values.get("mtu").and_then(|mtu| mtu.parse().ok()).unwrap_or(DEFAULT_MTU)
    }

    /// Returns whether containers have a route for multicast over the network.
    pub(super) fn routes_multicast(&self) -> bool {
        self.values.get("no-multicast-route").is_none_or(|off| off == "false")
    }

    /// Returns the flags for the router that runs beside Weave Net.
    pub(super) fn flags_for_first_host(&self) -> impl Iterator<Item = String> {
        self.values
            .iter()
            .filter(|(key, _)| is_among(FIRST_HOST_SETTINGS, key))
            .map(|(key, value)| format!("--{key}={value}"))
    }

    /// Writes the settings to the usual file.
    ///
    /// # Errors
    /// If the file cannot be written, or exists and was not written by a migration.
    pub(super) fn write(&self) -> anyhow::Result<()> {
        let path = Path::new(file::DEFAULT_CONFIG_PATH);
        if path.exists() && !is_generated(path) {
            bail!(
                "there is a {} already: move it away, and put into the new one afterwards what it should say",
                path.display()
            );
        }
        let folder = path.parent().unwrap_or(Path::new("/"));
        let password = folder.join(PASSWORD_FILE);
        fs::create_dir_all(folder).with_context(|| not_written(folder))?;
        if let Some(text) = &self.password {
            write_file(&password, &format!("{text}\n"), 0o600)?;
        }
        write_file(path, &self.text(&password), 0o644)
    }

    fn text(&self, password: &Path) -> String {
        let lists = [("peers", json!(self.peers)), ("H", json!(self.listeners))];
        let password = self.password.as_ref().map(|_| ("password-file", json!(password)));
        let values = self.values.iter().map(|(key, value)| (key.as_str(), json!(value)));
        let all = lists.into_iter().chain(password).chain(values);
        // The JSON form of these values is also valid TOML.
        format!("{HEADER}\n{}", lines(all.map(|(key, value)| format!("{key} = {value}"))))
    }
}

fn is_among(names: &str, name: &str) -> bool {
    names.split(' ').any(|known| known == name)
}

/// Returns the reason why `weft launch` would reject this value, if it would.
fn validation_error(name: &str, value: &str) -> Option<String> {
    let flags = match table::find(name) {
        Ok(definition) => Flags::from([(definition.name, vec![value.into()])]),
        Err(error) => return Some(error.to_string()),
    };
    weft_settings::Settings::merge(Layers { flags, ..Layers::default() }).err().map(|error| error.to_string())
}

/// Returns the host's path of a file in a container, if the file is mounted from the host.
fn on_host(file: &Path, service: &ContainerSettings) -> Option<String> {
    let mounts = service.mounts.iter().filter(|(inside, _)| file.starts_with(inside));
    let (inside, source) = mounts.max_by_key(|(inside, _)| inside.as_os_str().len())?;
    let below = file.strip_prefix(inside).ok()?;
    let path: std::path::PathBuf = source.components().chain(below.components()).collect();
    path.to_str().map(str::to_owned)
}

/// Removes the configuration and password files, if a migration wrote them.
pub(super) fn remove() -> anyhow::Result<()> {
    let path = Path::new(file::DEFAULT_CONFIG_PATH);
    if !is_generated(path) {
        return Ok(());
    }
    for path in [path.to_owned(), path.with_file_name(PASSWORD_FILE)] {
        remove_if_present(&path).with_context(|| not_written(&path))?;
    }
    Ok(())
}

/// Returns whether a migration has written this configuration file.
fn is_generated(path: &Path) -> bool {
    files::read(path, files::MAX_SETTINGS_FILE_SIZE).is_ok_and(|text| text.starts_with(HEADER.as_bytes()))
}

fn write_file(path: &Path, text: &str, mode: u32) -> anyhow::Result<()> {
    files::write(path, mode, text.as_bytes()).with_context(|| not_written(path))
}

fn not_written(path: &Path) -> String {
    format!("cannot write {}", path.display())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(arguments: &str) -> Settings {
        let report = include_str!("../../../tests/weave-net-report.json");
        let service = ContainerSettings {
            restart: "always".to_owned(),
            variables: vec!["WEAVE_PASSWORD=a \"good\" one".to_owned()],
            arguments: arguments.split(' ').map(str::to_owned).collect(),
            mounts: vec![("/home/weave/tls/key.pem".into(), "/etc/docker/k.pem".into())],
            ..ContainerSettings::default()
        };
        Settings::of(&service, &serde_json::from_str(report).unwrap())
    }

    #[test]
    fn weave_net_flags_become_a_valid_configuration_file() {
        let settings = settings(
            "--port 6783 --mtu 8916 --host 10.77.0.1 --no-discovery --dns-ttl=5 --status-addr 0.0.0.0:6782 \
             -H unix:///var/run/weave/weave.sock -H=tcp://10.77.0.1:12375 --tlskey /home/weave/tls/key.pem --proxy \
             --no-default-ipalloc --hostname-from-label app --log-level=info --log-level=debug host2",
        );
        let text = settings.with_peers(["10.77.0.9".to_owned()]).text(Path::new("/etc/weft/password"));
        file::ConfigFile::parse(Path::new("weft.toml"), &text).unwrap();
        for line in [
            r#""10.77.0.9"]"#,
            r#"ipalloc-range = "10.32.0.0/12""#,
            r#"dns-domain = "weave.local.""#,
            r#"dns-also-listen = "172.17.0.1:53""#,
            r#"mtu = "8916""#,
            r#"host = "10.77.0.1""#,
            r#"no-discovery = "true""#,
            r#"dns-ttl = "5""#,
            r#"status-addr = "0.0.0.0:6782""#,
            r#"H = ["unix:///var/run/weave/weave.sock","tcp://10.77.0.1:12375"]"#,
            r#"tlskey = "/etc/docker/k.pem""#,
            r#"no-default-ipalloc = "true""#,
            r#"hostname-from-label = "app""#,
            r#"log-level = "debug""#,
        ] {
            assert!(text.contains(line), "{line} in\n{text}");
        }
        assert!(!text.contains("good"), "{text}");
    }

    #[test]
    fn flags_that_are_not_kept_are_named_without_their_secrets() {
        let settings = settings("--mtu 65535 --token secret --datapath dp --brand-new --no-fastdp");
        let lost: Vec<&str> = settings
            .flag_outcomes()
            .iter()
            .filter(|(_, outcome)| matches!(outcome, FlagOutcome::Lost(_)))
            .map(|(flag, _)| flag.as_str())
            .collect();
        assert_eq!(lost, ["--mtu=65535", "--token", "--brand-new"]);
        assert_eq!(settings.mtu(), DEFAULT_MTU);
    }
}
