//! Containers as policies see them, and the peers and ports that a policy's rules name among them.

use std::net::IpAddr;

use weft_api::policy::PORTS_LABEL;

use crate::policy::manifest::{Action, Peer, Policy, PolicyProtocol};
use crate::policy::selector::{Labels, Namespaces, Selector, namespace};

/// One interface of a container, as policies see it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Container {
    /// Its labels; none if not known yet. Until then every policy isolates it, and no selector matches it.
    pub labels: Option<Labels>,
    /// The addresses it has.
    pub addresses: Vec<IpAddr>,
    /// The host's end of the interface, if traffic is filtered there.
    pub port: Option<String>,
}

/// The number that a container gives a named port, in a label such as `web=80,dns=53/udp`.
pub(crate) fn named_port(labels: &Labels, wanted: &str, protocol: PolicyProtocol) -> Option<u16> {
    labels.get(PORTS_LABEL)?.split(',').filter_map(|part| part.trim().split_once('=')).find_map(|(name, port)| {
        let (port, of) = port.split_once('/').unwrap_or((port, "tcp"));
        let is_it = name == wanted && of.parse() == Ok(protocol);
        port.parse().ok().filter(|_| is_it)
    })
}

/// The containers that one peer of a rule stands for.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct PeerSelector {
    scope: Scope,
    pods: Option<Selector>,
    /// Whether it has a container whose host has not said yet that it lacks a label.
    has_doubtful: bool,
}

/// The namespaces in which a peer's containers are.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum Scope {
    Named(String),
    Selected(Selector),
}

impl PeerSelector {
    /// That of a policy's peer which is not an `ipBlock`, in a rule with this action.
    pub(crate) fn new(policy: &Policy, peer: &Peer, action: Action) -> Self {
        let scope = match &peer.namespace_selector {
            Some(selector) => Scope::Selected(selector.clone()),
            None => Scope::Named(policy.id.namespace().to_owned()),
        };
        Self { scope, pods: peer.pod_selector.clone(), has_doubtful: action == Action::Deny }
    }

    /// Whether the labels of namespaces decide whom it selects.
    pub(crate) const fn reads_namespace_labels(&self) -> bool {
        matches!(self.scope, Scope::Selected(_))
    }

    /// Whether it selects a container with these labels.
    pub(crate) fn selects(&self, labels: &Labels, namespaces: &Namespaces) -> bool {
        let name = namespace(labels);
        let is_in_scope = match &self.scope {
            Scope::Named(own) => name == own,
            Scope::Selected(selector) => selector.matches_namespace(name, namespaces),
        };
        is_in_scope
            && self
                .pods
                .as_ref()
                .is_none_or(|pods| if self.has_doubtful { pods.matches(labels) } else { pods.surely_matches(labels) })
    }
}
