//! `ADD` creates a container's interface; `CHECK` verifies that it is unchanged.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::Path;

use tokio::time::timeout;
use weft_api::cni::CniSettings;
use weft_api::endpoint::{Attach, Attached, Names};
use weft_api::types::Network;
use weft_api::{Cidr, Client};
use weft_linux::container::attach::tuning::{RouteOptions, Tuning, tune};
use weft_linux::container::attach::{Attached as Interface, inspect};
use weft_linux::net::netns::NetNs;
use weft_wire::NetworkKey;

use super::answer::Answer;
use super::call::Call;
use super::config::{Config, Route};
use super::failure::Failure;
use super::identity::Identity;
use super::{ADDRESS_TIMEOUT, addresses, del, engine, host, note};
use crate::attach::{AttachError, Attachment, InterfaceRequest, addresses_of, obtain};

/// The least MTU of IPv4 and of IPv6. Below it the kernel takes a link's addresses away.
const MIN_MTU: [u32; 2] = [68, 1280];

/// Puts a container on the network. If that fails, all is as it was before.
pub(super) async fn add(client: &Client, mut config: Config, call: &Call) -> Result<Answer, Failure> {
    let (ns, path) = namespace(call)?;
    let asking = async { tokio::try_join!(client.network(), client.addresses(&call.id)) };
    let (asked, described) = tokio::join!(asking, engine::describe(&call.container));
    let (default, held) = asked?;
    if held.is_empty() {
        ensure_name_is_free(&ns, call).await?;
    }
    let described = described.inspect_err(|error| note(&format!("the container's labels are unknown: {error:#}")));
    let identity = Identity::new(&config, call, described.ok());
    set_aside_impossible(&mut config, &default);
    let mac = config.mac.as_deref().or(call.arg("MAC")).map(str::parse);
    let wanted = InterfaceRequest {
        container: &call.id,
        held: held.clone(),
        ns: &ns,
        ifname: call.ifname.clone(),
        mac: mac.transpose().map_err(Failure::config)?,
        multicast_route: false,
        dns: true,
        bandwidth: None,
        hairpin: config.services || config.hairpin || !config.ports.is_empty(),
    };
    let begun = async {
        let request = request(client, &config, call, identity, &default).await?;
        Ok::<_, Failure>(Attachment::begin(client, wanted, request).await?)
    };
    let mut attachment = match begun.await {
        Ok(attachment) => attachment,
        Err(failure) => {
            // An address of a partial range is claimed before the request.
            if config.ranges.iter().any(|set| addresses::whole_subnet(set).is_none()) {
                obtain::undo(client, &call.id, &held).await;
            }
            return Err(failure);
        }
    };
    let made = make(client, &config, call, &ns, &mut attachment).await;
    if made.is_err() {
        attachment.undo().await;
    }
    let (interface, routes) = made?;
    let attached = attachment.attached;
    attached.notes.iter().for_each(|text| note(text));
    let mut dns = config.dns;
    if let (true, Some(resolver), Some(domain)) =
        (dns.nameservers.is_empty(), attached.network.dns, &attached.network.domain)
    {
        dns.nameservers.push(resolver.into());
        if dns.search.is_empty() {
            dns.search.push(domain.clone());
        }
    }
    Ok(Answer {
        ifname: call.ifname.clone(),
        netns: path.display().to_string(),
        mac: interface.mac,
        mtu: config.mtu.unwrap_or(attached.network.mtu.into()),
        port: interface.host_ifname,
        addresses: attached.addresses,
        routes,
        dns,
    })
}

fn namespace(call: &Call) -> Result<(NetNs, &Path), Failure> {
    let path = call.netns.as_deref().ok_or_else(|| Failure::variable("CNI_NETNS", "is missing"))?;
    let ns = NetNs::open(path);
    let ns = ns.map_err(|error| Failure::variable("CNI_NETNS", format!("{}: {error}", path.display())));
    Ok((ns?, path))
}

/// Refuses to take over an interface that is there. One that is left of this very attachment is deleted.
async fn ensure_name_is_free(ns: &NetNs, call: &Call) -> Result<(), Failure> {
    let is_taken = async || {
        let links = inspect(ns, &call.ifname).await.map_err(Failure::attaching)?;
        Ok::<_, Failure>(links.iter().any(|link| link.name == call.ifname))
    };
    if is_taken().await? {
        del::remove_interface(&call.id).await.map_err(Failure::attaching)?;
        if is_taken().await? {
            return Err(Failure::variable("CNI_IFNAME", format!("{} exists in the container already", call.ifname)));
        }
    }
    Ok(())
}

/// Moves the settings that this network cannot have to those that are not obeyed.
fn set_aside_impossible(config: &mut Config, network: &Network) {
    let subnets = config.ranges.iter().flatten().map(|range| range.subnet);
    let has_ipv6 = subnets.chain(network.default_subnets()).any(|subnet| subnet.addr().is_ipv6());
    let (least, most) = (MIN_MTU[usize::from(has_ipv6)], u32::from(network.mtu));
    if config.mtu.take_if(|mtu| !(least..=most).contains(mtu)).is_some() {
        config.not_obeyed.push(format!("mtu (it can be from {least} to {most})"));
    }
    if config.network != NetworkKey::Default {
        let routes = config.routes.len();
        config.routes.retain(|route| route.gw.is_some());
        if std::mem::take(&mut config.is_default_gateway) || config.routes.len() < routes {
            config
                .not_obeyed
                .push("isDefaultGateway and routes without gw (the host is on the default network only)".to_owned());
        }
    }
    if !config.is_default_gateway && !std::mem::take(&mut config.ports).is_empty() {
        config.not_obeyed.push("portMappings (they need isDefaultGateway)".to_owned());
    }
}

/// What the router is to know of the attachment.
async fn request(
    client: &Client,
    config: &Config,
    call: &Call,
    identity: Identity,
    default: &Network,
) -> Result<Attach, Failure> {
    CniSettings::new(config.ports.clone(), &config.not_obeyed).check().map_err(Failure::config)?;
    let specs = timeout(ADDRESS_TIMEOUT, addresses::choose(client, config, call, default)).await;
    let specs = specs.map_err(|_| AttachError::NoAddressYet(ADDRESS_TIMEOUT))??;
    let mut request = obtain::request(&specs, default, Some(ADDRESS_TIMEOUT))?;
    request.network = config.network.clone();
    if let Some(domain) = &default.domain {
        request.names = Names::OfEngine(identity.names(Some(domain)));
    }
    request.labels.engine = Some(identity.labels);
    request.ports.clone_from(&config.ports);
    request.ignored_keys.clone_from(&config.not_obeyed);
    Ok(request)
}

/// Makes the interface as the configuration says; returns it with its routes.
async fn make(
    client: &Client,
    config: &Config,
    call: &Call,
    ns: &NetNs,
    attachment: &mut Attachment<'_>,
) -> Result<(Interface, Vec<Route>), Failure> {
    let routes = timeout(ADDRESS_TIMEOUT, prepare_host(client, config, &attachment.attached)).await;
    let routes = routes.map_err(|_| AttachError::NoAddressYet(ADDRESS_TIMEOUT))??;
    let (plain, tuned): (Vec<_>, Vec<_>) = routes
        .iter()
        .filter_map(|route| Some((route.dst, route.gw?, route.options)))
        .partition(|(.., options)| *options == RouteOptions::default());
    let interface = attachment.make(plain.into_iter().map(|(dst, gw, _)| (dst, gw)).collect()).await?;
    let tuning =
        Tuning { mtu: config.mtu, ingress_rate: config.ingress_rate, egress_rate: config.egress_rate, routes: tuned };
    tune(ns, &call.ifname, &interface.host_ifname, tuning).await.map_err(Failure::attaching)?;
    if !config.ports.is_empty() {
        // The ports have become part of its rules.
        host::become_gateway(client, config, &attachment.attached.addresses).await?;
    }
    attachment.confirm(None).await?;
    Ok((interface, routes))
}

/// Prepares the host for the container's addresses. Returns the container's routes, each with a gateway.
async fn prepare_host(client: &Client, config: &Config, attached: &Attached) -> Result<Vec<Route>, Failure> {
    let addresses = &attached.addresses;
    if config.services {
        host::enable_bridge_netfilter(addresses);
    }
    let mut routes = wanted_routes(config, addresses);
    if routes.iter().all(|route| route.gw.is_some()) {
        return Ok(routes);
    }
    let known = |own: &Cidr| attached.network.gateways.iter().copied().find(|host| own.contains(host.addr()));
    let known: Option<Vec<Cidr>> = addresses.iter().map(known).collect();
    let hosts = match known.filter(|_| config.ip_masq && config.is_default_gateway) {
        Some(hosts) => hosts,
        None => host::become_gateway(client, config, addresses).await?,
    };
    for Route { dst, gw, .. } in routes.iter_mut().filter(|route| route.gw.is_none()) {
        *gw = hosts.iter().map(|host| host.addr()).find(|host| host.is_ipv4() == dst.addr().is_ipv4());
        match gw {
            Some(gateway) => host::enable_forwarding(*gateway),
            None => note(&format!("there is no route to {dst}: the container has no address of that family")),
        }
    }
    routes.retain(|route| route.gw.is_some());
    Ok(routes)
}

/// The routes that the configuration names, and a default one for each family that the container has, if the host is to
/// be its gateway.
fn wanted_routes(config: &Config, addresses: &[Cidr]) -> Vec<Route> {
    let mut wanted = config.routes.clone();
    for own in addresses.iter().filter(|_| config.is_default_gateway) {
        let dst = match own.addr() {
            IpAddr::V4(_) => Cidr::of(Ipv4Addr::UNSPECIFIED.into(), 0),
            IpAddr::V6(_) => Cidr::of(Ipv6Addr::UNSPECIFIED.into(), 0),
        };
        if !wanted.iter().any(|route| route.dst == dst && route.options.table.is_none()) {
            wanted.push(Route { dst, gw: None, options: RouteOptions::default() });
        }
    }
    wanted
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
        return Err(Failure::changed(format!("{ifname} has lost its address {lost}")));
    }
    match has.iter().find(|cidr| !held.contains(cidr)) {
        Some(foreign) => Err(Failure::changed(format!("{foreign} is not the container's any more"))),
        None if held.is_empty() => Err(Failure::changed("the container holds no address")),
        None => Ok(()),
    }
}
