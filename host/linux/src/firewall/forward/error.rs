//! Errors in letting containers' traffic through the host, each with its remedy.

use thiserror::Error;

/// The reason why the host's packet filter or forwarding settings could not be set up for containers' traffic.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ForwardError {
    /// Bridged frames pass through a filter, and iptables is not installed to add the accept rules.
    #[error(
        "the host's packet filter sees the traffic of containers, and without `iptables` weft cannot add rules that accept it: install it with `apt-get install iptables`"
    )]
    NoTool,
    /// An iptables tool cannot be run, or has failed.
    #[error("frames between containers may be dropped by the host's packet filter: `{tool}`: {reason}")]
    Refused {
        /// The name of the tool.
        tool: String,
        /// The first line of the tool's standard error, or the reason why it could not be run.
        reason: String,
    },
    /// A chain of nftables cannot be read or changed.
    #[error("frames between containers may be dropped by the host's packet filter: {0}")]
    Nftables(#[from] crate::firewall::nftables::Error),
    /// firewalld lets no other program modify its chains.
    #[error(
        "frames between containers may be dropped by firewalld: run `firewall-cmd --permanent --zone=trusted --add-interface={bridge}` and `firewall-cmd --reload` ({reason})"
    )]
    Firewalld {
        /// The bridge that firewalld must trust.
        bridge: String,
        /// The error from trying to change firewalld's table.
        reason: String,
    },
    /// firewalld treats frames between containers as spoofed.
    #[error(
        "IPv6 packets between containers are dropped by firewalld, because this host has no route back to their source: put `IPv6_rpfilter=no` into /etc/firewalld/firewalld.conf and run `firewall-cmd --reload`"
    )]
    ReversePath,
    /// IP forwarding is off and cannot be enabled.
    #[error(
        "containers cannot reach external networks through this host, because IP forwarding is off and cannot be enabled ({0}): run `sysctl -w net.ipv4.ip_forward=1`"
    )]
    CannotEnableForwarding(String),
    /// The IP forwarding that weft has enabled cannot be disabled, so the rules that guard it stay.
    #[error("IP forwarding cannot be disabled again ({0}): change that setting to 0 on the host")]
    CannotDisableForwarding(String),
    /// The rules or settings of an exposed host cannot be applied.
    #[error("traffic between containers and external networks may be blocked: {0}")]
    Exposed(String),
    /// Router advertisements from containers cannot be blocked, so a container could become the host's IPv6 router.
    #[error(
        "containers could make themselves this host's IPv6 router: /proc/sys/net/ipv6 cannot be written, and router advertisements cannot be dropped instead ({0}); if weft runs in a container, start that with `--security-opt apparmor=unconfined --security-opt systempaths=unconfined`"
    )]
    RouterAdvertisements(String),
}
