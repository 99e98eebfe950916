//! The kernel's connection tracking, in the network namespace of the calling thread. Every function blocks.
//!
//! The numbers of messages and attributes are those of `linux/netfilter/nfnetlink_conntrack.h`.

use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use nix::errno::Errno;
use nix::libc;
use weft_rules::flows::{Flow, Stage};
use weft_rules::nft::protocol::TCP;

use super::error::{Feature, lacks_nftables};
use super::message::{ACK, Attributes, DUMP, Messages};
use super::socket::Socket;
use crate::net::message::Message;

const SUBSYSTEM: u16 = (libc::NFNL_SUBSYS_CTNETLINK as u16) << 8;
const GET: u16 = SUBSYSTEM | 1;
const DELETE: u16 = SUBSYSTEM | 2;
const GET_STATS: u16 = SUBSYSTEM | 5;

const TUPLE_ORIG: u16 = 1;
const TUPLE_REPLY: u16 = 2;
const STATUS: u16 = 3;
const PROTOINFO: u16 = 4;
const ZONE: u16 = 18;
const TUPLE_IP: u16 = 1;
const TUPLE_PROTO: u16 = 2;
const IP_V4_SRC: u16 = 1;
const IP_V4_DST: u16 = 2;
const IP_V6_SRC: u16 = 3;
const IP_V6_DST: u16 = 4;
const PROTO_NUM: u16 = 1;
const PROTO_SRC_PORT: u16 = 2;
const PROTO_DST_PORT: u16 = 3;
const PROTOINFO_TCP: u16 = 1;
const PROTOINFO_TCP_STATE: u16 = 1;
const STATS_GLOBAL_ENTRIES: u16 = 1;
const SEEN_REPLY: u32 = 2;
/// The states of a TCP connection that has ended: `TCP_CONNTRACK_TIME_WAIT` and `TCP_CONNTRACK_CLOSE`.
const CLOSED_TCP_STATES: [u8; 2] = [7, 8];

const SYSCTL_DIR: &str = "/proc/sys/net/netfilter";
const HALF_CLOSED_SYSCTL: &str = "nf_conntrack_tcp_timeout_close_wait";
/// The time in seconds for which an idle TCP connection is tracked after one end has closed it. The kernel's default of
/// one minute is too short for a client that has sent its request and waits.
const HALF_CLOSED_TIMEOUT: u64 = 3600;
/// The usage of the connection tracking table, in percent, from which weft warns that it is nearly full.
const CONNTRACK_WARNING_PERCENT: u8 = 90;

/// The reason why stale flows could not be found or deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum SweepError {
    #[error(
        "changes of services and gateways are not applied to existing UDP flows: that needs {}, which this kernel lacks: install its modules, or boot a kernel that has it",
        Feature::CONNTRACK_NETLINK
    )]
    NoNetlink,
    #[error("UDP flows keep translations that are out of date: {}", .0.desc())]
    Refused(#[from] Errno),
}

/// The usage of the connection tracking table. The limit is the same for all namespaces, but each counts its own flows.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Usage {
    /// The share of the limit that is in use, in percent.
    pub(crate) percent: u8,
    limit: u64,
}

impl Usage {
    /// Reads the usage in this namespace, which is zero without connection tracking.
    pub(crate) fn read() -> Self {
        let count = read_sysctl("nf_conntrack_count").unwrap_or(0);
        let limit = read_sysctl("nf_conntrack_max").unwrap_or(0);
        let percent = (count * 100).checked_div(limit).unwrap_or(0);
        Self { percent: percent.min(100) as u8, limit }
    }

    /// Returns a warning if the table is nearly full. `tracker` names the host or container that it belongs to.
    pub(crate) fn warning(self, tracker: &str) -> Option<String> {
        if self.percent < CONNTRACK_WARNING_PERCENT {
            return None;
        }
        let limit = self.limit;
        Some(format!(
            "{tracker} tracks at least {CONNTRACK_WARNING_PERCENT} % of the {limit} flows that the kernel allows, and loses new ones at that limit: run `sysctl -w net.netfilter.nf_conntrack_max={}` on the host",
            limit * 2
        ))
    }
}

/// Deletes each tracked flow for which `is_stale` returns true.
///
/// # Errors
/// The kernel refuses, or cannot list the flows that it tracks. A kernel without connection tracking is no error.
pub(crate) fn sweep(mut is_stale: impl FnMut(&Flow) -> bool) -> Result<(), SweepError> {
    let socket = Socket::open()?;
    // All namespaces share one table, and listing it takes milliseconds however few flows this namespace has. So check
    // the count first.
    match socket.query(&request(GET_STATS, ACK, None)) {
        Ok(stats) => {
            if stats.messages().any(|message| message.attributes().number(STATS_GLOBAL_ENTRIES) == Some(0)) {
                return Ok(());
            }
        }
        Err(errno) if lacks_nftables(errno) => {
            let tracks_flows = read_sysctl("nf_conntrack_count").is_some();
            return if tracks_flows { Err(SweepError::NoNetlink) } else { Ok(()) };
        }
        Err(errno) => return Err(errno.into()),
    }

    let mut outcome = Ok(());
    // A host may track millions of flows, so they are not collected. The listing occupies a second socket meanwhile.
    Socket::open()?.list(&request(GET, DUMP, None), |listed| {
        // A stale flow is read again, since a connection may have been answered after it was listed.
        if read_flow(listed).is_some_and(|flow| is_stale(&flow)) {
            outcome = outcome.and(delete_if_stale(&socket, &request(GET, ACK, Some(listed)), &mut is_stale));
        }
    })?;
    outcome
}

/// Does the same as [`sweep`] for these TCP connections alone, each given by its client and its original destination.
/// The cost does not depend on the size of the kernel's table.
///
/// # Errors
/// The kernel refuses.
pub(crate) fn sweep_connections(
    connections: &[(SocketAddr, SocketAddr)],
    mut is_stale: impl FnMut(&Flow) -> bool,
) -> Result<(), SweepError> {
    let socket = Socket::open()?;
    for (client, destination) in connections {
        delete_if_stale(&socket, &connection_request(*client, *destination), &mut is_stale)?;
    }
    Ok(())
}

/// Deletes the flow that a request asks for, if it exists and is stale.
fn delete_if_stale(
    socket: &Socket,
    get: &Messages,
    is_stale: &mut impl FnMut(&Flow) -> bool,
) -> Result<(), SweepError> {
    let deleted = socket.query(get).and_then(|current| {
        match current.messages().find(|message| read_flow(*message).is_some_and(|flow| is_stale(&flow))) {
            Some(stale) => socket.query(&request(DELETE, ACK, Some(stale))).map(drop),
            None => Ok(()),
        }
    });
    match deleted {
        Ok(()) | Err(Errno::ENOENT) => Ok(()),
        Err(errno) => Err(errno.into()),
    }
}

/// Builds the request for the flow of one TCP connection.
fn connection_request(client: SocketAddr, destination: SocketAddr) -> Messages {
    let family = if client.is_ipv4() { libc::NFPROTO_IPV4 } else { libc::NFPROTO_IPV6 };
    let mut request = Messages::default();
    request.message(GET, ACK, family as u8, |out| {
        out.nested(TUPLE_ORIG, |out| {
            out.nested(TUPLE_IP, |out| {
                for (end, v4, v6) in [(client, IP_V4_SRC, IP_V6_SRC), (destination, IP_V4_DST, IP_V6_DST)] {
                    match end.ip() {
                        IpAddr::V4(addr) => out.bytes(v4, &addr.octets()),
                        IpAddr::V6(addr) => out.bytes(v6, &addr.octets()),
                    };
                }
            });
            out.nested(TUPLE_PROTO, |out| {
                out.bytes(PROTO_NUM, &[TCP]);
                out.bytes(PROTO_SRC_PORT, &client.port().to_be_bytes());
                out.bytes(PROTO_DST_PORT, &destination.port().to_be_bytes());
            });
        });
    });
    request
}

/// Builds a request about one listed flow, or about all flows if `flow` is `None`.
fn request(kind: u16, flags: u16, flow: Option<Message<'_>>) -> Messages {
    let mut request = Messages::default();
    request.message(kind, flags, flow.map_or(0, Message::family), |out| {
        let Some(flow) = flow else {
            return;
        };
        for (attribute, value) in flow.attributes().iter() {
            if attribute == TUPLE_ORIG {
                out.encoded(attribute, value.0);
            } else if attribute == ZONE {
                out.bytes(attribute, value.0);
            }
        }
    });
    request
}

/// Raises the timeout of half-closed TCP connections, and returns its previous value in seconds. Returns `None` if it
/// is already long enough or cannot be changed.
pub(crate) fn raise_half_closed_timeout() -> Option<u64> {
    let before = read_sysctl(HALF_CLOSED_SYSCTL).filter(|seconds| *seconds < HALF_CLOSED_TIMEOUT)?;
    // In a pod `/proc/sys` is read-only, and kube-proxy raises it.
    fs::write(Path::new(SYSCTL_DIR).join(HALF_CLOSED_SYSCTL), HALF_CLOSED_TIMEOUT.to_string()).ok()?;
    Some(before)
}

/// Restores the timeout of half-closed TCP connections, unless another program has changed it since it was raised.
pub(crate) fn restore_half_closed_timeout(before: u64) {
    if read_sysctl(HALF_CLOSED_SYSCTL) == Some(HALF_CLOSED_TIMEOUT) {
        // A timeout that stays long only keeps some flows tracked.
        let _ = fs::write(Path::new(SYSCTL_DIR).join(HALF_CLOSED_SYSCTL), before.to_string());
    }
}

fn read_sysctl(name: &str) -> Option<u64> {
    let text = fs::read_to_string(Path::new(SYSCTL_DIR).join(name)).ok()?;
    text.trim().parse().ok()
}

fn read_flow(message: Message<'_>) -> Option<Flow> {
    let flow = message.attributes();
    let (client, asked) = endpoints(flow.get(TUPLE_ORIG))?;
    let (server, seen_as) = endpoints(flow.get(TUPLE_REPLY))?;
    let protocol = *flow.get(TUPLE_ORIG).get(TUPLE_PROTO).get(PROTO_NUM).0.first()?;
    let tcp_state = flow.get(PROTOINFO).get(PROTOINFO_TCP).get(PROTOINFO_TCP_STATE).0.first();
    let stage = if protocol != TCP || flow.number(STATUS)? & SEEN_REPLY == 0 {
        Stage::Movable
    } else if tcp_state.is_some_and(|state| CLOSED_TCP_STATES.contains(state)) {
        Stage::Closed
    } else {
        Stage::Open
    };
    Some(Flow {
        protocol,
        client: client.ip(),
        original_destination: asked,
        server,
        translated_source: seen_as.ip(),
        stage,
    })
}

/// Returns the source and the destination in a tuple. The ports are 0 if its protocol has none.
fn endpoints(tuple: Attributes<'_>) -> Option<(SocketAddr, SocketAddr)> {
    let source = endpoint(tuple, IP_V4_SRC, IP_V6_SRC, PROTO_SRC_PORT)?;
    let destination = endpoint(tuple, IP_V4_DST, IP_V6_DST, PROTO_DST_PORT)?;
    Some((source, destination))
}

/// Reads one end of a tuple from the attributes with these numbers.
fn endpoint(tuple: Attributes<'_>, v4_attribute: u16, v6_attribute: u16, port_attribute: u16) -> Option<SocketAddr> {
    let addresses = tuple.get(TUPLE_IP);
    let addr = match <[u8; 4]>::try_from(addresses.get(v4_attribute).0) {
        Ok(octets) => IpAddr::from(octets),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(addresses.get(v6_attribute).0).ok()?),
    };
    let port = tuple.get(TUPLE_PROTO).get(port_attribute).0.try_into().map_or(0, u16::from_be_bytes);
    Some(SocketAddr::new(addr, port))
}
