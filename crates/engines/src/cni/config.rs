//! Input from the container engine: the environment, and the network configuration on standard input.

use std::collections::BTreeMap;
use std::env;
use std::net::IpAddr;
use std::path::PathBuf;

use serde::Deserialize;
use serde_json::Value;
use weft_api::policy::{NAMESPACE_LABEL, POD_NAME_LABEL, POD_UID_LABEL};
use weft_api::types::Network;
use weft_api::{Cidr, ContainerId, routes};
use weft_wire::{MacAddr, NetworkKey};

use super::failure::Failure;
use crate::AddressSpec;
use crate::attach::CNI_PREFIX;

/// The supported versions of the specification.
pub(super) const VERSIONS: [&str; 5] = ["0.3.0", "0.3.1", "0.4.0", "1.0.0", "1.1.0"];

/// The network's configuration.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Config {
    #[serde(default)]
    pub(super) cni_version: String,
    /// What the engine calls the network.
    pub(super) name: String,
    /// What weft calls it.
    network: Option<String>,
    /// The router's control socket.
    #[serde(default = "default_socket")]
    pub(super) socket: PathBuf,
    /// Whether the host is the containers' default gateway.
    #[serde(default)]
    pub(super) is_default_gateway: bool,
    /// Whether traffic leaving through the host is masqueraded.
    #[serde(default)]
    pub(super) ip_masq: bool,
    /// Whether containers reach each other at addresses of services, which the host translates.
    #[serde(default)]
    pub(super) services: bool,
    #[serde(default)]
    ipam: Ipam,
    #[serde(default)]
    pub(super) runtime_config: RuntimeConfig,
    #[serde(default)]
    args: Args,
    /// What plugins before this one made.
    pub(super) prev_result: Option<Value>,
    /// The attachments that there are, for `GC`.
    #[serde(default, rename = "cni.dev/valid-attachments")]
    pub(super) attachments: Option<Vec<Attachment>>,
}

#[derive(Debug, Clone, Default, Deserialize)]
struct Ipam {
    #[serde(default, rename = "type")]
    kind: String,
    /// Where addresses come from, if not the default subnet.
    subnet: Option<Cidr>,
    /// The same where a container has an address of each.
    #[serde(default)]
    subnets: Vec<Cidr>,
    #[serde(default)]
    routes: Vec<Route>,
}

/// A route that is wanted in the container.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub(super) struct Route {
    pub(super) dst: Cidr,
    pub(super) gw: Option<IpAddr>,
}

/// What is wanted for this container.
#[derive(Debug, Clone, Default, Deserialize)]
pub(super) struct RuntimeConfig {
    #[serde(default)]
    ips: Vec<String>,
    mac: Option<String>,
    /// Further names, by the engine's name of the network.
    #[serde(default)]
    aliases: BTreeMap<String, Vec<String>>,
}

#[derive(Debug, Clone, Default, Deserialize)]
struct Args {
    #[serde(default)]
    cni: RuntimeConfig,
}

/// One container's interface.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub(super) struct Attachment {
    #[serde(rename = "containerID")]
    container: String,
    ifname: String,
}

fn default_socket() -> PathBuf {
    env::var_os("WEFT_SOCKET")
        .filter(|socket| !socket.is_empty())
        .map_or_else(|| routes::DEFAULT_SOCKET.into(), PathBuf::from)
}

impl Config {
    pub(super) fn parse(text: &str) -> Result<Self, Failure> {
        let config: Self = serde_json::from_str(text).map_err(Failure::config)?;
        if !VERSIONS.contains(&config.cni_version.as_str()) {
            return Err(Failure::version(&config.cni_version));
        }
        if !matches!(config.ipam.kind.as_str(), "" | "weft" | super::NAME) {
            return Err(Failure::config(
                "weft gives out addresses itself: leave `ipam.type` out",
            ));
        }
        Ok(config)
    }

    /// The network to put the container on.
    pub(super) fn key(&self) -> Result<NetworkKey, Failure> {
        let key = self.network.as_deref().map(NetworkKey::typed);
        let key = key.transpose().map_err(Failure::config)?;
        Ok(key.unwrap_or(NetworkKey::Default))
    }

    /// The id an attachment's addresses are filed under.
    pub(super) fn id(&self, container: &str, ifname: &str) -> Result<ContainerId, Failure> {
        let id = format!("{CNI_PREFIX}{}:{container}:{ifname}", self.name);
        ContainerId::new(id).map_err(|error| Failure::variable("CNI_CONTAINERID", error))
    }

    /// The ids of all attachments there are; none if the engine does not say.
    pub(super) fn valid(&self) -> Option<Vec<ContainerId>> {
        let attachments = self.attachments.as_ref()?.iter();
        let ids = attachments.filter_map(|a| self.id(&a.container, &a.ifname).ok());
        Some(ids.collect())
    }

    /// The routes that are wanted beside the default one.
    pub(super) fn routes(&self) -> &[Route] {
        &self.ipam.routes
    }

    /// The addresses that are wanted: those named for this container, else any of the subnet.
    pub(super) fn addresses(
        &self,
        call: &Call,
        network: &Network,
    ) -> Result<Vec<AddressSpec>, Failure> {
        let named = self
            .runtime_config
            .ips
            .iter()
            .chain(&self.args.cni.ips)
            .chain(call.args.get("IP"));
        let mut specs = Vec::new();
        for text in named
            .flat_map(|ips| ips.split(','))
            .filter(|ip| !ip.is_empty())
        {
            let cidr = match text.parse::<IpAddr>() {
                Ok(addr) => self.with_prefix(addr, network),
                Err(_) => text.parse().ok(),
            };
            let cidr = cidr.ok_or_else(|| {
                Failure::config(format!(
                    "{text} is not a valid address: write it as ADDRESS/N"
                ))
            })?;
            if !specs.contains(&AddressSpec::Exact(cidr)) {
                specs.push(AddressSpec::Exact(cidr));
            }
        }
        if specs.is_empty() {
            specs.extend(self.subnets().map(AddressSpec::Subnet));
        }
        Ok(specs)
    }

    fn subnets(&self) -> impl Iterator<Item = Cidr> {
        self.ipam.subnet.iter().chain(&self.ipam.subnets).copied()
    }

    /// An address with the prefix of the subnet that it is in.
    fn with_prefix(&self, addr: IpAddr, network: &Network) -> Option<Cidr> {
        let mut subnets = self.subnets().chain(network.default_subnets());
        let subnet = subnets.find(|subnet| subnet.contains(addr))?;
        Some(Cidr::of(addr, subnet.prefix()))
    }

    /// The MAC that is wanted.
    pub(super) fn mac(&self, call: &Call) -> Result<Option<MacAddr>, Failure> {
        let wanted = self
            .runtime_config
            .mac
            .as_ref()
            .or(self.args.cni.mac.as_ref());
        let mac = wanted.or(call.args.get("MAC")).map(|mac| mac.parse());
        mac.transpose().map_err(Failure::config)
    }

    /// The names that the container gets: of a pod `POD.NAMESPACE`, else what the engine calls it. One with a dot is
    /// written whole, so that it is not taken for one of another domain.
    pub(super) fn names(&self, call: &Call, domain: Option<&str>) -> Vec<String> {
        let pod = call.args.get("K8S_POD_NAME");
        let name = pod.map(|pod| match call.args.get("K8S_POD_NAMESPACE") {
            Some(namespace) => format!("{pod}.{namespace}"),
            None => pod.clone(),
        });
        let aliases = self.runtime_config.aliases.get(&self.name);
        let mut names: Vec<String> = name
            .into_iter()
            .chain(aliases.into_iter().flatten().cloned())
            .map(|name| match domain {
                Some(domain) if name.contains('.') => format!("{name}.{domain}"),
                Some(_) | None => name,
            })
            .collect();
        names.sort_unstable();
        names.dedup();
        names
    }

    /// A pod's labels from the engine: its namespace, and the name and uid by which the router looks up the rest.
    pub(super) fn labels(&self, call: &Call) -> Option<BTreeMap<String, String>> {
        call.args.get("K8S_POD_NAMESPACE")?;
        let labels = [
            (NAMESPACE_LABEL, "K8S_POD_NAMESPACE"),
            (POD_NAME_LABEL, "K8S_POD_NAME"),
            (POD_UID_LABEL, "K8S_POD_UID"),
        ];
        let given = labels.into_iter().filter_map(|(label, arg)| {
            let value = call.args.get(arg).filter(|value| !value.is_empty())?;
            Some((label.to_owned(), value.clone()))
        });
        Some(given.collect())
    }
}

/// The container in question.
#[derive(Debug, Clone)]
pub(super) struct Call {
    pub(super) id: ContainerId,
    pub(super) ifname: String,
    /// Where its network namespace is; none once it has ended.
    pub(super) netns: Option<PathBuf>,
    /// `CNI_ARGS`, by name.
    pub(super) args: BTreeMap<String, String>,
}

impl Call {
    pub(super) fn of_environment(config: &Config) -> Result<Self, Failure> {
        let ifname = variable("CNI_IFNAME")?;
        let netns = env::var_os("CNI_NETNS").filter(|path| !path.is_empty());
        Ok(Self {
            id: config.id(&variable("CNI_CONTAINERID")?, &ifname)?,
            ifname,
            netns: netns.map(PathBuf::from),
            args: arguments(&env::var("CNI_ARGS").unwrap_or_default()),
        })
    }
}

pub(super) fn variable(name: &'static str) -> Result<String, Failure> {
    env::var(name)
        .ok()
        .filter(|value| !value.is_empty())
        .ok_or_else(|| Failure::variable(name, "is missing"))
}

/// `IgnoreUnknown=1;K8S_POD_NAME=web`
fn arguments(text: &str) -> BTreeMap<String, String> {
    text.split(';')
        .filter_map(|pair| pair.split_once('='))
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(more: &str) -> Result<Config, Failure> {
        Config::parse(&format!(
            r#"{{"cniVersion":"1.0.0","name":"weft","type":"weft-cni"{more}}}"#
        ))
    }

    fn call(args: &str) -> Call {
        Call {
            id: ContainerId::expose(),
            ifname: "eth0".to_owned(),
            netns: None,
            args: arguments(args),
        }
    }

    #[test]
    fn addresses_are_taken_from_wherever_an_engine_names_them() {
        let network = crate::testing::default_network();
        for (more, args, expected) in [
            ("", "", &[][..]),
            ("", "IP=10.32.0.9", &["ip:10.32.0.9/16"]),
            (
                r#","runtimeConfig":{"ips":["10.32.0.9/24"]}"#,
                "",
                &["ip:10.32.0.9/24"],
            ),
            (
                r#","args":{"cni":{"ips":["10.32.0.9"]}}"#,
                "",
                &["ip:10.32.0.9/16"],
            ),
            (
                r#","ipam":{"subnet":"10.50.0.0/16"}"#,
                "",
                &["net:10.50.0.0/16"],
            ),
            (
                r#","ipam":{"subnet":"10.50.0.0/16"}"#,
                "IP=10.50.0.7",
                &["ip:10.50.0.7/16"],
            ),
            (
                r#","ipam":{"subnets":["10.50.0.0/16","fd57:1::/64"]}"#,
                "",
                &["net:10.50.0.0/16", "net:fd57:1::/64"],
            ),
            // Both say the same.
            (
                r#","runtimeConfig":{"ips":["10.32.0.9"]}"#,
                "IP=10.32.0.9",
                &["ip:10.32.0.9/16"],
            ),
        ] {
            let specs = config(more)
                .unwrap()
                .addresses(&call(args), &network)
                .unwrap();
            let specs: Vec<String> = specs.iter().map(ToString::to_string).collect();
            assert_eq!(specs, expected, "{more} {args}");
        }
        let foreign = config("")
            .unwrap()
            .addresses(&call("IP=192.0.2.1"), &network);
        assert!(foreign.is_err());
    }

    #[test]
    fn a_pod_is_called_by_its_namespace_too_and_a_container_by_its_aliases() {
        let names = |more: &str, args: &str| {
            config(more)
                .unwrap()
                .names(&call(args), Some("weft.local."))
        };
        let pod = "K8S_POD_NAMESPACE=shop;K8S_POD_NAME=web-0";
        assert_eq!(names("", pod), ["web-0.shop.weft.local."]);
        let aliases = r#","runtimeConfig":{"aliases":{"weft":["db","c1"],"other":["x"]}}"#;
        assert_eq!(names(aliases, "K8S_POD_NAME=c1"), ["c1", "db"]);
        assert_eq!(names("", ""), [""; 0]);
    }

    #[test]
    fn what_cannot_be_done_is_refused() {
        assert!(Config::parse("{}").is_err());
        assert!(config(r#","ipam":{"type":"host-local"}"#).is_err());
        let bridges = config(r#","isGateway":true,"isDefaultGateway":true,"hairpinMode":true"#);
        assert!(bridges.unwrap().is_default_gateway);
        let old = r#"{"cniVersion":"0.1.0","name":"weft"}"#;
        assert!(Config::parse(old).is_err());
        assert!(config(r#","network":"a b"}"#).is_err());
    }
}
