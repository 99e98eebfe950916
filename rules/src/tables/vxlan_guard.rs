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
//! A container could also send to the port of another host, through its own. So a host forwards no packet to the port
//! with a peer's forged address, nor one that masquerading has given its own. That holds for every destination, since a
//! peer may have addresses that we do not know. Only the replies to a client that happens to use the port pass.
//!
//! The VXLAN varies its source port with the inner flow, so each connection between containers would take two entries
//! in the host's connection table. Its packets to and from peers are therefore not tracked.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::time::Duration;

use crate::nft::Field::{Daddr, DaddrType, Dport, Iif, Mark, ReversePath, Saddr, SaddrType};
use crate::nft::{Chain, Family, Hook, Ip, LOCAL, Rule, Set, Table, TableId, Type};

/// The id of the nftables table that guards the VXLAN's port.
pub const TABLE: TableId = TableId::new(Family::Inet, "weft");
/// The name of the set of hosts that may send to the VXLAN's port.
pub const ADMITTED: &str = "fast";

/// `RTN_UNICAST`: the type of other hosts' addresses.
const UNICAST: u32 = 1;
/// The bit of the mark of a packet to the port that this host forwards.
const FORWARDED: u32 = 0x0080_0000;
/// The time for which a sender that passed the reverse path check is accepted without another check. A host that loses
/// its admission is accepted for that long too, so it is short.
const VERIFIED_SENDER_LIFETIME: Duration = Duration::from_secs(1);
/// The maximum number of verified pairs of address and interface: far more than a host has peers.
const MAX_VERIFIED_SENDERS: u32 = 65_535;

/// The method by which the guard checks the senders of VXLAN packets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SenderCheck {
    /// Checks the address and the reverse path, once a second for each sender.
    Cached,
    /// Checks the address of every packet, and its reverse path before routing.
    Prerouting,
    /// Checks only the sender's address.
    Address,
}

/// The form of the VXLAN's guard table, which depends on what the kernel supports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Variant {
    /// The method by which senders are checked.
    pub check: SenderCheck,
    /// True if the VXLAN's packets bypass connection tracking.
    pub is_untracked: bool,
}

impl Variant {
    /// Returns all variants of the guard, from the best to the one that every kernel supports.
    pub fn all() -> impl Iterator<Item = Self> {
        [SenderCheck::Cached, SenderCheck::Prerouting, SenderCheck::Address]
            .into_iter()
            .flat_map(|check| [true, false].map(|is_untracked| Self { check, is_untracked }))
    }
}

/// Builds the table that admits these hosts to the VXLAN's port, and no others.
pub fn table(port: u16, admitted: &BTreeSet<Ipv4Addr>, variant: Variant) -> Table {
    let mut table = Table::new(TABLE);
    let hosts = Set::new([Type::Addr(Ip::V4)]).with_keys(admitted.iter().copied());
    table.add_set(ADMITTED, hosts);

    let to_port = Rule::new().udp().eq(Dport, port);
    let from_peer = to_port.clone().in_set([Saddr(Ip::V4)], ADMITTED);
    let spoofed = to_port.clone().eq(ReversePath, 0_u32);
    let forged = from_peer.clone().eq(ReversePath, 0_u32).drop();
    // The other variants are for kernels that may lack connection tracking.
    let to_client =
        variant.is_untracked.then(|| to_port.clone().ct_reply().not_in_set([Daddr(Ip::V4)], ADMITTED).accept());
    let mut input = match variant.check {
        SenderCheck::Cached => {
            let pair = [Saddr(Ip::V4), Iif];
            let types = pair.map(|field| field.kind());
            table.add_set("verified", Set::dynamic(types, VERIFIED_SENDER_LIFETIME, MAX_VERIFIED_SENDERS));
            refuse_masqueraded(&mut table, &to_port, [forged].into_iter().chain(to_client).collect());
            vec![
                // This rule need not look at the port: the chain accepts all other ports anyway.
                Rule::new().in_set(pair, "verified").accept(),
                spoofed.drop(),
                from_peer.clone().add_to("verified", pair).accept(),
            ]
        }
        SenderCheck::Prerouting => {
            // Packets for other hosts pass this hook too.
            let rule = spoofed.ne(DaddrType, UNICAST).drop();
            table.add_chain("spoofed", Chain::filter(Hook::Prerouting, -200, [rule, forged]));
            refuse_masqueraded(&mut table, &to_port, to_client.into_iter().collect());
            vec![from_peer.clone().accept()]
        }
        SenderCheck::Address => vec![from_peer.clone().accept()],
    };
    input.push(to_port.clone().counter().drop());
    table.add_chain("fast", Chain::filter(Hook::Input, -200, input));

    if variant.is_untracked {
        let to_peer = to_port.in_set([Daddr(Ip::V4)], ADMITTED);
        // Connections are tracked from priority -200 on.
        table.add_chain("untracked_in", Chain::filter(Hook::Prerouting, -300, [from_peer.notrack()]));
        table.add_chain("untracked_out", Chain::filter(Hook::Output, -300, [to_peer.notrack()]));
    }
    table
}

/// Adds the chains that drop forwarded packets to the port if they would leave with an address of this host. The rules
/// in `forward` come first.
fn refuse_masqueraded(table: &mut Table, to_port: &Rule, mut forward: Vec<Rule>) {
    forward.push(to_port.clone().set_mark_bits(FORWARDED));
    table.add_chain("forwarded", Chain::filter(Hook::Forward, -200, forward));
    let marked = to_port.clone().masked_ne(Mark, FORWARDED, 0);
    let leave = [marked.clone().eq(SaddrType, LOCAL).drop(), marked.clear_mark_bits(FORWARDED)];
    // Sources are translated at priority 100.
    table.add_chain("masqueraded", Chain::filter(Hook::Postrouting, 200, leave));
}
