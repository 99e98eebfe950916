//! The commands that change a peer. Each either fails and has changed nothing, or returns a [`Pending`] result.

use std::collections::BTreeSet;

use tracing::info;
use weft_api::compose::ComposeService;
use weft_api::home::{CopiesReport, Take};
use weft_api::inspection::Inspect;
use weft_api::monitoring::Problem;
use weft_api::project::ProjectNetwork;
use weft_api::{Cidr, roster, trust as trust_api, types as api};
use weft_gossip::Kind;
use weft_ipam::RequestId;
use weft_router::{Psk, Target};
use weft_rules::gateway::Gateway;
use weft_rules::policy::Policy;
use weft_rules::service::Service;
use weft_wire::PeerName;

use crate::admission::Admission;
use crate::host_message::REMOVED;
use crate::io::Outcome;
use crate::journal::EventKind;
use crate::objects::Edit;
use crate::outbox::{Enforce, Save};
use crate::scope::Scope;
use crate::survey::{Topic, notify};
use crate::takeovers::NewPassword;
use crate::trust::ConversionContext;
use crate::{
    Batch, Cancellation, EndpointCommands, Failure, Goal, Now, Object, PasswordOrigin, Peer, Pending, ReplyData, Rule,
    Ticket, convert, passwords,
};

/// Commands for objects. A change spreads to the other hosts once it is on this host's disk.
impl Peer {
    /// Applies policies, all or none. The reply waits until they are in force here.
    pub fn apply_policies(&mut self, policies: &[Policy], now: Now) -> Outcome<()> {
        self.apply(&Batch { policies: policies.to_vec(), ..Batch::default() }, now)
    }

    /// Replaces the networks of this host's Compose projects.
    pub fn set_project_networks(&mut self, networks: Vec<ProjectNetwork>, now: Now) -> Outcome<()> {
        self.containers.project_networks.set_local(networks, &mut self.mesh, now.instant);
        Ok(self.reply(Save::No, Enforce::No).with(()))
    }

    /// Replaces the services of this host's Compose projects.
    pub fn set_compose_services(&mut self, services: Vec<ComposeService>, now: Now) -> Outcome<()> {
        self.containers.compose_services.set_local(services, now.instant);
        Ok(self.reply(Save::No, Enforce::No).with(()))
    }

    /// Records that the states of this host's Compose services are unknown.
    pub fn doubt_compose_services(&mut self) -> Outcome<()> {
        self.containers.compose_services.doubt_local();
        Ok(self.reply(Save::No, Enforce::No).with(()))
    }

    /// Replaces what this host's Docker has of services with data.
    pub fn report_copies(&mut self, report: CopiesReport) -> Outcome<()> {
        self.homes.set_report(report);
        Ok(self.reply(Save::No, Enforce::No).with(()))
    }

    /// Makes this host the home of a service with data. The reply waits until that is on the disk.
    pub fn take_home(&mut self, take: &Take, now: Now) -> Outcome<()> {
        self.outbox.disk.ensure_writable()?;
        let has_moved = self.homes.take(take, &self.mesh, now)?;
        Ok(self.reply_when_saved(()).changed_if(has_moved))
    }

    /// Applies a gateway, whose address in the network has been allocated.
    pub fn apply_gateway(&mut self, gateway: Gateway, now: Now) -> Outcome<()> {
        self.apply(&Batch { gateways: vec![gateway], ..Batch::default() }, now)
    }

    /// Applies a service, whose addresses have been allocated.
    pub fn apply_service(&mut self, service: Service, now: Now) -> Outcome<()> {
        self.apply(&Batch { services: vec![service], ..Batch::default() }, now)
    }

    /// Removes an object.
    pub fn remove(&mut self, kind: Kind, id: &str, now: Now) -> Outcome<()> {
        if kind == Kind::Service && self.objects.get::<Service>(id).is_none() {
            return self.remove_declared_service(id, now);
        }
        match self.objects.remove(kind, id, now) {
            Ok(edit) => Ok(self.stage(vec![edit], now)),
            Err(missing) if kind == Kind::Policy => Err(self.kubernetes_policy_failure(id).unwrap_or(missing)),
            Err(missing) => Err(missing),
        }
    }

    /// Returns a failure that explains how to remove the policy `id`, if it comes from the Kubernetes API server.
    fn kubernetes_policy_failure(&self, id: &str) -> Option<Failure> {
        let canonical = Policy::canonical_id(id)?;
        let id = self.cluster.policies().iter().map(|entry| &entry.policy.id).find(|id| id.to_string() == canonical)?;
        let resource = if id.is_of_cluster() {
            "clusternetworkpolicy".to_owned()
        } else {
            format!("networkpolicy -n {}", id.namespace())
        };
        let failure = Failure::bad(format!("{id} is a policy of the Kubernetes API server"));
        Some(failure.hint(format!("remove it there: `kubectl delete {resource} {}`", id.name())))
    }

    /// Forgets a declared service of which no container runs, and its address.
    fn remove_declared_service(&mut self, name: &str, now: Now) -> Outcome<()> {
        let declared = &mut self.containers.declared;
        if declared.records.is_running(name) {
            let hosts = self.mesh.display_names(declared.hosts.get(name).into_iter().flatten().copied());
            return Err(Failure::bad(format!("the service {name} is declared by the labels of its containers"))
                .hint(format!("stop or remove those on {} first", hosts.join(", "))));
        }
        if self.mesh.scopes().of(self.mesh.name()).is_none() && declared.records.remove(name, now) {
            return Ok(self.reply_when_saved(()).changed());
        }
        if declared.records.down(name).is_some() {
            return Err(Failure::bad(
                "this host has a scope, so the other hosts would ignore its removal of the service",
            )
            .hint("remove the service on a host that has no scope"));
        }
        let edit = self.objects.remove(Kind::Service, name, now)?;
        Ok(self.stage(vec![edit], now))
    }

    /// Stages edits for the next write. The reply comes once they are in force, or at once if they change nothing.
    pub(crate) fn stage(&mut self, edits: Vec<Edit>, now: Now) -> Pending<()> {
        let ticket = self.outbox.ticket();
        let is_staged = self.objects.stage(Some(ticket), edits, now);
        if !is_staged {
            self.outbox.hold(ticket, ReplyData::Done, Save::No, Enforce::No);
        }
        ticket.with(()).changed_if(is_staged)
    }
}

/// Commands for passwords and certificates.
impl Peer {
    /// Adds another password that peers may connect with.
    pub fn add_password(&mut self, psk: Psk, origin: PasswordOrigin, now: Now) -> Outcome<api::AddedPassword> {
        let added = api::AddedPassword { id: psk.id().to_string() };
        let ticket = self.outbox.ticket();
        let admission = self.staged_admission();
        let is_new = self.passwords.add(ticket, psk, origin, admission, &self.mesh, now)?;
        if !is_new {
            self.outbox.hold(ticket, ReplyData::Done, Save::No, Enforce::No);
        }
        Ok(ticket.with(added).changed_if(is_new))
    }

    /// Removes a password. Unless forced, fails and lists the peers that know no other one.
    pub fn remove_password(&mut self, id: &str, force: bool, now: Now) -> Outcome<()> {
        let ticket = self.outbox.ticket();
        let admission = self.staged_admission();
        self.passwords.remove(ticket, id, force, admission, &self.mesh, now)?;
        Ok(ticket.with(()).changed())
    }

    /// Revokes hosts by name or nickname, and switches all others to this password. The revocation takes effect before
    /// it is on the disk, and the takeover of their addresses follows.
    pub fn revoke(&mut self, hosts: &[String], psk: &Psk, force: bool, now: Now) -> Outcome<api::Revoked> {
        passwords::ensure_revocable(self.staged_admission())?;
        // A password that the revoked host has added must be known, or it would stay valid.
        self.mesh.flush_gossip(now.instant);
        while let Some(event) = self.mesh.poll_event(now.instant) {
            self.on_mesh(event, now);
        }
        let revoked = self.membership(now).revoke(hosts, psk, force)?;
        let password = NewPassword { id: revoked.id.clone(), staying: revoked.hosts };
        self.takeovers.begin(revoked.gone.iter().copied(), Some(&password), now);
        Ok(self.reply_when_saved(revoked).changed())
    }

    /// Returns the method by which hosts will be admitted once all staged commands are in force.
    fn staged_admission(&self) -> Admission {
        Admission::of(self.objects.staged_trust(), self.config.mesh.password)
    }

    /// Returns whether hosts need a certificate to be admitted.
    pub fn requires_certificates(&self) -> bool {
        self.trust.is_enforced()
    }

    /// Creates a network with certificates, which invitations require, unless the hosts were given a password.
    /// The `secrets` are those of [`Self::convert`], and [`Goal::Founding`] waits for completion.
    pub fn found_if_paired(&mut self, secrets: &[[u8; 32]; 2], now: Now) -> Outcome<()> {
        if self.cluster.is_node() && self.objects.trust.is_none() {
            return Err(Failure::taken("this host is a node of Kubernetes, whose network has no invitations").hint(
                "another host joins by the password in the Secret `weft`: `weft launch --password-file FILE HOST`",
            ));
        }
        if self.admission() == Admission::Pairing {
            return self.convert(false, secrets, now);
        }
        Ok(self.reply(Save::No, Enforce::No).with(()))
    }

    /// Starts the conversion to certificates. The two `secrets` are random: the network key, and the key of handshakes
    /// if there is no password. While a conversion is under way, `force` leaves out the hosts that it waits for.
    pub fn convert(&mut self, force: bool, secrets: &[[u8; 32]; 2], now: Now) -> Outcome<()> {
        let from = ConversionContext {
            pairing: self.pairing.as_ref(),
            passwords: &self.passwords,
            is_node: self.cluster.is_node(),
        };
        let edit = self.trust.convert(force, secrets, from, &self.objects, &self.mesh)?;
        Ok(self.stage(vec![edit], now))
    }

    /// Creates an invitation with this random `secret`.
    pub fn invite(&mut self, request: &trust_api::Invite, secret: [u8; 32], now: Now) -> Outcome<trust_api::Invited> {
        let (edits, invited) = self.trust.invite(request, secret, &self.objects, &self.mesh, &self.config.mesh, now)?;
        Ok(self.stage(edits, now).with(invited))
    }

    /// Cancels an invitation. The result lists the hosts that are revoked with it.
    pub fn cancel_invitation(&mut self, id: &str, how: Cancellation, now: Now) -> Outcome<Vec<trust_api::Host>> {
        let (edits, hosts) = self.trust.cancel(id, how, &self.objects, &self.mesh, now)?;
        self.takeovers.begin(hosts.iter().map(|host| host.name), None, now);
        Ok(self.stage(edits, now).with(hosts))
    }

    /// Makes a host an admin.
    pub fn add_admin(&mut self, host: &str, now: Now) -> Outcome<()> {
        let edit = self.trust.add_admin(host, &self.objects, &self.mesh, now)?;
        Ok(self.stage(vec![edit], now))
    }

    /// Limits a host's containers to these namespaces. An empty list removes the host's scope.
    pub fn set_scope(&mut self, host: &str, namespaces: &[String], now: Now) -> Outcome<()> {
        let edits = self.trust.set_scope(host, Scope::parse(namespaces)?, &self.objects, &self.mesh, now)?;
        Ok(self.stage(edits, now))
    }

    /// Makes an admin a member again.
    pub fn remove_admin(&mut self, host: &str, now: Now) -> Outcome<trust_api::Kept> {
        let (kept, edits) = self.trust.remove_admin(host, &self.objects, &self.mesh, now)?;
        Ok(self.stage(edits, now).with(kept))
    }

    /// Revokes the certificates of hosts. The takeover of their addresses follows.
    pub fn revoke_hosts(&mut self, hosts: &[String], now: Now) -> Outcome<trust_api::RevokedHosts> {
        let (revoked, edits) = self.trust.revoke_named(hosts, &self.objects, &self.mesh, now)?;
        self.takeovers.begin(revoked.gone.iter().copied(), None, now);
        Ok(self.stage(edits, now).with(revoked))
    }

    /// Lifts the revocation of a host.
    pub fn lift_revocation(&mut self, host: &str, now: Now) -> Outcome<()> {
        let edits = self.trust.lift_revocation(host, &self.objects, &self.mesh, now)?;
        Ok(self.stage(edits, now))
    }

    /// Asks the admins to revoke this host's certificate. Call this before a reset, once the host's addresses are
    /// handed over. The reply waits a few seconds, and [`Status::has_departed`](crate::Status::has_departed) reports
    /// the outcome.
    pub fn depart(&mut self, now: Now) -> Outcome<()> {
        self.trust.begin_departure(self.mesh.name(), now.instant);
        self.wait_for(Goal::Departure, now)
    }

    /// Returns the network key that this host has saved.
    pub fn export_key(&self) -> Result<trust_api::NetworkKey, Failure> {
        self.trust.export_key(&self.objects)
    }

    /// Unlocks the given network key on this host, temporarily or permanently.
    pub fn unlock(&mut self, given: &trust_api::NetworkKey, now: Now) -> Outcome<()> {
        let edits = self.trust.unlock(given, &self.objects, now)?;
        self.derive_trust(now);
        Ok(self.stage(edits, now).changed_if(given.seconds.is_some()))
    }

    /// Forgets an unlocked network key, and if asked to, the saved one.
    pub fn lock(&mut self, how: trust_api::Lock, now: Now) -> Outcome<()> {
        let (was_unlocked, edits) = self.trust.lock(how, &self.objects)?;
        self.derive_trust(now);
        Ok(self.stage(edits, now).changed_if(was_unlocked))
    }

    /// Replaces all network keys by one. A new key has this random `secret`.
    pub fn replace_keys(
        &mut self,
        request: &roster::ReplaceKey,
        secret: &[u8; 32],
        now: Now,
    ) -> Outcome<roster::ReplacedKey> {
        let (edits, replaced) = self.trust.replace_keys(request, secret, &self.objects, &self.mesh, now)?;
        Ok(self.stage(edits, now).with(replaced))
    }

    /// Trusts a further network key: the one that is named, or else a new one with this random `secret`.
    pub fn recover(
        &mut self,
        request: &trust_api::Recover,
        secret: &[u8; 32],
        now: Now,
    ) -> Outcome<trust_api::Recover> {
        let (edit, recovered) = self.trust.recover(request, secret, &self.objects)?;
        Ok(self.stage(vec![edit], now).with(recovered))
    }
}

/// Commands for address ranges. A command that waits for other peers can be cancelled.
impl Peer {
    /// Starts the bootstrap that creates the first ring, and replies when the ring exists.
    pub fn prime(&mut self, now: Now) -> Outcome<()> {
        self.cluster.ensure_nodes_known(&self.mesh)?;
        let ticket = self.await_allocator(now);
        let is_undivided = self.mesh.address_owners().is_empty();
        self.mesh.ipam.prime(RequestId(ticket.0), now.instant);
        Ok(ticket.with(()).changed_if(is_undivided))
    }

    /// Adds the pool that a subnet needs.
    pub fn add_pool(&mut self, subnet: Cidr, now: Now) -> Outcome<api::Pool> {
        self.set_uptime(now);
        let pool = self.mesh.ipam.add(convert::subnet(subnet)?, now.instant).map_err(convert::pool_error)?;
        Ok(self.reply_when_saved(api::Pool { pool: convert::api_cidr(&pool) }))
    }

    /// Gives these addresses out last, in this order, because stopped containers may come back for them.
    pub fn set_former_addresses(&mut self, addresses: Vec<std::net::IpAddr>) {
        for addr in addresses {
            self.mesh.ipam.give_out_last(addr.into());
        }
    }

    /// Removes a pool on all hosts.
    pub fn remove_pool(&mut self, pool: Cidr, now: Now) -> Outcome<()> {
        let pool = convert::subnet(pool)?;
        let ticket = self.await_allocator(now);
        self.mesh.ipam.remove(RequestId(ticket.0), pool, now.instant);
        Ok(ticket.with(()).changed())
    }

    /// Returns a new ticket for a command whose reply waits for the allocator's answer.
    fn await_allocator(&mut self, now: Now) -> Ticket {
        self.set_uptime(now);
        let ticket = self.outbox.ticket();
        self.allocations.insert(ticket, None);
        ticket
    }

    /// Prepares a reset: gives this peer's addresses to another peer, and marks the coming stop as permanent.
    pub fn prepare_reset(&mut self, now: Now) -> Outcome<api::HandedOver> {
        self.upkeep.is_leaving = true;
        self.set_uptime(now);
        if self.config.is_rule_enabled(Rule::Leaving) {
            self.upkeep.shares.begin_leaving(&mut self.mesh, now.instant);
        }
        let heir = self.mesh.hand_over_addresses(now.instant);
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
        let was_missed = self.mesh.down().contains(&name);
        let addresses = self.take_over(name, now);
        Ok(self.reply_when_saved(api::TakenOver { addresses }).changed_if(was_missed || addresses > 0))
    }

    /// Returns the host that [`Self::remove_peer`] would refuse to remove because it is reachable.
    pub fn find_reachable_peer(&self, peer: &str) -> Option<PeerName> {
        self.mesh.find_dead_peer(peer).ok().filter(|name| self.mesh.reachable().contains(name))
    }

    /// Takes over the addresses of an unreachable host, and forgets the host. Returns the number of addresses.
    pub(crate) fn take_over(&mut self, name: PeerName, now: Now) -> u64 {
        self.set_uptime(now);
        let addresses = convert::saturating_count(self.mesh.ipam.take_over(name, now.instant));
        info!(peer = %name, addresses, "took over the addresses of a peer");
        self.forget_removed(name, now);
        self.update_fleet(now);
        if addresses == 0 || self.trust.is_enforced() {
            // The ring does not always tell. A host that misses the notice forgets the removed one within a day.
            notify(self.mesh.reachable(), REMOVED, &name, &mut self.mesh, now);
        }
        addresses
    }

    pub(crate) fn forget_removed(&mut self, host: PeerName, now: Now) {
        if self.mesh.other_hosts().contains(&host) && !self.mesh.is_present(host) {
            self.journal.record(
                EventKind::Host,
                &self.mesh.display_names([host].into_iter()).concat(),
                "was removed",
                now,
            );
        }
        self.upkeep.fleet.remove(host, &mut self.mesh);
        if !self.mesh.reachable().contains(&host) {
            self.mesh.router.forget_former_host(host);
        }
    }
}

impl Peer {
    /// Returns the commands for this host's containers.
    pub fn endpoints(&mut self, now: Now) -> EndpointCommands<'_> {
        self.set_uptime(now);
        EndpointCommands {
            endpoints: &mut self.containers.endpoints,
            attaches: &mut self.attaches,
            allocations: &mut self.allocations,
            mesh: &mut self.mesh,
            networks: &mut self.networks,
            kernel: &mut self.kernel,
            outbox: &mut self.outbox,
            warnings: &mut self.warnings,
            effects: &mut self.effects,
            config: &self.config,
            cluster: &self.cluster,
            objects: &self.objects,
            now: now.instant,
        }
    }
}

/// Commands for this host itself.
impl Peer {
    /// Gives the host an address in the network. The reply waits until it and its rules are there.
    pub fn expose(&mut self, request: &api::Expose) -> Outcome<()> {
        let ticket = self.reply(Save::Required, Enforce::Exposure);
        let is_changed = self.exposure.expose(ticket, request);
        Ok(ticket.with(()).changed_if(is_changed))
    }

    /// Takes an address of the host out of the network.
    pub fn hide(&mut self, cidr: Cidr) -> Outcome<()> {
        self.exposure.hide(cidr);
        Ok(self.reply(Save::Attempted, Enforce::Exposure).with(()))
    }

    /// Replaces the problems of a source outside the router, such as Docker's plugin.
    pub fn report_problems(&mut self, source: &str, problems: Vec<Problem>) -> Outcome<()> {
        self.warnings.replace_from_client(source, problems)?;
        Ok(self.reply(Save::No, Enforce::No).with(()))
    }

    /// Writes the state as it is. A command whose change would be in force before it is saved calls this first, so that
    /// it fails without a trace on a disk that is full.
    pub fn probe_disk(&mut self) -> Outcome<()> {
        self.outbox.disk.touch();
        Ok(self.reply(Save::Reservation, Enforce::No).with(()))
    }

    /// Dials these targets from now on. On a host that pairs, each admits the host that answers next.
    pub fn connect(&mut self, request: &api::Connect, now: Now) -> Outcome<()> {
        let targets = parse_targets(&request.targets)?;
        self.mesh.router.renew_names(&targets);
        let is_changed = self.mesh.router.connect(&targets, request.replace, now.instant);
        Ok(self.reply_when_saved(()).changed_if(is_changed))
    }

    /// Stops dialling these targets.
    pub fn forget(&mut self, request: &api::Forget, now: Now) -> Outcome<()> {
        let targets = parse_targets(&request.targets)?;
        if !self.trust.is_enforced() {
            self.upkeep.fleet.forget(&targets, &mut self.mesh);
        }
        let is_changed = self.mesh.router.forget(&targets, now.instant);
        self.update_fleet(now);
        Ok(self.reply_when_saved(()).changed_if(is_changed))
    }

    /// Waits for other hosts. The reply carries [`ReplyData::Findings`].
    pub fn wait_for(&mut self, goal: Goal, now: Now) -> Outcome<()> {
        let ticket = self.outbox.ticket();
        let mut waits = std::mem::take(&mut self.waits);
        waits.start(ticket, goal, &self.status(), now.instant);
        self.waits = waits;
        Ok(ticket.with(()))
    }

    /// Asks all hosts for their descriptions, which the reply carries.
    pub fn survey(&mut self, now: Now) -> Outcome<()> {
        Ok(self.start_survey(self.mesh.other_hosts(), None, now))
    }

    /// Asks all hosts for their containers.
    pub fn survey_containers(&mut self, now: Now) -> Outcome<()> {
        Ok(self.start_survey(self.mesh.other_hosts(), Some(Topic::Containers), now))
    }

    /// Asks the host of a remote container to inspect it.
    pub fn inspect(&mut self, request: Inspect, now: Now) -> Outcome<()> {
        let located = self.status().locate(request.container);
        let Some(remote) = located.places.iter().find(|place| place.peer != self.mesh.name()) else {
            return Err(Failure::missing(format!("no container has the address {}", request.container)));
        };
        Ok(self.start_survey([remote.peer].into(), Some(Topic::Inspection(request)), now))
    }

    pub(crate) fn start_survey(&mut self, hosts: BTreeSet<PeerName>, topic: Option<Topic>, now: Now) -> Pending<()> {
        let ticket = self.outbox.ticket();
        let own = if topic.is_some() { self.status().identify() } else { self.describe(now) };
        self.surveys.start(ticket, own, hosts, topic, &mut self.mesh, now);
        ticket.with(())
    }

    /// Records a clean stop in the state. This is the first step of stopping; wait for [`Self::is_saved`] next.
    pub fn begin_stop(&mut self, now: Now) {
        self.record_own_event("stopped weft", now);
        self.upkeep.is_stopping = true;
    }

    /// Returns whether the host is being reset. Otherwise it may be back, and its peers are not notified: they keep its
    /// names, backends and fast datapath as they would after a crash.
    pub fn is_leaving(&self) -> bool {
        self.upkeep.is_leaving
    }

    /// Withdraws all of this peer's gossip entries. This is the second step for a host that is leaving; give the
    /// connections a moment to deliver the withdrawal.
    pub fn withdraw_from_gossip(&mut self, now: Now) {
        self.mesh.withdraw_all(now.instant);
    }

    /// Closes all connections. This is the third step for a host that is leaving.
    pub fn shut_down(&mut self, now: Now) {
        self.mesh.router.shutdown(now.instant);
    }

    /// Notifies the neighbours that their connections end with this router. This is the last step of every stop.
    pub fn announce_exit(&mut self) {
        self.mesh.router.announce_exit();
    }

    /// Replies once all that has changed is on the disk, or with the reason why it is not.
    pub(crate) fn reply_when_saved<T>(&mut self, value: T) -> Pending<T> {
        self.reply(Save::Required, Enforce::No).with(value)
    }

    pub(crate) fn reply(&mut self, save: Save, enforce: Enforce) -> Ticket {
        self.outbox.reply(&mut self.kernel, save, enforce)
    }
}

fn parse_targets(texts: &[String]) -> Result<Vec<Target>, Failure> {
    texts.iter().map(|text| text.parse().map_err(Failure::bad)).collect()
}
