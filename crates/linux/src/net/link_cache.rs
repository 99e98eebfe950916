//! A copy of the host's links that follows the kernel's notices, so that a change costs one query instead of a list.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use nix::libc::{RTM_DELLINK, RTM_NEWLINK, RTMGRP_LINK};
use nix::sys::socket::SockProtocol;
use rtnetlink::packet_route::link::LinkMessage;
use tokio::time::Instant;
use tracing::debug;

use crate::net::notices::Notices;
use crate::{Netlink, NetlinkError};

/// The host's links, by index.
pub(crate) struct LinkCache {
    links: BTreeMap<u32, LinkMessage>,
    notices: Notices,
    stale: BTreeSet<u32>,
    /// When all links were listed; `None` if that is due.
    listed: Option<Instant>,
    /// How often they are listed anyway, since the kernel does not announce every change.
    max_age: Duration,
}

impl LinkCache {
    /// Listens to notices of links, and to those of these further `RTMGRP_…` groups.
    pub(crate) fn new(groups: i32, max_age: Duration) -> Self {
        let notices = Notices::listen(SockProtocol::NetlinkRoute, (groups | RTMGRP_LINK) as u32)
            .inspect_err(|error| debug!(%error, "changes of links are detected late"))
            .unwrap_or_default();
        Self { links: BTreeMap::new(), notices, stale: BTreeSet::new(), listed: None, max_age }
    }

    /// Brings the copy up to date; returns whether that took a list of all links.
    pub(crate) async fn refresh(&mut self, netlink: &Netlink) -> Result<bool, NetlinkError> {
        let is_complete = self.notices.read(|notice| self.stale.extend(link_of(notice)));
        let stale = std::mem::take(&mut self.stale);
        // It stays unset after an error.
        let listed = self.listed.take().filter(|at| at.elapsed() < self.max_age);
        if listed.is_none() || !is_complete {
            let links = netlink.all_links().await?.into_iter();
            self.links = links.map(|link| (link.header.index, link)).collect();
            self.listed = Some(Instant::now());
            return Ok(true);
        }
        for index in stale {
            match netlink.link_at(index).await? {
                Some(link) => self.links.insert(index, link),
                None => self.links.remove(&index),
            };
        }
        self.listed = listed;
        Ok(false)
    }

    /// The links as of the last refresh.
    pub(crate) fn links(&self) -> impl Iterator<Item = &LinkMessage> {
        self.links.values()
    }

    /// Has the next refresh read this link.
    pub(crate) fn invalidate(&mut self, index: u32) {
        self.stale.insert(index);
    }

    /// Has the next refresh read all links.
    pub(crate) fn invalidate_all(&mut self) {
        self.listed = None;
    }

    /// Waits for a notice since the last refresh.
    pub(crate) async fn changed(&self) {
        self.notices.next().await;
    }
}

/// The index of the link that a notice is about, if it is about one: `ifi_index`, behind `nlmsghdr`.
fn link_of(notice: &[u8]) -> Option<u32> {
    let kind = u16::from_ne_bytes(notice.get(4..6)?.try_into().ok()?);
    let index = u32::from_ne_bytes(notice.get(20..24)?.try_into().ok()?);
    matches!(kind, RTM_NEWLINK | RTM_DELLINK).then_some(index)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::links::name_of;
    use crate::testing::in_namespace;

    #[test]
    #[ignore = "needs root"]
    fn changes_show_without_a_list_unless_notices_were_lost() {
        in_namespace(async |netlink, _| {
            let mut cache = LinkCache::new(0, Duration::from_secs(3600));
            assert!(cache.refresh(&netlink).await.unwrap());
            for name in ["a", "b"] {
                netlink.add_bridge(name).await.unwrap();
            }
            assert!(!cache.refresh(&netlink).await.unwrap());
            netlink.del_link("a").await.unwrap();
            netlink.rename("b", "c").await.unwrap();
            assert!(!cache.refresh(&netlink).await.unwrap());
            assert!(cache.links().map(name_of).eq(["lo", "c"]));
            for round in 0..2000 {
                netlink.set_mtu("lo", 2000 + round).await.unwrap();
            }
            netlink.add_bridge("d").await.unwrap();
            assert!(cache.refresh(&netlink).await.unwrap());
            assert!(cache.links().map(name_of).eq(["lo", "c", "d"]));
        });
    }
}
