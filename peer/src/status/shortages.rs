//! Finds the subnets that are short of addresses, and the services that have no backend.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use weft_api::Cidr;
use weft_api::codes::Code;
use weft_api::monitoring::{Problem, SubjectKind};
use weft_rules::policy::{ContainerList, PolicyContainer};
use weft_rules::service::balance;

use super::Status;
use super::descriptions::no_backend_error;
use crate::convert;
use crate::warning::MAX_NAMED;

/// The use of a subnet from which it is a problem.
const FULL_PERCENT: u128 = 90;
/// The health of a container whose first check is still to come. Its own settings say how long that may take.
const STARTING: &str = "starting";

impl Status<'_> {
    /// Returns a warning for each subnet in use here that is nearly full.
    pub(super) fn full_subnets(&self) -> Vec<Problem> {
        let held: Vec<Cidr> = self.mesh.ipam().holders().map(|(_, addr, prefix)| convert::cidr(addr, prefix)).collect();
        let lists = Vec::from_iter(self.mesh.macs().bindings().by_location());
        let of_objects = self.objects.addresses().chain(self.services.addresses(self.containers));
        let own: Vec<IpAddr> = held.iter().copied().chain(of_objects.map(|(_, cidr)| cidr)).map(Cidr::addr).collect();
        let most = own.len() + lists.iter().map(|list| list.len()).sum::<usize>();

        let mut subnets: BTreeSet<Cidr> = held.into_iter().map(Cidr::subnet).collect();
        subnets.extend(self.config.ipam.default_subnets.iter().map(convert::api_cidr));
        subnets.retain(|subnet| is_full(*subnet, most));
        if subnets.is_empty() {
            return Vec::new();
        }
        let all: BTreeSet<IpAddr> =
            lists.iter().flat_map(|list| list.iter().map(|(_, addr, _)| *addr)).chain(own).collect();
        let warnings = subnets.into_iter().filter_map(|subnet| {
            let used = all.range(subnet.addr()..).take_while(|addr| subnet.contains(**addr)).count();
            if !is_full(subnet, used) {
                return None;
            }
            let size = capacity(subnet);
            let text = format!(
                "{used} of the {size} addresses of {subnet} are in use, and no container starts there without a free one: detach some, or add a range with --ipalloc-range"
            );
            Some(Problem::new(Code::RangeFull, SubjectKind::Address.named(subnet), text))
        });
        warnings.take(MAX_NAMED).collect()
    }

    /// Returns why each service without a backend has none, by its name. It takes one pass over the containers.
    pub(super) fn missing_backends(&self) -> BTreeMap<&str, String> {
        let Some(rules) = self.kernel.desired.containers.services.as_ref().filter(|rules| rules.is_complete) else {
            return BTreeMap::new();
        };
        let mut by_label: BTreeMap<_, Vec<Arc<PolicyContainer>>> =
            rules.services.iter().flat_map(|service| &service.spec().labels).map(|label| (label, Vec::new())).collect();
        for container in rules.reachable.iter() {
            for label in container.labels.iter().flatten() {
                if let Some(labelled) = by_label.get_mut(&label) {
                    labelled.push(container.clone());
                }
            }
        }
        // The errors of a declared service that is down say so already.
        let expected = rules.services.iter().filter(|service| self.down_record(service).is_none());
        let missing = expected.filter_map(|service| {
            let fewest =
                service.spec().labels.iter().filter_map(|label| by_label.get(&label)).min_by_key(|list| list.len())?;
            let candidates = ContainerList::from(fewest.clone());
            let balanced = balance(service, &candidates, &rules.lost);
            if balanced.unhealthy.values().any(|health| health == STARTING) {
                return None;
            }
            let why = no_backend_error(&balanced, &candidates, |addr| self.name_or_address(addr))?;
            Some((service.spec().name.as_str(), why))
        });
        missing.collect()
    }
}

/// Returns whether a subnet is nearly used up. One for a single pair of containers is meant to be.
fn is_full(subnet: Cidr, used: usize) -> bool {
    capacity(subnet) > 2 && used as u128 * 100 >= capacity(subnet).saturating_mul(FULL_PERCENT)
}

fn capacity(subnet: Cidr) -> u128 {
    subnet.size().saturating_sub(2)
}
