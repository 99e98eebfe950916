//! The commands that change a peer. Each either fails and has changed nothing, or returns a [`Pending`] result.

use std::collections::BTreeSet;
use std::net::IpAddr;

use tracing::{info, warn};
use weft_api::inspection::Inspect;
use weft_api::policy::{FormerLabels, SetLabels};
use weft_api::restart::Attachment;
use weft_api::service::SetHealth;
use weft_api::{Cidr, ContainerId, types as api};
use weft_desired::Part;
use weft_desired::gateway::Gateway;
use weft_desired::policy::{Policy, label_keys};
use weft_desired::service::Service;
use weft_dns::Filter;
use weft_gossip::Kind;
use weft_ipam::RequestId;
use weft_router::{Psk, Target};
use weft_wire::{NetworkKey, PeerName};

use crate::objects::password::PasswordEdit;
use crate::objects::{Edit, service};
use crate::outbox::{Enforce, Save};
use crate::state::UserState;
use crate::survey::{Topic, announce_removal};
use crate::{Answer, Failure, Now, Object, Origin, Peer, Pending, Ticket, convert, gateways, services};

pub(crate) type Outcome<T> = Result<Pending<T>, Failure>;

/// A request for an address that the allocator has not answered yet.
#[derive(Debug)]
pub(crate) struct AddressRequest {
    pub(crate) container: ContainerId,
    /// The address, if the caller has chosen it.
    pub(crate) claimed: Option<Cidr>,
    /// The addresses that the container had been given before.
    pub(crate) held: Vec<IpAddr>,
}

/// Objects and passwords, which change on all hosts once they are on this one's disk.
impl Peer {
    /// Applies policies, all or none. The reply waits until they are in force here.
    pub fn apply_policies(&mut self, policies: &[Policy], now: Now) -> Outcome<()> {
        self.apply(policies, now)
    }

    /// Refuses policies as [`Self::apply_policies`] would, and asks all hosts for the labels that they select by.
    pub fn try_policies(&mut self, policies: &[Policy], now: Now) -> Result<(), Failure> {
        self.objects.apply(policies, now)?;
        self.ask_for_labels(label_keys(policies.iter()), now);
        Ok(())
    }

    /// Has all hosts publish these labels of their containers, for a few seconds.
    pub fn ask_for_labels(&mut self, keys: BTreeSet<&str>, now: Now) {
        self.containers.wanted.ask(keys, &mut self.mesh, now.instant);
    }

    /// Applies a gateway, whose address in the network has been allocated.
    pub fn apply_gateway(&mut self, gateway: Gateway, now: Now) -> Outcome<()> {
        gateways::ensure_free_address(&gateway, &self.objects, &self.mesh)?;
        self.apply(&[gateway], now)
    }

    /// Applies a service, whose addresses have been allocated.
    pub fn apply_service(&mut self, service: Service, now: Now) -> Outcome<()> {
        service::ensure_own_address(&service, &self.derived.selectors.services)?;
        service::ensure_own_ports(&service, &self.objects, self.config.mesh.port)?;
        if let Some(floating) = services::floating(&service) {
            gateways::ensure_free_address(&floating, &self.objects, &self.mesh)?;
        }
        self.apply(&[service], now)
    }

    fn apply<T: Object>(&mut self, objects: &[T], now: Now) -> Outcome<()> {
        let edit = self.objects.apply(objects, now)?;
        for object in objects {
            self.objects.acknowledge(T::KIND, object.id());
        }
        if !edit.is_empty() {
            return Ok(self.stage(edit, now).with(()));
        }
        let enforce = if T::KIND == Kind::Policy { Enforce::SharedPolicies } else { Enforce::No };
        Ok(self.reply(Save::No, enforce).with(()))
    }

    /// Removes an object.
    pub fn remove(&mut self, kind: Kind, id: &str, now: Now) -> Outcome<()> {
        let edit = self.objects.remove(kind, id, now).map_err(|missing| {
            if kind == Kind::Service && self.status().service(id).is_some() {
                return Failure::bad(format!("the service {id} is declared by the labels of its containers"))
                    .hint("it goes with the last of them");
            }
            let canonical = Policy::canonical_id(id).filter(|_| kind == Kind::Policy);
            let mut of_cluster = self.cluster.policies().iter().map(|one| &one.policy.id);
            of_cluster.find(|id| Some(id.to_string()) == canonical).map_or(missing, |id| {
                let kind = if id.is_of_cluster() {
                    "clusternetworkpolicy".to_owned()
                } else {
                    format!("networkpolicy -n {}", id.namespace())
                };
                Failure::bad(format!("{id} is a policy of the Kubernetes API server"))
                    .hint(format!("remove it there: `kubectl delete {kind} {}`", id.name()))
            })
        })?;
        Ok(self.stage(edit, now).with(()))
    }

    /// Adds another password that peers may connect with.
    pub fn add_password(&mut self, psk: Psk, origin: Origin, now: Now) -> Outcome<api::AddedPassword> {
        self.ensure_no_certificates()?;
        if !self.config.mesh.password {
            return Err(
                Failure::bad("this network has no password").hint("stop weft on all hosts, and launch them with one")
            );
        }
        let id = psk.id().to_string();
        let ticket = match PasswordEdit::add(&self.objects.passwords, psk, origin, &self.mesh, now)? {
            Some(edit) => self.stage(Edit::Password(edit), now),
            None => self.reply(Save::No, Enforce::No),
        };
        Ok(ticket.with(api::AddedPassword { id }))
    }

    /// Removes a password. Unless forced, fails and lists the peers that know no other one.
    pub fn remove_password(&mut self, id: &str, force: bool, now: Now) -> Outcome<()> {
        self.ensure_no_certificates()?;
        let edit = PasswordEdit::remove(&self.objects.passwords, id, force, &self.mesh, now)?;
        Ok(self.stage(Edit::Password(edit), now).with(()))
    }

    /// Revokes hosts by name or nickname, and switches all others to this password. That does not wait for the disk.
    pub fn revoke(&mut self, hosts: &[String], psk: &Psk, force: bool, now: Now) -> Outcome<api::Revoked> {
        self.ensure_no_certificates()?;
        if !self.config.mesh.password {
            return Err(Failure::bad("this network has no password: whoever reaches a host can join it")
                .hint("stop weft on all hosts, and launch those that are to stay with one"));
        }
        // A password that the revoked host has added must be known, or it would stay valid.
        self.mesh.flush_gossip(now.instant);
        while let Some(event) = self.mesh.poll_event(now.instant) {
            self.on_mesh(event, now);
        }
        let revoked = self.membership(now).revoke(hosts, psk, force)?;
        Ok(self.reply_when_saved(revoked))
    }

    fn ensure_no_certificates(&self) -> Result<(), Failure> {
        if self.objects.staged_trust().is_none() {
            return Ok(());
        }
        Err(Failure::bad("this network has certificates, and no password admits a host")
            .hint("`weft invite` adds a host, and `weft host revoke HOST` shuts one out"))
    }

    pub(crate) fn stage(&mut self, edit: Edit, now: Now) -> Ticket {
        let ticket = self.outbox.ticket();
        self.objects.stage(ticket, edit, now);
        ticket
    }
}

/// Addresses. A request for one may wait without end; its caller can cancel it.
impl Peer {
    /// Gives a container an address, which the reply carries.
    pub fn allocate(&mut self, container: ContainerId, subnet: Option<Cidr>, now: Now) -> Outcome<()> {
        self.cluster.ensure_nodes_known(&self.mesh)?;
        let (subnet, holder) = (subnet.map(convert::subnet).transpose()?, convert::container(&container));
        let ticket = self.await_allocator(Some((container, None)), now);
        self.mesh.ipam.allocate(RequestId(ticket.0), holder, subnet, now.instant);
        Ok(ticket.with(()))
    }

    /// Gives a container this address.
    pub fn claim(&mut self, container: ContainerId, cidr: Cidr, now: Now) -> Outcome<()> {
        self.cluster.ensure_nodes_known(&self.mesh)?;
        self.ensure_assignable(cidr.addr())?;
        let holder = convert::container(&container);
        let ticket = self.await_allocator(Some((container, Some(cidr))), now);
        self.mesh.ipam.claim(RequestId(ticket.0), holder, cidr.addr().into(), cidr.prefix(), now.instant);
        Ok(ticket.with(()))
    }

    /// Refuses an address that identifies no single host, or is the resolver's on every host.
    fn ensure_assignable(&self, addr: IpAddr) -> Result<(), Failure> {
        let is_broadcast = matches!(addr, IpAddr::V4(addr) if addr.is_broadcast());
        let what = if self.config.dns.as_ref().is_some_and(|dns| *dns.listen.ip() == addr) {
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

    /// Has the first ring made.
    pub fn prime(&mut self, now: Now) -> Outcome<()> {
        self.cluster.ensure_nodes_known(&self.mesh)?;
        let ticket = self.await_allocator(None, now);
        self.mesh.ipam.prime(RequestId(ticket.0), now.instant);
        Ok(ticket.with(()))
    }

    /// Adds the pool that a subnet needs.
    pub fn add_pool(&mut self, subnet: Cidr, now: Now) -> Outcome<api::Pool> {
        self.set_uptime(now);
        let pool = self.mesh.ipam.add(convert::subnet(subnet)?, now.instant).map_err(convert::pool_error)?;
        Ok(self.reply_when_saved(api::Pool { pool: convert::api_cidr(&pool) }))
    }

    /// Removes a pool on all hosts.
    pub fn remove_pool(&mut self, pool: Cidr, now: Now) -> Outcome<()> {
        let pool = convert::subnet(pool)?;
        let ticket = self.await_allocator(None, now);
        self.mesh.ipam.remove(RequestId(ticket.0), pool, now.instant);
        Ok(ticket.with(()))
    }

    fn await_allocator(&mut self, request: Option<(ContainerId, Option<Cidr>)>, now: Now) -> Ticket {
        self.set_uptime(now);
        let request = request.map(|(container, claimed)| {
            self.containers.begin_attaching(container.as_str(), now.instant);
            AddressRequest { held: self.given_addresses(&container), container, claimed }
        });
        let ticket = self.outbox.ticket();
        self.allocations.insert(ticket, request);
        ticket
    }

    /// The addresses that a container holds, unless it is still waiting to hear of one.
    fn given_addresses(&self, container: &ContainerId) -> Vec<IpAddr> {
        if self.outbox.waiting_containers().any(|other| other == container) {
            return Vec::new();
        }
        let held = self.mesh.ipam.lookup(&convert::container(container));
        held.into_iter().map(|(addr, prefix)| convert::cidr(addr, prefix).addr()).collect()
    }

    /// Frees one address of a container.
    pub fn free(&mut self, container: &ContainerId, addr: IpAddr, now: Now) -> Outcome<()> {
        self.set_uptime(now);
        let id = container.as_str();
        // An address outside all pools is registered, but not held.
        self.containers.interfaces.remove_address(id, addr, &mut self.mesh, now.instant);
        let freed = self.mesh.ipam.free(&convert::container(container), addr.into(), now.instant);
        self.containers.restarts.retain(|other, held| other != id || held != addr);
        self.forget_if_bare(id, now);
        freed.map_err(Failure::missing)?;
        Ok(self.reply_after_release(()))
    }

    /// Frees all addresses of a container, and removes its interfaces.
    pub fn free_all(&mut self, container: &ContainerId, now: Now) -> Outcome<api::Addresses> {
        self.set_uptime(now);
        let freed = self.release(container, now);
        Ok(self.reply_after_release(freed))
    }

    pub(crate) fn release(&mut self, container: &ContainerId, now: Now) -> api::Addresses {
        let id = container.as_str();
        self.containers.interfaces.retain(&mut self.mesh, now.instant, |interface| interface.container != id);
        let freed = self.mesh.ipam.free_all(&convert::container(container), now.instant);
        self.containers.restarts.retain(|other, _| other != id);
        self.forget_if_bare(id, now);
        convert::addresses(freed)
    }

    /// A container that holds no address has no labels, and uses no network.
    fn forget_if_bare(&mut self, container: &str, now: Now) {
        if self.mesh.holds_address(container) {
            return;
        }
        self.containers.forget_labels(container);
        let used: Vec<NetworkKey> =
            self.networks.users().filter(|(_, user, _)| *user == container).map(|(key, ..)| key.clone()).collect();
        for key in used {
            self.leave(&key, container, now);
        }
    }

    /// Before a reset: gives this peer's addresses to another one, and makes its stop a farewell.
    pub fn prepare_reset(&mut self, now: Now) -> Outcome<api::HandedOver> {
        self.upkeep.is_leaving = true;
        self.set_uptime(now);
        let heir = self.mesh.ipam.hand_over(now.instant);
        Ok(self.reply_when_saved(api::HandedOver { heir }))
    }

    /// Takes over the addresses of a peer that is gone for good.
    pub fn remove_peer(&mut self, peer: &str, now: Now) -> Outcome<api::TakenOver> {
        let name = self.mesh.find_dead_peer(peer)?;
        if name == self.mesh.name() {
            return Err(Failure::bad("this is the peer itself").hint("to give its own addresses up, use `weft reset`"));
        }
        if self.mesh.reachable().contains(&name) {
            let error = format!("{peer} is alive: taking its addresses over would give them to two containers");
            return Err(
                Failure::taken(error).hint("stop it first, and run this only if it never comes back with its data")
            );
        }
        self.set_uptime(now);
        let addresses = convert::countable(self.mesh.ipam.take_over(name, now.instant));
        info!(peer = %name, addresses, "took over the addresses of a peer");
        self.mesh.dismiss(name);
        if addresses == 0 {
            announce_removal(&mut self.mesh, name, now);
        }
        Ok(self.reply_when_saved(api::TakenOver { addresses }))
    }
}

/// Containers, their networks and their names.
impl Peer {
    /// Registers an interface that a container has or is about to get. The caller sends labels next, and that reply
    /// confirms that the interface is on the disk.
    pub fn bind(&mut self, interface: api::Bind, now: Now) -> Result<(), Failure> {
        let container = interface.container.clone();
        // Even an interface that is known already needs a list of ports that is newer than this.
        self.kernel.desired.containers.touch();
        let version = self.kernel.desired.containers.version();
        self.containers.bind(interface, version, self.networks.numbers(), &mut self.mesh, now.instant)?;
        let own = Filter { container: Some(container.to_string()), ..Filter::default() };
        for name in self.containers.restarts.take_names(&own) {
            if let Err(failure) = self.name(&container, &name.name, name.addr, now) {
                warn!(container = container.short(), why = failure.error, "cannot restore a container's name");
            }
        }
        Ok(())
    }

    /// Removes a container's interfaces.
    pub fn unbind(&mut self, container: &ContainerId, now: Now) -> Outcome<()> {
        self.containers
            .interfaces
            .retain(&mut self.mesh, now.instant, |interface| interface.container != container.as_str());
        Ok(self.reply_after_release(()))
    }

    /// Sets a container's labels. The reply waits until the policies that may select it are in force.
    pub fn set_labels(&mut self, container: &ContainerId, labels: SetLabels, now: Now) -> Outcome<FormerLabels> {
        let former = self.relabel(container, labels, now);
        let labels = self.containers.labels(container.as_str());
        let namespaces = self.cluster.namespaces();
        let selects = |policy: &Policy| {
            policy.isolates() && labels.as_ref().is_none_or(|labels| policy.selects(labels, &namespaces))
        };
        let of_cluster = self.cluster.policies().iter().map(|one| one.policy.clone());
        let is_selected = self.objects.all::<Policy>().chain(of_cluster).any(|policy| selects(&policy));
        Ok(self.reply(Save::Required, if is_selected { Enforce::Policies } else { Enforce::No }).with(former))
    }

    /// Overrides what its engine says of a local container's health; returns its addresses.
    pub fn set_health(&mut self, request: &SetHealth, now: Now) -> Outcome<Vec<IpAddr>> {
        let addresses_of = |text: &String| match text.parse() {
            Ok(addr) => vec![addr],
            Err(_) => self.config.parse_name(text).map(|name| self.mesh.names().lookup(&name)).unwrap_or_default(),
        };
        let named: Vec<IpAddr> = request.container.iter().flat_map(addresses_of).collect();
        let interfaces =
            self.containers.interfaces.iter().filter(|one| one.addresses.iter().any(|addr| named.contains(addr)));
        let found: Vec<_> = interfaces.map(|one| (one.container.clone(), one.addresses.clone())).collect();
        if found.is_empty() {
            let error = format!("{} is not attached on this host", request.container.join(" "));
            return Err(
                Failure::missing(error).hint("run this on the container's host; `weft ps` lists those of this one")
            );
        }
        for (container, _) in &found {
            self.containers.set_health(container, request.health.as_ref(), now.instant);
        }
        Ok(self
            .reply(Save::Attempted, Enforce::No)
            .with(found.into_iter().flat_map(|(_, addresses)| addresses).collect()))
    }

    /// Sets a container's labels for a caller that does not wait.
    pub fn relabel(&mut self, container: &ContainerId, labels: SetLabels, now: Now) -> FormerLabels {
        self.containers.set_labels(container, labels, now.instant)
    }

    /// Remembers how a container was attached. It runs already, so nobody waits for the disk.
    pub fn record_attachment(&mut self, container: &ContainerId, attachment: Attachment) {
        self.containers.restarts.record(container.as_str(), attachment);
    }

    /// Suspends a container's names until it has an interface again, except those `of_engine`, which it gets anyway.
    pub fn suspend_names(&mut self, container: &ContainerId, of_engine: &[String], now: Now) -> Outcome<()> {
        self.suspend(container.as_str(), of_engine, now);
        Ok(self.reply_after_release(()))
    }

    pub(crate) fn suspend(&mut self, container: &str, of_engine: &[String], now: Now) {
        self.containers.restarts.suspend(container, of_engine, self.mesh.names());
        self.mesh.remove_names_of(container, now.instant);
    }

    /// Gives a container a name.
    pub fn add_name(&mut self, new: &api::AddName, now: Now) -> Outcome<()> {
        self.name(&new.container, &new.name, new.addr, now)?;
        Ok(self.reply_when_saved(()))
    }

    fn name(&mut self, container: &ContainerId, text: &str, addr: IpAddr, now: Now) -> Result<(), Failure> {
        // The runtime's hook lets the container start anyway, and then nobody sees the hook's output.
        let name = self
            .config
            .parse_name(text)
            .inspect_err(|failure| self.warnings.log_refused_name(container, text, failure))?;
        self.mesh.add_name(name, container.as_str(), addr, now.instant).map_err(Failure::unavailable)
    }

    /// Removes the matching names of local containers.
    pub fn remove_names(&mut self, which: api::RemoveNames, now: Now) -> Outcome<api::RemovedNames> {
        self.config.domain()?;
        let filter = Filter {
            name: which.name.map(|name| self.config.parse_name(&name)).transpose()?,
            container: which.container.map(|container| container.to_string()),
            addr: which.addr,
        };
        let mut removed = self.containers.restarts.take_names(&filter).len();
        if !which.suspended {
            removed += self.mesh.remove_names(&filter, now.instant);
        }
        Ok(self.reply_after_release(api::RemovedNames { removed: removed as u64 }))
    }

    /// Adds a local user to a network. The reply waits until the network's links are up.
    pub fn join_network(&mut self, key: &NetworkKey, user: &ContainerId, how: &api::JoinNetwork) -> Outcome<()> {
        self.outbox.disk.ensure_writable()?;
        let ticket = self.outbox.ticket();
        if self.networks.join(key, user.to_string(), UserState { multicast: how.multicast }, ticket)? {
            self.outbox.hold(ticket, Answer::Done, Save::Required, Enforce::No);
        }
        Ok(ticket.with(()))
    }

    /// Removes a local user from a network. The last one to leave takes it down.
    pub fn leave_network(&mut self, key: &NetworkKey, user: &ContainerId, now: Now) -> Outcome<()> {
        self.leave(key, user.as_str(), now);
        Ok(self.reply_after_release(()))
    }

    fn leave(&mut self, key: &NetworkKey, user: &str, now: Now) {
        if self.networks.leave(key, user, &mut self.mesh, now.instant) {
            self.containers.interfaces.retain(&mut self.mesh, now.instant, |interface| interface.network != *key);
        }
    }
}

/// This host.
impl Peer {
    /// Gives the host an address in the network. The reply waits until it and its rules are there.
    pub fn expose(&mut self, request: &api::Expose) -> Outcome<()> {
        let ticket = self.reply(Save::Required, Enforce::Exposure);
        self.exposure.expose(ticket, request);
        Ok(ticket.with(()))
    }

    /// Takes an address of the host out of the network.
    pub fn hide(&mut self, cidr: Cidr) -> Outcome<()> {
        self.exposure.hide(cidr);
        Ok(self.reply(Save::Attempted, Enforce::Exposure).with(()))
    }

    /// Writes the state as it is. A command whose change would be in force before it is saved calls this first, so that
    /// it fails without a trace on a disk that is full.
    pub fn probe_disk(&mut self) -> Outcome<()> {
        self.outbox.disk.touch();
        Ok(self.reply(Save::Reservation, Enforce::No).with(()))
    }

    /// Dials these targets from now on.
    pub fn connect(&mut self, request: &api::Connect, now: Now) -> Outcome<()> {
        self.mesh.router.connect(&targets(&request.targets)?, request.replace, now.instant);
        Ok(self.reply_when_saved(()))
    }

    /// Dials these targets no more.
    pub fn forget(&mut self, request: &api::Forget, now: Now) -> Outcome<()> {
        self.mesh.router.forget(&targets(&request.targets)?, now.instant);
        Ok(self.reply_when_saved(()))
    }

    /// Asks all hosts for their descriptions, which the reply carries.
    pub fn survey(&mut self, now: Now) -> Outcome<()> {
        Ok(self.ask(self.mesh.other_hosts(), None, now))
    }

    /// Asks all hosts for their containers.
    pub fn survey_containers(&mut self, now: Now) -> Outcome<()> {
        Ok(self.ask(self.mesh.other_hosts(), Some(Topic::Containers), now))
    }

    /// Asks the host of a remote container to look at it.
    pub fn inspect(&mut self, request: Inspect, now: Now) -> Outcome<()> {
        let places = self.status().locate(request.container).places;
        let place = places.iter().find(|place| place.peer != self.mesh.name());
        let place =
            place.ok_or_else(|| Failure::missing(format!("no container has the address {}", request.container)))?;
        Ok(self.ask([place.peer].into(), Some(Topic::Inspection(request)), now))
    }

    fn ask(&mut self, hosts: BTreeSet<PeerName>, topic: Option<Topic>, now: Now) -> Pending<()> {
        let (ticket, own) = (self.outbox.ticket(), self.describe(now));
        self.surveys.begin((ticket, own), (hosts, topic), &mut self.mesh, now);
        ticket.with(())
    }

    /// The first step of a clean stop: records it in the state. Wait for [`Self::is_saved`] next.
    pub fn begin_stop(&mut self) {
        self.upkeep.is_stopping = true;
    }

    /// Whether the host is being reset. Otherwise it may be back, and its peers are told nothing: they keep its names,
    /// backends and fast datapath as they would after a crash.
    pub fn is_leaving(&self) -> bool {
        self.upkeep.is_leaving
    }

    /// The second step of a host that is leaving: tells the peers. Give the connections a moment to deliver that.
    pub fn say_farewell(&mut self, now: Now) {
        self.mesh.withdraw_all(now.instant);
    }

    /// Its last step: closes the connections.
    pub fn shut_down(&mut self, now: Now) {
        self.mesh.router.shutdown(now.instant);
    }

    /// Replies once all that has changed is on the disk, or with the reason why it is not.
    fn reply_when_saved<T>(&mut self, value: T) -> Pending<T> {
        self.reply(Save::Required, Enforce::No).with(value)
    }

    /// Replies once what was freed is on the disk or the write has failed, and the links of a network that was left are gone.
    fn reply_after_release<T>(&mut self, value: T) -> Pending<T> {
        self.reply(Save::Attempted, Enforce::Removal).with(value)
    }

    pub(crate) fn reply(&mut self, save: Save, enforce: Enforce) -> Ticket {
        // Rules that have failed are tried again at once.
        let has_failed = |part| !self.kernel.troubles(part).is_empty();
        match enforce {
            Enforce::Policies | Enforce::SharedPolicies if has_failed(Part::Policies) => {
                self.kernel.desired.policies.touch()
            }
            Enforce::Exposure if has_failed(Part::Filter) => self.kernel.desired.filter.touch(),
            Enforce::No | Enforce::Policies | Enforce::SharedPolicies | Enforce::Exposure | Enforce::Removal => {}
        }
        let ticket = self.outbox.ticket();
        self.outbox.hold(ticket, Answer::Done, save, enforce);
        ticket
    }
}

fn targets(texts: &[String]) -> Result<Vec<Target>, Failure> {
    texts.iter().map(|text| text.parse().map_err(Failure::bad)).collect()
}
