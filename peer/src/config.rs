//! The settings with which a peer starts.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr, SocketAddrV4};

use weft_api::Cidr;
use weft_dns::{Domain, Name};
use weft_gossip::{Capability, DefaultRange, PeerInfo};
use weft_ipam::{BootstrapMode, LeaseTimes, SafetyRules, Subnet};
use weft_router::{Identity, NetworkSettings, Psk, Target};
use weft_trust::{Subject, Verify};
use weft_wire::control::{PathOptions, Suite};
use weft_wire::{NetworkKey, NetworkPattern, Nickname, PeerName, PeerUid};

use crate::Failure;

/// The settings of one run.
#[derive(Debug, Clone)]
pub struct Config {
    /// The peer's name.
    pub name: PeerName,
    /// The peer's nickname at the start.
    pub nickname: Nickname,
    /// A random id of this run. A [`crate::Handover`] overrides both this and `generation`.
    pub uid: PeerUid,
    /// The number of this run, from [`crate::run_number`].
    pub generation: u64,
    /// The release of the program.
    pub version: &'static str,
    /// The settings of connections.
    pub mesh: MeshConfig,
    /// The settings of address allocation.
    pub ipam: IpamConfig,
    /// The settings of the resolver; `None` if DNS is switched off.
    pub dns: Option<DnsConfig>,
    /// The default network's bridge.
    pub bridge: String,
    /// True if the router starts Docker's plugin, which reports Docker's containers.
    pub has_plugin: bool,
    /// The path to which the state found at the start was moved, if it was a copy of another host's.
    pub copied_state: Option<String>,
    /// The names of the [`NetworkSettings`] that the operator did not set. The host adopts them from its targets while
    /// it has given out no address.
    pub unset_network_settings: BTreeSet<String>,
    /// The function that verifies signatures.
    pub verify: Verify,
    /// The rule that is switched off. Only the simulation does that, to prove that its checks notice.
    pub disabled_rule: Option<Rule>,
}

/// Connection settings.
#[derive(Debug, Clone)]
pub struct MeshConfig {
    /// The cluster's name, which is part of every key made from a password.
    pub cluster: String,
    /// True if this host was given a password, or has a certificate.
    pub password: bool,
    /// The TCP and UDP port.
    pub port: u16,
    /// The addresses at which others reach us, as configured by the operator.
    pub advertised: Vec<SocketAddr>,
    /// The advertised addresses that are given as host names, which the host resolves.
    pub advertised_names: Vec<AdvertisedName>,
    /// The one address that the router listens at; `None` for all.
    pub listens_at: Option<IpAddr>,
    /// The options that the operator has set for this host's paths.
    pub path_options: PathOptions,
    /// True if routes between other hosts may lead through this one.
    pub relays: bool,
    /// True if peers learned by gossip are dialled.
    pub discovery: bool,
    /// The maximum number of connections; 0 for no limit.
    pub conn_limit: usize,
    /// The subnets over which frames may go in clear.
    pub trusted: Vec<Cidr>,
    /// The subnets of `trusted`, in the type that the router compares addresses with.
    pub trusted_subnets: Vec<Subnet>,
    /// The ciphers in order of preference.
    pub ciphers: Vec<Suite>,
    /// The networks that may take the fast datapath, beside the default one.
    pub fast_networks: Vec<NetworkPattern>,
    /// The port of the fast datapath, unless it is switched off.
    pub fast_port: Option<u16>,
    /// The MTU of containers' interfaces.
    pub mtu: u16,
    /// True if MACs are published to other peers and accepted from them.
    pub mac_gossip: bool,
    /// True if the router answers address resolution requests on the owner's behalf.
    pub arp_answers: bool,
    /// True if containers may receive TCP packets of more than 64 KiB.
    pub big_tcp: bool,
    /// The peers to dial.
    pub targets: Vec<Target>,
    /// True if the targets and neighbours of the last run are dialled too.
    pub resume: bool,
}

/// A host name at which others reach us.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AdvertisedName {
    /// The host name to resolve.
    pub name: String,
    /// The port at which this peer is reached under that name.
    pub port: u16,
}

/// Address allocation settings.
#[derive(Debug, Clone)]
pub struct IpamConfig {
    /// The address pools, IPv4 first; empty if allocation is switched off. The first of each family is its default
    /// pool.
    pub pools: Vec<Subnet>,
    /// The subnets from which containers get addresses by default: one for each family that has a pool, IPv4 first.
    pub default_subnets: Vec<Subnet>,
    /// The method by which the first ring is created.
    pub init: BootstrapMode,
    /// True if another system gives out addresses of the pools too.
    pub shared: bool,
    /// The durations of leases and takeovers.
    pub times: LeaseTimes,
    /// The allocator's safety rules, which only the simulation switches off.
    pub rules: SafetyRules,
}

/// The resolver's settings, as far as the peer needs them.
#[derive(Debug, Clone)]
pub struct DnsConfig {
    /// The domain of container names.
    pub domain: Domain,
    /// The address of the resolver, on every host's bridge.
    pub listen: SocketAddrV4,
    /// The time for which clients may cache an answer, in seconds.
    pub ttl: u32,
}

/// A safety rule of the peer, which the simulation can switch off to prove that its checks notice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rule {
    /// A connection carries frames only when both ends have the same ring and policies.
    Barrier,
    /// The removal of an object is saved like the object.
    Tombstones,
    /// A name admits no second host after a restart either.
    UsedNames,
    /// A revocation ends connections before it publishes the new password.
    DisconnectFirst,
    /// A host leaves a gateway to a candidate of lower rank.
    Ranks,
    /// The kernel's rules are rebuilt when the containers of other hosts change.
    RemoteLabels,
    /// A step of the derivation runs when any of its inputs has changed.
    Counts,
    /// Replies and address messages wait for the disk.
    SaveFirst,
    /// Only a revision that an admin has signed changes an object.
    SignedObjects,
    /// The signature of a revision covers its timestamp.
    SignedTimes,
    /// A neighbour needs a certificate that an admin has signed.
    Certificates,
    /// A peer's gossip entries are accepted only with its seal.
    Seals,
    /// A revoked host's certificate is rejected.
    Revocations,
    /// The roster admits its hosts, whoever has signed their certificates.
    Roster,
    /// A host applies a rotation of the network key.
    Successions,
    /// Hosts with different network keys warn of each other.
    ComparedKeys,
    /// An admin signs its changes anew when the key was replaced without them.
    Resigning,
    /// An ephemeral host is no elector.
    Observers,
    /// Hosts of the roster are dialled at their last addresses.
    Seeking,
    /// A permanent host asks for a share before it needs one.
    Reserves,
    /// A host that has only the files of a backup uses its shares.
    Backups,
    /// A host that has handed its addresses over asks for none.
    Leaving,
    /// A permanent host needs no lease from the other hosts of the roster.
    Guarantors,
    /// No timer takes the share of a permanent host.
    KeptShares,
    /// An ephemeral host that has vanished is removed.
    Vanishing,
    /// No clock makes an invitation valid again.
    Expiry,
    /// An attach that fails, or gets no interface, is rolled back.
    Undo,
    /// An endpoint record is deleted when its owner no longer has the container.
    Endings,
    /// A container is closed until no host has the labels of its address's former holder in force.
    Reuse,
    /// A container outside its host's scope matches no selector, and has no name.
    Scopes,
    /// Only the home of a service with data gets clients.
    Homes,
    /// A scoped host gets no name that a container outside its scope has.
    ScopedNames,
    /// A scoped host has the nickname of its record, and is active only for gateways and services that name it.
    ScopedHosts,
    /// A declared service does not take an address that is in use.
    ServiceAddresses,
    /// A MAC or an address has one owner, and no other host sends from it.
    Sources,
    /// A deleted node is taken over only while all listed nodes are reachable.
    AllNodes,
    /// An elector that is a node votes for a takeover only while all listed nodes are reachable.
    NodesVote,
    /// A recreated Node object is no lease on the ranges that the peer owned before.
    NodeUid,
}

impl Config {
    /// Returns whether a safety rule is switched on.
    pub(crate) fn is_rule_enabled(&self, rule: Rule) -> bool {
        self.disabled_rule != Some(rule)
    }

    /// Returns whether an address is in a default subnet. Gateways and published ports there serve only the default
    /// network, so that they open no other network by accident.
    pub(crate) fn is_in_default_subnet(&self, addr: IpAddr) -> bool {
        self.ipam.default_subnets.iter().any(|subnet| subnet.contains(addr.into()))
    }

    /// Parses a name in the domain of containers.
    pub(crate) fn parse_name(&self, text: &str) -> Result<Name, Failure> {
        Name::new(text, self.domain()?).map_err(Failure::bad)
    }

    /// Returns the domain of container names; fails if DNS is switched off.
    pub(crate) fn domain(&self) -> Result<&Domain, Failure> {
        self.dns.as_ref().map(|dns| &dns.domain).ok_or_else(|| Failure::missing("DNS is switched off (--no-dns)"))
    }

    /// Returns the port of the fast datapath, or the reason why it is off.
    pub fn fast_datapath(&self) -> Result<u16, &'static str> {
        match self.mesh.fast_port {
            None => Err("switched off (--no-fastdp)"),
            Some(_) if self.mesh.path_options.is_tcp_only => Err("switched off (--force-tcp)"),
            Some(_) if !self.mesh.mac_gossip => Err("switched off (--no-mac-gossip)"),
            Some(_) if self.mesh.trusted.is_empty() => Err("no subnet is trusted"),
            Some(port) => Ok(port),
        }
    }

    /// Returns whether this host's settings let a network take the fast datapath.
    pub(crate) fn may_be_fast(&self, network: &NetworkKey) -> bool {
        let is_listed = self.mesh.fast_networks.iter().any(|pattern| pattern.matches(network));
        self.fast_datapath().is_ok() && (*network == NetworkKey::Default || is_listed)
    }

    /// Returns the settings that all hosts must share, without those of features that are switched off here. Unset ones
    /// may be adopted from the network only if this host `is_new`.
    pub(crate) fn network_settings(&self, is_new: bool) -> NetworkSettings {
        let IpamConfig { pools, default_subnets, .. } = &self.ipam;
        let mut values = BTreeMap::new();
        values.insert(NetworkSettings::MTU.to_owned(), self.mesh.mtu.to_string());
        if !pools.is_empty() {
            let ranges: Vec<_> = pools.iter().map(Subnet::to_string).collect();
            let subnet = default_subnets.iter().find(|subnet| !pools.contains(subnet));
            values.insert(NetworkSettings::RANGES.to_owned(), ranges.join(","));
            values.insert(NetworkSettings::SUBNET.to_owned(), subnet.map_or_default(Subnet::to_string));
        }
        if let Some(dns) = &self.dns {
            values.insert(NetworkSettings::DOMAIN.to_owned(), dns.domain.to_string());
        }

        let adoptable = if is_new {
            self.unset_network_settings.iter().filter(|name| values.contains_key(*name)).cloned().collect()
        } else {
            BTreeSet::new()
        };
        NetworkSettings { adoptable, values }
    }

    /// Returns the information that this peer first publishes about itself.
    pub(crate) fn peer_info(&self, subject: Subject, started: u64) -> PeerInfo {
        let ranges = Subnet::first_of_each_family(&self.ipam.pools)
            .into_iter()
            .map(|pool| DefaultRange { first: pool.first().into(), prefix: pool.prefix() })
            .collect();
        PeerInfo {
            nickname: self.nickname.clone(),
            uid: self.uid,
            port: self.mesh.port,
            addresses: self.mesh.advertised.clone(),
            interface_addresses: Vec::new(),
            mtu: self.mesh.mtu,
            version: self.version.to_owned(),
            capabilities: Some(Capability::ALL.into()),
            started,
            node: None,
            subject: Some(Box::new(subject)),
            ranges,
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
