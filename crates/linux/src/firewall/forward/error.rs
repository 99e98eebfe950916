//! Why the host's packet filter may drop frames, and the remedies.

use thiserror::Error;

/// Why frames may be held back by the host's packet filter.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ForwardError {
    /// The kernel shows frames to a filter, and there is no tool to let them pass.
    #[error(
        "the host's packet filter sees the traffic of containers, and without `iptables` weft cannot have it accepted: install it with `apt-get install iptables`"
    )]
    NoTool,
    /// The tool cannot be run, or refused.
    #[error("frames between containers may be dropped by the host's packet filter: `{tool}`: {said}")]
    Refused {
        /// Which tool.
        tool: String,
        /// What it said.
        said: String,
    },
    /// A chain of nftables cannot be read or changed.
    #[error("frames between containers may be dropped by the host's packet filter: {0}")]
    Nftables(#[from] crate::firewall::nftables::Error),
    /// firewalld lets no other program modify its chains.
    #[error(
        "frames between containers may be dropped by firewalld: run `firewall-cmd --permanent --zone=trusted --add-interface={bridge}` and `firewall-cmd --reload` ({said})"
    )]
    Firewalld {
        /// The bridge.
        bridge: String,
        /// Why its table cannot be changed.
        said: String,
    },
    /// firewalld treats frames between containers as spoofed.
    #[error(
        "IPv6 packets between containers are dropped by firewalld, which looks for a way back to their source on this host: put `IPv6_rpfilter=no` into /etc/firewalld/firewalld.conf and run `firewall-cmd --reload`"
    )]
    ReversePath,
    /// IP forwarding is off and cannot be enabled.
    #[error(
        "containers have no way out by this host, which does not forward packets and cannot be told to ({0}): run `sysctl -w net.ipv4.ip_forward=1`"
    )]
    Switched(String),
    /// The IP forwarding that weft has enabled cannot be disabled, so the rules that guard it stay.
    #[error("IP forwarding cannot be disabled again ({0}): set that setting to 0 on the host")]
    StillSwitched(String),
    /// An exposed host's rules are not there.
    #[error("traffic between containers and external networks may be blocked: {0}")]
    Exposed(String),
    /// A container could make the host take it for a router.
    #[error(
        "containers could make themselves this host's IPv6 router: /proc/sys/net/ipv6 cannot be written, and router advertisements cannot be dropped instead ({0}); if weft runs in a container, start that with `--security-opt apparmor=unconfined --security-opt systempaths=unconfined`"
    )]
    Routers(String),
}
