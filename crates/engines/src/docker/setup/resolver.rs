//! Points Docker's resolver at weft's, through `dns` and `dns-search` in dockerd's configuration.
//!
//! Each list applies to all containers, and dockerd uses the first server that responds. So weft's comes first and
//! forwards other queries; the host's servers follow, for when weft is down. A list that someone else set is left
//! unchanged, and setup refuses.
//!
//! Once these lists are set, containers no longer inherit the host's, so its servers and domains are included. A note
//! next to the configuration records them, since the host may have different ones by the time they are removed.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use weft_linux::system::files::{self, remove_if_present};

use crate::docker::runtime::resolv_conf::{self, name_servers, search_domains};
use crate::{beside, cannot, read_json};

/// weft's resolver, and what containers get with it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resolver {
    /// Where containers reach it.
    pub address: Ipv4Addr,
    /// The domain names are in.
    pub domain: String,
    /// The host's name servers, which containers use if weft's does not respond.
    pub others: Vec<Ipv4Addr>,
    /// The domains that the host searches.
    pub searched: Vec<String>,
}

/// The name servers of this host that containers reach too.
pub fn servers_of_host() -> Vec<Ipv4Addr> {
    // systemd's resolver listens on the loopback interface only, and names its own servers there.
    let files = [RESOLV_CONF, "/run/systemd/resolve/resolv.conf"];
    let servers = |file| {
        let text = resolv_conf::read(Path::new(file));
        let servers = name_servers(&text).filter_map(|rest| rest.split_whitespace().next()?.parse().ok());
        let reached = servers.filter(|addr: &Ipv4Addr| !addr.is_loopback() && !addr.is_unspecified());
        reached.take(MOST - 1).collect::<Vec<_>>()
    };
    files.into_iter().map(servers).find(|servers| !servers.is_empty()).unwrap_or_default()
}

/// The domains that this host searches beside weft's, as containers get them.
pub fn domains_of_host(ours: &str) -> Vec<String> {
    domains_beside(ours, &resolv_conf::read(Path::new(RESOLV_CONF)))
}

fn domains_beside(ours: &str, resolv_conf: &str) -> Vec<String> {
    let plain = |domain: &str| domain.trim_end_matches('.').to_owned();
    let found = search_domains(resolv_conf).into_iter().map(plain);
    // A dot alone stands for none.
    found.filter(|domain| !domain.is_empty() && *domain != plain(ours)).collect()
}

/// Adds the resolver in the place of what was added before; what that is now. None if there is another already, and
/// nothing was changed.
pub(super) fn add(config: &mut Map<String, Value>, resolver: &Resolver, before: Option<&Resolver>) -> Option<Resolver> {
    let servers = list(config, SERVERS);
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
    // Somebody put these behind ours.
    let theirs = list(config, SERVERS);
    servers.extend(theirs.into_iter().filter(|one| !added.names(one)));
    config.insert(SERVERS.to_owned(), json!(servers));

    let mut searched = list(config, SEARCHED);
    searched.retain(|domain| domain != resolver.domain());
    // Where somebody chose domains, containers did not get the host's before either.
    if searched.is_empty() {
        searched.clone_from(&added.searched);
    } else {
        added.searched.clear();
    }
    searched.insert(0, resolver.domain().to_owned());
    config.insert(SEARCHED.to_owned(), json!(searched));
    Some(added)
}

/// Takes the resolver out, if it is there, and what was added with it; the rest stays.
pub(super) fn remove(config: &mut Map<String, Value>, added: &Resolver) {
    let mut servers = list(config, SERVERS);
    if !begins_with(&servers, added) {
        return;
    }
    servers.retain(|server| !added.names(server));
    put(config, SERVERS, servers);
    let mut searched = list(config, SEARCHED);
    searched.retain(|other| other != added.domain() && !added.searched.contains(other));
    put(config, SEARCHED, searched);
}

/// The servers that all containers ask.
pub(super) fn servers(config: &Map<String, Value>) -> Vec<String> {
    list(config, SERVERS)
}

impl Resolver {
    fn domain(&self) -> &str {
        self.domain.trim_end_matches('.')
    }

    fn names(&self, server: &str) -> bool {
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

/// Sets a list; an empty one goes.
fn put(config: &mut Map<String, Value>, key: &str, list: Vec<String>) {
    if list.is_empty() {
        config.remove(key)
    } else {
        config.insert(key.to_owned(), json!(list))
    };
}

/// The note of what was added to a configuration.
#[derive(Debug)]
pub(super) struct Note {
    path: PathBuf,
    /// None if nothing was, or if a release did it that left no note.
    pub(super) added: Option<Resolver>,
}

impl Note {
    pub(super) fn of(config: &Path) -> Self {
        let path = beside(config, ".weft-dns");
        let added = read_json(&path);
        Self { path, added }
    }

    /// Writes another one, or takes it away.
    pub(super) fn write(&self, added: Option<&Resolver>) -> anyhow::Result<()> {
        let done = match added {
            Some(added) => files::write(&self.path, 0o644, json!(added).to_string().as_bytes()),
            None => remove_if_present(&self.path),
        };
        done.map_err(cannot("write", &self.path))
    }
}

const RESOLV_CONF: &str = "/etc/resolv.conf";
/// As many servers as the C library asks.
const MOST: usize = 3;
pub(super) const SERVERS: &str = "dns";
pub(super) const SEARCHED: &str = "dns-search";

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
    fn the_resolver_comes_and_goes_and_other_domains_stay() {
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
    fn containers_keep_the_hosts_domains_until_it_has_others() {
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
