//! The inputs and effects of a peer, and the results of its commands.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use weft_api::directory::DirectoryContainer;
use weft_api::inspection::{Inspect, Inspection};
use weft_api::monitoring::{Load, Problem};
use weft_api::survey::Survey;
use weft_api::{Cidr, ContainerId};
use weft_dns::Clients;
use weft_router::frames::macs::table::Location;
use weft_router::{ConnId, Reason, Usage};
use weft_rules::policy::Labels;
use weft_rules::{Placement, Report};
use weft_wire::message::{Heartbeat, Probe, SegmentHeader};
use weft_wire::{MacAddr, Network, NetworkKey, Nickname, PeerName};

use crate::kubernetes::ClusterView;
use crate::mesh::Key;
use crate::state::{Changes, KnownHosts};
use crate::{Failure, MeshConfig};

/// The return type of commands: a refusal, or a result that is valid once the reply has come.
pub(crate) type Outcome<T> = Result<Pending<T>, Failure>;

/// An event on the host that the peer must handle.
#[derive(Debug)]
pub enum Input {
    /// The time of [`crate::Peer::poll_timeout`] has come.
    Timeout,
    /// A dial reached this address, or failed.
    Dialed(ConnId, Result<SocketAddr, Reason>),
    /// Bytes came over a control connection.
    Bytes(ConnId, Vec<u8>),
    /// A control connection or a data stream was closed, with the reason.
    Closed(ConnId, String),
    /// A heartbeat came from this address.
    Heartbeat(ConnId, SocketAddr, Heartbeat),
    /// A segment of a control connection came, with its payload.
    Segment(ConnId, SegmentHeader, Vec<u8>),
    /// A path MTU probe was answered.
    Probed(ConnId, Probe),
    /// The kernel refused to send a datagram of this size.
    TooLong(ConnId, u16),
    /// A session's key has reached its usage limit, and must be replaced.
    RekeyDue(ConnId),
    /// Frames went over a connection lately.
    Traffic(ConnId, Usage),
    /// Frames were sent to a peer lately.
    Demand(PeerName),
    /// A frame came from where the MAC table does not expect its sender.
    Sighting(Key, Location),
    /// The write that [`Effect::Save`] requested has ended. On success, all changes up to that request are on the disk;
    /// on failure, none of that write's changes are.
    Saved(Result<(), String>),
    /// An allocator message that [`Effect::Release`] has released is to be sent.
    Send(AddressMessage),
    /// The reconciler has sent a report.
    Kernel(Report),
    /// The result of [`Effect::Inspect`]; `None` if the host could not inspect the container.
    Inspected(SurveyRequester, Option<Inspection>),
    /// The result of [`Effect::FindEnded`]: the containers that have ended.
    Ended(BTreeSet<ContainerId>),
    /// The Kubernetes API server has reported a new state of the cluster.
    Cluster(Box<ClusterView>),
    /// A setting has changed. Its new value is in the given configuration.
    Setting(Setting, Box<MeshConfig>),
    /// The host's name, which may change after the start, as by cloud-init or DHCP at the first boot.
    HostName(Nickname),
    /// The traffic of the last seconds.
    Load(Load),
    /// The addresses that [`MeshConfig::advertised_names`] stand for now.
    AdvertisedNames(Vec<SocketAddr>),
    /// Randomness that no copy of this machine's memory has.
    Entropy([u8; 32]),
    /// All problems that the named part of the daemon sees. They replace those that it has reported before.
    Problems(&'static str, Vec<Problem>),
    /// The caller of a command has gone away.
    Cancel(Ticket),
}

/// An action that the host must take for the peer. Effects are carried out in order, and none blocks.
#[derive(Debug)]
pub enum Effect {
    /// Work for sockets and the data plane.
    Router(weft_router::Event),
    /// Write these changes, and answer with [`Input::Saved`]. Only one write is asked for at a time.
    Save(Box<Changes>),
    /// Save what is known of the other hosts. Nothing waits for this write.
    SaveKnownHosts(KnownHosts),
    /// Pass this message to [`Input::Send`]: the state that it reveals is on the disk. The protocol copes if the
    /// message is lost instead.
    Release(AddressMessage),
    /// A command is done.
    Reply(Ticket, Result<ReplyData, Failure>),
    /// [`crate::Peer::desired`] has changed.
    Reconcile,
    /// Update a bridge's entry for a MAC.
    Place(NetworkKey, MacAddr, Placement),
    /// Look up behind which ports the bridges have learned these MACs.
    FindPorts(Vec<(NetworkKey, MacAddr)>),
    /// Send a frame through the VXLAN to a peer's bridge at this address.
    ProbeVxlan(PeerName, (Ipv4Addr, u16), Vec<u8>),
    /// Give this frame to the host's containers in a network, as if it came from another host.
    Deliver(Network, Vec<u8>),
    /// Find out which of these processes and namespaces have ended.
    FindEnded(Vec<ContainerId>),
    /// Inspect a local container for another peer, and answer with [`Input::Inspected`].
    Inspect(SurveyRequester, AttachPoint, Inspect),
    /// Routes, MACs or addresses have changed: replace the data plane's snapshot.
    Forwarding,
    /// [`crate::Status::resolvable_names`] or [`crate::Status::awaits_names`] has changed.
    Names,
    /// Give the resolver the clients for which names resolve in their own way.
    Clients(Clients),
}

/// A message from this peer's allocator to another's.
#[derive(Debug, PartialEq, Eq)]
pub struct AddressMessage {
    pub(crate) to: PeerName,
    pub(crate) bytes: Vec<u8>,
}

/// A setting that can change while the peer runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Setting {
    /// The advertised addresses and names: [`MeshConfig::advertised`].
    Advertised,
    /// The connection limit: [`MeshConfig::conn_limit`].
    ConnLimit,
    /// The networks on the fast datapath: [`MeshConfig::fast_networks`].
    FastNetworks,
    /// The peers to dial: [`MeshConfig::targets`].
    Targets,
    /// The trusted subnets: [`MeshConfig::trusted`].
    Trusted,
}

/// The peer that sent a survey question, and the number that the answer must repeat.
#[derive(Debug, Clone, Copy)]
pub struct SurveyRequester {
    pub(crate) peer: PeerName,
    pub(crate) number: u64,
}

/// The bridge, port and MAC by which a local container is attached.
#[derive(Debug, Clone)]
pub struct AttachPoint {
    /// The bridge of the container's network.
    pub bridge: String,
    /// The host's end of the container's interface.
    pub port: String,
    /// The MAC of the container's end of the interface.
    pub mac: MacAddr,
}

/// Identifies a command until its [`Effect::Reply`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket(pub(crate) u64);

/// The result of a command, which its caller must not get before the [`Effect::Reply`] with this ticket.
#[derive(Debug)]
#[must_use]
pub struct Pending<T> {
    /// The ticket by which the reply identifies the command.
    pub ticket: Ticket,
    /// The command's result, which is valid only if the reply is a success.
    pub value: T,
    /// True if the command changes something that an operator has asked for. Reports of engines do not count.
    pub is_changed: bool,
}

impl Ticket {
    pub(crate) fn with<T>(self, value: T) -> Pending<T> {
        Pending { ticket: self, value, is_changed: false }
    }
}

impl<T> Pending<T> {
    /// Replaces the command's result.
    pub fn with<U>(self, value: U) -> Pending<U> {
        Pending { ticket: self.ticket, value, is_changed: self.is_changed }
    }

    /// Records that the command changes something, if `is_changed`.
    pub(crate) fn changed_if(self, is_changed: bool) -> Self {
        Self { is_changed: self.is_changed || is_changed, ..self }
    }

    /// Records that the command changes something.
    pub(crate) fn changed(self) -> Self {
        self.changed_if(true)
    }
}

/// The data in a command's reply, which was not yet known when the command returned.
#[derive(Debug)]
pub enum ReplyData {
    /// The command has succeeded, and the reply has no data.
    Done,
    /// The address that a container holds.
    Address(Cidr),
    /// The addresses and names that an attach has given a container.
    Attached(AttachResult),
    /// The description of each host, and the further details that the other hosts sent.
    Survey(Survey, BTreeMap<PeerName, SurveyDetails>),
    /// The findings of a wait; its [`crate::Goal`] says what they mean.
    Findings(Vec<String>),
}

/// The optional parts of a host's survey answer, present if the question asked for them and the host's release has
/// them.
#[derive(Debug, Default, serde::Serialize, serde::Deserialize)]
pub struct SurveyDetails {
    /// The host's progress in applying drains.
    #[serde(default)]
    pub followed: Option<DrainProgress>,
    /// The warnings about programs on the host whose ports a service publishes, by service.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub taken_ports: BTreeMap<String, Vec<String>>,
    /// The host's containers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub containers: Option<Vec<DirectoryContainer>>,
    /// The result of inspecting one of the host's containers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub inspection: Option<Inspection>,
}

/// The progress of a host's kernel in applying the drains that the host knows of.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct DrainProgress {
    /// True if the host and its containers have the current service tables.
    pub is_current: bool,
    /// The addresses of the containers that are not healthy.
    pub out_of_service: BTreeSet<IpAddr>,
    /// The versions of the host's tables that it wants in force.
    pub desired: Vec<u64>,
    /// The versions of the same tables that are in force.
    pub applied: Vec<u64>,
}

/// The addresses and names that an attach has registered for a container.
#[derive(Debug, Default)]
pub struct AttachResult {
    /// The addresses in the order of the request, without repetition.
    pub addresses: Vec<Cidr>,
    /// The names that were registered.
    pub names: Vec<String>,
    /// The labels that an operator had given the container before.
    pub former_labels: Labels,
    /// Messages about problems that did not fail the attach.
    pub notes: Vec<String>,
    /// True if the container has got a new address, interface or name, or other labels.
    pub is_changed: bool,
}
