//! Cheap detection of changes to the host's packet filter, its links and its forwarding settings.
//!
//! nftables, and therefore iptables-nft, sends notifications. Legacy iptables does not, so its rule count and size are
//! polled: two system calls every two seconds.
#![expect(unsafe_code, reason = "getsockopt for a structure that no crate has")]

use std::mem::size_of;
use std::net::UdpSocket;
use std::os::fd::AsRawFd;
use std::time::Duration;

use nix::libc;
use nix::sys::socket::SockProtocol;
use tokio::time::sleep;
use tracing::debug;
use weft_desired::nft::Ip;

use super::ip_forwarding::{self, ALL, EnabledBy, enabled_by};
use super::xtables::{FAMILIES, Family};
use crate::net::notices::Notices;

/// What others do to the packet filter of this network namespace.
#[derive(Debug)]
pub(crate) struct Changes {
    /// Silent where the kernel has no nftables.
    told: Notices,
    noted: Fingerprint,
    /// The kernel's notices of links that come and go, and of changes to their forwarding.
    netconf: Notices,
    /// Only noted on an exposed host; no rule of another depends on it.
    noted_routing: Option<Routing>,
}

/// What is polled: of each family, whether it sees bridged frames, and the size of its legacy filter.
type Fingerprint = [(bool, Option<(u32, u32)>); 2];

/// The host's links, and who has enabled forwarding.
#[derive(Debug, PartialEq, Eq)]
struct Routing {
    host: [EnabledBy; 2],
    links: Vec<(EnabledBy, String)>,
}

impl Changes {
    /// Begins to listen.
    pub(crate) fn watch() -> Self {
        Self {
            told: listen(SockProtocol::NetlinkNetFilter, NFTABLES_GROUP),
            noted: Fingerprint::default(),
            netconf: listen(SockProtocol::NetlinkRoute, NETCONF_GROUPS),
            noted_routing: None,
        }
    }

    /// Notes the present state, against which changes are detected from now on.
    pub(crate) fn note(&mut self, is_exposed: bool) {
        self.told.drain();
        self.noted = fingerprint();
        self.netconf.drain();
        self.noted_routing = is_exposed.then(Routing::read);
    }

    /// Waits for a change since then.
    pub(crate) async fn next(&mut self) {
        loop {
            tokio::select! {
                () = self.told.next() => return,
                () = self.netconf.next(), if self.noted_routing.is_some() => {
                    self.netconf.drain();
                    if self.noted_routing != Some(Routing::read()) {
                        return;
                    }
                }
                () = sleep(POLL_INTERVAL) => {}
            }
            if fingerprint() != self.noted {
                return;
            }
        }
    }
}

impl Routing {
    fn read() -> Self {
        let links = ip_forwarding::links(Ip::V4).into_iter();
        // An engine makes such a link for each container, which is no reason to read the packet filter again.
        let links = links.filter(|link| !link.starts_with("veth"));
        Self {
            host: Ip::ALL.map(|ip| enabled_by(ip, ALL)),
            links: links.map(|link| (enabled_by(Ip::V4, &link), link)).collect(),
        }
    }
}

fn listen(protocol: SockProtocol, groups: u32) -> Notices {
    Notices::listen(protocol, groups)
        .inspect_err(|error| debug!(%error, ?protocol, "changes on the host are detected late"))
        .unwrap_or_default()
}

fn fingerprint() -> Fingerprint {
    FAMILIES.map(|family| {
        let legacy = family.has_legacy_filter();
        let size = legacy.then(|| legacy_size(family)).flatten();
        (family.is_filtered(), size)
    })
}

/// What the kernel tells of a legacy table (`struct ipt_getinfo`, the same for IPv6).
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

/// The legacy filter's entry count and size in bytes. Call this only if the filter is in use: the query would create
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
    let asked = unsafe {
        let info = (&raw mut info).cast();
        libc::getsockopt(socket.as_raw_fd(), level, GET_INFO, info, &raw mut length)
    };
    (asked == 0).then_some((info.entries, info.size))
}

/// `IPT_SO_GET_INFO` and `IP6T_SO_GET_INFO`.
const GET_INFO: libc::c_int = 64;
/// The bit of `NFNLGRP_NFTABLES`, which is group 7.
const NFTABLES_GROUP: u32 = 1 << 6;
/// The bits of `RTNLGRP_IPV4_NETCONF` and `RTNLGRP_IPV6_NETCONF`, which are groups 24 and 25.
const NETCONF_GROUPS: u32 = 0b11 << 23;
/// How often the legacy filter and the kernel's settings are polled.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
