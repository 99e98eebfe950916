//! The calls that the plugin decides, the steps that it has the shell take for them, and its other effects.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Instant;

use thiserror::Error;
use weft_api::endpoint::{Attach, Endpoints};
use weft_api::{Cidr, ContainerId};

use crate::pool::Pool;
use crate::schedule::Chore;
use crate::table::{Entry, Leases, Ticket};

/// A call of dockerd whose answer depends on the plugin's state. Each gets one [`Effect::Reply`], unless it is cancelled.
#[derive(Debug, Clone)]
pub enum Call {
    /// dockerd starts to create a network with this pool.
    RequestPool {
        /// The new pool.
        pool: Pool,
        /// True if the user has named no subnet.
        is_default: bool,
    },
    /// dockerd has created the network with these subnets.
    CreateNetwork(Vec<Cidr>),
    /// dockerd has removed a network, or given up on creating it.
    ReleasePool(Pool),
    /// dockerd needs an address.
    RequestAddress(Request),
    /// dockerd no longer needs an address.
    ReleaseAddress {
        /// The pool of the address.
        pool: Pool,
        /// The address.
        addr: IpAddr,
        /// True if the network is a bridge of Docker's own.
        is_bridged: bool,
    },
    /// weft itself waits until Docker's network has been checked, or Docker is known to be absent.
    Ready,
}

/// dockerd's request for an address.
#[derive(Debug, Clone)]
pub struct Request {
    /// The pool of the network.
    pub pool: Pool,
    /// The address, if the user has chosen it.
    pub wanted: Option<IpAddr>,
    /// Who the address is for.
    pub origin: Origin,
    /// The addresses that only those get who ask for them by number.
    pub reserved: Vec<IpAddr>,
}

/// What is known of the origin of a request for an address.
#[derive(Debug, Clone)]
pub enum Origin {
    /// The address is for the network's gateway.
    Gateway,
    /// The container with this name asks, as dockerd says from version 29 on.
    Named(String),
    /// dockerd does not say who asks, and its files show these containers.
    Unnamed(Sightings),
}

/// What dockerd's files show of each of its containers, by id. They show nothing if dockerd is not visible.
pub type Sightings = BTreeMap<String, Sighting>;

/// What dockerd's files show of one container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Sighting {
    /// The container is starting, and the request may be for one of its networks.
    Starting {
        /// The container's name.
        name: String,
        /// True if the container has a restart policy, so that a failed start is tried again.
        restarts: bool,
    },
    /// The container is known to be neither running nor starting.
    Stopped,
    /// The container exists.
    Other,
}

/// The result of a [`Call`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reply {
    /// The call has no data to return.
    Done,
    /// The pool is dockerd's.
    Pool(Pool),
    /// The address is dockerd's. It has the prefix length of the network's subnet.
    Address(Cidr),
}

/// The reason why the plugin refuses a [`Call`]. dockerd shows it to the user.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum Refusal {
    /// The user has chosen an address of another network.
    #[error("weft: {0} is not in the network's subnet {1}")]
    OutsideSubnet(IpAddr, Cidr),
    /// dockerd asks for a default subnet again, without having released the first.
    #[error(
        "weft: Docker does not take {0}, which this host has a route to or a name server in: name the subnet, with --subnet {0}"
    )]
    SubnetRejected(Cidr),
    /// Several containers may be asking, of which each must get its former address.
    #[error(
        "weft: this Docker does not say which of the starting containers asks for an address, so weft starts them one by one in a moment, each at the address that it had"
    )]
    AmbiguousStart,
    /// A step has failed.
    #[error(transparent)]
    Failed(#[from] Failure),
}

/// The error of a [`Step`], with its text for the user.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum Failure {
    /// The router says that somebody else has the address.
    #[error("{0}")]
    Conflict(String),
    /// The router has refused for another reason, or has had no address in time.
    #[error("{0}")]
    Refused(String),
    /// The router has not answered, or the kernel or a file has failed.
    #[error("{0}")]
    Broken(String),
}

/// An action that the shell must take for the plugin. None may hold up the next.
#[derive(Debug)]
pub enum Effect {
    /// Take a step for a call, and pass its result to [`crate::Plugin::handle_answer`]. A call has one step at a time.
    Step(Ticket, Step),
    /// A call is done.
    Reply(Ticket, Result<Reply, Refusal>),
    /// Delete the file of an address's lease, before any later effect.
    EndLease(IpAddr),
    /// Save the address book unless the file has it, and call [`crate::Plugin::handle_saved`].
    SaveBook(Vec<Entry>),
    /// Connect to Docker, and call [`crate::Plugin::handle_docker_serving`] or [`crate::Plugin::handle_docker_away`].
    OpenDocker,
    /// Run a chore, and call [`crate::Plugin::handle_chore_done`]. A chore ends without that if Docker goes away.
    Run(Chore),
}

/// One step of a call. Each has the [`Answer`] in the same place.
#[derive(Debug)]
pub enum Step {
    /// Read the router's records, and then the leases, with no other input between those and the answer.
    ListRecords,
    /// List the addresses that the interfaces of Docker's containers have.
    ListPorts,
    /// Declare this subnet to the router, and attach a record. dockerd also requests pools at its start, when the router
    /// may be down, so the subnet comes with each address.
    Reserve(Cidr, ContainerId, Box<Attach>),
    /// Create the file of an address's lease.
    Lease(IpAddr),
    /// Delete the port of a bridge that has this address.
    Unplug(IpAddr),
    /// Ask whether dockerd still accepts calls.
    Ping,
    /// Take this address from these records.
    Free(IpAddr, Vec<ContainerId>),
}

/// The result of a [`Step`].
#[derive(Debug)]
pub enum Answer {
    /// The router's records, and the leases unless this plugin cannot write any.
    Records(Box<Endpoints>, Option<Leases>),
    /// The addresses of the interfaces.
    Ports(BTreeSet<IpAddr>),
    /// The address that the record has got.
    Reserved(IpAddr),
    /// The lease exists.
    Leased {
        /// False if the file has existed before.
        is_new: bool,
    },
    /// No port has the address.
    Unplugged,
    /// dockerd has been asked.
    Pinged {
        /// False if dockerd is shutting down.
        is_open: bool,
    },
    /// The records no longer have the address.
    Freed,
}

/// What a call does next.
#[derive(Debug)]
pub(crate) enum Next {
    Step(Step),
    /// Wait until another call ends, Docker's state changes, or this time comes.
    Wait(Instant),
    Reply(Result<Reply, Refusal>),
}

impl Next {
    /// The first step of each choice of an address.
    pub(crate) const START_OVER: Self = Self::Step(Step::ListRecords);
}
