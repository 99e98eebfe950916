//! Applies objects of all kinds together: they are checked against the network as it will be, and saved in one write.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use weft_api::manifest::Difference;
use weft_desired::gateway::Gateway;
use weft_desired::manifest::{Manifest, OutsideName};
use weft_desired::policy::Policy;
use weft_desired::service::Service;
use weft_wire::PeerName;

use crate::io::Outcome;
use crate::objects::selection::AddressSource;
use crate::objects::{Edit, Objects, service};
use crate::outbox::{Enforce, Save};
use crate::scope::Scope;
use crate::{ChosenAddress, Failure, Now, Object, Peer, gateways};

/// The objects of one command, with their addresses.
#[derive(Debug, Default)]
pub struct Batch {
    /// The policies.
    pub policies: Vec<Policy>,
    pub(crate) services: Vec<Service>,
    pub(crate) gateways: Vec<Gateway>,
    pub(crate) names: Vec<OutsideName>,
    pub(crate) scopes: BTreeMap<PeerName, Scope>,
    /// True if all other objects are removed.
    pub(crate) prunes: bool,
}

impl Peer {
    /// Returns all that admins have set up.
    pub fn export(&self) -> Vec<Manifest> {
        self.manifests_after(&Batch::default())
    }

    /// Chooses the addresses that a manifest's object gets in the network.
    pub fn choose_addresses(&self, manifest: &Manifest) -> Result<Vec<ChosenAddress>, Failure> {
        let mut chosen = match manifest {
            Manifest::Service(whole) => self.choose_service_addresses(&whole.service.service)?,
            Manifest::Gateway(gateway) => vec![self.choose_gateway_address(gateway)?],
            Manifest::Policy(_) | Manifest::Scope(..) | Manifest::Name(_) => Vec::new(),
        };
        // An object that is renamed takes its address along. `check` refuses that unless the other one gives it up.
        for address in &mut chosen {
            if matches!(address.source, AddressSource::Claim(cidr) if self.objects.addresses().any(|(_, held)| held == cidr))
            {
                address.source = AddressSource::Keep(address.cidr());
            }
        }
        Ok(chosen)
    }

    /// Makes objects of manifests whose addresses have been chosen.
    pub fn batch(&self, manifests: Vec<Manifest>, prunes: bool) -> Result<Batch, Failure> {
        if prunes && manifests.is_empty() {
            return Err(Failure::bad("there are no documents, so pruning would remove everything"));
        }
        let mut batch = Batch { prunes, ..Batch::default() };
        for manifest in manifests {
            let title = manifest.title();
            self.add_to(&mut batch, manifest).map_err(|failure| failure.during(title))?;
        }
        Ok(batch)
    }

    /// Checks a batch, and returns what applying it would change.
    pub fn differences(&self, batch: &Batch) -> Result<Vec<Difference>, Failure> {
        self.check(batch)?;
        let mut pairs = BTreeMap::<String, [Option<Manifest>; 2]>::new();
        for old in self.export() {
            let pair = pairs.entry(old.title()).or_default();
            pair[0] = Some(old);
        }
        for new in self.manifests_after(batch) {
            let pair = pairs.entry(new.title()).or_default();
            pair[1] = Some(new);
        }
        let changed = pairs.into_iter().filter(|(_, [old, new])| old != new).map(|(object, pair)| {
            let mut difference = Difference::default();
            difference.object = object;
            [difference.before, difference.after] = pair.map(|manifest| manifest.as_ref().map(Manifest::to_json));
            difference
        });
        Ok(changed.collect())
    }

    /// Applies a batch, all or none. The reply waits until its policies are in force here.
    pub fn apply(&mut self, batch: &Batch, now: Now) -> Outcome<()> {
        self.check(batch)?;
        let mut edits = self.scope_edits(batch, now)?;
        edits.extend(batch.edits(&batch.names, &self.objects, now)?);
        edits.extend(batch.edits(&batch.gateways, &self.objects, now)?);
        edits.extend(batch.edits(&batch.services, &self.objects, now)?);
        // The kind of the last edit decides what the reply waits for.
        edits.extend(batch.edits(&batch.policies, &self.objects, now)?);

        let room = self.mesh.room_for_objects();
        if let Some(count) = self.objects.count_after(&edits).filter(|count| *count > room) {
            let error = format!(
                "the network would have {count} objects, and this host can publish only {room} beside its names"
            );
            return Err(Failure::bad(error).hint("merge some policies, or remove names with `weft dns remove`"));
        }

        self.objects.acknowledge(&batch.names);
        self.objects.acknowledge(&batch.gateways);
        self.objects.acknowledge(&batch.services);
        self.objects.acknowledge(&batch.policies);
        if !edits.iter().all(Edit::is_empty) {
            return Ok(self.stage(edits, now).with(()));
        }
        let enforce = if batch.policies.is_empty() { Enforce::No } else { Enforce::SharedPolicies };
        Ok(self.reply(Save::No, enforce).with(()))
    }

    fn add_to(&self, batch: &mut Batch, manifest: Manifest) -> Result<(), Failure> {
        match manifest {
            Manifest::Policy(policy) => batch.policies.push(policy),
            Manifest::Service(whole) => {
                batch.services.push(Service::new(whole.service).map_err(Failure::bad)?.with_options(whole.options))
            }
            Manifest::Gateway(gateway) => batch.gateways.push(Gateway::new(gateway).map_err(Failure::bad)?),
            Manifest::Name(name) => batch.names.push(name),
            Manifest::Scope(text, namespaces) => {
                let scope = Scope::parse(&namespaces)?.ok_or_else(|| Failure::bad("it has no namespace"))?;
                let host = self.trust.find_for_scope(&text, true, &self.mesh)?;
                if self.mesh.is_ephemeral(host) {
                    return Err(Failure::bad("an ephemeral host has the scope of its invitation"));
                }
                if batch.scopes.insert(host, scope).is_some() {
                    return Err(Failure::bad("another document has a scope for the same host"));
                }
            }
        }
        Ok(())
    }

    /// Refuses objects that would share a name, an address or a port.
    fn check(&self, batch: &Batch) -> Result<(), Failure> {
        let mut services = batch.result(&batch.services, &self.objects);
        let declared = self.containers.declared.services.iter();
        services.extend(
            declared
                .filter(|declared| batch.services.iter().all(|added| added.spec().name != declared.spec().name))
                .cloned(),
        );
        let gateways = batch.result(&batch.gateways, &self.objects);
        for service in &batch.services {
            self.check_service(service, &services, &gateways)
                .map_err(|failure| failure.during(format_args!("service {}", service.id())))?;
        }
        for gateway in &batch.gateways {
            self.check_gateway(gateway, &services, &gateways)
                .map_err(|failure| failure.during(format_args!("gateway {}", gateway.id())))?;
        }
        match batch.names.iter().find(|outside| services.iter().any(|service| service.spec().name == outside.name)) {
            Some(outside) => Err(Failure::taken(format!("name {}: a service has this name", outside.name))),
            None => Ok(()),
        }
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

    fn manifests_after(&self, batch: &Batch) -> Vec<Manifest> {
        let objects = &self.objects;
        let mut all = Vec::new();
        all.extend(batch.result(&batch.policies, objects).iter().map(|policy| Manifest::Policy(Policy::clone(policy))));
        all.extend(
            batch.result(&batch.services, objects).iter().map(|service| Manifest::Service(service.definition())),
        );
        all.extend(
            batch.result(&batch.gateways, objects).iter().map(|gateway| Manifest::Gateway(gateway.spec().clone())),
        );
        all.extend(batch.result(&batch.names, objects).iter().map(|name| Manifest::Name(OutsideName::clone(name))));
        for (host, scope) in self.scopes_after(batch) {
            all.push(Manifest::Scope(self.trust.unique_name(host), scope.namespaces().to_vec()));
        }
        all.sort_by_cached_key(Manifest::title);
        all
    }

    /// Returns the scopes that permanent hosts have after a batch.
    fn scopes_after(&self, batch: &Batch) -> BTreeMap<PeerName, Scope> {
        let kept =
            self.mesh.scopes().scoped.iter().filter(|(host, _)| !batch.prunes && !self.mesh.is_ephemeral(**host));
        kept.map(|(host, (scope, _))| (*host, scope.clone())).chain(batch.scopes.clone()).collect()
    }

    fn scope_edits(&self, batch: &Batch, now: Now) -> Result<Vec<Edit>, Failure> {
        let before = self.scopes_after(&Batch::default());
        let after = self.scopes_after(batch);
        let hosts: BTreeSet<_> = before.keys().chain(after.keys()).collect();
        let mut edits = Vec::new();
        for host in hosts.into_iter().filter(|host| before.get(host) != after.get(host)) {
            edits.extend(self.trust.set_scope(
                &host.to_string(),
                after.get(host).cloned(),
                &self.objects,
                &self.mesh,
                now,
            )?);
        }
        Ok(edits)
    }
}

impl Batch {
    /// Returns all objects of one kind as they will be, if these are the batch's.
    fn result<T: Object + Clone>(&self, own: &[T], objects: &Objects) -> Vec<Arc<T>> {
        let kept = objects.all::<T>().filter(|_| !self.prunes);
        let by_id: BTreeMap<_, _> =
            kept.chain(own.iter().cloned().map(Arc::new)).map(|object| (object.id(), object)).collect();
        by_id.into_values().collect()
    }

    fn edits<T: Object>(&self, own: &[T], objects: &Objects, now: Now) -> Result<Vec<Edit>, Failure> {
        let mut edits = vec![objects.apply(own, now)?];
        if self.prunes {
            edits.push(objects.prune(own, now)?);
        }
        Ok(edits)
    }
}
