//! The node: the peer on this host.
//!
//! One task runs one loop in a fixed order: carry out all of the peer's effects ([`effects`]); replace the forwarding
//! snapshot if it changed; wait for input, a data-plane report or a deadline. The wiring between the peer's state
//! machines is in the crate `peer`.
//!
//! The loop never waits for the disk: a thread writes the state, and anything that depends on a change is queued until
//! the change is persisted ([`persisted`]).

mod bindings;
mod containers;
pub(crate) mod datapaths;
mod dead_containers;
mod default_ranges;
mod disk_waits;
mod effects;
mod forwarding;
mod gateways;
mod inner_addresses;
mod kubernetes;
mod labels;
mod last_neighbours;
mod macs;
mod names;
mod networks;
mod nickname;
mod objects;
pub(crate) mod passwords;
mod persisted;
mod policies;
mod rejoin;
mod requests;
mod restarts;
mod revocation;
mod services;
mod settings;
mod shared;
mod state_recovery;
mod status;
pub(crate) mod survey;
mod watchdog;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::mpsc;
use tracing::{info, warn};
use weft_api::ContainerId;
use weft_engines::attach::HOST_PREFIX;
use weft_ipam::RequestId;
use weft_linux::attach::has_ipv6;
use weft_linux::ports::PortWatch;
use weft_peer::{Key, Peer};
use weft_router::ConnId;
use weft_router::networks::Networks;
use weft_wire::{Nickname, PeerName};

use crate::config::Config;
use crate::event::Input;
use crate::host::Host;
use crate::kubernetes::Kubernetes;
use crate::machine_identity::AnotherMachine;
use crate::run;
use crate::run::unix_seconds;
use crate::state::Outcome;
use crate::streams::Streams;
use crate::vxlan::HostVxlan;
pub(crate) use bindings::registered;
use containers::Containers;
use datapaths::Datapaths;
use gateways::Gateways;
use inner_addresses::InnerAddress;
pub(crate) use inner_addresses::{gateway_holder, service_holder};
use kubernetes::Cluster;
use last_neighbours::LastNeighbours;
use macs::Placements;
pub(crate) use names::Names;
use passwords::Passwords;
pub(crate) use persisted::Persisted;
use policies::Policies;
use rejoin::Rejoining;
use requests::Waiting;
use services::Services;
use survey::Surveys;
use watchdog::Turns;
use weft_dataplane::{Activity, DataPlane, Egress, GotResponse, Report, Sighting};

/// How often MACs are aged and the report's slow parts are looked at.
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(10);
/// How often to check whether neighbours respond to the traffic sent to them.
const TRAFFIC_INTERVAL: Duration = Duration::from_millis(500);
/// Inputs, or reports, handled before the peer's effects are carried out, so that a flood of one kind of input
/// cannot keep the deadlines from being met.
const BUDGET: usize = 64;

/// The peer and its host.
pub(crate) struct Node {
    config: Config,
    persisted: Persisted,
    peer: Peer,
    passwords: Passwords,
    rejoining: Rejoining,
    containers: Containers,
    policies: Policies,
    cluster: Cluster,
    gateways: Gateways,
    last_neighbours: LastNeighbours,
    services: Services,
    /// Processes that had exited at the last review but still held resources.
    ended: BTreeSet<ContainerId>,
    /// Addresses of gateways and services that were gone at the last review.
    orphans: BTreeSet<InnerAddress>,
    names: Names,
    /// Refused container names, so that each is logged once.
    refused_names: BTreeSet<String>,
    placements: Placements,
    /// When MACs were registered whose ports need not be there yet.
    making: BTreeMap<Key, Instant>,
    ports: PortWatch,
    /// Who has which network, and under which number.
    networks: Networks,
    mesh: Mesh,
    host: Host,
    datapaths: Datapaths,
    streams: Streams,
    data: DataPlane,
    waiting: BTreeMap<RequestId, Waiting>,
    /// How many requests the node itself has made of the allocator.
    own_requests: u64,
    inputs: mpsc::Receiver<Input>,
    reports: mpsc::Receiver<Report>,
    turns: Turns,
    surveys: Surveys,
}

/// What the data plane needs for each connection, and what the host was told of the peer.
#[derive(Default)]
struct Mesh {
    /// Keys to seal with towards each connection.
    sessions: BTreeMap<ConnId, Egress>,
    /// The traffic on each connection.
    activity: BTreeMap<ConnId, Arc<Activity>>,
    /// What is sent to each peer, if it matters.
    demand: BTreeMap<PeerName, Arc<Activity>>,
    /// The host name at the last check.
    host_name: Option<Nickname>,
    /// Reachable and known peers, as last reported to the service manager.
    standing: Option<(usize, usize)>,
    /// Connections that ended after they were established.
    terminations: u64,
    /// The containers' ports that get BIG TCP packets.
    big_tcp_ports: BTreeSet<String>,
    /// The forwarding snapshot is out of date.
    stale: bool,
}

/// The parts a node is put together from.
pub(crate) struct Parts {
    pub(crate) config: Config,
    pub(crate) persisted: Persisted,
    pub(crate) peer: Peer,
    pub(crate) passwords: Passwords,
    pub(crate) kubernetes: Option<Kubernetes>,
    pub(crate) names: Names,
    pub(crate) networks: Networks,
    pub(crate) host: Host,
    pub(crate) vxlan: HostVxlan,
    pub(crate) streams: Streams,
    pub(crate) data: DataPlane,
    pub(crate) inputs: mpsc::Receiver<Input>,
    pub(crate) reports: mpsc::Receiver<Report>,
}

/// What ended a wait of the loop.
enum WakeReason {
    Inputs(Vec<Input>),
    Outcome(Outcome),
    Reports(Vec<Report>),
    Cluster,
    Enforced(PeerName),
    Deadline,
    Look,
    Maintenance,
}

impl Node {
    pub(crate) fn new(parts: Parts) -> Self {
        let (state, netlink) = (&parts.persisted.state, parts.host.netlink());
        Self {
            containers: Containers::at_start(state),
            policies: Policies::at_start(state),
            gateways: Gateways::at_start(state, &netlink, &parts.config.host.bridge),
            services: Services::at_start(state, netlink.clone()),
            ended: BTreeSet::new(),
            orphans: BTreeSet::new(),
            ports: PortWatch::start(netlink, HOST_PREFIX, parts.host.kept_ports()),
            persisted: parts.persisted,
            peer: parts.peer,
            passwords: parts.passwords,
            rejoining: Rejoining::default(),
            cluster: Cluster::new(parts.kubernetes),
            last_neighbours: match parts.config.mesh.resume {
                true => LastNeighbours::load(&parts.config.state_dir),
                false => LastNeighbours::default(),
            },
            names: parts.names,
            refused_names: BTreeSet::new(),
            placements: Placements::default(),
            making: BTreeMap::new(),
            networks: parts.networks,
            mesh: Mesh::default(),
            host: parts.host,
            datapaths: Datapaths::new(parts.vxlan),
            streams: parts.streams,
            data: parts.data,
            waiting: BTreeMap::new(),
            own_requests: 0,
            inputs: parts.inputs,
            reports: parts.reports,
            config: parts.config,
            turns: Turns::new(Instant::now()),
            surveys: Surveys::default(),
        }
    }

    /// Runs until somebody stops the router.
    ///
    /// # Errors
    /// [`AnotherMachine`] if the state turns out to be a copy.
    pub(crate) async fn run(mut self) -> anyhow::Result<()> {
        let mut maintenance = tokio::time::interval(MAINTENANCE_INTERVAL);
        maintenance.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut traffic = tokio::time::interval(TRAFFIC_INTERVAL);
        traffic.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        self.route_answers().await;
        self.review_fast_datapath();
        self.publish_passwords();
        self.follow_cluster();
        if self.network().default_subnet6.is_some() && !has_ipv6() {
            warn!("this host has no IPv6, so its containers get IPv4 addresses only");
        }
        loop {
            self.carry_out().await;
            let deadline = self.deadline();
            let (mut inputs, mut reports) = (Vec::new(), Vec::new());
            self.turns.end(Instant::now());
            let woken = tokio::select! {
                1.. = self.inputs.recv_many(&mut inputs, BUDGET) => WakeReason::Inputs(inputs),
                Some(outcome) = self.persisted.outcome() => WakeReason::Outcome(outcome),
                1.. = self.reports.recv_many(&mut reports, BUDGET) => WakeReason::Reports(reports),
                () = Kubernetes::changed(&mut self.cluster.kubernetes) => WakeReason::Cluster,
                Some(peer) = self.policies.released() => WakeReason::Enforced(peer),
                () = tokio::time::sleep_until(deadline.into()) => WakeReason::Deadline,
                _ = traffic.tick() => WakeReason::Look,
                _ = maintenance.tick() => WakeReason::Maintenance,
            };
            self.turns.begin(Instant::now());
            match woken {
                WakeReason::Inputs(inputs) => {
                    if self.handle_inputs(inputs).await.is_break() {
                        self.stop().await;
                        return Ok(());
                    }
                }
                WakeReason::Outcome(outcome) => self.handle_outcome(outcome)?,
                WakeReason::Reports(all) => all.into_iter().for_each(|one| self.handle_report(one)),
                WakeReason::Cluster => self.follow_cluster(),
                WakeReason::Enforced(peer) => self.peer.handle_enforced(peer, Instant::now()),
                WakeReason::Deadline => {
                    self.tell_uptime();
                    self.peer.handle_timeout(Instant::now());
                }
                WakeReason::Look => self.look_at_traffic(),
                WakeReason::Maintenance => self.maintain().await,
            }
        }
    }

    fn deadline(&self) -> Instant {
        if self.peer.has_effects() || !self.placements.is_empty() {
            return Instant::now();
        }
        let far = Instant::now() + Duration::from_secs(3600);
        self.peer.poll_timeout().map_or(far, |(at, _)| at)
    }

    /// Gives the allocator the uptime, including time suspended. Call before using the allocator.
    fn tell_uptime(&mut self) {
        self.peer
            .ipam
            .set_uptime(weft_linux::uptime(), Instant::now());
    }

    /// Breaks if the router is to stop.
    async fn handle_inputs(&mut self, inputs: Vec<Input>) -> ControlFlow<()> {
        self.tell_uptime();
        for input in inputs {
            let now = Instant::now();
            match input {
                Input::Stop => return ControlFlow::Break(()),
                Input::Settings(args) => self.reload_settings(&args),
                Input::Request(request) => self.handle_request(request).await,
                Input::Accepted { stream, remote } => {
                    if let Some(conn) = self.peer.router.handle_accepted(remote, now) {
                        self.streams.open(conn, stream);
                    }
                }
                Input::Dialed { conn, outcome } => match outcome {
                    Ok((stream, remote)) => {
                        self.streams.open(conn, stream);
                        self.peer.router.handle_dialed(conn, remote, now);
                    }
                    Err(why) => self.peer.router.handle_dial_failed(conn, why, now),
                },
                Input::Bytes { conn, bytes } => self.peer.router.handle_bytes(conn, &bytes, now),
                Input::Closed { conn, why } => self.handle_closed(conn, why),
                Input::VxlanProbe(frame) => self.peer.router.handle_vxlan_probe(&frame, now),
            }
        }
        ControlFlow::Continue(())
    }

    fn handle_outcome(&mut self, outcome: Outcome) -> Result<(), AnotherMachine> {
        match outcome {
            Outcome::Done(done) => self.persisted.note(done),
            Outcome::Covered => self.host.warn(
                "the state directory was replaced, perhaps by a mount over it. It is not written to, and this peer's state is in the one below: stop weft, bring the two together, and launch it"
                    .to_owned(),
            ),
            // No farewell: peers would attribute it to the host that owns this name.
            Outcome::AnotherMachine => return Err(AnotherMachine),
        }
        Ok(())
    }

    fn handle_closed(&mut self, conn: ConnId, why: String) {
        self.streams.close(conn);
        self.peer.router.handle_closed(conn, why, Instant::now());
    }

    fn handle_report(&mut self, report: Report) {
        let now = Instant::now();
        match report {
            Report::Heartbeat {
                conn,
                from,
                heartbeat,
            } => self
                .peer
                .router
                .handle_heartbeat(conn, from, heartbeat, now),
            Report::Probed { conn, answer } => self.peer.router.handle_probed(conn, answer, now),
            Report::TooLong { conn, size } => {
                let size = u16::try_from(size).unwrap_or(u16::MAX);
                self.peer.router.handle_too_long(conn, size, now);
            }
            Report::RekeyDue { conn } => self.peer.router.handle_rekey_due(conn, now),
            Report::Seen(sighting) => {
                let Sighting { network, mac, at } = sighting;
                self.peer.handle_sighting((network, mac), at, now);
                self.data.heard(&sighting);
            }
        }
    }

    /// Reports to the router where frames were sent since the last call, and whether anything came back.
    fn look_at_traffic(&mut self) {
        let now = Instant::now();
        for (conn, activity) in &self.mesh.activity {
            if let Some(GotResponse(heard)) = activity.take() {
                self.peer.router.handle_traffic(*conn, heard, now);
            }
        }
        for (conn, ip) in self.streams.stranded() {
            self.handle_closed(
                conn,
                format!("this host does not have the address {ip} any more"),
            );
        }
        for (peer, _) in self.mesh.demand.iter().filter(|(_, d)| d.take().is_some()) {
            self.peer.router.handle_demand(*peer, now);
        }
        // Our counters miss traffic that the kernel forwards, so assume that these peers are in use.
        for peer in self.datapaths.kernel.keys() {
            self.peer.router.handle_demand(*peer, now);
        }
        self.review_fast_datapath();
        self.follow_ports(now);
        self.review_rejoining();
        self.review_gateways(now);
        self.review_services();
        self.review_resolver();
    }

    /// Periodic cleanup: old MACs, leftovers of containers and of an earlier run, and peers that have gone silent.
    async fn maintain(&mut self) {
        let now = Instant::now();
        self.review_macs().await;
        self.review_shared(now);
        self.review_policies();
        self.review_cluster(now);
        self.review_ended().await;
        self.review_restarts();
        self.review_neighbours(now);
        self.hold_inner_addresses(now);
        self.host.drop_unconfirmed(now).await;
        self.datapaths.vxlan.maintain(now).await;
        self.peer.set_subnets(self.host.subnets());
        self.follow_host_name();
        self.peer.set_latest(run::latest(unix_seconds()));
        self.peer.maintain(now);
    }

    /// Shuts down cleanly: peers are notified at once, and the state records a clean stop.
    async fn stop(mut self) {
        info!("stopping");
        let _ = sd_notify::notify(&[sd_notify::NotifyState::Stopping]);
        // Pending address messages are sent before the farewell.
        self.persisted.state.stopped_cleanly = true;
        self.persisted.save();
        self.settle_disk().await;
        self.peer.say_farewell(Instant::now());
        while self.peer.has_effects() {
            self.carry_out().await;
        }
        // The withdrawal leaves by the connections, so they are closed after it was handed out.
        tokio::time::sleep(Duration::from_millis(100)).await;
        self.peer.router.shutdown(Instant::now());
        self.carry_out().await;
        // Peers know that we are stopping, and nothing would maintain the list of allowed senders.
        self.datapaths.vxlan.stop().await;
        tokio::time::sleep(Duration::from_millis(50)).await;
        self.settle_disk().await;
        if let Some(resolver) = self.names.resolver.take() {
            resolver.end().await;
        }
    }

    /// Reports the status to the service manager, if there is one.
    fn tell_manager(&mut self) {
        let reached = self.peer.router.routes().unicast.len();
        let known = self.peer.links().info().len().max(reached);
        if self.mesh.standing.replace((reached, known)) != Some((reached, known)) {
            let status = format!("{reached} of {known} peers connected");
            let _ = sd_notify::notify(&[sd_notify::NotifyState::Status(&status)]);
        }
    }
}
