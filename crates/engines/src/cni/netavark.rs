//! podman's network driver `weft`: what netavark, which podman uses from release 5 on, calls for each container.
//!
//! ```text
//!   weft create | setup NETNS | teardown NETNS | info      JSON on standard input and output
//! ```
//!
//! The protocol carries the same information as CNI in another format.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::{self, Read, Write};
use std::net::IpAddr;
use std::process::ExitCode;

use anyhow::{anyhow, bail};
use serde::Deserialize;
use serde_json::{Value, json};

use weft_api::{Cidr, Client};
use weft_linux::executor::block_on;
use weft_wire::NetworkKey;

use super::config::{Call, Config};
use super::{add, del};
use crate::docker::driver::NetworkOptions;

/// Maximum request size in bytes.
const MAX_QUESTION: u64 = 1 << 20;

/// A container to set up or to tear down.
#[derive(Debug, Deserialize)]
struct Question {
    container_id: String,
    container_name: String,
    port_mappings: Option<Vec<Value>>,
    network: Network,
    network_options: Options,
}

#[derive(Debug, Deserialize)]
struct Network {
    name: String,
    #[serde(default)]
    internal: bool,
    options: Option<BTreeMap<String, String>>,
    subnets: Option<Vec<Subnet>>,
}

#[derive(Debug, Deserialize)]
struct Subnet {
    subnet: String,
}

#[derive(Debug, Deserialize)]
struct Options {
    aliases: Option<Vec<String>>,
    interface_name: String,
    static_ips: Option<Vec<String>>,
    static_mac: Option<String>,
}

/// Handles a netavark call, if the arguments are one; `weft setup docker` and the like are not.
pub fn called(words: &[OsString]) -> Option<ExitCode> {
    let words: Vec<&str> = words.iter().filter_map(|word| word.to_str()).collect();
    let answer = match words.as_slice() {
        ["info"] => Ok(json!({ "version": env!("CARGO_PKG_VERSION"), "api_version": "1.0.0" })),
        ["create"] => question().and_then(|text| create(&text)),
        ["setup", netns] if netns.starts_with('/') => {
            question().and_then(|text| setup(&text, netns))
        }
        ["teardown", netns] if netns.starts_with('/') => {
            question().and_then(|text| teardown(&text, netns))
        }
        _ => return None,
    };
    let (printed, code) = match answer {
        Ok(Value::Null) => return Some(ExitCode::SUCCESS),
        Ok(answer) => (answer, ExitCode::SUCCESS),
        Err(why) => (json!({ "error": why.to_string() }), ExitCode::FAILURE),
    };
    // A write fails only if the caller has stopped waiting.
    let _ = writeln!(io::stdout(), "{printed}");
    Some(code)
}

fn question() -> anyhow::Result<String> {
    let mut text = String::new();
    io::stdin().take(MAX_QUESTION).read_to_string(&mut text)?;
    Ok(text)
}

/// Takes a network as podman describes it; weft gives out its addresses and knows its names.
fn create(text: &str) -> anyhow::Result<Value> {
    let mut network: Value = serde_json::from_str(text)?;
    let Value::Object(fields) = &mut network else {
        bail!("the network is not described");
    };
    if fields.get("dns_enabled") == Some(&Value::Bool(true)) {
        fields.insert("dns_enabled".to_owned(), Value::Bool(false));
    }
    fields.insert("ipam_options".to_owned(), json!({ "driver": "none" }));
    refuse_unknown(&network)?;
    Ok(network)
}

/// Rejects options for podman's own networks, which would otherwise appear to have been applied.
fn refuse_unknown(network: &Value) -> anyhow::Result<()> {
    let options = network["options"]
        .as_object()
        .into_iter()
        .flatten()
        .filter_map(|(name, value)| Some((name.as_str(), value.as_str()?)));
    let options = NetworkOptions::read(options)?;
    if let Some(name) = &options.name {
        NetworkKey::typed(name).map_err(|error| anyhow!("weft: -o weft.network: {error}"))?;
    }
    let given = |list: &str, key: &str| {
        network[list]
            .as_array()
            .is_some_and(|list| list.iter().any(|one| !one[key].is_null()))
    };
    let unknown = [
        ("--gateway", given("subnets", "gateway")),
        ("--ip-range", given("subnets", "lease_range")),
        ("--route", given("routes", "destination")),
        (
            "-o mtu",
            options.mtu.is_some() || !network["options"]["mtu"].is_null(),
        ),
        ("-o weft.multicast=false", !options.multicast),
    ];
    match unknown.iter().find(|(_, is_given)| *is_given) {
        Some((flag, _)) => bail!("weft: its networks have no {flag} with podman: leave it out"),
        None => Ok(()),
    }
}

fn setup(text: &str, netns: &str) -> anyhow::Result<Value> {
    let question: Question = serde_json::from_str(text)?;
    if question.port_mappings.iter().flatten().next().is_some() {
        bail!(
            "weft publishes no ports for podman: leave --publish out, and reach the container by its name on the network, or add a network of podman's own for the ports"
        );
    }
    let (config, call) = question.in_words_of_cni(netns)?;
    let client = Client::new(&config.socket).patient();
    let made = block_on(async {
        del::free_leftovers(&client).await;
        add::add(&client, &config, &call).await
    })??;
    let address = |cidr: &Cidr| json!({ "ipnet": cidr.to_string(), "gateway": made.gateway(cidr) });
    let addresses: Vec<Value> = made.addresses.iter().map(address).collect();
    let (resolvers, domains): (Vec<IpAddr>, Vec<String>) = made.dns.iter().cloned().unzip();
    Ok(json!({
        "dns_server_ips": resolvers,
        "dns_search_domains": domains,
        "interfaces": {
            (call.ifname): { "mac_address": made.mac.to_string(), "subnets": addresses },
        },
    }))
}

fn teardown(text: &str, netns: &str) -> anyhow::Result<Value> {
    let question: Question = serde_json::from_str(text)?;
    let (config, call) = question.in_words_of_cni(netns)?;
    let client = Client::new(&config.socket);
    block_on(del::del(&client, &call))?;
    Ok(Value::Null)
}

impl Question {
    /// Converts the request to its CNI equivalent.
    fn in_words_of_cni(self, netns: &str) -> anyhow::Result<(Config, Call)> {
        let config = Config::parse(&self.config())?;
        let ifname = self.network_options.interface_name;
        let call = Call {
            id: config.id(&self.container_id, &ifname)?,
            ifname,
            netns: Some(netns.into()),
            args: BTreeMap::from([("K8S_POD_NAME".to_owned(), self.container_name)]),
        };
        Ok((config, call))
    }

    fn config(&self) -> String {
        let Network {
            name,
            internal,
            options,
            subnets,
        } = &self.network;
        let network = options
            .as_ref()
            .and_then(|options| options.get("weft.network"));
        let subnets: Vec<_> = subnets
            .iter()
            .flatten()
            .map(|subnet| &subnet.subnet)
            .collect();
        let aliases = self.network_options.aliases.clone().unwrap_or_default();
        json!({
            "cniVersion": "1.0.0",
            "name": name,
            "network": network,
            "isDefaultGateway": !internal,
            "ipMasq": true,
            "ipam": { "subnets": subnets },
            "runtimeConfig": {
                "ips": self.network_options.static_ips.clone().unwrap_or_default(),
                "mac": self.network_options.static_mac,
                "aliases": { name: aliases },
            },
        })
        .to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_calls_of_netavark_are_answered() {
        let words = |text: &str| text.split(' ').map(OsString::from).collect::<Vec<_>>();
        for text in ["setup docker", "setup", "status", "create x", "teardown x"] {
            assert!(called(&words(text)).is_none(), "{text}");
        }
    }

    #[test]
    fn a_network_keeps_what_podman_says_and_gets_its_addresses_from_weft() {
        let text =
            r#"{"name":"n","id":"1","driver":"weft","dns_enabled":true,"options":{"a":"b"}}"#;
        let made = create(text).unwrap();
        assert_eq!(
            (&made["name"], &made["options"]["a"]),
            (&json!("n"), &json!("b"))
        );
        assert_eq!(
            (&made["dns_enabled"], &made["ipam_options"]["driver"]),
            (&json!(false), &json!("none"))
        );
        assert!(create("[]").is_err());
    }

    #[test]
    fn a_container_gets_an_address_of_each_subnet() {
        let subnets = ["10.50.0.0/16", "fd57:1::/64"];
        let asked = json!({
            "container_id": "7529", "container_name": "web",
            "network": { "name": "n", "subnets": subnets.map(|subnet| json!({ "subnet": subnet })) },
            "network_options": { "interface_name": "eth0" },
        });
        let question: Question = serde_json::from_value(asked).unwrap();
        let (config, call) = question.in_words_of_cni("/run/netns/x").unwrap();
        let specs = config.addresses(&call, &crate::testing::default_network());
        let specs = specs.unwrap().into_iter().map(|spec| spec.to_string());
        assert!(specs.eq(subnets.map(|subnet| format!("net:{subnet}"))));
    }

    #[test]
    fn what_a_network_would_not_have_is_refused() {
        let subnet =
            |key: &str| json!({ "subnets": [{ "subnet": "10.50.0.0/16", key: "10.50.0.9" }] });
        for (wrong, named) in [
            (
                json!({ "options": { "weft.netwrok": "blue" } }),
                "weft.netwrok",
            ),
            (json!({ "options": { "weft.network": "a b" } }), "a b"),
            (json!({ "options": { "mtu": "9000" } }), "-o mtu"),
            (subnet("gateway"), "--gateway"),
            (subnet("lease_range"), "--ip-range"),
            (
                json!({ "routes": [{ "destination": "10.9.0.0/16" }] }),
                "--route",
            ),
        ] {
            let message = create(&wrong.to_string()).unwrap_err().to_string();
            assert!(message.contains(named), "{message}");
        }
    }
}
