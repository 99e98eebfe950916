//! Chooses the addresses that a gateway or a service gets in the network, before it is applied.

use weft_api::{Cidr, ContainerId, gateway, service};
use weft_desired::policy::{ContainerList, Labels};
use weft_gossip::Kind;

use super::addresses::holder;
use crate::Failure;

/// One address that an object is to have. [`crate::Peer::reserve`] obtains it.
#[derive(Debug)]
pub struct ChosenAddress {
    pub(crate) holder: ContainerId,
    pub(crate) source: AddressSource,
}

impl ChosenAddress {
    /// Returns the address, or its subnet if it is yet to be allocated.
    pub fn cidr(&self) -> Cidr {
        match self.source {
            AddressSource::Keep(cidr) | AddressSource::Claim(cidr) | AddressSource::Allocate(cidr) => cidr,
        }
    }
}

/// The way in which an object gets its address.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum AddressSource {
    /// The object has this address already.
    Keep(Cidr),
    /// The operator has named this address.
    Claim(Cidr),
    /// Any free address of this subnet will do.
    Allocate(Cidr),
}

/// Chooses a gateway's address in the network. `before` is the address that it has so far.
pub(crate) fn of_gateway(
    spec: &gateway::Gateway,
    before: Option<Cidr>,
    defaults: &[Cidr],
) -> Result<ChosenAddress, Failure> {
    let is_ipv4 = spec.to.iter().any(|to| to.addr().is_ipv4());
    Ok(ChosenAddress {
        holder: holder_id(Kind::Gateway, &spec.name)?,
        source: source(spec.inner, before, is_ipv4, defaults)?,
    })
}

/// Chooses a service's addresses: the requested ones, or else one in each of the `subnets`. Without a request, the
/// service keeps those that it had `before`.
pub(crate) fn of_service(
    spec: &service::Service,
    before: &[Cidr],
    subnets: &[Cidr],
) -> Result<Vec<ChosenAddress>, Failure> {
    let is_requested = !spec.addresses.is_empty();
    let mut all = Vec::new();
    for cidr in if is_requested { spec.addresses.as_slice() } else { subnets } {
        let is_ipv4 = cidr.addr().is_ipv4();
        let before = before.iter().find(|before| before.addr().is_ipv4() == is_ipv4).copied();
        let wanted = if is_requested || before.is_none() { Some(*cidr) } else { None };
        all.push(ChosenAddress {
            holder: holder_id(Kind::Service, &spec.name)?,
            source: source(wanted, before, is_ipv4, subnets)?,
        });
    }
    Ok(all)
}

/// Returns the address ranges that contain none of the default subnets.
pub(crate) fn other_ranges(ranges: &[Cidr], defaults: &[Cidr]) -> Vec<Cidr> {
    ranges.iter().copied().filter(|range| !defaults.iter().any(|subnet| range.contains(subnet.addr()))).collect()
}

/// Returns the subnets for an object: the default ones, unless all containers with its labels are in other `ranges`.
pub(crate) fn subnets_for(
    selector: &Labels,
    defaults: Vec<Cidr>,
    ranges: &[Cidr],
    containers: &ContainerList,
) -> Vec<Cidr> {
    let backends = containers.iter().filter(|container| {
        container
            .labels
            .as_ref()
            .is_some_and(|labels| selector.iter().all(|(key, value)| labels.get(key) == Some(value)))
    });
    let held: Vec<_> = backends.flat_map(|container| container.addresses.iter().copied()).collect();
    let is_used = |subnet: &Cidr| held.iter().any(|addr| subnet.contains(*addr));
    let mut others = other_ranges(ranges, &defaults);
    others.retain(is_used);
    others.sort_unstable();
    others.dedup_by_key(|range| range.addr().is_ipv4());
    if others.is_empty() || defaults.iter().any(is_used) { defaults } else { others }
}

/// Decides how an object gets its address of one family: by the `wanted` address or subnet, by keeping the one that it
/// had `before`, or from a default subnet.
fn source(
    wanted: Option<Cidr>,
    before: Option<Cidr>,
    is_ipv4: bool,
    defaults: &[Cidr],
) -> Result<AddressSource, Failure> {
    match (wanted, before) {
        (Some(subnet), before) if subnet == subnet.subnet() && subnet.size() > 2 => match before {
            Some(before) if before.subnet() == subnet => Ok(AddressSource::Keep(before)),
            Some(_) | None => Ok(AddressSource::Allocate(subnet)),
        },
        (Some(wanted), before) if before != Some(wanted) => Ok(AddressSource::Claim(wanted)),
        (_, Some(before)) if before.addr().is_ipv4() == is_ipv4 => Ok(AddressSource::Keep(before)),
        _ => match defaults.iter().find(|subnet| subnet.addr().is_ipv4() == is_ipv4) {
            Some(subnet) => Ok(AddressSource::Allocate(*subnet)),
            None => Err(Failure::missing("this host has no address range of that family")
                .hint("specify the address that it should have in the network")),
        },
    }
}

fn holder_id(kind: Kind, name: &str) -> Result<ContainerId, Failure> {
    holder(kind, name).map_err(Failure::bad)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_object_keeps_its_address_unless_another_one_or_another_subnet_is_named() {
        let [default, held, other, subnet] =
            ["10.32.0.0/12", "10.32.0.7/12", "10.32.0.8/12", "10.50.0.0/24"].map(|text| text.parse::<Cidr>().unwrap());
        for (wanted, before, expected) in [
            (None, None, AddressSource::Allocate(default)),
            (None, Some(held), AddressSource::Keep(held)),
            (Some(held), Some(held), AddressSource::Keep(held)),
            (Some(default), Some(held), AddressSource::Keep(held)),
            (Some(other), Some(held), AddressSource::Claim(other)),
            (Some(subnet), Some(held), AddressSource::Allocate(subnet)),
        ] {
            assert_eq!(source(wanted, before, true, &[default]).unwrap(), expected, "{wanted:?} after {before:?}");
        }
        assert!(source(None, Some(held), false, &[default]).is_err());
    }
}
