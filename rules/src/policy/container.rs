//! Containers as policies see them, and the peers and ports that a policy's rules name among them.

use std::net::IpAddr;
use std::sync::Arc;

use weft_api::policy::PORTS_LABEL;

use crate::ByHost;
use crate::policy::manifest::{Action, Peer, Policy, PolicyProtocol};
use crate::policy::selector::{Labels, Namespaces, Selector, namespace};

/// The containers of several hosts.
pub type ContainerList = ByHost<Arc<PolicyContainer>>;

/// One interface of a container, as policies see it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PolicyContainer {
    /// The container's labels; `None` until they are known. Until then every policy isolates the container, and no
    /// selector matches it.
    pub labels: Option<Labels>,
    /// The interface's addresses.
    pub addresses: Vec<IpAddr>,
    /// The host's end of the interface, if traffic is filtered there.
    pub port: Option<String>,
}

/// Returns the number that a container gives a named port, in a label such as `web=80,dns=53/udp`.
pub(crate) fn named_port(labels: &Labels, wanted: &str, protocol: PolicyProtocol) -> Option<u16> {
    labels.get(PORTS_LABEL)?.split(',').find_map(|entry| {
        let (name, port) = entry.trim().split_once('=')?;
        let (number, port_protocol) = port.split_once('/').unwrap_or((port, "tcp"));
        if name != wanted || port_protocol.parse() != Ok(protocol) {
            return None;
        }
        number.parse().ok()
    })
}

/// A selector for the containers that one peer of a policy's rule stands for.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct PeerSelector {
    scope: Scope,
    pods: Option<Selector>,
    /// True if a container is selected even though its host has not yet confirmed that it lacks a negated label. Rules
    /// that deny set this, so that doubt never lets traffic pass.
    selects_unconfirmed: bool,
}

/// The namespaces in which a peer's containers are.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum Scope {
    Named(String),
    Selected(Selector),
}

impl PeerSelector {
    /// Creates the selector for a peer that is not an `ipBlock`, in a rule with this action.
    pub(crate) fn new(policy: &Policy, peer: &Peer, action: Action) -> Self {
        let scope = match &peer.namespace_selector {
            Some(selector) => Scope::Selected(selector.clone()),
            None => Scope::Named(policy.id.namespace().to_owned()),
        };
        Self { scope, pods: peer.pod_selector.clone(), selects_unconfirmed: action == Action::Deny }
    }

    /// Returns whether the selection depends on the labels of namespaces.
    pub(crate) const fn reads_namespace_labels(&self) -> bool {
        matches!(self.scope, Scope::Selected(_))
    }

    /// Returns whether a container with these labels is selected.
    pub(crate) fn selects(&self, labels: &Labels, namespaces: &Namespaces) -> bool {
        let name = namespace(labels);
        let is_in_scope = match &self.scope {
            Scope::Named(own) => name == own,
            Scope::Selected(selector) => selector.matches_namespace(name, namespaces),
        };
        if !is_in_scope {
            return false;
        }
        match &self.pods {
            None => true,
            Some(pods) if self.selects_unconfirmed => pods.matches(labels),
            Some(pods) => pods.surely_matches(labels),
        }
    }
}
