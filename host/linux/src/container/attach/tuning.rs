//! Settings of an attached interface that are applied once, and are the container's own from then on.

use std::net::IpAddr;

use nix::errno::Errno;
use rtnetlink::packet_route::RouteNetlinkMessage::NewRoute;
use rtnetlink::packet_route::route::{RouteAttribute, RouteMetric};
use weft_api::Cidr;

use super::AttachError;
use crate::net::addresses::{MAIN_TABLE, Route};
use crate::net::netlink::NetlinkResultExt;
use crate::net::netns::{NetNs, with_netlink};

/// The optional attributes of a route, beyond its subnet and next hop.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RouteOptions {
    /// The route's metric.
    pub priority: Option<u32>,
    /// The routing table, if not the main one.
    pub table: Option<u32>,
    /// The route's path MTU in bytes.
    pub mtu: Option<u32>,
    /// The segment size that TCP announces.
    pub advmss: Option<u32>,
}

/// The settings that are applied to an interface once, after it is attached.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Tuning {
    /// The interface's MTU.
    pub mtu: Option<u32>,
    /// The rate limit for traffic to the container, in bits per second.
    pub ingress_rate: Option<u64>,
    /// The rate limit for traffic from the container, in bits per second.
    pub egress_rate: Option<u64>,
    /// Routes through the interface, each as subnet, next hop and options.
    pub routes: Vec<(Cidr, IpAddr, RouteOptions)>,
}

/// Applies `tuning` to a container's interface, whose end on the host is `port`.
///
/// # Errors
/// If the namespace cannot be entered, or the kernel refuses.
pub async fn tune(ns: &NetNs, ifname: &str, port: &str, tuning: Tuning) -> Result<(), AttachError> {
    if tuning == Tuning::default() {
        return Ok(());
    }
    let ifname = ifname.to_owned();
    let port = port.to_owned();
    with_netlink(ns, async move |host, inside| {
        if let Some(mtu) = tuning.mtu {
            inside.set_mtu(&ifname, mtu).await?;
        }
        for (netlink, end, rate) in [(&host, &port, tuning.ingress_rate), (&inside, &ifname, tuning.egress_rate)] {
            if let Some(bits) = rate {
                netlink.set_rate_limit(end, bits).await?;
            }
        }

        let index = inside.link_index(&ifname).await?;
        for (subnet, gateway, options) in tuning.routes {
            let route =
                Route { table: options.table.unwrap_or(MAIN_TABLE), ..Route::new(subnet, Some(gateway), index) };
            let metrics = options.mtu.map(RouteMetric::Mtu).into_iter().chain(options.advmss.map(RouteMetric::AdvMss));
            let mut message = route.message();
            message.attributes.extend(options.priority.map(RouteAttribute::Priority));
            message.attributes.push(RouteAttribute::Metrics(metrics.collect()));
            let added = inside.create(NewRoute(message)).await;
            added.to_unless(Errno::EEXIST, || format!("add the route {route}"))?;
        }
        Ok(())
    })
    .await?
}
