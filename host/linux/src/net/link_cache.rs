//! A cache of the host's links that is updated from the kernel's notifications, so that a change costs one query
//! instead of a dump of all links.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use nix::libc::{AF_BRIDGE, RTM_DELLINK, RTM_NEWLINK, RTMGRP_LINK};
use nix::sys::socket::SockProtocol;
use rtnetlink::packet_route::link::LinkMessage;
use tokio::time::Instant;
use tracing::debug;

use crate::net::notices::NotificationSocket;
use crate::{Netlink, NetlinkError};

/// The host's links, by index.
pub(crate) struct LinkCache {
    links: BTreeMap<u32, LinkMessage>,
    notices: NotificationSocket,
    /// The indices of the links that the next refresh must read again.
    stale: BTreeSet<u32>,
    /// The time of the last dump of all links; `None` if a dump is due.
    dumped_at: Option<Instant>,
    /// The interval at which all links are dumped anyway, since the kernel does not announce every change.
    max_age: Duration,
}

impl LinkCache {
    /// Creates an empty cache that subscribes to link notifications and to these further `RTMGRP_…` groups.
    pub(crate) fn new(groups: i32, max_age: Duration) -> Self {
        let notices = NotificationSocket::listen(SockProtocol::NetlinkRoute, (groups | RTMGRP_LINK) as u32)
            .inspect_err(|error| debug!(%error, "cannot subscribe to link notifications, so changes are detected late"))
            .unwrap_or_default();
        Self { links: BTreeMap::new(), notices, stale: BTreeSet::new(), dumped_at: None, max_age }
    }

    /// Brings the cache up to date. Returns whether that took a dump of all links.
    pub(crate) async fn refresh(&mut self, netlink: &Netlink) -> Result<bool, NetlinkError> {
        let is_complete = self.notices.read(|notification| self.stale.extend(link_of(notification)));
        let stale = std::mem::take(&mut self.stale);
        // Taking the time makes a dump due if this refresh fails.
        let dumped_at = self.dumped_at.take().filter(|at| at.elapsed() < self.max_age * self.slowdown());
        if dumped_at.is_none() || !is_complete {
            let links = netlink.all_links().await?.into_iter();
            self.links = links.map(|link| (link.header.index, link)).collect();
            self.dumped_at = Some(Instant::now());
            return Ok(true);
        }
        for index in stale {
            match netlink.link_by_index(index).await? {
                Some(link) => self.links.insert(index, link),
                None => self.links.remove(&index),
            };
        }
        self.dumped_at = dumped_at;
        Ok(false)
    }

    /// Returns the factor by which routine work on all links is spaced out, so that its cost does not grow with them.
    pub(crate) fn slowdown(&self) -> u32 {
        const LINKS_PER_STEP: usize = 100;
        1 + (self.links.len() / LINKS_PER_STEP) as u32
    }

    /// Returns the links as of the last refresh.
    pub(crate) fn links(&self) -> impl Iterator<Item = &LinkMessage> {
        self.links.values()
    }

    /// Makes the next refresh read this link again.
    pub(crate) fn invalidate(&mut self, index: u32) {
        self.stale.insert(index);
    }

    /// Makes the next refresh read all links again.
    pub(crate) fn invalidate_all(&mut self) {
        self.dumped_at = None;
    }

    /// Waits until a notification has arrived since the last refresh.
    pub(crate) async fn changed(&self) {
        self.notices.next().await;
    }

    /// Waits like [`Self::changed`], but not for what a bridge says of its ports, as it does when a port's timer ends.
    pub(crate) async fn link_changed(&mut self) {
        let mut has_changed = false;
        while !has_changed {
            self.notices.next().await;
            let is_complete = self.notices.read(|notification| {
                self.stale.extend(link_of(notification));
                has_changed |= !is_from_bridge(notification);
            });
            if !is_complete {
                self.invalidate_all();
                return;
            }
        }
    }
}

/// Returns whether a notification has the family of bridges (`ifi_family`, after `nlmsghdr`).
fn is_from_bridge(notification: &[u8]) -> bool {
    notification.get(16).is_some_and(|family| i32::from(*family) == AF_BRIDGE)
}

/// Returns the index of the link that a notification is about (`ifi_index`, after `nlmsghdr`); `None` if it is not
/// about a link.
fn link_of(notification: &[u8]) -> Option<u32> {
    let kind = u16::from_ne_bytes(notification.get(4..6)?.try_into().ok()?);
    let index = u32::from_ne_bytes(notification.get(20..24)?.try_into().ok()?);
    matches!(kind, RTM_NEWLINK | RTM_DELLINK).then_some(index)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::links::name_of;
    use crate::testing::in_namespace;

    #[test]
    #[ignore = "needs root"]
    fn a_refresh_dumps_all_links_again_only_after_lost_notifications() {
        in_namespace(async |netlink, _| {
            let mut cache = LinkCache::new(0, Duration::from_hours(1));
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
