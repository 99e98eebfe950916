//! Attach errors and their remedies.

use std::io;
use std::net::IpAddr;

use thiserror::Error;

use crate::NetlinkError;
use crate::net::netns::EnterError;

/// An error from attaching, detaching or configuring a container's interface.
#[derive(Debug, Error)]
pub enum AttachError {
    /// The namespace cannot be entered.
    #[error(transparent)]
    Enter(#[from] EnterError),
    /// The kernel refused a netlink request.
    #[error(transparent)]
    Netlink(#[from] NetlinkError),
    /// The container shares the host's namespace.
    #[error(
        "the container has the host's own network: it cannot be attached; use `weft attach --host` to give the host an address"
    )]
    HostNetwork,
    /// The network's bridge does not exist.
    #[error(
        "there is no bridge {0}: is the router running? start it with `weft launch`, or with `systemctl start weft` if it is a service"
    )]
    NoBridge(String),
    /// The host's end would have the name of another link.
    #[error("there is a link {0} on the host already: remove it with `ip link delete {0}` if it is a leftover")]
    HostNameTaken(String),
    /// The container has an interface of this name that is not ours.
    #[error("the container has an interface {ifname} that does not lead to the bridge {bridge}: remove or rename it")]
    Foreign {
        /// The interface's name in the container.
        ifname: String,
        /// The bridge that the interface should lead to.
        bridge: String,
    },
    /// The address would cut off neighbours that the container reaches through another interface.
    #[error(
        "{addr} belongs to another network of the container, {route}, which it could not reach any more: choose an address of another subnet"
    )]
    Overlap {
        /// The address that the container was to get.
        addr: IpAddr,
        /// The container's route to the other network, in words.
        route: String,
    },
    /// The interface needs an IPv6 address, but IPv6 cannot be enabled.
    #[error(
        "IPv6 is switched off in the container, and cannot be switched on at {ifname}: {source}; if weft runs in a container, start that with `--security-opt apparmor=unconfined --security-opt systempaths=unconfined`, or attach with IPv4 addresses alone"
    )]
    Ipv6 {
        /// The interface's name in the container.
        ifname: String,
        /// The error from reading or writing the `disable_ipv6` setting.
        source: io::Error,
    },
    /// The interface needs an IPv6 address, and its MTU is too small for that.
    #[error(
        "{0} cannot have an IPv6 address, since its MTU is below 1280: launch all hosts with a larger --mtu, or attach with IPv4 addresses alone"
    )]
    MtuForIpv6(String),
    /// The interface has no MAC, so it is not an Ethernet interface.
    #[error("the interface {0} has no MAC address")]
    NoMac(String),
}
