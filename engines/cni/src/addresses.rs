//! Chooses the addresses of a CNI attachment: those that the engine requests, or else one from each set of ranges.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use weft_api::types::Network;
use weft_api::{CallError, Cidr, Client, ContainerId};
use weft_attach::{AddressSpec, ensure_ranges};

use super::call::Call;
use super::config::{Config, Range};
use super::failure::Failure;

/// Returns the addresses to ask the router for. An address from a partial range is already claimed when this returns.
pub(super) async fn choose(
    client: &Client,
    config: &Config,
    call: &Call,
    network: &Network,
) -> Result<Vec<AddressSpec>, Failure> {
    let subnets: Vec<_> = subnets(config).map(AddressSpec::Subnet).collect();
    ensure_ranges(client, &subnets).await?;
    let mut specs = requested(config, call, network)?;
    if specs.is_empty() {
        for set in &config.ranges {
            specs.push(match whole_subnet(set) {
                Some(subnet) => AddressSpec::Subnet(subnet),
                None => AddressSpec::Exact(claim_any(client, &call.id, set).await?),
            });
        }
    }
    Ok(specs)
}

/// Returns the subnet if the set of ranges is exactly one whole subnet.
pub(super) fn whole_subnet(set: &[Range]) -> Option<Cidr> {
    match set {
        [Range { subnet, start: None, end: None }] => Some(*subnet),
        _ => None,
    }
}

fn subnets(config: &Config) -> impl Iterator<Item = Cidr> {
    config.ranges.iter().flatten().map(|range| range.subnet)
}

/// Returns the fixed addresses that the engine requests for this container. An address without a prefix length gets
/// that of the subnet that contains it.
fn requested(config: &Config, call: &Call, network: &Network) -> Result<Vec<AddressSpec>, Failure> {
    let lists = config.ips.iter().map(String::as_str).chain(call.arg("IP"));
    let mut specs = Vec::new();
    for text in lists.flat_map(|ips| ips.split(',')).filter(|ip| !ip.is_empty()) {
        let cidr = match text.parse::<IpAddr>() {
            Ok(addr) => subnets(config)
                .chain(network.default_subnets())
                .find(|subnet| subnet.contains(addr))
                .map(|subnet| Cidr::of(addr, subnet.prefix())),
            Err(_) => text.parse().ok(),
        };
        let cidr =
            cidr.ok_or_else(|| Failure::config(format!("{text} is not a valid address: write it as ADDRESS/N")))?;
        if !specs.contains(&AddressSpec::Exact(cidr)) {
            specs.push(AddressSpec::Exact(cidr));
        }
    }
    Ok(specs)
}

/// Claims a free address from the first of these ranges that has one. It tries one address after another, because the
/// allocator knows only whole subnets.
async fn claim_any(client: &Client, id: &ContainerId, set: &[Range]) -> Result<Cidr, Failure> {
    let records = client.endpoints().await?;
    let mut own = records.get(id).into_iter().flat_map(|endpoint| &endpoint.addresses);
    if let Some(held) = own.find(|cidr| set.iter().any(|range| range.subnet.contains(cidr.addr()))) {
        return Ok(*held);
    }
    let held = records.endpoints.iter().flat_map(|endpoint| &endpoint.addresses);
    let taken: BTreeSet<IpAddr> = held.map(|cidr| cidr.addr()).collect();
    // Each host starts at its own offset, so that few claims are refused and its addresses stay together.
    let mut hasher = DefaultHasher::new();
    records.peer.hash(&mut hasher);
    let offset = hasher.finish();
    let all = set.iter().flat_map(|range| candidates(*range, offset));
    for cidr in all.filter(|cidr| !taken.contains(&cidr.addr())) {
        match client.claim(id, cidr).await {
            Err(CallError::Refused { status: 409, .. }) => {}
            claimed => return Ok(claimed?),
        }
    }
    Err(Failure::later("all addresses from rangeStart to rangeEnd are taken: widen the range, or remove containers"))
}

/// Returns all addresses of a range that a container can have, starting at `offset` and wrapping around.
fn candidates(Range { subnet, start, end }: Range, offset: u64) -> impl Iterator<Item = Cidr> {
    let base = to_bits(subnet.subnet().addr());
    let first = start.map_or(0, to_bits).max(base.saturating_add(1));
    let last = end.map_or(u128::MAX, to_bits).min(base.saturating_add(subnet.size().saturating_sub(2)));
    let count = last.saturating_add(1).saturating_sub(first);
    let middle = first + u128::from(offset).checked_rem(count).unwrap_or(0);
    (middle..=last).chain(first..middle).map(move |n| {
        let addr = match subnet.addr() {
            IpAddr::V4(_) => Ipv4Addr::from_bits(n as u32).into(),
            IpAddr::V6(_) => Ipv6Addr::from_bits(n).into(),
        };
        Cidr::of(addr, subnet.prefix())
    })
}

fn to_bits(addr: IpAddr) -> u128 {
    match addr {
        IpAddr::V4(addr) => u128::from(addr.to_bits()),
        IpAddr::V6(addr) => addr.to_bits(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use weft_attach::testing::{cidr, default_network};

    use super::*;
    use crate::config::tests::config;

    #[test]
    fn fixed_addresses_are_read_from_cni_args_runtime_config_and_args() {
        let requested = |more, args| requested(&config(more).unwrap(), &Call::with_args(args), &default_network());
        for (more, args, expected) in [
            (json!({}), "IP=10.32.0.9", "10.32.0.9/16"),
            (json!({ "runtimeConfig": { "ips": ["10.32.0.9/24"] } }), "", "10.32.0.9/24"),
            (json!({ "args": { "cni": { "ips": ["10.32.0.9"] } } }), "", "10.32.0.9/16"),
            (json!({ "ipam": { "subnet": "10.50.0.0/24" } }), "IP=10.50.0.7", "10.50.0.7/24"),
            (json!({ "runtimeConfig": { "ips": ["10.32.0.9"] } }), "IP=10.32.0.9", "10.32.0.9/16"),
        ] {
            assert_eq!(requested(more, args).unwrap(), [AddressSpec::Exact(cidr(expected))]);
        }
        assert_eq!(requested(json!({}), "").unwrap(), []);
        assert!(requested(json!({}), "IP=192.0.2.1").is_err());
    }

    #[test]
    fn candidates_cover_a_range_once_without_network_and_broadcast_address() {
        let last_bytes = |start: Option<u8>, end: Option<u8>| {
            let addr = |last| IpAddr::from([10, 50, 0, last]);
            let range = Range { subnet: cidr("10.50.0.0/29"), start: start.map(addr), end: end.map(addr) };
            let all = candidates(range, 7).map(|cidr| cidr.to_string().replace("10.50.0.", ""));
            all.collect::<Vec<_>>().join(" ").replace("/29", "")
        };
        assert_eq!(last_bytes(None, None), "2 3 4 5 6 1");
        assert_eq!(last_bytes(Some(4), Some(7)), "5 6 4");
        assert_eq!(last_bytes(Some(5), Some(4)), "");
    }
}
