//! Tells which published ports and which interfaces of containers the policies close.

use std::collections::BTreeSet;

use weft_api::docker_ports::PortRange;
use weft_api::policy::OUTSIDE_LABEL;
use weft_rules::policy::compile;

use super::Status;
use crate::warning::{MAX_NAMED, Warning};

impl Status<'_> {
    /// Returns a note for each local container whose policies admit no client at a port that Docker publishes, and a
    /// warning for each that has an interface which is closed because policies cannot filter it.
    pub(super) fn closed_paths(&self) -> Vec<Warning> {
        let selectors = &self.derived.selectors;
        if selectors.policies.is_empty() {
            return Vec::new();
        }
        let namespaces = self.cluster.namespaces();
        let mut warnings = Vec::new();
        for (container, ranges) in self.containers.with_docker_ports() {
            let (Some(labels), Some(address)) = (&container.labels, container.addresses.first()) else {
                continue;
            };
            let policies = selectors.policies.iter().map(AsRef::as_ref);
            let selecting = policies.filter(|policy| policy.selects(labels, &namespaces));
            let closed = compile(selecting, &[], &namespaces).closed_ports(&container, &ranges);
            if !closed.is_empty() {
                warnings.push(Warning::DockerPortClosed {
                    container: self.name_or_address(*address),
                    ports: ClosedPorts(closed),
                });
            }
        }
        warnings.truncate(MAX_NAMED);

        let endpoints = &self.containers.endpoints;
        let described = endpoints.interfaces().filter(|interface| !endpoints.awaits_labels(&interface.container));
        let closed = described.filter_map(|interface| {
            let (link, _) = self.containers.closed_links(interface, selectors, &namespaces)?.pop_first()?;
            Some(Warning::InterfaceClosed { container: self.name_or_address(*interface.addresses.first()?), link })
        });
        warnings.extend(closed.take(MAX_NAMED));
        warnings
    }
}

/// The published ports of one container that admit no client.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ClosedPorts(pub(crate) Vec<PortRange>);

impl ClosedPorts {
    /// Lists the host's ports. Docker publishes most for both IP versions, and they stand once.
    pub(crate) fn names(&self) -> String {
        Vec::from_iter(BTreeSet::from_iter(self.0.iter().map(PortRange::to_string))).join(", ")
    }

    /// Says which rule of a policy would open the ports.
    pub(crate) fn remedy(&self) -> String {
        let ports = self.0.iter().map(|range| {
            let end = if range.more > 0 { format!(", endPort: {}", range.targets().end()) } else { String::new() };
            format!("{{protocol: {}, port: {}{end}}}", range.protocol.label().to_uppercase(), range.target)
        });
        let ports = Vec::from_iter(BTreeSet::from_iter(ports)).join(", ");
        format!(
            "to admit clients there, add the ingress rule `{{from: [{{podSelector: {{matchLabels: {{{OUTSIDE_LABEL}: \"true\"}}}}}}], ports: [{ports}]}}`"
        )
    }
}
