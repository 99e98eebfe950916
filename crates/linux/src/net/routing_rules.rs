//! Routing rules (`ip rule`). weft's are those of certain priorities.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::ops::RangeInclusive;

use nix::errno::Errno;
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::rule::{RuleAction, RuleAttribute, RuleMessage, RulePortRange};
use weft_api::Cidr;

use crate::net::netlink::{NetlinkResultExt, attribute};
use crate::{Netlink, NetlinkError};

/// A rule that has the packets that it matches looked up in a table.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Rule {
    pub(crate) priority: u32,
    pub(crate) is_ipv4: bool,
    pub(crate) from: Option<IpAddr>,
    /// A subnet other than that of all addresses.
    pub(crate) to: Option<Cidr>,
    pub(crate) iif: Option<String>,
    /// A transport protocol and a source port.
    pub(crate) source_port: Option<(u8, u16)>,
    pub(crate) mark: Option<u32>,
    /// The bits of the mark that count, unless all do.
    pub(crate) mark_mask: Option<u32>,
    pub(crate) table: u32,
    /// Whether the table's default route is passed over.
    pub(crate) skips_default: bool,
}

/// Replaces the rules of these priorities.
pub(crate) async fn replace(
    netlink: &Netlink,
    priorities: RangeInclusive<u32>,
    mut missing: BTreeSet<Rule>,
) -> Result<(), NetlinkError> {
    for is_ipv4 in [true, false] {
        for message in netlink.routing_rules(is_ipv4).await? {
            let rule = Rule::read(&message);
            if priorities.contains(&rule.priority) && !missing.remove(&rule) {
                netlink.del_rule(message).await?;
            }
        }
    }
    for rule in missing {
        let mut request = netlink.handle().rule().add();
        *request.message_mut() = rule.message();
        request.execute().await.to_unless(Errno::EEXIST, || "add a routing rule".to_owned())?;
    }
    Ok(())
}

impl Rule {
    fn read(message: &RuleMessage) -> Self {
        let all = &message.attributes;
        Self {
            priority: attribute!(all, RuleAttribute::Priority(priority) => *priority).unwrap_or(0),
            is_ipv4: message.header.family == AddressFamily::Inet,
            from: attribute!(all, RuleAttribute::Source(addr) => *addr),
            to: attribute!(all, RuleAttribute::Destination(addr) => Cidr::of(*addr, message.header.dst_len)),
            iif: attribute!(all, RuleAttribute::Iifname(name) => name.clone()),
            source_port: attribute!(all, RuleAttribute::IpProtocol(protocol) => u8::from(*protocol))
                .zip(attribute!(all, RuleAttribute::SourcePortRange(ports) => ports.start)),
            mark: attribute!(all, RuleAttribute::FwMark(mark) => *mark),
            mark_mask: attribute!(all, RuleAttribute::FwMask(mask) => *mask).filter(|mask| *mask != u32::MAX),
            table: attribute!(all, RuleAttribute::Table(table) => *table).unwrap_or(0),
            skips_default: all.contains(&RuleAttribute::SuppressPrefixLen(0)),
        }
    }

    fn message(self) -> RuleMessage {
        let mut message = RuleMessage::default();
        let (family, whole) = if self.is_ipv4 { (AddressFamily::Inet, 32) } else { (AddressFamily::Inet6, 128) };
        message.header.family = family;
        message.header.action = RuleAction::ToTable;
        message.header.src_len = self.from.map_or(0, |_| whole);
        message.header.dst_len = self.to.map_or(0, Cidr::prefix);
        let attributes = [
            Some(RuleAttribute::Priority(self.priority)),
            Some(RuleAttribute::Table(self.table)),
            self.from.map(RuleAttribute::Source),
            self.to.map(|to| RuleAttribute::Destination(to.addr())),
            self.iif.map(RuleAttribute::Iifname),
            self.source_port.map(|(protocol, _)| RuleAttribute::IpProtocol(protocol.into())),
            self.source_port.map(|(_, port)| RuleAttribute::SourcePortRange(RulePortRange { start: port, end: port })),
            self.mark.map(RuleAttribute::FwMark),
            self.mark_mask.map(RuleAttribute::FwMask),
            self.skips_default.then_some(RuleAttribute::SuppressPrefixLen(0)),
        ];
        message.attributes.extend(attributes.into_iter().flatten());
        message
    }
}
