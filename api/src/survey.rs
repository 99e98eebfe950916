//! The response to `GET /survey`: the status reported by every host, collected by one of them.
//!
//! `weft check` analyses it, and `weft ping` finds hosts and containers through [`Located`].

use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use weft_wire::{MacAddr, NetworkKey, PeerName};

use crate::report::{Connection, Pending, Reach, TargetStatus};

/// The hosts that answered, and those that did not.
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
    /// Its permanent name.
    pub name: PeerName,
    /// Its nickname.
    pub nickname: String,
    /// Its program's version.
    pub version: String,
    /// Its time of day in milliseconds since 1970, when it answered.
    pub time_ms: u64,
    /// How far its clock is ahead of the asking host's, in milliseconds.
    #[serde(default)]
    pub ahead_ms: i64,
    /// The MTU of its networks.
    pub mtu: u16,
    /// Where it listens, over TCP and UDP.
    #[serde(default = "usual_port")]
    pub port: u16,
    /// Its connections.
    pub connections: Vec<Connection>,
    /// Its configured targets.
    pub targets: Vec<TargetStatus>,
    /// A checksum of all names it knows; equal on hosts with the same records.
    pub names: String,
    /// Containers on it that wait for an address.
    pub pending: Vec<Pending>,
    /// That host's warnings, one sentence each; missing connections are not included.
    pub warnings: Vec<String>,
}

/// The default for release 0.1.0, which does not report its port.
const fn usual_port() -> u16 {
    6783
}

/// A known host that did not answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Silent {
    /// Its permanent name.
    pub name: PeerName,
    /// Its nickname, if known.
    pub nickname: String,
    /// Why there is no answer.
    pub why: Silence,
}

/// Why a host did not answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Silence {
    /// No connection leads to it.
    Unreachable,
    /// Its release does not support surveys.
    TooOld,
    /// The request timed out.
    NoAnswer,
}

/// The answer to `GET /locate/{ip}`: where containers with an address are.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Located {
    /// One for each container; several only if two have the same address, or in two networks.
    pub places: Vec<Place>,
}

/// Where one container with an address is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Place {
    /// The network it is in.
    pub network: NetworkKey,
    /// The bridge of that network on this host; none if this host is not in it.
    pub bridge: Option<String>,
    /// The MAC of its interface.
    pub mac: MacAddr,
    /// The host it is on.
    pub peer: PeerName,
    /// That host's nickname.
    pub nickname: String,
    /// How frames get to that host.
    pub reachable: Reach,
    /// The address.
    pub address: IpAddr,
}
