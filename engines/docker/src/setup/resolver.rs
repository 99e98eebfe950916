//! Points Docker's resolver at weft's, through `dns` and `dns-search` in dockerd's configuration.
//!
//! Each list applies to all containers, and dockerd uses the first server that responds. So weft's comes first and
//! forwards other queries; the host's servers follow, for when weft is down. A list that someone else set is left
//! unchanged, and setup refuses.
//!
//! Once these lists are set, containers no longer inherit the host's, so its servers and domains are included. A file
//! next to the configuration records them, since the host may have different ones by the time they are removed.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use weft_linux::net::resolv_conf::{name_servers, search_domains};
use weft_linux::system::files::{self, remove_if_present};

use crate::files::{io_error_context, read_json, with_name_suffix};
use crate::runtime::resolv_conf;

/// weft's resolver, with the fallback servers and search domains that containers get along with it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resolver {
    /// The address at which containers reach weft's resolver.
    pub address: Ipv4Addr,
    /// The DNS domain of containers' names.
    pub domain: String,
    /// The host's name servers, which containers use if weft's does not respond.
    pub others: Vec<Ipv4Addr>,
    /// The domains that the host searches.
    pub searched: Vec<String>,
}

/// Returns the host's name servers that containers can reach too.
pub fn servers_of_host() -> Vec<Ipv4Addr> {
    // systemd's resolver listens on the loopback interface only, and names its own servers there.
    for file in [RESOLV_CONF, "/run/systemd/resolve/resolv.conf"] {
        let text = resolv_conf::read(Path::new(file));
        let servers: Vec<Ipv4Addr> = name_servers(&text)
            .filter_map(|server| server.parse().ok())
            .filter(|addr: &Ipv4Addr| !addr.is_loopback() && !addr.is_unspecified())
            .take(MAX_NAME_SERVERS - 1)
            .collect();
        if !servers.is_empty() {
            return servers;
        }
    }
    Vec::new()
}

/// Returns the host's search domains other than weft's domain `ours`, without trailing dots.
pub fn domains_of_host(ours: &str) -> Vec<String> {
    domains_beside(ours, &resolv_conf::read(Path::new(RESOLV_CONF)))
}

fn domains_beside(ours: &str, resolv_conf: &str) -> Vec<String> {
    let ours = ours.trim_end_matches('.');
    // A lone dot means no domain.
    search_domains(resolv_conf)
        .iter()
        .map(|domain| domain.trim_end_matches('.'))
        .filter(|domain| !domain.is_empty() && *domain != ours)
        .map(str::to_owned)
        .collect()
}

/// Adds the resolver to the configuration, replacing what was added `before`, and returns what it added. Returns
/// `None`, and changes nothing, if the user has set other servers.
pub(super) fn add(config: &mut Map<String, Value>, resolver: &Resolver, before: Option<&Resolver>) -> Option<Resolver> {
    let servers = list(config, SERVERS_KEY);
    let mut known = [Some(resolver), before].into_iter().flatten();
    if !servers.is_empty() && !known.any(|known| begins_with(&servers, known)) {
        return None;
    }
    if let Some(before) = before {
        remove(config, before);
    }

    let ours = resolver.address.to_string();
    let mut added = resolver.clone();
    added.others.retain(|other| *other != resolver.address);
    let others = added.others.iter().map(ToString::to_string);
    let mut servers: Vec<_> = [ours].into_iter().chain(others).collect();
    // Keep the servers that the user listed after ours.
    let theirs = list(config, SERVERS_KEY);
    servers.extend(theirs.into_iter().filter(|server| !added.has_server(server)));
    config.insert(SERVERS_KEY.to_owned(), json!(servers));

    let mut searched = list(config, SEARCH_KEY);
    searched.retain(|domain| domain != resolver.domain());
    // If the user chose domains, containers did not get the host's before either.
    if searched.is_empty() {
        searched.clone_from(&added.searched);
    } else {
        added.searched.clear();
    }
    searched.insert(0, resolver.domain().to_owned());
    config.insert(SEARCH_KEY.to_owned(), json!(searched));
    Some(added)
}

/// Removes the resolver, if it is the first server, and everything that was added with it. Other entries stay.
pub(super) fn remove(config: &mut Map<String, Value>, added: &Resolver) {
    let mut servers = list(config, SERVERS_KEY);
    if !begins_with(&servers, added) {
        return;
    }
    servers.retain(|server| !added.has_server(server));
    set_list(config, SERVERS_KEY, servers);
    let mut searched = list(config, SEARCH_KEY);
    searched.retain(|other| other != added.domain() && !added.searched.contains(other));
    set_list(config, SEARCH_KEY, searched);
}

/// Returns the name servers that dockerd's configuration gives to all containers.
pub(super) fn servers(config: &Map<String, Value>) -> Vec<String> {
    list(config, SERVERS_KEY)
}

impl Resolver {
    fn domain(&self) -> &str {
        self.domain.trim_end_matches('.')
    }

    fn has_server(&self, server: &str) -> bool {
        [&self.address].into_iter().chain(&self.others).any(|known| known.to_string() == server)
    }
}

fn begins_with(servers: &[String], resolver: &Resolver) -> bool {
    servers.first() == Some(&resolver.address.to_string())
}

fn list(config: &Map<String, Value>, key: &str) -> Vec<String> {
    let values = config.get(key).and_then(Value::as_array);
    values.into_iter().flatten().filter_map(Value::as_str).map(str::to_owned).collect()
}

/// Sets a list in the configuration, or removes the key if the list is empty.
fn set_list(config: &mut Map<String, Value>, key: &str, list: Vec<String>) {
    if list.is_empty() {
        config.remove(key);
    } else {
        config.insert(key.to_owned(), json!(list));
    }
}

/// The file beside dockerd's configuration that records which DNS settings weft added.
#[derive(Debug)]
pub(super) struct ResolverRecord {
    path: PathBuf,
    /// The recorded settings; `None` if nothing was added, or a release that kept no record added it.
    pub(super) added: Option<Resolver>,
}

impl ResolverRecord {
    pub(super) fn of(config: &Path) -> Self {
        let path = with_name_suffix(config, ".weft-dns");
        let added = read_json(&path);
        Self { path, added }
    }

    /// Records these settings, or deletes the record if there are none.
    pub(super) fn write(&self, added: Option<&Resolver>) -> anyhow::Result<()> {
        let done = match added {
            Some(added) => files::write(&self.path, 0o644, json!(added).to_string().as_bytes()),
            None => remove_if_present(&self.path),
        };
        done.map_err(io_error_context("write", &self.path))
    }
}

const RESOLV_CONF: &str = "/etc/resolv.conf";
/// The number of name servers that the C library uses (`MAXNS`).
const MAX_NAME_SERVERS: usize = 3;
pub(super) const SERVERS_KEY: &str = "dns";
pub(super) const SEARCH_KEY: &str = "dns-search";

#[cfg(test)]
mod tests {
    use super::*;

    fn ours() -> Resolver {
        Resolver {
            address: [169, 254, 67, 83].into(),
            domain: "weft.local.".to_owned(),
            others: vec![[192, 0, 2, 53].into()],
            searched: vec!["host.example".to_owned()],
        }
    }

    fn map(value: &Value) -> Map<String, Value> {
        value.as_object().unwrap().clone()
    }

    #[test]
    fn adding_and_removing_the_resolver_keeps_the_users_domains() {
        let before = map(&json!({ "dns-search": ["corp.example"], "debug": true }));
        let mut config = before.clone();
        let mut added = None;
        for _ in 0..2 {
            added = add(&mut config, &ours(), added.as_ref());
            let after = json!({ "debug": true, "dns": ["169.254.67.83", "192.0.2.53"],
                "dns-search": ["weft.local", "corp.example"] });
            assert_eq!(config, map(&after));
        }
        remove(&mut config, &added.unwrap());
        assert_eq!(config, before);
    }

    #[test]
    fn adding_the_resolver_again_replaces_the_hosts_old_servers_and_domains() {
        let mut config = Map::new();
        let first = add(&mut config, &ours(), None).unwrap();
        let searched = |config: &Map<String, Value>| config["dns-search"].clone();
        assert_eq!(searched(&config), json!(["weft.local", "host.example"]));
        let moved =
            Resolver { others: vec![[198, 51, 100, 1].into()], searched: vec!["new.example".to_owned()], ..ours() };
        let second = add(&mut config, &moved, Some(&first)).unwrap();
        assert_eq!(searched(&config), json!(["weft.local", "new.example"]));
        assert_eq!(config["dns"], json!(["169.254.67.83", "198.51.100.1"]));
        remove(&mut config, &second);
        assert!(config.is_empty());
    }

    #[test]
    fn the_hosts_domains_are_read_without_ours_and_without_the_root() {
        let text = "search weft.local. a.example b.example. .\nnameserver 192.0.2.1\n";
        assert_eq!(domains_beside("weft.local.", text), ["a.example", "b.example"]);
    }

    #[test]
    fn servers_that_somebody_added_stay() {
        let mut config = map(&json!({ "dns": ["169.254.67.83", "192.0.2.53", "192.0.2.99"] }));
        add(&mut config, &ours(), Some(&ours())).unwrap();
        let all = json!(["169.254.67.83", "192.0.2.53", "192.0.2.99"]);
        assert_eq!(config["dns"], all);
        remove(&mut config, &ours());
        assert_eq!(config, map(&json!({ "dns": ["192.0.2.99"] })));
    }

    #[test]
    fn somebody_elses_servers_are_left_alone() {
        let before = map(&json!({ "dns": ["192.0.2.1"], "dns-search": ["weft.local"] }));
        let mut config = before.clone();
        assert!(add(&mut config, &ours(), None).is_none());
        remove(&mut config, &ours());
        assert_eq!(config, before);
    }
}
