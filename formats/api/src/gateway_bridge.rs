//! The faults of Docker's gateway bridge, which the plugin finds and the router shows as warnings.
//!
//! These types are the body of a documented call. A further problem needs no entry here: see [`Problem::new`].

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::Cidr;
use crate::codes::Code;
use crate::monitoring::Problem;

/// The source under which the router keeps the problems of the gateway bridge.
pub const SOURCE: &str = "docker-gateway-bridge";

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
    /// The bridge has a link-local subnet. The braces keep the JSON an object, as routers and plugins of 0.5.0 have it.
    LinkLocal {},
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

impl From<Fault> for Problem {
    fn from(fault: Fault) -> Self {
        Self::of_router(Code::GatewayBridge, fault.to_string())
    }
}

/// Formats a warning, which ends with its remedy.
impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ports = self.ports.join(", ");
        f.write_str("Docker's bridge docker_gwbridge ")?;
        match &self.cause {
            Cause::LinkLocal {} => {
                f.write_str(
                    "has the subnet 169.254.128.0/20, which firewall rules for Docker's containers do not cover",
                )?;
                if !ports.is_empty() {
                    write!(f, ", so these ports may be open to everybody: {ports}")?;
                }
                f.write_str(
                    ". If rules of your firewall name that subnet, first make them cover Docker's address pools",
                )?;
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

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_link_local_bridge_is_reported_in_the_form_of_release_0_5_0() {
        let sent = json!({ "link_local": { "named_in": "the chain INPUT of the table filter" } });
        assert_eq!(serde_json::from_value::<Cause>(sent).unwrap(), Cause::LinkLocal {});
        assert_eq!(json!(Cause::LinkLocal {}), json!({ "link_local": {} }));
    }
}
