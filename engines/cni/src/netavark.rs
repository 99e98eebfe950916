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

use weft_api::Client;
use weft_linux::system::executor::block_on;
use weft_wire::NetworkKey;

use super::call::{Call, attachment_id};
use super::config::{Config, socket};
use super::{add, del};

/// Maximum request size in bytes.
const MAX_REQUEST_SIZE: u64 = 1 << 20;

/// A request from netavark to set up or tear down a container's interface.
#[derive(Debug, Deserialize)]
struct Request {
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
    options: Option<BTreeMap<String, Value>>,
}

/// Handles a netavark call, if the arguments are one; `weft setup docker` and the like are not.
pub fn run_if_called(words: &[OsString]) -> Option<ExitCode> {
    let words: Vec<&str> = words.iter().filter_map(|word| word.to_str()).collect();
    let response = match words.as_slice() {
        ["info"] => Ok(json!({ "version": env!("CARGO_PKG_VERSION"), "api_version": "1.0.0" })),
        ["create"] => read_request().and_then(|text| create(&text)),
        ["setup", netns] if netns.starts_with('/') => read_request().and_then(|text| setup(&text, netns)),
        ["teardown", netns] if netns.starts_with('/') => read_request().and_then(|text| teardown(&text, netns)),
        _ => return None,
    };
    let (stdout, code) = match response {
        Ok(Value::Null) => return Some(ExitCode::SUCCESS),
        Ok(response) => (response, ExitCode::SUCCESS),
        Err(why) => (json!({ "error": why.to_string() }), ExitCode::FAILURE),
    };
    // A write fails only if the caller has stopped waiting.
    let _ = writeln!(io::stdout(), "{stdout}");
    Some(code)
}

fn read_request() -> anyhow::Result<String> {
    let mut text = String::new();
    io::stdin().take(MAX_REQUEST_SIZE).read_to_string(&mut text)?;
    Ok(text)
}

/// Handles `create`: checks podman's description of a new network, and returns it with podman's own DNS and address
/// allocation switched off, since weft does both.
fn create(text: &str) -> anyhow::Result<Value> {
    let mut network: Value = serde_json::from_str(text)?;
    let has_gateway = subnets_of(&network).iter().any(|subnet| !subnet["gateway"].is_null());
    flags_without_effect(&network).for_each(warn_of);
    let Value::Object(fields) = &mut network else {
        bail!("the network is not described");
    };
    if fields.get("dns_enabled") == Some(&Value::Bool(true)) {
        fields.insert("dns_enabled".to_owned(), Value::Bool(false));
    }
    fields.insert("ipam_options".to_owned(), json!({ "driver": "none" }));
    let mut ignored_keys = config_of(&network, json!({}))?.ignored_keys;
    // Options that are not weft's are accepted, and `weft status` lists them as ignored.
    ignored_keys.retain(|what| !what.starts_with("-o ") || what.starts_with("-o weft."));
    ignored_keys.extend(has_gateway.then(|| "--gateway".to_owned()));
    ensure!(
        ignored_keys.is_empty(),
        "weft: its networks have no {}: leave that out; its own options are weft.network, weft.namespace and weft.label.KEY",
        ignored_keys.join(", ")
    );
    Ok(network)
}

/// Returns the flags of `podman network create` that weft cannot obey. Only at this call are their fields the user's:
/// netavark fills some in afterwards.
fn flags_without_effect(network: &Value) -> impl Iterator<Item = &'static str> {
    let subnets = subnets_of(network);
    let has_only_ipv4 = !subnets.is_empty() && subnets.iter().all(|subnet| !subnet["subnet"].to_string().contains(':'));
    let flags = [
        ("--interface-name", network["network_interface"].as_str().is_some_and(|name| !name.is_empty())),
        ("--ipam-driver dhcp", network["ipam_options"]["driver"] == "dhcp"),
        ("--ipv6 with only IPv4 subnets", network["ipv6_enabled"] == true && has_only_ipv4),
    ];
    flags.into_iter().filter(|(_, is_given)| *is_given).map(|(flag, _)| flag)
}

fn subnets_of(network: &Value) -> &[Value] {
    network["subnets"].as_array().map_or(&[], Vec::as_slice)
}

fn warn_of(setting: &str) {
    let _ = writeln!(std::io::stderr(), "weft: {setting} has no effect on its networks");
}

fn setup(text: &str, netns: &str) -> anyhow::Result<Value> {
    let request: Request = serde_json::from_str(text)?;
    let config = request.config()?;
    let call = request.call(netns)?;
    let client = Client::new(&config.socket).patient();
    let created = block_on(add::add(&client, config, &call))??;

    let addresses: Vec<Value> = created
        .addresses
        .iter()
        .map(|cidr| json!({ "ipnet": cidr.to_string(), "gateway": created.gateway(cidr) }))
        .collect();
    Ok(json!({
        "dns_server_ips": created.dns.nameservers,
        "dns_search_domains": created.dns.search,
        "interfaces": {
            (call.ifname): { "mac_address": created.mac.to_string(), "subnets": addresses },
        },
    }))
}

fn teardown(text: &str, netns: &str) -> anyhow::Result<Value> {
    let call = serde_json::from_str::<Request>(text)?.call(netns)?;
    block_on(del::del(&Client::new(socket(&Value::Null)), &call.id))?;
    Ok(Value::Null)
}

impl Request {
    fn call(&self, netns: &str) -> anyhow::Result<Call> {
        let network = self.network["name"].as_str();
        let ifname = &self.network_options.interface_name;
        Ok(Call {
            id: attachment_id(network.unwrap_or_default(), &self.container_id, ifname)?,
            container: self.container_id.clone(),
            ifname: ifname.clone(),
            netns: Some(netns.into()),
            args: BTreeMap::from([("K8S_POD_NAME".to_owned(), self.container_name.clone())]),
        })
    }

    fn config(&self) -> anyhow::Result<Config> {
        let ports: Vec<Value> = self.port_mappings.iter().flatten().map(cni_port).collect();
        let Options { aliases, static_ips, static_mac, options, .. } = &self.network_options;
        options.iter().flatten().for_each(|(name, _)| warn_of(name));
        let container = json!({ "ips": static_ips, "mac": static_mac, "aliases": aliases, "portMappings": ports });
        let mut config = config_of(&self.network, container)?;
        // netavark passes a container's ports to all its networks; only a network with a default gateway publishes
        // them.
        if !config.is_default_gateway {
            config.ports.clear();
        }
        Ok(config)
    }
}

/// Translates podman's description of a network into a CNI configuration, with `container` as its `runtimeConfig`.
fn config_of(network: &Value, container: Value) -> anyhow::Result<Config> {
    let list = |key: &str| network[key].as_array().into_iter().flatten();
    let mut config = json!({
        "cniVersion": "1.0.0",
        "name": network["name"].as_str().unwrap_or_default(),
        "isDefaultGateway": network["internal"] != true,
        "ipMasq": true,
        "dns": { "nameservers": Vec::from_iter(list("network_dns_servers")) },
        "ipam": { "ranges": Vec::from_iter(list("subnets").map(cni_range)), "routes": Vec::from_iter(list("routes").map(cni_route)) },
        "runtimeConfig": container,
    });

    let mut ignored_keys = Vec::new();
    for (name, value) in network["options"].as_object().into_iter().flatten() {
        let text = value.as_str().unwrap_or_default();
        match (name.as_str(), name.strip_prefix("weft.label.")) {
            (_, Some(label)) => config["labels"][label] = value.clone(),
            ("weft.network", _) => config["network"] = value.clone(),
            ("weft.namespace", _) => config["namespace"] = value.clone(),
            ("weft.multicast", _) if text != "false" => {}
            ("mtu", _) => config["mtu"] = text.parse::<u32>().map_or_else(|_| value.clone(), Value::from),
            ("no_default_route", _) if matches!(text, "1" | "true") => config["isDefaultGateway"] = false.into(),
            _ => ignored_keys.push(format!("-o {name}")),
        }
    }
    for kind in list("routes").filter_map(|route| route["route_type"].as_str()) {
        ensure!(["", "unicast"].contains(&kind), "weft: its networks have no routes of the type {kind}: use a policy");
    }

    let mut config = Config::parse(config)?;
    config.ignored_keys.extend(ignored_keys);
    // The host is on the default network only.
    config.is_default_gateway &= config.network == NetworkKey::Default;
    Ok(config)
}

fn cni_port(port: &Value) -> Value {
    json!({
        "hostPort": port["host_port"], "containerPort": port["container_port"], "range": port["range"],
        "protocol": port["protocol"], "hostIP": port["host_ip"].as_str().unwrap_or_default(),
    })
}

fn cni_range(subnet: &Value) -> Value {
    let lease = &subnet["lease_range"];
    json!([{ "subnet": subnet["subnet"], "rangeStart": lease["start_ip"], "rangeEnd": lease["end_ip"] }])
}

fn cni_route(route: &Value) -> Value {
    json!({ "dst": route["destination"], "gw": route["gateway"], "priority": route["metric"] })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_gateway_that_netavark_fills_in_is_not_the_users() {
        let network = json!({ "name": "n", "subnets": [{ "subnet": "10.50.0.0/16", "gateway": "10.50.0.1" }] });
        assert!(config_of(&network, json!({})).unwrap().ignored_keys.is_empty());
    }

    #[test]
    fn only_calls_of_netavark_are_answered() {
        let words = |text: &str| text.split(' ').map(OsString::from).collect::<Vec<_>>();
        for text in ["setup docker", "setup", "status", "create x", "teardown x"] {
            assert!(run_if_called(&words(text)).is_none(), "{text}");
        }
    }

    #[test]
    fn create_keeps_podmans_fields_and_disables_its_dns_and_ipam() {
        let text = r#"{"name":"n","id":"1","driver":"weft","dns_enabled":true,"options":{"a":"b"}}"#;
        let created = create(text).unwrap();
        assert_eq!((&created["name"], &created["options"]["a"]), (&json!("n"), &json!("b")));
        assert_eq!((&created["dns_enabled"], &created["ipam_options"]["driver"]), (&json!(false), &json!("none")));
        assert!(create("[]").is_err());
    }

    #[test]
    fn a_container_gets_an_address_of_each_subnet() {
        let subnets = ["10.50.0.0/16", "fd57:1::/64"];
        let json = json!({
            "container_id": "7529", "container_name": "web",
            "network": { "name": "n", "subnets": subnets.map(|subnet| json!({ "subnet": subnet })) },
            "network_options": { "interface_name": "eth0" },
        });
        let request: Request = serde_json::from_value(json).unwrap();
        let ranges = request.config().unwrap().ranges;
        assert!(ranges.iter().map(|set| set[0].subnet.to_string()).eq(subnets));
    }

    #[test]
    fn known_options_become_cni_keys_and_others_are_listed_as_ignored() {
        let options = json!({ "weft.namespace": "shop", "weft.label.tier": "db", "mtu": "1300", "isolate": "1", "weft.network": "blue" });
        let config = config_of(&json!({ "name": "n", "options": options }), json!({})).unwrap();
        assert_eq!(json!(config.labels), json!({ "weft.namespace": "shop", "tier": "db" }));
        assert_eq!((config.mtu, config.is_default_gateway), (Some(1300), false));
        assert_eq!(config.ignored_keys, ["-o isolate"]);
    }

    #[test]
    fn create_accepts_the_flags_that_only_have_no_effect() {
        let network = json!({
            "name": "n", "network_interface": "br7", "ipam_options": { "driver": "dhcp" },
            "ipv6_enabled": true, "subnets": [{ "subnet": "10.50.0.0/16" }],
        });
        assert_eq!(flags_without_effect(&network).count(), 3);
        create(&network.to_string()).unwrap();
    }

    #[test]
    fn create_refuses_what_weft_cannot_obey() {
        for (wrong, named) in [
            (json!({ "options": { "weft.netwrok": "blue" } }), "weft.netwrok"),
            (json!({ "options": { "weft.network": "a b" } }), "a b"),
            (json!({ "options": { "mtu": "big" } }), "mtu"),
            (json!({ "subnets": [{ "subnet": "10.50.0.0/16", "gateway": "10.50.0.9" }] }), "--gateway"),
            (json!({ "routes": [{ "destination": "10.9.0.0/16", "route_type": "blackhole" }] }), "blackhole"),
        ] {
            let message = create(&wrong.to_string()).unwrap_err().to_string();
            assert!(message.contains(named), "{message}");
        }
    }
}
