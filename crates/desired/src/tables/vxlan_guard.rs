//! Restricts the VXLAN port to peers for which both ends trust the underlay between them.
//!
//! VXLAN packets are unauthenticated, and the kernel accepts them from anyone. So this table drops packets to the port
//! from addresses outside its set:
//!
//! ```text
//!   set fast       the hosts of those peers
//!   set verified   pairs of address and interface that were accepted within the last second
//!   chain fast     hook input:
//!                  from a verified pair: accept
//!                  to the port, by another interface than answers to its sender would take: drop
//!                  to the port, from a peer's host: add the pair to the verified ones, and accept
//!                  to the port: drop
//! ```
//!
//! The reverse path check stops local senders: a container on any network can spoof a peer's address, but its packets
//! arrive on its own interface. Checking every packet costs TCP 5 % of its speed, and the cache halves that. In return,
//! a host that loses its admission or its route is accepted for up to a second more.
//!
//! Older kernels check reverse paths only before routing. There a chain `spoofed` does it, for every packet.
//!
//! The VXLAN varies its source port with the inner flow, so each connection between containers would take two entries in
//! the host's connection table. Its packets to and from peers are therefore not tracked.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::time::Duration;

use crate::nft::Field::{Daddr, DaddrType, Dport, Iif, ReversePath, Saddr};
use crate::nft::{Chain, Family, Hook, Ip, Rule, Set, Table, TableId, Type};

/// The table that guards the port.
pub const TABLE: TableId = TableId::new(Family::Inet, "weft");
/// Its set of the hosts that may send.
pub const ADMITTED: &str = "fast";

/// `RTN_UNICAST`: the type of other hosts' addresses.
const UNICAST: u32 = 1;

/// How senders are checked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Check {
    /// By address and reverse path, once a second.
    Cached,
    /// The same for every packet, with the reverse path checked before routing.
    Prerouting,
    /// By address alone.
    Address,
}

/// The form of the table, which depends on what the kernel supports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Variant {
    /// How senders are checked.
    pub check: Check,
    /// Whether the VXLAN's packets bypass connection tracking.
    pub is_untracked: bool,
}

impl Variant {
    /// All variants, from the best to the one that every kernel supports.
    pub fn all() -> impl Iterator<Item = Self> {
        [Check::Cached, Check::Prerouting, Check::Address]
            .into_iter()
            .flat_map(|check| [true, false].map(|is_untracked| Self { check, is_untracked }))
    }
}

/// The table that admits these hosts to the port, and no others.
pub fn table(port: u16, admitted: &BTreeSet<Ipv4Addr>, variant: Variant) -> Table {
    let mut table = Table::new(TABLE);
    let hosts = Set::new([Type::Addr(Ip::V4)]).with_keys(admitted.iter().copied());
    table.add_set(ADMITTED, hosts);

    let to_port = || Rule::new().udp().eq(Dport, port);
    let from_peer = || to_port().in_set([Saddr(Ip::V4)], ADMITTED);
    let spoofed = || to_port().eq(ReversePath, 0_u32);
    let mut input = match variant.check {
        Check::Cached => {
            let pair = [Saddr(Ip::V4), Iif];
            let types = pair.map(|field| field.kind());
            table.add_set("verified", Set::dynamic(types, Duration::from_secs(1), 65_535));
            vec![
                // It need not look at the port: what the chain does not drop, it accepts anyway.
                Rule::new().in_set(pair, "verified").accept(),
                spoofed().drop(),
                from_peer().add_to("verified", pair).accept(),
            ]
        }
        Check::Prerouting => {
            // Packets for other hosts come by here too.
            let rule = spoofed().ne(DaddrType, UNICAST).drop();
            table.add_chain("spoofed", Chain::filter(Hook::Prerouting, -200, [rule]));
            vec![from_peer().accept()]
        }
        Check::Address => vec![from_peer().accept()],
    };
    input.push(to_port().counter().drop());
    table.add_chain("fast", Chain::filter(Hook::Input, -200, input));

    if variant.is_untracked {
        let to_peer = to_port().in_set([Daddr(Ip::V4)], ADMITTED);
        // Connections are tracked from priority -200 on.
        let untracked = |hook, rule: Rule| Chain::filter(hook, -300, [rule.notrack()]);
        table.add_chain("untracked_in", untracked(Hook::Prerouting, from_peer()));
        table.add_chain("untracked_out", untracked(Hook::Output, to_peer));
    }
    table
}
