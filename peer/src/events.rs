//! Routes events of the host and of the mesh to the parts that they concern.

use std::error::Error;
use std::net::SocketAddr;
use std::time::Instant;

use tracing::{debug, error, info, warn};
use weft_api::Cidr;
use weft_api::codes::Code;
use weft_api::monitoring::Problem;
use weft_api::survey::Host;
use weft_gossip::{Entry, Kind, PeerInfo, RecordKind};
use weft_ipam::{Event as IpamEvent, RequestError, RequestId, RequestOutcome as Allocation};
use weft_router::frames::macs::local::Port;
use weft_router::{ConnId, Event as RouterEvent, FastDatapathEvent};
use weft_rules::Report;
use weft_wire::control::RefusalReason;
use weft_wire::resolution::announcement;
use weft_wire::{NetworkKey, Nickname, PeerName};

use crate::admission::Admission;
use crate::discovery::Discovery;
use crate::host_message::{
    self, DECIDED, PAGE, PASSWORD_SUMMARY, PASSWORDS, QUESTION, REMOVED, REUSE_CONFIRMED, REVOCATION, WATCH,
};
use crate::journal::EventKind;
use crate::mesh::{Event, Key, MeshError};
use crate::objects::addresses::is_holder;
use crate::outbox::{Enforce, Save};
use crate::passwords::RevocationContext;
use crate::published::RemoteRecords;
use crate::staging::Committed;
use crate::survey::{self, Topic};
use crate::{
    AddressMessage, Effect, Failure, Input, MAINTENANCE_INTERVAL, MeshConfig, Now, Peer, REFRESH_INTERVAL, ReplyData,
    Rule, Setting, SurveyDetails, SurveyRequester, Ticket, Upkeep, convert, time,
};

/// The most problems that a host dates in its answer to a survey, which must fit one message.
const MAX_DATED_PROBLEMS: usize = 64;

impl Peer {
    /// Handles an incoming connection to the control port. Returns its id, or `None` if it is to be closed at once.
    pub fn accept(&mut self, remote: SocketAddr, now: Now) -> Option<ConnId> {
        self.mesh.router.handle_accepted(remote, now.instant)
    }

    /// Handles an event on the host.
    pub fn handle(&mut self, input: Input, now: Now) {
        self.set_uptime(now);
        let router = &mut self.mesh.router;
        let at = now.instant;
        match input {
            Input::Timeout => self.on_timeout(now),
            Input::Dialed(conn, Ok(remote)) => router.handle_dialed(conn, remote, at),
            Input::Dialed(conn, Err(why)) => router.handle_dial_failed(conn, why, at),
            Input::Bytes(conn, bytes) => router.handle_bytes(conn, &bytes, at),
            Input::Closed(conn, why) => router.handle_closed(conn, why, at),
            Input::Heartbeat(conn, from, heartbeat) => router.handle_heartbeat(conn, from, heartbeat, at),
            Input::Segment(conn, header, payload) => self.mesh.router.handle_segment(conn, header, &payload, at),
            Input::AdvertisedNames(resolved) => self.advertise(resolved, at),
            Input::Probed(conn, answer) => router.handle_probed(conn, answer, at),
            Input::TooLong(conn, size) => router.handle_too_long(conn, size, at),
            Input::RekeyDue(conn) => router.handle_rekey_due(conn, at),
            Input::Traffic(conn, usage) => router.handle_traffic(conn, usage, at),
            Input::Demand(peer) => router.handle_demand(peer, at),
            Input::Entropy(bytes) => router.reseed(bytes),
            Input::Send(AddressMessage { to, bytes }) => {
                if let Err(error) = router.send(to, bytes, at) {
                    debug!(peer = %to, %error, "address message not sent");
                }
            }
            Input::Sighting(key, location) => self.mesh.handle_sighting(key, location, at),
            Input::Saved(result) => self.on_saved(result, now),
            Input::Kernel(report) => self.on_kernel(report, now),
            Input::Ended(ended) => self.endpoints(now).handle_ended(&ended),
            Input::Cluster(view) => self.cluster.set_view(*view, &mut self.mesh, &self.config, at),
            Input::Setting(setting, new) => self.on_setting(setting, *new, now),
            Input::HostName(name) => self.on_host_name(name, now),
            Input::Load(load) => self.upkeep.load = load,
            Input::Inspected(requester, inspection) => {
                self.answer(requester, SurveyDetails { inspection, ..SurveyDetails::default() }, now)
            }
            Input::Problems(source, problems) => self.warnings.replace(source, problems),
            Input::Cancel(ticket) => {
                self.waits.cancel(ticket);
                self.endpoints(now).cancel(ticket);
            }
        }
    }

    /// Commits the staged edits of the write that has ended, or fails their commands.
    fn on_saved(&mut self, result: Result<(), String>, now: Now) {
        self.outbox.disk.handle_saved(result, now);
        let outcome = self.outbox.disk.ensure_writable();
        let has_password_edits = self.passwords.has_staged();
        let mut committed = self.objects.handle_saved(&outcome);
        committed.extend(self.passwords.handle_saved(&outcome));
        if has_password_edits && self.admission() == Admission::Password {
            self.passwords.publish(&mut self.mesh, now.instant);
        }
        self.on_committed(committed, now);
    }

    fn on_timeout(&mut self, now: Now) {
        let at = now.instant;
        self.mesh.handle_timeout(at);
        let mut failed = self.objects.handle_timeout(now);
        failed.extend(self.passwords.handle_timeout(now));
        self.on_committed(failed, now);
        if self.trust.expire(at) {
            self.derive_trust(now);
        }
        if self.upkeep.shares.expire(&mut self.mesh, at) {
            self.update_fleet(now);
        }
        self.containers.dry_run_labels.expire(&mut self.mesh, at);
        self.endpoints(now).expire_attaches();
        self.homes.handle_timeout(at);

        if self.needs_refresh() && self.upkeep.next_refresh <= at {
            self.upkeep.next_refresh = at + REFRESH_INTERVAL;
            self.upkeep.refreshes += 1;
            // The data plane does not see what the kernel forwards, so assume that these peers are in use.
            for peer in self.datapaths.kernel_peers() {
                self.mesh.router.handle_demand(peer, at);
            }
        }
        if self.upkeep.next_maintenance <= at {
            self.upkeep.next_maintenance = at + MAINTENANCE_INTERVAL;
            self.upkeep.maintenances += 1;
            self.maintain(now);
        }
    }

    /// Returns whether anything depends on the periodic refresh: gateways, the resolver's clients or the fast datapath.
    pub(crate) fn needs_refresh(&self) -> bool {
        !self.derived.all_gateways.is_empty()
            || self.containers.has_client_timers()
            || self.datapaths.kernel_peers().next().is_some()
    }

    /// Applies the roster to dialling and to the allocator, and saves what is known of its hosts.
    pub(crate) fn update_fleet(&mut self, now: Now) {
        let Upkeep { fleet, shares, .. } = &mut self.upkeep;
        if let Some(permanent) = self.trust.permanent_hosts() {
            fleet.update(&permanent, &mut self.mesh, &self.config, now);
            if !self.cluster.is_node() {
                let listing = shares.listing(&permanent, fleet.known(), &self.mesh, &self.config);
                self.mesh.ipam.set_listing(listing, now.instant);
                if self.trust.is_admin() && shares.take_need_of_ring(&permanent, &self.mesh, &self.config) {
                    self.mesh.ipam.prime(RequestId(self.outbox.ticket().0), now.instant);
                }
            }
        } else {
            fleet.update_last_neighbours(&mut self.mesh, now);
        }
        self.effects.extend(fleet.take_unsaved().map(Effect::SaveKnownHosts));
    }

    /// Cleans up: old MACs, leftovers of containers and objects, and peers that have gone silent.
    fn maintain(&mut self, now: Now) {
        self.endpoints(now).maintain();
        self.derived.quarantines.expire(now.instant);
        self.containers.compose_services.expire(now.instant);
        if let Some(pairing) = &mut self.pairing {
            pairing.maintain(&mut self.mesh, now);
        }
        self.trust.drop_void_objects(&mut self.objects, &self.mesh, now.instant);
        if self.outbox.disk.failure().is_none() {
            self.registrar.maintain(&self.trust, &mut self.objects, &mut self.mesh, &self.config, now);
        }

        let service_addresses = self.services.addresses(&self.containers);
        let mesh = &mut self.mesh;
        let at = now.instant;
        let attached = self.containers.endpoints.interfaces().flat_map(|interface| &interface.addresses);
        self.cluster.maintain(mesh, attached.copied(), &self.config, at);
        self.objects.withdraw_evicted(mesh, at);
        self.upkeep.reservations.reconcile(
            self.objects.addresses().chain(service_addresses).chain(self.access.addresses()),
            &mut mesh.ipam,
            &mut self.outbox,
            at,
        );

        self.warnings.find_duplicate_macs(&self.mesh);
        self.mesh.set_max_generation(time::max_run_number(now.unix_seconds()));
        self.mesh.maintain(at);
    }

    fn on_committed(&mut self, committed: Vec<Committed>, now: Now) {
        for (ticket, result) in committed {
            if self.trust.answer_applicant(ticket, &result, &mut self.mesh, now) {
                continue;
            }
            match result {
                Ok(Some(Kind::Policy)) => self.outbox.hold(ticket, ReplyData::Done, Save::No, Enforce::SharedPolicies),
                Ok(_) => self.outbox.hold(ticket, ReplyData::Done, Save::No, Enforce::No),
                Err(failure) => self.effects.push_back(Effect::Reply(ticket, Err(failure))),
            }
        }
    }

    fn on_kernel(&mut self, report: Report, now: Now) {
        let at = now.instant;
        match report {
            Report::Applied(applied) => self.kernel.handle_applied(applied),
            Report::Network(key, links) => {
                let tickets = self.networks.handle_links(&key, links.clone().ok(), &mut self.mesh, at);
                match links {
                    Ok(_) => {
                        for ticket in tickets {
                            self.outbox.hold(ticket, ReplyData::Done, Save::Required, Enforce::No);
                        }
                    }
                    Err(why) if tickets.is_empty() => self.warnings.add(Problem::of_router(Code::Kernel, why)),
                    Err(why) => {
                        for ticket in tickets {
                            self.effects.push_back(Effect::Reply(ticket, Err(Failure::unavailable(&why))));
                        }
                    }
                }
            }
            Report::Addresses(addresses) => self.set_addresses(addresses),
            Report::Ports(ports) => {
                self.kernel.ports_in_containers.clone_from(&ports.in_containers);
                if self.containers.endpoints.set_ports(ports) {
                    self.effects.push_back(Effect::Forwarding);
                }
                self.endpoints(now).reconcile_ports();
            }
            Report::Tracking(tracker, percent) => {
                self.kernel.tracking.insert(tracker, percent);
            }
            Report::InterfaceAddresses(addresses) => {
                self.derived.docker_subnets.update(addresses.docker_subnets.clone());
                self.mesh.set_network_interfaces(addresses, self.config.mesh.listens_at, at);
            }
            Report::Groups(groups) => self.mesh.set_own_groups(groups, at),
            Report::OtherLinks(links) => self.containers.set_other_links(links),
            Report::Gateways(status) => self.gateways.set_status(status),
            Report::Learned(network, mac, port) => {
                if let Some(number) = self.networks.numbers().number(&network) {
                    self.mesh.handle_port((number, mac), port.map(Port), at);
                }
            }
            Report::Vxlans(networks) => {
                self.datapaths.networks.set_devices(networks);
                self.derive_fast_datapath(now);
            }
            Report::VxlanProbe(frame) => self.mesh.router.handle_vxlan_probe(&frame, at),
        }
    }

    pub(crate) fn set_addresses(&mut self, addresses: Vec<Cidr>) {
        self.mesh.set_own_addresses(&addresses);
        let own = addresses.iter().map(|cidr| cidr.addr()).filter(|addr| !addr.is_loopback());
        self.derived.host_addresses.update(own.collect());
    }

    /// Publishes the advertised addresses, with those that the advertised names have resolved to.
    fn advertise(&mut self, resolved: Vec<SocketAddr>, now: Instant) {
        let configured = self.config.mesh.advertised.iter().copied();
        let addresses = configured.chain(resolved).take(PeerInfo::MAX_ADDRESSES).collect();
        self.mesh.update_info(|info| info.addresses = addresses, now);
    }

    fn on_setting(&mut self, setting: Setting, new: MeshConfig, now: Now) {
        let config = &mut self.config.mesh;
        let at = now.instant;
        match setting {
            Setting::Advertised => {
                config.advertised = new.advertised;
                config.advertised_names = new.advertised_names;
                self.advertise(Vec::new(), at);
            }
            Setting::ConnLimit => {
                config.conn_limit = new.conn_limit;
                self.mesh.router.set_conn_limit(new.conn_limit, at);
            }
            Setting::FastNetworks => {
                config.fast_networks = new.fast_networks;
                self.derive_fast_datapath(now);
            }
            Setting::Targets => {
                let mut removed = std::mem::replace(&mut config.targets, new.targets.clone());
                let added: Vec<_> = new.targets.iter().filter(|target| !removed.contains(target)).cloned().collect();
                removed.retain(|target| !new.targets.contains(target));
                self.mesh.change_targets(&added, &removed, at);
            }
            Setting::Trusted => {
                config.trusted = new.trusted;
                config.trusted_subnets = new.trusted_subnets.clone();
                self.derive_fast_datapath(now);
                self.mesh.set_trusted(new.trusted_subnets, at);
            }
        }
    }

    /// Adopts a new host name, unless this peer has a nickname of its own.
    fn on_host_name(&mut self, name: Nickname, now: Now) {
        if name.as_str().is_empty() {
            return;
        }
        let before = self.upkeep.host_name.replace(name.clone());
        if before.is_some_and(|before| before != name && before == self.mesh.info().nickname) {
            info!(nickname = %name, "the host name has changed");
            self.mesh.update_info(|info| info.nickname = name, now.instant);
        }
    }

    pub(crate) fn on_mesh(&mut self, event: Event, now: Now) {
        match event {
            Event::Router(event) => self.on_router(event, now),
            Event::Ipam(event) => self.on_ipam(*event, now),
            Event::PathChanged(peer, what) => {
                info!(%peer, "{what}");
                self.journal.record(EventKind::Path, self.mesh.nickname(peer), &what, now);
            }
            Event::MacMoved(key) => self.place(key),
            Event::AddressMoved((network, mac), addr) => {
                self.effects.push_back(Effect::Deliver(network, announcement(mac, addr)))
            }
            Event::FindPorts(keys) => {
                let mut lookups = Vec::new();
                for (number, mac) in keys {
                    match self.networks.key(number) {
                        Some(network) => lookups.push((network.clone(), mac)),
                        None => self.mesh.handle_port((number, mac), None, now.instant),
                    }
                }
                self.effects.push_back(Effect::FindPorts(lookups));
            }
            Event::Published(peer, entry) => self.on_published(peer, entry, now),
            Event::Withdrawn(peer, entry) => self.on_withdrawn(peer, entry, now),
            Event::CaughtUp(peer) => {
                self.passwords.rejoining.handle_caught_up();
                self.derived.hold_connection(peer);
            }
            Event::PeersChanged => {
                self.upkeep.peer_changes += 1;
                self.cluster.update_nodes(&mut self.mesh, &self.config, now.instant);
            }
            Event::Forget(peer) => {
                self.objects.forget(peer);
                self.passwords.forget(peer);
                self.trust.set_peer(peer, None, now.instant);
                self.trust.forget_grant(peer);
                self.containers.forget(peer);
                for kind in RecordKind::ALL {
                    self.remote_records(kind).forget(peer);
                }
                self.networks.forget(peer);
                self.gateways.forget(peer);
                self.services.forget(peer);
                self.datapaths.forget(peer);
                self.discovery.forget(peer);
                self.derived.confirmations.forget(peer);
                self.containers.dry_run_labels.set(peer, None);
            }
            Event::Error(error) => {
                self.upkeep.mesh_errors += 1;
                match (&error, error.source()) {
                    (MeshError::MacTableFull, _) => self.warnings.note_refused_mac(now.instant),
                    (_, Some(cause)) => warn!("{error}: {cause}"),
                    (_, None) => warn!("{error}"),
                }
            }
        }
    }

    /// Updates the bridge's entry for a MAC, if this host is in the MAC's network.
    pub(crate) fn place(&mut self, key: Key) {
        let (number, mac) = key;
        let network = self.networks.key(number);
        let placement = self.datapaths.place(key, network, &self.mesh);
        if let (Some(network), Some(placement)) = (network, placement) {
            self.effects.push_back(Effect::Place(network.clone(), mac, placement));
        }
    }

    /// Updates the bridge's entries for the remote MACs of a network, if this host is in it.
    pub(crate) fn place_network(&mut self, network: &NetworkKey) {
        let number = self.networks.bridge(network).and(self.networks.numbers().number(network));
        let remote = self.mesh.macs().table().iter().filter(|entry| entry.location.peer().is_some());
        let macs = remote.filter(|entry| Some(entry.network) == number).map(|entry| (entry.network, entry.mac));
        for key in macs.collect::<Vec<_>>() {
            self.place(key);
        }
    }

    /// Returns the table that has the other hosts' records of a kind.
    fn remote_records(&mut self, kind: RecordKind) -> &mut dyn RemoteRecords {
        match kind {
            RecordKind::Declared => &mut self.containers.declared.records.published,
            RecordKind::ProjectNetwork => &mut self.containers.project_networks.published,
            RecordKind::ComposeService => &mut self.containers.compose_services.published,
            RecordKind::Claim => &mut self.homes.published,
        }
    }

    fn on_published(&mut self, peer: PeerName, entry: Entry, now: Now) {
        match entry {
            Entry::Network(key) => self.networks.add_peer(peer, &key),
            Entry::FastNetwork(key) => {
                self.datapaths.networks.add_remote(peer, key.clone());
                self.place_network(&key);
            }
            Entry::Grant(grant) => self.trust.handle_grant(peer, *grant, self.config.verify),
            Entry::Trust(entry) => {
                if entry.is_leaving {
                    self.registrar.expect_departure(peer, &self.trust, now.instant);
                }
                self.trust.set_peer(peer, Some(entry), now.instant);
            }
            Entry::Password(id, entry) if self.admission() == Admission::Password => {
                self.passwords.handle_published(peer, &id, &entry, &mut self.mesh, now);
            }
            Entry::Shared(kind, id, revision) => {
                self.objects.handle_published(peer, kind, id, revision, now);
                self.passwords.rejoining.last_change = Some(now.instant);
            }
            Entry::Container(id, entry) => self.containers.set_remote(peer, id, Some(entry)),
            Entry::Gateway(gateway, entry) => self.gateways.set_remote(peer, gateway, Some(entry)),
            Entry::Record(kind, name, json) => self.remote_records(kind).set(peer, name, Some(&json)),
            Entry::Ingress(addr) => self.services.add_remote_ingress(peer, addr),
            Entry::Reused(addr, number) => self.derived.confirmations.add(peer, addr, number),
            Entry::WantedLabels(keys) => self.containers.dry_run_labels.set(peer, Some(keys)),
            // Passwords are ignored unless the network admits hosts by password. The mesh handles the rest itself.
            Entry::Password(..)
            | Entry::Certificate(_)
            | Entry::RelayKeys(_)
            | Entry::Groups(_)
            | Entry::Peer(_)
            | Entry::Link(..)
            | Entry::Ring(..)
            | Entry::Name { .. }
            | Entry::Mac(..) => {}
        }
    }

    fn on_withdrawn(&mut self, peer: PeerName, entry: Entry, now: Now) {
        match entry {
            Entry::Network(key) => self.networks.remove_peer(peer, &key),
            Entry::FastNetwork(key) => {
                self.datapaths.networks.remove_remote(peer, &key);
                self.place_network(&key);
            }
            Entry::Trust(_) => self.trust.set_peer(peer, None, now.instant),
            Entry::Password(id, _) => self.passwords.handle_withdrawn(peer, &id),
            Entry::Shared(kind, id, _) => self.objects.handle_withdrawn(peer, kind, id),
            Entry::Container(id, _) => self.containers.set_remote(peer, id, None),
            Entry::Gateway(gateway, _) => self.gateways.set_remote(peer, gateway, None),
            Entry::Record(kind, name, _) => self.remote_records(kind).set(peer, name, None),
            Entry::Ingress(addr) => self.services.remove_remote_ingress(peer, addr),
            Entry::Reused(addr, _) => self.derived.confirmations.remove(peer, addr),
            Entry::WantedLabels(_) => self.containers.dry_run_labels.set(peer, None),
            Entry::Peer(_)
            | Entry::Certificate(_)
            | Entry::RelayKeys(_)
            | Entry::Groups(_)
            | Entry::Grant(_)
            | Entry::Link(..)
            | Entry::Ring(..)
            | Entry::Name { .. }
            | Entry::Mac(..) => {}
        }
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the other events are the host's alone")]
    fn on_router(&mut self, event: RouterEvent, now: Now) {
        match event {
            RouterEvent::Connected { peer, hello, .. } => {
                info!(%peer, nickname = %hello.nickname, "connected");
                if self.admission() == Admission::Password {
                    self.membership(now).handle_new_neighbour(peer);
                }
                if let Some(pairing) = &self.pairing {
                    pairing.send(&[peer], &mut self.mesh, now.instant);
                }
                if !self.config.is_rule_enabled(Rule::Barrier) {
                    self.mesh.router.set_synced(peer, now.instant);
                }
            }
            RouterEvent::Established { peer } => {
                info!(%peer, "established: frames flow");
                self.discovery.ask_again(peer);
            }
            RouterEvent::Interrupted { peer } => warn!(%peer, "interrupted: frames no longer flow directly"),
            RouterEvent::Remote { peer, addr, .. } => {
                debug!(%peer, %addr, "datagrams go to another address");
                self.effects.push_back(Effect::Router(event));
            }
            RouterEvent::Disconnected { peer, why, reason } => {
                if reason.is_some_and(is_routine) {
                    debug!(%peer, why, "disconnected");
                } else if reason == Some(RefusalReason::Stopping) || self.trust.has_left(peer) {
                    info!(%peer, nickname = self.mesh.nickname(peer), "disconnected: the host has stopped or left");
                    self.upkeep.terminations += 1;
                } else {
                    warn!(%peer, nickname = self.mesh.nickname(peer), why, "disconnected");
                    self.upkeep.terminations += 1;
                }
                // Allocator messages that still wait for this connection would arrive too late.
                self.outbox.drop_messages(|to| to == peer);
                self.passwords.rejoining.forget(peer);
            }
            RouterEvent::Refused { remote, reason, text, .. }
                if is_routine(reason) || matches!(reason, RefusalReason::OwnAddress | RefusalReason::Stopping) =>
            {
                debug!(%remote, "refused: {text}");
            }
            // This is also how the connection of a host ends that leaves in order. Otherwise that host has the warning.
            RouterEvent::Refused { remote, reason: RefusalReason::Certificate, text, by_peer: false } => {
                info!(%remote, "refused: {text}");
            }
            RouterEvent::Refused { remote, reason: RefusalReason::NotNamed, by_peer, .. } => {
                info!(%remote, by_peer, "refused: the two hosts have not named each other");
            }
            RouterEvent::Refused { remote, reason, text, by_peer } => {
                warn!(%remote, reason = reason.label(), by_peer, "refused: {text}");
            }
            RouterEvent::Message { from, is_direct, body } => self.on_host_message(from, is_direct, &body, now),
            RouterEvent::Application(application) => self.trust.handle_application(
                &application,
                &mut self.objects,
                &mut self.mesh,
                &mut self.outbox,
                &self.config,
                now,
            ),
            RouterEvent::Adopt(settings) => self.adopted = Some(settings),
            RouterEvent::FastDatapath { peer, event } => self.on_fast_datapath(peer, event),
            event => self.effects.push_back(Effect::Router(event)),
        }
    }

    fn on_fast_datapath(&mut self, peer: PeerName, event: FastDatapathEvent) {
        match event {
            FastDatapathEvent::Admit(host) => self.datapaths.admit(peer, Some(host)),
            FastDatapathEvent::Revoke => self.datapaths.admit(peer, None),
            FastDatapathEvent::Probe { addr, port, frame } => {
                self.effects.push_back(Effect::ProbeVxlan(peer, (addr, port), frame))
            }
            FastDatapathEvent::Use { datapath, why } => {
                for key in self.datapaths.choose(peer, datapath, &why, &self.mesh) {
                    self.place(key);
                }
            }
        }
    }

    fn on_host_message(&mut self, from: PeerName, is_direct: bool, body: &[u8], now: Now) {
        let Some((kind, number, text)) = host_message::parse(body) else {
            debug!(peer = %from, "malformed host message");
            return;
        };
        match kind {
            QUESTION => self.on_question(SurveyRequester { peer: from, number }, text, now),
            REMOVED => match serde_json::from_slice(text) {
                Ok(removed) => self.forget_removed(removed, now),
                Err(error) => debug!(peer = %from, %error, "malformed notice of a removal"),
            },
            WATCH | PAGE => {
                let handle = if kind == WATCH { Discovery::handle_watch } else { Discovery::handle_page };
                if let Err(error) = handle(&mut self.discovery, from, text) {
                    debug!(peer = %from, %error, "malformed message for discovery");
                }
            }
            DECIDED => match serde_json::from_slice(text) {
                Ok(decided) if self.may_decide(from) => self.objects.acknowledge(&decided),
                Ok(_) | Err(_) => debug!(peer = %from, "a notice of a decision is ignored"),
            },
            REUSE_CONFIRMED => match serde_json::from_slice(text) {
                Ok(addr) => self.derived.quarantines.handle_confirmation(from, addr, number),
                Err(error) => debug!(peer = %from, %error, "malformed confirmation of an address"),
            },
            PASSWORDS => match &mut self.pairing {
                Some(pairing) if is_direct => pairing.handle_message(from, text, &mut self.mesh, now.instant),
                Some(_) | None => {}
            },
            REVOCATION | PASSWORD_SUMMARY if self.admission() != Admission::Password => {}
            REVOCATION => self.membership(now).handle_revocation(from, text),
            PASSWORD_SUMMARY => self.membership(now).handle_password_summary(from, text),
            _ => self.surveys.handle_answer(from, number, text, now),
        }
    }

    /// Answers a peer's survey question, unless it asks too often.
    fn on_question(&mut self, requester: SurveyRequester, text: &[u8], now: Now) {
        if !self.surveys.allow_question(requester.peer, now.instant) {
            debug!(peer = %requester.peer, "a peer sends survey questions too often");
            return;
        }
        let status = self.status();
        let details = match serde_json::from_slice(text) {
            Ok(Topic::Inspection(request)) => match status.attach_point(request.container) {
                Some(site) => {
                    self.effects.push_back(Effect::Inspect(requester, site, request));
                    return;
                }
                None => SurveyDetails::default(),
            },
            Ok(Topic::Containers) => {
                SurveyDetails { containers: Some(status.containers_for(requester.peer)), ..SurveyDetails::default() }
            }
            Ok(Topic::Progress(backends)) => status.progress(Some(&backends)),
            // The question has no topic, or one that only a later release knows.
            Err(_) => {
                let details = status.progress(None);
                let host = self.describe(now);
                survey::answer(requester, host, details, &mut self.mesh, now);
                return;
            }
        };
        self.answer(requester, details, now);
    }

    /// Answers a question that has a topic, and so needs no description of this host beyond its name.
    fn answer(&mut self, requester: SurveyRequester, details: SurveyDetails, now: Now) {
        let host = self.status().identify();
        survey::answer(requester, host, details, &mut self.mesh, now);
    }

    /// Replies to the surveys and waits that have finished, and starts the surveys that waits need.
    pub(crate) fn advance_waits(&mut self, now: Now) {
        let mut waits = std::mem::take(&mut self.waits);
        let replies = waits.poll_replies(&self.status(), now.instant);
        self.effects.extend(replies);
        waits.start_surveys(|hosts, topic| self.start_survey(hosts, Some(topic), now).ticket, now.instant);
        while let Some(reply) = self.surveys.poll_reply(now) {
            let reply = waits.handle_survey(reply, &self.status(), now.instant);
            self.effects.extend(reply);
        }
        self.waits = waits;
    }

    /// Returns this host's description for a survey, from the cache if that is fresh.
    pub(crate) fn describe(&mut self, now: Now) -> Host {
        if let Some(cached) = self.surveys.cached_description(now) {
            return cached;
        }
        let mut host = self.status().describe(now);
        host.problems = self.problems(now).into_iter().take(MAX_DATED_PROBLEMS).collect();
        self.surveys.cache_description(host, now)
    }

    pub(crate) fn membership(&mut self, now: Now) -> RevocationContext<'_> {
        self.passwords.revocation_context(&mut self.mesh, &mut self.objects, &mut self.outbox, &self.config, now)
    }

    fn on_ipam(&mut self, event: IpamEvent, now: Now) {
        match event {
            IpamEvent::Persist(saved) => {
                self.passwords.rejoining.last_change = Some(now.instant);
                if saved.ring.is_some() {
                    self.mesh.router.settings_mut().adoptable.clear();
                }
                self.outbox.disk.set_pool(saved.pool, Some(saved));
            }
            IpamEvent::Forget(pool) => self.outbox.disk.set_pool(pool, None),
            IpamEvent::Send { to, bytes } => self.outbox.hold_message(AddressMessage { to, bytes }),
            IpamEvent::Answer { id, result } => self.on_allocation(Ticket(id.0), result),
            // Whoever owns the address of an object holds it for that object, so only a container there is a conflict.
            IpamEvent::Conflict { container, addr, holder }
                if is_holder(container.as_str()) && !self.containers.is_in_use_on(holder, addr.into()) =>
            {
                // The call fails only if the address was freed meanwhile.
                let _ = self.mesh.ipam.free(&container, addr, now.instant);
            }
            // The status tells the operator how to give the container a new address.
            IpamEvent::Conflict { container, addr, holder } => {
                error!(%container, %addr, %holder, "address conflict: two rings met, and {holder} holds {addr} in the one that stays");
                self.endpoints(now).remove_names_of(container.as_str());
            }
            // The mesh handles these itself.
            IpamEvent::Announce { .. } | IpamEvent::Joined(_) | IpamEvent::Synced { .. } => {}
        }
    }

    fn on_allocation(&mut self, ticket: Ticket, result: Result<Allocation, RequestError>) {
        let Some(request) = self.allocations.remove(&ticket) else {
            // No command waits: the peer has requested the address for a gateway or a service.
            self.upkeep.reservations.handle_answer();
            return;
        };
        let allocated = match result {
            Ok(Allocation::Address { addr, prefix }) => Some(convert::cidr(addr, prefix)),
            Ok(_) => None,
            Err(error) => {
                self.effects.push_back(Effect::Reply(ticket, Err(convert::request_error(error))));
                return;
            }
        };
        let cidr = request.as_ref().and_then(|request| request.claimed).or(allocated);
        let (Some(request), Some(cidr)) = (request, cidr) else {
            self.outbox.hold(ticket, ReplyData::Done, Save::Required, Enforce::No);
            return;
        };

        // Only a container's new address is worth waiting for until the disk has room.
        let save = if is_holder(request.container.as_str())
            || request.held.contains(&cidr.addr())
            || self.attaches.needs_writable_disk(ticket)
        {
            Save::Reservation
        } else {
            Save::Address(request.container)
        };
        self.outbox.hold(ticket, ReplyData::Address(cidr), save, Enforce::No);
    }
}

/// Returns whether a refusal is part of normal operation: the connection is a duplicate, is not needed, or exceeds the
/// connection limit.
fn is_routine(reason: RefusalReason) -> bool {
    matches!(reason, RefusalReason::Unneeded | RefusalReason::Limit | RefusalReason::Duplicate)
}
