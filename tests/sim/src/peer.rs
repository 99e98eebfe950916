//! One simulated host: its settings, its disk and, while it runs, its peer.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::time::Instant;

use rand_chacha::ChaCha20Rng;
use rand_core::Rng;
use weft_dns::NameTable;
use weft_ipam::{BootstrapMode, LeaseTimes, Pools, SafetyRules, Subnet};
use weft_peer::{Config, DnsConfig, Handover, IpamConfig, MeshConfig, Rule, Start, Ticket, run_number};
use weft_router::frames::flood::{DuplicateFilter, FloodNumber};
use weft_router::frames::session::SendSession;
use weft_router::{ConnId, Identity, Psk, Router};
use weft_wire::control::{PathOptions, Suite};
use weft_wire::packet::ReceiverIndex;
use weft_wire::{Nickname, PeerName, PeerUid};

use crate::broken::Broken;
use crate::certificates::verify_once;
use crate::clock::Clock;
use crate::commands::Request;
use crate::dataplane::{Forwarding, Receiver};
use crate::disk::{Disk, Drive, Writer};
use crate::kernel::{Kernel, Reconciler};
use crate::model::domain;
use crate::wires::PORT;
use crate::world::World;

/// The settings that an operator would give on the command line.
#[derive(Debug, Clone)]
pub(crate) struct Settings {
    pub(crate) nickname: String,
    /// The password; without one, the host pairs with the hosts that it names.
    pub(crate) psk: Option<Psk>,
    /// The number of the peer's network. Peers with the same number share a password, and others must not connect.
    pub(crate) network: usize,
    /// The address pools, the default one first.
    pub(crate) pools: Vec<Subnet>,
    /// The subnets of the services and gateways that name no address and have no containers.
    pub(crate) default_subnets: Vec<Subnet>,
    pub(crate) init: BootstrapMode,
    pub(crate) conn_limit: usize,
    pub(crate) discovery: bool,
    pub(crate) path_options: PathOptions,
    pub(crate) relays: bool,
    pub(crate) targets: Vec<usize>,
    /// The timers of leases and takeovers.
    pub(crate) times: LeaseTimes,
    /// The safety rules that the allocator keeps: all, or all but one.
    pub(crate) rules: SafetyRules,
}

/// A simulated host, whether its peer runs or not.
pub(crate) struct Peer {
    pub(crate) settings: Settings,
    pub(crate) identity: Identity,
    pub(crate) name: PeerName,
    pub(crate) clock: Clock,
    pub(crate) disk: Disk,
    pub(crate) drive: Drive,
    pub(crate) kernel: Kernel,
    /// The number of the current run, which keeps deliveries for one run from reaching another.
    pub(crate) run: u64,
    /// True if the host has no power.
    pub(crate) is_powered_off: bool,
    pub(crate) up: Option<RunningPeer>,
    /// The peer's next timeout, in the world's time.
    pub(crate) due: Option<Instant>,
}

/// One run of a peer, with the host's state that ends with it.
pub(crate) struct RunningPeer {
    pub(crate) peer: weft_peer::Peer,
    pub(crate) writer: Writer,
    pub(crate) reconciler: Reconciler,
    /// The commands that wait for their replies, each with whether its change has been on the disk.
    pub(crate) requests: BTreeMap<Ticket, (Request, bool)>,
    /// The copy of the names that a resolver answers from.
    pub(crate) names: NameTable,
    /// The bytes of gossip that have been added to the underlay's counters.
    pub(crate) gossip_sent: u64,
    pub(crate) sessions: BTreeMap<ConnId, Session>,
    /// The data streams, each with its control connection.
    pub(crate) streams: BTreeMap<ConnId, ConnId>,
    /// True if `forwarding` has to be rebuilt.
    pub(crate) stale: bool,
    pub(crate) forwarding: Forwarding,
    pub(crate) receivers: BTreeMap<ReceiverIndex, Receiver>,
    pub(crate) duplicates: DuplicateFilter,
    pub(crate) numbers: FloodNumber,
    /// The number of messages that were split into fragments.
    pub(crate) splits: u32,
}

impl RunningPeer {
    pub(crate) fn router(&self) -> &Router {
        self.mesh().router()
    }

    pub(crate) fn ipam(&self) -> &Pools {
        self.mesh().ipam()
    }
}

impl Deref for RunningPeer {
    type Target = weft_peer::Peer;

    fn deref(&self) -> &Self::Target {
        &self.peer
    }
}

impl DerefMut for RunningPeer {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.peer
    }
}

/// The sending side of a link.
pub(crate) struct Session {
    pub(crate) peer: PeerName,
    pub(crate) send: Arc<SendSession>,
    pub(crate) remote: SocketAddr,
    /// The longest datagram that is sent by UDP.
    pub(crate) limit: u16,
    /// The data stream that frames take.
    pub(crate) stream: Option<ConnId>,
}

impl Settings {
    pub(crate) fn new(n: usize) -> Self {
        Self {
            nickname: format!("n{n}"),
            psk: Some(Psk::from_bytes([1; 32].into())),
            network: 0,
            pools: vec!["10.32.0.0/24".parse().unwrap()],
            default_subnets: Vec::new(),
            init: BootstrapMode::Consensus(None),
            conn_limit: 0,
            discovery: true,
            path_options: PathOptions::default(),
            relays: true,
            targets: Vec::new(),
            times: LeaseTimes::DEFAULT,
            rules: SafetyRules::ALL,
        }
    }

    /// Adds a host as a target.
    pub(crate) fn to(mut self, target: usize) -> Self {
        self.targets.push(target);
        self
    }
}

impl Peer {
    pub(crate) fn new(settings: Settings, rng: &mut ChaCha20Rng) -> Self {
        let identity = Identity::generate(rng);
        Self {
            settings,
            name: identity.peer_name(),
            identity,
            clock: Clock::EXACT,
            disk: Disk::default(),
            drive: Drive::default(),
            kernel: Kernel::default(),
            run: 0,
            is_powered_off: false,
            up: None,
            due: None,
        }
    }

    /// Returns another host with this host's identity and a copy of its disk.
    pub(crate) fn copy(&self, settings: Settings) -> Self {
        Self {
            settings,
            name: self.name,
            identity: self.identity.clone(),
            disk: self.disk.clone(),
            drive: Drive::default(),
            kernel: Kernel::default(),
            run: 0,
            clock: Clock::EXACT,
            is_powered_off: false,
            up: None,
            due: None,
        }
    }

    /// Reinstalls the host with a new identity and an empty disk. Its clock, power state and run count stay.
    pub(crate) fn replace(&mut self, settings: Settings, rng: &mut ChaCha20Rng) {
        *self =
            Self { run: self.run, clock: self.clock, is_powered_off: self.is_powered_off, ..Self::new(settings, rng) };
    }

    /// Returns the running peer, if `run` is its current run.
    pub(crate) fn running(&mut self, run: u64) -> Option<&mut RunningPeer> {
        if self.run == run { self.up.as_mut() } else { None }
    }

    pub(crate) fn up(&self) -> &RunningPeer {
        self.up.as_ref().unwrap()
    }

    fn config(&self, uid: PeerUid, generation: u64, broken: Option<Rule>) -> Config {
        let settings = &self.settings;
        let targets = settings.targets.iter().map(|n| format!("n{n}").parse().unwrap());
        Config {
            name: self.name,
            nickname: Nickname::new(&settings.nickname),
            uid,
            generation,
            version: env!("CARGO_PKG_VERSION"),
            mesh: MeshConfig {
                cluster: "weft".to_owned(),
                password: settings.psk.is_some(),
                port: PORT,
                advertised: Vec::new(),
                advertised_names: Vec::new(),
                listens_at: None,
                path_options: settings.path_options,
                relays: settings.relays,
                discovery: settings.discovery,
                conn_limit: settings.conn_limit,
                trusted: Vec::new(),
                trusted_subnets: Vec::new(),
                ciphers: Suite::ALL.to_vec(),
                fast_networks: Vec::new(),
                fast_port: Some(PORT + 1),
                mtu: 1376,
                mac_gossip: true,
                arp_answers: false,
                big_tcp: false,
                targets: targets.collect(),
                resume: true,
            },
            ipam: IpamConfig {
                pools: settings.pools.clone(),
                default_subnets: settings.default_subnets.clone(),
                init: settings.init.clone(),
                shared: false,
                times: settings.times,
                rules: settings.rules,
            },
            dns: Some(DnsConfig { domain: domain(), listen: SocketAddrV4::new(DNS, 53), ttl: 1 }),
            bridge: "weft".to_owned(),
            has_plugin: true,
            copied_state: None,
            unset_network_settings: BTreeSet::new(),
            verify: verify_once,
            disabled_rule: broken,
        }
    }
}

impl World {
    /// Starts a peer from its disk, as `daemon/src/startup` does.
    pub(crate) fn boot(&mut self, n: usize) {
        let up = self.assemble(n, None);
        self.start_run(n, up);
    }

    /// Builds a new run of a peer from its disk or a handover, without starting it.
    pub(crate) fn assemble(&mut self, n: usize, handover: Option<Handover>) -> RunningPeer {
        let now = self.now_at(n);
        let uid = PeerUid(self.rng.next_u64());
        let seeds = [self.seed_bytes(), self.seed_bytes()];
        let random = self.rng.next_u64();
        let flood_start = self.rng.next_u32();
        let ports = self.model.port_list(n, 0).present;
        let broken = self.disabled_rule(n);

        let peer = &mut self.peers[n];
        peer.is_powered_off = false;
        if self.broken == Broken::ForgetfulDisk {
            peer.disk.pools.clear();
        }
        let mut disk = peer.disk.clone();
        let sections = Arc::make_mut(&mut disk.sections);
        let is_new = sections.generation == 0;
        let generation = run_number(now.unix_seconds(), random, sections.generation);
        let config = peer.config(uid, generation, broken);
        let mut disk_failure = None;
        if handover.is_none() {
            sections.generation = generation;
            sections.stopped_cleanly = false;
            // A new peer does not start on a full disk, so its operator is assumed to free some space.
            if !is_new {
                disk_failure = peer.drive.failure(self.now);
            }
            if disk_failure.is_none() {
                peer.disk = disk.clone();
            }
        }

        let start = Start {
            identity: peer.identity.clone(),
            password: peer.settings.psk.clone(),
            had_no_password: !is_new && peer.settings.psk.is_none(),
            state: disk.load(),
            disk_failure,
            ports: Some(ports),
            addresses: Vec::new(),
            cluster: None,
            handover,
            seeds,
        };
        let run = weft_peer::Peer::new(config, start, now).unwrap();
        RunningPeer {
            names: run.mesh().names().clone(),
            forwarding: Forwarding::empty(run.mesh().macs().table().view()),
            peer: run,
            writer: Writer::new(disk),
            reconciler: Reconciler::default(),
            requests: BTreeMap::new(),
            gossip_sent: 0,
            sessions: BTreeMap::new(),
            streams: BTreeMap::new(),
            stale: true,
            receivers: BTreeMap::new(),
            duplicates: DuplicateFilter::default(),
            numbers: FloodNumber::starting_at(flood_start),
            splits: 0,
        }
    }

    /// Starts a run that [`Self::assemble`] has built.
    pub(crate) fn start_run(&mut self, n: usize, up: RunningPeer) {
        self.peers[n].up = Some(up);
        self.model.engines.record_start(n);
        self.check_addresses_kept(n);
        self.run_effects(n);
        // Callers that got no answer from the last run send their requests again.
        for c in self.model.containers_on(n) {
            self.resend_labels(c);
        }
    }

    /// Returns the run of a peer that is known to be up.
    pub(crate) fn up(&mut self, n: usize) -> &mut RunningPeer {
        self.peers[n].up.as_mut().unwrap()
    }
}

/// The address of each host's DNS server.
pub(crate) const DNS: Ipv4Addr = Ipv4Addr::new(169, 254, 67, 83);
