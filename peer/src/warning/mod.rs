//! What the warnings of several parts have in common.
//!
//! A warning is a [`Problem`] of one host. The part that notices it writes its code, subject and text in that place, and
//! `status::warnings` collects them.

mod closed_ports;

use std::fmt::Display;

use weft_api::codes::Code;
use weft_api::monitoring::{Problem, Subject, SubjectKind};
use weft_gossip::Kind;
use weft_wire::PeerName;

pub(crate) use self::closed_ports::ClosedPorts;

/// The maximum number of hosts, ranges or objects that a warning names, and of warnings of one kind. It keeps the status
/// readable in a large network.
pub(crate) const MAX_NAMED: usize = 8;
/// The subject of the warning that hosts have different DNS domains.
pub(crate) const DNS_DOMAIN: &str = "dns-domain";

/// Returns the subject of a warning about a policy, a service or another object.
pub(crate) fn object_subject(kind: Kind, id: impl Display) -> Subject {
    SubjectKind::Object.named(format!("{kind} {id}"))
}

/// Returns the warning about a host whose release is too old. A survey reports the host's silence under the same subject,
/// so that both are one problem.
pub(crate) fn too_old(peer: PeerName, host: &str) -> Problem {
    let text = format!("{host} {}", weft_router::TOO_OLD);
    Problem::new(Code::Version, SubjectKind::Host.named(peer), text).mentioning(host)
}

/// Returns the warning about a container in a namespace that its host was not granted.
pub(crate) fn outside_scope(address: &str, host: &str, namespace: &str, scope: impl Display) -> Problem {
    let text = format!(
        "the container at {address} on {host} is in the namespace {namespace:?}, outside that host's scope ({scope}), so it matches no selector, has no name and is no backend: change its label weft.namespace, or widen the scope with `weft admin scope {host} NAMESPACES` on an admin host"
    );
    Problem::new(Code::OutsideScope, SubjectKind::Address.named(address), text).mentioning(host)
}

/// Returns the warning about a host that the roster lacks while scopes are in use.
pub(crate) fn host_unlisted(host: &str, nickname: &str) -> Problem {
    let text = format!(
        "{host} ({nickname:?}) is not in the roster while scopes are in use, so its containers match no selector and have no names: on an admin host, run `weft admin scope {host} --none`, or give it a scope"
    );
    Problem::of_host(Code::OutsideScope, host, text)
}
