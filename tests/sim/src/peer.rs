//! One peer: what it is told, what it has on its disk, and while it runs, its machines.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::time::Instant;

use rand_chacha::ChaCha20Rng;
use rand_core::Rng;
use weft_dns::NameTable;
use weft_ipam::{Init, Pools, Rules, Subnet, Times};
use weft_peer::{Config, DnsConfig, Handover, IpamConfig, MeshConfig, Rule, Start, Ticket, run_number};
use weft_router::frames::flood::{DuplicateFilter, FloodNumber};
use weft_router::frames::session::SendSession;
use weft_router::{ConnId, Identity, Psk, Router};
use weft_wire::control::Suite;
use weft_wire::packet::ReceiverIndex;
use weft_wire::{Nickname, PeerName, PeerUid};

use crate::broken::Broken;
use crate::certificates::verify_once;
use crate::clock::Clock;
use crate::commands::Request;
use crate::dataplane::{Forwarding, Receiver};
use crate::disk::{Disk, Drive, Writer};
use crate::kernel::{Driver, Kernel};
use crate::model::domain;
use crate::wires::PORT;
use crate::world::World;
use weft_wire::control::PathOptions;

/// What an operator would give on the command line.
#[derive(Debug, Clone)]
pub(crate) struct Settings {
    pub(crate) nickname: String,
    pub(crate) psk: Option<Psk>,
    /// Peers with the same number have a password in common, and others must not connect.
    pub(crate) network: usize,
    /// The default one first.
    pub(crate) pools: Vec<Subnet>,
    pub(crate) init: Init,
    pub(crate) conn_limit: usize,
    pub(crate) discovery: bool,
    pub(crate) path_options: PathOptions,
    pub(crate) relays: bool,
    pub(crate) targets: Vec<usize>,
    /// How long the electors' business takes.
    pub(crate) times: Times,
    /// All kept, or one broken.
    pub(crate) rules: Rules,
}

pub(crate) struct Peer {
    pub(crate) settings: Settings,
    pub(crate) identity: Identity,
    pub(crate) name: PeerName,
    pub(crate) clock: Clock,
    pub(crate) disk: Disk,
    pub(crate) drive: Drive,
    pub(crate) kernel: Kernel,
    /// Counts the runs, so that nothing meant for one reaches another.
    pub(crate) run: u64,
    /// Its host has no power.
    pub(crate) is_dark: bool,
    pub(crate) up: Option<Up>,
    /// When its machines want to be called.
    pub(crate) due: Option<Instant>,
}

/// A run of a peer, and what its host has for it.
pub(crate) struct Up {
    pub(crate) peer: weft_peer::Peer,
    pub(crate) writer: Writer,
    pub(crate) driver: Driver,
    /// The commands that wait for their replies, each with whether its change has been on the disk.
    pub(crate) requests: BTreeMap<Ticket, (Request, bool)>,
    /// The copy of the names that a resolver answers from.
    pub(crate) names: NameTable,
    /// Bytes of gossip so far.
    pub(crate) gossip_sent: u64,
    pub(crate) sessions: BTreeMap<ConnId, Session>,
    /// Data streams, each with its connection.
    pub(crate) streams: BTreeMap<ConnId, ConnId>,
    pub(crate) stale: bool,
    pub(crate) forwarding: Forwarding,
    pub(crate) receivers: BTreeMap<ReceiverIndex, Receiver>,
    pub(crate) duplicates: DuplicateFilter,
    pub(crate) numbers: FloodNumber,
    /// How many messages were split.
    pub(crate) splits: u32,
}

impl Up {
    pub(crate) fn router(&self) -> &Router {
        self.mesh().router()
    }

    pub(crate) fn ipam(&self) -> &Pools {
        self.mesh().ipam()
    }
}

impl Deref for Up {
    type Target = weft_peer::Peer;

    fn deref(&self) -> &Self::Target {
        &self.peer
    }
}

impl DerefMut for Up {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.peer
    }
}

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
            psk: None,
            network: 0,
            pools: vec!["10.32.0.0/24".parse().unwrap()],
            init: Init::Consensus(None),
            conn_limit: 0,
            discovery: true,
            path_options: PathOptions::default(),
            relays: true,
            targets: Vec::new(),
            times: Times::DEFAULT,
            rules: Rules::KEPT,
        }
    }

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
            clock: Clock::RIGHT,
            disk: Disk::default(),
            drive: Drive::default(),
            kernel: Kernel::default(),
            run: 0,
            is_dark: false,
            up: None,
            due: None,
        }
    }

    /// Another host with a copy of this one's disk.
    pub(crate) fn copy(&self, settings: Settings) -> Self {
        Self {
            settings,
            name: self.name,
            identity: self.identity.clone(),
            disk: self.disk.clone(),
            drive: Drive::default(),
            kernel: Kernel::default(),
            run: 0,
            clock: Clock::RIGHT,
            is_dark: false,
            up: None,
            due: None,
        }
    }

    /// Another one on the same host.
    pub(crate) fn replace(&mut self, settings: Settings, rng: &mut ChaCha20Rng) {
        let (run, is_dark, clock) = (self.run, self.is_dark, self.clock);
        *self = Self { run, clock, is_dark, ..Self::new(settings, rng) };
    }

    pub(crate) fn running(&mut self, run: u64) -> Option<&mut Up> {
        self.up.as_mut().filter(|_| self.run == run)
    }

    pub(crate) fn up(&self) -> &Up {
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
                default_subnets: Vec::new(),
                init: settings.init.clone(),
                shared: false,
                times: settings.times,
                rules: settings.rules,
            },
            dns: Some(DnsConfig { domain: domain(), listen: SocketAddrV4::new(DNS, 53), ttl: 1 }),
            bridge: "weft".to_owned(),
            copied_state: None,
            untold: BTreeSet::new(),
            verify: verify_once,
            broken,
        }
    }
}

impl World {
    /// Starts a peer from its disk, as `src/startup` does.
    pub(crate) fn boot(&mut self, n: usize) {
        let up = self.assemble(n, None);
        self.begin(n, up);
    }

    /// A run that has done nothing yet.
    pub(crate) fn assemble(&mut self, n: usize, handover: Option<Handover>) -> Up {
        let now = self.now_at(n);
        let uid = PeerUid(self.rng.next_u64());
        let seeds = [self.seed_bytes(), self.seed_bytes()];
        let (random, flood_start) = (self.rng.next_u64(), self.rng.next_u32());
        let ports = self.model.port_list(n, 0).present;
        let broken = self.unkept_rule(n);
        let peer = &mut self.peers[n];
        peer.is_dark = false;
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
            (sections.generation, sections.stopped_cleanly) = (generation, false);
            // A new peer does not start without its disk, so its operator makes room.
            disk_failure = peer.drive.failure(self.now).filter(|_| !is_new);
            if disk_failure.is_none() {
                peer.disk = disk.clone();
            }
        }
        let start = Start {
            identity: peer.identity.clone(),
            password: peer.settings.psk.clone(),
            state: disk.load(),
            disk_failure,
            ports: Some(ports),
            addresses: Vec::new(),
            cluster: None,
            handover,
            seeds,
        };
        let run = weft_peer::Peer::new(config, start, now).unwrap();
        Up {
            names: run.mesh().names().clone(),
            forwarding: Forwarding::empty(run.mesh().macs().table().view()),
            peer: run,
            writer: Writer::new(disk),
            driver: Driver::default(),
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

    /// Lets a run begin.
    pub(crate) fn begin(&mut self, n: usize, up: Up) {
        self.peers[n].up = Some(up);
        self.model.engines.note_start(n);
        self.check_kept(n);
        self.work(n);
        // Callers that got no answer, because the peer went, ask again.
        for c in self.model.on(n) {
            self.resend_labels(c);
        }
    }

    /// The run of a peer that is known to be up.
    pub(crate) fn up(&mut self, n: usize) -> &mut Up {
        self.peers[n].up.as_mut().unwrap()
    }
}

pub(crate) const DNS: Ipv4Addr = Ipv4Addr::new(169, 254, 67, 83);
