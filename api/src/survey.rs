//! The response to `GET /survey`: the status reported by every host, collected by one of them.
//!
//! `weft check` analyses it, and `weft trace` finds hosts and containers through [`Located`].

use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use weft_wire::{MacAddr, NetworkKey, PeerName};

use crate::report::{Connection, Pending, Reach, TargetStatus};
use crate::types::DEFAULT_PORT;

/// The response to `GET /survey`: the status of every host that answered, and the hosts that did not.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Survey {
    /// The hosts that answered, starting with the one that asked.
    pub hosts: Vec<Host>,
    /// Known hosts that did not answer.
    pub silent: Vec<Silent>,
}

/// The status that a host reports.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Host {
    /// The host's permanent peer name.
    pub name: PeerName,
    /// The host's nickname.
    pub nickname: String,
    /// The version of weft that the host runs.
    pub version: String,
    /// The host's clock when it answered, in Unix milliseconds.
    pub time_ms: u64,
    /// The milliseconds by which the host's clock is ahead of the asking host's.
    #[serde(default)]
    pub ahead_ms: i64,
    /// The MTU of the host's networks.
    pub mtu: u16,
    /// The TCP and UDP port on which the host listens.
    #[serde(default = "default_port")]
    pub port: u16,
    /// The host's connections.
    pub connections: Vec<Connection>,
    /// The status of the host's configured targets.
    pub targets: Vec<TargetStatus>,
    /// A checksum of all DNS records that the host knows; equal on hosts with the same records.
    pub names: String,
    /// The requests of the host's containers that still wait for an address.
    pub pending: Vec<Pending>,
    /// The host's warnings, one sentence each; missing connections are not included.
    pub warnings: Vec<String>,
}

/// Returns the port to assume for release 0.1.0, which does not report its port.
const fn default_port() -> u16 {
    DEFAULT_PORT
}

/// A known host that did not answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Silent {
    /// The host's permanent peer name.
    pub name: PeerName,
    /// The host's nickname, if known.
    pub nickname: String,
    /// The reason why the host did not answer.
    pub why: Silence,
}

/// The reason why a host did not answer a survey.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Silence {
    /// No connection leads to the host.
    Unreachable,
    /// The host's release does not support surveys.
    TooOld,
    /// The request timed out.
    NoAnswer,
}

/// The response to `GET /locate/{ip}`: the locations of the containers that have an address.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Located {
    /// One location for each container. There are several only if the address is duplicated, or is used in two
    /// networks.
    pub places: Vec<Place>,
}

/// The location of a container: its network, host and MAC.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Place {
    /// The network that the container is in.
    pub network: NetworkKey,
    /// The network's bridge on this host; `None` if this host is not in the network.
    pub bridge: Option<String>,
    /// The MAC of the container's interface.
    pub mac: MacAddr,
    /// The peer name of the container's host.
    pub peer: PeerName,
    /// The nickname of the container's host.
    pub nickname: String,
    /// The route by which frames reach the container's host.
    pub reachable: Reach,
    /// The container's address.
    pub address: IpAddr,
}
