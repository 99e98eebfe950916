//! The response to `GET /survey`: the status reported by every host, collected by one of them.
//!
//! `weft check` analyses it, and `weft trace` finds hosts and containers through [`Located`].

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};
use weft_wire::{MacAddr, NetworkKey, PeerName};

use crate::codes::{Codes, Diagnosis, reason};
use crate::monitoring::Problem;
use crate::report::{Connection, Pending, Reach, TargetStatus};

/// The request `GET /survey`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct SurveyOptions {
    /// If true, the router watches the problems, and reports only those that last.
    pub lasting: bool,
    /// The name or nickname of the only host whose problems are wanted.
    pub host: Option<String>,
}

/// The response to `GET /survey`: the status of every host that answered, and the hosts that did not.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Survey {
    /// The hosts that answered, starting with the one that asked.
    pub hosts: Vec<Host>,
    /// Known hosts that did not answer.
    pub silent: Vec<Silent>,
    /// The advice on how to end each host of the roster that is down.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub remedies: BTreeMap<PeerName, String>,
    /// The addresses at which each silent host is tried.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub addresses: BTreeMap<PeerName, Vec<SocketAddr>>,
    /// The findings that may be intended, and so are no problems.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<Problem>,
    /// The problems of the whole network.
    pub problems: Vec<Problem>,
}

/// The status that a host reports.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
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
    /// The codes of the warnings, connections and targets.
    pub codes: Codes,
    /// The problems that the host sees. A host of 0.5.0 omits them when it is asked for something else.
    #[serde(default)]
    pub problems: Vec<Problem>,
}

impl Host {
    /// Creates a status that only says who the host is.
    pub fn new(name: PeerName, nickname: String, version: String, mtu: u16, port: u16) -> Self {
        Self {
            name,
            nickname,
            version,
            time_ms: 0,
            ahead_ms: 0,
            mtu,
            port,
            connections: Vec::new(),
            targets: Vec::new(),
            names: String::new(),
            pending: Vec::new(),
            warnings: Vec::new(),
            codes: Codes::default(),
            problems: Vec::new(),
        }
    }

    /// Returns the warnings, each with its diagnosis.
    pub fn diagnosed_warnings(&self) -> impl Iterator<Item = (&str, Diagnosis)> {
        self.codes.diagnose_warnings(&self.warnings)
    }

    /// Returns the connections that have an `info`, each with its diagnosis.
    pub fn diagnosed_connections(&self) -> impl Iterator<Item = (&Connection, Diagnosis)> {
        self.connections.iter().enumerate().filter_map(|(index, connection)| {
            Some((connection, reason(&self.codes.connections, index, &connection.info)?))
        })
    }

    /// Returns the targets that have an `info`, each with its diagnosis.
    pub fn diagnosed_targets(&self) -> impl Iterator<Item = (&TargetStatus, Diagnosis)> {
        let targets = self.targets.iter().enumerate();
        targets.filter_map(|(index, target)| Some((target, reason(&self.codes.targets, index, &target.info)?)))
    }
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
