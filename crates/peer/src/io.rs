//! What goes into a peer, and what comes out.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use weft_api::codes::SurveyWithCodes;
use weft_api::directory::Container;
use weft_api::inspection::{Inspect, Inspection};
use weft_api::{Cidr, ContainerId};
use weft_desired::policy::Labels;
use weft_desired::{Placement, Report};
use weft_dns::Client;
use weft_router::frames::macs::table::Location;
use weft_router::{ConnId, Reason, Usage};
use weft_wire::message::{Heartbeat, Probe, SegmentHeader};
use weft_wire::{MacAddr, Network, NetworkKey, Nickname, PeerName};

use crate::kubernetes::ClusterView;
use crate::mesh::Key;
use crate::state::{Changes, Neighbours};
use crate::warning::HostWarning;
use crate::{Failure, MeshConfig};

/// What a command returns: its refusal, or a result that holds once the reply has come.
pub(crate) type Outcome<T> = Result<Pending<T>, Failure>;

/// Something that has happened on the host.
#[derive(Debug)]
pub enum Input {
    /// The time of [`crate::Peer::poll_timeout`] has come.
    Timeout,
    /// A dial reached this address, or failed.
    Dialed(ConnId, Result<SocketAddr, Reason>),
    /// Bytes came over a control connection.
    Bytes(ConnId, Vec<u8>),
    /// A control connection or a data stream ended, and why.
    Closed(ConnId, String),
    /// A heartbeat came from this address.
    Heartbeat(ConnId, SocketAddr, Heartbeat),
    /// A segment of a control connection came, with its payload.
    Segment(ConnId, SegmentHeader, Vec<u8>),
    /// A path MTU probe was answered.
    Probed(ConnId, Probe),
    /// The kernel refused to send a datagram of this size.
    TooLong(ConnId, u16),
    /// A session's key has sealed as much as it should.
    RekeyDue(ConnId),
    /// Frames went over a connection lately.
    Traffic(ConnId, Usage),
    /// Frames were sent to a peer lately.
    Demand(PeerName),
    /// A frame came from where the MAC table does not expect its sender.
    Sighting(Key, Location),
    /// The write that [`Effect::Save`] asked for has ended: all changes so far are on the disk, or none of its own are.
    Saved(Result<(), String>),
    /// Answers [`Effect::Release`].
    Send(AddressMessage),
    /// News from the kernel.
    Kernel(Report),
    /// Answers [`Effect::Inspect`]; with nothing if the host could not look.
    Inspected(Asker, Option<Inspection>),
    /// Answers [`Effect::FindEnded`].
    Ended(BTreeSet<ContainerId>),
    /// What the Kubernetes API server says now.
    Cluster(Box<ClusterView>),
    /// A setting has a new value, which is in these.
    Setting(Setting, Box<MeshConfig>),
    /// The host's name, which may change after the start, as by cloud-init or DHCP at the first boot.
    HostName(Nickname),
    /// The addresses that [`MeshConfig::advertised_names`] stand for now.
    AdvertisedNames(Vec<SocketAddr>),
    /// Randomness that no copy of this machine's memory has.
    Entropy([u8; 32]),
    /// A fault of the host that the status is to show from now on.
    Warning(HostWarning),
    /// Such a fault has passed.
    WarningOver(HostWarning),
    /// The caller of a command has gone away.
    Cancel(Ticket),
}

/// Something that the host must do. Effects are carried out in order, and none waits.
#[derive(Debug)]
pub enum Effect {
    /// Work for sockets and the data plane.
    Router(weft_router::Event),
    /// Write these changes, and answer with [`Input::Saved`]. Only one write is asked for at a time.
    Save(Box<Changes>),
    /// Write these for the next run, if that is possible.
    SaveNeighbours(Neighbours),
    /// What this message reveals is on the disk: pass it to [`Input::Send`]. The protocol copes if it is lost instead.
    Release(AddressMessage),
    /// A command is done.
    Reply(Ticket, Result<Answer, Failure>),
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
    /// Look at a local container for another peer.
    Inspect(Asker, Site, Inspect),
    /// Routes, MACs or addresses have changed: replace the data plane's snapshot.
    Forwarding,
    /// [`crate::Status::resolvable_names`] or [`crate::Status::awaits_names`] has changed.
    Names,
    /// These clients of the resolver have a Compose project that decides what some names mean.
    Clients(BTreeMap<IpAddr, Client>),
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
    /// [`MeshConfig::advertised`].
    Advertised,
    /// [`MeshConfig::conn_limit`].
    ConnLimit,
    /// [`MeshConfig::targets`].
    Targets,
    /// [`MeshConfig::trusted`].
    Trusted,
}

/// Another peer's question that awaits its answer.
#[derive(Debug, Clone, Copy)]
pub struct Asker {
    pub(crate) peer: PeerName,
    pub(crate) number: u64,
}

/// Where a local container is plugged in.
#[derive(Debug, Clone)]
pub struct Site {
    /// The bridge of its network.
    pub bridge: String,
    /// The host's end of its interface.
    pub port: String,
    /// The MAC of its own end.
    pub mac: MacAddr,
}

/// Identifies a command until its [`Effect::Reply`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket(pub(crate) u64);

/// The result of a command, which its caller must not get before the [`Effect::Reply`] with this ticket.
#[derive(Debug)]
#[must_use]
pub struct Pending<T> {
    /// What the reply will carry.
    pub ticket: Ticket,
    /// The result, if the reply is no failure.
    pub value: T,
}

impl Ticket {
    pub(crate) fn with<T>(self, value: T) -> Pending<T> {
        Pending { ticket: self, value }
    }
}

/// What a command has found out only after it returned.
#[derive(Debug)]
pub enum Answer {
    /// Nothing more.
    Done,
    /// The address that a container holds.
    Address(Cidr),
    /// What an attach has given a container.
    Attached(Registered),
    /// What the hosts said of themselves, and what else the others told.
    Survey(SurveyWithCodes, BTreeMap<PeerName, Details>),
    /// What a wait has found, as its [`crate::Goal`] describes.
    Findings(Vec<String>),
}

/// What a host says beside its description, if it was asked and its release knows how.
#[derive(Debug, Default, serde::Serialize, serde::Deserialize)]
pub struct Details {
    /// How far it has followed drains.
    #[serde(default)]
    pub followed: Option<Followed>,
    /// The warnings about its programs whose ports are published, by service.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub taken_ports: BTreeMap<String, Vec<String>>,
    /// Its containers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub containers: Option<Vec<Container>>,
    /// What it has seen of one of them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub inspection: Option<Inspection>,
}

/// How far a host's kernel has followed the drains that it knows of.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Followed {
    /// Whether its containers and the host have the present tables.
    pub is_current: bool,
    /// The addresses of the containers that are not healthy.
    pub out_of_service: BTreeSet<IpAddr>,
}

/// What an attach has given a container.
#[derive(Debug, Default)]
pub struct Registered {
    /// The addresses in the order of the request, without repetition.
    pub addresses: Vec<Cidr>,
    /// The names that were registered.
    pub names: Vec<String>,
    /// The labels that an operator had given the container before.
    pub former_labels: Labels,
    /// What went wrong without failing the attach.
    pub notes: Vec<String>,
}
