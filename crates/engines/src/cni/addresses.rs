//! Which addresses an attachment gets: those that are named for it, or else one of each set of ranges.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use weft_api::types::Network;
use weft_api::{CallError, Cidr, Client, ContainerId};

use super::call::Call;
use super::config::{Config, Range};
use super::failure::Failure;
use crate::AddressSpec;
use crate::attach::make_ranges;

/// What to ask the router for. An address of a partial range is held already when this returns.
pub(super) async fn choose(
    client: &Client,
    config: &Config,
    call: &Call,
    network: &Network,
) -> Result<Vec<AddressSpec>, Failure> {
    let subnets: Vec<_> = subnets(config).map(AddressSpec::Subnet).collect();
    make_ranges(client, &subnets).await?;
    let mut specs = named(config, call, network)?;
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

/// The subnet that a set of ranges amounts to, if it is a whole one.
pub(super) fn whole_subnet(set: &[Range]) -> Option<Cidr> {
    match set {
        [Range { subnet, start: None, end: None }] => Some(*subnet),
        _ => None,
    }
}

fn subnets(config: &Config) -> impl Iterator<Item = Cidr> {
    config.ranges.iter().flatten().map(|range| range.subnet)
}

/// The addresses that are named for this container. One without a prefix gets that of the subnet that it is in.
fn named(config: &Config, call: &Call, network: &Network) -> Result<Vec<AddressSpec>, Failure> {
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

/// Claims an address of the first of these ranges that has one. The allocator knows only whole subnets.
async fn claim_any(client: &Client, id: &ContainerId, set: &[Range]) -> Result<Cidr, Failure> {
    let records = client.endpoints().await?;
    let mut own = records.get(id).into_iter().flat_map(|endpoint| &endpoint.addresses);
    if let Some(held) = own.find(|cidr| set.iter().any(|range| range.subnet.contains(cidr.addr()))) {
        return Ok(*held);
    }
    let held = records.endpoints.iter().flat_map(|endpoint| &endpoint.addresses);
    let taken: BTreeSet<IpAddr> = held.map(|cidr| cidr.addr()).collect();
    // Each host begins at a place of its own, so that few claims are refused and its addresses stay together.
    let mut place = DefaultHasher::new();
    records.peer.hash(&mut place);
    let all = set.iter().flat_map(|range| candidates(*range, place.finish()));
    for cidr in all.filter(|cidr| !taken.contains(&cidr.addr())) {
        match client.claim(id, cidr).await {
            Err(CallError::Refused { status: 409, .. }) => {}
            claimed => return Ok(claimed?),
        }
    }
    Err(Failure::later("all addresses from rangeStart to rangeEnd are taken: widen the range, or remove containers"))
}

/// All addresses of a range that a container can have, round from some place in it.
fn candidates(Range { subnet, start, end }: Range, place: u64) -> impl Iterator<Item = Cidr> {
    let number = |addr| match addr {
        IpAddr::V4(addr) => u128::from(addr.to_bits()),
        IpAddr::V6(addr) => addr.to_bits(),
    };
    let base = number(subnet.subnet().addr());
    let first = start.map_or(0, number).max(base.saturating_add(1));
    let last = end.map_or(u128::MAX, number).min(base.saturating_add(subnet.size().saturating_sub(2)));
    let count = last.saturating_add(1).saturating_sub(first);
    let middle = first + u128::from(place).checked_rem(count).unwrap_or(0);
    (middle..=last).chain(first..middle).map(move |n| {
        let addr = match subnet.addr() {
            IpAddr::V4(_) => Ipv4Addr::from_bits(n as u32).into(),
            IpAddr::V6(_) => Ipv6Addr::from_bits(n).into(),
        };
        Cidr::of(addr, subnet.prefix())
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::cni::config::tests::config;
    use crate::testing::{cidr, default_network};

    #[test]
    fn addresses_are_taken_from_wherever_an_engine_names_them() {
        let named = |more, args| named(&config(more).unwrap(), &Call::with_args(args), &default_network());
        for (more, args, expected) in [
            (json!({}), "IP=10.32.0.9", "10.32.0.9/16"),
            (json!({ "runtimeConfig": { "ips": ["10.32.0.9/24"] } }), "", "10.32.0.9/24"),
            (json!({ "args": { "cni": { "ips": ["10.32.0.9"] } } }), "", "10.32.0.9/16"),
            (json!({ "ipam": { "subnet": "10.50.0.0/24" } }), "IP=10.50.0.7", "10.50.0.7/24"),
            (json!({ "runtimeConfig": { "ips": ["10.32.0.9"] } }), "IP=10.32.0.9", "10.32.0.9/16"),
        ] {
            assert_eq!(named(more, args).unwrap(), [AddressSpec::Exact(cidr(expected))]);
        }
        assert_eq!(named(json!({}), "").unwrap(), []);
        assert!(named(json!({}), "IP=192.0.2.1").is_err());
    }

    #[test]
    fn a_range_is_gone_through_once_without_the_ends_of_its_subnet() {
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
