//! Requests to the packet filter that need no `nft`: the generation of the rules, whether a table exists, transactions, and
//! deleting tracked flows. They concern this thread's network namespace.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};

use nix::errno::Errno;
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
pub(crate) fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    let length = 4 + value.len();
    let mut bytes = [&(length as u16).to_ne_bytes(), &kind.to_ne_bytes(), value].concat();
    bytes.resize(length.next_multiple_of(4), 0);
    bytes
}

/// Creates nftables objects of a family in one transaction; each request is an `NFT_MSG_NEW…` with its attributes.
/// Returns the socket, to which tables that have an owner belong.
pub(crate) fn commit(family: u8, requests: &[(i32, Vec<u8>)]) -> io::Result<OwnedFd> {
    let mut batch = message(BATCH_BEGIN, REQUEST, [ANY_FAMILY, 0, 0, NFTABLES], &[]);
    for (kind, attributes) in requests {
        let kind = u16::from_be_bytes([NFTABLES, *kind as u8]);
        batch.extend(message(kind, CREATE, [family, 0, 0, 0], attributes));
    }
    batch.extend(message(
        BATCH_END,
        REQUEST,
        [ANY_FAMILY, 0, 0, NFTABLES],
        &[],
    ));
    let socket = send_new(&batch)?;
    // The kernel has dealt with the batch when `send` returns, and answers only what it refuses.
    let mut answer = [0; HEADERS];
    match recv(socket.as_raw_fd(), &mut answer, MsgFlags::MSG_DONTWAIT) {
        Err(Errno::EAGAIN) => Ok(socket),
        Err(error) => Err(error.into()),
        Ok(_) => {
            let [.., a, b, c, d] = answer;
            let error = i32::from_ne_bytes([a, b, c, d]);
            Err(io::Error::from_raw_os_error(error.saturating_neg()))
        }
    }
}

/// Sends a request with these attributes and waits for the answer, which the kernel gives at once.
fn ask(kind: u16, family: u8, attributes: &[u8]) -> Option<Vec<u8>> {
    let socket = send_new(&message(kind, REQUEST | ACK, [family, 0, 0, 0], attributes)).ok()?;
    let mut answer = vec![0; 1024];
    let length = recv(socket.as_raw_fd(), &mut answer, MsgFlags::empty()).ok()?;
    answer.truncate(length);
    Some(answer)
}

/// Sends bytes from a new socket.
fn send_new(bytes: &[u8]) -> io::Result<OwnedFd> {
    let (domain, flags) = (AddressFamily::Netlink, SockFlag::SOCK_CLOEXEC);
    let socket = socket(domain, SockType::Raw, flags, SockProtocol::NetlinkNetFilter)?;
    send(socket.as_raw_fd(), bytes, MsgFlags::empty())?;
    Ok(socket)
}

/// A short netlink message with its `nfgenmsg`.
fn message(kind: u16, flags: u16, general: [u8; 4], attributes: &[u8]) -> Vec<u8> {
    let length = (HEADERS + attributes.len()) as u32;
    let parts = [
        &length.to_ne_bytes()[..],
        &kind.to_ne_bytes(),
        &flags.to_ne_bytes(),
        &[0; 8],
        &general,
        attributes,
    ];
    parts.concat()
}

/// Bytes of `nlmsghdr` and `nfgenmsg`.
const HEADERS: usize = 20;
const REQUEST: u16 = libc::NLM_F_REQUEST as u16;
const ACK: u16 = libc::NLM_F_ACK as u16;
const CREATE: u16 = REQUEST | (libc::NLM_F_CREATE | libc::NLM_F_APPEND) as u16;
const BATCH_BEGIN: u16 = libc::NFNL_MSG_BATCH_BEGIN as u16;
const BATCH_END: u16 = libc::NFNL_MSG_BATCH_END as u16;
const NFTABLES: u8 = libc::NFNL_SUBSYS_NFTABLES as u8;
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
