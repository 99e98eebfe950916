//! Every decision of one peer, without its host.
//!
//! ```text
//!   Input: bytes, time, disk,  ┌─────────────────────────────────────────────┐   Effect: sockets, disk, replies
//!   kernel ───────────────────▶│ mesh ⇄ objects, containers, gateways, …     │──▶
//!   commands and queries ─────▶│                 └──▶ Desired ──▶ outbox     │──▶ Desired: what the kernel should hold
//!                              └─────────────────────────────────────────────┘
//! ```
//!
//! The daemon runs a [`Peer`] on a real host, and the simulation (`tests/sim`) on a simulated one. Nothing here opens a
//! socket, reads a clock or waits.
//!
//! Each part is a struct with its own state, which takes what it needs as arguments and never sees the [`Peer`]. The
//! peer only routes: `events` handles inputs, `commands` handles requests, and `status` answers queries. At the end of
//! each round, `derive` updates all state that is derived from the parts.
#![forbid(unsafe_code)]

mod access;
mod admission;
mod changes;
mod checksum;
mod commands;
mod config;
mod containers;
pub mod convert;
mod counted;
mod datapaths;
mod derive;
mod discovery;
mod endpoints;
mod events;
mod exposure;
mod failure;
mod fleet;
mod gateways;
mod handover;
mod homes;
mod host_message;
mod io;
mod journal;
mod kernel;
mod kubernetes;
mod mesh;
mod networks;
mod objects;
mod outbox;
mod pairing;
mod passwords;
mod problems;
mod published;
mod remembered_warnings;
mod review;
mod scope;
mod services;
mod staging;
pub mod state;
mod status;
mod survey;
mod takeovers;
mod time;
mod trust;
mod waits;
mod warning;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use thiserror::Error;
use weft_api::Cidr;
use weft_api::monitoring::Load;
use weft_dns::{Name, NameTable};
use weft_ipam::{Pools, PoolsConfig};
use weft_router::pairing::Acquaintances;
use weft_router::{Identity, Psk, Router, TargetState};
use weft_rules::Desired;
use weft_wire::{PeerName, PeerUid};

pub use self::changes::{Batch, NetworkSnapshot, Plan, Usage, UsageCounter};
pub use self::config::{AdvertisedName, Config, DnsConfig, IpamConfig, MeshConfig, Rule};
pub use self::datapaths::DatapathChanges;
pub use self::endpoints::{EndpointCommands, check_labels};
pub use self::failure::{Failure, FailureKind};
pub use self::handover::Handover;
pub use self::io::{
    AddressMessage, AttachPoint, AttachResult, DrainProgress, Effect, Input, Pending, ReplyData, Setting,
    SurveyDetails, SurveyRequester, Ticket,
};
pub use self::journal::{EventKind, SavedJournal};
pub use self::kubernetes::{ClusterPolicy, ClusterView, RunningPods};
pub use self::mesh::{Duplicate, Key, Links, Macs, Mesh};
pub use self::objects::Object;
pub use self::objects::selection::ChosenAddress;
pub use self::objects::trust::Cancellation;
pub use self::passwords::PasswordOrigin;
pub use self::problems::{Check, find_problems, keep_problems_of};
pub use self::review::LastRun;
use self::services::Services;
pub use self::status::{
    Counters, Directory, GatewayState, GatewayView, Judge, PolicyInForce, PolicyView, ServiceState, ServiceView, Status,
};
pub use self::takeovers::TAKEOVER_TIMEOUT;
pub use self::time::{Now, run_number};
pub use self::trust::EPHEMERAL_TIMEOUT;
pub use self::trust::joining::{Joined, Joining, Verdict};
pub use self::waits::Goal;

use self::access::Access;
use self::admission::Admission;
use self::containers::Containers;
use self::datapaths::Datapaths;
use self::derive::Derived;
use self::discovery::Discovery;
use self::endpoints::{AddressRequest, Attaches};
use self::exposure::Exposure;
use self::fleet::{Fleet, Shares};
use self::gateways::Gateways;
use self::homes::Homes;
use self::journal::Journal;
use self::kernel::Kernel;
use self::kubernetes::Cluster;
use self::networks::Networks;
use self::objects::Objects;
use self::objects::addresses::Reservations;
use self::outbox::{Disk, Outbox};
use self::pairing::Pairing;
use self::passwords::Passwords;
use self::remembered_warnings::RememberedWarnings;
use self::state::{KnownHosts, State};
use self::survey::Surveys;
use self::takeovers::Takeovers;
use self::trust::{Registrar, Trust};
use self::waits::Waits;

/// The interval at which gateways, the resolver's clients and the fast datapath's peers are refreshed, while there are
/// any. It is a fraction of the two seconds after which a gateway fails over.
const REFRESH_INTERVAL: Duration = Duration::from_millis(500);
/// The interval at which expired MACs, records, objects and peers are cleaned up.
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(10);

/// The identity, saved state and facts about the host with which a peer starts.
#[derive(Debug)]
pub struct Start {
    /// The peer's key pair.
    pub identity: Identity,
    /// The key derived from the password that the peer was launched with.
    pub password: Option<Psk>,
    /// True if the last run had neither a password nor a certificate.
    pub had_no_password: bool,
    /// The state that the last run saved.
    pub state: State,
    /// The error of writing the state at the start, if that failed.
    pub disk_failure: Option<String>,
    /// The host's ends of containers' interfaces, if they could be listed.
    pub ports: Option<BTreeSet<String>>,
    /// The host's addresses.
    pub addresses: Vec<Cidr>,
    /// The last known state of the Kubernetes cluster, if this host is a node of one.
    pub cluster: Option<ClusterView>,
    /// The handover from the running router that this one replaces, if there is one.
    pub handover: Option<Handover>,
    /// The seeds of all the peer's randomness: one for the router, one for the allocator.
    pub seeds: [[u8; 32]; 2],
}

/// An error that prevents a peer from starting.
#[derive(Debug, Error)]
pub enum StartError {
    /// The saved address pools do not fit the settings.
    #[error(transparent)]
    Pools(#[from] weft_ipam::LoadError),
    /// The peer's own entries exceed the limits of gossip.
    #[error(transparent)]
    Gossip(#[from] weft_gossip::StartError),
    /// The running router that was to be replaced has another peer name.
    #[error("the running router is the peer {0}, and this one would be another: give the same --name and --state-dir")]
    OtherPeer(PeerName),
    /// The saved certificate is for another peer name or key.
    #[error(
        "this host's certificate is for the peer {0}: launch it with `--name {0}`, or without --name if it has joined by an invitation"
    )]
    OtherSubject(PeerName),
}

/// A complete peer, without its host. Call [`Peer::poll_effect`] until it returns `None` after every input and command.
pub struct Peer {
    config: Config,
    mesh: Mesh,
    objects: Objects,
    containers: Containers,
    homes: Homes,
    networks: Networks,
    exposure: Exposure,
    access: Access,
    gateways: Gateways,
    services: Services,
    datapaths: Datapaths,
    cluster: Cluster,
    /// The generated passwords; `None` on a host that is given one, or once certificates are enforced.
    pairing: Option<Pairing>,
    passwords: Passwords,
    trust: Trust,
    registrar: Registrar,
    /// The network's settings, once a target has reported settings that differ from this run's.
    adopted: Option<BTreeMap<String, String>>,
    surveys: Surveys,
    discovery: Discovery,
    journal: Journal,
    waits: Waits,
    takeovers: Takeovers,
    /// The commands that wait for the allocator, with the address that each is about.
    allocations: BTreeMap<Ticket, Option<AddressRequest>>,
    attaches: Attaches,
    upkeep: Upkeep,
    warnings: RememberedWarnings,
    derived: Derived,
    kernel: Kernel,
    outbox: Outbox,
    effects: VecDeque<Effect>,
}

/// The timers and counters of a peer's periodic work, and the state that the work keeps between its runs.
struct Upkeep {
    next_refresh: Instant,
    next_maintenance: Instant,
    /// The number of refreshes so far. Derivation steps that depend on time have this count as an input.
    refreshes: u64,
    /// The number of maintenance runs so far, which derivation steps use in the same way.
    maintenances: u64,
    /// The number of changes of the set of reachable peers.
    peer_changes: u64,
    /// The moment that the allocator was last given the uptime for.
    uptime_set: Instant,
    reservations: Reservations,
    fleet: Fleet,
    shares: Shares,
    host_name: Option<weft_wire::Nickname>,
    /// The number of connections that ended after they were established.
    terminations: u64,
    /// The number of errors that the mesh has reported.
    mesh_errors: u64,
    /// The traffic that the host has last reported.
    load: Load,
    /// The times at which the problems of the last survey began, by their ids.
    surveyed_onsets: BTreeMap<String, u64>,
    is_stopping: bool,
    /// True if the host is being reset, so that it will not be back.
    is_leaving: bool,
}

impl Peer {
    /// Starts a peer.
    ///
    /// # Errors
    /// Fails if the saved state or the handover does not fit the settings; see [`StartError`].
    pub fn new(mut config: Config, mut start: Start, now: Now) -> Result<Self, StartError> {
        let mut handover = start.handover.take();
        if let Some(handover) = &handover {
            handover.ensure_same_peer(config.name)?;
            // A start after a crash never picks this run number, so the number need not be on the disk before it is
            // used.
            config.generation = handover.generation.saturating_add(1);
            config.uid = PeerUid(handover.uid);
            // The predecessor has kept the list of interfaces up to date.
            start.ports = None;
        }
        if let Some(trust) = &start.state.sections.trust {
            let subject = trust.certificate.subject;
            if subject != trust::subject(&start.identity, config.name) {
                return Err(StartError::OtherSubject(subject.name));
            }
            start.password = None;
            if trust.is_ephemeral() && config.is_rule_enabled(Rule::Observers) {
                // The electors must not lose their majority when a group shrinks.
                config.ipam.init = weft_ipam::BootstrapMode::Observer;
            }
        }

        let have_names_moved = config.dns.as_ref().is_some_and(|dns| start.state.move_names_to(dns.domain.as_str()));
        let Start { state, password, .. } = &start;
        let sections = &state.sections;
        let at = now.instant;
        let passwords = Passwords::new(state, password.as_ref());
        let pairing = Pairing::new(state, password.is_some());
        let psks = match (&sections.trust, &pairing) {
            (Some(trust), _) => trust::psks(trust),
            (None, Some(pairing)) => pairing.keys(),
            (None, None) => passwords.keys(),
        };
        let mut mesh = start_mesh(&config, &start, handover.as_mut(), psks, pairing.is_some(), now)?;
        passwords.publish(&mut mesh, at);
        let mut warnings = RememberedWarnings::default();
        if let Some(objection) = passwords.warning_if_removed(password.as_ref()) {
            warnings.add(objection);
        }

        let known_hosts = if config.mesh.resume { state.known_hosts.clone() } else { KnownHosts::new() };
        let mut peer = Self {
            objects: Objects::new(state),
            containers: Containers::new(sections, start.ports.as_ref(), &mesh, at),
            homes: Homes::new(state.history.homes.clone(), !state.names.is_empty()),
            networks: Networks::new(sections, config.bridge.clone(), &mut mesh, at),
            exposure: Exposure::new(sections),
            access: Access::default(),
            gateways: Gateways::default(),
            services: Services::default(),
            datapaths: Datapaths::default(),
            cluster: Cluster::new(sections),
            pairing,
            passwords,
            trust: Trust::new(&start.identity, config.name),
            registrar: Registrar::default(),
            adopted: None,
            surveys: Surveys::default(),
            discovery: Discovery::new(now),
            journal: Journal::default(),
            waits: Waits::default(),
            takeovers: Takeovers::default(),
            allocations: BTreeMap::new(),
            attaches: Attaches::default(),
            upkeep: Upkeep {
                next_refresh: at,
                next_maintenance: at,
                refreshes: 0,
                maintenances: 0,
                peer_changes: 0,
                uptime_set: at,
                reservations: Reservations::default(),
                fleet: Fleet::new(known_hosts, &mut mesh, at),
                shares: Shares::new(handover.is_some(), at),
                host_name: None,
                terminations: 0,
                mesh_errors: 0,
                load: Load::default(),
                surveyed_onsets: BTreeMap::new(),
                is_stopping: false,
                is_leaving: false,
            },
            warnings,
            derived: Derived::new(!sections.bindings.is_empty(), at),
            kernel: Kernel::default(),
            outbox: Outbox::new(Disk::new(
                state,
                start.disk_failure.clone(),
                config.is_rule_enabled(Rule::SaveFirst),
                now,
            )),
            effects: VecDeque::new(),
            mesh,
            config,
        };

        if have_names_moved {
            peer.outbox.disk.set_names(peer.mesh.names().clone());
        }
        peer.derive_trust(now);
        peer.set_addresses(start.addresses);
        if let Some(view) = start.cluster {
            peer.handle(Input::Cluster(Box::new(view)), now);
        }
        if let Some(handover) = handover {
            peer.resume(handover, now);
        }
        if let Some(pairing) = &mut peer.pairing
            && start.had_no_password
            && start.state.sections.pairing.is_none()
        {
            pairing.close(&start.state, &mut peer.mesh, now);
        }
        peer.derive(now);
        peer.handle_mesh_events(now);
        peer.mesh.complete_start(at);
        Ok(peer)
    }

    /// Restores the predecessor's state in the parts, before anything is derived from them.
    fn resume(&mut self, handover: Handover, now: Now) {
        self.gateways = Gateways::resume(handover.gateways, now.instant);
        self.containers.scoping.resume(handover.tenures, now.instant);
        self.derived.quarantines.resume(handover.quarantines, now.instant);
        self.containers.endpoints.expect(&handover.expected_ports, now.instant);
        self.handle_mesh_events(now);
        self.mesh.router.finish_resuming(now.instant);
        self.handle_mesh_events(now);
        let connected = self.mesh.router.connected().into_iter();
        self.passwords.rejoining.neighbours = connected.filter(|peer| handover.standings.contains(peer)).collect();
        if handover.is_up_to_date {
            self.derived.inherit(self.cluster.is_behind());
        }
    }

    /// Handles all events of the mesh, however many there are.
    fn handle_mesh_events(&mut self, now: Now) {
        loop {
            if let Some(event) = self.mesh.poll_event(now.instant) {
                self.on_mesh(event, now);
                continue;
            }
            let has_more = self.mesh.has_events();
            self.mesh.end_turn();
            if !has_more {
                return;
            }
        }
    }

    /// Returns the next effect for the host; `None` when there are none left, or when the host should poll its inputs.
    #[expect(clippy::wildcard_enum_match_arm, reason = "all other effects are the host's")]
    pub fn poll_effect(&mut self, now: Now) -> Option<Effect> {
        self.set_uptime(now);
        // The mesh's change counts at the last derivation. The mesh may change later without an event for the peer.
        let mut derived_from = None;
        loop {
            if let Some(effect) = self.effects.pop_front() {
                match effect {
                    Effect::Reply(step, result) if self.attaches.awaits(step) => {
                        self.endpoints(now).handle_step(step, result);
                        derived_from = None;
                    }
                    effect => return Some(effect),
                }
            } else if let Some(event) = self.mesh.poll_event(now.instant) {
                self.on_mesh(event, now);
                derived_from = None;
            } else if derived_from == Some(self.mesh.changes()) {
                self.mesh.end_turn();
                return None;
            } else {
                self.advance_takeovers(now);
                self.derive(now);
                self.flush_outbox(now);
                self.advance_waits(now);
                derived_from = Some(self.mesh.changes());
            }
        }
    }

    /// Returns the time at which [`Input::Timeout`] is due, and the name of the timer.
    pub fn poll_timeout(&self, now: Now) -> (Instant, &'static str) {
        let timers = [
            (self.mesh.has_events().then_some(now.instant), "more gossip"),
            (self.needs_refresh().then_some(self.upkeep.next_refresh), "refresh"),
            (self.derived.poll_timeout(), "startup grace"),
            (self.services.poll_timeout(), "lost backends"),
            (self.homes.poll_timeout(), "new home"),
            (self.outbox.poll_timeout(now), "outbox"),
            (self.objects.poll_timeout(), "commit"),
            (self.passwords.poll_timeout(), "commit"),
            (self.surveys.poll_timeout(), "survey"),
            (self.waits.poll_timeout(), "other hosts"),
            (self.takeovers.poll_timeout(), "takeover"),
            (self.trust.poll_timeout(), "unlocked key or departure"),
            (self.containers.dry_run_labels.poll_timeout(), "dry run"),
            (self.attaches.poll_timeout(), "attach"),
            (self.derived.quarantines.poll_timeout(), "reused address"),
            (self.upkeep.shares.poll_timeout(), "grace for newer rings"),
        ];
        timers
            .into_iter()
            .filter_map(|(at, why)| Some((at?, why)))
            .chain(self.mesh.poll_timeout())
            .fold((self.upkeep.next_maintenance, "maintenance"), Ord::min)
    }

    /// Returns the peer's current settings.
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// Returns the mesh, which holds connections, routes, addresses, names and MACs.
    pub fn mesh(&self) -> &Mesh {
        &self.mesh
    }

    /// Returns the state that this host's kernel should have.
    pub fn desired(&self) -> &Desired {
        &self.kernel.desired
    }

    /// Returns whether all changes are on the disk, or writing has failed.
    pub fn is_saved(&self) -> bool {
        self.outbox.disk.is_saved_or_failed()
    }

    /// Returns a read-only view of all the peer's parts, for queries.
    pub fn status(&self) -> Status<'_> {
        Status {
            config: &self.config,
            mesh: &self.mesh,
            objects: &self.objects,
            containers: &self.containers,
            homes: &self.homes,
            networks: &self.networks,
            exposure: &self.exposure,
            gateways: &self.gateways,
            services: &self.services,
            datapaths: &self.datapaths,
            discovery: &self.discovery,
            cluster: &self.cluster,
            pairing: self.pairing.as_ref(),
            passwords: &self.passwords,
            trust: &self.trust,
            upkeep: &self.upkeep,
            warnings: &self.warnings,
            derived: &self.derived,
            kernel: &self.kernel,
            outbox: &self.outbox,
        }
    }

    /// Returns the settings that this host must restart with, if it has found that its network uses others.
    pub fn adopted(&self) -> Option<&BTreeMap<String, String>> {
        self.adopted.as_ref()
    }

    /// Returns whether this host may be about to adopt its network's settings: a target is being dialled for the first
    /// time, and none has answered.
    pub fn awaits_settings(&self) -> bool {
        let router = &self.mesh.router;
        if router.settings().adoptable.is_empty() || !router.connected().is_empty() {
            return false;
        }
        router.targets().iter().any(|target| target.state == TargetState::Dialling && target.last_error.is_none())
    }

    /// Returns the mesh mutably, so that the simulation can play a member that breaks the rules.
    pub fn mesh_mut(&mut self) -> &mut Mesh {
        &mut self.mesh
    }

    /// Returns whether the peer can hand over: all effects and events have been handled, and the state is saved.
    pub fn is_at_rest(&self) -> bool {
        self.effects.is_empty() && !self.mesh.has_events() && self.is_saved()
    }

    /// Sends the changes that gossip is still batching, which a successor would not send.
    pub fn flush_gossip(&mut self, now: Now) {
        self.mesh.flush_gossip(now.instant);
    }

    /// Returns the state that a successor needs. Call this once the peer [is at rest](Self::is_at_rest).
    ///
    /// # Errors
    /// Fails if the last write failed, since the successor would not find the state on the disk.
    pub fn handover(&self, now: Now) -> Result<Handover, Failure> {
        self.outbox.disk.ensure_writable()?;
        let mesh = &self.mesh;
        let at = now.instant;
        Ok(Handover {
            name: mesh.name(),
            uid: mesh.info().uid.0,
            started: mesh.info().started,
            generation: mesh.generation(),
            router: mesh.router.hand_over(at),
            gossip: mesh.hand_over_gossip(at),
            leases: mesh.ipam.leases(),
            gateways: self.gateways.hand_over(at),
            tenures: self.containers.scoping.hand_over(at),
            quarantines: self.derived.quarantines.hand_over(at),
            expected_ports: self.containers.endpoints.expected_ports(),
            standings: self.passwords.rejoining.neighbours.clone(),
            is_up_to_date: self.derived.is_up_to_date(),
            journal: Some(self.journal.saved().clone()),
        })
    }

    /// Returns the method by which the network admits hosts.
    fn admission(&self) -> Admission {
        Admission::of(self.objects.trust.as_ref(), self.config.mesh.password)
    }

    /// Gives the allocator the uptime, by which it counts leases.
    fn set_uptime(&mut self, now: Now) {
        if self.upkeep.uptime_set != now.instant {
            self.upkeep.uptime_set = now.instant;
            self.mesh.ipam.set_uptime(now.uptime, now.instant);
        }
    }
}

/// Creates the router, the allocator and the name table from the saved state and any handover, and joins them in a
/// mesh.
fn start_mesh(
    config: &Config,
    start: &Start,
    handover: Option<&mut Handover>,
    psks: Vec<Psk>,
    pairs: bool,
    now: Now,
) -> Result<Mesh, StartError> {
    let state = &start.state;
    let [router_seed, ipam_seed] = start.seeds;

    let mut targets = config.mesh.targets.clone();
    for target in state.sections.targets.iter().filter_map(|text| text.parse().ok()) {
        if config.mesh.resume && !targets.contains(&target) {
            targets.push(target);
        }
    }

    let started = handover.as_ref().map_or(time::started(config.generation), |handover| handover.started);
    let mut router = Router::new(config.router(start.identity.clone(), psks, started), router_seed, now.instant);
    let is_new = state.sections.bindings.is_empty() && state.pools.iter().all(|pool| pool.ring.is_none());
    *router.settings_mut() = config.network_settings(is_new);
    let mut resumed = None;
    if let Some(handover) = handover {
        let is_same_network = router.resume(handover.router.clone(), now.instant);
        if is_same_network {
            resumed = Some(handover);
        } else {
            handover.is_up_to_date = false;
        }
    }
    if pairs {
        router.start_pairing(match &state.sections.pairing {
            Some(saved) if config.is_rule_enabled(Rule::UsedNames) => saved.hosts.clone(),
            Some(_) | None => Acquaintances::default(),
        });
    }
    router.connect(&targets, true, now.instant);

    let pools = PoolsConfig {
        us: config.name,
        pools: config.ipam.pools.clone(),
        default_subnets: config.ipam.default_subnets.clone(),
        init: config.ipam.init.clone(),
        targets: targets.len(),
        shared: config.ipam.shared,
        times: config.ipam.times,
        rules: config.ipam.rules,
        uptime: now.uptime,
    };
    let ipam = Pools::new(pools, state.pools.clone(), ipam_seed, now.instant)?;

    let domain = config.dns.as_ref().map(|dns| dns.domain.clone());
    let mut names = NameTable::new(config.name);
    for saved in &state.names {
        if let Some(name) = domain.as_ref().and_then(|domain| Name::new(&saved.name, domain).ok()) {
            // The names fit into the table, since the last run had them all.
            let _ = names.add_own(name, &saved.container, saved.addr);
        }
    }

    let settings = mesh::Settings {
        name: config.name,
        info: config.peer_info(trust::subject(&start.identity, config.name), started),
        mac_gossip: config.mesh.mac_gossip,
        generation: config.generation,
    };
    let mut mesh = Mesh::new(settings, router, ipam, mesh::Names::new(names, domain), now.instant)?;
    mesh.set_max_generation(time::max_run_number(now.unix_seconds()));
    if let Some(handover) = resumed {
        mesh.resume_gossip(&handover.gossip, now.instant);
        mesh.ipam.resume_leases(&handover.leases, now.instant);
    }
    Ok(mesh)
}
