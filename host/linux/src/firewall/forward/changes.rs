//! Cheap detection of changes to the host's packet filter, its links and its forwarding settings.
//!
//! nftables, and therefore iptables-nft, sends notifications. Legacy iptables does not, so its rule count and size are
//! polled: two system calls every two seconds.
#![expect(unsafe_code, reason = "getsockopt for a structure that no crate has")]

use std::mem::size_of;
use std::net::UdpSocket;
use std::os::fd::AsRawFd;
use std::time::Duration;

use futures_util::future::OptionFuture;
use nix::libc;
use nix::sys::socket::SockProtocol;
use tokio::time::sleep;
use tracing::debug;
use weft_rules::nft::{Ip, TableId};
use weft_rules::tables::floods;
use weft_rules::{gateway, policy, service};

use super::ip_forwarding::{self, ALL, EnabledBy, enabled_by};
use super::xtables::{FAMILIES, Family};
use crate::firewall::nftables::{Watch, Watched};
use crate::net::notices::NotificationSocket;

/// Detects changes that other programs make to the packet filter of this network namespace.
#[derive(Debug)]
pub(crate) struct FilterWatcher {
    /// The notifications of nftables changes; `None` if the kernel has no nftables.
    nftables: Option<Watch>,
    /// The polled state at the last snapshot.
    snapshot: Fingerprint,
    /// The kernel's notifications of added and deleted links, and of changes to their forwarding.
    netconf: NotificationSocket,
    /// The forwarding settings at the last snapshot. `None` unless the host is exposed, since no other host's rules
    /// depend on them.
    routing_snapshot: Option<Routing>,
}

/// The state that is polled. For each IP version: whether its filter sees bridged frames, and the entry count and size
/// of its legacy filter.
type Fingerprint = [(bool, Option<(u32, u32)>); 2];

/// The host's links, and who has enabled IP forwarding on the host and on each link.
#[derive(Debug, PartialEq, Eq)]
struct Routing {
    host: [EnabledBy; 2],
    links: Vec<(EnabledBy, String)>,
}

impl FilterWatcher {
    /// Subscribes to the kernel's notifications of nftables and forwarding changes.
    pub(crate) fn watch() -> Self {
        Self {
            nftables: Watch::new(Watched::AllBut(&BUSY_TABLES)).ok(),
            snapshot: Fingerprint::default(),
            netconf: listen(SockProtocol::NetlinkRoute, NETCONF_GROUPS),
            routing_snapshot: None,
        }
    }

    /// Takes a snapshot of the current state, against which later changes are detected.
    pub(crate) fn take_snapshot(&mut self, is_exposed: bool) {
        if let Some(watch) = &mut self.nftables {
            watch.take();
        }
        self.snapshot = fingerprint();
        self.netconf.drain();
        self.routing_snapshot = if is_exposed { Some(Routing::read()) } else { None };
    }

    /// Waits until the state may differ from the last snapshot.
    pub(crate) async fn next(&mut self) {
        loop {
            tokio::select! {
                Some(()) = OptionFuture::from(self.nftables.as_mut().map(Watch::touched)) => return,
                () = self.netconf.next(), if self.routing_snapshot.is_some() => {
                    self.netconf.drain();
                    if self.routing_snapshot != Some(Routing::read()) {
                        return;
                    }
                }
                () = sleep(FIREWALL_POLL_INTERVAL) => {}
            }
            if fingerprint() != self.snapshot {
                return;
            }
        }
    }
}

impl Routing {
    fn read() -> Self {
        // A container engine creates a veth for each container, which is no reason to read the packet filter again.
        let links = ip_forwarding::links(Ip::V4).into_iter().filter(|link| !link.starts_with("veth"));
        Self {
            host: Ip::ALL.map(|ip| enabled_by(ip, ALL)),
            links: links.map(|link| (enabled_by(Ip::V4, &link), link)).collect(),
        }
    }
}

fn listen(protocol: SockProtocol, groups: u32) -> NotificationSocket {
    NotificationSocket::listen(protocol, groups)
        .inspect_err(|error| debug!(%error, ?protocol, "cannot subscribe to notifications, so changes on the host are detected late"))
        .unwrap_or_default()
}

fn fingerprint() -> Fingerprint {
    FAMILIES.map(|family| {
        let size = if family.has_legacy_filter() { legacy_size(family) } else { None };
        (family.is_filtered(), size)
    })
}

/// The kernel's summary of a legacy iptables table (`struct ipt_getinfo`, the same for IPv6).
#[derive(Default)]
#[repr(C)]
struct TableInfo {
    name: [u8; 32],
    valid_hooks: u32,
    hook_entries: [u32; 5],
    underflows: [u32; 5],
    entries: u32,
    size: u32,
}

/// Returns the legacy filter's entry count and size in bytes. Call this only if the filter is in use: the query would create
/// it.
fn legacy_size(family: Family) -> Option<(u32, u32)> {
    let (any, level) = match family {
        Family::V4 => ("0.0.0.0:0", libc::SOL_IP),
        Family::V6 => ("[::]:0", libc::SOL_IPV6),
    };
    let socket = UdpSocket::bind(any).ok()?;
    let mut info = TableInfo::default();
    info.name[..6].copy_from_slice(b"filter");
    let mut length = libc::socklen_t::try_from(size_of::<TableInfo>()).ok()?;
    // SAFETY: the descriptor is open, `info` is writable for `length` bytes and lives through the call.
    let result = unsafe {
        let info = (&raw mut info).cast();
        libc::getsockopt(socket.as_raw_fd(), level, GET_INFO, info, &raw mut length)
    };
    (result == 0).then_some((info.entries, info.size))
}

/// weft's tables that change with the containers. Other parts keep them, and they say nothing about the host's filter.
const BUSY_TABLES: [TableId; 4] = [policy::TABLE, service::TABLE, gateway::TABLE, floods::TABLE];
/// The socket option that reads a [`TableInfo`]: `IPT_SO_GET_INFO` and `IP6T_SO_GET_INFO`.
const GET_INFO: libc::c_int = 64;
/// The bits of `RTNLGRP_IPV4_NETCONF` and `RTNLGRP_IPV6_NETCONF`, which are groups 24 and 25.
const NETCONF_GROUPS: u32 = 0b11 << 23;
/// The interval at which the legacy filter and the bridge netfilter settings are polled, since neither sends
/// notifications. It bounds how long a flushed rule goes unnoticed.
const FIREWALL_POLL_INTERVAL: Duration = Duration::from_secs(2);
