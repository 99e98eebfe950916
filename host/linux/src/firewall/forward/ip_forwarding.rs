//! The kernel's switches for IP forwarding, in this thread's network namespace.
//!
//! weft needs forwarding only for its own flows, and must know whether somebody else wants it for all. The kernel takes
//! any value but 0 for "on", so weft writes 2 where others write 1. That record outlasts the router, ends with a reboot
//! as the setting does, and is overwritten as soon as Docker or the operator enables forwarding.
//!
//! IPv4 is enabled link by link, which leaves `net.ipv4.ip_forward`, and the settings that follow it, to others. IPv6
//! has one switch for all links.
//!
//! Invariant: a switch is 2 only behind the [`ForwardingGuard`].

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, ErrorKind};

use rtnetlink::packet_route::link::InfoKind;
use weft_rules::Exposed;
use weft_rules::nft::Ip;
use weft_rules::tables::forwarding_guard::ForwardingGuard;
use weft_rules::tables::interlock::PORT_PREFIX;

use crate::net::ipv4_switches::Ipv4Switch;
use crate::net::links::{is_kind, name_of};
use crate::{Netlink, NetlinkError};

/// The party that has enabled IP forwarding, as the value of the sysctl shows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum EnabledBy {
    Nobody,
    Weft,
    Others,
}

/// Enables IPv4 forwarding on each link that lacks it.
///
/// # Errors
/// A setting cannot be written.
pub fn enable_ipv4() -> io::Result<()> {
    for link in links(Ip::V4) {
        if enabled_by(Ip::V4, &link) == EnabledBy::Nobody {
            write(Ip::V4, &link, FORWARDING, BY_WEFT)?;
        }
    }
    Ok(())
}

/// Enables IPv6 forwarding without costing the host its routes.
///
/// # Errors
/// A setting cannot be written; forwarding is still off then.
pub fn enable_ipv6() -> io::Result<()> {
    if enabled_by(Ip::V6, ALL) != EnabledBy::Nobody {
        return Ok(());
    }
    keep_ipv6_routes()?;
    write(Ip::V6, ALL, FORWARDING, BY_WEFT)
}

/// Prepares the host to keep its routes when anybody enables IPv6 forwarding.
///
/// With `accept_ra=1` a link heeds router advertisements only while it does not forward, and the kernel deletes the
/// default routes learned from them as soon as it does. With `accept_ra=2` it keeps them.
///
/// # Errors
/// A setting cannot be written.
pub fn keep_ipv6_routes() -> io::Result<()> {
    for link in links(Ip::V6).iter().map(String::as_str).chain([DEFAULT]) {
        let heeds_routers = read(Ip::V6, link, ACCEPT_RA).as_deref() == Some("1");
        if heeds_routers && enabled_by(Ip::V6, link) == EnabledBy::Nobody {
            write(Ip::V6, link, ACCEPT_RA, "2")?;
        }
    }
    Ok(())
}

/// Disables the forwarding that weft has enabled, and no other.
///
/// # Errors
/// A setting cannot be written; the error names it.
pub fn disable() -> io::Result<()> {
    let of_links = links(Ip::V4).into_iter().map(|link| (Ip::V4, link));
    for (ip, link) in of_links.chain([(Ip::V6, ALL.to_owned())]) {
        if enabled_by(ip, &link) == EnabledBy::Weft {
            write(ip, &link, FORWARDING, "0")?;
        }
    }
    Ok(())
}

/// Collects the links and bridges for the firewall rules that guard an exposed host's forwarding. The guard covers each
/// IP version that weft or its CNI plugin may enable.
pub(crate) async fn guard(netlink: &Netlink, exposed: &Exposed) -> Result<ForwardingGuard, NetlinkError> {
    let mut guard = ForwardingGuard::default();
    let (exempt, guarded): (BTreeSet<_>, BTreeSet<_>) =
        links(Ip::V4).into_iter().partition(|link| enabled_by(Ip::V4, link) == EnabledBy::Others);
    if enabled_by(Ip::V4, ALL) != EnabledBy::Others || !guarded.is_empty() {
        guard.exempt_links.insert(Ip::V4, exempt);
    }
    let guards_ipv6 = match enabled_by(Ip::V6, ALL) {
        EnabledBy::Nobody => exposed.addresses.iter().any(|cidr| cidr.addr().is_ipv6()),
        EnabledBy::Weft => true,
        EnabledBy::Others => false,
    };
    if guards_ipv6 {
        let mut exempt = BTreeSet::from_iter(links(Ip::V6));
        exempt.retain(|link| read(Ip::V6, link, FORCE_FORWARDING).as_deref() == Some("1"));
        guard.exempt_links.insert(Ip::V6, exempt);
    }
    if !guard.exempt_links.is_empty() {
        for link in netlink.all_links().await? {
            if is_kind(&link, &InfoKind::Bridge) {
                guard.bridges.insert(name_of(&link).to_owned());
            }
        }
    }
    Ok(guard)
}

/// Returns who has enabled forwarding on a link, or with [`ALL`] on the host. A setting that cannot be read counts as
/// [`EnabledBy::Others`], so that it is left alone.
pub(crate) fn enabled_by(ip: Ip, link: &str) -> EnabledBy {
    match read(ip, link, FORWARDING).as_deref() {
        Some("0") => EnabledBy::Nobody,
        Some(BY_WEFT) => EnabledBy::Weft,
        Some(_) | None => EnabledBy::Others,
    }
}

/// Returns the links on which packets may arrive to be routed. Containers' links are left out, since they are only
/// bridge ports.
pub(crate) fn links(ip: Ip) -> Vec<String> {
    let entries = fs::read_dir(sysctl_dir(ip)).into_iter().flatten().flatten();
    entries
        .filter_map(|entry| entry.file_name().into_string().ok())
        .filter(|name| ![ALL, DEFAULT, "lo"].contains(&name.as_str()))
        .filter(|name| !name.starts_with(PORT_PREFIX))
        .collect()
}

/// Sets whether packets from and to 127.0.0.0/8 may pass a link, if the link exists.
pub(crate) async fn route_loopback(netlink: &Netlink, link: &str, is_on: bool) -> Result<(), NetlinkError> {
    let switch = Ipv4Switch::RouteLocalnet;
    match read(Ip::V4, link, switch.sysctl_name()) {
        Some(value) if (value != "0") != is_on => netlink.set_ipv4(link, switch, is_on).await,
        _ => Ok(()),
    }
}

fn read(ip: Ip, link: &str, setting: &str) -> Option<String> {
    let value = fs::read_to_string(format!("{}/{link}/{setting}", sysctl_dir(ip))).ok()?;
    Some(value.trim().to_owned())
}

fn write(ip: Ip, link: &str, setting: &str, value: &str) -> io::Result<()> {
    let path = format!("{}/{link}/{setting}", sysctl_dir(ip));
    match fs::write(&path, value) {
        // The link has been deleted meanwhile.
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) => Err(io::Error::new(error.kind(), format!("{path}: {error}"))),
        Ok(()) => Ok(()),
    }
}

/// Returns the directory with the settings of each link, of [`ALL`] and of [`DEFAULT`].
const fn sysctl_dir(ip: Ip) -> &'static str {
    match ip {
        Ip::V4 => "/proc/sys/net/ipv4/conf",
        Ip::V6 => "/proc/sys/net/ipv6/conf",
    }
}

/// The name that stands for the whole host in place of a link's name.
pub(crate) const ALL: &str = "all";
/// The name that stands for links that are yet to be created.
const DEFAULT: &str = "default";
const FORWARDING: &str = "forwarding";
/// The setting that enables IPv6 forwarding on one link, from Linux 6.17 on.
const FORCE_FORWARDING: &str = "force_forwarding";
const ACCEPT_RA: &str = "accept_ra";
/// The value by which weft enables forwarding.
const BY_WEFT: &str = "2";
