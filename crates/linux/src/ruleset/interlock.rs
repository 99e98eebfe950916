//! Fails closed while a filter of bridged frames is missing, as it is after `nft flush ruleset`.
//!
//! The filter stamps each frame of a container that it sees. A second table drops those without the stamp, apart from
//! segments of established TCP connections. That table has an owner: it belongs to a netlink socket, no other program
//! can change or flush it, and it ends with the socket. Linux has such tables from 5.12 on.

use std::io;
use std::os::fd::OwnedFd;

use nix::libc;
use tracing::warn;

use crate::nfnetlink::{attribute, commit};

/// How a filter stamps the frames that it has seen: by setting their priority, which no frame keeps through a veth pair.
#[derive(Debug, Clone, Copy)]
pub struct Stamps {
    /// How the names of the filtered ports begin.
    pub ports: &'static str,
    /// How the names of ports begin whose traffic always passes.
    pub exempt: &'static str,
    /// Frames from a filtered port have this after priority -202 of the hooks `forward` and `input`.
    pub egress: u32,
    /// Frames to one have this after priority -200 of the hooks `forward` and `output`.
    pub ingress: u32,
}

/// The table that checks the stamps.
#[derive(Debug)]
pub(super) struct Interlock {
    stamps: Stamps,
    owner: Option<OwnedFd>,
    has_warned: bool,
}

impl Interlock {
    pub(super) const fn new(stamps: Stamps) -> Self {
        Self {
            stamps,
            owner: None,
            has_warned: false,
        }
    }

    /// Makes the table, unless it is there. Call once the filter stamps.
    pub(super) fn engage(&mut self) {
        if self.owner.is_some() {
            return;
        }
        match create(&self.stamps) {
            Ok(owner) => self.owner = Some(owner),
            Err(error) if !std::mem::replace(&mut self.has_warned, true) => warn!(
                %error,
                "policies lapse for a moment whenever the host's firewall is flushed; preventing that needs Linux 5.12"
            ),
            Err(_) => {}
        }
    }

    /// Removes the table. Call before removing the filter.
    pub(super) fn release(&mut self) {
        self.owner = None;
    }
}

fn create(stamps: &Stamps) -> io::Result<OwnedFd> {
    let table = text(TABLE_NAME, TABLE);
    let owned = [table.clone(), number(TABLE_FLAGS, OWNER)].concat();
    let mut requests = vec![(libc::NFT_MSG_NEWTABLE, owned)];
    let (from, to) = (libc::NFT_META_IIFNAME, libc::NFT_META_OIFNAME);
    let (egress, ingress) = (
        (-201_i32, stamps.egress, from, to),
        (-199, stamps.ingress, to, from),
    );
    for (name, hook, (priority, stamp, port, other)) in [
        ("forward_egress", libc::NF_BR_FORWARD, egress),
        ("input_egress", libc::NF_BR_LOCAL_IN, egress),
        ("forward_ingress", libc::NF_BR_FORWARD, ingress),
        ("output_ingress", libc::NF_BR_LOCAL_OUT, ingress),
    ] {
        let hook = [number(1, hook), number(2, priority)].concat();
        let chain = [
            table.clone(),
            text(CHAIN_NAME, name),
            nested(CHAIN_HOOK, &hook),
            text(CHAIN_TYPE, "filter"),
        ];
        requests.push((libc::NFT_MSG_NEWCHAIN, chain.concat()));
        for rule in rules(stamps, stamp, port, other) {
            let rule = nested(RULE_EXPRESSIONS, &rule);
            let rule = [table.clone(), text(RULE_CHAIN, name), rule].concat();
            requests.push((libc::NFT_MSG_NEWRULE, rule));
        }
    }
    commit(libc::NFPROTO_BRIDGE as u8, &requests)
}

/// The rules of one chain, in which `port` and `other` say where a frame's two ports are named.
fn rules(stamps: &Stamps, stamp: u32, port: i32, other: i32) -> [Vec<u8>; 4] {
    let accept = || verdict(libc::NF_ACCEPT);
    let is = |key, value: &[u8]| [meta(key), compare(libc::NFT_CMP_EQ, value)].concat();
    let is_tcp = is(libc::NFT_META_L4PROTO, &[libc::IPPROTO_TCP as u8]);
    [
        vec![is(libc::NFT_META_PRIORITY, &stamp.to_ne_bytes()), accept()],
        vec![is(other, stamps.exempt.as_bytes()), accept()],
        vec![
            is_tcp,
            tcp_flags(SYN | ACK),
            compare(libc::NFT_CMP_NEQ, &[SYN]),
            accept(),
        ],
        vec![is(port, stamps.ports.as_bytes()), verdict(libc::NF_DROP)],
    ]
    .map(|expressions| expressions.concat())
}

// Each expression numbers its attributes from 1, as `linux/netfilter/nf_tables.h` lists them.

fn meta(key: i32) -> Vec<u8> {
    expression("meta", &[number(1, REGISTER), number(2, key)])
}

/// Compares as many bytes as `value` has, so a name matches by its beginning.
fn compare(operator: i32, value: &[u8]) -> Vec<u8> {
    let attributes = [number(1, REGISTER), number(2, operator), data(3, value)];
    expression("cmp", &attributes)
}

fn tcp_flags(mask: u8) -> Vec<u8> {
    let load = [
        number(1, REGISTER),
        number(2, libc::NFT_PAYLOAD_TRANSPORT_HEADER),
        number(3, TCP_FLAGS_OFFSET),
        number(4, 1),
    ];
    let and = [
        number(1, REGISTER),
        number(2, REGISTER),
        number(3, 1),
        data(4, &[mask]),
        data(5, &[0]),
    ];
    [expression("payload", &load), expression("bitwise", &and)].concat()
}

fn verdict(code: i32) -> Vec<u8> {
    let verdict = nested(2, &nested(2, &number(1, code)));
    expression("immediate", &[number(1, libc::NFT_REG_VERDICT), verdict])
}

fn expression(name: &str, attributes: &[Vec<u8>]) -> Vec<u8> {
    let both = [text(1, name), nested(2, &attributes.concat())];
    nested(1, &both.concat())
}

fn data(kind: u16, value: &[u8]) -> Vec<u8> {
    nested(kind, &attribute(1, value))
}

fn nested(kind: u16, attributes: &[u8]) -> Vec<u8> {
    attribute(kind | libc::NLA_F_NESTED as u16, attributes)
}

fn number(kind: u16, value: i32) -> Vec<u8> {
    attribute(kind, &value.to_be_bytes())
}

fn text(kind: u16, value: &str) -> Vec<u8> {
    attribute(kind, &[value.as_bytes(), &[0]].concat())
}

const TABLE: &str = "weft_interlock";
/// `NFT_TABLE_F_OWNER`.
const OWNER: i32 = 2;
const REGISTER: i32 = libc::NFT_REG_1;
/// Attributes (`NFTA_…`); that of the table has the same number in chains and rules.
const TABLE_NAME: u16 = 1;
const TABLE_FLAGS: u16 = 2;
const CHAIN_NAME: u16 = 3;
const CHAIN_HOOK: u16 = 4;
const CHAIN_TYPE: u16 = 7;
const RULE_CHAIN: u16 = 2;
const RULE_EXPRESSIONS: u16 = 4;
const TCP_FLAGS_OFFSET: i32 = 13;
const SYN: u8 = 0x02;
const ACK: u8 = 0x10;
