//! The addresses of services and gateways: where their containers are, unless an admin has named one.
//!
//! An object that is applied before any of its containers exists gets a provisional address, which the same host
//! replaces when the first appears in another subnet. That happens only once. A published port would otherwise turn to
//! another project with the same labels whenever its own containers are down.

use std::collections::HashSet;

use weft_api::Cidr;
use weft_gossip::Kind;
use weft_rules::gateway::Gateway;
use weft_rules::manifest::Manifest;
use weft_rules::policy::Labels;
use weft_rules::service::Service;

use crate::endpoints::ensure_assignable;
use crate::io::Outcome;
use crate::objects::Edit;
use crate::objects::selection::{self, AddressSource, Selected};
use crate::outbox::{Enforce, Save};
use crate::{ChosenAddress, Failure, Now, Peer, ReplyData, convert};

impl Peer {
    /// Chooses the addresses that a manifest's object gets in the network, once [`Self::prepare`] has replied.
    pub fn choose_addresses(&self, manifest: &Manifest) -> Result<Vec<ChosenAddress>, Failure> {
        let mut chosen = match manifest {
            Manifest::Service(spec) => {
                let current = self.status().service(&spec.name);
                let before = current.as_ref().map_or(&[][..], |service| &service.spec().addresses);
                selection::of_service(spec, before, &self.selected(&spec.labels))?
            }
            Manifest::Gateway(spec) => {
                let before = self.objects.get::<Gateway>(&spec.name).and_then(|before| before.inner());
                vec![selection::of_gateway(spec, before, &self.selected(&spec.labels))?]
            }
            Manifest::Policy(_) | Manifest::Scope(..) | Manifest::Name(_) => Vec::new(),
        };
        for address in &mut chosen {
            match address.source {
                // An object that is renamed takes its address along. `check` refuses that unless the other gives it up.
                AddressSource::Claim(cidr) if self.objects.addresses().any(|(_, held)| held == cidr) => {
                    address.source = AddressSource::Keep(cidr);
                }
                AddressSource::Claim(cidr) => self.ensure_free(cidr)?,
                AddressSource::Allocate(subnet) => self.ensure_in_range(subnet)?,
                AddressSource::Keep(_) => {}
            }
        }
        Ok(chosen)
    }

    /// Obtains an address for a gateway or a service, which the reply carries.
    pub fn reserve(&mut self, address: ChosenAddress, now: Now) -> Outcome<()> {
        // Applying an object again while its containers are down does not set its address loose.
        if !address.is_provisional || matches!(address.source, AddressSource::Allocate(_)) {
            self.objects.set_awaits_containers(&address.holder, address.is_provisional);
        }
        match address.source {
            AddressSource::Allocate(subnet) => self.endpoints(now).allocate(&address.holder, Some(subnet)),
            AddressSource::Claim(cidr) => self.endpoints(now).claim(&address.holder, cidr),
            AddressSource::Keep(cidr) => {
                let ticket = self.outbox.ticket();
                self.outbox.hold(ticket, ReplyData::Address(cidr), Save::No, Enforce::No);
                Ok(ticket.with(()))
            }
        }
    }

    /// Moves the objects with provisional addresses to their first containers.
    pub(crate) fn follow_containers(&mut self, now: Now) {
        if self.objects.has_staged() || self.outbox.disk.failure().is_some() {
            return;
        }
        let mut awaiting = self.objects.awaiting_containers();
        if awaiting.is_empty() {
            return;
        }
        // One pass over the containers rules out the services that still have none.
        let containers = self.containers.all();
        let present: HashSet<_> = containers.iter().flat_map(|container| container.labels.iter().flatten()).collect();
        awaiting.retain(|(kind, id)| {
            let service = if *kind == Kind::Service { self.objects.get::<Service>(id) } else { None };
            service.is_none_or(|service| service.spec().labels.iter().all(|label| present.contains(&label)))
        });
        let edits = awaiting.into_iter().filter_map(|(kind, id)| self.follow(kind, &id, now)).collect();
        self.objects.stage(None, edits, now);
    }

    /// Returns the edit that gives an object its new addresses, if it needs some and they have been allocated.
    fn follow(&mut self, kind: Kind, id: &str, now: Now) -> Option<Edit> {
        if kind == Kind::Gateway {
            let mut spec = self.objects.get::<Gateway>(id)?.spec().clone();
            spec.inner = None;
            spec.inner = self.new_addresses(&Manifest::Gateway(spec.clone()), now)?.pop();
            return self.objects.amend(&[Gateway::new(spec).ok()?]).ok();
        }
        let mut spec = self.objects.get::<Service>(id)?.spec().clone();
        spec.addresses.clear();
        spec.addresses = self.new_addresses(&Manifest::Service(spec.clone()), now)?;
        self.objects.amend(&[Service::new(spec).ok()?]).ok()
    }

    fn new_addresses(&mut self, manifest: &Manifest, now: Now) -> Option<Vec<Cidr>> {
        let mut addresses = Vec::new();
        for ChosenAddress { holder, source, is_provisional } in self.choose_addresses(manifest).ok()? {
            let AddressSource::Allocate(subnet) = source else {
                self.objects.set_awaits_containers(&holder, is_provisional);
                return None;
            };
            addresses.push(self.upkeep.reservations.obtain(
                holder,
                subnet,
                &mut self.mesh.ipam,
                &mut self.outbox,
                now.instant,
            ));
        }
        addresses.into_iter().collect()
    }

    fn selected(&self, labels: &Labels) -> Selected {
        let network = self.status().network();
        let defaults = network.default_subnet.into_iter().chain(network.default_subnet6).collect();
        Selected::new(labels, defaults, &self.kernel.desired.ranges, &self.containers.all())
    }

    /// Refuses an address that the allocator is known to refuse.
    fn ensure_free(&self, cidr: Cidr) -> Result<(), Failure> {
        let addr = cidr.addr();
        ensure_assignable(addr, &self.config)?;
        let status = self.status();
        let holder = if let Some(place) = status.locate(addr).places.pop() {
            format!("{} on {}", status.name_at(addr).as_deref().unwrap_or("a container"), place.nickname)
        } else if let Some(bridge) = status.docker_bridges().iter().find(|bridge| bridge.gateways.contains(&cidr)) {
            format!("the gateway of Docker's network {}", bridge.network)
        } else {
            return Ok(());
        };
        let error = format!("address {addr} is already owned by {holder}");
        Err(Failure::taken(error).hint("leave the address out, and a free one is chosen"))
    }

    fn ensure_in_range(&self, subnet: Cidr) -> Result<(), Failure> {
        if self.mesh.ipam().iter().any(|pool| convert::api_cidr(&pool.pool()).overlaps(subnet)) {
            return Ok(());
        }
        Err(Failure::bad(format!("range {subnet} out of bounds: it is in none of `weft network ranges`"))
            .hint("leave the address out, and it follows the containers"))
    }
}
