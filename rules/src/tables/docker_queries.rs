//! The table in a Docker container that redirects its queries for Docker's resolver to weft's plugin process.

use std::net::{Ipv4Addr, SocketAddrV4};

use crate::nft::Field::{Daddr, Dport, Saddr};
use crate::nft::{Chain, Family, Hook, Ip, Rule, Table, TableId};

/// The two names of the table. While one plugin process replaces another, each has its own, and the newer comes first.
///
/// They end in a space so that a container can load its saved rule set; see [`super::interlock::TABLE`].
pub const TABLES: [TableId; 2] =
    [TableId::new(Family::Ip, "weft_queries "), TableId::new(Family::Ip, "weft_queries_next ")];
/// The address to which containers on Docker's user-defined networks send their DNS queries.
pub const DOCKER_RESOLVER: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(127, 0, 0, 11), 53);
/// The source address of the plugin's own queries, which do reach Docker's resolver.
pub const FORWARDER: Ipv4Addr = Ipv4Addr::new(127, 0, 67, 83);

/// The priority of the redirection: before -100, where Docker translates the port of its resolver.
const PRIORITY: i32 = -120;

/// Builds the table that redirects queries for Docker's resolver to these ports of the same address.
pub fn table(id: TableId, udp_port: u16, tcp_port: u16) -> Table {
    let resolver = *DOCKER_RESOLVER.ip();
    let query = Rule::new().eq(Daddr(Ip::V4), resolver).ne(Saddr(Ip::V4), FORWARDER);
    let rules = [(query.clone().udp(), udp_port), (query.tcp(), tcp_port)]
        .map(|(rule, port)| rule.eq(Dport, DOCKER_RESOLVER.port()).dnat(Ip::V4, resolver, port));
    let mut table = Table::new(id);
    table.add_chain("queries", Chain::nat(Hook::Output, PRIORITY, rules));
    table
}
