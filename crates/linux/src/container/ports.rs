//! The host's ends of containers' interfaces, when a container has left its namespace or changed its bridge.
//!
//! A socket that is still closing keeps a namespace and its interfaces for minutes after the last process has ended.
//! Such an interface goes on answering at the container's addresses, so it must be deleted.

use std::collections::BTreeSet;

use nix::errno::Errno;

use crate::container::netns_lookup;
use crate::net::links::{mac_of, name_of, note_at, peer_namespace_of, peer_of};
use crate::net::netlink::NetlinkResultExt;
use crate::net::netns::{NetNs, with_netlink};
use crate::{Netlink, NetlinkError};

/// The ports that had one note at some moment.
#[derive(Debug)]
pub struct NotedPorts(Vec<Port>);

#[derive(Debug)]
struct Port {
    /// Unlike its name, a later port does not get this again.
    index: u32,
    /// The id of the namespace at its other end.
    namespace: i32,
}

impl NotedPorts {
    /// Lists the links with this note whose other end is in another namespace.
    ///
    /// # Errors
    /// If the kernel does not list the links.
    pub async fn list(links: &Netlink, note: &str) -> Result<Self, NetlinkError> {
        let all = links.all_links().await?;
        let noted = all.iter().filter(|link| note_at(link) == Some(note));
        let ports =
            noted.filter_map(|link| Some(Port { index: link.header.index, namespace: peer_namespace_of(link)? }));
        Ok(Self(ports.collect()))
    }

    /// Whether there were none.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Deletes those that do not lead to the container's present namespace; all, if it has none.
    ///
    /// # Errors
    /// If the kernel refuses.
    pub async fn remove_stale(self, links: &Netlink, present: Option<&NetNs>) -> Result<(), NetlinkError> {
        let present = match present {
            Some(ns) => links.namespace_id(ns).await?,
            None => None,
        };
        for port in self.0.iter().filter(|port| Some(port.namespace) != present) {
            let removed = links.handle().link().del(port.index).execute().await;
            match removed.to(|| "delete the interface of a container that has ended".to_owned()) {
                Err(error) if error.errno() == Some(Errno::ENODEV) => {}
                removed => removed?,
            }
        }
        Ok(())
    }
}

/// Fits the containers behind these ports to a bridge that they were moved to: both ends get its MTU, and the
/// containers announce their addresses, so that other bridges learn where they are. One that ends meanwhile is skipped.
///
/// # Errors
/// If the kernel does not list the links.
pub async fn refit(links: &Netlink, ports: &BTreeSet<String>, mtu: u32) -> Result<(), NetlinkError> {
    let all = links.all_links().await?;
    for (ports, location) in netns_lookup::behind(links, ports).await? {
        let Some(ns) = location.open() else { continue };
        let is_its = |name: &str| ports.iter().any(|port| port == name);
        for port in all.iter().filter(|link| is_its(name_of(link))) {
            let Some(far) = peer_of(port) else { continue };
            let _ = links.set_mtu(name_of(port), mtu).await;
            let inside = with_netlink(&ns, async move |_, there| {
                let link = there.link_at(far).await.ok()??;
                there.set_mtu(name_of(&link), mtu).await.ok()?;
                there.announce(name_of(&link), mac_of(&link)?).await.ok()
            });
            let _ = inside.await;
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
        testing::in_namespace(async |links, _| {
            let [old, new] = [(); 2].map(|()| NetNs::create().unwrap());
            for (port, note, ns) in [("p0", "c1", &old), ("p1", "c1", &new), ("p2", "c2", &old)] {
                let far = format!("far{port}");
                links.add_veth(port, &far).await.unwrap();
                links.set_ns(&far, ns).await.unwrap();
                links.set_note(port, note).await.unwrap();
            }
            for (present, left) in [(Some(&new), &["p1", "p2"][..]), (None, &["p2"])] {
                let ports = NotedPorts::list(&links, "c1").await.unwrap();
                ports.remove_stale(&links, present).await.unwrap();
                assert_eq!(links.list_links("p").await.unwrap(), left);
            }
        });
    }
}
