//! What a peer is told when it starts.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr, SocketAddrV4};

use weft_api::Cidr;
use weft_dns::{Domain, Name};
use weft_gossip::{DefaultRange, PeerInfo};
use weft_ipam::{Init, Rules, Subnet, Times};
use weft_router::{Identity, NetworkSettings, Psk, Target};
use weft_trust::{Subject, Verify};
use weft_wire::control::{PathOptions, Suite};
use weft_wire::{Nickname, PeerName, PeerUid};

use crate::Failure;

/// The settings of one run.
#[derive(Debug, Clone)]
pub struct Config {
    /// The peer's name.
    pub name: PeerName,
    /// What people call it at the start.
    pub nickname: Nickname,
    /// Random for each run. A [`crate::Handover`] overrides it, and the number.
    pub uid: PeerUid,
    /// The number of this run, from [`crate::run_number`].
    pub generation: u64,
    /// The release of the program.
    pub version: &'static str,
    /// Connections.
    pub mesh: MeshConfig,
    /// Addresses.
    pub ipam: IpamConfig,
    /// Names; none if DNS is switched off.
    pub dns: Option<DnsConfig>,
    /// The default network's bridge.
    pub bridge: String,
    /// Where the state found at the start was put, if it was a copy of another host's.
    pub copied_state: Option<String>,
    /// The [`NetworkSettings`] that this host was not told, and takes from its targets while it has given out no address.
    pub untold: BTreeSet<String>,
    /// How signatures are checked.
    pub verify: Verify,
    /// The rule that is switched off. Only the simulation does that, to prove that its checks notice.
    pub broken: Option<Rule>,
}

/// Connection settings.
#[derive(Debug, Clone)]
pub struct MeshConfig {
    /// The cluster's name, which is part of every key made from a password.
    pub cluster: String,
    /// Whether hosts need a password or a certificate to join.
    pub password: bool,
    /// The TCP and UDP port.
    pub port: u16,
    /// The addresses at which others reach us, as configured by the operator.
    pub advertised: Vec<SocketAddr>,
    /// Those that are given as names, which the host resolves.
    pub advertised_names: Vec<AdvertisedName>,
    /// The one address that the router listens at; `None` for all.
    pub listens_at: Option<IpAddr>,
    /// What the operator has set for this host's paths.
    pub path_options: PathOptions,
    /// Whether routes between other hosts may lead through this one.
    pub relays: bool,
    /// Whether peers learned by gossip are dialled.
    pub discovery: bool,
    /// The most connections; 0 for no limit.
    pub conn_limit: usize,
    /// The subnets over which frames may go in clear.
    pub trusted: Vec<Cidr>,
    /// The same, as connections are compared with them.
    pub trusted_subnets: Vec<Subnet>,
    /// The ciphers in order of preference.
    pub ciphers: Vec<Suite>,
    /// The port of the fast datapath, unless it is switched off.
    pub fast_port: Option<u16>,
    /// The MTU of containers' interfaces.
    pub mtu: u16,
    /// Whether MACs are published to other peers and accepted from them.
    pub mac_gossip: bool,
    /// Whether we answer address resolution requests on the owner's behalf.
    pub arp_answers: bool,
    /// Whether containers may get TCP packets of more than 64 KiB.
    pub big_tcp: bool,
    /// The peers to dial.
    pub targets: Vec<Target>,
    /// Whether the peers of the last run are connected to, too.
    pub resume: bool,
}

/// A host name at which others reach us.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AdvertisedName {
    /// The name.
    pub name: String,
    /// The port there.
    pub port: u16,
}

/// Address allocation settings.
#[derive(Debug, Clone)]
pub struct IpamConfig {
    /// None if allocation is switched off. Those of IPv4 first; the first of each family is the default one.
    pub pools: Vec<Subnet>,
    /// Where containers get their addresses from: one of each family there are pools of, IPv4 first.
    pub default_subnets: Vec<Subnet>,
    /// How the first ring is made.
    pub init: Init,
    /// Whether another system gives out addresses of the pools, too.
    pub shared: bool,
    /// The durations of leases and takeovers.
    pub times: Times,
    /// The allocator's safety rules, which only the simulation switches off.
    pub rules: Rules,
}

/// The resolver's settings, as far as the peer needs them.
#[derive(Debug, Clone)]
pub struct DnsConfig {
    /// The domain of container names.
    pub domain: Domain,
    /// The address that containers ask, on every host's bridge.
    pub listen: SocketAddrV4,
    /// How long clients may keep an answer, in seconds.
    pub ttl: u32,
}

/// A safety rule of the peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rule {
    /// A connection carries frames only when both ends have the same ring and policies.
    Barrier,
    /// The removal of an object is saved like the object.
    Tombstones,
    /// A revocation ends connections before it publishes the new password.
    DisconnectFirst,
    /// A host leaves a gateway to a candidate of lower rank.
    Ranks,
    /// Rules follow the containers of other hosts.
    RemoteLabels,
    /// A step of the derivation follows the counts of all its inputs.
    Counts,
    /// Replies and address messages wait for the disk.
    SaveFirst,
    /// Only a revision that an admin has signed changes an object.
    SignedObjects,
    /// Its signature covers its time.
    SignedTimes,
    /// A neighbour needs a certificate that an admin has signed.
    Certificates,
    /// A peer's entries count only under its seal.
    Seals,
    /// A revoked host's certificate does not count.
    Revocations,
    /// The roster admits its hosts, whoever has signed their certificates.
    Roster,
    /// A host follows a rotation of the network key.
    Successions,
    /// Hosts with different network keys warn of each other.
    ComparedKeys,
    /// An admin signs its changes anew when the key was replaced without them.
    Resigning,
    /// An ephemeral host is no elector.
    Observers,
    /// An ephemeral host that has vanished is removed.
    Vanishing,
    /// No clock makes an invitation valid again.
    Expiry,
    /// An attach that fails, or gets no interface, is taken back.
    Undo,
    /// A record ends when its owner no longer has it.
    Endings,
    /// A container outside its host's scope matches no selector, and has no name.
    Scopes,
    /// A scoped host gets no name that a container outside its scope has.
    ScopedNames,
    /// A scoped host has the nickname of its record, and carries only what names it.
    ScopedHosts,
    /// A declared service does not take an address that is in use.
    ServiceAddresses,
    /// A MAC or an address has one owner, and no other host sends from it.
    Sources,
    /// A deleted node is taken over only while all listed nodes are in reach.
    AllNodes,
    /// An elector that is a node votes for a takeover only while all listed nodes are in reach.
    NodesVote,
    /// A Node object that was made again is no lease on what the peer owned before.
    NodeUid,
}

impl Config {
    /// Whether a rule holds.
    pub(crate) fn keeps(&self, rule: Rule) -> bool {
        self.broken != Some(rule)
    }

    /// Parses a name in the domain of containers.
    pub(crate) fn parse_name(&self, text: &str) -> Result<Name, Failure> {
        Name::new(text, self.domain()?).map_err(Failure::bad)
    }

    /// The domain of containers.
    pub(crate) fn domain(&self) -> Result<&Domain, Failure> {
        self.dns.as_ref().map(|dns| &dns.domain).ok_or_else(|| Failure::missing("DNS is switched off (--no-dns)"))
    }

    /// The port of the fast datapath, or why it is off.
    pub fn fast_datapath(&self) -> Result<u16, &'static str> {
        match self.mesh.fast_port {
            None => Err("switched off (--no-fastdp)"),
            Some(_) if self.mesh.path_options.is_tcp_only => Err("switched off (--force-tcp)"),
            Some(_) if !self.mesh.mac_gossip => Err("switched off (--no-mac-gossip)"),
            Some(_) if self.mesh.trusted.is_empty() => Err("no subnet is trusted"),
            Some(port) => Ok(port),
        }
    }

    /// The settings that all hosts share. Those of a feature that is switched off here are left out.
    pub(crate) fn network_settings(&self, is_new: bool) -> NetworkSettings {
        let IpamConfig { pools, default_subnets, .. } = &self.ipam;
        let ranges: Vec<_> = pools.iter().map(Subnet::to_string).collect();
        let subnet = default_subnets.iter().find(|subnet| !pools.contains(subnet));
        let values = [
            (NetworkSettings::MTU, Some(self.mesh.mtu.to_string())),
            (NetworkSettings::RANGES, pools.first().map(|_| ranges.join(","))),
            (NetworkSettings::SUBNET, pools.first().map(|_| subnet.map(Subnet::to_string).unwrap_or_default())),
            (NetworkSettings::DOMAIN, self.dns.as_ref().map(|dns| dns.domain.to_string())),
        ];
        let values = values.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?)));
        let values: std::collections::BTreeMap<_, _> = values.collect();
        let adoptable = self.untold.iter().filter(|name| is_new && values.contains_key(*name));
        NetworkSettings { adoptable: adoptable.cloned().collect(), values }
    }

    /// What this peer first publishes about itself.
    pub(crate) fn peer_info(&self, subject: Subject, started: u64) -> PeerInfo {
        let range = |pool: Subnet| DefaultRange { first: pool.first().into(), prefix: pool.prefix() };
        PeerInfo {
            nickname: self.nickname.clone(),
            uid: self.uid,
            port: self.mesh.port,
            addresses: self.mesh.advertised.clone(),
            cards: Some(Vec::new()),
            mtu: self.mesh.mtu,
            version: self.version.to_owned(),
            started,
            node: None,
            subject: self.mesh.password.then(|| Box::new(subject)),
            ranges: Subnet::first_of_each_family(&self.ipam.pools).into_iter().map(range).collect(),
        }
    }

    pub(crate) fn router(&self, identity: Identity, psks: Vec<Psk>, started: u64) -> weft_router::Config {
        weft_router::Config {
            identity,
            name: self.name,
            nickname: self.nickname.clone(),
            uid: self.uid,
            started,
            psks,
            cluster: self.mesh.cluster.clone(),
            port: self.mesh.port,
            mtu: self.mesh.mtu,
            version: self.version.to_owned(),
            pools: self.ipam.pools.iter().map(Subnet::to_string).collect(),
            conn_limit: self.mesh.conn_limit,
            discovery: self.mesh.discovery,
            trusted: self.mesh.trusted_subnets.clone(),
            ciphers: self.mesh.ciphers.clone(),
            path_options: self.mesh.path_options,
            relays: self.mesh.relays,
        }
    }
}
