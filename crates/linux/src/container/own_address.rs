//! Makes a container's address on a project network the one of its default route and of its published ports.
//!
//! Docker gives both to the container's interface on the gateway bridge, whose address repeats on every host. A program
//! that announces the source of its default route, or listens at the address of its host name, needs them to agree.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rtnetlink::packet_route::RouteNetlinkMessage::NewRoute;
use rtnetlink::packet_route::route::{RouteAttribute, RouteMessage};
use tokio::time::sleep;
use weft_api::Cidr;
use weft_desired::tables::gateway_bridge::{BRIDGE, OWN_ADDRESS, own_address};

use super::attach::by_engine::is_of_project;
use crate::firewall::nftables::TableWriter;
use crate::net::addresses::{MAIN_TABLE, Route, destination_of, link_of};
use crate::net::links::name_of;
use crate::net::netlink::NetlinkResultExt;
use crate::net::netns::{NetNs, with_netlink};
use crate::{Netlink, NetlinkError};

/// The interval at which a starting container's default route is looked for. Its first process follows within tens of
/// milliseconds.
pub const POLL_INTERVAL: Duration = Duration::from_millis(3);

/// Gives the container the address of its first interface on a project network, other than the `leaving` ones, or
/// restores Docker's settings if there is none. Waits up to `patience` for a default route.
///
/// # Errors
/// The namespace cannot be entered, or the kernel refuses.
pub async fn set(ns: &NetNs, leaving: Vec<Cidr>, patience: Duration) -> io::Result<()> {
    let Ok(bridge) = Netlink::new().map_err(io::Error::other)?.list_addresses(BRIDGE).await else {
        return Ok(());
    };
    let started = Instant::now();
    let done = with_netlink(ns, async move |_, inside| {
        loop {
            let routes = inside.list_routes(MAIN_TABLE).await.map_err(io::Error::other)?;
            match routes.into_iter().find(|route| destination_of(route).prefix() == 0) {
                Some(default) => return translate(&inside, default, &bridge, &leaving).await,
                None if patience <= started.elapsed() => return Ok(()),
                // A container on internal networks never gets one, so the pauses grow.
                None => sleep(POLL_INTERVAL.max(started.elapsed() / 50)).await,
            }
        }
    });
    done.await.map_err(io::Error::other)?
}

async fn translate(inside: &Netlink, default: RouteMessage, bridge: &[Cidr], leaving: &[Cidr]) -> io::Result<()> {
    let links = inside.all_links().await.map_err(io::Error::other)?;
    let mut addresses = Vec::new();
    for (index, cidr) in inside.addresses_by_link().await.map_err(io::Error::other)? {
        if cidr.addr().is_ipv4() && !leaving.contains(&cidr) {
            addresses.extend(links.iter().find(|link| link.header.index == index).map(|link| (link, cidr.addr())));
        }
    }
    let outward = addresses.iter().find(|(link, _)| Some(link.header.index) == link_of(&default));
    // A default route over one of the user's own networks stays as it is.
    let Some((link, on_bridge)) = outward.filter(|(_, addr)| bridge.iter().any(|subnet| subnet.contains(*addr))) else {
        return Ok(());
    };

    let of_projects = addresses.iter().filter(|(link, _)| is_of_project(link));
    let own = of_projects.min_by_key(|(link, _)| name_of(link)).map(|(_, addr)| *addr);
    let table = own.map(|own| Arc::new(own_address(own, name_of(link), *on_bridge)));
    // The writer lives to the end, since closing its socket takes milliseconds.
    let mut writer = TableWriter::new(OWN_ADDRESS);
    writer.sync(table.as_ref()).map_err(io::Error::other)?;
    set_source(inside, default, own).await.map_err(io::Error::other)?;

    // A UDP server's answer to the host is translated back only if it has that source too. The kernel deletes this route
    // with the address.
    if let (Some(IpAddr::V4(host)), Some(_)) = (bridge.first().map(|cidr| cidr.addr()), own) {
        let to_host = Route::new(Cidr::of(host.into(), 32), None, link.header.index);
        set_source(inside, to_host.message(), own).await.map_err(io::Error::other)?;
    }
    Ok(())
}

async fn set_source(inside: &Netlink, mut route: RouteMessage, source: Option<IpAddr>) -> Result<(), NetlinkError> {
    route.attributes.retain(|attribute| !matches!(attribute, RouteAttribute::PrefSource(_)));
    route.attributes.extend(source.map(|addr| RouteAttribute::PrefSource(addr.into())));
    // The kernel refuses its own flag for a link that has no carrier yet.
    route.header.flags = Default::default();
    inside.replace(NewRoute(route)).await.to(|| "set the source of a route".to_owned())
}
