//! Options for containers created through the proxy; the same as in Weave Net's proxy.

use regex_lite::Regex;
use serde_json::{Value, json};
use weft_api::Cidr;
use weft_wire::MacAddr;

/// The options that the proxy applies to new containers. All are off by default.
#[derive(Debug, Clone, Default)]
pub struct CreateOptions {
    /// Attach only containers whose environment requests an address.
    pub only_with_cidr: bool,
    /// Leave containers' name servers as Docker sets them.
    pub without_dns: bool,
    /// Add no multicast route, so that multicast goes over Docker's networks.
    pub no_multicast_route: bool,
    /// Leave `/etc/hosts` alone, so that a container's own name resolves to Docker's address.
    pub no_rewrite_hosts: bool,
    /// Make `docker inspect` show a container's weft address instead of Docker's.
    pub rewrite_inspect: bool,
    /// The rule that derives containers' host names from their names or labels, if any.
    pub host_names: Option<HostNames>,
}

/// A rule that derives a container's host name from its name or from one of its labels.
#[derive(Debug, Clone)]
pub struct HostNames {
    label: Option<String>,
    pattern: Regex,
    replacement: String,
}

/// The longest host name that a container can have, with its domain.
const MAX_HOST_NAME: usize = 64;

impl HostNames {
    /// Creates a rule that takes the value of `label`, or else the container's name, and replaces each match of
    /// `pattern`.
    ///
    /// # Errors
    /// Fails if the pattern is not a valid regular expression.
    pub fn new(label: Option<String>, pattern: &str, replacement: &str) -> Result<Self, regex_lite::Error> {
        Ok(Self { label, pattern: Regex::new(pattern)?, replacement: replacement.to_owned() })
    }

    /// Returns the host name for a container with this name and these labels, or `None` if it would be empty or too
    /// long.
    pub(super) fn of(&self, name: &str, labels: Option<&Value>, domain: &str) -> Option<String> {
        let label = self.label.as_deref().and_then(|label| labels?.get(label));
        let text = label.and_then(Value::as_str).unwrap_or(name);
        let host_name = self.pattern.replace_all(text, self.replacement.as_str());
        if host_name.is_empty() || host_name.len() + 1 + domain.len() > MAX_HOST_NAME {
            return None;
        }
        Some(host_name.into_owned())
    }
}

/// Puts a container's address on the network where `docker inspect` has Docker's own: at the top, and in the network
/// `bridge`, which is the only place from version 1.52 of the API on.
pub(super) fn show_address(inspected: &mut Value, cidr: Cidr, mac: Option<MacAddr>) {
    for pointer in ["/NetworkSettings", "/NetworkSettings/Networks/bridge"] {
        let Some(settings) = inspected.pointer_mut(pointer).and_then(Value::as_object_mut) else {
            continue;
        };
        settings.insert("IPAddress".to_owned(), json!(cidr.addr().to_string()));
        settings.insert("IPPrefixLen".to_owned(), json!(cidr.prefix()));
        if let Some(mac) = mac {
            settings.insert("MacAddress".to_owned(), json!(mac.to_string()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_names_are_derived_from_the_name_or_label_by_the_pattern() {
        let host_name = |label: Option<&str>, pattern: &str, replacement: &str, name: &str| {
            let names = HostNames::new(label.map(str::to_owned), pattern, replacement).unwrap();
            names.of(name, Some(&json!({ "role": "db-7" })), "weave.local")
        };
        assert_eq!(host_name(None, "(.*)", "$1", "web").as_deref(), Some("web"));
        assert_eq!(
            host_name(None, "^aws-([0-9]+)-(.*)$", "my-app-$1", "aws-12798186823-foo").as_deref(),
            Some("my-app-12798186823")
        );
        assert_eq!(host_name(Some("role"), "-.*", "", "web").as_deref(), Some("db"));
        assert_eq!(host_name(Some("none"), "(.*)", "$1", "web").as_deref(), Some("web"));
        assert_eq!(host_name(None, "(.*)", "$1", &"x".repeat(53)), None);
        assert!(HostNames::new(None, "(", "").is_err());
    }

    #[test]
    fn inspect_shows_the_address_on_the_network() {
        let mut inspected = json!({ "NetworkSettings": { "IPAddress": "172.17.0.2", "Ports": {} } });
        show_address(&mut inspected, "10.32.0.1/12".parse().unwrap(), None);
        let expected = json!({ "NetworkSettings": { "IPAddress": "10.32.0.1", "IPPrefixLen": 12, "Ports": {} } });
        assert_eq!(inspected, expected);

        let mut inspected = json!({ "NetworkSettings": { "Networks": { "bridge": { "IPAddress": "172.17.0.2" } } } });
        show_address(&mut inspected, "10.32.0.1/12".parse().unwrap(), None);
        assert_eq!(inspected["NetworkSettings"]["Networks"]["bridge"]["IPAddress"], "10.32.0.1");
    }
}
