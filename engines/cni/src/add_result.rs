//! The result of `ADD`, as returned to the container engine.

use std::net::IpAddr;

use serde_json::{Value, json};
use weft_api::Cidr;
use weft_wire::MacAddr;

use super::config::{Dns, Route};

/// The interface that `ADD` created, with its addresses, routes and DNS settings.
#[derive(Debug, Clone)]
pub(super) struct AddResult {
    /// The interface's name in the container.
    pub(super) ifname: String,
    /// The path of the container's network namespace.
    pub(super) netns: String,
    pub(super) mac: MacAddr,
    pub(super) mtu: u32,
    /// The name of the host's end of the veth pair.
    pub(super) port: String,
    pub(super) addresses: Vec<Cidr>,
    /// The container's routes, each with a gateway.
    pub(super) routes: Vec<Route>,
    pub(super) dns: Dns,
}

impl AddResult {
    /// Formats the result as JSON of this CNI version, appended to the `previous` result of earlier plugins in the
    /// chain.
    pub(super) fn json(&self, version: &str, previous: Option<Value>) -> String {
        let mut result = previous.filter(Value::is_object).unwrap_or_else(|| json!({}));
        let mut inside = json!({ "name": self.ifname, "mac": self.mac.to_string(), "sandbox": self.netns });
        if version == "1.1.0" {
            inside["mtu"] = json!(self.mtu);
        }
        let interface_index = list(&result, "interfaces").len() + 1;
        append(&mut result, "interfaces", [json!({ "name": self.port }), inside]);

        let ips = self.addresses.iter().map(|cidr| {
            let mut ip = json!({ "address": cidr.to_string(), "interface": interface_index });
            if let Some(gateway) = self.gateway(cidr) {
                ip["gateway"] = json!(gateway);
            }
            if version.starts_with("0.") {
                ip["version"] = json!(if cidr.addr().is_ipv4() { "4" } else { "6" });
            }
            ip
        });
        append(&mut result, "ips", ips);

        let routes = self.routes.iter().map(|Route { dst, gw, options }| {
            let mut route = json!({ "dst": dst.to_string(), "gw": gw });
            let options = [
                ("priority", options.priority),
                ("table", options.table),
                ("mtu", options.mtu),
                ("advmss", options.advmss),
            ];
            for (key, value) in options {
                if value.is_some() && version == "1.1.0" {
                    route[key] = json!(value);
                }
            }
            route
        });
        append(&mut result, "routes", routes);

        if self.dns != Dns::default() {
            result["dns"] = json!(self.dns);
        }
        result["cniVersion"] = json!(version);
        result.to_string()
    }

    /// Returns the first gateway among the routes that has the family of this address.
    pub(super) fn gateway(&self, address: &Cidr) -> Option<IpAddr> {
        self.routes.iter().filter_map(|route| route.gw).find(|gateway| gateway.is_ipv4() == address.addr().is_ipv4())
    }
}

fn list(object: &Value, name: &str) -> Vec<Value> {
    object.get(name).and_then(Value::as_array).cloned().unwrap_or_default()
}

fn append(to: &mut Value, name: &str, more: impl IntoIterator<Item = Value>) {
    let mut all = list(to, name);
    all.extend(more);
    to[name] = Value::Array(all);
}
