//! The result of `ADD`, as returned to the container engine.

use std::net::IpAddr;

use serde_json::{Value, json};
use weft_api::Cidr;
use weft_wire::MacAddr;

use super::config::Config;

/// The interface that was made.
#[derive(Debug, Clone)]
pub(super) struct Answer {
    /// Its name in the container, and where that is.
    pub(super) ifname: String,
    pub(super) netns: String,
    pub(super) mac: MacAddr,
    pub(super) mtu: u16,
    /// The host's end.
    pub(super) port: String,
    pub(super) addresses: Vec<Cidr>,
    /// Subnets and their next hops.
    pub(super) routes: Vec<(Cidr, IpAddr)>,
    /// The resolver, and the domain of the names it knows.
    pub(super) dns: Option<(IpAddr, String)>,
}

impl Answer {
    /// The result in the version that was asked for, behind what plugins before this one made.
    pub(super) fn json(&self, config: &Config) -> String {
        let mut result = match &config.prev_result {
            Some(Value::Object(before)) => Value::Object(before.clone()),
            Some(_) | None => json!({}),
        };
        let mut inside =
            json!({ "name": self.ifname, "mac": self.mac.to_string(), "sandbox": self.netns });
        if config.cni_version == "1.1.0" {
            inside["mtu"] = json!(self.mtu);
        }
        let at = list(&result, "interfaces").len() + 1;
        append(
            &mut result,
            "interfaces",
            [json!({ "name": self.port }), inside],
        );
        let ips = self.addresses.iter().map(|cidr| {
            let mut ip = json!({ "address": cidr.to_string(), "interface": at });
            if let Some(gateway) = self.gateway(cidr) {
                ip["gateway"] = json!(gateway);
            }
            if config.cni_version.starts_with("0.") {
                let version = if cidr.addr().is_ipv4() { "4" } else { "6" };
                ip["version"] = json!(version);
            }
            ip
        });
        append(&mut result, "ips", ips);
        let routes = self
            .routes
            .iter()
            .map(|(dst, gw)| json!({ "dst": dst.to_string(), "gw": gw }));
        append(&mut result, "routes", routes);
        if let Some((resolver, domain)) = &self.dns {
            result["dns"] = json!({ "nameservers": [resolver], "search": [domain] });
        }
        result["cniVersion"] = json!(config.cni_version);
        result.to_string()
    }

    /// The gateway for an address.
    pub(super) fn gateway(&self, of: &Cidr) -> Option<IpAddr> {
        self.routes
            .iter()
            .map(|(_, gateway)| *gateway)
            .find(|gateway| gateway.is_ipv4() == of.addr().is_ipv4())
    }
}

fn list(of: &Value, name: &str) -> Vec<Value> {
    of.get(name)
        .and_then(Value::as_array)
        .cloned()
        .unwrap_or_default()
}

fn append(to: &mut Value, name: &str, more: impl IntoIterator<Item = Value>) {
    let mut all = list(to, name);
    all.extend(more);
    to[name] = Value::Array(all);
}
