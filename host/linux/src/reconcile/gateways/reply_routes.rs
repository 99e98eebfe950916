//! Makes the replies of published ports leave by the uplink that the host's own replies would take.
//!
//! [`uplinks`] explains the method. The host's routing rules are read in each round, since this part is not notified of
//! changes to them.

use std::collections::BTreeSet;
use std::fs;
use std::sync::Arc;

use rtnetlink::packet_route::rule::{RuleAction, RuleAttribute, RuleMessage};
use thiserror::Error;
use weft_api::Cidr;
use weft_rules::gateway::uplinks;

use crate::firewall::nftables::{self, TableWriter};
use crate::net::addresses::MAIN_TABLE;
use crate::net::ipv4_switches::Ipv4Switch;
use crate::net::links::name_of;
use crate::net::routing_rules::{self, ACCESS_TABLE, Rule};
use crate::{Netlink, NetlinkError};

/// An error because of which some replies of published ports may leave by the wrong uplink.
#[derive(Debug, Error)]
pub(super) enum ReplyRoutesError {
    #[error(transparent)]
    Netlink(#[from] NetlinkError),
    #[error(transparent)]
    Nftables(#[from] nftables::Error),
    #[error("published ports answer by only {} of this host's routing tables", uplinks::marks().count())]
    TooManyTables,
}

/// The nftables table and the routing rules that choose the uplink for replies of published ports.
pub(super) struct ReplyRoutes {
    writer: TableWriter,
    /// True if the host may have the table or any of the rules.
    are_written: bool,
    /// The uplinks on which this part has enabled `src_valid_mark`.
    marked_links: BTreeSet<String>,
}

impl ReplyRoutes {
    pub(super) fn new() -> Self {
        Self { writer: TableWriter::new(uplinks::TABLE), are_written: true, marked_links: BTreeSet::new() }
    }

    /// Mirrors the host's source-based routing rules for the replies of backends in these subnets.
    pub(super) async fn reconcile(
        &mut self,
        netlink: &Netlink,
        bridges: &BTreeSet<String>,
        subnets: &[Cidr],
    ) -> Result<(), ReplyRoutesError> {
        let mut by_source = Vec::new();
        for is_ipv4 in [true, false] {
            if subnets.iter().any(|subnet| subnet.addr().is_ipv4() == is_ipv4) {
                by_source.extend(netlink.routing_rules(is_ipv4).await?.iter().filter_map(source_and_table));
            }
        }
        if by_source.is_empty() && !self.are_written {
            return Ok(());
        }
        self.are_written = true;

        let tables: BTreeSet<u32> = by_source.iter().map(|(_, table)| *table).collect();
        let mut sources = Vec::new();
        let mut rules = BTreeSet::new();
        for (source, table) in &by_source {
            let Some((_, mark)) = tables.iter().zip(uplinks::marks()).find(|(numbered, _)| *numbered == table) else {
                continue;
            };
            sources.push((*source, mark));
            for bridge in bridges {
                let rule = Rule {
                    priority: PRIORITY + 1,
                    is_ipv4: source.addr().is_ipv4(),
                    iif: Some(bridge.clone()),
                    mark: Some(mark),
                    mark_mask: Some(uplinks::MASK),
                    table: *table,
                    ..Rule::default()
                };
                // Replies to clients on the host's own links, such as Docker's containers, still use the main table.
                rules.insert(Rule { priority: PRIORITY, table: MAIN_TABLE, skips_default: true, ..rule.clone() });
                rules.insert(rule);
            }
        }

        replace_rules(netlink, rules).await?;
        let table = (!sources.is_empty()).then(|| Arc::new(uplinks::table(&sources, subnets)));
        self.writer.sync(table.as_ref())?;
        self.enable_src_valid_mark(netlink, &sources).await?;
        self.are_written = !sources.is_empty();
        if tables.len() > uplinks::marks().count() {
            return Err(ReplyRoutesError::TooManyTables);
        }
        Ok(())
    }

    /// Lets a strict reverse path filter on the uplinks see the marks. It would drop the clients' packets otherwise.
    async fn enable_src_valid_mark(&mut self, netlink: &Netlink, sources: &[(Cidr, u32)]) -> Result<(), NetlinkError> {
        let mut strict_links = BTreeSet::new();
        for address in netlink.host_addresses().await? {
            let addr = address.cidr.addr();
            if addr.is_ipv4() && sources.iter().any(|(source, _)| source.contains(addr)) {
                let Some(link) = netlink.link_by_index(address.index).await? else { continue };
                if effective_setting(name_of(&link), "rp_filter") == 1 {
                    strict_links.insert(name_of(&link).to_owned());
                }
            }
        }

        let switch = Ipv4Switch::SrcValidMark;
        for link in strict_links.iter().filter(|link| effective_setting(link, switch.sysctl_name()) == 0) {
            netlink.set_ipv4(link, switch, true).await?;
            self.marked_links.insert(link.clone());
        }

        let unneeded: Vec<String> = self.marked_links.difference(&strict_links).cloned().collect();
        for link in unneeded {
            match netlink.set_ipv4(&link, switch, false).await {
                Ok(()) | Err(NetlinkError::NoLink(_)) => self.marked_links.remove(&link),
                Err(error) => return Err(error),
            };
        }
        Ok(())
    }
}

/// Replaces the routing rules for replies of published ports.
pub(super) async fn replace_rules(netlink: &Netlink, rules: BTreeSet<Rule>) -> Result<(), NetlinkError> {
    routing_rules::replace(
        netlink,
        |rule| (PRIORITY..=PRIORITY + 1).contains(&rule.priority) && rule.iif.is_some() && rule.table != ACCESS_TABLE,
        rules,
    )
    .await
}

/// Returns the subnet and the table of a rule that selects by the source address alone, unless it is weft's or leads to
/// `main`.
fn source_and_table(rule: &RuleMessage) -> Option<(Cidr, u32)> {
    let mut source = None;
    let mut table = None;
    for attribute in &rule.attributes {
        if let RuleAttribute::Source(addr) = attribute {
            source = Some(Cidr::of(*addr, rule.header.src_len));
        } else if let RuleAttribute::Table(number) = attribute {
            table = Some(*number);
        } else if !matches!(
            attribute,
            RuleAttribute::Priority(_) | RuleAttribute::Protocol(_) | RuleAttribute::SuppressPrefixLen(u32::MAX)
        ) {
            return None;
        }
    }
    let is_plain = rule.header.action == RuleAction::ToTable && rule.header.flags.is_empty() && rule.header.tos == 0;
    source.zip(table).filter(|(_, table)| is_plain && !IGNORED_TABLES.contains(table))
}

/// Reads the IPv4 setting that applies to a link: the greater of its own value and that for all links.
fn effective_setting(link: &str, name: &str) -> u8 {
    let values = [link, "all"].map(|scope| fs::read_to_string(format!("/proc/sys/net/ipv4/conf/{scope}/{name}")));
    values.into_iter().filter_map(|text| text.ok()?.trim().parse().ok()).max().unwrap_or(0)
}

/// The priority of the first rule: before all others of weft's, so that a gateway's detour does not take a reply.
const PRIORITY: u32 = 6780;
/// The tables whose rules are not mirrored: `main`, and the tables of weft's resolver and gateways.
const IGNORED_TABLES: [u32; 3] = [MAIN_TABLE, 6783, 6784];
