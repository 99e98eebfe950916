//! The kernel's connection tracking, in the network namespace of the calling thread. Every function blocks.
//!
//! The numbers of messages and attributes are those of `linux/netfilter/nfnetlink_conntrack.h`.

use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use nix::errno::Errno;
use nix::libc;
use weft_desired::flows::{Flow, Stage};
use weft_desired::nft::protocol::TCP;

use super::error::{Feature, lacks_nftables};
use super::message::{ACK, Attributes, DUMP, Message, Messages};
use super::socket::Socket;

const SUBSYSTEM: u16 = (libc::NFNL_SUBSYS_CTNETLINK as u16) << 8;
const GET: u16 = SUBSYSTEM | 1;
const DELETE: u16 = SUBSYSTEM | 2;
const GET_STATS: u16 = SUBSYSTEM | 5;

const TUPLE_ORIG: u16 = 1;
const TUPLE_REPLY: u16 = 2;
const STATUS: u16 = 3;
const PROTOINFO: u16 = 4;
const ZONE: u16 = 18;
const SEEN_REPLY: u32 = 2;
/// `TCP_CONNTRACK_TIME_WAIT` and `TCP_CONNTRACK_CLOSE`.
const ENDED: [u8; 2] = [7, 8];

const SETTINGS: &str = "/proc/sys/net/netfilter";
const HALF_CLOSED: &str = "nf_conntrack_tcp_timeout_close_wait";
/// How long a TCP connection that one end has closed is tracked without a packet, in seconds. The kernel's minute is too
/// short for a client that has sent its request and waits.
const HALF_CLOSED_TIMEOUT: u64 = 3600;
/// How full a table is when weft warns of it.
const WARNING_PERCENT: u8 = 90;

/// Why tracked flows cannot be compared with the present rules.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum SweepError {
    #[error(
        "UDP flows do not follow changes of services and gateways: that needs {}, which this kernel lacks: install its modules, or boot a kernel that has it",
        Feature::CONNTRACK_NETLINK
    )]
    NoNetlink,
    #[error("UDP flows keep translations that are out of date: {}", .0.desc())]
    Refused(#[from] Errno),
}

/// How full the table of tracked flows is. The limit is the same for all namespaces, but each counts its own flows.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Usage {
    /// The share of the limit that is in use, in percent.
    pub(crate) percent: u8,
    limit: u64,
}

impl Usage {
    /// That of this namespace; nothing is in use without connection tracking.
    pub(crate) fn read() -> Self {
        let count = setting("nf_conntrack_count").unwrap_or(0);
        let limit = setting("nf_conntrack_max").unwrap_or(0);
        let percent = (count * 100).checked_div(limit).unwrap_or(0);
        Self { percent: percent.min(100) as u8, limit }
    }

    /// The warning about the host or container that `tracker` names, if its table is nearly full.
    pub(crate) fn warning(self, tracker: &str) -> Option<String> {
        let limit = self.limit;
        (self.percent >= WARNING_PERCENT).then(|| {
            format!(
                "{tracker} tracks at least {WARNING_PERCENT} % of the {limit} flows that the kernel allows, and loses new ones at that limit: run `sysctl -w net.netfilter.nf_conntrack_max={}` on the host",
                limit * 2
            )
        })
    }
}

/// Shows each tracked flow to `is_stale`, and deletes those for which it holds.
///
/// # Errors
/// The kernel refuses, or cannot list the flows that it tracks. One without connection tracking has no flows.
pub(crate) fn sweep(mut is_stale: impl FnMut(&Flow) -> bool) -> Result<(), SweepError> {
    let socket = Socket::open()?;
    // All namespaces share one table, which a listing walks for milliseconds however few of its flows are this one's.
    match socket.ask(&request(GET_STATS, ACK, None)) {
        Ok(stats) if stats.messages().any(|it| it.attributes().number(1) == Some(0)) => {
            return Ok(());
        }
        Err(errno) if lacks_nftables(errno) => {
            return setting("nf_conntrack_count").map_or(Ok(()), |_| Err(SweepError::NoNetlink));
        }
        stats => stats?,
    };
    let mut holds = |message: Message<'_>| read(message.attributes()).is_some_and(|flow| is_stale(&flow));
    let mut outcome = Ok(());
    // A host may track millions, so none is kept. The listing occupies a socket of its own meanwhile.
    Socket::open()?.list(&request(GET, DUMP, None), |listed| {
        let ask = |kind| socket.ask(&request(kind, ACK, Some(listed)));
        // A connection may have been answered since it was listed.
        if holds(listed) && ask(GET).is_ok_and(|now| now.messages().any(&mut holds)) {
            match ask(DELETE) {
                Ok(_) | Err(Errno::ENOENT) => {}
                Err(errno) => outcome = Err(errno.into()),
            }
        }
    })?;
    outcome
}

/// A request about one flow, or about all.
fn request(kind: u16, flags: u16, flow: Option<Message<'_>>) -> Messages {
    let mut request = Messages::default();
    request.message(kind, flags, flow.map_or(0, Message::family), |out| {
        for (kind, value) in flow.into_iter().flat_map(|flow| flow.attributes().iter()) {
            match kind {
                TUPLE_ORIG => out.encoded(kind, value.0),
                ZONE => out.bytes(kind, value.0),
                _ => continue,
            };
        }
    });
    request
}

/// Raises the timeout of half-closed connections, where that may be done, and returns what it was before.
pub(crate) fn raise_half_closed_timeout() -> Option<u64> {
    let before = setting(HALF_CLOSED).filter(|seconds| *seconds < HALF_CLOSED_TIMEOUT)?;
    // In a pod `/proc/sys` is read-only, and kube-proxy raises it.
    fs::write(Path::new(SETTINGS).join(HALF_CLOSED), HALF_CLOSED_TIMEOUT.to_string()).ok()?;
    Some(before)
}

/// Sets that timeout back, unless somebody else has changed it since.
pub(crate) fn restore_half_closed_timeout(before: u64) {
    if setting(HALF_CLOSED) == Some(HALF_CLOSED_TIMEOUT) {
        // A timeout that stays long only keeps some flows tracked.
        let _ = fs::write(Path::new(SETTINGS).join(HALF_CLOSED), before.to_string());
    }
}

fn setting(name: &str) -> Option<u64> {
    let text = fs::read_to_string(Path::new(SETTINGS).join(name)).ok()?;
    text.trim().parse().ok()
}

fn read(flow: Attributes<'_>) -> Option<Flow> {
    let (client, asked) = ends(flow.get(TUPLE_ORIG))?;
    let (server, seen_as) = ends(flow.get(TUPLE_REPLY))?;
    let protocol = *flow.get(TUPLE_ORIG).get(2).get(1).0.first()?;
    let stage = match flow.get(PROTOINFO).get(1).get(1).0.first() {
        _ if protocol != TCP || flow.number(STATUS)? & SEEN_REPLY == 0 => Stage::Movable,
        Some(state) if ENDED.contains(state) => Stage::Closed,
        _ => Stage::Open,
    };
    Some(Flow { protocol, client: client.ip(), asked, server, seen_as: seen_as.ip(), stage })
}

/// The source and the destination in a tuple, with the port 0 if its protocol has none.
fn ends(tuple: Attributes<'_>) -> Option<(SocketAddr, SocketAddr)> {
    let (addresses, ports) = (tuple.get(1), tuple.get(2));
    let end = |v4, v6, port| {
        let v4 = <[u8; 4]>::try_from(addresses.get(v4).0).map(IpAddr::from);
        let addr = v4.or(<[u8; 16]>::try_from(addresses.get(v6).0).map(IpAddr::from)).ok()?;
        Some(SocketAddr::new(addr, ports.get(port).0.try_into().map_or(0, u16::from_be_bytes)))
    };
    end(1, 3, 2).zip(end(2, 4, 3))
}
