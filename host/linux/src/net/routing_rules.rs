//! Routing rules (`ip rule`).
//!
//! A priority alone does not make a rule of the host weft's: a VPN that gives none gets the one just before weft's.

use std::collections::BTreeSet;
use std::net::IpAddr;

use nix::errno::Errno;
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::RouteNetlinkMessage::NewRule;
use rtnetlink::packet_route::rule::{RuleAction, RuleAttribute, RuleMessage, RulePortRange};
use weft_api::Cidr;

use crate::net::netlink::{NetlinkResultExt, attribute};
use crate::{Netlink, NetlinkError};

/// A routing rule, which selects the routing table for the packets that it matches.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Rule {
    pub(crate) priority: u32,
    pub(crate) is_ipv4: bool,
    pub(crate) from: Option<IpAddr>,
    /// The destination subnet to match; never the subnet of all addresses.
    pub(crate) to: Option<Cidr>,
    pub(crate) iif: Option<String>,
    /// The transport protocol and source port to match.
    pub(crate) source_port: Option<(u8, u16)>,
    pub(crate) mark: Option<u32>,
    /// The bits of the mark that are compared; `None` for all bits.
    pub(crate) mark_mask: Option<u32>,
    pub(crate) table: u32,
    /// True if the table's default route is ignored (`suppress_prefixlength 0`).
    pub(crate) skips_default: bool,
}

/// Makes `rules` the only routing rules for which `is_ours` holds. Rules that exist already are left untouched.
pub(crate) async fn replace(
    netlink: &Netlink,
    is_ours: impl Fn(&Rule) -> bool,
    rules: BTreeSet<Rule>,
) -> Result<(), NetlinkError> {
    let mut missing = rules;
    for is_ipv4 in [true, false] {
        for message in netlink.routing_rules(is_ipv4).await? {
            let rule = Rule::read(&message);
            if is_ours(&rule) && !missing.remove(&rule) {
                netlink.del_rule(message).await?;
            }
        }
    }
    for rule in missing {
        netlink.create(NewRule(rule.message())).await.to_unless(Errno::EEXIST, || "add a routing rule".to_owned())?;
    }
    Ok(())
}

/// Returns the routing rules of one IP version.
pub(crate) async fn list(netlink: &Netlink, is_ipv4: bool) -> Result<Vec<Rule>, NetlinkError> {
    Ok(netlink.routing_rules(is_ipv4).await?.iter().map(Rule::read).collect())
}

/// Returns a priority before all rules that may lead any packet elsewhere, as those of a VPN with a default route do.
pub(crate) fn first_priority(rules: &[Rule]) -> u32 {
    let general = rules.iter().filter(|rule| rule.table != INNER_TABLE && rule.iif.is_none() && rule.from.is_none());
    general.filter(|rule| rule.priority > 1).map(|rule| rule.priority - 1).fold(FIRST_PRIORITY, u32::min)
}

/// The routing table for the inner addresses of gateways: the one after the resolver's.
pub(crate) const INNER_TABLE: u32 = 6784;
/// The routing table for the host's access to the containers of other hosts.
pub(crate) const ACCESS_TABLE: u32 = 6785;
/// The latest priority that [`first_priority`] returns: before the rules for the resolver and for detours.
const FIRST_PRIORITY: u32 = 6782;

impl Rule {
    fn read(message: &RuleMessage) -> Self {
        let attributes = &message.attributes;
        Self {
            priority: attribute!(attributes, RuleAttribute::Priority(priority) => *priority).unwrap_or(0),
            is_ipv4: message.header.family == AddressFamily::Inet,
            from: attribute!(attributes, RuleAttribute::Source(addr) => *addr),
            to: attribute!(attributes, RuleAttribute::Destination(addr) => Cidr::of(*addr, message.header.dst_len)),
            iif: attribute!(attributes, RuleAttribute::IifName(name) => name.clone()),
            source_port: attribute!(attributes, RuleAttribute::IpProtocol(protocol) => *protocol)
                .and_then(|protocol| u8::try_from(protocol).ok())
                .zip(attribute!(attributes, RuleAttribute::SourcePortRange(ports) => ports.start)),
            mark: attribute!(attributes, RuleAttribute::FwMark(mark) => *mark),
            mark_mask: attribute!(attributes, RuleAttribute::FwMask(mask) => *mask).filter(|mask| *mask != u32::MAX),
            table: attribute!(attributes, RuleAttribute::Table(table) => *table).unwrap_or(0),
            skips_default: attributes.contains(&RuleAttribute::SuppressPrefixLen(0)),
        }
    }

    fn message(self) -> RuleMessage {
        let mut message = RuleMessage::default();
        message.header.family = if self.is_ipv4 { AddressFamily::Inet } else { AddressFamily::Inet6 };
        message.header.action = RuleAction::ToTable;
        if self.from.is_some() {
            message.header.src_len = if self.is_ipv4 { 32 } else { 128 };
        }
        message.header.dst_len = self.to.map_or(0, Cidr::prefix);
        let attributes = [
            Some(RuleAttribute::Priority(self.priority)),
            Some(RuleAttribute::Table(self.table)),
            self.from.map(RuleAttribute::Source),
            self.to.map(|to| RuleAttribute::Destination(to.addr())),
            self.iif.map(RuleAttribute::IifName),
            self.source_port.map(|(protocol, _)| RuleAttribute::IpProtocol(protocol.into())),
            self.source_port.map(|(_, port)| RuleAttribute::SourcePortRange(RulePortRange::new(port, port))),
            self.mark.map(RuleAttribute::FwMark),
            self.mark_mask.map(RuleAttribute::FwMask),
            self.skips_default.then_some(RuleAttribute::SuppressPrefixLen(0)),
        ];
        message.attributes.extend(attributes.into_iter().flatten());
        message
    }
}
