//! A router's parsed startup configuration.

use std::net::IpAddr;

use weft_wire::control::{Hello, PathOptions, Suite};
use weft_wire::{Nickname, PeerName, PeerUid, Subnet};

use crate::routing::costs::{METERED, NO_RELAY};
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
    /// The random ID of this run.
    pub uid: PeerUid,
    /// The start time of this run, in Unix seconds.
    pub started: u64,
    /// The keys of the accepted passwords, the preferred one first.
    pub psks: Vec<Psk>,
    /// The cluster's name; peers of another one are refused.
    pub cluster: String,
    /// The port we listen on, TCP and UDP; also the default port of targets.
    pub port: u16,
    /// MTU of the default network, in bytes.
    pub mtu: u16,
    /// Our version string, for display.
    pub version: String,
    /// Our configured address pools in CIDR form; a peer with a different but overlapping pool is
    /// refused.
    pub pools: Vec<String>,
    /// The maximum number of connections; 0 for no limit.
    pub conn_limit: usize,
    /// True to connect to peers that are learned through gossip.
    pub discovery: bool,
    /// Underlay subnets where frames may go in clear.
    pub trusted: Vec<Subnet>,
    /// The ciphers that frames may be sealed with, the best first; see [`by_speed`](crate::ciphers::by_speed).
    pub ciphers: Vec<Suite>,
    /// The options that the operator has set for this host's paths.
    pub path_options: PathOptions,
    /// True if routes between other peers may lead through this host.
    pub relays: bool,
}

impl Config {
    /// Builds the `Hello` message for a peer at this address.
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

    /// Returns the path options of a link: an option that is set at either end applies to both.
    pub(crate) fn joint_options(&self, theirs: PathOptions) -> PathOptions {
        PathOptions {
            is_metered: self.path_options.is_metered || theirs.is_metered,
            is_tcp_only: self.path_options.is_tcp_only || theirs.is_tcp_only,
        }
    }

    /// Returns the amount that is added to the cost of each of our links. A route to this host pays it once, and a
    /// route through this host twice.
    pub(crate) fn surcharge(&self) -> u16 {
        match (self.relays, self.path_options.is_metered) {
            (false, _) => NO_RELAY,
            (true, true) => METERED,
            (true, false) => 0,
        }
    }

    /// Returns whether an address is in one of the trusted subnets.
    pub(crate) fn trusts(&self, ip: IpAddr) -> bool {
        self.trusted.iter().any(|subnet| subnet.contains(ip.into()))
    }
}
