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
use std::process::ExitCode;

use anyhow::{bail, ensure};
use serde::Deserialize;
use serde_json::{Value, json};

use weft_api::{Cidr, Client};
use weft_linux::system::executor::block_on;
use weft_wire::NetworkKey;

use super::call::{Call, attachment_id};
use super::config::{Config, socket};
use super::{add, del};

/// Maximum request size in bytes.
const MAX_QUESTION: u64 = 1 << 20;

/// A container to set up or to tear down.
#[derive(Debug, Deserialize)]
struct Question {
    container_id: String,
    container_name: String,
    port_mappings: Option<Vec<Value>>,
    network: Value,
    network_options: Options,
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
        ["setup", netns] if netns.starts_with('/') => question().and_then(|text| setup(&text, netns)),
        ["teardown", netns] if netns.starts_with('/') => question().and_then(|text| teardown(&text, netns)),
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
    let mut not_obeyed = config_of(&network, json!({}))?.not_obeyed;
    // Options that are not weft's have always been accepted; `weft status` names them.
    not_obeyed.retain(|what| !what.starts_with("-o ") || what.starts_with("-o weft."));
    ensure!(
        not_obeyed.is_empty(),
        "weft: its networks have no {}: leave that out; its own options are weft.network, weft.namespace and weft.label.KEY",
        not_obeyed.join(", ")
    );
    Ok(network)
}

fn setup(text: &str, netns: &str) -> anyhow::Result<Value> {
    let question: Question = serde_json::from_str(text)?;
    let (config, call) = (question.config()?, question.call(netns)?);
    let client = Client::new(&config.socket).patient();
    let made = block_on(add::add(&client, config, &call))??;
    let address = |cidr: &Cidr| json!({ "ipnet": cidr.to_string(), "gateway": made.gateway(cidr) });
    let addresses: Vec<Value> = made.addresses.iter().map(address).collect();
    Ok(json!({
        "dns_server_ips": made.dns.nameservers,
        "dns_search_domains": made.dns.search,
        "interfaces": {
            (call.ifname): { "mac_address": made.mac.to_string(), "subnets": addresses },
        },
    }))
}

fn teardown(text: &str, netns: &str) -> anyhow::Result<Value> {
    let call = serde_json::from_str::<Question>(text)?.call(netns)?;
    block_on(del::del(&Client::new(socket(&Value::Null)), &call.id))?;
    Ok(Value::Null)
}

impl Question {
    fn call(&self, netns: &str) -> anyhow::Result<Call> {
        let (network, ifname) = (self.network["name"].as_str(), &self.network_options.interface_name);
        Ok(Call {
            id: attachment_id(network.unwrap_or_default(), &self.container_id, ifname)?,
            container: self.container_id.clone(),
            ifname: ifname.clone(),
            netns: Some(netns.into()),
            args: BTreeMap::from([("K8S_POD_NAME".to_owned(), self.container_name.clone())]),
        })
    }

    fn config(&self) -> anyhow::Result<Config> {
        let port = |port: &Value| {
            json!({
                "hostPort": port["host_port"], "containerPort": port["container_port"], "range": port["range"],
                "protocol": port["protocol"], "hostIP": port["host_ip"].as_str().unwrap_or_default(),
            })
        };
        let ports: Vec<Value> = self.port_mappings.iter().flatten().map(port).collect();
        let Options { aliases, static_ips, static_mac, .. } = &self.network_options;
        let container = json!({ "ips": static_ips, "mac": static_mac, "aliases": aliases, "portMappings": ports });
        let mut config = config_of(&self.network, container)?;
        // All networks of a container are told its ports; one that leads out of the host publishes them.
        if !config.is_default_gateway {
            config.ports.clear();
        }
        Ok(config)
    }
}

/// The CNI equivalent of a network as podman describes it, for a container with this `runtimeConfig`.
fn config_of(network: &Value, container: Value) -> anyhow::Result<Config> {
    let list = |key: &str| network[key].as_array().into_iter().flatten();
    let range = |subnet: &Value| {
        let lease = &subnet["lease_range"];
        json!([{ "subnet": subnet["subnet"], "rangeStart": lease["start_ip"], "rangeEnd": lease["end_ip"] }])
    };
    let route =
        |route: &Value| json!({ "dst": route["destination"], "gw": route["gateway"], "priority": route["metric"] });
    let mut config = json!({
        "cniVersion": "1.0.0",
        "name": network["name"].as_str().unwrap_or_default(),
        "isDefaultGateway": network["internal"] != true,
        "ipMasq": true,
        "dns": { "nameservers": Vec::from_iter(list("network_dns_servers")) },
        "ipam": { "ranges": Vec::from_iter(list("subnets").map(range)), "routes": Vec::from_iter(list("routes").map(route)) },
        "runtimeConfig": container,
    });
    let mut not_obeyed = Vec::new();
    for (name, value) in network["options"].as_object().into_iter().flatten() {
        let text = value.as_str().unwrap_or_default();
        match (name.as_str(), name.strip_prefix("weft.label.")) {
            (_, Some(label)) => config["labels"][label] = value.clone(),
            ("weft.network", _) => config["network"] = value.clone(),
            ("weft.namespace", _) => config["namespace"] = value.clone(),
            ("weft.multicast", _) if text != "false" => {}
            ("mtu", _) => config["mtu"] = text.parse::<u32>().map_or_else(|_| value.clone(), Value::from),
            ("no_default_route", _) if matches!(text, "1" | "true") => config["isDefaultGateway"] = false.into(),
            _ => not_obeyed.push(format!("-o {name}")),
        }
    }
    if list("subnets").any(|subnet| !subnet["gateway"].is_null()) {
        not_obeyed.push("--gateway".to_owned());
    }
    let mut config = Config::parse(config)?;
    config.not_obeyed.extend(not_obeyed);
    // The host is on no other.
    config.is_default_gateway &= config.network == NetworkKey::Default;
    Ok(config)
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
        let text = r#"{"name":"n","id":"1","driver":"weft","dns_enabled":true,"options":{"a":"b"}}"#;
        let made = create(text).unwrap();
        assert_eq!((&made["name"], &made["options"]["a"]), (&json!("n"), &json!("b")));
        assert_eq!((&made["dns_enabled"], &made["ipam_options"]["driver"]), (&json!(false), &json!("none")));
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
        let ranges = question.config().unwrap().ranges;
        assert!(ranges.iter().map(|set| set[0].subnet.to_string()).eq(subnets));
    }

    #[test]
    fn options_become_keys_and_the_others_are_named() {
        let options = json!({ "weft.namespace": "shop", "weft.label.tier": "db", "mtu": "1300", "isolate": "1", "weft.network": "blue" });
        let config = config_of(&json!({ "name": "n", "options": options }), json!({})).unwrap();
        assert_eq!(json!(config.labels), json!({ "weft.namespace": "shop", "tier": "db" }));
        assert_eq!((config.mtu, config.is_default_gateway), (Some(1300), false));
        assert_eq!(config.not_obeyed, ["-o isolate"]);
    }

    #[test]
    fn what_a_network_would_not_have_is_refused() {
        for (wrong, named) in [
            (json!({ "options": { "weft.netwrok": "blue" } }), "weft.netwrok"),
            (json!({ "options": { "weft.network": "a b" } }), "a b"),
            (json!({ "options": { "mtu": "big" } }), "mtu"),
            (json!({ "subnets": [{ "subnet": "10.50.0.0/16", "gateway": "10.50.0.9" }] }), "--gateway"),
        ] {
            let message = create(&wrong.to_string()).unwrap_err().to_string();
            assert!(message.contains(named), "{message}");
        }
    }
}
