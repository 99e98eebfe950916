//! Weave Net's two CNI plugins, for network configurations that name them.
//!
//! `weave-net` translates the configuration and runs weft's own plugin with it. `weave-ipam` only allocates, for
//! plugins that make the interface themselves. Both also speak the versions 0.1.0 and 0.2.0, as Weave Net's did.

use std::io::{Read, Write};
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode, Stdio};
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use serde_json::{Map, Value, json};
use tokio::time::timeout;
use weft_api::{Cidr, Client, ContainerId, routes};
use weft_linux::system::executor::block_on;
use weft_terminal::output::with_causes;

use crate::{NAME, variable};

/// The name of the plugin that attaches.
pub const NET: &str = "weave-net";
/// The name of the plugin that allocates.
pub const IPAM: &str = "weave-ipam";

/// The CNI versions whose results have `ip4` instead of `ips`. The first is assumed if a configuration names none.
const OLD_VERSIONS: [&str; 2] = ["0.1.0", "0.2.0"];
const VERSIONS: [&str; 4] = ["0.1.0", "0.2.0", "0.3.0", "0.3.1"];
/// The longest configuration that is read, in bytes.
const MAX_CONFIG: u64 = 1 << 20;
/// The time that `weave-ipam` waits for a free address.
const ADDRESS_TIMEOUT: Duration = Duration::from_secs(30);
/// The first error code that the specification leaves to plugins.
const FAILED: u32 = 100;

/// Returns the holder id for a container's addresses from `weave-ipam`, or from Weave Net before a migration.
pub fn holder(container: &str) -> anyhow::Result<ContainerId> {
    Ok(ContainerId::new(format!("{HOLDER_PREFIX}{container}"))?)
}

/// The prefix of the ids that [`holder`] returns.
pub(crate) const HOLDER_PREFIX: &str = "weave-ipam:";

/// Runs the plugin of this name, [`NET`] or [`IPAM`], as the environment and standard input say.
pub fn run(name: &str) -> ExitCode {
    let mut text = String::new();
    let _ = std::io::stdin().take(MAX_CONFIG).read_to_string(&mut text);
    let config = serde_json::from_str::<Map<_, _>>(&text).map(Value::Object);
    let version = match config.as_ref().ok().and_then(|config| config["cniVersion"].as_str()) {
        None | Some("") => OLD_VERSIONS[0].to_owned(),
        Some(version) => version.to_owned(),
    };

    let result = match (variable("CNI_COMMAND").as_deref(), config) {
        (Some("VERSION"), _) => Ok(Some(json!({ "supportedVersions": VERSIONS }))),
        (Some(command), Ok(config)) => execute(name, command, &config, &version),
        (Some(_), Err(error)) => Err(anyhow!("the network configuration is not a JSON object: {error}")),
        (None, _) => Err(anyhow!("CNI_COMMAND is missing: container engines run this program")),
    };

    let (reply, code) = match result {
        Ok(reply) => (reply, ExitCode::SUCCESS),
        Err(error) => (Some(json!({ "code": FAILED, "msg": with_causes(&error) })), ExitCode::FAILURE),
    };
    if let Some(mut reply) = reply {
        reply["cniVersion"] = json!(version);
        // A write fails only if the caller has stopped waiting.
        let _ = writeln!(std::io::stdout(), "{reply}");
    }
    code
}

/// Executes one CNI command as the plugin `name`, and returns its result, if it has one.
fn execute(name: &str, command: &str, config: &Value, version: &str) -> anyhow::Result<Option<Value>> {
    let socket = variable("WEFT_SOCKET").unwrap_or_else(|| routes::DEFAULT_SOCKET.to_owned());
    let client = Client::new(socket).patient();
    let result = match (name, command) {
        (IPAM, "ADD") => Some(block_on(allocate(&client, &holder_from_environment()?, &config["ipam"]))??),
        (IPAM, "DEL") => {
            block_on(client.free_all(&holder_from_environment()?))??;
            None
        }
        (IPAM, _) => bail!("{IPAM} has no command {command}"),
        (_, "ADD") => {
            check(config)?;
            delegate(&translated(config, version))?
        }
        (_, "DEL") => {
            delegate(&translated(config, version))?;
            // The container may be from before a migration. If this fails, the engine asks again.
            block_on(client.free_all(&holder_from_environment()?))??;
            None
        }
        (_, _) => delegate(&translated(config, version))?,
    };
    let is_old = OLD_VERSIONS.contains(&version);
    Ok(result.map(|result| if is_old { in_old_form(&result) } else { result }))
}

fn holder_from_environment() -> anyhow::Result<ContainerId> {
    holder(&variable("CNI_CONTAINERID").context("CNI_CONTAINERID is missing")?)
}

async fn allocate(client: &Client, holder: &ContainerId, ipam: &Value) -> anyhow::Result<Value> {
    let subnet: Option<Cidr> = serde_json::from_value(ipam["subnet"].clone()).context("ipam.subnet")?;
    let allocated = timeout(ADDRESS_TIMEOUT, client.allocate(holder, subnet)).await;
    let cidr = allocated.context("no address is free: see `weft network ranges`")??;
    let mut ip = json!({ "version": if cidr.addr().is_ipv4() { "4" } else { "6" }, "address": cidr });
    if let Some(gateway) = ipam["gateway"].as_str() {
        ip["gateway"] = json!(gateway);
    }
    Ok(json!({ "ips": [ip], "routes": ipam["routes"].as_array().cloned().unwrap_or_default() }))
}

/// Refuses what Weave Net refused, and what weft cannot do for one network alone.
fn check(config: &Value) -> anyhow::Result<()> {
    for key in ["isGateway", "ipMasq"] {
        ensure!(config[key] != true, "{NET} does not support `{key}`: leave it out");
    }
    let bridge = config["bridge"].as_str().unwrap_or(NAME);
    ensure!(bridge == NAME, "containers go on the router's bridge, not on {bridge}: leave `bridge` out");
    Ok(())
}

/// Translates a `weave-net` configuration into one for weft's plugin with the same effect.
fn translated(config: &Value, version: &str) -> Value {
    let version = if OLD_VERSIONS.contains(&version) { VERSIONS[2] } else { version };
    let mut translated = json!({ "cniVersion": version, "type": weft_cni::NAME, "hairpinMode": true, "ipam": {} });
    for key in ["name", "mtu", "hairpinMode", "dns", "prevResult", "args", "cni.dev/valid-attachments"] {
        if let Some(value) = config.get(key) {
            translated[key] = value.clone();
        }
    }

    let ipam = &config["ipam"];
    for key in ["type", "subnet"] {
        if let Some(value) = ipam.get(key).filter(|value| *value != IPAM && *value != "") {
            translated["ipam"][key] = value.clone();
        }
    }

    let mut routes = ipam["routes"].as_array().cloned().unwrap_or_default();
    match ipam["gateway"].as_str() {
        Some(gateway) => {
            if routes.is_empty() {
                routes.push(json!({ "dst": "0.0.0.0/0" }));
            }
            for route in routes.iter_mut().filter_map(Value::as_object_mut) {
                route.entry("gw").or_insert_with(|| json!(gateway));
            }
        }
        // The default route leads through the host, which is exposed for that.
        None if routes.is_empty() => {
            translated["isDefaultGateway"] = json!(true);
            translated["ipMasq"] = json!(true);
        }
        None => {}
    }
    translated["ipam"]["routes"] = json!(routes);
    translated
}

/// Runs weft's plugin; returns its result, if it has one.
fn delegate(config: &Value) -> anyhow::Result<Option<Value>> {
    let mut plugin = Command::new("/proc/self/exe");
    plugin.arg0(weft_cni::NAME).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut plugin = plugin.spawn().context("cannot run weft's plugin")?;
    if let Some(mut input) = plugin.stdin.take() {
        input.write_all(config.to_string().as_bytes())?;
    }
    let output = plugin.wait_with_output()?;
    let reply = serde_json::from_slice::<Map<_, _>>(&output.stdout).map(Value::Object).ok();
    if output.status.success() {
        return Ok(reply);
    }
    let error = reply.unwrap_or_default();
    let parts = ["msg", "details"].into_iter().filter_map(|key| error[key].as_str());
    bail!("{}", Vec::from_iter(parts).join(": "))
}

/// Converts a result to the format of CNI versions before 0.3.0.
fn in_old_form(result: &Value) -> Value {
    let list = |key: &str| result[key].as_array().into_iter().flatten();
    let mut old = json!({ "dns": result.get("dns").cloned().unwrap_or_else(|| json!({})) });
    for (key, is_ipv6) in [("ip4", false), ("ip6", true)] {
        if let Some(ip) = list("ips").find(|ip| is_of_family(&ip["address"], is_ipv6)) {
            let routes: Vec<_> = list("routes").filter(|route| is_of_family(&route["dst"], is_ipv6)).collect();
            old[key] = json!({ "ip": ip["address"], "routes": routes });
            if let Some(gateway) = ip.get("gateway") {
                old[key]["gateway"] = gateway.clone();
            }
        }
    }
    old
}

fn is_of_family(address: &Value, is_ipv6: bool) -> bool {
    address.as_str().is_some_and(|text| text.contains(':') == is_ipv6)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn translated_routes_match_those_of_weave_net() {
        let of = |ipam: Value| translated(&json!({ "name": "weave", "hairpinMode": true, "ipam": ipam }), "0.2.0");
        let expected = json!({
            "cniVersion": "0.3.0", "name": "weave", "type": "weft-cni", "hairpinMode": true,
            "isDefaultGateway": true, "ipMasq": true, "ipam": { "routes": [] },
        });
        assert_eq!(of(json!({ "type": IPAM })), expected);
        let default = json!([{ "dst": "0.0.0.0/0", "gw": "10.32.0.1" }]);
        assert_eq!(of(json!({ "gateway": "10.32.0.1" }))["ipam"]["routes"], default);
        let named = of(json!({ "routes": [{ "dst": "10.9.0.0/16", "gw": "10.32.0.9" }] }));
        assert_eq!(
            (&named["isDefaultGateway"], &named["ipam"]["routes"][0]["gw"]),
            (&Value::Null, &json!("10.32.0.9"))
        );
    }

    #[test]
    fn unsupported_keys_are_refused_by_name() {
        for (key, value) in [("ipMasq", json!(true)), ("bridge", json!("br0"))] {
            let error = check(&json!({ key: value })).unwrap_err().to_string();
            assert!(error.contains(key), "{error}");
        }
        check(&json!({ "ipMasq": false, "bridge": "weave" })).unwrap();
    }
}
