//! The words for the published ports that policies close, which a change and the status share.

use std::collections::BTreeSet;

use weft_api::docker_ports::PortRange;
use weft_api::policy::OUTSIDE_LABEL;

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
