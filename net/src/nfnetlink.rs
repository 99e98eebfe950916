//! Requests to the packet filter that need no `nft`: the generation of the rules, whether a table exists, and deleting
//! tracked flows. They concern this thread's network namespace.

use std::os::fd::AsRawFd;

use nix::libc;
use nix::sys::socket::{
    AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, recv, send, socket,
};

/// The number that the kernel counts up with each change of nftables; none where it has no such thing.
pub(crate) fn generation() -> Option<u32> {
    let answer = ask(GET_GENERATION, ANY_FAMILY, &[])?;
    // Behind both headers and that of the first attribute.
    let number = answer.get(24..28)?.try_into().ok()?;
    let is_it = answer.get(4..6)? == NEW_GENERATION.to_ne_bytes();
    is_it.then(|| u32::from_be_bytes(number))
}

/// Whether the kernel says that it has no such table, named with its family as in `ip filter`. Asking takes
/// microseconds, and starting `nft` to learn the same takes milliseconds.
pub(crate) fn lacks_table(table: &str) -> bool {
    let (family, name) = match table.split_once(' ') {
        Some(("inet", name)) => (libc::NFPROTO_INET, name),
        Some(("ip", name)) => (libc::NFPROTO_IPV4, name),
        Some(("ip6", name)) => (libc::NFPROTO_IPV6, name),
        Some(("bridge", name)) => (libc::NFPROTO_BRIDGE, name),
        _ => return false,
    };
    let name = attribute(TABLE_NAME, &[name.as_bytes(), &[0]].concat());
    let answer = ask(GET_TABLE, family as u8, &name).unwrap_or_default();
    answer.get(4..6) == Some(&ERROR.to_ne_bytes())
        && answer.get(16..20) == Some(&(-libc::ENOENT).to_ne_bytes())
}

/// Deletes the tracked flows with this mark, so that their next packets are evaluated as new.
pub(crate) fn forget_flows(mark: u32) {
    let which = [
        attribute(MARK, &mark.to_be_bytes()),
        attribute(MARK_MASK, &u32::MAX.to_be_bytes()),
    ];
    // Where the kernel tracks no connections there is none to forget.
    let _ = ask(DELETE_FLOWS, ANY_FAMILY, &which.concat());
}

/// A netlink attribute with a short value, padded.
fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    let length = 4 + value.len();
    let mut bytes = [&(length as u16).to_ne_bytes(), &kind.to_ne_bytes(), value].concat();
    bytes.resize(length.next_multiple_of(4), 0);
    bytes
}

/// Sends a request with these attributes and waits for the answer, which the kernel gives at once.
fn ask(kind: u16, family: u8, attributes: &[u8]) -> Option<Vec<u8>> {
    let (domain, flags) = (AddressFamily::Netlink, SockFlag::SOCK_CLOEXEC);
    let socket = socket(domain, SockType::Raw, flags, SockProtocol::NetlinkNetFilter).ok()?;
    let length = u32::try_from(HEADERS + attributes.len()).ok()?;
    let request = [
        &length.to_ne_bytes()[..],
        &kind.to_ne_bytes(),
        &REQUEST.to_ne_bytes(),
        &[0; 8],
        &[family, 0, 0, 0],
        attributes,
    ];
    send(socket.as_raw_fd(), &request.concat(), MsgFlags::empty()).ok()?;
    let mut answer = vec![0; 1024];
    let length = recv(socket.as_raw_fd(), &mut answer, MsgFlags::empty()).ok()?;
    answer.truncate(length);
    Some(answer)
}

/// Bytes of `nlmsghdr` and `nfgenmsg`.
const HEADERS: usize = 20;
/// `NLM_F_REQUEST | NLM_F_ACK`.
const REQUEST: u16 = 0x5;
/// `NLMSG_ERROR`.
const ERROR: u16 = 2;
/// `NFPROTO_UNSPEC`.
const ANY_FAMILY: u8 = 0;
/// `NFT_MSG_NEWGEN` and `NFT_MSG_GETGEN` of the subsystem `NFNL_SUBSYS_NFTABLES`.
const NEW_GENERATION: u16 = (10 << 8) | 15;
const GET_GENERATION: u16 = (10 << 8) | 16;
/// `NFT_MSG_GETTABLE` of the same, and `NFTA_TABLE_NAME`.
const GET_TABLE: u16 = (10 << 8) | 1;
const TABLE_NAME: u16 = 1;
/// `IPCTNL_MSG_CT_DELETE` of the subsystem `NFNL_SUBSYS_CTNETLINK`, and what chooses flows (`CTA_…`).
const DELETE_FLOWS: u16 = (1 << 8) | 2;
const MARK: u16 = 8;
const MARK_MASK: u16 = 21;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::nft;
    use crate::testing::in_namespace;

    #[test]
    fn a_table_is_lacking_until_its_own_family_has_it() {
        in_namespace(async |_, _| {
            for table in ["ip t", "ip6 t", "inet t", "bridge t", "ip ttt", "ip tttt"] {
                assert!(lacks_table(table), "{table}");
                nft::apply(format!("add table {table}\n")).await.unwrap();
                assert!(!lacks_table(table), "{table}");
            }
            assert!(!lacks_table("netdev t"), "other families are left to nft");
        });
    }
}
