//! Finds Docker's sandboxes (the network namespaces of its containers) that are on weft's Docker networks.
//!
//! When a container joins, the plugin records its sandbox in the alias of the host's end of the endpoint's interface.
//! That is before the container's first process starts, so any process of the host can learn of a sandbox in time,
//! whichever plugin joined it.

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;
use std::time::Duration;

use rtnetlink::packet_route::link::LinkMessage;
use weft_api::Cidr;
use weft_rules::tables::docker_bridges::DOCKER_PORT_PREFIX;
use weft_wire::MacAddr;

use crate::container::inside::namespace_behind;
use crate::net::link_cache::LinkCache;
use crate::net::links::{alias_of, name_of, peer_namespace_of};
use crate::net::netns::NetNs;
use crate::{Netlink, NetlinkError};

/// The alias of the host's end of a joined Docker endpoint: `SANDBOX ADDRESS/N ADDRESS6/N local project MAC network=ID`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SandboxAlias {
    /// The path at which Docker mounts the namespace.
    pub key: String,
    /// The endpoint's addresses.
    pub addresses: Vec<Cidr>,
    /// True if the Docker network is known not to be a swarm network.
    pub is_local: bool,
    /// True if the Docker network is a project network.
    pub is_of_project: bool,
    /// The short id of the Docker network; `None` from releases before 0.5.0.
    pub network: Option<String>,
    /// The endpoint's MAC, if it is on one of Docker's own bridges.
    pub mac: Option<MacAddr>,
}

impl SandboxAlias {
    /// Parses a link's alias; `None` if it is not the alias of a joined endpoint.
    pub fn parse(note: &str) -> Option<Self> {
        let mut words = note.split(' ');
        let key = words.next().filter(|key| key.starts_with('/'))?;
        Some(Self {
            key: key.to_owned(),
            addresses: words.clone().filter_map(|word| word.parse().ok()).collect(),
            is_of_project: words.clone().any(|word| word == PROJECT),
            network: words.clone().find_map(|word| word.strip_prefix(NETWORK)).map(str::to_owned),
            mac: words.clone().find_map(|word| word.parse().ok()),
            is_local: words.any(|word| word == LOCAL),
        })
    }
}

/// Returns whether a link is a port of Docker's that weft has adopted, or has begun to.
pub(crate) fn is_claimed(link: &LinkMessage) -> bool {
    name_of(link).starts_with(DOCKER_PORT_PREFIX)
        && alias_of(link).and_then(SandboxAlias::parse).is_some_and(|alias| alias.is_of_project)
}

impl fmt::Display for SandboxAlias {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.key)?;
        for cidr in &self.addresses {
            write!(f, " {cidr}")?;
        }
        if self.is_local {
            write!(f, " {LOCAL}")?;
        }
        if self.is_of_project {
            write!(f, " {PROJECT}")?;
        }
        if let Some(mac) = self.mac {
            write!(f, " {mac}")?;
        }
        if let Some(id) = &self.network {
            write!(f, " {NETWORK}{id}")?;
        }
        Ok(())
    }
}

/// A Docker sandbox (a container's network namespace), with all its endpoints on weft's networks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sandbox {
    /// The aliases of the sandbox's endpoints, merged into one.
    pub alias: SandboxAlias,
    /// The host's end of an interface that Docker has moved into the sandbox, if there is one yet.
    port: Option<String>,
}

impl Sandbox {
    /// Opens the sandbox's namespace, once it exists. A process that does not see Docker's mounts finds it only later,
    /// through the interface.
    pub async fn open(&self) -> Option<NetNs> {
        match NetNs::open(Path::new(&self.alias.key)) {
            Ok(ns) => Some(ns),
            Err(_) => namespace_behind(self.port.as_ref()?).await,
        }
    }
}

/// Watches the Docker sandboxes of this host.
pub struct Sandboxes {
    netlink: Netlink,
    cache: LinkCache,
    port_prefix: &'static str,
}

impl Sandboxes {
    /// Starts to watch the links whose names have this prefix.
    ///
    /// # Errors
    /// A netlink socket cannot be opened.
    pub fn new(port_prefix: &'static str) -> Result<Self, NetlinkError> {
        Ok(Self { netlink: Netlink::new()?, cache: LinkCache::new(0, SANDBOX_LIST_INTERVAL), port_prefix })
    }

    /// Returns the current sandboxes, by their keys.
    ///
    /// # Errors
    /// The kernel does not list its links.
    pub async fn list(&mut self) -> Result<BTreeMap<String, Sandbox>, NetlinkError> {
        self.cache.refresh(&self.netlink).await?;
        let mut keys = BTreeMap::new();
        let mut sandboxes = BTreeMap::<String, Sandbox>::new();
        for link in self.cache.links().filter(|link| name_of(link).starts_with(self.port_prefix) || is_claimed(link)) {
            let Some(mut note) = alias_of(link).and_then(SandboxAlias::parse) else {
                continue;
            };
            // A process that does not see Docker's mounts knows an adopted port's namespace by another path.
            if let Some(id) = peer_namespace_of(link) {
                note.key = keys.entry(id).or_insert(note.key).clone();
            }
            let port = peer_namespace_of(link).map(|_| name_of(link).to_owned());
            if let Some(sandbox) = sandboxes.get_mut(&note.key) {
                sandbox.alias.addresses.extend(note.addresses);
                sandbox.alias.is_local &= note.is_local;
                sandbox.alias.is_of_project |= note.is_of_project;
                sandbox.port = sandbox.port.take().or(port);
            } else {
                sandboxes.insert(note.key.clone(), Sandbox { alias: note, port });
            }
        }
        Ok(sandboxes)
    }

    /// Waits until a link has changed since the last [`Self::list`].
    pub async fn changed(&self) {
        self.cache.changed().await;
    }
}

impl fmt::Debug for Sandboxes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sandboxes").finish_non_exhaustive()
    }
}

const LOCAL: &str = "local";
const NETWORK: &str = "network=";
const PROJECT: &str = "project";
/// The interval at which all links are listed, in case the kernel has not announced a change.
const SANDBOX_LIST_INTERVAL: Duration = Duration::from_secs(60);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sandbox_aliases_of_all_releases_are_parsed() {
        for (text, is_local) in [
            ("/run/a 10.32.0.1/12 local project network=4ca3", true),
            ("/run/a 10.32.0.1/12 fd57::1/64 local", true),
            ("/run/a 10.32.0.1/12", false),
        ] {
            let note = SandboxAlias::parse(text).unwrap();
            assert_eq!((note.key.as_str(), note.is_local), ("/run/a", is_local));
            assert_eq!(note.to_string(), text);
        }
        assert_eq!(SandboxAlias::parse("10.32.0.1/12"), None);
    }
}
