//! The host's ends of containers' interfaces, when a container has left its namespace or changed its bridge.
//!
//! A socket that is still closing keeps a namespace and its interfaces for minutes after the last process has ended.
//! Such an interface goes on answering at the container's addresses, so it must be deleted.

use std::collections::BTreeSet;

use crate::container::netns_lookup;
use crate::net::links::{alias_of, mac_of, name_of, peer_namespace_of, peer_of};
use crate::net::netns::{NetNs, with_netlink};
use crate::{Netlink, NetlinkError};

/// A snapshot of the host's container ports that had a given alias.
#[derive(Debug)]
pub struct AliasedPorts(Vec<Port>);

#[derive(Debug)]
struct Port {
    /// The port's link index. Unlike the name, it is not reused by a later port.
    index: u32,
    /// The id of the namespace at the port's other end.
    namespace: i32,
}

impl AliasedPorts {
    /// Lists the links with this alias whose other end is in another namespace.
    ///
    /// # Errors
    /// If the kernel does not list the links.
    pub async fn list(netlink: &Netlink, alias: &str) -> Result<Self, NetlinkError> {
        let all = netlink.all_links().await?;
        let ports = all
            .iter()
            .filter(|link| alias_of(link) == Some(alias))
            .filter_map(|link| Some(Port { index: link.header.index, namespace: peer_namespace_of(link)? }))
            .collect();
        Ok(Self(ports))
    }

    /// Returns whether no port had the alias.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Deletes the ports that do not lead to the container's `current` namespace; all of them, if it has none.
    ///
    /// # Errors
    /// If the kernel refuses.
    pub async fn remove_stale(self, netlink: &Netlink, current: Option<&NetNs>) -> Result<(), NetlinkError> {
        let current = match current {
            Some(ns) => netlink.namespace_id(ns).await?,
            None => None,
        };
        for port in self.0.iter().filter(|port| Some(port.namespace) != current) {
            let action = || "delete the interface of a container that has ended".to_owned();
            netlink.del_link_by_index(port.index, action).await?;
        }
        Ok(())
    }
}

/// Adapts the containers behind these ports to the bridge that they were moved to: both ends get its MTU, and the
/// containers announce their addresses, so that other bridges learn where they are. A container that stops meanwhile is
/// skipped.
///
/// # Errors
/// If the kernel does not list the links.
pub async fn adapt_to_bridge(netlink: &Netlink, ports: &BTreeSet<String>, mtu: u32) -> Result<(), NetlinkError> {
    let all = netlink.all_links().await?;
    for (ports, location) in netns_lookup::behind(netlink, ports).await? {
        let Some(ns) = location.open() else { continue };
        for port in all.iter().filter(|link| ports.iter().any(|name| name == name_of(link))) {
            let Some(peer_index) = peer_of(port) else { continue };
            let _ = netlink.set_mtu(name_of(port), mtu).await;
            let adapt = with_netlink(&ns, async move |_, inside| {
                let link = inside.link_by_index(peer_index).await.ok()??;
                inside.set_mtu(name_of(&link), mtu).await.ok()?;
                inside.announce(name_of(&link), mac_of(&link)?).await.ok()
            });
            let _ = adapt.await;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;

    #[test]
    #[ignore = "needs root"]
    fn only_ports_to_namespaces_that_a_container_has_left_are_removed() {
        testing::in_namespace(async |netlink, _| {
            let old = NetNs::create().unwrap();
            let new = NetNs::create().unwrap();
            for (port, alias, ns) in [("p0", "c1", &old), ("p1", "c1", &new), ("p2", "c2", &old)] {
                let peer_index = format!("far{port}");
                netlink.add_veth(port, &peer_index).await.unwrap();
                netlink.set_ns(&peer_index, ns).await.unwrap();
                netlink.set_alias(port, alias).await.unwrap();
            }
            for (current, left) in [(Some(&new), &["p1", "p2"][..]), (None, &["p2"])] {
                let ports = AliasedPorts::list(&netlink, "c1").await.unwrap();
                ports.remove_stale(&netlink, current).await.unwrap();
                assert_eq!(netlink.list_links("p").await.unwrap(), left);
            }
        });
    }
}
