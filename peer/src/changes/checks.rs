//! The refusals of a change: limits, objects that would share a name, an address or a port, and policies that would
//! not hold.
//!
//! Invariant: only objects that change are checked, so every export applies, even one with a clash from a partition.

use std::collections::BTreeMap;
use std::sync::Arc;

use weft_api::policy::UNFILTERED_LABEL;
use weft_rules::gateway::Gateway;
use weft_rules::manifest::{Manifest, OutsideName};
use weft_rules::policy::Policy;
use weft_rules::service::Service;

use super::NetworkSnapshot;
use crate::objects::{Edit, service};
use crate::{Failure, Object, Peer, gateways};

/// Refuses more manifests of one kind than a network can hold.
pub(super) fn ensure_within_limits(manifests: &[Manifest]) -> Result<(), Failure> {
    let mut counts = BTreeMap::<_, usize>::new();
    for manifest in manifests {
        let (kind, max) = match manifest {
            Manifest::Policy(_) => (Policy::KIND, Policy::MAX),
            Manifest::Service(_) => (Service::KIND, Service::MAX),
            Manifest::Gateway(_) => (Gateway::KIND, Gateway::MAX),
            Manifest::Name(_) => (OutsideName::KIND, OutsideName::MAX),
            Manifest::Scope(..) => continue,
        };
        let count = counts.entry(kind).or_default();
        *count += 1;
        if *count > max {
            let error = format!("there are already {max}, the maximum: remove or merge some");
            return Err(Failure::bad(error).during(manifest.title()));
        }
    }
    Ok(())
}

/// Refuses a policy that selects a container with an interface on which no policy can hold.
fn ensure_filtered(policy: &Policy, snapshot: &NetworkSnapshot) -> Result<(), Failure> {
    for (host, container) in &snapshot.containers {
        if let Some(labels) = &container.labels
            && let Some(link) = labels.get(UNFILTERED_LABEL)
            && let Some(address) = container.addresses.first()
            && policy.selects(labels, &snapshot.namespaces)
        {
            let (name, host) = (snapshot.name_at(*address), snapshot.nickname(*host));
            let error = format!(
                "it selects {name} on {host}, whose interface {link} leads to no bridge of that host, so that weft cannot filter it"
            );
            return Err(Failure::bad(error).hint("take the container off that network, or leave it out of the policy"));
        }
    }
    Ok(())
}

impl Peer {
    /// Checks the objects of these edits against the network as it will be.
    pub(super) fn check(&self, edits: &[Edit]) -> Result<(), Failure> {
        let room = self.mesh.room_for_objects();
        if let Some(count) = self.objects.count_after(edits).filter(|count| *count > room) {
            let error = format!(
                "the network would have {count} objects, and this host can publish only {room} beside its names"
            );
            return Err(Failure::bad(error).hint("merge some policies, or remove names with `weft dns remove`"));
        }

        let after = self.snapshot_after(edits);
        let services = Vec::from_iter(after.all_services().cloned());
        for outside in edits.iter().flat_map(Edit::decoded::<OutsideName>) {
            if after.services.iter().any(|service| service.spec().name == outside.name) {
                return Err(Failure::taken(format!("name {}: a service has this name", outside.name)));
            }
        }
        for service in edits.iter().flat_map(Edit::decoded::<Service>) {
            let name = &service.spec().name;
            if after.outside_names.iter().any(|outside| outside.name == *name) {
                let failure =
                    Failure::taken(format!("service {name}: an admin has given this name to something outside"));
                return Err(
                    failure.hint("choose another name, or remove that one with `weft dns remove ADDRESS --name NAME`")
                );
            }
            self.check_service(&service, &services, &after.gateways)
                .map_err(|failure| failure.during(format_args!("service {name}")))?;
        }
        for policy in edits.iter().flat_map(Edit::decoded::<Policy>).filter(Policy::isolates) {
            ensure_filtered(&policy, &after).map_err(|failure| failure.during(format_args!("policy {}", policy.id)))?;
        }
        for gateway in edits.iter().flat_map(Edit::decoded::<Gateway>) {
            self.check_gateway(&gateway, &services, &after.gateways)
                .map_err(|failure| failure.during(format_args!("gateway {}", gateway.id())))?;
        }
        Ok(())
    }

    fn check_service(
        &self,
        service: &Service,
        services: &[Arc<Service>],
        gateways: &[Arc<Gateway>],
    ) -> Result<(), Failure> {
        service::ensure_own_address(service, self.status().service(&service.id()).as_deref(), services)?;
        service::ensure_own_ports(service, services, self.config.mesh.port)?;
        self.ensure_apart(service, gateways)?;
        gateways::floating(service)
            .map_or(Ok(()), |floating| gateways::ensure_free_address(&floating, services, gateways, &self.mesh))
    }

    fn check_gateway(
        &self,
        gateway: &Gateway,
        services: &[Arc<Service>],
        gateways: &[Arc<Gateway>],
    ) -> Result<(), Failure> {
        self.ensure_apart(gateway, services)?;
        self.ensure_apart(gateway, gateways)?;
        gateways::ensure_free_address(gateway, services, gateways, &self.mesh)
    }

    /// Refuses an object with a new address that one of the `others` has.
    fn ensure_apart<T: Object, O: Object>(&self, object: &T, others: &[Arc<O>]) -> Result<(), Failure> {
        let before = self.objects.get::<T>(&object.id()).map(|before| before.addresses()).unwrap_or_default();
        for cidr in object.addresses().into_iter().filter(|cidr| *cidr != cidr.subnet() && !before.contains(cidr)) {
            let mut holders = others.iter().filter(|other| other.addresses().contains(&cidr));
            if let Some(other) = holders.find(|other| O::KIND != T::KIND || other.id() != object.id()) {
                return Err(Failure::taken(format!(
                    "{} is the address of the {} {}",
                    cidr.addr(),
                    O::KIND,
                    other.id()
                )));
            }
        }
        Ok(())
    }
}
