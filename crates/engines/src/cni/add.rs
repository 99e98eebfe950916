//! `ADD` creates a container's interface; `CHECK` verifies that it is unchanged.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::Path;
use std::process::Command;

use weft_api::{Cidr, Client};
use weft_linux::attach::{has_ipv6, inspect};
use weft_linux::forward::{ipv4, ipv6};
use weft_linux::netns::NetNs;

use super::answer::Answer;
use super::config::{Call, Config, Route};
use super::failure::Failure;
use super::{ADDRESS_TIMEOUT, note};
use crate::attach::expose::{Masquerade, expose};
use crate::attach::obtain::{Obtained, usable_subnets};
use crate::attach::{Attachment, InterfaceRequest, Names, addresses_of, make_ranges};

/// Puts a container on the network. If that fails, all is as it was before.
pub(super) async fn add(client: &Client, config: &Config, call: &Call) -> Result<Answer, Failure> {
    let (ns, path) = namespace(call)?;
    let held = Obtained::begin(client, &call.id);
    let (default, held) = tokio::try_join!(client.network(), held)?;
    let addresses = config.addresses(call, &default)?;
    let wanted = InterfaceRequest {
        container: &call.id,
        ns: &ns,
        network: config.key()?,
        ifname: call.ifname.clone(),
        mac: config.mac(call)?,
        multicast_route: false,
        dns: true,
        names: Names::Given(config.names(call, default.domain.as_deref())),
        timeout: Some(ADDRESS_TIMEOUT),
        engine_labels: config.labels(call),
        operator_labels: None,
        bandwidth: None,
        hairpin: config.services,
    };
    make_ranges(client, &addresses).await?;
    let gateways = if default.gateways.len() == usable_subnets(&default, has_ipv6()).len() {
        default.gateways.clone()
    } else {
        Vec::new()
    };
    let mut attachment = Attachment::begin(client, wanted, held, default).await?;
    let making = async {
        attachment.obtain(&addresses).await?;
        let routes = wanted_routes(config, attachment.addresses());
        let hosts = if routes.iter().any(|route| route.gw.is_none()) {
            gateways_of(client, config, gateways).await?
        } else {
            Vec::new()
        };
        let routes = with_gateways(routes, &hosts);
        if config.services {
            enable_bridge_netfilter(attachment.addresses());
        }
        let wanted = routes
            .iter()
            .map(|(dst, via)| ((dst.addr(), dst.prefix()), *via));
        let interface = attachment.make(wanted.collect()).await?;
        let gateways = routes.iter().map(|(_, via)| *via);
        let own = gateways.filter(|via| hosts.iter().any(|host| host.addr() == *via));
        for via in own.filter(|via| has_family(attachment.addresses(), *via)) {
            enable_forwarding(via);
        }
        Ok::<_, Failure>((interface, routes))
    };
    let made = making.await;
    if made.is_err() {
        attachment.undo().await;
    }
    let (interface, routes) = made?;
    attachment.notes.iter().for_each(|text| note(text));
    let resolver = attachment.network.dns.map(IpAddr::V4);
    Ok(Answer {
        ifname: call.ifname.clone(),
        netns: path.display().to_string(),
        mac: interface.mac,
        mtu: attachment.network.mtu,
        port: interface.host_ifname,
        addresses: attachment.addresses().to_vec(),
        routes,
        dns: resolver.zip(attachment.network.domain),
    })
}

fn namespace(call: &Call) -> Result<(NetNs, &Path), Failure> {
    let path = call
        .netns
        .as_deref()
        .ok_or_else(|| Failure::variable("CNI_NETNS", "is missing"))?;
    let ns = NetNs::open(path);
    let ns =
        ns.map_err(|error| Failure::variable("CNI_NETNS", format!("{}: {error}", path.display())));
    Ok((ns?, path))
}

/// The host's addresses, as which it is a gateway from here on if it is none yet.
async fn gateways_of(
    client: &Client,
    config: &Config,
    there: Vec<Cidr>,
) -> Result<Vec<Cidr>, Failure> {
    let masquerade = match (config.ip_masq, config.is_default_gateway) {
        (true, true) if !there.is_empty() => return Ok(there),
        (true, true) => Masquerade::Containers,
        (true, false) => Masquerade::Everybody,
        (false, _) => Masquerade::Nobody,
    };
    expose(client, &[], None, masquerade)
        .await
        .map_err(Failure::attaching)
}

/// The routes that are wanted, as far as there is a way, each with its gateway.
fn with_gateways(wanted: Vec<Route>, hosts: &[Cidr]) -> Vec<(Cidr, IpAddr)> {
    let mut routes = Vec::new();
    for Route { dst, gw } in wanted {
        let mut hosts = hosts.iter().map(|cidr| cidr.addr());
        match gw.or_else(|| hosts.find(|host| host.is_ipv4() == dst.addr().is_ipv4())) {
            Some(gateway) => routes.push((dst, gateway)),
            None => note(&format!(
                "there is no route to {dst}: the host has no address of that family on the network"
            )),
        }
    }
    routes
}

/// The routes that the configuration names, and a default one for each family that the container has, if the host is to
/// be its gateway.
fn wanted_routes(config: &Config, addresses: &[Cidr]) -> Vec<Route> {
    let mut wanted = config.routes().to_vec();
    let everywhere = [
        IpAddr::V4(Ipv4Addr::UNSPECIFIED),
        IpAddr::V6(Ipv6Addr::UNSPECIFIED),
    ];
    for everywhere in everywhere.into_iter().filter(|_| config.is_default_gateway) {
        let dst = Cidr::of(everywhere, 0);
        if has_family(addresses, everywhere) && !wanted.iter().any(|route| route.dst == dst) {
            wanted.push(Route { dst, gw: None });
        }
    }
    wanted
}

/// Whether any of the addresses is of the same family as `other`.
fn has_family(addresses: &[Cidr], other: IpAddr) -> bool {
    addresses
        .iter()
        .any(|cidr| cidr.addr().is_ipv4() == other.is_ipv4())
}

/// Enables forwarding for the family of `gateway`, an address of the host, and for no other.
fn enable_forwarding(gateway: IpAddr) {
    let (family, enabled) = match gateway {
        IpAddr::V4(_) => ("IPv4", ipv4::switch_on()),
        IpAddr::V6(_) => ("IPv6", ipv6::switch_on()),
    };
    if let Err(error) = enabled {
        note(&format!(
            "the host does not forward {family} packets: {error}"
        ));
    }
}

/// Passes bridged frames of these addresses' families through the packet filter. Otherwise a container that calls a
/// service would get the reply from an address it never contacted.
fn enable_bridge_netfilter(addresses: &[Cidr]) {
    let settings = Path::new("/proc/sys/net/bridge");
    if !settings.exists() {
        // Where it is part of the kernel there is nothing to load; what is missing is told below.
        let _ = Command::new("modprobe").arg("br_netfilter").status();
    }
    if !settings.exists() {
        return note("pods reach no service: there is no kernel module br_netfilter");
    }
    for cidr in addresses {
        let switch = settings.join(match cidr.addr() {
            IpAddr::V4(_) => "bridge-nf-call-iptables",
            IpAddr::V6(_) => "bridge-nf-call-ip6tables",
        });
        if fs::read(&switch).is_ok_and(|is| is.starts_with(b"0")) {
            if let Err(error) = fs::write(&switch, "1") {
                note(&format!(
                    "pods reach no service ({}): {error}",
                    switch.display()
                ));
            }
        }
    }
}

/// Whether the interface is there, with the addresses that the container holds and no others.
pub(super) async fn check(client: &Client, call: &Call) -> Result<(), Failure> {
    let (ns, _) = namespace(call)?;
    let (ifname, links) = (&call.ifname, inspect(&ns, &call.ifname).await);
    let mut links = links.map_err(Failure::attaching)?.into_iter();
    let link = links
        .find(|link| link.name == *ifname)
        .ok_or_else(|| Failure::changed(format!("the interface {ifname} is gone")))?;
    let has: Vec<Cidr> = addresses_of(&link).collect();
    let held = client.addresses(&call.id).await?;
    if let Some(lost) = held.iter().find(|cidr| !has.contains(cidr)) {
        return Err(Failure::changed(format!(
            "{ifname} has lost its address {lost}"
        )));
    }
    match has.iter().find(|cidr| !held.contains(cidr)) {
        Some(foreign) => Err(Failure::changed(format!(
            "{foreign} is not the container's any more"
        ))),
        None if held.is_empty() => Err(Failure::changed("the container holds no address")),
        None => Ok(()),
    }
}
