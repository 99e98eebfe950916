//! The faults of Docker's gateway bridge, which the plugin finds and the router shows as warnings.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::Cidr;

/// A way in which the containers on the gateway bridge are not served as on Docker's own bridges.
/// `PUT /gateway-bridge/faults` takes a list of all.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Fault {
    /// The thing that is wrong with the bridge.
    pub cause: Cause,
    /// The published ports that it concerns, as in `8080/tcp of web`.
    pub ports: Vec<String>,
    /// The steps that replace the bridge, with their commands.
    pub replacement: String,
}

/// The cause of a fault of the gateway bridge.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Cause {
    /// The bridge has the link-local subnet of release 0.4.0.
    LinkLocal {
        /// A chain or set of the host's firewall that names this subnet, so that weft keeps the bridge.
        named_in: Option<String>,
    },
    /// The bridge overlaps this subnet of a network on weft.
    Overlap(Cidr),
    /// The bridge has no IPv6, though containers on it have.
    LacksIpv6 {
        /// True if weft refuses IPv6 clients at the ports of those containers.
        is_closed: bool,
    },
    /// The bridge has IPv6, though containers with published ports have not.
    SurplusIpv6,
    /// This chain of the host's firewall selects Docker's other bridges by their names, and not this one.
    Unnamed(String),
    /// Docker does not create the new bridge, for this reason.
    NotReplaced(String),
}

impl Fault {
    /// Creates a fault from its fields.
    pub const fn new(cause: Cause, ports: Vec<String>, replacement: String) -> Self {
        Self { cause, ports, replacement }
    }
}

/// Formats a warning, which ends with its remedy.
impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ports = self.ports.join(", ");
        f.write_str("Docker's bridge docker_gwbridge ")?;
        match &self.cause {
            Cause::LinkLocal { named_in } => {
                f.write_str(
                    "has the subnet 169.254.128.0/20, which firewall rules for Docker's containers do not cover",
                )?;
                if !ports.is_empty() {
                    write!(f, ", so these ports may be open to everybody: {ports}")?;
                }
                if let Some(place) = named_in {
                    write!(
                        f,
                        ". weft keeps it because {place} names that subnet: first make those rules cover Docker's address pools"
                    )?;
                }
            }
            Cause::Overlap(subnet) => {
                write!(f, "overlaps {subnet} of a network on weft, whose containers cannot use both")?
            }
            Cause::LacksIpv6 { is_closed } => {
                f.write_str("has no IPv6, so containers with IPv6 reach the outside only over IPv4")?;
                if !ports.is_empty() {
                    let result = if *is_closed { "are refused" } else { "appear as the container's neighbour" };
                    write!(f, ", and IPv6 clients of these ports {result}: {ports}")?;
                }
            }
            Cause::SurplusIpv6 => {
                return write!(
                    f,
                    "has IPv6, so IPv6 clients are refused at the ports of containers without it: {ports}. Enable IPv6 on their networks, or publish them for IPv4 alone, as in `0.0.0.0:8080:80`"
                );
            }
            Cause::Unnamed(place) => {
                return write!(
                    f,
                    "connects containers on weft to the outside, but the rules in {place} select bridges by the prefix `br-`: add the same rules for docker_gwbridge"
                );
            }
            Cause::NotReplaced(why) => {
                return write!(
                    f,
                    "cannot be replaced ({why}): remove an unused network, or extend dockerd's default-address-pools"
                );
            }
        }
        write!(f, ". To replace the bridge, {}", self.replacement)
    }
}
