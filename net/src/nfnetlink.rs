//! Requests to the packet filter that need no `nft`: the generation of the rules, and deleting tracked flows. They concern this
//! thread's network namespace.

use std::os::fd::AsRawFd;

use nix::sys::socket::{
    AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, recv, send, socket,
};

/// The number that the kernel counts up with each change of nftables; none where it has no such thing.
pub(crate) fn generation() -> Option<u32> {
    let answer = ask(GET_GENERATION, &[])?;
    // Behind both headers and that of the first attribute.
    let number = answer.get(24..28)?.try_into().ok()?;
    let is_it = answer.get(4..6)? == NEW_GENERATION.to_ne_bytes();
    is_it.then(|| u32::from_be_bytes(number))
}

/// Deletes the tracked flows with this mark, so that their next packets are evaluated as new.
pub(crate) fn forget_flows(mark: u32) {
    let attribute = |kind: u16, value: u32| {
        let head = [8_u16.to_ne_bytes(), kind.to_ne_bytes()].concat();
        [head, value.to_be_bytes().to_vec()].concat()
    };
    let which = [attribute(MARK, mark), attribute(MARK_MASK, u32::MAX)].concat();
    // Where the kernel tracks no connections there is none to forget.
    let _ = ask(DELETE_FLOWS, &which);
}

/// Sends a request with these attributes and waits for the answer, which the kernel gives at once.
fn ask(kind: u16, attributes: &[u8]) -> Option<Vec<u8>> {
    let (family, flags) = (AddressFamily::Netlink, SockFlag::SOCK_CLOEXEC);
    let socket = socket(family, SockType::Raw, flags, SockProtocol::NetlinkNetFilter).ok()?;
    let length = u32::try_from(HEADERS + attributes.len()).ok()?;
    let request = [
        &length.to_ne_bytes()[..],
        &kind.to_ne_bytes(),
        &REQUEST.to_ne_bytes(),
        &[0; 12],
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
/// `NFT_MSG_NEWGEN` and `NFT_MSG_GETGEN` of the subsystem `NFNL_SUBSYS_NFTABLES`.
const NEW_GENERATION: u16 = (10 << 8) | 15;
const GET_GENERATION: u16 = (10 << 8) | 16;
/// `IPCTNL_MSG_CT_DELETE` of the subsystem `NFNL_SUBSYS_CTNETLINK`, and what chooses flows (`CTA_…`).
const DELETE_FLOWS: u16 = (1 << 8) | 2;
const MARK: u16 = 8;
const MARK_MASK: u16 = 21;
