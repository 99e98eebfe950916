//! What a router is told when it starts, parsed into meaning already.

use std::net::IpAddr;

use weft_wire::control::{Hello, Suite};
use weft_wire::{Cidr, Nickname, PeerName, PeerUid};

use crate::{Identity, Psk};

/// What a [`crate::Router`] is told once.
#[derive(Debug)]
pub struct Config {
    /// Our static key.
    pub identity: Identity,
    /// Our name; [`Identity::peer_name`] unless the operator chose one.
    pub name: PeerName,
    /// Our name for people.
    pub nickname: Nickname,
    /// The number of this run, random.
    pub uid: PeerUid,
    /// When this run started, Unix seconds.
    pub started: u64,
    /// From the passwords that let a peer in, the one to use first at the front; without any, anybody may come in.
    pub psks: Vec<Psk>,
    /// The cluster's name; peers of another one are refused.
    pub cluster: String,
    /// The port we listen on, TCP and UDP, and that targets without one are dialled at.
    pub port: u16,
    /// MTU of the default network, in bytes.
    pub mtu: u16,
    /// Our version, for people.
    pub version: String,
    /// The address pools we were told of, in CIDR form; a peer with one that overlaps them and is
    /// another is refused.
    pub pools: Vec<String>,
    /// The most connections to have; 0 for no limit.
    pub conn_limit: usize,
    /// Whether peers heard of by gossip are connected to.
    pub discovery: bool,
    /// Underlay subnets where frames may go in clear.
    pub trusted: Vec<Cidr>,
    /// The ciphers that frames may be sealed with, the best first; see [`by_speed`](crate::session::by_speed).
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
