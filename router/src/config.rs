//! A router's parsed startup configuration.

use std::net::IpAddr;

use weft_wire::control::{Hello, Suite};
use weft_wire::{Nickname, PeerName, PeerUid, Subnet};

use crate::{Identity, Psk};

/// The startup configuration of a [`crate::Router`].
#[derive(Debug)]
pub struct Config {
    /// Our static key.
    pub identity: Identity,
    /// Our name; [`Identity::peer_name`] unless the operator chose one.
    pub name: PeerName,
    /// Our human-readable name.
    pub nickname: Nickname,
    /// The number of this run, random.
    pub uid: PeerUid,
    /// When this run started, Unix seconds.
    pub started: u64,
    /// Keys derived from the accepted passwords, the preferred one first; if empty, any peer may join.
    pub psks: Vec<Psk>,
    /// The cluster's name; peers of another one are refused.
    pub cluster: String,
    /// The port we listen on, TCP and UDP; also the default port of targets.
    pub port: u16,
    /// MTU of the default network, in bytes.
    pub mtu: u16,
    /// Our version, for people.
    pub version: String,
    /// Our configured address pools in CIDR form; a peer with a different but overlapping pool is
    /// refused.
    pub pools: Vec<String>,
    /// The most connections to have; 0 for no limit.
    pub conn_limit: usize,
    /// Whether to connect to peers learned through gossip.
    pub discovery: bool,
    /// Underlay subnets where frames may go in clear.
    pub trusted: Vec<Subnet>,
    /// The ciphers that frames may be sealed with, the best first; see [`by_speed`](crate::ciphers::by_speed).
    pub ciphers: Vec<Suite>,
}

impl Config {
    /// How we introduce ourselves to a peer at this address.
    pub(crate) fn hello(&self, to: IpAddr) -> Hello {
        Hello {
            name: self.name,
            nickname: self.nickname.clone(),
            uid: self.uid,
            started: self.started,
            port: self.port,
            aes: self.ciphers.contains(&Suite::Aes256Gcm),
            trusts: self.trusts(to),
            mtu: self.mtu,
            pools: self.pools.clone(),
            version: self.version.clone(),
        }
    }

    /// Whether an address is in one of the trusted subnets.
    pub(crate) fn trusts(&self, ip: IpAddr) -> bool {
        self.trusted.iter().any(|subnet| subnet.contains(ip.into()))
    }
}
