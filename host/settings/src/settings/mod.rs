//! The merged settings of a router, each parsed into a typed field.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Duration;

use weft_api::Cidr;
use weft_api::types::{LogLevel, Setting};
use weft_wire::control::Suite;
use weft_wire::{NetworkPattern, PeerName};

use crate::definition::Visibility;
use crate::error::SettingsError;
use crate::file::ConfigFile;
use crate::layers::Layers;
use crate::parse::{self, Advertised, Ifname, IpallocInit, LogFormat, or_off};
use crate::password::{Password, read_password};
use crate::proxy::ProxySettings;
use crate::value::{Source, Value};
use crate::{table, weave};

/// The settings of a router. A field is named after its flag, whose help in [`table`] explains it.
#[derive(Debug, Clone)]
#[expect(missing_docs, reason = "the table documents the fields that are only a flag's value")]
pub struct Settings {
    pub peers: Vec<String>,
    pub foreground: bool,
    pub takeover: bool,
    pub detached: bool,
    pub standing_by: bool,
    /// True if this router replaces one that has crashed. It then dials the peers of the last run instead of `peers`,
    /// since they may have changed after the launch.
    pub after_crash: bool,
    /// True if the peers of the last run are dialled as well. `weave launch` does so only with `--resume`.
    pub resume: bool,
    /// True if the peers and the settings of the last run are to be forgotten.
    pub no_resume: bool,
    pub no_restart: bool,
    pub no_service: bool,
    pub log_level: LogLevel,
    pub log_format: LogFormat,

    pub name: Option<PeerName>,
    pub nickname: Option<String>,
    pub cluster: String,
    /// The password that was given as text. [`Settings::read_password`] returns the password that is in effect.
    pub password: Option<Password>,
    pub password_file: Option<PathBuf>,

    pub host: Option<IpAddr>,
    pub port: u16,
    pub advertise_address: Vec<Advertised>,
    pub no_relay: bool,
    pub metered: bool,
    pub force_tcp: bool,
    pub exclude_underlay: Vec<String>,
    pub no_discovery: bool,
    pub conn_limit: usize,
    pub trusted_subnets: Vec<Cidr>,
    pub no_mac_gossip: bool,
    pub no_arp_answers: bool,
    pub no_big_tcp: bool,
    pub no_fastdp: bool,
    pub ciphers: Vec<Suite>,
    pub fastdp_networks: Vec<NetworkPattern>,
    pub fastdp_port: u16,
    pub mtu: u16,

    pub ipalloc_range: Vec<Cidr>,
    pub ipalloc_default_subnet: Option<Cidr>,
    pub ipalloc_shared: bool,
    pub ipalloc_init: IpallocInit,

    pub no_dns: bool,
    pub dns_domain: String,
    pub dns_listen_address: SocketAddr,
    pub dns_also_listen: Vec<SocketAddr>,
    pub dns_ttl: u32,
    pub resolv_conf: PathBuf,
    pub dns_fallback_timeout: Duration,

    pub bridge: Ifname,
    pub tap: Ifname,
    pub vxlan: Ifname,
    pub threads: Option<NonZeroUsize>,
    pub state_dir: PathBuf,
    pub status_addr: Option<SocketAddr>,
    pub status_private: bool,
    pub http_addr: Option<SocketAddr>,
    pub metrics_addr: Option<SocketAddr>,
    /// True if Docker's plugin is turned off, by `--no-plugin` or by Weave Net's `--plugin=false`.
    pub no_plugin: bool,
    pub no_docker_names: bool,
    pub plugin_socket: PathBuf,
    pub docker_socket: Option<PathBuf>,
    /// True if the proxy for Docker's API is turned off, by `--no-proxy` or by Weave Net's `--proxy=false`.
    pub no_proxy: bool,
    pub proxy: ProxySettings,

    pub kubernetes: bool,
    pub kubernetes_range: bool,
    pub kubernetes_node: Option<String>,
    pub kubernetes_account: PathBuf,

    merged: Merged,
}

/// The layers and the merged text values that the fields of [`Settings`] were parsed from.
#[derive(Clone)]
struct Merged {
    layers: Layers,
    /// The value of each setting, in the order of the table.
    values: Vec<Value>,
}

impl Settings {
    /// Takes each value from the highest layer that has one, and parses it.
    ///
    /// # Errors
    /// A value is invalid. The error names its flag, its variable or its line in the file.
    pub fn merge(layers: Layers) -> Result<Self, SettingsError> {
        let values = table::definitions().map(|definition| layers.resolve(definition)).collect::<Result<_, _>>()?;
        Self::parse(Merged { layers, values })
    }

    /// Merges the layers again with more values from the network. Values that the network gave earlier take precedence.
    ///
    /// # Errors
    /// One of the values is invalid.
    pub fn with_network(&self, mut network: BTreeMap<String, String>) -> Result<Self, SettingsError> {
        network.extend(self.merged.layers.network.clone());
        Self::merge(Layers { network, ..self.merged.layers.clone() })
    }

    /// Merges the same flags and variables with the configuration file as it is now, and without the network.
    ///
    /// # Errors
    /// The file cannot be read, or has a mistake.
    pub fn reread(&self) -> Result<Self, SettingsError> {
        let file = ConfigFile::read().map_err(SettingsError::File)?;
        Self::merge(Layers { file, network: BTreeMap::new(), ..self.merged.layers.clone() })
    }

    /// Returns a copy of these settings with one value replaced.
    ///
    /// # Errors
    /// The value is invalid.
    pub fn with(&self, value: Value) -> Result<Self, SettingsError> {
        let mut merged = self.merged.clone();
        if let Some(old) = merged.values.iter_mut().find(|old| old.definition.name == value.definition.name) {
            *old = value;
        }
        Self::parse(merged)
    }

    /// Returns the values of `newer` that differ from these settings, except hidden ones, without applying them. Each
    /// unchanged value takes its source from `newer`.
    pub fn reconcile(&mut self, newer: &Self) -> Vec<Value> {
        let mut changed = Vec::new();
        for (old, new) in self.merged.values.iter_mut().zip(newer.values()) {
            if old.to_string() == new.to_string() {
                old.source = new.source.clone();
            } else if new.definition.visibility != Visibility::Hidden {
                changed.push(new.clone());
            }
        }
        changed
    }

    /// Returns the value of every setting, in the order of the help.
    pub fn values(&self) -> &[Value] {
        &self.merged.values
    }

    /// Returns the source of a setting's value, or `None` if no setting has this name.
    pub fn source(&self, name: &str) -> Option<&Source> {
        self.merged.get(name).ok().map(|value| &value.source)
    }

    /// Returns the list of settings that `weft settings` shows.
    pub fn listed(&self) -> Vec<Setting> {
        self.values()
            .iter()
            .filter(|value| value.definition.visibility != Visibility::Hidden)
            .map(|value| Setting {
                name: value.definition.name.to_owned(),
                value: value.to_string(),
                from: value.source.to_string(),
            })
            .collect()
    }

    /// Returns the names of the shared settings that have their default only until the network gives a value.
    pub fn left_to_network(&self) -> BTreeSet<String> {
        self.values()
            .iter()
            .filter(|value| value.source == Source::Default)
            .filter(|value| self.merged.layers.leaves_to_network(value.definition).unwrap_or(false))
            .map(|value| value.definition.name.to_owned())
            .collect()
    }

    /// Returns the password, read from the password file if one is set, or `None` if no password is set.
    ///
    /// # Errors
    /// The file cannot be read, or holds no password.
    pub fn read_password(&self) -> anyhow::Result<Option<Password>> {
        match &self.password_file {
            Some(path) => read_password(path).map(Some),
            None => Ok(self.password.clone()),
        }
    }

    fn parse(merged: Merged) -> Result<Self, SettingsError> {
        let variables = &merged.layers.variables;
        let after_crash = variables.get(weave::AFTER_CRASH).is_some_and(|value| !value.is_empty());
        let takeover = merged.is_on("takeover")?;
        let no_resume = merged.is_on("no-resume")? && !after_crash;
        let may_resume =
            merged.is_on("resume")? || takeover || after_crash || !variables.contains_key(weave::CALLED_AS_WEAVE);
        if merged.is_on("kubernetes-range")? && !merged.is_on("kubernetes")? {
            return Err(SettingsError::RangeWithoutKubernetes);
        }
        let ranges = merged.get("ipalloc-range")?.list(or_off(str::parse::<Cidr>))?;
        Ok(Self {
            peers: merged.get("peers")?.list(str::parse)?,
            foreground: merged.is_on("foreground")?,
            takeover,
            detached: merged.is_on("detached")?,
            standing_by: merged.is_on("standing-by")?,
            after_crash,
            resume: may_resume && !no_resume,
            no_resume,
            no_restart: merged.is_on("no-restart")?,
            no_service: merged.is_on("no-service")?,
            log_level: merged.get("log-level")?.one(parse::log_level)?,
            log_format: merged.get("log-format")?.one(str::parse)?,

            name: merged.get("name")?.optional(parse::own_name)?,
            nickname: merged.get("nickname")?.text(),
            cluster: merged.get("cluster")?.one(str::parse)?,
            password: merged.get("password")?.text().as_deref().map(Password::from),
            password_file: merged.get("password-file")?.path(),

            host: merged.get("host")?.optional(parse::address)?,
            port: merged.get("port")?.one(parse::port)?,
            advertise_address: merged.get("advertise-address")?.list(str::parse)?,
            no_relay: merged.is_on("no-relay")?,
            metered: merged.is_on("metered")?,
            force_tcp: merged.is_on("force-tcp")?,
            exclude_underlay: merged.get("exclude-underlay")?.list(parse::link_or_subnet)?,
            no_discovery: merged.is_on("no-discovery")?,
            conn_limit: merged.get("conn-limit")?.one(parse::connection_count)?,
            trusted_subnets: merged.get("trusted-subnets")?.list(str::parse)?,
            no_mac_gossip: merged.is_on("no-mac-gossip")?,
            no_arp_answers: merged.is_on("no-arp-answers")?,
            no_big_tcp: merged.is_on("no-big-tcp")?,
            no_fastdp: merged.is_on("no-fastdp")?,
            ciphers: merged.get("ciphers")?.list(parse::cipher)?,
            fastdp_networks: merged.get("fastdp-networks")?.list(str::parse)?,
            fastdp_port: merged.get("fastdp-port")?.one(parse::port)?,
            mtu: merged.get("mtu")?.one(parse::mtu)?,

            ipalloc_range: ranges.into_iter().flatten().collect(),
            ipalloc_default_subnet: merged.get("ipalloc-default-subnet")?.optional(str::parse)?,
            ipalloc_shared: merged.is_on("ipalloc-shared")?,
            ipalloc_init: merged.get("ipalloc-init")?.one(str::parse)?,

            no_dns: merged.is_on("no-dns")?,
            dns_domain: merged.get("dns-domain")?.one(str::parse)?,
            dns_listen_address: merged.get("dns-listen-address")?.one(parse::dns_address)?,
            dns_also_listen: merged.get("dns-also-listen")?.list(parse::dns_address)?,
            dns_ttl: merged.get("dns-ttl")?.one(parse::time_to_live)?,
            resolv_conf: merged.get("resolv-conf")?.path().unwrap_or_default(),
            dns_fallback_timeout: merged.get("dns-fallback-timeout")?.one(parse::duration)?,

            bridge: merged.get("bridge")?.one(str::parse)?,
            tap: merged.get("tap")?.one(str::parse)?,
            vxlan: merged.get("vxlan")?.one(str::parse)?,
            threads: merged.get("threads")?.optional(parse::thread_count)?.and_then(NonZeroUsize::new),
            state_dir: merged.get("state-dir")?.path().unwrap_or_default(),
            status_addr: merged.get("status-addr")?.one(or_off(parse::status_address))?,
            status_private: merged.is_on("status-private")?,
            http_addr: merged.get("http-addr")?.optional(or_off(parse::status_address))?.flatten(),
            metrics_addr: merged.get("metrics-addr")?.optional(or_off(parse::status_address))?.flatten(),
            no_plugin: merged.is_on("no-plugin")? || weave::is_off(merged.get("plugin")?.text().as_deref()),
            no_docker_names: merged.is_on("no-docker-names")?,
            plugin_socket: merged.get("plugin-socket")?.checked_path(parse::socket_path)?,
            docker_socket: merged.get("docker-socket")?.one(or_off(parse::docker_socket))?,
            no_proxy: merged.is_on("no-proxy")? || weave::is_off(merged.get("proxy")?.text().as_deref()),
            proxy: ProxySettings {
                docker_host: merged.get("H")?.list(str::parse)?,
                tls: merged.is_on("tls")?,
                tlsverify: merged.is_on("tlsverify")?,
                no_detect_tls: merged.is_on("no-detect-tls")?,
                tlscacert: merged.get("tlscacert")?.path(),
                tlscert: merged.get("tlscert")?.path(),
                tlskey: merged.get("tlskey")?.path(),
                without_dns: merged.is_on("without-dns")?,
                no_multicast_route: merged.is_on("no-multicast-route")?,
                no_rewrite_hosts: merged.is_on("no-rewrite-hosts")?,
                no_default_ipalloc: merged.is_on("no-default-ipalloc")?,
                rewrite_inspect: merged.is_on("rewrite-inspect")?,
                hostname_from_label: merged.get("hostname-from-label")?.text(),
                hostname_match: merged.get("hostname-match")?.text(),
                hostname_replacement: merged.get("hostname-replacement")?.text(),
            },

            kubernetes: merged.is_on("kubernetes")?,
            kubernetes_range: merged.is_on("kubernetes-range")?,
            kubernetes_node: merged.get("kubernetes-node")?.text(),
            kubernetes_account: merged.get("kubernetes-account")?.path().unwrap_or_default(),

            merged,
        })
    }
}

impl Merged {
    fn get(&self, name: &str) -> Result<&Value, SettingsError> {
        self.values
            .iter()
            .find(|value| value.definition.name == name)
            .ok_or_else(|| SettingsError::Unknown(name.to_owned()))
    }

    fn is_on(&self, name: &str) -> Result<bool, SettingsError> {
        self.get(name).map(Value::is_on)
    }
}

impl fmt::Debug for Merged {
    /// Shows nothing, since the text may contain the password.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Merged").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
