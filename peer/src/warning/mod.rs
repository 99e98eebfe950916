//! The warnings of the status. Each has one text, which ends with its remedy, and a code for programs.
//!
//! The part that notices a fault returns the variant; `status::warnings` collects them.

mod closed_ports;
mod diagnosis;

use std::net::IpAddr;

use thiserror::Error;
use weft_api::container_fault::ContainerFault;
use weft_api::gateway_bridge;
use weft_gossip::Kind;
use weft_wire::{MacAddr, PeerName};

pub(crate) use self::closed_ports::ClosedPorts;
use crate::project_faults::ProjectFault;

/// The maximum number of hosts, ranges or objects that a warning names, and of warnings of one kind. It keeps the status
/// readable in a large network.
pub(crate) const MAX_NAMED: usize = 8;
/// The subject of the warning that hosts have different DNS domains.
pub(crate) const DNS_DOMAIN: &str = "dns-domain";
/// The ways to get a network key once its only holder is gone.
pub(crate) const KEY_REMEDY: &str =
    "run `weft admin unlock --keep FILE` with a copy of the network key, or else `weft admin recover --replace`";

/// A fault that only the daemon can notice.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Error)]
pub enum HostWarning {
    /// The state directory was replaced by another directory.
    #[error(
        "the state directory was replaced, perhaps by a mount over it. It is not written to, and this peer's state is in the one below: stop weft, bring the two together, and launch it"
    )]
    StateDirReplaced,
    /// The resolver has stopped, or some clients cannot reach it. The text is its error.
    #[error("{0}")]
    Resolver(String),
    /// None of the host's name servers answers. The text lists their addresses.
    #[error(
        "the host's name server {0} does not answer, so containers resolve no names outside weft: check /etc/resolv.conf and the way to that server"
    )]
    NameServers(String),
    /// A backend has no socket at a target port of its service, or is paused.
    #[error("service {service}: {why}")]
    NoListener {
        /// The service's name.
        service: String,
        /// A sentence about the backend, with the remedy.
        why: String,
    },
    /// A line of the settings file is probably a mistake. The text names the line.
    #[error("{0}")]
    SettingsFile(String),
    /// A step of `weft migrate` has begun on this host and has not passed its check.
    #[error(
        "this host is half moved between Weave Net and weft: run its last `weft migrate` command again, or `weft migrate back`"
    )]
    HalfMoved,
    /// A name in `--advertise-address` has no address that other hosts could use.
    #[error("{name} of --advertise-address has no address that other hosts could reach: check `getent hosts {name}`")]
    AdvertisedName {
        /// The advertised host name.
        name: String,
    },
}

/// A fault that the operator should look at. A field `why` holds the error of a lower layer.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Error)]
pub(crate) enum Warning {
    // Connections
    #[error("no peer is connected: containers of this host reach only each other")]
    Alone,
    #[error("{host} is not connected: {why}")]
    NotConnected { host: String, why: String },
    #[error("{host} is down or unreachable; {remedy}")]
    HostDown { host: String, remedy: String },
    #[error("another host called {host} is down, and its certificate is still valid; {remedy}")]
    Predecessor { peer: PeerName, host: String, remedy: String },
    #[error(
        "hosts that are down hold {held} addresses of {range}, and the others only {left}: end those that are permanently gone, as `weft check` says, and invite short-lived hosts with --ephemeral"
    )]
    RangeStranded { range: String, held: u128, left: u128 },
    #[error(
        "this host has no share of {range}, so it starts no container there unless the owners are up: bring them back, as `weft network ranges` lists them, or end those that are permanently gone"
    )]
    NoShare { range: String },
    #[error(
        "{host} has another DNS domain, so its names, such as {name}, are unknown here: give all hosts the same --dns-domain"
    )]
    DomainDiffers { host: String, name: String },
    #[error("so are {count} more: `weft host list` names them")]
    MoreHostsDown { count: usize },
    #[error(
        "UDP does not pass between this host and {}, so frames take TCP or a detour, which is slower: open UDP port {port} both ways",
        hosts.join(", ")
    )]
    UdpBlocked { hosts: Vec<String>, port: u16 },
    #[error("the link to {host} is impaired: {why}")]
    Lossy { host: String, why: String },
    #[error("the link to {host} is impaired: {why}")]
    OnBackup { host: String, why: String },
    #[error("the link to {host} is impaired: {why}")]
    TcpBlocked { host: String, why: String },
    #[error(
        "TCP port {port} receives more connections than can be answered, so idle ones are closed early: let only your hosts reach that port"
    )]
    Crowded { port: u16 },

    // Other hosts that do not fit this one
    #[error(
        "name clash with {other}, another host with this peer's name: {}. Give one of them another --name, or run `weft reset --identity` on the one whose disk is a copy",
        if *started_first {
            "this one started first and stays on the mesh"
        } else {
            "that one started first, so this one keeps off the mesh; its own containers still reach each other"
        }
    )]
    NameClash { other: String, started_first: bool },
    #[error(
        "{peer} ({nickname}) has MTU {theirs} and we have {ours}: large frames between us are lost; give all peers the same --mtu"
    )]
    MtuDiffers { peer: PeerName, nickname: String, theirs: u16, ours: u16 },
    #[error("{host} {}", weft_router::TOO_OLD)]
    TooOld { peer: PeerName, host: String },
    #[error(
        "the default range is {theirs} on {} and {ours} here, so containers there and here do not reach each other: launch all hosts with the same --ipalloc-range; if they are meant to differ, add {theirs} at the end of this host's",
        hosts.join(", ")
    )]
    RangeDiffers { hosts: Vec<String>, theirs: String, ours: String },
    #[error(
        "{peer} takes part in the address range {range}, and no frames flow to its neighbours: {why}; give all peers ranges that are the same or apart"
    )]
    RangeOverlap { peer: PeerName, range: String, why: String },
    #[error(
        "{container} is cut off: {address} belongs to a container of {holder}; `weft network ranges` has the command that gives it a new address"
    )]
    AddressConflict { container: String, address: IpAddr, holder: PeerName },
    #[error(
        "the host at {address} is inside {subnet}, which this host routes to containers because it is attached: run `weft detach --host`, or give all hosts another --ipalloc-range"
    )]
    HostInExposedSubnet { address: IpAddr, subnet: String },
    #[error(
        "containers on {} have the same MAC {mac}, and only one of them gets frames from other hosts: start the others with another --mac-address, or without",
        hosts.join(" and ")
    )]
    DuplicateMac { hosts: Vec<String>, mac: MacAddr },
    #[error(
        "the MAC table is full for {host}, whose containers use {count} MACs, so frames to further ones are flooded: stop the container whose port has most of them in `bridge fdb` there"
    )]
    MacTableFull { host: String, count: usize },
    #[error(
        "{used} of the {size} addresses of {subnet} are in use, and no container starts there without a free one: detach some, or add a range with --ipalloc-range"
    )]
    RangeFull { subnet: String, used: usize, size: u128 },

    // Admission
    #[error("anybody can still join through {}, whose release admits hosts without a password: upgrade weft there", hosts.join(", "))]
    OpenHosts { hosts: Vec<String> },
    #[error(
        "this network was open to anybody until its upgrade. Check that all of this is yours: {}. `weft export` shows the objects; to ban a host, run `weft admin init` and `weft host revoke HOST`",
        found.join(", ")
    )]
    Closed { found: Vec<String> },
    #[error("{who}")]
    Waiting { who: String },
    #[error(
        "the password {id}, with which this host was launched, was replaced: the new one is used. Put it where the old one is read from"
    )]
    PasswordReplaced { id: String },
    #[error(
        "this host has missed a revocation, and has dropped what only it and others outside the network had: {}. Apply again what is yours",
        dropped.join(", ")
    )]
    MissedRevocation { dropped: Vec<String> },
    #[error(
        "this host's certificate is not valid, because {why}: `weft invite` on an admin host prints how to get another, and `weft host revoke --undo` there takes a revocation back"
    )]
    InvalidCertificate { why: String },
    #[error(
        "the network is being converted to certificates, and its password still admits any host: `weft admin init` on the host that has begun it says what is missing"
    )]
    Converting,
    #[error(
        "{host} does not trust all of this host's network keys, so it ignores the policies and revocations that they sign: on the host that has missed it, run the line that `weft admin recover` has printed"
    )]
    KeysDiffer { host: String },
    #[error(
        "{host} trusts a network key that this host does not, so policies and revocations may be missing here: if an operator has run `weft admin recover`, run the line that it has printed on this host too"
    )]
    UnknownKey { host: String },
    #[error(
        "the network key was replaced, and nothing that the new one has signed has arrived, so the old policies stay in force: connect this host to one that has the new key"
    )]
    NewKeyUnheard,
    #[error(
        "{host} is revoked, but holds the network key, with which it can undo that: run `weft admin recover --replace` on a host that you trust"
    )]
    RevokedHostHasKey { host: String },
    #[error(
        "no admin host is left{}, so nobody can invite or revoke hosts, or change policies: {KEY_REMEDY}",
        if removed.is_empty() { String::new() } else { format!(" ({}: gone)", removed.join(", ")) }
    )]
    NoAdmin { removed: Vec<String> },
    #[error(
        "{host} was removed, and no other host holds the network key: {KEY_REMEDY}, and then `weft host revoke {host}`"
    )]
    KeyLost { host: String },

    // Scopes and claims
    #[error(
        "the container at {address} on {host} is in the namespace {namespace:?}, outside that host's scope ({scope}), so it matches no selector, has no name and is no backend: change its label weft.namespace, or widen the scope with `weft admin scope {host} NAMESPACES` on an admin host"
    )]
    OutsideScope { address: String, host: String, namespace: String, scope: String },
    #[error(
        "{host} ({nickname:?}) is not in the roster while scopes are in use, so its containers match no selector and have no names: on an admin host, run `weft admin scope {host} --none`, or give it a scope"
    )]
    HostUnlisted { host: String, nickname: String },
    #[error(
        "with --no-mac-gossip, a scoped host can send in the name of other hosts' containers to this host's, and in their name to others: launch this host without it"
    )]
    SourcesUnchecked,
    #[error(
        "{host} does not get the name {name:?}, since a container outside its scope has that name too: rename one of them, or put both into one namespace"
    )]
    NameRefused { host: String, name: String },
    #[error(
        "{host} has a scope, and does not get the nickname {nickname:?} that it gives itself: if that is right and no other host in `weft host list` has it, run `weft admin scope {host} {scope}` on an admin host"
    )]
    NicknameRefused { host: String, nickname: String, scope: String },
    #[error(
        "a container on {host} has {address}, which belongs to {holder}, so its frames from that address are dropped: detach one of them, or revoke {host} if nobody has attached it"
    )]
    AddressRefused { host: String, address: String, holder: String },

    // This host
    #[error(
        "the state found at the start is another host's, copied with its disk: this is a new peer that owns nothing. The copy is kept as {path}"
    )]
    StateCopied { path: String },
    #[error("the state cannot be written, so no address is given out: {why}")]
    StateUnwritable { why: String },
    #[error("{why}")]
    Kernel { why: String },
    #[error("{why}")]
    Conntrack { why: String },
    #[error(transparent)]
    Host(HostWarning),

    // Objects
    #[error(
        "a change of the {kind} {id} is lost: it was also changed on a host that had not received that change, and the later change wins. Apply the one that you want"
    )]
    ChangeLost { kind: Kind, id: String },
    #[error(
        "the {kind} {id} was changed by a later release of weft and is not understood, so this host goes on without that change: upgrade it"
    )]
    ObjectNotUnderstood { kind: Kind, id: String },
    #[error(
        "{host} has the {kind} {id}, for which there is no room here, or which was removed long ago: remove it there, or apply it again"
    )]
    ObjectMissing { host: String, kind: Kind, id: String },

    #[error(
        "the {object} was dropped here, because the present network key and admins have not signed it: apply it again on an admin host, or run `weft restart` here if it is to stay dropped"
    )]
    ObjectDropped { object: String },
    // Policies
    #[error("policies are not in force on this host: {why}")]
    PoliciesNotInForce { why: String },
    #[error(
        "these policies allow nothing on this host until they are changed or its kernel takes them: {}{} ({why})",
        names.join(", "),
        if *has_more { ", and more" } else { "" }
    )]
    PoliciesClosed { names: Vec<String>, has_more: bool, why: String },
    #[error(
        "the network policy {id} is not understood, so {}: {why}",
        if *is_of_cluster { "such a rule accepts nothing, or denies everything" } else { "it allows nothing" }
    )]
    PolicyNotUnderstood { id: String, is_of_cluster: bool, why: String },
    #[error("policies close {}, which Docker publishes for {container}: {}", ports.names(), ports.remedy())]
    DockerPortClosed { container: String, ports: ClosedPorts },
    #[error(
        "the interface {link} of {container} is closed, because a policy isolates that container and the interface leads to no bridge of this host, so that weft cannot filter it: take the container off that network, or leave it out of the policy"
    )]
    InterfaceClosed { container: String, link: String },

    // Containers
    #[error(
        "the container {container} sends {rate} as broadcasts or to link-local groups, and the excess is dropped: stop it, or give its stream a group in 239.0.0.0/8"
    )]
    Throttled { container: String, rate: String },
    #[error("the container at {address} {why}")]
    LabelsUnmatched { address: IpAddr, why: String },
    #[error("{why}")]
    IgnoredSettings { network: String, why: String },
    #[error(
        "several Compose projects use one name: {names}. This host has other containers on the default network, which may reach any of them by it: use NAME.PROJECT.{domain} there, and give each project its own networks with `weft setup compose`"
    )]
    SharedName { names: String, domain: String },
    #[error(
        "the network {network} of the Compose project {project} {why}: give all hosts the files that `weft setup compose` has written on one of them, and run `docker compose up -d` for that host's services, without -f"
    )]
    ProjectNetwork { project: String, network: String, why: String },
    #[error(
        "the Compose project {project} is on weft's network driver, where a server that listens only on its own address loses its published ports at its next start: run `COMPOSE_PROJECT_NAME={project} weft setup compose --move` in its folder, and recreate its containers as that command says"
    )]
    ProjectOnDriver { project: String },
    #[error(transparent)]
    Project(ProjectFault),
    #[error("the Docker network {network} {why}: create it with the same options on all hosts")]
    DockerNetwork { network: String, why: String },
    #[error(
        "the network {network} has enable_icc=false, so Docker drops the traffic of weft's gateways and published ports there: remove that option, and keep the containers apart by a policy"
    )]
    PortsKeptApart { network: String },
    #[error("{0}")]
    GatewayBridge(gateway_bridge::Fault),
    #[error("{0}")]
    Container(ContainerFault),

    #[error(
        "the container {container} has the discovery socket of a plugin that was killed, so it learns of no change: run `docker restart {container}`"
    )]
    DiscoverySocket { container: String },

    // Kubernetes
    #[error(
        "the Kubernetes API server {server} sent no news of {kinds} for {seconds} s: {why}; the last known state stays in force"
    )]
    KubernetesSilent { server: String, kinds: String, seconds: u64, why: String },
    #[error("the Kubernetes cluster has no node {node}: name this one with --kubernetes-node")]
    KubernetesNodeUnknown { node: String },
    #[error(
        "the node {node} was deleted from the Kubernetes cluster, so another node may have taken its addresses over: it gives out no address until {awaited}"
    )]
    KubernetesNodeDeleted { node: String, awaited: String },
    #[error(
        "the addresses of the deleted node {deleted} are not taken over while {awaited} is unreachable: bring each such node back or delete it, or run `weft host remove` for the deleted node on one host"
    )]
    KubernetesTakeoverWaits { deleted: String, awaited: String },
    #[error(
        "the range of pods, {range}, contains {server} of the cluster's Services, so pods reach no Service: set the chart's value `ranges`, or --ipalloc-range, to the cluster's pod range"
    )]
    KubernetesRange { range: String, server: IpAddr },
    #[error("running pods have no interface, or an address outside the range: {pods}. Replace them: {command}")]
    KubernetesPodsLost { pods: String, command: String },

    // Gateways and services
    #[error("gateway {name}: {why}")]
    Gateway { name: String, why: String, caused_by: Option<PeerName> },
    #[error("the container {container} does not use its gateway: {why}")]
    GatewayUnused { container: String, why: String },
    #[error("service {name}: {why}")]
    Service { name: String, why: String, caused_by: Option<PeerName> },
    #[error(
        "the services {} and {} both publish {port}, and only one of them gets its connections: publish another port for one",
        names[0], names[1]
    )]
    PortClash { names: [String; 2], port: String },
    #[error(
        "the name {name} leads to the addresses that an admin has given it, and not to {claimant}: rename the service, or remove the name with `weft dns remove ADDRESS --name {name}`"
    )]
    NameTaken { name: String, claimant: String },
    #[error("the service {name:?}, which a container's labels declare: {why}")]
    DeclaredService { name: String, why: String },
    #[error(
        "a container on {host} declares the service {name:?}, which is also the name of a container here, so the name leads to both: rename one, or give this container the same labels"
    )]
    ServiceSharesName { name: String, host: String },
    #[error("{why}")]
    ServiceAddressTaken { name: String, why: String },
    #[error("the container {container} does not reach services: {why}")]
    ContainerWithoutServices { container: String, why: String },
    #[error("this host itself does not reach services: {why}")]
    HostWithoutServices { why: String },
}
