//! Conversions between the state machines' types and those of the API.
//!
//! The internal types are not serialized, so that external formats change only deliberately, here, and never as a side
//! effect of changing a field.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Instant;

use weft_api::Cidr;
use weft_api::codes::{Code, Diagnosis};
use weft_api::report as out;
use weft_ipam::{AddPoolError, Addr, AddressRequest, Allocator, PendingRequest, RemovePoolError, RequestError, Subnet};
use weft_router::{
    ConnectionState, ConnectionStatus, DatapathStatus, Reason, RemedyContext, Target, TargetState, TargetStatus,
};
use weft_wire::PeerName;
use weft_wire::control::{RefusalReason, Suite};

use crate::Failure;

/// Converts a subnet for the allocator.
pub fn subnet(cidr: Cidr) -> Result<Subnet, Failure> {
    Subnet::new(cidr.addr().into(), cidr.prefix()).map_err(Failure::bad)
}

/// Converts a subnet for the API.
pub fn api_cidr(subnet: &Subnet) -> Cidr {
    cidr(subnet.first(), subnet.prefix())
}

/// Converts an address and prefix length for the API.
pub(crate) fn cidr(addr: Addr, prefix: u8) -> Cidr {
    Cidr::of(addr.into(), prefix)
}

/// Converts a container's addresses for the API.
pub(crate) fn addresses(found: Vec<(Addr, u8)>) -> weft_api::types::Addresses {
    let cidrs = found.into_iter().map(|(addr, prefix)| cidr(addr, prefix)).collect();
    weft_api::types::Addresses { cidrs }
}

/// Converts an address count for the API, saturating at 64 bits.
pub(crate) fn saturating_count(addresses: u128) -> u64 {
    u64::try_from(addresses).unwrap_or(u64::MAX)
}

/// The settings that the remedies of connections depend on.
pub(crate) struct RemedySettings {
    /// The port we listen on, and dial where no other is named.
    pub(crate) port: u16,
    /// True if this host was given a password.
    pub(crate) password: bool,
    /// True if this host has a certificate.
    pub(crate) certificate: bool,
}

impl RemedySettings {
    /// Returns the `info` text of a connection or target, which includes the remedy, and its diagnosis.
    fn explain(&self, target: Option<&Target>, reason: Option<&Reason>) -> (String, Option<Diagnosis>) {
        let Some(reason) = reason else {
            return (String::new(), None);
        };
        let implied_port = if target.is_some_and(|target| target.port.is_none()) { Some(self.port) } else { None };
        let context = RemedyContext { implied_port, has_password: self.password, has_certificate: self.certificate };
        (reason.explain(context), Some(diagnosis(reason)))
    }
}

/// Connections or targets, and the diagnosis of each in the same order.
pub(crate) type Diagnosed<T> = (Vec<T>, Vec<Option<Diagnosis>>);

/// Converts a reason for the API.
fn diagnosis(reason: &Reason) -> Diagnosis {
    let code = match reason {
        Reason::Unresolved { .. } | Reason::NoAddress(_) => Code::Unresolved,
        Reason::PortClosed(..) => Code::PortClosed,
        Reason::ConnectFailed(..) => Code::ConnectFailed,
        Reason::NoAnswer(..) | Reason::DialTimeout { .. } => Code::NoAnswer,
        Reason::OtherPeer(_) => Code::OtherPeer,
        Reason::Postponed(refusal) => refusal_code(*refusal),
        Reason::RefusedByUs(refusal) | Reason::RefusedByPeer(refusal) => refusal_code(refusal.reason),
        Reason::AwaitingName { .. } | Reason::Waiting { .. } | Reason::NameUsed(_) => Code::NotNamed,
        Reason::Handshake | Reason::Contest | Reason::Standby => Code::Handshake,
        Reason::AwaitingKey => Code::AwaitingKey,
        Reason::AwaitingHeartbeat(_) => Code::AwaitingHeartbeat,
        Reason::AwaitingSync => Code::AwaitingSync,
        Reason::AwaitingPeer => Code::AwaitingPeer,
        Reason::HeartbeatLost(_) => Code::HeartbeatLost,
        Reason::UdpBlocked(_) => Code::UdpBlocked,
        Reason::Lossy | Reason::LongDatagramsDropped => Code::Lossy,
        Reason::OnBackup(_) => Code::OnBackup,
        Reason::TcpBlocked(_) => Code::TcpBlocked,
        Reason::Relayed(via) => return Diagnosis::about(Code::Relayed, via.as_str()),
        Reason::NoRelay => Code::NoRelay,
        Reason::NoFastDatapath(_) => Code::NoFastDatapath,
        Reason::HandshakeTimeout(_) | Reason::KeepaliveTimeout(_) => Code::Timeout,
        Reason::Closed(_)
        | Reason::RelayClosed
        | Reason::NotAcknowledged
        | Reason::Superseded
        | Reason::Evicted
        | Reason::Abandoned
        | Reason::UnknownTicket
        | Reason::TrustedSubnetsChanged
        | Reason::BehindOnNews
        | Reason::KeyExhausted => Code::Closed,
        Reason::Mute(_) => Code::Mute,
        // A refusal over a relay says more than the failure of the direct dial.
        Reason::Both(first, _) => match reason.refusal() {
            Some(refusal) => refusal_code(refusal),
            None => return diagnosis(first),
        },
    };
    code.into()
}

fn refusal_code(reason: RefusalReason) -> Code {
    match reason {
        RefusalReason::WrongPassword => Code::WrongPassword,
        RefusalReason::PasswordOnOneSide => Code::PasswordOnOneSide,
        RefusalReason::OtherCluster => Code::OtherCluster,
        RefusalReason::Version => Code::Version,
        RefusalReason::NameClash | RefusalReason::Clone => Code::NameClash,
        RefusalReason::Range => Code::RangeOverlap,
        RefusalReason::OwnAddress => Code::OwnAddress,
        RefusalReason::Limit => Code::Limit,
        RefusalReason::Duplicate => Code::Duplicate,
        RefusalReason::Throttled => Code::Throttled,
        RefusalReason::NoHeartbeat => Code::NoHeartbeat,
        RefusalReason::Stopping => Code::Stopping,
        RefusalReason::Protocol => Code::Protocol,
        RefusalReason::Unneeded => Code::Unneeded,
        RefusalReason::Certificate => Code::Certificate,
        RefusalReason::Invitation => Code::Invitation,
        RefusalReason::NotNamed => Code::NotNamed,
    }
}

/// Returns the status of a target, derived from its dials and the current connections.
pub(crate) fn target(
    status: TargetStatus,
    settings: &RemedySettings,
    (connections, diagnoses): &Diagnosed<out::Connection>,
) -> (out::TargetStatus, Option<Diagnosis>) {
    let all = connections.iter().zip(diagnoses);
    let mut to_target = all.filter(|(connection, _)| connection.peer.is_some() && connection.peer == status.peer);
    let connected = status.state == TargetState::Connected
        && to_target.clone().any(|(connection, _)| connection.state == out::ConnectionState::Established);
    let (info, diagnosis) = if connected {
        (String::new(), None)
    } else if status.state == TargetState::Connected {
        to_target.next_back().map(|(pending, diagnosis)| (pending.info.clone(), diagnosis.clone())).unwrap_or_default()
    } else {
        settings.explain(Some(&status.target), status.last_error.as_ref())
    };
    let target = out::TargetStatus {
        target: status.target.to_string(),
        connected,
        dialling: matches!(status.state, TargetState::Dialling | TargetState::Connected),
        ourselves: status.state == TargetState::Suspended,
        peer: status.peer,
        info,
    };
    (target, diagnosis)
}

/// Converts a connection for the API, with its diagnosis. The result is one line of `status connections`.
pub(crate) fn connection(
    status: ConnectionStatus,
    settings: &RemedySettings,
    now: Instant,
) -> (out::Connection, Option<Diagnosis>) {
    let address = status.address();
    let (peer, nickname) = status.peer.map(|(name, nick)| (name, nick.to_string())).unzip();
    let is_live = matches!(status.state, ConnectionState::Established | ConnectionState::Pending);
    let by_kernel = status.datapath_status == DatapathStatus::Kernel;
    let suite = if by_kernel { None } else { status.suite };
    let reason = match status.datapath_status {
        DatapathStatus::Sealed(Some(why)) if status.state == ConnectionState::Established => {
            status.reason.or(Some(Reason::NoFastDatapath(why)))
        }
        DatapathStatus::Kernel | DatapathStatus::Sealed(_) => status.reason,
    };
    let (info, diagnosis) = settings.explain(status.target.as_ref(), reason.as_ref());
    let connection = out::Connection {
        outbound: status.outbound,
        address,
        state: match status.state {
            ConnectionState::Pending => out::ConnectionState::Pending,
            ConnectionState::Established => out::ConnectionState::Established,
            ConnectionState::Failed => out::ConnectionState::Failed,
            ConnectionState::Retrying => out::ConnectionState::Retrying,
            ConnectionState::Connecting => out::ConnectionState::Connecting,
        },
        peer,
        nickname,
        overlay: is_live.then_some(if by_kernel { out::Overlay::Fastdp } else { out::Overlay::Udp }),
        over_tcp: status.is_over_tcp && !by_kernel,
        encrypted: suite.map(|suite| match suite {
            Suite::ChaCha20Poly1305 => out::Suite::ChaCha20Poly1305,
            Suite::Aes256Gcm | Suite::Aegis256 | Suite::Aegis256X2 => out::Suite::Aes256Gcm,
        }),
        cipher: suite.map(|suite| suite.label().to_owned()),
        rtt_us: status.rtt.map(|rtt| u64::try_from(rtt.as_micros()).unwrap_or(u64::MAX)),
        mtu: status.mtu,
        info,
        retry_in_s: status.retry_at.map(|at| at.saturating_duration_since(now).as_secs()),
    };
    (connection, diagnosis)
}

/// Builds the report's section on one address pool.
pub(crate) fn ipam(ipam: &Allocator, nicknames: &BTreeMap<PeerName, String>) -> out::Ipam {
    let status = ipam.status();
    let nickname_of = |peer: PeerName| nicknames.get(&peer).cloned().unwrap_or_default();
    let electors = status.electors.iter().map(|elector| out::Elector {
        peer: elector.peer,
        nickname: nickname_of(elector.peer),
        reachable: elector.reachable,
        acked_s: elector.acked.map(|age| age.as_secs()),
        refuses: elector.refuses,
    });
    let reclaims = status.takeovers.iter().map(|takeover| out::Reclaim {
        peer: takeover.peer,
        nickname: nickname_of(takeover.peer),
        silent_s: takeover.silent.as_secs(),
        left_s: takeover.left.as_secs(),
        quorum: takeover.quorum,
    });
    let owners = status.owners.iter().map(|owner| out::Owner {
        peer: owner.peer,
        nickname: nickname_of(owner.peer),
        addresses: saturating_count(owner.addresses),
        permille: (owner.percent * 10.0).round() as u16,
        reachable: owner.reachable,
    });
    let holders = ipam
        .holders()
        .map(|(container, addr, prefix)| out::Holder { container: container.clone(), cidr: cidr(addr, prefix) });
    let conflicts = status.conflicts.iter().map(|conflict| out::Conflict {
        container: conflict.container.clone(),
        cidr: cidr(conflict.addr, conflict.prefix),
        holder: conflict.holder,
        nickname: nickname_of(conflict.holder),
    });
    out::Ipam {
        electors: if status.is_protected { Vec::new() } else { electors.collect() },
        fenced: !status.leased,
        reclaims: if status.is_protected { Vec::new() } else { reclaims.collect() },
        status: status.state.to_string(),
        range: api_cidr(&status.pool),
        default_subnet: api_cidr(&status.default_subnet),
        owners: owners.collect(),
        active: status.active as u64,
        holders: holders.collect(),
        pending: status.pending.iter().filter_map(pending).collect(),
        conflicts: conflicts.collect(),
    }
}

/// Converts a pending request for the API; `None` for `prime`, which has no container and is not listed.
fn pending(request: &PendingRequest) -> Option<out::Pending> {
    let (container, wants) = match &request.request {
        AddressRequest::Allocate { container, subnet } => (container, format!("an address of {subnet}")),
        AddressRequest::Claim { container, addr, prefix } => (container, format!("{addr}/{prefix}")),
        AddressRequest::Prime => return None,
    };
    Some(out::Pending { container: container.clone(), wants, waits_for: request.waits_for.to_string() })
}

/// Converts a pool error for the API.
pub(crate) fn pool_error(error: AddPoolError) -> Failure {
    match error {
        AddPoolError::Unfit { .. } => Failure::bad(error),
        AddPoolError::Overlaps { .. } => Failure::taken(error),
        AddPoolError::TooMany => Failure::unavailable(error),
    }
}

fn no_ipam() -> Failure {
    Failure::missing("address allocation is switched off (--ipalloc-range \"\")")
        .hint("give an address yourself, such as ip:10.32.0.5/12")
}

fn out_of_pool(subnet: Subnet, pool: Subnet) -> Failure {
    let example = match IpAddr::from(subnet.first()) {
        IpAddr::V4(first) => Ipv4Addr::from_bits(first.to_bits() | 7).into(),
        IpAddr::V6(first) => IpAddr::from(Ipv6Addr::from_bits(first.to_bits() | 7)),
    };
    let prefix = subnet.prefix();
    Failure::bad(format!("{subnet} is not in {pool}, the range addresses are given out of"))
        .hint(format!("name one address ({example}/{prefix}), or launch with --ipalloc-range {subnet} as well"))
}

/// Converts an allocation error for the API.
pub(crate) fn request_error(error: RequestError) -> Failure {
    match &error {
        RequestError::NoPool => no_ipam(),
        RequestError::OutOfPool { subnet, pool } => out_of_pool(*subnet, *pool),
        RequestError::TooSmall { .. } | RequestError::Prefix { .. } | RequestError::NotAHost { .. } => {
            Failure::bad(error)
        }
        RequestError::Shared { .. }
        | RequestError::Held { .. }
        | RequestError::InUse { .. }
        | RequestError::RingFull { .. } => Failure::taken(error),
        RequestError::TooMany | RequestError::Freed { .. } | RequestError::HandedOver => Failure::unavailable(error),
        RequestError::Remove(RemovePoolError::Unknown { .. }) => Failure::missing(error),
        RequestError::Remove(_) => Failure::taken(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_combined_reason_has_the_code_of_its_refusal_or_else_of_its_first_part() {
        let relayed = Reason::Relayed(weft_wire::Nickname::new("h3"));
        assert_eq!(diagnosis(&relayed), Diagnosis::about(Code::Relayed, "h3"));
        assert_eq!(diagnosis(&Reason::AwaitingHeartbeat(6783).and(relayed)).code, Code::AwaitingHeartbeat);
        let refused = Reason::NoAddress("h2".to_owned()).and(Reason::Postponed(RefusalReason::Limit));
        assert_eq!(diagnosis(&refused).code, Code::Limit);
    }

    #[test]
    fn a_subnet_outside_the_range_is_refused_with_both_remedies() {
        let [subnet, pool] = ["10.50.0.0/16", "10.32.0.0/12"].map(|text| text.parse().unwrap());
        let failure = request_error(RequestError::OutOfPool { subnet, pool });
        assert_eq!(failure.error, "10.50.0.0/16 is not in 10.32.0.0/12, the range addresses are given out of");
        assert_eq!(
            failure.hint.unwrap(),
            "name one address (10.50.0.7/16), or launch with --ipalloc-range 10.50.0.0/16 as well"
        );
    }
}
