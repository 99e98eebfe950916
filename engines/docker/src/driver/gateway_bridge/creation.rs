//! Creates the gateway bridge, with a subnet that Docker chooses.
//!
//! Docker shows its choice only by making a network, so a *placeholder* is made first. An old bridge is removed only
//! once that has shown that there is room for a new one.

use anyhow::{Context, bail, ensure};
use serde_json::{Value, json};
use tracing::{debug, info};
use weft_api::Cidr;
use weft_attach::docker_client::model::Network;
use weft_attach::docker_client::{Docker, DockerError};
use weft_linux::Netlink;
use weft_linux::container::gateway_bridge::{BRIDGE, check_kernel};
use weft_linux::firewall::forward::ip_forwarding::keep_ipv6_routes;

use super::plan::{LABEL, Plan};

/// The label of placeholders, and the start of their names.
const PLACEHOLDER: &str = "weft.placeholder";
/// The most placeholders at a time: as many as Docker's default pools have subnets.
const MAX_PLACEHOLDERS: usize = 31;
/// The bridge's IPv6 subnet where Docker has no pool for one, as before release 27. No project network gets it.
const FALLBACK_IPV6_SUBNET: &str = "fd57:6566:7400:ffff::/64";

/// Gives Docker the bridge that the plan calls for. No container may be on the old one.
pub(super) async fn carry_out(docker: &Docker, mut plan: Plan) -> anyhow::Result<()> {
    check_kernel()?;
    if plan.bridge.is_none() {
        ensure!(!Netlink::new()?.exists(BRIDGE).await?, "the host has an interface {BRIDGE} already");
        create(docker, json!([]), false).await?;
        plan = Plan::read(docker).await?;
    }
    if !plan.is_due() {
        return Ok(());
    }
    let Some(old) = &plan.bridge else {
        return Ok(());
    };

    let (subnet, is_ipv6_default) = match old.subnets().first() {
        // The owner's rules may name the subnet, so it stays if it can.
        Some(subnet) if plan.overlap().is_none() => (*subnet, false),
        _ => {
            remove_placeholders(docker).await?;
            let found = find_room(docker, &plan).await;
            remove_placeholders(docker).await?;
            let found = found?;
            (*found.subnets().first().context("Docker gives its bridges no subnet")?, found.has_ipv6)
        }
    };
    docker.remove_network(&old.id).await?;
    if plan.needs_ipv6() && !is_ipv6_default {
        create_with_ipv6(docker, subnet).await
    } else {
        Ok(create(docker, json!([{ "Subnet": subnet }]), false).await?)
    }
}

async fn create_with_ipv6(docker: &Docker, subnet: Cidr) -> anyhow::Result<()> {
    if let Err(error) = keep_ipv6_routes() {
        debug!(%error, "the host may lose the routes that IPv6 routers advertise");
    }
    let ipv4 = json!({ "Subnet": subnet });
    for pools in [json!([ipv4]), json!([ipv4, { "Subnet": FALLBACK_IPV6_SUBNET }])] {
        match create(docker, pools, true).await {
            Ok(()) => return Ok(()),
            Err(error) => info!(%error, "Docker refuses {BRIDGE} with this IPv6 subnet"),
        }
    }
    // The label stays, so that this is not tried for ever.
    let mut network = description(json!([ipv4]), true);
    network["EnableIPv6"] = false.into();
    docker.create_network_from(&network).await?;
    Ok(())
}

async fn create(docker: &Docker, pools: Value, asks_for_ipv6: bool) -> Result<(), DockerError> {
    docker.create_network_from(&description(pools, asks_for_ipv6)).await?;
    info!(ipv6 = asks_for_ipv6, "Docker has a new network {BRIDGE}");
    Ok(())
}

fn description(pools: Value, asks_for_ipv6: bool) -> Value {
    json!({
        "Name": BRIDGE,
        "CheckDuplicate": true,
        // Without a value, dockerd's default holds.
        "EnableIPv6": asks_for_ipv6.then_some(true),
        "IPAM": { "Driver": "default", "Config": pools },
        "Options": { "com.docker.network.bridge.name": BRIDGE },
        "Labels": { LABEL: asks_for_ipv6.to_string() },
    })
}

/// Creates placeholders until one overlaps no network on weft, and returns that one.
async fn find_room(docker: &Docker, plan: &Plan) -> anyhow::Result<Network> {
    for _ in 0..MAX_PLACEHOLDERS {
        let offer = create_placeholder(docker).await?;
        if plan.overlap_with(&offer).is_none() {
            return Ok(offer);
        }
    }
    bail!("the subnets that Docker offers overlap networks on weft")
}

async fn create_placeholder(docker: &Docker) -> anyhow::Result<Network> {
    let network = json!({
        "Name": format!("{PLACEHOLDER}.{:08x}", getrandom::u32()?),
        "Labels": { PLACEHOLDER: "" },
    });
    Ok(docker.network(&docker.create_network_from(&network).await?).await?)
}

async fn remove_placeholders(docker: &Docker) -> Result<(), DockerError> {
    for network in docker.networks_with(|network| network.labels.contains_key(PLACEHOLDER)).await? {
        docker.remove_network(&network.id).await?;
    }
    Ok(())
}
