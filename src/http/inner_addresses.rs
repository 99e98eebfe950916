//! Overlay addresses for gateways and services.

use weft_api::{Cidr, ContainerId, types};

use super::{Answer, Node};
use crate::event::{Failure, Request};

/// The address asked for, the one that it had `before`, or a fresh one of this family.
pub(super) async fn inner_address(
    node: &Node,
    holder: ContainerId,
    wanted: Option<Cidr>,
    before: Option<Cidr>,
    is_ipv4: bool,
) -> Answer<Cidr> {
    match (wanted, before) {
        (Some(wanted), before) if before != Some(wanted) => {
            let claim = types::Claim { cidr: wanted };
            let ask = |id, reply| Request::Claim(id, holder, claim, reply);
            Ok(node.ask_patiently(ask).await?.cidr)
        }
        (_, Some(before)) if before.addr().is_ipv4() == is_ipv4 => Ok(before),
        _ => allocate(node, holder, is_ipv4).await,
    }
}

async fn allocate(node: &Node, holder: ContainerId, is_ipv4: bool) -> Answer<Cidr> {
    let mut subnets = default_subnets(node).await?;
    let subnet = subnets.find(|subnet| subnet.addr().is_ipv4() == is_ipv4);
    let subnet = subnet.ok_or_else(|| {
        Failure::missing("this host has no address range of that family")
            .hint("say which address it is to have in the network")
    })?;
    let wanted = types::Allocate {
        subnet: Some(subnet),
    };
    let ask = |id, reply| Request::Allocate(id, holder, wanted, reply);
    Ok(node.ask_patiently(ask).await?.cidr)
}

/// The default subnets for containers, at most one per family.
pub(super) async fn default_subnets(node: &Node) -> Answer<impl Iterator<Item = Cidr> + use<>> {
    let network = node.ask(Request::Network).await?;
    let subnets = [network.default_subnet, network.default_subnet6];
    Ok(subnets.into_iter().flatten())
}
