//! `ADD` creates a container's interface; `CHECK` verifies that it is unchanged.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::Path;

use tokio::time::timeout;
use weft_api::cni::CniSettings;
use weft_api::endpoint::{Attach, Attached, Names};
use weft_api::interface::InterfaceOptions;
use weft_api::types::Network;
use weft_api::{Cidr, Client};
use weft_attach::{AttachError, Attachment, InterfaceRequest, addresses_of, obtain};
use weft_linux::container::attach::tuning::{RouteOptions, Tuning, tune};
use weft_linux::container::attach::{Attached as Interface, inspect};
use weft_linux::net::netns::NetNs;
use weft_wire::NetworkKey;

use super::add_result::AddResult;
use super::call::Call;
use super::config::{Config, Route};
use super::failure::Failure;
use super::identity::Identity;
use super::{CNI_ADDRESS_TIMEOUT, addresses, del, engine, host, warn};

/// The smallest MTU of IPv4 (RFC 791). Below it the kernel removes a link's IPv4 addresses.
const MIN_MTU_IPV4: u32 = 68;
/// The smallest MTU of IPv6 (RFC 8200). Below it the kernel removes a link's IPv6 addresses.
const MIN_MTU_IPV6: u32 = 1280;

/// Handles `ADD`: puts a container on the network. A failure leaves nothing behind.
pub(super) async fn add(client: &Client, mut config: Config, call: &Call) -> Result<AddResult, Failure> {
    let (ns, path) = namespace(call)?;
    let query_router = async { tokio::try_join!(client.network(), client.addresses(&call.id)) };
    let (router_state, metadata) = tokio::join!(query_router, engine::describe(&call.container));
    let (default, held) = router_state?;
    if held.is_empty() {
        ensure_name_is_free(&ns, call).await?;
    }

    if let Err(error) = &metadata {
        warn(&format!("the container's labels are unknown: {error:#}"));
    }
    let identity = Identity::new(&config, call, metadata.ok());
    drop_unsupported_settings(&mut config, &default);
    let mac = config.mac.as_deref().or(call.arg("MAC")).map(str::parse);
    let wanted = InterfaceRequest {
        container: &call.id,
        held: held.clone(),
        ns: &ns,
        ifname: call.ifname.clone(),
        mac: mac.transpose().map_err(Failure::config)?,
        options: InterfaceOptions { multicast_route: false, ..InterfaceOptions::default() },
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

    let (interface, routes) = match create_interface(client, &config, call, &ns, &mut attachment).await {
        Ok(created) => created,
        Err(failure) => {
            attachment.undo().await;
            return Err(failure);
        }
    };

    let attached = attachment.attached;
    for text in &attached.notes {
        warn(text);
    }
    let mut dns = config.dns;
    if dns.nameservers.is_empty()
        && let (Some(resolver), Some(domain)) = (attached.network.dns, &attached.network.domain)
    {
        dns.nameservers.push(resolver.into());
        if dns.search.is_empty() {
            dns.search.push(domain.clone());
        }
    }
    Ok(AddResult {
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
    let ns =
        NetNs::open(path).map_err(|error| Failure::variable("CNI_NETNS", format!("{}: {error}", path.display())))?;
    Ok((ns, path))
}

/// Fails if the container already has an interface of the requested name. An interface that is left over from this same
/// attachment is deleted instead.
async fn ensure_name_is_free(ns: &NetNs, call: &Call) -> Result<(), Failure> {
    if is_name_taken(ns, &call.ifname).await? {
        del::remove_interface(&call.id).await.map_err(Failure::attaching)?;
        if is_name_taken(ns, &call.ifname).await? {
            return Err(Failure::variable("CNI_IFNAME", format!("{} exists in the container already", call.ifname)));
        }
    }
    Ok(())
}

async fn is_name_taken(ns: &NetNs, ifname: &str) -> Result<bool, Failure> {
    let links = inspect(ns, ifname).await.map_err(Failure::attaching)?;
    Ok(links.iter().any(|link| link.name == ifname))
}

/// Removes the settings that this network cannot support from the configuration, and lists them as ignored.
fn drop_unsupported_settings(config: &mut Config, network: &Network) {
    let subnets = config.ranges.iter().flatten().map(|range| range.subnet);
    let has_ipv6 = subnets.chain(network.default_subnets()).any(|subnet| subnet.addr().is_ipv6());
    let min_mtu = if has_ipv6 { MIN_MTU_IPV6 } else { MIN_MTU_IPV4 };
    let max_mtu = u32::from(network.mtu);
    if config.mtu.take_if(|mtu| !(min_mtu..=max_mtu).contains(mtu)).is_some() {
        config.ignored_keys.push(format!("mtu (it can be from {min_mtu} to {max_mtu})"));
    }

    if config.network != NetworkKey::Default {
        let needs_host = config.is_default_gateway || config.routes.iter().any(|route| route.gw.is_none());
        if needs_host {
            config.is_default_gateway = false;
            config.routes.retain(|route| route.gw.is_some());
            config
                .ignored_keys
                .push("isDefaultGateway and routes without gw (the host is on the default network only)".to_owned());
        }
    }

    if !config.is_default_gateway && !config.ports.is_empty() {
        config.ports.clear();
        config.ignored_keys.push("portMappings (they need isDefaultGateway)".to_owned());
    }
}

/// Builds the attach request for the router. This may already claim an address, see [`addresses::choose`].
async fn request(
    client: &Client,
    config: &Config,
    call: &Call,
    identity: Identity,
    default: &Network,
) -> Result<Attach, Failure> {
    CniSettings::new(config.ports.clone(), &config.ignored_keys).check().map_err(Failure::config)?;
    let specs = timeout(CNI_ADDRESS_TIMEOUT, addresses::choose(client, config, call, default))
        .await
        .map_err(|_| AttachError::NoAddressYet(CNI_ADDRESS_TIMEOUT))??;
    let mut request = obtain::request(&specs, default, Some(CNI_ADDRESS_TIMEOUT))?;
    request.network = config.network.clone();
    if let Some(domain) = &default.domain {
        request.names = Names::OfEngine(identity.names(Some(domain)));
    }
    request.labels.engine = Some(identity.labels);
    request.ports.clone_from(&config.ports);
    request.ignored_keys.clone_from(&config.ignored_keys);
    Ok(request)
}

/// Creates and tunes the interface as configured, and returns it with its routes.
async fn create_interface(
    client: &Client,
    config: &Config,
    call: &Call,
    ns: &NetNs,
    attachment: &mut Attachment<'_>,
) -> Result<(Interface, Vec<Route>), Failure> {
    let routes = timeout(CNI_ADDRESS_TIMEOUT, prepare_host(client, config, &attachment.attached))
        .await
        .map_err(|_| AttachError::NoAddressYet(CNI_ADDRESS_TIMEOUT))??;
    let (plain, tuned): (Vec<_>, Vec<_>) = routes
        .iter()
        .filter_map(|route| Some((route.dst, route.gw?, route.options)))
        .partition(|(.., options)| *options == RouteOptions::default());
    let interface = attachment.create_interface(plain.into_iter().map(|(dst, gw, _)| (dst, gw)).collect()).await?;
    let tuning =
        Tuning { mtu: config.mtu, ingress_rate: config.ingress_rate, egress_rate: config.egress_rate, routes: tuned };
    tune(ns, &call.ifname, &interface.host_ifname, tuning).await.map_err(Failure::attaching)?;

    if !config.ports.is_empty() {
        // The router's record has the published ports by now, and this call waits until their rules are in place.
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

    let existing_gateways: Option<Vec<Cidr>> = addresses
        .iter()
        .map(|own| attached.network.gateways.iter().copied().find(|host| own.contains(host.addr())))
        .collect();
    let hosts = match existing_gateways {
        Some(hosts) if config.ip_masq && config.is_default_gateway => hosts,
        Some(_) | None => host::become_gateway(client, config, addresses).await?,
    };

    for Route { dst, gw, .. } in routes.iter_mut().filter(|route| route.gw.is_none()) {
        *gw = hosts.iter().map(|host| host.addr()).find(|host| host.is_ipv4() == dst.addr().is_ipv4());
        match gw {
            Some(gateway) => host::enable_forwarding(*gateway),
            None => warn(&format!("there is no route to {dst}: the container has no address of that family")),
        }
    }
    routes.retain(|route| route.gw.is_some());
    Ok(routes)
}

/// Returns the configured routes and, if the host is to be the default gateway, a default route for each address family
/// of the container.
fn wanted_routes(config: &Config, addresses: &[Cidr]) -> Vec<Route> {
    let mut wanted = config.routes.clone();
    if !config.is_default_gateway {
        return wanted;
    }
    for own in addresses {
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

/// Handles `CHECK`: verifies that the interface exists and has exactly the addresses that the container holds.
pub(super) async fn check(client: &Client, call: &Call) -> Result<(), Failure> {
    let (ns, _) = namespace(call)?;
    let ifname = &call.ifname;
    let links = inspect(&ns, ifname).await.map_err(Failure::attaching)?;
    let link = links
        .into_iter()
        .find(|link| link.name == *ifname)
        .ok_or_else(|| Failure::changed(format!("the interface {ifname} is gone")))?;

    let present: Vec<Cidr> = addresses_of(&link).collect();
    let held = client.addresses(&call.id).await?;
    if let Some(lost) = held.iter().find(|cidr| !present.contains(cidr)) {
        return Err(Failure::changed(format!("{ifname} has lost its address {lost}")));
    }
    match present.iter().find(|cidr| !held.contains(cidr)) {
        Some(foreign) => Err(Failure::changed(format!("{foreign} is not the container's any more"))),
        None if held.is_empty() => Err(Failure::changed("the container holds no address")),
        None => Ok(()),
    }
}
