//! Errors in reading or writing an nftables table, and the kernel features that they can name as missing.

use std::fmt;

use nix::errno::Errno;
use weft_rules::nft::Family;

/// An error in reading or writing an nftables table. The table's earlier rules still apply.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the nftables table {table} {cause}")]
pub struct Error {
    table: String,
    cause: Cause,
}

impl Error {
    pub(super) fn new(table: impl fmt::Display, cause: Cause) -> Self {
        Self { table: table.to_string(), cause }
    }

    /// Creates the error for a request that only reads.
    pub(super) fn unreadable(table: impl fmt::Display, errno: Errno) -> Self {
        let cause = if lacks_nftables(errno) {
            Cause::Missing(vec![Feature::NFTABLES])
        } else if errno == Errno::EPERM {
            Cause::Forbidden
        } else {
            Cause::Unreadable(errno)
        };
        Self::new(table, cause)
    }

    /// Returns whether this kernel lacks a feature that the table needs, so that only a different table is worth
    /// trying.
    pub fn is_unsupported(&self) -> bool {
        matches!(self.cause, Cause::Missing(_) | Cause::TooOld(_))
    }
}

/// Returns whether an error means that the kernel has no nftables: it lacks netfilter's netlink, or the subsystem.
pub(super) fn lacks_nftables(errno: Errno) -> bool {
    matches!(errno, Errno::EPROTONOSUPPORT | Errno::EAFNOSUPPORT | Errno::EINVAL | Errno::EOPNOTSUPP)
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum Cause {
    #[error("needs {}, which this kernel lacks: install its modules, or boot a kernel that has it", any_of(.0))]
    Missing(Vec<Feature>),
    #[error("needs a newer kernel: this one does not support {0}")]
    TooOld(String),
    #[error("cannot be changed: that needs CAP_NET_ADMIN, and no other program may own the table")]
    Forbidden,
    #[error("cannot be read: {}", .0.desc())]
    Unreadable(Errno),
    #[error("cannot be written: the kernel refuses {}: {}", .0, .1.desc())]
    Refused(String, Errno),
    #[error(
        "changes by more than a user namespace may write at once: run `sysctl -w net.core.wmem_max={0}` on the host"
    )]
    TooLarge(usize),
    #[error("cannot be written: {0}")]
    Invalid(String),
}

fn any_of(features: &[Feature]) -> String {
    features.iter().map(Feature::to_string).collect::<Vec<_>>().join(" or ")
}

/// An optional part of the kernel, given by its build option without `CONFIG_` and by its module.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Feature(&'static str, &'static str);

impl Feature {
    pub(super) const NFTABLES: Self = Self("NF_TABLES", "nf_tables");
    pub(super) const CONNTRACK_NETLINK: Self = Self("NF_CT_NETLINK", "nf_conntrack_netlink");
    pub(super) const NAT_CHAIN: Self = Self("NFT_NAT", "nft_chain_nat");

    pub(super) const fn of_family(family: Family) -> Self {
        match family {
            Family::Ip => Self("NF_TABLES_IPV4", "nf_tables"),
            Family::Ip6 => Self("NF_TABLES_IPV6", "nf_tables"),
            Family::Inet => Self("NF_TABLES_INET", "nf_tables"),
            Family::Bridge => Self("NF_TABLES_BRIDGE", "nf_tables"),
        }
    }

    /// Returns the kernel feature that an expression of this name needs in a table of the family `inet`; `None` if
    /// nftables always has it.
    pub(super) fn of_expression(name: &str) -> Option<Self> {
        Some(match name {
            "counter" => Self("NFT_COUNTER", "nft_counter"),
            "ct" | "notrack" => Self("NFT_CT", "nft_ct"),
            "fib" => Self("NFT_FIB_INET", "nft_fib_inet"),
            "hash" => Self("NFT_HASH", "nft_hash"),
            "masq" => Self("NFT_MASQ", "nft_masq"),
            "nat" => Self("NFT_NAT", "nft_nat"),
            "numgen" => Self("NFT_NUMGEN", "nft_numgen"),
            "reject" => Self("NFT_REJECT_INET", "nft_reject_inet"),
            _ => return None,
        })
    }
}

impl fmt::Display for Feature {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "CONFIG_{} (module {})", self.0, self.1)
    }
}
