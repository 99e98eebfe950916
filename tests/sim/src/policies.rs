//! Containers get interfaces and labels, and a plain model says what the policies allow between them.
//!
//! * Once all is quiet, the policies that each peer desires of its kernel give the model's verdicts.
//! * The reply to the labels of a container that a policy isolates comes after the kernel has the table for them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde_json::json;
use weft_api::endpoint::{self, Attach};
use weft_api::policy::SetLabels;
use weft_rules::policy::{Packet, Policy, PolicyContainer, PolicyProtocol, Verdict, compile};

use crate::commands::Request;
use crate::model::port;
use crate::world::World;

const ROLES: [&str; 3] = ["web", "db", "cache"];

/// A policy: containers of one role, or all, talk in one direction only with those of another, and on one port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PolicyModel {
    isolated: Option<&'static str>,
    is_egress: bool,
    partner: &'static str,
    port: u16,
}

/// A container's interface, with its address and its `role` label.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Interface {
    addr: IpAddr,
    pub(crate) role: &'static str,
    /// True if the peer has confirmed the current role.
    is_confirmed: bool,
}

impl PolicyModel {
    pub(crate) fn to_policy(self, id: &str) -> Policy {
        let (namespace, name) = id.split_once('/').unwrap();
        let (kind, rules, peers) =
            if self.is_egress { ("Egress", "egress", "to") } else { ("Ingress", "ingress", "from") };
        let partner = role_selector(Some(self.partner));
        let manifest = json!({
            "apiVersion": "networking.k8s.io/v1",
            "kind": "NetworkPolicy",
            "metadata": { "namespace": namespace, "name": name },
            "spec": {
                "podSelector": role_selector(self.isolated),
                "policyTypes": [kind],
                rules: [{ peers: [{ "podSelector": partner }], "ports": [{ "port": self.port }] }],
            },
        });
        Policy::stored(&manifest).unwrap()
    }

    fn isolates(self, role: &str) -> bool {
        self.isolated.is_none_or(|isolated| isolated == role)
    }
}

/// Returns the label selector for the containers of one role, or for all.
fn role_selector(role: Option<&str>) -> serde_json::Value {
    match role {
        Some(role) => json!({ "matchLabels": { "role": role } }),
        None => json!({}),
    }
}

fn labels(role: &str) -> BTreeMap<String, String> {
    [("role".to_owned(), role.to_owned())].into()
}

impl World {
    pub(crate) fn random_policy(&mut self, port: u16) -> PolicyModel {
        PolicyModel {
            isolated: ROLES.get(self.pick(ROLES.len() + 1)).copied(),
            is_egress: self.chance(300),
            partner: ROLES[self.pick(ROLES.len())],
            port,
        }
    }

    /// Adds an interface and labels to a container's attach; returns its role and the policies that isolate it.
    pub(crate) fn add_interface(&mut self, c: usize, request: &mut Attach) -> (&'static str, Vec<PolicyModel>) {
        let role = ROLES[self.pick(ROLES.len())];
        let container = &self.model.containers[c];
        request.interface = Some(endpoint::Interface::new(container.mac, port(c), Vec::new()));
        request.labels.operator = Some(labels(role));
        (role, self.isolating(container.host, role))
    }

    fn isolating(&self, n: usize, role: &str) -> Vec<PolicyModel> {
        self.policies(n).into_iter().filter(|policy| policy.isolates(role)).collect()
    }

    /// Records the interface of a container that has been attached.
    pub(crate) fn record_interface(&mut self, c: usize, addr: IpAddr, role: &'static str) {
        self.model.containers[c].interface = Some(Interface { addr, role, is_confirmed: false });
    }

    /// Sends a container's labels again, unless its peer has confirmed them.
    pub(crate) fn resend_labels(&mut self, c: usize) {
        if let Some(interface) = self.model.containers[c].interface.filter(|interface| !interface.is_confirmed) {
            self.send_labels(c, interface.role);
        }
    }

    /// Gives one of a host's containers another role.
    pub(crate) fn relabel(&mut self, n: usize) {
        let Some(up) = &self.peers[n].up else {
            return;
        };
        let mut candidates = self.model.containers_on(n);
        candidates.retain(|c| {
            let is_waiting =
                up.requests.values().any(|(request, _)| matches!(request, Request::Labels(of, _) if of == c));
            self.model.containers[*c].interface.is_some() && !is_waiting
        });
        let Some(c) = self.one_of(&candidates) else {
            return;
        };

        let step = 1 + self.pick(ROLES.len() - 1);
        let interface = self.model.containers[c].interface.as_mut().unwrap();
        let index = ROLES.iter().position(|role| *role == interface.role).unwrap();
        let role = ROLES[(index + step) % ROLES.len()];
        interface.role = role;
        interface.is_confirmed = false;
        self.count_event("containers relabelled");
        self.send_labels(c, role);
    }

    fn send_labels(&mut self, c: usize, role: &str) {
        let (n, id) = self.model.container_key(c);
        if self.peers[n].up.is_none() {
            return;
        }
        let isolating = self.isolating(n, role);
        let labels = SetLabels { engine: None, operator: Some(labels(role)) };
        self.command(n, Request::Labels(c, isolating), |peer, now| peer.endpoints(now).set_labels(&id, labels));
    }

    /// Returns whether the disk of a container's host has its interface and labels.
    pub(crate) fn are_labels_saved(&self, c: usize, role: &str) -> bool {
        let container = &self.model.containers[c];
        let id = container.id.as_str();
        let saved = &self.peers[container.host].disk.sections;
        saved.bindings.iter().any(|binding| binding.container == id)
            && saved.operator_labels.get(id) == Some(&labels(role))
    }

    /// Records that a peer has confirmed a container's labels. If one of the `isolating` policies is still in force,
    /// checks that the kernel already has the table with those labels.
    pub(crate) fn record_labels(&mut self, c: usize, isolating: &[PolicyModel]) {
        let container = &mut self.model.containers[c];
        let n = container.host;
        let interface = container.interface.as_mut().unwrap();
        interface.is_confirmed = true;
        let port = Some(port(c));
        let labels = Some(labels(interface.role));
        if self.model.removed.contains(&c) || !self.policies(n).iter().any(|policy| isolating.contains(policy)) {
            return;
        }
        self.count_event("labels confirmed under a policy");
        self.model.count_checks(1);
        let table = &self.peers[n].kernel.policies;
        assert!(
            table.containers.iter().any(|known| known.port == port && known.labels == labels),
            "n{n} confirms the labels of c{c} before the kernel has the table {}",
            self.replay_hint()
        );
    }

    /// Returns the interfaces of the containers that run on a host.
    fn interfaces(&self, n: usize) -> Vec<Interface> {
        self.model.containers_on(n).into_iter().filter_map(|c| self.model.containers[c].interface).collect()
    }

    /// Checks that a host's kernel has its policies, and that they give the model's verdict for every pair of
    /// containers.
    pub(crate) fn policy_problem(&self, a: usize, group: &BTreeSet<usize>) -> Option<String> {
        let rules = &self.peers[a].up().desired().policies;
        if *rules.value() != self.peers[a].kernel.policies {
            return Some("the kernel does not have the policies".to_owned());
        }
        let containers: Vec<_> = rules.containers.iter().map(|container| PolicyContainer::clone(container)).collect();
        let verdicts = compile(rules.policies.iter().map(AsRef::as_ref), &containers, &rules.namespaces);

        let local = self.interfaces(a);
        let all: Vec<_> = group.iter().flat_map(|n| self.interfaces(*n)).collect();
        let policies = self.policies(a);
        // A host filters at its own containers, and knows the other end by its address alone.
        let lets_pass = |own: IpAddr, other: IpAddr, port: u16, is_egress: bool| {
            let role = local.iter().find(|interface| interface.addr == own).map(|interface| interface.role);
            let mut isolating = policies
                .iter()
                .filter(|policy| policy.is_egress == is_egress && role.is_some_and(|role| policy.isolates(role)))
                .peekable();
            isolating.peek().is_none()
                || isolating.any(|policy| {
                    policy.port == port
                        && all.iter().any(|partner| partner.addr == other && partner.role == policy.partner)
                })
        };

        // A container that lost its address keeps its interface. A packet does not say which of two local ones it is
        // for.
        let addresses: Vec<_> = all
            .iter()
            .map(|interface| interface.addr)
            .filter(|addr| local.iter().filter(|interface| interface.addr == *addr).count() < 2)
            .collect();
        for port in policies.iter().map(|policy| policy.port).chain([80]) {
            for (from, to) in addresses.iter().flat_map(|from| addresses.iter().map(|to| (*from, *to))) {
                let is_allowed = lets_pass(from, to, port, true) && lets_pass(to, from, port, false);
                let verdict = verdicts.judge(&Packet { from, to, port: Some((PolicyProtocol::Tcp, port)) });
                self.model.count_checks(1);
                if (verdict == Verdict::Allowed) != is_allowed {
                    return Some(format!(
                        "has a wrong verdict from {from} to {to}:{port}: {verdict:?} under {policies:?}"
                    ));
                }
            }
        }
        None
    }
}
