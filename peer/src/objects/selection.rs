//! Chooses the addresses that a gateway or a service gets in the network, before it is applied.

use std::net::IpAddr;

use weft_api::{Cidr, ContainerId, gateway, service};
use weft_gossip::Kind;
use weft_rules::policy::{ContainerList, Labels};

use super::addresses::holder;
use crate::Failure;

/// One address that an object is to have. [`crate::Peer::reserve`] obtains it.
#[derive(Debug)]
pub struct ChosenAddress {
    pub(crate) holder: ContainerId,
    pub(crate) source: AddressSource,
    /// True if nobody has named the address, and no container shows yet where it belongs.
    pub(crate) is_provisional: bool,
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

/// The places of the containers that have an object's labels.
pub(crate) struct Selected {
    addresses: Vec<IpAddr>,
    defaults: Vec<Cidr>,
    /// The subnets for the object: the default ones, unless all its containers are in other ranges.
    subnets: Vec<Cidr>,
}

impl Selected {
    /// Finds the containers with these labels. An object without labels belongs into the `defaults`.
    pub(crate) fn new(selector: &Labels, defaults: Vec<Cidr>, ranges: &[Cidr], containers: &ContainerList) -> Self {
        let selected = containers.iter().filter(|container| {
            let labels = container.labels.as_ref();
            !selector.is_empty()
                && labels.is_some_and(|labels| selector.iter().all(|(key, value)| labels.get(key) == Some(value)))
        });
        let addresses = selected.flat_map(|container| container.addresses.iter().copied()).collect();
        let mut this = Self { addresses, subnets: defaults.clone(), defaults };

        let mut others = ranges.to_vec();
        others
            .retain(|range| this.is_in(&[*range]) && !this.defaults.iter().any(|subnet| range.contains(subnet.addr())));
        others.sort_unstable();
        others.dedup_by_key(|range| range.addr().is_ipv4());
        if !others.is_empty() && !this.is_in(&this.defaults) {
            this.subnets = others;
        }
        this
    }

    fn is_in(&self, subnets: &[Cidr]) -> bool {
        self.addresses.iter().any(|addr| subnets.iter().any(|subnet| subnet.contains(*addr)))
    }

    /// Returns whether an object with these addresses reaches none of its containers, and would with new ones.
    fn is_out_of_reach(&self, addresses: &[Cidr]) -> bool {
        !self.is_in(addresses) && self.is_in(&self.subnets)
    }
}

/// Chooses a gateway's address in the network. `before` is the address that it has so far.
pub(crate) fn of_gateway(
    spec: &gateway::Gateway,
    before: Option<Cidr>,
    selected: &Selected,
) -> Result<ChosenAddress, Failure> {
    let is_ipv4 = spec.to.iter().any(|to| to.addr().is_ipv4());
    let can_move = spec.inner.is_none() && selected.subnets.iter().any(|subnet| subnet.addr().is_ipv4() == is_ipv4);
    let before = before.filter(|before| !(can_move && selected.is_out_of_reach(&[*before])));
    Ok(ChosenAddress {
        holder: holder_id(Kind::Gateway, &spec.name)?,
        source: source(spec.inner, before, is_ipv4, &[selected.subnets.as_slice(), &selected.defaults].concat())?,
        is_provisional: spec.inner.is_none() && !spec.labels.is_empty() && selected.addresses.is_empty(),
    })
}

/// Chooses a service's addresses: the requested ones, or else one in each subnet of its backends. Without a request, the
/// service keeps those that it had `before`, as long as they reach the backends.
pub(crate) fn of_service(
    spec: &service::ServiceSpec,
    before: &[Cidr],
    selected: &Selected,
) -> Result<Vec<ChosenAddress>, Failure> {
    let is_requested = !spec.addresses.is_empty();
    let before = if !is_requested && selected.is_out_of_reach(before) { &[] } else { before };
    let mut all = Vec::new();
    for cidr in if is_requested { &spec.addresses } else { &selected.subnets } {
        let is_ipv4 = cidr.addr().is_ipv4();
        let before = before.iter().find(|before| before.addr().is_ipv4() == is_ipv4).copied();
        let wanted = if is_requested || before.is_none() { Some(*cidr) } else { None };
        all.push(ChosenAddress {
            holder: holder_id(Kind::Service, &spec.name)?,
            source: source(wanted, before, is_ipv4, &selected.subnets)?,
            is_provisional: !is_requested && selected.addresses.is_empty(),
        });
    }
    Ok(all)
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
