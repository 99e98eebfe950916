//! The closed set of external events that wake the node, and the requests it accepts.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use axum::http::StatusCode;
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use weft_api::survey::Located;
use weft_api::types::{self as api, ContainerId};
use weft_api::{Cidr, Report};
use weft_api::{gateway, policy, restart};
use weft_cli::LaunchArgs;
use weft_desired::gateway::Gateway;
use weft_desired::policy::{Container, Namespaces, Policy};
use weft_desired::service::Service;
use weft_ipam::RequestId;
use weft_router::{ConnId, Psk};
use weft_wire::NetworkKey;

use crate::survey::Asked;
use weft_desired::service::Candidates;

/// Where a password to be added comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    /// It was made for this call, so no other host has it.
    Generated,
    /// It has the mark of those that `weft revoke` makes.
    Revocation,
    /// Anywhere.
    Unknown,
}

/// An external event for the node's mailbox.
#[derive(Debug)]
pub(crate) enum Input {
    /// Somebody connected to the control port.
    Accepted {
        stream: TcpStream,
        remote: SocketAddr,
    },
    /// A dial ended.
    Dialed {
        conn: ConnId,
        outcome: Result<(TcpStream, SocketAddr), String>,
    },
    /// Bytes came over a control connection.
    Bytes { conn: ConnId, bytes: Vec<u8> },
    /// A control connection ended.
    Closed { conn: ConnId, why: String },
    /// A frame with the probe ethertype arrived at the bridge.
    VxlanProbe(Vec<u8>),
    /// The API asks for something.
    Request(Request),
    /// The settings were read again.
    Settings(Box<LaunchArgs>),
    /// A signal, or `weft stop`, ends the router.
    Stop,
}

/// The channel for a request's reply.
pub(crate) type Reply<T> = oneshot::Sender<Result<T, Failure>>;

/// An API request with its reply channel.
#[derive(Debug)]
pub(crate) enum Request {
    Report(Reply<Report>),
    Metrics(Reply<String>),
    /// Whether the router is fully working, or else why not.
    Ready(Reply<()>),
    Survey(Reply<Asked>),
    Locate(IpAddr, Reply<Located>),
    Network(Reply<api::Network>),
    NetworkOf(NetworkKey, Reply<api::Network>),
    JoinNetwork(
        NetworkKey,
        ContainerId,
        api::JoinNetwork,
        Reply<api::Network>,
    ),
    LeaveNetwork(NetworkKey, ContainerId, Reply<()>),
    NetworkUsers(Reply<api::NetworkUsers>),
    NetworksOf(ContainerId, Reply<api::UsedNetworks>),
    /// The cluster's name, which is part of every key made from a password.
    Cluster(Reply<String>),
    Settings(Reply<api::Settings>),
    ChangeSetting(String, api::ChangeSetting, Reply<()>),
    Passwords(Reply<api::Passwords>),
    AddPassword(Psk, Origin, Reply<api::AddedPassword>),
    RemovePassword(String, api::RemovePassword, Reply<()>),
    /// Hosts to revoke, the new password, and whether to exclude hosts that cannot be sent it.
    Revoke(Vec<String>, Psk, bool, Reply<api::Revoked>),
    Policies(Reply<PolicyView>),
    ApplyPolicies(Vec<Policy>, Reply<()>),
    RemovePolicy(String, Reply<()>),
    SetLabels(ContainerId, policy::SetLabels, Reply<policy::FormerLabels>),
    /// The same for a pod, once the API server's data about it is known.
    SetPodLabels(ContainerId, policy::SetLabels, Reply<policy::FormerLabels>),
    Gateways(Reply<GatewayView>),
    ApplyGateway(Gateway, Reply<()>),
    RemoveGateway(String, Reply<()>),
    /// The routes of a container by way of gateways.
    GatewayRoutes(ContainerId, Reply<gateway::GatewayRoutes>),
    Services(Reply<ServiceView>),
    ApplyService(Service, Reply<()>),
    RemoveService(String, Reply<()>),
    /// Whether a container of this host reaches services.
    IsServiceClient(ContainerId, Reply<bool>),
    Attachments(ContainerId, Reply<restart::Attachments>),
    KeepAttachment(ContainerId, restart::Attachment, Reply<()>),
    SuspendNames(ContainerId, restart::SuspendNames, Reply<()>),
    Connect(api::Connect, Reply<()>),
    Forget(api::Forget, Reply<()>),
    ResetPrepare(Reply<api::HandedOver>),
    RemovePeer(String, Reply<api::TakenOver>),
    Allocate(RequestId, ContainerId, api::Allocate, Reply<api::Address>),
    Claim(RequestId, ContainerId, api::Claim, Reply<api::Address>),
    Prime(RequestId, Reply<()>),
    AddPool(Cidr, Reply<api::Pool>),
    RemovePool(RequestId, Cidr, Reply<()>),
    /// The caller of that request went away.
    Cancel(RequestId),
    Lookup(ContainerId, Reply<api::Addresses>),
    Holders(IpAddr, Reply<api::Holders>),
    Free(ContainerId, IpAddr, Reply<()>),
    FreeAll(ContainerId, Reply<api::Addresses>),
    AddName(api::AddName, Reply<()>),
    RemoveNames(api::RemoveNames, Reply<api::RemovedNames>),
    FindName(String, Reply<api::Found>),
    Bind(api::Bind, Reply<()>),
    Unbind(ContainerId, Reply<()>),
    Expose(api::Expose, Reply<()>),
    Hide(Cidr, Reply<()>),
}

/// The policies in force, and the containers that they may select.
#[derive(Debug)]
pub(crate) struct PolicyView {
    /// In the order of their names.
    pub(crate) policies: Vec<Holding>,
    pub(crate) containers: Vec<Container>,
    pub(crate) namespaces: Arc<Namespaces>,
    /// This host's addresses, which its own containers always reach.
    pub(crate) host: BTreeSet<IpAddr>,
    /// Why policies are not in force on this host, if so.
    pub(crate) trouble: Option<String>,
}

/// A policy in force.
#[derive(Debug)]
pub(crate) struct Holding {
    pub(crate) policy: Arc<Policy>,
    /// Since when, Unix seconds.
    pub(crate) since: u64,
    pub(crate) source: policy::Source,
}

/// The gateways, and the containers that may use them.
#[derive(Debug)]
pub(crate) struct GatewayView {
    pub(crate) gateways: Vec<GatewayState>,
    pub(crate) containers: Vec<Container>,
}

/// The services and their candidate backends.
#[derive(Debug)]
pub(crate) struct ServiceView {
    /// Each with the time when it was applied, Unix seconds.
    pub(crate) services: Vec<(Arc<Service>, u64)>,
    pub(crate) candidates: Candidates,
    /// Which clients on this host do not reach them, and why.
    pub(crate) trouble: Vec<String>,
}

/// A gateway and its status.
#[derive(Debug)]
pub(crate) struct GatewayState {
    pub(crate) gateway: Arc<Gateway>,
    /// When it was applied, Unix seconds.
    pub(crate) since: u64,
    pub(crate) carrier: Option<gateway::Carrier>,
    pub(crate) trouble: Vec<String>,
}

/// Why a request failed, with advice on what to do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Failure {
    pub(crate) status: StatusCode,
    pub(crate) error: String,
    pub(crate) hint: Option<String>,
}

impl Failure {
    fn new(status: StatusCode, error: impl ToString) -> Self {
        Self {
            status,
            error: error.to_string(),
            hint: None,
        }
    }

    /// The request itself is wrong.
    pub(crate) fn bad(error: impl ToString) -> Self {
        Self::new(StatusCode::BAD_REQUEST, error)
    }

    /// The named object does not exist, or the feature is switched off.
    pub(crate) fn missing(error: impl ToString) -> Self {
        Self::new(StatusCode::NOT_FOUND, error)
    }

    /// The requested resource is already taken.
    pub(crate) fn taken(error: impl ToString) -> Self {
        Self::new(StatusCode::CONFLICT, error)
    }

    /// The request is valid but cannot be served now.
    pub(crate) fn unavailable(error: impl ToString) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, error)
    }

    pub(crate) fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }
}
