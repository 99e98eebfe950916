//! The commands that change a record: `Detach`, and one for each of its parts.
//!
//! An attach is made of the commands for the parts. The API also offers them one by one.

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::time::Instant;

use tracing::warn;
use weft_api::cni::CniSettings;
use weft_api::endpoint::{Detach, Owner};
use weft_api::policy::{FormerLabels, SetLabels};
use weft_api::project::DockerBridge;
use weft_api::service::SetHealth;
use weft_api::{Cidr, ContainerId, restart, types as api};
use weft_dns::Filter;
use weft_ipam::RequestId;
use weft_rules::gateway::Gateway;
use weft_rules::policy::Policy;
use weft_wire::NetworkKey;

use super::interface::{self, Interface};
use super::record::{Endpoint, filter_selects};
use super::{Attaches, Endpoints, key};
use crate::io::Outcome;
use crate::kernel::Kernel;
use crate::kubernetes::Cluster;
use crate::mesh::Mesh;
use crate::networks::Networks;
use crate::objects::Objects;
use crate::outbox::{Enforce, Outbox, Save};
use crate::remembered_warnings::RememberedWarnings;
use crate::state::{NameState, UserState};
use crate::{Config, Effect, Failure, ReplyData, Ticket, convert};

/// The commands about the containers of this host. Each either fails and has changed nothing, or returns a pending result.
pub struct EndpointCommands<'a> {
    pub(crate) endpoints: &'a mut Endpoints,
    pub(crate) attaches: &'a mut Attaches,
    pub(crate) allocations: &'a mut BTreeMap<Ticket, Option<AddressRequest>>,
    pub(crate) mesh: &'a mut Mesh,
    pub(crate) networks: &'a mut Networks,
    pub(crate) kernel: &'a mut Kernel,
    pub(crate) outbox: &'a mut Outbox,
    pub(crate) warnings: &'a mut RememberedWarnings,
    pub(crate) effects: &'a mut VecDeque<Effect>,
    pub(crate) config: &'a Config,
    pub(crate) cluster: &'a Cluster,
    pub(crate) objects: &'a Objects,
    pub(crate) now: Instant,
}

/// A request for an address that the allocator has not answered yet.
#[derive(Debug)]
pub(crate) struct AddressRequest {
    pub(crate) container: ContainerId,
    /// The requested address, if the caller has chosen one.
    pub(crate) claimed: Option<Cidr>,
    /// The addresses that the container had been given before.
    pub(crate) held: Vec<IpAddr>,
}

/// Commands on a whole record.
impl EndpointCommands<'_> {
    /// Removes a container's record, or the part of it that the request names.
    pub fn detach(&mut self, container: &ContainerId, request: &Detach) -> Outcome<()> {
        match request {
            Detach::All => self.remove_record(container),
            Detach::Addresses(addresses) => self.drop_addresses(container, addresses),
            Detach::Stop { of_engine } => {
                self.suspend(container, of_engine);
                self.unplug(container);
            }
            Detach::Undo { keep } => {
                self.abort_attaches(container);
                self.undo(container);
                self.drop_addresses_but(container, keep);
            }
        }
        Ok(self.reply_after_release().with(()))
    }

    /// Removes a record, with its names, addresses and interfaces.
    pub(super) fn remove_record(&mut self, container: &ContainerId) {
        let Some(record) = self.endpoints.get(container.as_str()) else {
            return;
        };
        let id = record.id.clone();
        let names = record.names.clone();
        for name in &names {
            self.withdraw_name(name);
        }
        self.release(&id);
        self.endpoints.remove(&id);
    }

    pub(super) fn edit(&mut self, container: &ContainerId) -> &mut Endpoint {
        self.endpoints.edit(container, self.now)
    }

    /// Returns a container's record for a change; `None` if there is no record.
    fn edit_existing(&mut self, container: &ContainerId) -> Option<&mut Endpoint> {
        self.endpoints.get(container.as_str())?;
        Some(self.edit(container))
    }

    /// Replies once what was freed is on the disk or the write has failed, and the links of a network that was left are gone.
    fn reply_after_release(&mut self) -> Ticket {
        self.outbox.reply(self.kernel, Save::Attempted, Enforce::Removal)
    }
}

/// Commands on addresses. A request for one may wait indefinitely; its caller can cancel it.
impl EndpointCommands<'_> {
    /// Gives a container an address, which the reply carries.
    pub fn allocate(&mut self, container: &ContainerId, subnet: Option<Cidr>) -> Outcome<()> {
        self.cluster.ensure_nodes_known(self.mesh)?;
        let subnet = subnet.map(convert::subnet).transpose()?;
        let ticket = self.await_allocator(container, None);
        self.mesh.ipam.allocate(RequestId(ticket.0), container.clone(), subnet, self.now);
        Ok(ticket.with(()))
    }

    /// Gives a container this address.
    pub fn claim(&mut self, container: &ContainerId, cidr: Cidr) -> Outcome<()> {
        self.cluster.ensure_nodes_known(self.mesh)?;
        ensure_assignable(cidr.addr(), self.config)?;
        let ticket = self.await_allocator(container, Some(cidr));
        self.mesh.ipam.claim(RequestId(ticket.0), container.clone(), cidr.addr().into(), cidr.prefix(), self.now);
        Ok(ticket.with(()))
    }

    fn await_allocator(&mut self, container: &ContainerId, claimed: Option<Cidr>) -> Ticket {
        self.edit(container).awaits_interface = true;
        // An address that still waits for the disk has not been given yet.
        let is_waiting = self.outbox.waiting_containers().any(|other| other == container);
        let held = if is_waiting { Vec::new() } else { self.held_addresses(container) };
        let ticket = self.outbox.ticket();
        self.allocations.insert(ticket, Some(AddressRequest { container: container.clone(), claimed, held }));
        ticket
    }

    /// Returns the addresses that a container holds.
    pub(super) fn held_addresses(&self, container: &ContainerId) -> Vec<IpAddr> {
        self.mesh.ipam.lookup(container).into_iter().map(|(addr, _)| addr.into()).collect()
    }

    /// Frees one address of a container, and leaves its names.
    pub fn free(&mut self, container: &ContainerId, addr: IpAddr) -> Outcome<()> {
        self.free_address(container, addr)?;
        Ok(self.reply_after_release().with(()))
    }

    /// Frees all addresses of a container and removes its interfaces, and leaves its names.
    pub fn free_all(&mut self, container: &ContainerId) -> Outcome<api::Addresses> {
        let freed = self.release(container);
        Ok(self.reply_after_release().with(freed))
    }

    /// Frees addresses with their names. The container leaves a network with its last interface there.
    fn drop_addresses(&mut self, container: &ContainerId, addresses: &[IpAddr]) {
        let mut left: Vec<_> =
            self.endpoints.interfaces_of(container.as_str()).map(|interface| interface.network.clone()).collect();
        for addr in addresses {
            self.remove_matching(&Filter { container: Some(container.to_string()), name: None, addr: Some(*addr) });
            // An address that is not held is gone already, or lies outside all pools.
            let _ = self.free_address(container, *addr);
        }
        left.retain(|network| {
            self.endpoints.interfaces_of(container.as_str()).all(|interface| interface.network != *network)
        });
        for network in left {
            self.leave(&network, container);
        }
    }

    pub(super) fn drop_addresses_but(&mut self, container: &ContainerId, keep: &[IpAddr]) {
        let mut addresses = self.held_addresses(container);
        addresses.retain(|addr| !keep.contains(addr));
        self.drop_addresses(container, &addresses);
    }

    fn free_address(&mut self, container: &ContainerId, addr: IpAddr) -> Result<(), Failure> {
        self.abort_attaches(container);
        self.endpoints.remove_interfaces(self.mesh, self.now, |interface| {
            interface.container == *container && interface.addresses == [addr]
        });
        self.endpoints.edit_interfaces(
            self.now,
            |interface| interface.container == *container && interface.addresses.contains(&addr),
            |interface| {
                interface.addresses.retain(|other| *other != addr);
                // Registering fails only if the MAC did not fit into the table before either.
                let _ = interface.register(self.networks.numbers(), self.mesh, self.now);
            },
        );
        let freed = self.mesh.ipam.free(container, addr.into(), self.now);
        if let Some(record) = self.edit_existing(container) {
            record.forget_address(addr);
        }
        self.forget_if_bare(container);
        freed.map_err(Failure::missing)
    }

    fn release(&mut self, container: &ContainerId) -> api::Addresses {
        self.abort_attaches(container);
        self.unplug(container);
        let freed = self.mesh.ipam.free_all(container, self.now);
        self.forget_if_bare(container);
        convert::addresses(freed)
    }

    /// Cleans up after a container that holds no address: it leaves its networks, and without an interface it loses its
    /// settings, or its whole record if it has no names.
    pub(super) fn forget_if_bare(&mut self, container: &ContainerId) {
        if !self.held_addresses(container).is_empty() {
            return;
        }
        for network in self.networks_of(container) {
            self.leave(&network, container);
        }
        match self.endpoints.get(container.as_str()) {
            Some(record) if !record.interfaces.is_empty() || self.is_waiting(record) => {}
            Some(record) if record.names.is_empty() => self.endpoints.remove(container),
            Some(_) => self.edit(container).forget_settings(),
            None => {}
        }
    }
}

/// Commands on interfaces and labels.
impl EndpointCommands<'_> {
    /// Registers an interface that a container has or is about to get. The caller sends labels next, and that reply
    /// confirms that the interface is on the disk.
    pub fn bind(&mut self, binding: api::Bind) -> Result<(), Failure> {
        interface::check(&binding, self.networks.numbers())?;
        self.plug(binding)
    }

    /// Registers a valid interface in place of those with its MAC or port, and restores the container's names. It fails
    /// only if the MAC cannot be announced to other peers.
    pub(super) fn plug(&mut self, mut binding: api::Bind) -> Result<(), Failure> {
        let container = binding.container.clone();
        self.remove_former_endpoints(&binding);
        // Attached again under another id, a container keeps its port and its labels, and so its policies.
        if let Some(former) = self.endpoints.same_interface_under_other_id(&binding) {
            binding.port.clone_from(&former.port);
            if let Some(labels) = self.endpoints.get(former.container.as_str()).map(|record| record.labels.clone()) {
                self.edit(&container).labels.inherit(labels);
            }
        }

        let mut new = Interface::new(binding);
        // The MAC stays registered meanwhile.
        let mac = new.mac;
        self.endpoints.edit_interfaces(self.now, |old| old.mac == mac, |old| new.key = old.key.take());
        self.endpoints.remove_interfaces(self.mesh, self.now, |old| old.mac == mac || old.port == new.port);
        // Even an interface that is known already needs a list of ports that is newer than this.
        self.kernel.desired.containers.touch();
        new.expect(self.kernel.desired.containers.version(), self.now);
        let registered = new.register(self.networks.numbers(), self.mesh, self.now);

        let record = self.edit(&container);
        record.interfaces.push(new);
        record.awaits_interface = false;
        for name in std::mem::take(&mut record.suspended_names) {
            if let Err(failure) = self.register_name(&container, &name.name, name.addr) {
                warn!(container = container.short(), why = failure.error, "cannot restore a container's name");
            }
        }
        registered
    }

    /// Removes the endpoints of Docker networks that had the addresses of a new interface, and whose end the router has
    /// missed. Their names and labels must not pass to the new container.
    fn remove_former_endpoints(&mut self, new: &api::Bind) {
        if Owner::of(new.container.as_str()) != Owner::DockerEndpoint {
            return;
        }
        let former = self.endpoints.ids(|record| {
            let bound = record.interfaces.iter().flat_map(|interface| &interface.addresses);
            let mut addresses = bound.chain(record.names.iter().map(|name| &name.addr));
            record.owner == Owner::DockerEndpoint
                && key(record.id.as_str()) != key(new.container.as_str())
                && record.interfaces.iter().all(|interface| interface.network == new.network)
                && addresses.any(|addr| new.addresses.contains(addr))
        });
        for id in former {
            self.remove_record(&id);
        }
    }

    /// Removes a container's interfaces.
    pub fn unbind(&mut self, container: &ContainerId) -> Outcome<()> {
        self.unplug(container);
        Ok(self.reply_after_release().with(()))
    }

    /// Removes a container's interfaces and its reservation. The interface has existed, so the attach must not be
    /// undone later.
    fn unplug(&mut self, container: &ContainerId) {
        self.endpoints.remove_interfaces(self.mesh, self.now, |interface| interface.container == *container);
        if let Some(record) = self.edit_existing(container) {
            record.reservation = None;
        }
    }

    /// Sets a container's labels. The reply waits until the policies that may select the container are in force.
    pub fn set_labels(&mut self, container: &ContainerId, labels: SetLabels) -> Outcome<FormerLabels> {
        let former = self.relabel(container, labels, None);
        let enforce = self.enforcement(container);
        let is_changed = self.edit(container).labels.operator != former.operator;
        Ok(self.outbox.reply(self.kernel, Save::Required, enforce).with(former).changed_if(is_changed))
    }

    /// Sets a container's labels without waiting for the disk or the kernel. Returns the operator's former labels.
    pub fn relabel(&mut self, container: &ContainerId, labels: SetLabels, cni: Option<CniSettings>) -> FormerLabels {
        let record = self.edit(container);
        let operator = record.labels.operator.clone();
        record.labels.set(labels);
        if record.owner == Owner::Cni {
            // The settings are saved among these labels, so neither an image nor a pod may set them.
            if let Some(engine_labels) = &mut record.labels.engine {
                CniSettings::take(engine_labels);
            }
            if let Some(cni) = cni {
                record.cni = cni;
            }
        }
        FormerLabels { operator }
    }

    /// Returns what the kernel must enforce before a container with its current labels may send.
    pub(super) fn enforcement(&self, container: &ContainerId) -> Enforce {
        let labels = self.endpoints.labels(container.as_str());
        let namespaces = self.cluster.namespaces();
        let of_cluster = self.cluster.policies().iter().map(|cluster_policy| cluster_policy.policy.clone());
        let is_selected = self.objects.all::<Policy>().chain(of_cluster).any(|policy| {
            policy.isolates() && labels.as_ref().is_none_or(|labels| policy.selects(labels, &namespaces))
        });
        let is_of_docker = Owner::of(container.as_str()) == Owner::DockerEndpoint;
        if is_selected {
            Enforce::Policies
        } else if is_of_docker && self.objects.all::<Gateway>().next().is_some() {
            Enforce::Gateways
        } else {
            Enforce::No
        }
    }

    /// Overrides the health that a local container's engine reports. The reply carries the container's addresses.
    pub fn set_health(&mut self, request: &SetHealth) -> Outcome<Vec<IpAddr>> {
        let mut named = Vec::new();
        for text in &request.container {
            match text.parse() {
                Ok(addr) => named.push(addr),
                Err(_) => {
                    named.extend(self.config.parse_name(text).iter().flat_map(|name| self.mesh.names().lookup(name)))
                }
            }
        }
        let found: Vec<_> = self
            .endpoints
            .interfaces()
            .filter(|interface| interface.addresses.iter().any(|addr| named.contains(addr)))
            .map(|interface| (interface.container.clone(), interface.addresses.clone()))
            .collect();
        if found.is_empty() {
            let error = format!("{} is not attached on this host", request.container.join(" "));
            return Err(
                Failure::missing(error).hint("run this on the container's host; `weft ps` lists those of this one")
            );
        }

        let mut is_changed = false;
        for (container, _) in &found {
            is_changed |= self.edit(container).labels.set_health(request.health.as_ref());
        }
        let addresses = found.into_iter().flat_map(|(_, addresses)| addresses).collect();
        Ok(self.outbox.reply(self.kernel, Save::Attempted, Enforce::No).with(addresses).changed_if(is_changed))
    }

    /// Remembers how a container was attached, for its next start. The container runs already, so nobody waits for the
    /// disk.
    pub fn record_attachment(&mut self, container: &ContainerId, attachment: restart::Attachment) {
        self.edit(container).remember(attachment);
    }
}

/// Commands on DNS names.
impl EndpointCommands<'_> {
    /// Gives a container a name.
    pub fn add_name(&mut self, new: &api::AddName) -> Outcome<()> {
        let is_new = self.register_name(&new.container, &new.name, new.addr)?;
        Ok(self.outbox.reply(self.kernel, Save::Required, Enforce::No).with(()).changed_if(is_new))
    }

    /// Enters a name in a container's record, and publishes it. Returns whether it is new.
    pub(super) fn register_name(&mut self, container: &ContainerId, text: &str, addr: IpAddr) -> Result<bool, Failure> {
        // A refusal is logged, since the runtime's hook lets the container start anyway and nobody sees the hook's output.
        let name = self
            .config
            .parse_name(text)
            .inspect_err(|failure| self.warnings.log_refused_name(container, text, failure))?;
        let new = NameState { name: name.to_string(), container: container.to_string(), addr };
        if !self.endpoints.get(container.as_str()).is_some_and(|record| record.is_closed) {
            self.mesh.add_name(name, container.as_str(), addr, self.now).map_err(Failure::unavailable)?;
        }
        let record = self.edit(container);
        let is_new = !record.names.contains(&new);
        if is_new {
            record.names.push(new);
        }
        Ok(is_new)
    }

    /// Withholds the names of these containers, and gives all others theirs back.
    pub(crate) fn set_closed(&mut self, closed: &[ContainerId]) {
        for id in self.endpoints.ids(|record| record.is_closed != closed.contains(&record.id)) {
            let record = self.edit(&id);
            record.is_closed = !record.is_closed;
            let is_closed = record.is_closed;
            for name in record.names.clone() {
                if is_closed {
                    self.mesh.remove_names(&Filter { container: Some(name.container), ..Filter::default() }, self.now);
                } else if let Ok(holder) = name.container.parse()
                    && let Err(failure) = self.register_name(&holder, &name.name, name.addr)
                {
                    warn!(container = id.short(), why = failure.error, "cannot restore a container's name");
                }
            }
        }
    }

    /// Removes the matching names of local containers.
    pub fn remove_names(&mut self, which: api::RemoveNames) -> Outcome<api::RemovedNames> {
        self.config.domain()?;
        let filter = Filter {
            name: which.name.map(|name| self.config.parse_name(&name)).transpose()?,
            container: which.container.map(|container| container.to_string()),
            addr: which.addr,
        };
        let mut removed = 0;
        for id in self.endpoints.ids(|record| record.suspended_names.iter().any(|name| filter_selects(&filter, name))) {
            let suspended = &mut self.edit(&id).suspended_names;
            removed += suspended.iter().filter(|name| filter_selects(&filter, name)).count();
            suspended.retain(|name| !filter_selects(&filter, name));
        }
        if !which.suspended {
            removed += self.remove_matching(&filter);
        }
        Ok(self.reply_after_release().with(api::RemovedNames { removed: removed as u64 }).changed_if(removed > 0))
    }

    /// Removes all names of a container, as when it has lost an address to another host.
    pub(crate) fn remove_names_of(&mut self, container: &str) {
        self.remove_matching(&Filter { container: Some(container.to_owned()), ..Filter::default() });
    }

    pub(super) fn withdraw_name(&mut self, name: &NameState) {
        if let Ok(parsed) = self.config.parse_name(&name.name) {
            let container = Some(name.container.clone());
            self.remove_matching(&Filter { container, name: Some(parsed), addr: Some(name.addr) });
        }
    }

    /// Removes the matching names, except suspended ones. Returns how many it removed.
    fn remove_matching(&mut self, filter: &Filter) -> usize {
        for id in self.endpoints.ids(|record| record.names.iter().any(|name| filter_selects(filter, name))) {
            self.edit(&id).names.retain(|name| !filter_selects(filter, name));
        }
        self.mesh.remove_names(filter, self.now)
    }

    /// Suspends a container's names until it has an interface again, except those `of_engine`, which it gets anyway.
    pub fn suspend_names(&mut self, container: &ContainerId, of_engine: &[String]) -> Outcome<()> {
        self.suspend(container, of_engine);
        Ok(self.reply_after_release().with(()))
    }

    pub(super) fn suspend(&mut self, container: &ContainerId, of_engine: &[String]) {
        let own = self.mesh.names().own_primary_first().filter(|record| record.container == container.as_str());
        let mut kept: Vec<_> = own.map(NameState::from).collect();
        kept.retain(|name| !of_engine.iter().any(|other| other == name.name.trim_end_matches('.')));
        self.remove_names_of(container.as_str());
        if let Some(record) = self.edit_existing(container) {
            record.suspended_names.extend(kept);
        }
    }
}

/// Commands on networks.
impl EndpointCommands<'_> {
    /// Adds a local user to a network. The reply waits until the network's links are up.
    pub fn join_network(&mut self, key: &NetworkKey, user: &ContainerId, how: &api::JoinNetwork) -> Outcome<()> {
        self.outbox.disk.ensure_writable()?;
        let ticket = self.outbox.ticket();
        if self.networks.join(key, user.to_string(), UserState { multicast: how.multicast }, Some(ticket))? {
            self.outbox.hold(ticket, ReplyData::Done, Save::Required, Enforce::No);
        }
        self.edit(user);
        Ok(ticket.with(()))
    }

    /// Replaces the bridges of Docker that carry networks on this host. The reply does not wait for their links.
    pub fn set_docker_bridges(&mut self, bridges: Vec<DockerBridge>) -> Outcome<()> {
        for DockerBridge { key, name, .. } in &bridges {
            if *key == NetworkKey::Default || name.is_empty() || name.len() > interface::MAX_IFNAME {
                return Err(Failure::bad(format!("a bridge {name:?} of Docker's cannot carry the network {key}")));
            }
        }
        let before: Vec<_> = self.networks.docker_bridges().map(|bridge| bridge.docker.key).collect();
        for key in before.iter().filter(|key| bridges.iter().all(|bridge| bridge.key != **key)) {
            if self.networks.remove_docker_bridge(key, self.mesh, self.now) {
                self.endpoints.remove_interfaces(self.mesh, self.now, |interface| interface.network == *key);
            }
        }
        bridges.into_iter().try_for_each(|bridge| self.networks.add_docker_bridge(bridge))?;
        Ok(self.outbox.reply(self.kernel, Save::No, Enforce::No).with(()))
    }

    /// Removes a local user from a network. The last one to leave takes it down.
    pub fn leave_network(&mut self, key: &NetworkKey, user: &ContainerId) -> Outcome<()> {
        self.leave(key, user);
        Ok(self.reply_after_release().with(()))
    }

    pub(super) fn leave(&mut self, key: &NetworkKey, user: &ContainerId) {
        if self.networks.leave(key, user.as_str(), self.mesh, self.now) {
            self.endpoints.remove_interfaces(self.mesh, self.now, |interface| interface.network == *key);
        }
    }

    pub(super) fn networks_of(&self, user: &ContainerId) -> Vec<NetworkKey> {
        let used = self.networks.users().filter(|(_, other, _)| *other == user.as_str());
        used.map(|(key, ..)| key.clone()).collect()
    }
}

/// Refuses an address that identifies no single host, or is the resolver's on every host.
pub(crate) fn ensure_assignable(addr: IpAddr, config: &Config) -> Result<(), Failure> {
    let is_broadcast = matches!(addr, IpAddr::V4(addr) if addr.is_broadcast());
    let what = if config.dns.as_ref().is_some_and(|dns| *dns.listen.ip() == addr) {
        "the address of the resolver"
    } else if addr.is_loopback() {
        "a loopback address"
    } else if addr.is_multicast() || addr.is_unspecified() || is_broadcast {
        "not the address of one host"
    } else {
        return Ok(());
    };
    Err(Failure::taken(format!("{addr} is {what}: leave it out, and the container gets a free one")))
}
