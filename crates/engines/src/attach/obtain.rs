//! Addresses for a container, all or none.

use std::collections::BTreeSet;

use thiserror::Error;
use weft_api::types::Network;
use weft_api::{CallError, Cidr, Client, ContainerId};
use weft_linux::container::attach::has_ipv6;

use crate::AddressSpec;

/// Why a container did not get its addresses.
#[derive(Debug, Error)]
pub enum ObtainError {
    /// The router refused, or is not there.
    #[error("{wanted}: {source}")]
    Call {
        /// The address that was asked for, as typed.
        wanted: AddressSpec,
        /// What the router says.
        source: CallError,
    },
    /// There is no pool to allocate from.
    #[error("{0} cannot be allocated: address allocation is switched off, so name each address as A.B.C.D/N")]
    NoAllocation(AddressSpec),
}

/// The addresses of one container, and which of them it did not hold before.
#[derive(Debug)]
pub(crate) struct Obtained<'a> {
    client: &'a Client,
    id: &'a ContainerId,
    before: BTreeSet<Cidr>,
    /// In the order asked for, without repetition.
    pub(crate) all: Vec<Cidr>,
}

impl<'a> Obtained<'a> {
    /// Notes what the container holds already.
    pub(crate) async fn begin(client: &'a Client, id: &'a ContainerId) -> Result<Self, CallError> {
        let before = client.addresses(id).await?;
        Ok(Self { client, id, before: before.into_iter().collect(), all: Vec::new() })
    }

    /// Allocates or claims each address; none at all means one of each default subnet.
    pub(crate) async fn obtain(&mut self, specs: &[AddressSpec], network: &Network) -> Result<(), ObtainError> {
        for wanted in or_default(specs).iter().copied() {
            let failed = |source| ObtainError::Call { wanted, source };
            let subnets = match wanted {
                AddressSpec::Exact(cidr) => {
                    let cidr = self.client.claim(self.id, cidr).await;
                    self.add(cidr.map_err(failed)?);
                    continue;
                }
                AddressSpec::Subnet(subnet) => vec![subnet],
                AddressSpec::DefaultSubnet if network.pool.is_none() => {
                    return Err(ObtainError::NoAllocation(wanted));
                }
                AddressSpec::DefaultSubnet => usable_subnets(network, has_ipv6()),
            };
            for subnet in subnets {
                let cidr = self.client.allocate(self.id, Some(subnet)).await;
                self.add(cidr.map_err(failed)?);
            }
        }
        Ok(())
    }

    fn add(&mut self, cidr: Cidr) {
        if !self.all.contains(&cidr) {
            self.all.push(cidr);
        }
    }

    /// Whether the container held any address before.
    pub(crate) fn held_any(&self) -> bool {
        !self.before.is_empty()
    }

    /// The addresses of `all` that the container did not hold before.
    pub(crate) fn fresh(&self) -> Vec<Cidr> {
        let fresh = |cidr: &&Cidr| !self.before.contains(*cidr);
        self.all.iter().filter(fresh).copied().collect()
    }

    /// Frees the newly obtained addresses, including any that was still being allocated when we stopped waiting. An
    /// address that cannot be freed stays listed under the container's id.
    pub(crate) async fn release(&self) {
        let held = self.client.addresses(self.id).await.unwrap_or_else(|_| self.fresh());
        for cidr in held.iter().filter(|cidr| !self.before.contains(*cidr)) {
            let _ = self.client.free(self.id, cidr.addr()).await;
        }
    }
}

/// The default subnets that containers of this host can have addresses of. Where there are none but IPv6 ones they are all left,
/// so that it is said what is wrong.
pub(crate) fn usable_subnets(network: &Network, has_ipv6: bool) -> Vec<Cidr> {
    let all: Vec<Cidr> = network.default_subnets().collect();
    let is_usable = |subnet: &&Cidr| has_ipv6 || subnet.addr().is_ipv4();
    let usable: Vec<Cidr> = all.iter().filter(is_usable).copied().collect();
    if usable.is_empty() { all } else { usable }
}

/// What was asked for; one address of each default subnet if nothing was.
pub(crate) fn or_default(specs: &[AddressSpec]) -> &[AddressSpec] {
    if specs.is_empty() {
        return &[AddressSpec::DefaultSubnet];
    }
    specs
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{cidr, default_network};

    #[test]
    fn a_host_without_ipv6_asks_for_ipv4_alone() {
        let (v4, v6) = (cidr("10.32.0.0/16"), cidr("fd57:1::/64"));
        let mut network = Network { default_subnet6: Some(v6), ..default_network() };
        assert_eq!(usable_subnets(&network, true), [v4, v6]);
        assert_eq!(usable_subnets(&network, false), [v4]);
        network.default_subnet = Some(v6);
        network.default_subnet6 = None;
        assert_eq!(usable_subnets(&network, false), [v6]);
    }
}
