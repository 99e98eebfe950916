//! Input from the container engine on standard input: the network's configuration.
//!
//! Each key is removed from the JSON as it is read. The keys that are left over, being unknown or of the wrong type,
//! are ignored and reported to the user.

use std::collections::BTreeMap;
use std::env;
use std::net::IpAddr;
use std::path::PathBuf;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use weft_api::cni::PortMapping;
use weft_api::policy::NAMESPACE_LABEL;
use weft_api::service::Protocol;
use weft_api::{Cidr, routes};
use weft_linux::container::attach::tuning::RouteOptions;
use weft_wire::NetworkKey;

use super::failure::Failure;

/// The supported versions of the specification.
pub(super) const VERSIONS: [&str; 5] = ["0.3.0", "0.3.1", "0.4.0", "1.0.0", "1.1.0"];

/// The network's configuration.
#[derive(Debug, Clone)]
pub(super) struct Config {
    pub(super) cni_version: String,
    /// The engine's name for the network.
    pub(super) name: String,
    /// The weft network that containers are attached to.
    pub(super) network: NetworkKey,
    /// The router's control socket.
    pub(super) socket: PathBuf,
    /// True if the host is the containers' default gateway.
    pub(super) is_default_gateway: bool,
    /// True if traffic that leaves through the host is masqueraded.
    pub(super) ip_masq: bool,
    /// True on a Kubernetes node, where containers reach each other at service addresses that the host translates.
    pub(super) services: bool,
    /// True if the bridge may send a container's frames back to that container (hairpin mode).
    pub(super) hairpin: bool,
    pub(super) mtu: Option<u32>,
    pub(super) dns: Dns,
    /// The labels that every container on the network gets, including the label of their namespace.
    pub labels: BTreeMap<String, String>,
    /// The sets of address ranges. A container gets one address from each set or, without any, from each default
    /// subnet.
    pub(super) ranges: Vec<Vec<Range>>,
    /// The routes beside the default one.
    pub(super) routes: Vec<Route>,
    /// The fixed addresses that the engine requests for this container.
    pub(super) ips: Vec<String>,
    pub(super) mac: Option<String>,
    pub(super) aliases: Vec<String>,
    pub(super) ports: Vec<PortMapping>,
    /// The limit on traffic to the container, in bits per second.
    pub(super) ingress_rate: Option<u64>,
    /// The limit on traffic from the container, in bits per second.
    pub(super) egress_rate: Option<u64>,
    /// The result of the earlier plugins in the chain.
    pub(super) prev_result: Option<Value>,
    /// The configuration keys that weft ignores, for reporting to the user.
    pub(super) ignored_keys: Vec<String>,
}

/// A subnet to take addresses from, or a part of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Range {
    pub(super) subnet: Cidr,
    pub(super) start: Option<IpAddr>,
    pub(super) end: Option<IpAddr>,
}

/// A route that is wanted in the container; without a gateway it goes through the host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Route {
    pub(super) dst: Cidr,
    pub(super) gw: Option<IpAddr>,
    pub(super) options: RouteOptions,
}

/// The DNS settings that the engine is to write into the container's `resolv.conf`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Dns {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) nameservers: Vec<IpAddr>,
    #[serde(skip_serializing_if = "String::is_empty")]
    domain: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) search: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    options: Vec<String>,
}

/// A label as the conventions of CNI write it.
#[derive(Deserialize)]
struct Label {
    key: String,
    value: String,
}

/// The bandwidth limits of a container. Kubernetes asks for unlimited bursts, so weft chooses the burst size itself.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Bandwidth {
    #[serde(default, alias = "IngressRate")]
    ingress_rate: u64,
    #[serde(default, alias = "EgressRate")]
    egress_rate: u64,
}

/// A published port. containerd begins its keys with capitals; `range` is podman's.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct PublishedPort {
    #[serde(alias = "HostPort")]
    host_port: u16,
    #[serde(alias = "ContainerPort")]
    container_port: u16,
    #[serde(default, alias = "Protocol")]
    protocol: String,
    #[serde(default, rename = "hostIP", alias = "HostIP")]
    host_ip: String,
    range: Option<u16>,
}

impl Config {
    pub(super) fn parse(json: Value) -> Result<Self, Failure> {
        let socket = socket(&json);
        let Value::Object(all) = json else {
            return Err(Failure::config("the network's configuration is no JSON object"));
        };
        let mut keys = UnreadKeys { path: String::new(), left: all };
        let cni_version: String = keys.take_strict("cniVersion")?.unwrap_or_default();
        if !VERSIONS.contains(&cni_version.as_str()) {
            return Err(Failure::version(&cni_version));
        }
        let network = keys.take_strict::<String>("network")?.map(|name| NetworkKey::from_user_input(&name));
        let mut labels: BTreeMap<String, String> = keys.take("labels").unwrap_or_default();
        labels.extend(keys.take("namespace").map(|name| (NAMESPACE_LABEL.to_owned(), name)));
        let mut config = Self {
            cni_version,
            name: keys.take_strict("name")?.ok_or_else(|| Failure::config("the network has no `name`"))?,
            network: network.transpose().map_err(Failure::config)?.unwrap_or(NetworkKey::Default),
            socket,
            is_default_gateway: keys.take_strict("isDefaultGateway")?.unwrap_or_default(),
            ip_masq: keys.take_strict("ipMasq")?.unwrap_or_default(),
            services: keys.take_strict("services")?.unwrap_or_default(),
            hairpin: keys.take("hairpinMode").unwrap_or_default(),
            mtu: keys.take("mtu").filter(|mtu| *mtu != 0),
            dns: keys.take("dns").unwrap_or_default(),
            labels,
            ranges: Vec::new(),
            routes: Vec::new(),
            ips: Vec::new(),
            mac: None,
            aliases: Vec::new(),
            ports: Vec::new(),
            ingress_rate: None,
            egress_rate: None,
            prev_result: keys.take("prevResult"),
            ignored_keys: Vec::new(),
        };

        config.read_ipam(keys.object("ipam"))?;
        config.read_container(keys.object("runtimeConfig"))?;
        // The other arguments are meant for other plugins.
        config.read_container(keys.object("args").object("cni"))?;
        for known in ["type", "cniVersions", "capabilities", "socket"] {
            keys.left.remove(known);
        }
        if config.is_default_gateway {
            keys.left.remove("isGateway");
        }
        config.ignored_keys.extend(keys.left_over());
        Ok(config)
    }

    fn read_ipam(&mut self, mut ipam: UnreadKeys) -> Result<(), Failure> {
        let kind: String = ipam.take_strict("type")?.unwrap_or_default();
        if !matches!(kind.as_str(), "" | "weft" | super::NAME) {
            return Err(Failure::config("weft gives out addresses itself: leave `ipam.type` out"));
        }
        self.ranges.extend(ipam.range()?.map(|range| vec![range]));
        let subnets: Vec<Cidr> = ipam.take_strict("subnets")?.unwrap_or_default();
        self.ranges.extend(subnets.into_iter().map(|subnet| vec![Range { subnet, start: None, end: None }]));
        for set in ipam.take::<Vec<Vec<_>>>("ranges").unwrap_or_default() {
            let mut ranges = Vec::new();
            for left in set {
                let mut keys = UnreadKeys { path: "ipam.ranges.".to_owned(), left };
                ranges.extend(keys.range()?);
                self.ignored_keys.extend(keys.left_over());
            }
            if !ranges.is_empty() {
                self.ranges.push(ranges);
            }
        }

        for left in ipam.take_strict::<Vec<_>>("routes")?.unwrap_or_default() {
            let mut keys = UnreadKeys { path: "ipam.routes.".to_owned(), left };
            self.routes.push(Route {
                dst: keys.take_strict("dst")?.ok_or_else(|| Failure::config("a route has no `dst`"))?,
                gw: keys.take_strict("gw")?,
                options: RouteOptions {
                    priority: keys.take("priority"),
                    table: keys.take("table"),
                    mtu: keys.take("mtu"),
                    advmss: keys.take("advmss"),
                },
            });
            self.ignored_keys.extend(keys.left_over());
        }
        self.ignored_keys.extend(ipam.left_over());
        Ok(())
    }

    /// Reads the settings for this one container from `runtimeConfig` or `args.cni`.
    fn read_container(&mut self, mut keys: UnreadKeys) -> Result<(), Failure> {
        self.ips.extend(keys.take_strict::<Vec<_>>("ips")?.unwrap_or_default());
        self.mac = self.mac.take().or(keys.take_strict("mac")?);
        // The conventions have a list; podman and CRI-O send one for each network.
        let by_network = keys.take::<BTreeMap<String, Vec<String>>>("aliases");
        let aliases = by_network.and_then(|mut all| all.remove(&self.name));
        self.aliases.extend(aliases.or_else(|| keys.take("aliases")).unwrap_or_default());
        for Label { key, value } in keys.take::<Vec<_>>("labels").unwrap_or_default() {
            self.labels.entry(key).or_insert(value);
        }
        if let Some(Bandwidth { ingress_rate, egress_rate }) = keys.take("bandwidth") {
            self.ingress_rate = (ingress_rate > 0).then_some(ingress_rate);
            self.egress_rate = (egress_rate > 0).then_some(egress_rate);
        }

        // Kubernetes lists the ports that are not published too.
        let ports = keys.take::<Vec<PublishedPort>>("portMappings").unwrap_or_default();
        for port in ports.into_iter().filter(|port| port.host_port != 0) {
            let host_addr =
                if port.host_ip.is_empty() { None } else { Some(port.host_ip.parse().map_err(Failure::config)?) };
            for name in port.protocol.to_ascii_lowercase().split(',') {
                let protocol = match name {
                    "" | "tcp" => Protocol::Tcp,
                    "udp" => Protocol::Udp,
                    _ => {
                        self.ignored_keys.push(format!("the published port {}/{name}", port.host_port));
                        continue;
                    }
                };
                self.ports.push(PortMapping {
                    protocol,
                    host_addr,
                    host_port: port.host_port,
                    container_port: port.container_port,
                    count: port.range.unwrap_or(1).max(1),
                });
            }
        }
        self.ignored_keys.extend(keys.left_over());
        Ok(())
    }
}

/// Returns the path of the router's control socket, even if the rest of the configuration is invalid.
pub(super) fn socket(config: &Value) -> PathBuf {
    if let Some(socket) = config["socket"].as_str() {
        return socket.into();
    }
    match env::var_os("WEFT_SOCKET") {
        Some(socket) if !socket.is_empty() => socket.into(),
        Some(_) | None => routes::DEFAULT_SOCKET.into(),
    }
}

/// The keys of a JSON object that have not been read yet.
struct UnreadKeys {
    /// The object's path in the configuration, such as `ipam.`, which messages put before a key.
    path: String,
    left: Map<String, Value>,
}

impl UnreadKeys {
    /// Removes a key and returns its value. A value of the wrong type stays, to be reported as ignored.
    fn take<T: DeserializeOwned>(&mut self, key: &str) -> Option<T> {
        self.take_strict(key).ok().flatten()
    }

    /// Removes a key and returns its value. A value of the wrong type is an error.
    fn take_strict<T: DeserializeOwned>(&mut self, key: &str) -> Result<Option<T>, Failure> {
        let read = self
            .left
            .get(key)
            .map(Option::<T>::deserialize)
            .transpose()
            .map_err(|error| Failure::config(format!("{}{key}: {error}", self.path)))?;
        self.left.remove(key);
        Ok(read.flatten())
    }

    fn object(&mut self, key: &str) -> Self {
        Self { path: format!("{}{key}.", self.path), left: self.take(key).unwrap_or_default() }
    }

    fn range(&mut self) -> Result<Option<Range>, Failure> {
        let Some(subnet) = self.take_strict::<Cidr>("subnet")? else {
            return Ok(None);
        };
        let start = self.take("rangeStart");
        let end = self.take("rangeEnd");
        match [start, end].into_iter().flatten().find(|addr| !subnet.contains(*addr)) {
            Some(addr) => Err(Failure::config(format!("the range's end {addr} is not in its subnet {subnet}"))),
            None => Ok(Some(Range { subnet, start, end })),
        }
    }

    /// Returns the paths of the unread keys, except those whose value is null, false or empty.
    fn left_over(self) -> impl Iterator<Item = String> {
        self.left.into_iter().filter(|(_, value)| is_set(value)).map(move |(key, _)| format!("{}{key}", self.path))
    }
}

fn is_set(value: &Value) -> bool {
    match value {
        Value::Null | Value::Bool(false) => false,
        Value::String(text) => !text.is_empty(),
        Value::Array(list) => !list.is_empty(),
        Value::Object(keys) => !keys.is_empty(),
        Value::Bool(true) | Value::Number(_) => true,
    }
}

#[cfg(test)]
pub(super) mod tests {
    use serde_json::json;

    use super::*;

    /// Parses a minimal configuration with these additional keys.
    pub(crate) fn config(mut more: Value) -> Result<Config, Failure> {
        let all = json!({ "cniVersion": "1.0.0", "name": "weft", "type": "weft-cni" });
        more.as_object_mut().unwrap().extend(all.as_object().unwrap().clone());
        Config::parse(more)
    }

    #[test]
    fn unsupported_versions_foreign_ipam_and_invalid_values_are_refused() {
        assert!(Config::parse(json!({})).is_err());
        assert!(Config::parse(json!({ "cniVersion": "0.1.0", "name": "weft" })).is_err());
        for wrong in [
            json!({ "ipam": { "type": "host-local" } }),
            json!({ "network": "a b" }),
            json!({ "ipam": { "subnet": "10.50.0.0/24", "rangeEnd": "10.51.0.9" } }),
        ] {
            assert!(config(wrong.clone()).is_err(), "{wrong}");
        }
    }

    #[test]
    fn unknown_and_mistyped_keys_are_listed_as_ignored() {
        let read = config(json!({
            "netwrok": "blue", "mtu": "1300", "promiscMode": false, "isGateway": true, "isDefaultGateway": true,
            "hairpinMode": true, "args": { "other": 1 }, "runtimeConfig": { "cgroupPath": "/a" },
            "ipam": {
                "ranges": [[{ "subnet": "10.50.0.0/24", "gateway": "10.50.0.1" }]],
                "routes": [{ "dst": "10.9.0.0/16", "scope": 253, "table": 7 }],
                "rangeStart": "10.50.0.9",
            },
        }))
        .unwrap();
        let named = [
            "ipam.ranges.gateway",
            "ipam.routes.scope",
            "ipam.rangeStart",
            "runtimeConfig.cgroupPath",
            "mtu",
            "netwrok",
        ];
        assert_eq!(read.ignored_keys, named);
        assert!(read.hairpin && read.routes[0].options.table == Some(7));
    }

    #[test]
    fn aliases_and_ports_are_read_as_each_engine_writes_them() {
        for (aliases, port) in [
            (json!(["db"]), json!({ "hostPort": 8053, "containerPort": 53, "protocol": "udp" })),
            (
                json!({ "weft": ["db"], "other": ["x"] }),
                json!({ "HostPort": 8053, "ContainerPort": 53, "Protocol": "UDP", "HostIP": "" }),
            ),
        ] {
            let read = config(json!({ "runtimeConfig": { "aliases": aliases, "portMappings": [port] } })).unwrap();
            assert_eq!(read.aliases, ["db"]);
            assert_eq!(read.ports[0].to_string(), "udp//8053/53/1");
            assert!(read.ignored_keys.is_empty());
        }
    }
}
